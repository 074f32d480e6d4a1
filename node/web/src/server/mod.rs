//! The HTTP server: opens the directories, assembles the routes and listens on loopback.

pub(super) mod browser;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use actors_client::{KitReader, LocalLink};
use actors_net::tasks::TaskGroup;
use axum::{Router, middleware};
use node_session::{
    error::CliError,
    home,
    options::args::DataArgs,
    reader::{KitArgs, ReaderSource},
};
use tokio::net::TcpListener;

use self::browser::LastUse;
use super::{
    fleet::{self, FleetState, SampleHistory},
    loopback::{self, listen},
    my_backups,
    page::SiteConfig,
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
    last_use: LastUse,
    tasks: TaskGroup,
}

impl WebServer {
    /// Opens the directories, which may ask for a passphrase, and starts to serve.
    pub async fn start(options: WebServerOptions) -> Result<Self, CliError> {
        let (listener, port) = listen(options.port).await?;
        let mut fleet = None;
        let mut restore = None;
        if let Some(home) = &options.home {
            let mut state = FleetState::open(home).await?;
            state.sample_history.clone_from(&options.sample);
            state.data_dir.clone_from(&options.data_dir);
            fleet = Some(Arc::new(state));
        }
        if let Some(data_dir) = &options.data_dir {
            restore = Some(Arc::new(restore::RestorePagesState::open(data_dir).await?));
        }
        let site = SiteConfig {
            cluster: fleet.as_ref().map(|fleet| fleet.cluster_name.clone()),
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
        let site = SiteConfig { has_my_backups: true, ..SiteConfig::default() };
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
        let site = SiteConfig { base: format!("/{}", security::new_secret()), has_restore: restore.is_some(), ..site };
        let gate = Arc::new(LinkGate::new(site));
        let tasks = loopback::serve(listener, gate.clone(), pages);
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

/// Returns the directory if a command would not find it without a flag.
fn unless_default(directory: Option<&Path>, variable: &str, default: Option<PathBuf>) -> Option<PathBuf> {
    let default = std::env::var_os(variable).map(PathBuf::from).or(default);
    directory.filter(|directory| Some(*directory) != default.as_deref()).map(Path::to_path_buf)
}
