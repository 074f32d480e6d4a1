//! The HTTP server: opens the directories, assembles the routes and listens on loopback.

use std::{
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::Arc,
};

use actors_client::{KitReader, LocalLink};
use actors_net::tasks::TaskGroup;
use axum::{
    Router,
    http::header,
    middleware,
    response::Redirect,
    routing::{MethodRouter, get},
};
use node_session::{
    error::CliError,
    home,
    options::args::DataArgs,
    reader::{KitArgs, ReaderSource},
};
use tokio::net::TcpListener;

use super::{
    error::PageError,
    fleet::{self, FleetState, SampleHistory},
    my_backups::{
        self,
        browser::{self, LastUse},
    },
    page::{PageContext, SiteConfig},
    restore,
    security::{self, LinkGate},
};

/// The directories that a server shows, and its port.
#[derive(Debug, Clone)]
pub struct WebServerOptions {
    /// The operator's directory, for the fleet pages.
    pub home: Option<PathBuf>,
    /// A client's data directory, for the restore pages.
    pub data_dir: Option<PathBuf>,
    /// The port on 127.0.0.1, or 0 for any free port.
    pub port: u16,
    /// The demo's invented history.
    pub sample: SampleHistory,
}

/// A running server.
pub struct WebServer {
    gate: Arc<LinkGate>,
    port: u16,
    fleet: Option<Arc<FleetState>>,
    restore: Option<Arc<restore::RestorePagesState>>,
    pub(super) last_use: LastUse,
    tasks: TaskGroup,
}

impl WebServer {
    /// Opens the directories, which may ask for a passphrase, and starts to serve.
    pub async fn start(options: WebServerOptions) -> Result<Self, CliError> {
        let (listener, port) = listen(options.port).await?;
        let mut fleet = None;
        let mut restore = None;
        if let Some(home) = &options.home {
            let mut state = FleetState::open(home, false).await?;
            state.sample_history.clone_from(&options.sample);
            state.data_dir.clone_from(&options.data_dir);
            fleet = Some(Arc::new(state));
        }
        if let Some(data_dir) = &options.data_dir {
            restore = Some(Arc::new(restore::RestorePagesState::open(data_dir).await?));
        }
        let site = SiteConfig {
            base: format!("/{}", security::new_secret()),
            cluster: fleet.as_ref().map(|fleet| fleet.cluster_name.clone()),
            has_restore: restore.is_some(),
            own_client: restore.as_ref().and_then(|restore| restore.client),
            home: unless_default(options.home.as_deref(), "NUTHATCH_HOME", home::default_path()),
            data_dir: unless_default(
                options.data_dir.as_deref(),
                "NUTHATCH_DATA_DIR",
                DataArgs { data_dir: None }.path().ok(),
            ),
            ..SiteConfig::default()
        };
        Ok(Self::serve(listener, port, site, fleet, restore))
    }

    /// Starts to serve the snapshots that a recovery kit has opened.
    pub(super) async fn start_with_kit(
        port: u16,
        source: ReaderSource<KitReader>,
        kit: &KitArgs,
        data: &DataArgs,
    ) -> Result<Self, CliError> {
        let (listener, port) = listen(port).await?;
        let site = SiteConfig {
            base: format!("/{}", security::new_secret()),
            has_restore: true,
            data_dir: unless_default(data.data_dir.as_deref(), "NUTHATCH_DATA_DIR", None),
            kit_options: kit.options(),
            ..SiteConfig::default()
        };
        Ok(Self::serve(listener, port, site, None, Some(Arc::new(restore::RestorePagesState::of_kit(source, data)))))
    }

    /// Starts to serve the page "My backups". `link` leads to the agent, if the machine is enrolled.
    pub(super) async fn start_for_user(port: u16, link: Option<LocalLink>) -> Result<Self, CliError> {
        let (listener, port) = listen(port).await?;
        // The agent checks the policy at each request, so the pages follow it, and work once the agent is back.
        let restore = match &link {
            Some(link) => Some(Arc::new(restore::RestorePagesState::of_agent(link).await?)),
            None => None,
        };
        let site = SiteConfig {
            base: format!("/{}", security::new_secret()),
            has_my_backups: true,
            has_restore: restore.is_some(),
            ..SiteConfig::default()
        };
        Ok(Self::serve(listener, port, site, None, restore))
    }

    fn serve(
        listener: TcpListener,
        port: u16,
        site: SiteConfig,
        fleet: Option<Arc<FleetState>>,
        restore: Option<Arc<restore::RestorePagesState>>,
    ) -> Self {
        let mut pages = Router::new();
        if let Some(state) = &fleet {
            pages = pages.merge(fleet::router(state.clone()));
        }
        if let Some(state) = &restore {
            pages = pages.merge(restore::router(state.clone()));
        }
        if site.has_my_backups {
            pages = pages.merge(my_backups::router());
        }
        let last_use = LastUse::default();
        let pages = pages.layer(middleware::from_fn_with_state(last_use.clone(), browser::record_use));
        let gate = Arc::new(LinkGate::new(site));
        let app = application(gate.clone(), pages);
        let tasks = TaskGroup::new();
        tasks.spawn(async move {
            // axum retries failed accepts, so this does not return.
            let _ = axum::serve(listener, app).await;
        });
        Self { gate, port, fleet, restore, last_use, tasks }
    }

    /// Creates a one-time link.
    pub fn new_link(&self) -> String {
        format!("http://127.0.0.1:{}{}", self.port, self.gate.new_link())
    }

    /// The port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Whether the server has the fleet pages, and whether it has the restore pages.
    pub fn sections(&self) -> (bool, bool) {
        (self.fleet.is_some(), self.restore.is_some())
    }

    pub(super) fn is_restoring(&self) -> bool {
        self.restore.as_ref().is_some_and(|restore| restore.is_restoring())
    }

    /// Ends all sessions, stops listening and closes the connections to the cluster.
    pub async fn close(self) -> Result<(), CliError> {
        self.gate.close();
        self.tasks.abort_all();
        if let Some(restore) = &self.restore {
            restore.close().await;
        }
        match &self.fleet {
            Some(fleet) => fleet.session.disconnect().await,
            None => Ok(()),
        }
    }
}

/// Listens on loopback, and returns the port that was chosen.
pub(super) async fn listen(port: u16) -> Result<(TcpListener, u16), CliError> {
    let refuse = |error: std::io::Error| {
        CliError::invalid(format!("cannot listen on 127.0.0.1:{port}: {error}"))
            .hint("Choose another port with --port, or leave it out to get a free one.")
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(refuse)?;
    let port = listener.local_addr().map_err(refuse)?.port();
    Ok((listener, port))
}

/// Returns the directory if a command would not find it without a flag.
fn unless_default(directory: Option<&Path>, variable: &str, default: Option<PathBuf>) -> Option<PathBuf> {
    let default = std::env::var_os(variable).map(PathBuf::from).or(default);
    directory.filter(|directory| Some(*directory) != default.as_deref()).map(Path::to_path_buf)
}

/// Puts the pages below the secret prefix, and everything behind the security layer.
pub(super) fn application(gate: Arc<LinkGate>, pages: Router) -> Router {
    let base = &gate.site.base;
    common_routes(base).nest(base, pages).layer(middleware::from_fn_with_state(gate.clone(), security::guard))
}

/// The assets, the start page and the answer to an unknown path.
pub(super) fn common_routes(base: &str) -> Router {
    let start = get(|page: PageContext| async move { Redirect::to(&page.start()) });
    Router::new()
        .route("/assets/style.css", asset("text/css; charset=utf-8", include_str!("../assets/style.css")))
        .route("/assets/report.css", asset("text/css; charset=utf-8", include_str!("../assets/report.css")))
        .route("/assets/app.js", asset("text/javascript; charset=utf-8", include_str!("../assets/app.js")))
        .route("/assets/editor.js", asset("text/javascript; charset=utf-8", include_str!("../assets/editor.js")))
        .route("/assets/icon.svg", asset("image/svg+xml", include_str!("../assets/icon.svg")))
        .route(&format!("{base}/"), start)
        .fallback(|| async { PageError::not_found("there is no such page") })
}

/// Serves a file that is embedded in the program.
pub(super) fn asset<S: Clone + Send + Sync + 'static>(kind: &'static str, text: &'static str) -> MethodRouter<S> {
    get(move || async move { ([(header::CONTENT_TYPE, kind)], text) })
}
