//! The Restore pages, which search, browse, download and restore one machine's files.
//!
//! `folder` and `search` lead to a path, and `file` to one of its versions. `download` sends content to the browser.
//! `confirm` previews a restore on this machine, and `runs` carries it out. All links name a moment and a path in the
//! way that `address` defines, and `picks` adds the entries that are ticked there. `item` finds what they mean.
//! `changes` compares two moments. `sizes` and `additions` show what makes a backup large. `days` chooses the moment,
//! and `grant` names the folders that a household's page lacks.

mod additions;
mod address;
mod changes;
mod confirm;
mod days;
mod display;
mod download;
mod file;
mod folder;
mod grant;
mod item;
mod picks;
mod plan;
mod preview;
mod runs;
mod search;
mod sizes;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use actors_client::{
    KitReader, LocalLink,
    snapshots::{ListedSnapshot, MachineTree, SnapshotCatalog, SnapshotListing},
};
use axum::{Router, http::StatusCode};
use control::snapshots::{SnapshotFilter, SnapshotRef};
use env::Env;
use node_host::{host_name, text::escape_controls};
use node_session::{
    error::{CliError, CommandExit},
    local,
    options::args::DataArgs,
    reader::{ReaderSession, ReaderSource},
    restore::target,
    selection::CautionReporter,
    session::{ClientSession, reader_env},
    terminal::output::CommandOutput,
};
use protocol::{
    ids::{ClientId, SnapshotId},
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};
use repo::{ChunkCache, DirectorySizer, PathRegion, RepoErrorKind};

use self::{
    address::EntryAddress,
    display::CautionNotice,
    grant::{GrantScope, GrantWatcher},
    item::SnapshotItem,
    picks::RecentTicks,
    runs::RestoreRuns,
};
use super::{
    error::PageError,
    routes::{asset, get, post},
};

/// The time after which a page reports that the orchestrators do not answer. A running restore keeps waiting.
const ORCHESTRATOR_TIMEOUT: Duration = Duration::from_secs(10);
/// The time after which a page asks the agent whether it has lost its orchestrators.
const OUTAGE_CHECK_DELAY: Duration = Duration::from_secs(2);

/// The state of the Restore pages.
pub(super) struct RestorePagesState {
    /// The client's name.
    machine: String,
    /// The client's id, if the pages read with this machine's own keys.
    pub(super) client: Option<ClientId>,
    /// Whether the pages show only the files of the user who runs them.
    is_own_files: bool,
    /// Present if the pages show the folders that were granted to a household's service.
    grant: Option<GrantWatcher>,
    session: ReaderSession,
    catalog: Arc<SnapshotCatalog>,
    chunk_cache: ChunkCache,
    folder_sizes: tokio::sync::Mutex<DirectorySizer>,
    runs: RestoreRuns,
    ticks: RecentTicks,
    /// The directories that no restore may write to.
    data_dirs: Vec<PathBuf>,
    env: Env,
}

type SharedRestore = axum::extract::State<Arc<RestorePagesState>>;

/// The parts of `restore/layout.html`, which all Restore pages show.
struct RestoreFrame {
    machine: String,
    is_own_files: bool,
    /// The machine that a household's page orders to restore. In a container, it has no directory for that.
    order_to: Option<ClientId>,
    /// Empty unless the page is a household's.
    scope: GrantScope,
    /// The text in the search field.
    pattern: String,
    /// Whether the search field has the keyboard's focus when the page opens.
    has_focus: bool,
    /// The number of the restore that is running.
    running: Option<u64>,
    /// The cautions of the snapshots that the page shows.
    notices: Vec<CautionNotice>,
}

impl RestoreFrame {
    /// The machine that would carry out an order to restore this entry.
    fn order_target(&self, address: &EntryAddress) -> Option<ClientId> {
        self.order_to.filter(|_| address.path().is_ok_and(|path| self.scope.covers(&path)))
    }
}

/// The routes of the Restore pages.
pub(super) fn router(state: Arc<RestorePagesState>) -> Router {
    reading_routes()
        .route("/restore/growth", get(additions::growth))
        .route("/restore/confirm", get(confirm::show))
        .route("/restore/jobs", post(runs::start))
        .route("/restore/jobs/{number}", get(runs::show))
        .route("/restore/jobs/{number}/events", get(runs::events))
        .route("/restore/jobs/{number}/cancel", post(runs::cancel))
        .with_state(state)
}

/// The routes that write no file.
pub(super) fn reading_routes() -> Router<Arc<RestorePagesState>> {
    let style = include_str!("../../assets/restore.css");
    let script = include_str!("../../assets/restore.js");
    Router::new()
        .route("/restore", get(folder::show))
        .route("/restore/search", get(search::show))
        .route("/restore/additions", get(additions::show))
        .route("/restore/changes", get(changes::show))
        .route("/restore/file", get(file::show))
        .route("/restore/ticked", post(picks::submit))
        .route("/restore/picture", get(preview::picture))
        .route("/restore/download", get(download::file))
        .route("/restore/download/zip", get(download::zip))
        .route("/restore/download/tar", get(download::tar))
        .route("/restore/style.css", asset("text/css; charset=utf-8", style))
        .route("/restore/script.js", asset("text/javascript; charset=utf-8", script))
}

/// Decodes the path that a form of these pages has sent.
pub(super) fn decode_path(encoded: &str) -> Result<PathBuf, PageError> {
    EntryAddress { path: encoded.into(), ..EntryAddress::default() }.path()
}

impl RestorePagesState {
    /// Opens the client in this data directory. It connects when the first page is requested.
    pub(super) async fn open(data_dir: &std::path::Path) -> Result<Self, CliError> {
        // Only one process can use the cache on disk. The page stays open for hours, so it leaves that to backups.
        let session = ClientSession::of(reader_env(data_dir).await?)?;
        session.client.link().limit_retry_budget(ORCHESTRATOR_TIMEOUT);
        session.client.link().accept_isolated();
        let name = session.client.current_enrollment().await.name;
        let client = Some(session.client.enrollment().client);
        Ok(Self {
            client,
            ..Self::new(ReaderSource::of_client(session), &name, &DataArgs { data_dir: Some(data_dir.into()) })
        })
    }

    /// Shows the snapshots that a recovery kit has opened. `data` names the directory that no restore may write to.
    pub(super) fn of_kit(source: ReaderSource<KitReader>, data: &DataArgs) -> Self {
        source.reader.link().limit_retry_budget(ORCHESTRATOR_TIMEOUT);
        let name = source.reader.name().to_owned();
        Self::new(source.erase_type(), &name, data)
    }

    /// Shows the user's own files. It contacts the agent when the first page is requested.
    pub(super) async fn of_agent(agent: &LocalLink) -> Result<Self, CliError> {
        Ok(Self::new(ReaderSource::of_agent(agent).await?, &host_name(), &DataArgs { data_dir: None }))
    }

    /// Shows the folders that were granted to the web service. It contacts the agent when the first page is requested.
    pub(super) async fn of_grant() -> Result<Self, CliError> {
        let agent = LocalLink::new(node_host::local::dialer());
        let state = Self::new(ReaderSource::of_grant(&agent).await?, &host_name(), &DataArgs { data_dir: None });
        Ok(Self { grant: Some(GrantWatcher::default()), ..state })
    }

    fn new(source: ReaderSource, name: &str, data: &DataArgs) -> Self {
        let is_own_files = source.reader.is_own_files_only();
        // Each page shows its own cautions, so none reaches the terminal.
        let reporter = CautionReporter::new(CommandOutput::new(false), String::new());
        let session = ReaderSession::new(source, SnapshotFilter::default(), reporter);
        Self {
            machine: escape_controls(name).into_owned(),
            is_own_files,
            client: None,
            grant: None,
            catalog: session.catalog.clone(),
            chunk_cache: ChunkCache::default(),
            folder_sizes: Default::default(),
            runs: RestoreRuns::default(),
            ticks: RecentTicks::default(),
            data_dirs: target::data_dirs(data),
            env: session.env().clone(),
            session,
        }
    }

    pub(super) fn is_restoring(&self) -> bool {
        self.runs.running_number().is_some()
    }

    /// Stops a running restore, and closes the client.
    pub(super) async fn close(&self) {
        self.runs.stop().await;
        if let Err(error) = self.session.close(Ok(CommandExit::Success)).await {
            tracing::warn!(%error, "cannot close the client");
        }
    }

    /// The snapshots that exist now, oldest first. Their manifests are opened again only if the list has changed.
    async fn snapshots(&self) -> Result<SnapshotListing, PageError> {
        let listing = async {
            let reader = self.catalog.lock_reader().await?;
            let explain =
                |failure| if self.is_own_files { local::agent_error(failure) } else { CliError::from(failure) };
            Ok::<_, PageError>(reader.snapshots().await.map_err(explain)?)
        };
        let records = tokio::select! {
            records = listing => records?,
            Some(error) = self.known_outage() => return Err(error),
        };
        let listing = self.catalog.snapshots();
        if is_listing_current(&listing, &records) { Ok(listing) } else { Ok(self.catalog.refresh().await?) }
    }

    /// The error for an agent that knows that it cannot list the snapshots. It would keep trying for half a minute.
    async fn known_outage(&self) -> Option<PageError> {
        self.env.clock.sleep(OUTAGE_CHECK_DELAY).await;
        let agent = self.is_own_files.then(|| LocalLink::new(node_host::local::dialer()))?;
        let status = local::status(&agent).await.ok()?;
        let message = "This computer cannot reach the backup server, so the backups cannot be listed.";
        let error = PageError::new(StatusCode::SERVICE_UNAVAILABLE, "The backup server does not answer", message);
        (!status.is_connected).then(|| error.hint("Check the network and the server, and reload this page."))
    }

    /// The snapshot that an address names, or else the machine's newest, or else the newest one that can be browsed.
    async fn snapshot_or_latest(&self, address: &EntryAddress) -> Result<Option<ListedSnapshot>, PageError> {
        if !address.snapshot.is_empty() {
            return self.snapshot(address).await.map(Some);
        }
        let listing = self.snapshots().await?;
        Ok(listing.iter().rfind(|listed| listed.can_be_latest()).or(listing.last()).cloned())
    }

    /// The snapshot that an address names.
    async fn snapshot(&self, address: &EntryAddress) -> Result<ListedSnapshot, PageError> {
        let id: SnapshotId = address.snapshot.parse().map_err(|_| address::malformed_address())?;
        if let Some(listed) = self.catalog.get(&id).filter(|listed| listed.contents.is_ok()) {
            return Ok(listed);
        }
        self.snapshots().await?;
        self.catalog.get(&id).ok_or_else(|| {
            PageError::not_found("this backup no longer exists")
                .hint("It may have expired. Search for the file to find it in other backups.")
        })
    }

    /// The frame of a page about a moment, with the cautions for `path`, or for the whole machine if that is `None`.
    async fn frame_of(&self, tree: &MachineTree, path: Option<&Path>) -> Result<RestoreFrame, PageError> {
        let paths = Vec::from_iter(path.map(Path::to_path_buf));
        let mut cautions = tree.cautions.clone();
        let layers = &tree.state.layers;
        let is_shown = |region: &PathRegion| layers.len() == 1 || path.is_none_or(|path| region.overlaps(path));
        for layer in layers.iter().filter(|layer| is_shown(&layer.region)) {
            let address = SnapshotRef::IdPrefix(layer.record.id.to_string()).into();
            cautions.extend(self.catalog.select(&address, &paths).await.map_err(CliError::from)?.cautions);
        }
        Ok(self.frame(display::caution_notices(&cautions, path)).await)
    }

    /// The frame of a page about all snapshots.
    async fn frame_of_all(&self) -> Result<RestoreFrame, PageError> {
        self.snapshots().await?;
        let overview = self.catalog.overview(None).await?;
        Ok(self.frame(display::caution_notices(&overview.cautions, None)).await)
    }

    async fn frame(&self, notices: Vec<CautionNotice>) -> RestoreFrame {
        let scope = match &self.grant {
            Some(grant) => Box::pin(grant.scope(&self.env, &self.catalog.snapshots())).await,
            None => GrantScope::default(),
        };
        let newest = self.catalog.snapshots().last().map(|listed| listed.record.client);
        RestoreFrame {
            machine: self.machine.clone(),
            is_own_files: self.is_own_files,
            order_to: if node_host::is_in_own_image() { None } else { newest },
            scope,
            pattern: String::new(),
            has_focus: false,
            running: self.runs.running_number(),
            notices,
        }
    }
}

/// Whether a listing has exactly these snapshots and holds, and no manifest is missing from it because of an outage.
fn is_listing_current(listing: &[ListedSnapshot], records: &[SnapshotRecord]) -> bool {
    let by_id: BTreeMap<SnapshotId, &SnapshotRecord> = records.iter().map(|record| (record.id, record)).collect();
    let is_same =
        |listed: &ListedSnapshot| by_id.get(&listed.record.id).is_some_and(|record| record.more == listed.record.more);
    let was_read =
        |listed: &ListedSnapshot| !listed.contents.as_ref().is_err_and(|error| error.kind == RepoErrorKind::Retry);
    by_id.len() == listing.len() && listing.iter().all(|listed| is_same(listed) && was_read(listed))
}
