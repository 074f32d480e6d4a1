//! The operator's pages: machines, storage, policies and tokens.
//!
//! The pages hold no state of the cluster. Each request asks the orchestrators with the operator's key, so the
//! orchestrators apply the same roles as to commands.
//!
//! Each folder has the pages about one subject, and its `mod.rs` is the main page. All routes are in [`router`].

mod access;
mod charts;
mod cluster;
mod machine;
mod overview;
mod policies;
mod report;
mod sample;
mod storage;
mod tokens;
pub(super) mod widgets;

use std::{
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use actors_net::tasks::TaskGroup;
use actors_operator::{act_for, acting_person};
use axum::{Router, middleware};
use node_session::{
    command,
    error::{CliError, ErrorCode},
    session::OperatorSession,
};
use protocol::{crypto::encryption::EncryptedBox, time::UnixMillis};

use self::{
    cluster::{alert_targets, health},
    machine::{holds, lockout, order_restore, recovery, runs, snapshots},
    policies::{editor, simple_form},
    storage::{copies, freeing, new_copy, sheet},
};
pub use self::{overview::fleet_html, sample::SampleHistory};
use super::error::PageError;
use crate::routes::{get, post};

/// The time that a page waits for the cluster. Commands retry for much longer, but a browser shows nothing meanwhile.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of the operator's pages.
pub(super) struct FleetState {
    pub(super) session: OperatorSession,
    pub(super) cluster_name: String,
    pub(super) sample_history: SampleHistory,
    /// The operator's directory.
    pub(super) home: PathBuf,
    /// The data directory of the client on this machine, if the server shows one.
    pub(super) data_dir: Option<PathBuf>,
    /// The work that must go on if the browser leaves, which drops the future of its request.
    tasks: TaskGroup,
    copy_tasks: Arc<new_copy::CopyTasks>,
    is_service: bool,
    /// Whether the service is a household's.
    pub(super) is_household: bool,
    /// The service's connection with its other key, if this is the one with the admin key.
    locked_fleet: Option<Arc<FleetState>>,
    /// Whether the last known keyset has the admin key in the service's directory.
    pub(super) has_admin_key: Arc<AtomicBool>,
    health_cache: health::HealthCache,
    /// Whether the last known keyset has a single orchestrator.
    has_one_orchestrator: AtomicBool,
}

type SharedFleet = axum::extract::State<Arc<FleetState>>;

impl FleetState {
    fn new(session: OperatorSession, cluster_name: String, home: &Path) -> Self {
        Self {
            session,
            cluster_name,
            sample_history: Default::default(),
            home: home.into(),
            data_dir: None,
            tasks: TaskGroup::new(),
            copy_tasks: Default::default(),
            is_service: false,
            is_household: false,
            locked_fleet: None,
            has_admin_key: Arc::default(),
            health_cache: Default::default(),
            has_one_orchestrator: AtomicBool::new(false),
        }
    }

    /// Opens the operator's directory `home`.
    pub(super) async fn open(home: &Path) -> Result<Self, CliError> {
        let session = OperatorSession::open(home).await?;
        let cluster_name = session.home.admin_key_and_cluster()?.1.name;
        Ok(Self::new(session, cluster_name, home))
    }

    /// Makes this the state of a service. It fails if the key is refused, but not if the cluster is unreachable.
    pub(super) async fn start_service(&mut self, is_household: bool) -> Result<(), CliError> {
        self.is_service = true;
        self.is_household = is_household;
        // The service must also start during an outage, so each request repeats this check.
        match tokio::time::timeout(access::ROLE_TIMEOUT, Box::pin(self.fetch_access())).await {
            Ok(Err(error)) if error.code == ErrorCode::Denied => Err(error),
            _ => Ok(()),
        }
    }

    /// Builds the state for an unlocked service: a second connection, which uses the admin key `seed`.
    pub(super) fn with_admin_key(self: &Arc<Self>, seed: &[u8; 32]) -> Result<Self, CliError> {
        let fleet = Self::new(self.session.with_key(seed)?, self.cluster_name.clone(), &self.home);
        Ok(Self {
            is_service: true,
            is_household: self.is_household,
            locked_fleet: Some(self.clone()),
            copy_tasks: self.copy_tasks.clone(),
            has_admin_key: self.has_admin_key.clone(),
            ..fleet
        })
    }

    /// Starts a change that goes on if the browser leaves, under the name of the person who has asked for it.
    fn spawn_change(&self, change: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(act_for(acting_person(), change));
    }

    /// Ends the background work and the connection, which both hold the key.
    pub(super) async fn close(&self) {
        self.tasks.abort_all();
        self.session.operator.close().await;
    }

    /// Decrypts a machine's answer to an order that these pages have given. An unlocked service tries both of its keys.
    /// Returns `None` if no key fits.
    fn decrypt_details(&self, encrypted: &EncryptedBox) -> Option<String> {
        let mut fleets = std::iter::once(self).chain(self.locked_fleet.as_deref());
        fleets.find_map(|fleet| fleet.session.operator.decrypt_answer(encrypted))
    }

    fn now(&self) -> UnixMillis {
        self.session.env().clock.now()
    }
}

/// Waits for a query, for at most [`PAGE_TIMEOUT`]. Changes are not cut short in this way.
fn with_page_timeout<T, E: Into<PageError>>(
    query: impl Future<Output = Result<T, E>>,
) -> impl Future<Output = Result<T, PageError>> {
    with_timeout(PAGE_TIMEOUT, Box::pin(query))
}

async fn with_timeout<T, E: Into<PageError>>(
    limit: Duration,
    query: impl Future<Output = Result<T, E>>,
) -> Result<T, PageError> {
    match tokio::time::timeout(limit, query).await {
        Ok(answer) => answer.map_err(Into::into),
        Err(_) => Err(CliError::retry("the orchestrators are unreachable or have no quorum")
            .hint(format!(
                "No stored data is lost. Check that they are running; {} shows which ones answer.",
                command!("nuthatch status")
            ))
            .into()),
    }
}

/// Makes `pages` look up the role of the fleet's key for each request, and refuse if it has none.
pub(super) fn with_access_check(pages: Router, fleet: Arc<FleetState>) -> Router {
    pages.route_layer(middleware::from_fn_with_state(fleet, access::refresh_access))
}

pub(super) fn router(fleet: Arc<FleetState>) -> Router {
    let pages = Router::new()
        .route("/fleet", get(overview::show))
        .route("/fleet/health", get(cluster::health))
        .route("/fleet/{client}", get(machine::show).merge(post(machine::actions::handle_button)))
        .route("/fleet/{client}/settings", get(simple_form::show).merge(post(simple_form::submit)))
        .route("/fleet/{client}/snapshots", get(snapshots::show).merge(post(snapshots::submit)))
        .route("/fleet/{client}/errors", post(runs::ask_for_errors))
        .route("/fleet/{client}/holds", get(holds::preview_release).merge(post(holds::release)))
        .route("/fleet/{client}/lockout", get(lockout::preview).merge(post(lockout::submit)))
        .route("/fleet/{client}/restore", get(order_restore::show).merge(post(order_restore::submit)))
        .route("/fleet/{client}/recovery", get(recovery::show).merge(post(recovery::create)))
        .route("/fleet/{client}/kit", get(sheet::show_kit).merge(post(sheet::check_kit)))
        .route("/storage", get(storage::show))
        .route("/storage/copy", get(new_copy::show).merge(post(new_copy::submit)))
        .route("/storage/sheet", get(sheet::show).merge(post(sheet::confirm)))
        .route("/storage/measure", post(storage::measure))
        .route("/storage/free", get(freeing::show).merge(post(freeing::submit)))
        .route("/storage/update", post(copies::update))
        .route("/orchestrators", get(cluster::orchestrators))
        .route("/alerts", get(cluster::alerts))
        .route("/alerts/targets", get(alert_targets::show).merge(post(alert_targets::submit)))
        .route("/alerts/test", post(alert_targets::test))
        .route("/alerts/remove", post(alert_targets::remove))
        .route("/report", get(report::show))
        .route("/report.html", get(report::download_html))
        .route("/report.csv", get(report::download_csv))
        .route("/audit", get(cluster::audit_log))
        .route("/policies", get(policies::list))
        .route("/policies/history", get(policies::history))
        .route("/policies/edit", get(editor::show).merge(post(editor::submit)))
        .route("/tokens", get(tokens::list).merge(post(tokens::create)))
        .route("/tokens/revoke", post(tokens::revoke))
        .with_state(fleet.clone());
    with_access_check(pages, fleet)
}
