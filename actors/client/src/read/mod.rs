//! Read operations on a client's snapshots, such as restore, `ls`, diff and verify.
//!
//! Invariant: all readers run the same code, so a snapshot that restores with orchestrators also restores without.

pub(super) mod copies;
pub(super) mod download_limit;
mod enrolled;
mod former;
pub(super) mod from_storage;
pub(super) mod guest;
mod isolation;
pub(super) mod kit_reader;
pub(super) mod ledger;
pub(super) mod local;
mod restore;
pub(super) mod running;
pub(super) mod shares;
pub(super) mod space;

use std::sync::Arc;

use control::{copies::commit_key, damage::Rescue, policy::PolicyLayers, snapshots::UnlistedSnapshot};
use protocol::{
    failure::Failure,
    format::tree::Entry,
    ids::RepositoryId,
    names::ObjectKey,
    path::{Path, PathBuf},
    replicated::{ClientAttest, Clones, Forgotten, SnapshotRecord},
};
use repo::{
    CancellationToken, DiffSummary, IndexSegments, PathChange, ReadData, RepoContext, RepoError, RestoreOptions,
    RestoreOutcome, RunProgress, Snapshot, VerifyReport, VerifyRun,
};

pub(crate) use self::restore::PreparedRestore;
use self::running::RestorePublisher;
use super::ResourceLimits;

/// The number of times that a verification starts again because a prune has overtaken it.
const VERIFY_REPEATS_MAX: u32 = 2;

/// The parameters of a restore.
#[derive(Debug, Clone)]
pub struct RestoreRequest {
    /// The snapshot to restore.
    pub snapshot: SnapshotRecord,
    /// The path to restore, or None for everything.
    pub path: Option<PathBuf>,
    /// The absolute destination path.
    pub target: PathBuf,
    /// The restore options.
    pub options: RestoreOptions,
    /// Resource limits.
    pub limits: ResourceLimits,
}

/// A callback for each path and its entry. It returns false to stop.
pub type EntryVisitor<'a> = dyn FnMut(&Path, &Entry) -> bool + Send + 'a;
/// A callback for each change. It returns false to stop.
pub type ChangeVisitor<'a> = dyn FnMut(&PathChange<'_>) -> bool + Send + 'a;

/// Reads a client's snapshots.
#[env::boxed]
pub trait SnapshotReader: Send + Sync {
    /// The client's snapshots, oldest first.
    async fn snapshots(&self) -> Result<Vec<SnapshotRecord>, Failure>;
    /// The snapshots that the last call of `snapshots` has left out, because this reader cannot read them.
    fn unlisted(&self) -> Vec<UnlistedSnapshot> {
        Vec::new()
    }
    /// Whether the last listing came from an orchestrator without a quorum, so that newer snapshots may exist.
    fn is_isolated(&self) -> bool {
        false
    }
    /// The commits that reached the storage and that the orchestrators never accepted. Only a storage shows them.
    fn uncommitted(&self) -> Vec<SnapshotRecord> {
        Vec::new()
    }
    /// Whether it shows only the files of a local user.
    fn is_own_files_only(&self) -> bool {
        false
    }
    /// Whether it reads a share that was made to follow later backups, and no longer can.
    fn is_stopped_share(&self) -> bool {
        false
    }
    /// The machine's policy, if the reader has fetched it in order to read a snapshot.
    fn policy(&self) -> Option<PolicyLayers> {
        None
    }
    /// The context for a snapshot and its client's earlier ones. That client may be this machine's former identity.
    async fn context_to_read(&mut self, snapshot: &SnapshotRecord) -> Result<RepoContext, RepoError>;
    /// Whether both snapshots can be read with one context.
    fn can_share_context(&self, one: &SnapshotRecord, other: &SnapshotRecord) -> bool {
        (one.client, one.repository) == (other.client, other.repository)
    }
    /// The index segments that locate a snapshot's chunks.
    async fn segments(&self, snapshot: &SnapshotRecord) -> Result<IndexSegments, RepoError>;
    /// Like `context_to_read`, without the fallback to a storage's copies, which would hide damage.
    async fn context_to_verify(&mut self, snapshot: &SnapshotRecord) -> Result<RepoContext, RepoError> {
        self.context_to_read(snapshot).await
    }
    /// The index segments that go with `context_to_verify`.
    async fn segments_to_verify(&self, snapshot: &SnapshotRecord) -> Result<IndexSegments, RepoError> {
        self.segments(snapshot).await
    }
    /// Objects that earlier operations found damaged. They are tried last.
    fn known_damage(&self, _: RepositoryId) -> Vec<ObjectKey> {
        Vec::new()
    }
    /// Reports objects that seem lost or damaged, if this reader uses orchestrators.
    async fn report_damaged_objects(&self, _: RepositoryId, _: &[ObjectKey], _: &CancellationToken) {}
    /// Shows a restore to the machine's users and to the orchestrators, if this reader is the machine's own client.
    fn restore_publisher(&self) -> Option<RestorePublisher> {
        None
    }
    /// The storage that was opened last, if the reader knows it.
    fn last_storage(&self) -> Option<protocol::record::Storage> {
        None
    }
    /// The places that may still have the data that the last operation could not read.
    fn rescue_options(&self) -> Rescue {
        Rescue::AnyCopy
    }
    /// Closes the reader's connections.
    async fn close(self: Box<Self>) -> Result<(), Failure>;
    /// Detects clones of this client, if the reader can. `host` is this machine's name.
    async fn detect_clones(&self, _host: &str) -> Clones {
        Clones::default()
    }
    /// Records that all snapshots in a storage were found intact, if this reader is the machine's own client.
    async fn record_verification(&mut self, _: RepositoryId, _: &VerifyReport) -> Result<(), Failure> {
        Ok(())
    }
    /// Whether this machine made a snapshot, as far as it remembers.
    fn is_own_snapshot(&self, _: &SnapshotRecord) -> bool {
        true
    }
    /// Whether a clone was ever detected. Snapshots that this machine did not make are then the clone's.
    fn has_clone(&self) -> bool {
        false
    }
    /// The attestation results. Empty without orchestrators.
    async fn attests(&self) -> Vec<ClientAttest> {
        Vec::new()
    }

    /// The snapshots that `snapshots` leaves out because they are forgotten, oldest first. Only orchestrators know the
    /// details; a storage shows the purged ones without.
    async fn forgotten(&mut self) -> Result<Vec<(SnapshotRecord, Option<Forgotten>)>, Failure> {
        Ok(Vec::new())
    }

    /// At least those of `forgotten` whose ids begin with `prefix`. They can then be read, if they have no details.
    async fn forgotten_matching(
        &mut self,
        _prefix: &str,
    ) -> Result<Vec<(SnapshotRecord, Option<Forgotten>)>, RepoError> {
        Ok(self.forgotten().await?)
    }

    /// The copies that `--from-copy` could read a purged snapshot from. Empty without orchestrators.
    async fn copies(&mut self) -> Vec<protocol::record::Location> {
        Vec::new()
    }

    /// Reads a snapshot's metadata.
    async fn show(&mut self, snapshot: &SnapshotRecord) -> Result<Snapshot, RepoError> {
        let context = self.context_to_read(snapshot).await?;
        let shown = repo::load_snapshot(&context, snapshot.commit.object).await;
        if shown
            .as_ref()
            .is_err_and(|error| matches!(error.kind, repo::RepoErrorKind::NotFound | repo::RepoErrorKind::Corrupt))
        {
            context.damaged_objects.add(commit_key(snapshot));
        }
        report_damage_found(self, snapshot, &context).await;
        shown
    }

    /// Reads the metadata of several snapshots.
    async fn show_all(&mut self, snapshots: &[SnapshotRecord]) -> Result<Vec<Result<Snapshot, RepoError>>, RepoError> {
        let mut shown = Vec::new();
        let alike: Vec<_> = snapshots.chunk_by(|one, next| self.can_share_context(one, next)).collect();
        for group in alike {
            let Some(first) = group.first() else { continue };
            let context = self.context_to_read(first).await?;
            let objects: Vec<_> = group.iter().map(|snapshot| snapshot.commit.object).collect();
            shown.extend(repo::load_snapshots(&context, &objects).await);
        }
        Ok(shown)
    }

    /// Lists what is in a snapshot at a path.
    async fn ls(
        &mut self,
        snapshot: &SnapshotRecord,
        path: PathBuf,
        recursive: bool,
        visit: &mut EntryVisitor<'_>,
    ) -> Result<(), RepoError> {
        let context = self.context_to_read(snapshot).await?;
        let view = repo::SnapshotView::new(context.clone(), self.segments(snapshot).await?);
        let listing = async {
            let shown = view.open_snapshot(snapshot.commit.object).await?;
            let sizes = &mut repo::DirectorySizer::with_budget(0);
            repo::ls_with_sizes(&view, &shown, &path, recursive, sizes, &mut |path, entry, _| visit(path, entry)).await
        };
        let result = listing.await;
        report_damage_found(self, snapshot, &context).await;
        result
    }

    /// The entry at a path, unless it is a directory.
    async fn file_at(&mut self, snapshot: &SnapshotRecord, path: &Path) -> Result<Option<Entry>, RepoError> {
        let mut file = None;
        // The listing of anything but a directory is the path itself.
        let mut visit = |listed: &Path, entry: &Entry| {
            file = (listed == path).then(|| entry.clone());
            false
        };
        self.ls(snapshot, path.into(), false, &mut visit).await?;
        Ok(file)
    }

    /// Restores.
    async fn restore(
        &mut self,
        request: RestoreRequest,
        progress: Arc<RunProgress>,
        cancel: CancellationToken,
    ) -> Result<RestoreOutcome, RepoError> {
        let repository = request.snapshot.repository;
        let (result, damaged_keys) = PreparedRestore::new(self, request, cancel.clone()).await?.run(progress).await;
        self.report_damaged_objects(repository, &damaged_keys, &cancel).await;
        result
    }

    /// Restores the parts of one folder in turn, and adds up their outcomes.
    async fn restore_all(
        &mut self,
        requests: Vec<RestoreRequest>,
        progress: Arc<RunProgress>,
        cancel: CancellationToken,
    ) -> Result<RestoreOutcome, RepoError> {
        let mut outcome = RestoreOutcome::default();
        let mut kept_warnings = Vec::new();
        let mut common_findings: Option<Vec<String>> = None;
        for mut request in requests {
            // All owners must agree with a restored list of accounts.
            request.options.numeric_owners |= outcome.has_restored_passwd;
            progress.retain_warnings(&[]);
            let mut restored = self.restore(request, progress.clone(), cancel.clone()).await?;

            // A pattern needs to match in one snapshot only, whereas any other warning counts in each.
            let findings = std::mem::take(&mut restored.pattern_warnings);
            kept_warnings.extend(progress.warnings().into_iter().filter(|warning| !findings.contains(warning)));
            common_findings.get_or_insert_with(|| findings.clone()).retain(|finding| findings.contains(finding));
            outcome.merge(restored);
        }
        progress.retain_warnings(&[]);
        for warning in kept_warnings.into_iter().chain(common_findings.unwrap_or_default()) {
            progress.warn(warning);
        }
        Ok(outcome)
    }

    /// Tells what differs between two snapshots at a path, until `visit` returns false.
    async fn diff(
        &mut self,
        before: &SnapshotRecord,
        after: &SnapshotRecord,
        path: PathBuf,
        visit: &mut ChangeVisitor<'_>,
    ) -> Result<DiffSummary, RepoError> {
        let later = if is_stored_later(before, after)? { before } else { after };
        let context = self.context_to_read(later).await?;
        let view = repo::SnapshotView::new(context.clone(), self.segments(after).await?);
        let comparison = async {
            let (before, after) =
                (view.open_snapshot(before.commit.object).await?, view.open_snapshot(after.commit.object).await?);
            repo::compare_snapshots(&view, &before, &after, &path, visit).await
        };
        let result = comparison.await;
        report_damage_found(self, after, &context).await;
        result
    }

    /// Verifies snapshots of one client: their structure, and as much data as `read` says.
    async fn verify(
        &mut self,
        snapshots: &[SnapshotRecord],
        read: ReadData,
        limits: ResourceLimits,
        progress: Arc<RunProgress>,
        cancel: CancellationToken,
    ) -> Result<VerifyReport, RepoError> {
        let (Some(first), Some(last)) = (snapshots.first(), snapshots.last()) else {
            return Ok(VerifyReport::default());
        };
        let mut segments = self.segments_to_verify(first).await?;
        let mut repeats_left = VERIFY_REPEATS_MAX;
        loop {
            let mut context = self.context_to_verify(last).await?;
            if let Some(limit) = limits.download {
                limit.apply(&mut context, self.policy());
            }
            let damaged = context.damaged_objects.clone();
            let parameters = VerifyRun {
                snapshots: snapshots.iter().map(|snapshot| snapshot.commit.object).collect(),
                segments: segments.clone(),
                read_data: read,
                memory_bytes: limits.memory_bytes,
                downloads: limits.transfers,
                cancel: cancel.clone(),
            };
            let mut result = tokio::select! {
                result = repo::verify(context, parameters, progress.clone()) => result,
                () = cancel.cancelled() => Err(RepoError::cancelled()),
            };
            // A prune may have replaced and deleted objects meanwhile. That looks like damage that costs no file.
            if let Ok(report) = &mut result
                && !report.is_intact()
                && report.damages.iter().all(|damage| damage.impact == repo::DamageImpact::Nothing)
                && let Ok(current) = self.segments_to_verify(first).await
                && !current.includes(&segments)
            {
                if repeats_left > 0 {
                    tracing::info!("the index was replaced during the verification, which therefore starts again");
                    segments = current;
                    repeats_left -= 1;
                    continue;
                }
                // Every file is intact, unless the report has more damages than it lists. The orchestrators still
                // receive the objects below, and can tell a pruned one from a lost one.
                if report.damages.len() as u64 == report.damages_count {
                    report.damages = Vec::new();
                    report.damages_count = 0;
                }
            }
            self.report_damaged_objects(first.repository, &damaged.found_by_this_run(), &cancel).await;
            return result;
        }
    }
}

/// Reports the damage that a short operation has found, if there is any.
async fn report_damage_found<R: SnapshotReader + ?Sized>(reader: &R, snapshot: &SnapshotRecord, context: &RepoContext) {
    let damaged_keys = context.damaged_objects.found_by_this_run();
    if !damaged_keys.is_empty() {
        reader.report_damaged_objects(snapshot.repository, &damaged_keys, &CancellationToken::new()).await;
    }
}

/// Whether `one` was stored after `other`, so that its keys read both. Fails if they cannot be compared.
pub(crate) fn is_stored_later(one: &SnapshotRecord, other: &SnapshotRecord) -> Result<bool, RepoError> {
    if (one.client, one.repository) != (other.client, other.repository) {
        return Err(RepoError::invalid(
            "these snapshots are in different storages, or one was made under different keys, before this machine \
             became a separate client: compare two from the same side",
        ));
    }
    Ok(one.commit.lease > other.commit.lease)
}

/// Builds a snapshot's ledger record. The client's timestamp replaces the unknown commit time.
pub(super) fn record_of_snapshot(snapshot: Snapshot) -> SnapshotRecord {
    SnapshotRecord {
        id: snapshot.id,
        client: snapshot.commit.client,
        repository: snapshot.commit.repository,
        at: snapshot.manifest.finished,
        epoch: 0,
        commit: snapshot.commit.facts(snapshot.object),
        adopted: Vec::new(),
        more: Default::default(),
    }
    .with_imported(snapshot.commit.original_time)
}
