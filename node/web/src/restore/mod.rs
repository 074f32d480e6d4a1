//! The Restore pages, which search, browse, download and restore one machine's snapshots.
//!
//! `folder` and `search` lead to a path, and `file` to one of its versions. `download` sends content to the browser.
//! `confirm` previews a restore on this machine, and `jobs` runs it. All links name a snapshot and a path in the way
//! that `address` defines. `sizes` and `additions` show what makes a backup large.

mod additions;
mod address;
mod confirm;
mod display;
mod download;
mod file;
mod folder;
mod jobs;
mod plan;
mod preview;
mod search;
mod sizes;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use actors_client::{
    LocalLink, Reader,
    snapshots::{Catalog, ListedSnapshot, Listing},
};
use axum::{
    Router,
    routing::{get, post},
};
use env::Env;
use node_host::text::safe;
use node_session::{
    error::CliError,
    local,
    options::args::DataArgs,
    reader::{AgentSession, KitSession},
    real_env::RealEnv,
    restore::target,
    session::{ClientSession, reader_env},
};
use protocol::{format::tree::Entry, ids::SnapshotId, path::PathBuf, replicated::SnapshotRecord};
use repo::{ChunkCache, Kind, Sizes, View};
use tempfile::TempDir;

use self::{address::Address, jobs::Jobs};
use super::{error::PageError, server::asset};

/// The time after which a page reports that the orchestrators do not answer. A running restore keeps waiting.
const ORCHESTRATOR_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of the Restore pages.
pub(super) struct State {
    /// The client's name.
    machine: String,
    /// Whether the pages show only the files of the user who runs them.
    is_own_files: bool,
    catalog: Catalog,
    chunks: ChunkCache,
    sizes: tokio::sync::Mutex<Sizes>,
    jobs: Jobs,
    /// The directories that no restore may write to.
    data_dirs: Vec<PathBuf>,
    env: Env,
    /// `None` after [`State::close`].
    real: Mutex<Option<RealEnv>>,
    /// The stand-in for the data directory, when reading with a kit or through the agent.
    _scratch: Option<TempDir>,
}

type Shared = axum::extract::State<Arc<State>>;

/// An entry of a snapshot, with the view that reads it.
struct Item {
    snapshot: SnapshotRecord,
    path: PathBuf,
    entry: Entry,
    view: Arc<View>,
}

/// The parts of `restore/layout.html`, which all Restore pages show.
struct Frame {
    machine: String,
    is_own_files: bool,
    /// The text in the search field.
    pattern: String,
    /// The number of the restore that is running.
    running: Option<u64>,
}

/// The routes of the Restore pages.
pub(super) fn router(state: Arc<State>) -> Router {
    let style = include_str!("../../assets/restore.css");
    let script = include_str!("../../assets/restore.js");
    Router::new()
        .route("/restore", get(folder::show))
        .route("/restore/search", get(search::show))
        .route("/restore/additions", get(additions::show))
        .route("/restore/file", get(file::show))
        .route("/restore/picture", get(preview::picture))
        .route("/restore/download", get(download::file))
        .route("/restore/download/zip", get(download::zip))
        .route("/restore/download/tar", get(download::tar))
        .route("/restore/confirm", get(confirm::show))
        .route("/restore/jobs", post(jobs::start))
        .route("/restore/jobs/{number}", get(jobs::show))
        .route("/restore/jobs/{number}/events", get(jobs::events))
        .route("/restore/jobs/{number}/cancel", post(jobs::cancel))
        .route("/restore/style.css", asset("text/css; charset=utf-8", style))
        .route("/restore/script.js", asset("text/javascript; charset=utf-8", script))
        .with_state(state)
}

impl State {
    /// Opens the client in this data directory. It connects when the first page is requested.
    pub(super) async fn open(data_dir: &std::path::Path) -> Result<Self, CliError> {
        // Only one process can use the cache on disk. The page stays open for hours, so it leaves that to backups.
        let (real, client) = ClientSession::of(reader_env(data_dir).await?)?.into_parts();
        client.link().try_for(ORCHESTRATOR_TIMEOUT);
        let name = client.enrollment().name.clone();
        Ok(Self::new(real, Box::new(client), &name, &DataArgs { data_dir: Some(data_dir.into()) }))
    }

    /// Shows the snapshots that a recovery kit has opened. `data` names the directory that no restore may write to.
    pub(super) fn of_kit(session: KitSession, data: &DataArgs) -> Self {
        let KitSession { real, reader, scratch } = session;
        reader.link().try_for(ORCHESTRATOR_TIMEOUT);
        let name = reader.name().to_owned();
        Self { _scratch: Some(scratch), ..Self::new(real, Box::new(reader), &name, data) }
    }

    /// Shows the user's own files. It contacts the agent when the first page is requested.
    pub(super) async fn of_agent(agent: &LocalLink) -> Result<Self, CliError> {
        let AgentSession { real, reader, scratch } = AgentSession::new(agent).await?;
        let name = real.env().host.name();
        let state = Self::new(real, Box::new(reader), &name, &DataArgs { data_dir: None });
        Ok(Self { is_own_files: true, _scratch: Some(scratch), ..state })
    }

    fn new(real: RealEnv, reader: Box<dyn Reader>, name: &str, data: &DataArgs) -> Self {
        let env = real.env().clone();
        Self {
            machine: safe(name).into_owned(),
            is_own_files: false,
            catalog: Catalog::new(reader, Vec::new(), Default::default(), env.clock.clone()),
            chunks: ChunkCache::default(),
            sizes: Default::default(),
            jobs: Jobs::default(),
            data_dirs: target::data_dirs(data),
            env,
            real: Mutex::new(Some(real)),
            _scratch: None,
        }
    }

    pub(super) fn is_restoring(&self) -> bool {
        self.jobs.running().is_some()
    }

    /// Stops a running restore, and closes the client.
    pub(super) async fn close(&self) {
        self.jobs.stop().await;
        if let Err(failure) = self.catalog.close().await {
            tracing::warn!(%failure, "cannot close the client");
        }
        let real = self.real.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(real) = real {
            real.close().await;
        }
    }

    /// The snapshots that exist now, oldest first. Their manifests are opened again only if the list has changed.
    async fn snapshots(&self) -> Result<Listing, PageError> {
        let records = {
            let reader = self.catalog.reader().await?;
            let explain = |failure| if self.is_own_files { local::explain(failure) } else { CliError::from(failure) };
            reader.snapshots().await.map_err(explain)?
        };
        let listing = self.catalog.snapshots();
        if is_current(&listing, &records) { Ok(listing) } else { Ok(self.catalog.refresh().await?) }
    }

    /// The snapshot that an address names.
    async fn snapshot(&self, address: &Address) -> Result<ListedSnapshot, PageError> {
        let id: SnapshotId = address.snapshot.parse().map_err(|_| address::malformed())?;
        if let Some(listed) = self.catalog.get(&id).filter(|listed| listed.contents.is_ok()) {
            return Ok(listed);
        }
        self.snapshots().await?;
        self.catalog.get(&id).ok_or_else(|| {
            PageError::not_found(format!("this machine has no snapshot {}", id.short()))
                .hint("It may have expired. Search for the file to find it in other snapshots.")
        })
    }

    /// The entry that an address names.
    async fn item(&self, address: &Address) -> Result<Item, PageError> {
        let path = address.path()?;
        let ListedSnapshot { record, contents, .. } = self.snapshot(address).await?;
        let contents = contents?;
        let view = self.catalog.view(&record).await?;
        let entry = view.lookup(&contents, &path).await?;
        Ok(Item { snapshot: record, path, entry, view })
    }

    fn frame(&self) -> Frame {
        Frame {
            machine: self.machine.clone(),
            is_own_files: self.is_own_files,
            pattern: String::new(),
            running: self.jobs.running(),
        }
    }
}

/// Whether a listing has exactly these snapshots and holds, and no manifest is missing from it because of an outage.
fn is_current(listing: &[ListedSnapshot], records: &[SnapshotRecord]) -> bool {
    let by_id: BTreeMap<SnapshotId, &SnapshotRecord> = records.iter().map(|record| (record.id, record)).collect();
    let is_same =
        |listed: &ListedSnapshot| by_id.get(&listed.record.id).is_some_and(|it| it.more == listed.record.more);
    let was_read = |listed: &ListedSnapshot| !listed.contents.as_ref().is_err_and(|error| error.kind == Kind::Retry);
    by_id.len() == listing.len() && listing.iter().all(|listed| is_same(listed) && was_read(listed))
}
