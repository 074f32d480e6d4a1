//! The session in which every command and page reads snapshots: through the orchestrators, from a copy, directly from
//! a storage, through a share, or through the machine's agent.
//!
//! Invariant: the session shows the cautions of every snapshot and list that it returns, and `close` lets them decide
//! the exit code.

mod args;
mod by_kit;
mod by_recovery_key;
mod chain_gaps;
mod from_storage;
mod source;

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
};

use actors_client::snapshots::{self, FolderState, MachineTree, SelectError, SnapshotCatalog, SnapshotListing};
use control::snapshots::{SnapshotAddress, SnapshotCaution, SnapshotFilter, SnapshotRef};
use env::Env;
use protocol::{
    ids::SnapshotId,
    path::{Path, PathBuf},
    replicated::{Clones, SnapshotRecord},
};
use repo::RepoError;
use tokio::sync::OnceCell;

use self::source::ReaderEnv;
pub use self::{args::ReadArgs, by_kit::KitArgs, chain_gaps::ChainGaps, source::ReaderSource};
use crate::{
    error::{CliError, CommandExit},
    keys::clones,
    selection::{self, CautionReporter},
};

/// An open reader of a client's snapshots. All methods can be called concurrently.
pub struct ReaderSession {
    /// The snapshots, with their reader.
    pub catalog: Arc<SnapshotCatalog>,
    /// The cautions that have been shown.
    pub cautions: CautionReporter,
    /// The commits that a storage lacks, or that cannot be read there.
    pub gaps: ChainGaps,
    clones: OnceCell<Clones>,
    env: Env,
    /// `None` after [`ReaderSession::close`].
    workspace: Mutex<Option<ReaderEnv>>,
}

impl ReaderSession {
    /// Starts a session without reading anything.
    pub fn new(source: ReaderSource, filter: SnapshotFilter, cautions: CautionReporter) -> Self {
        let ReaderSource { workspace, reader, gaps } = source;
        let env = workspace.env().clone();
        let catalog = Arc::new(SnapshotCatalog::new(reader, filter, env.clock.clone()));
        Self { catalog, cautions, gaps, clones: OnceCell::new(), env, workspace: Mutex::new(Some(workspace)) }
    }

    /// The environment.
    pub fn env(&self) -> &Env {
        &self.env
    }

    /// The other machines that use this client's keys. The first call detects them, and warns if there are any.
    pub async fn clones(&self) -> Result<&Clones, RepoError> {
        let reader = self.catalog.lock_reader().await?;
        Ok(self.clones.get_or_init(|| clones::detect_and_warn(&**reader)).await)
    }

    /// Selects the one snapshot that `SNAPSHOT[:PATH]` names, and shows its cautions.
    ///
    /// `paths` are the absolute paths that the command reads, if the address does not name them.
    pub async fn resolve(&self, address: &SnapshotAddress, paths: &[PathBuf]) -> Result<SnapshotRecord, CliError> {
        let selection = self.select(address, self.catalog.select(address, paths)).await?;
        Ok(self.cautions.accept(selection, &address.snapshot))
    }

    /// Like [`Self::resolve`], for a command that reads files. `latest` and a time then mean all jobs together.
    #[env::boxed]
    pub async fn resolve_state(&self, address: &SnapshotAddress, paths: &[PathBuf]) -> Result<FolderState, CliError> {
        let (selection, state) = self.select(address, self.catalog.select_state(address, paths)).await?;
        self.cautions.accept(selection, &address.snapshot);
        Ok(state)
    }

    /// Like [`Self::resolve_state`], for a command that writes the files. If an alarm makes `latest` ambiguous, a
    /// person has to choose the moment, and a script fails.
    #[env::boxed]
    pub async fn resolve_to_restore(
        &self,
        address: &SnapshotAddress,
        paths: &[PathBuf],
    ) -> Result<FolderState, CliError> {
        let (selection, state) = self.select(address, self.catalog.select_state(address, paths)).await?;
        let is_chosen =
            self.catalog.filter().chosen_moment.is_some() || matches!(address.snapshot, SnapshotRef::IdPrefix(_));
        if let Some(loss) = selection.cautions.iter().find_map(SnapshotCaution::alarming_loss).filter(|_| !is_chosen) {
            self.catalog.choose_moment(selection::moment::choose_after_alarm(loss, self.cautions.may_ask()).await?);
            return self.resolve_state(address, paths).await;
        }
        self.cautions.accept(selection, &address.snapshot);
        Ok(state)
    }

    /// Merges a state into one tree, and shows why that may lack files.
    pub async fn tree_of(&self, state: FolderState) -> Result<MachineTree, CliError> {
        let tree = MachineTree::merge(&self.catalog, state).await.map_err(selection::unreadable_snapshot)?;
        for caution in &tree.cautions {
            self.cautions.show(caution);
        }
        Ok(tree)
    }

    /// Runs the selection for an address, and explains its failure.
    async fn select<T>(
        &self,
        address: &SnapshotAddress,
        selection: impl Future<Output = Result<T, SelectError>>,
    ) -> Result<T, CliError> {
        // Unreachable orchestrators must fail the command here, because the detection of clones would wait in vain.
        let records = self.catalog.records().await?;
        if !matches!(address.snapshot, SnapshotRef::IdPrefix(_)) {
            self.clones().await?;
            let mut reader = self.catalog.lock_reader().await?;
            self.cautions.set_moment(&mut **reader, &records, self.catalog.filter().moment()).await;
        }

        let error = match selection.await {
            Ok(selected) => return Ok(selected),
            Err(error) => error,
        };
        let mut reader = self.catalog.lock_reader().await?;
        Err(selection::explain(error, &mut **reader, self.catalog.filter()).await)
    }

    /// Lists the snapshots that match the options. The cautions of the newest ones are shown when the session closes,
    /// because a long list would push them off the screen.
    pub async fn list(&self, focus: Option<&Path>) -> Result<SnapshotListing, RepoError> {
        let listing = self.refresh().await?;
        self.cautions.postpone(self.catalog.overview(focus).await?.cautions);
        Ok(listing)
    }

    /// Like [`Self::list`], but returns the records in the order of their commits, and reads fewer manifests.
    pub async fn records(&self) -> Result<Vec<SnapshotRecord>, CliError> {
        let records = self.catalog.records().await?;
        self.cautions.postpone(self.catalog.overview(None).await?.cautions);
        self.narrow(records.to_vec()).await
    }

    /// Like [`Self::list`], for a command that keeps running and offers `latest`. New cautions are shown at once.
    #[env::boxed]
    pub async fn list_with_latest(&self) -> Result<(SnapshotListing, Option<SnapshotId>), RepoError> {
        let listing = self.refresh().await?;
        let overview = self.catalog.overview(None).await?;
        Ok((listing, self.cautions.accept_latest(&overview)))
    }

    /// Lists the snapshots anew, and detects clones. The listing is repeated if that detection changes whether the
    /// reader counts as shared.
    async fn refresh(&self) -> Result<SnapshotListing, RepoError> {
        // The listing comes first, because it shows whether there is a quorum to detect clones with.
        let listing = self.catalog.refresh().await?;
        let was_shared = self.catalog.lock_reader().await?.has_clone();
        self.clones().await?;
        let is_shared = self.catalog.lock_reader().await?.has_clone();
        if is_shared == was_shared { Ok(listing) } else { self.catalog.refresh().await }
    }

    /// Those of `records` that match the options, or that may match them and cannot be read.
    pub async fn narrow(&self, mut records: Vec<SnapshotRecord>) -> Result<Vec<SnapshotRecord>, CliError> {
        if !self.catalog.filter().is_empty() {
            let mut reader = self.catalog.lock_reader().await?;
            let listed = snapshots::list(&mut **reader, &records, &[], self.catalog.filter()).await?;
            let ids: BTreeSet<_> = listed.iter().map(|listed| listed.record.id).collect();
            records.retain(|record| ids.contains(&record.id));
        }
        Ok(records)
    }

    /// Closes the session, and returns the command's result as its cautions affect it. An error in `result` takes
    /// precedence over an error in closing.
    #[env::boxed]
    pub async fn close(&self, result: Result<CommandExit, CliError>) -> Result<CommandExit, CliError> {
        // A command that has found no snapshot has not shown this caution yet, and it may be the reason.
        let is_isolated = self.catalog.lock_reader().await.is_ok_and(|reader| reader.is_isolated());
        if is_isolated {
            self.cautions.postpone(vec![SnapshotCaution::NoQuorum]);
        }

        let closed = self.catalog.close().await;
        let workspace = self.workspace.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(workspace) = workspace {
            workspace.close().await;
        }

        let exit = self.cautions.conclude(result)?;
        closed?;
        Ok(exit)
    }
}
