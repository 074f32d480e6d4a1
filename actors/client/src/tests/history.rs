//! Real backups in memory, with the records that a ledger would have of them.

use control::{policy::PolicyLayers, series::SeriesNote};
use protocol::{
    failure::Failure,
    format::commit::CommitFacts,
    ids::{RepositoryId, SeriesId, SnapshotId},
    names::ObjectPrefix,
    replicated::{Attest, ClientAttest, Forgotten, ForgottenBy, IncompleteSnapshot, SnapshotRecord},
};
use repo::{BackupOutcome, BackupRun, IndexSegments, RepoContext, RepoError, RepoErrorKind, SnapshotRewriter};

use super::{CLIENT, REPOSITORY, START, backup_outcome, snapshot_record, support::World};
use crate::SnapshotReader;

pub struct History {
    pub world: World,
    pub listed: Vec<SnapshotRecord>,
    pub forgotten: Vec<(SnapshotRecord, Option<Forgotten>)>,
    pub with_missing_chunks: Vec<SnapshotId>,
    pub policy: Option<PolicyLayers>,
    pub offline_repository: Option<RepositoryId>,
}

impl History {
    /// A machine with these files, and without a snapshot.
    pub fn with_files(paths: &[&str]) -> Self {
        let world = World::new();
        for path in paths {
            world.files.write(path, *path);
        }
        Self {
            world,
            listed: Vec::new(),
            forgotten: Vec::new(),
            with_missing_chunks: Vec::new(),
            policy: None,
            offline_repository: None,
        }
    }

    pub async fn back_up(&mut self, sources: &[&str]) -> SnapshotRecord {
        self.run(self.world.job(sources)).await
    }

    /// Backs up into a series, as a run of the policy or of named paths.
    pub async fn back_up_in(&mut self, series: SeriesId, is_of_policy: bool, sources: &[&str]) -> SnapshotRecord {
        let note = SeriesNote {
            derived: series,
            sources: Vec::new(),
            is_of_policy,
            has_own_exclusions: false,
            is_extended: false,
            labels: Vec::new(),
        };
        let mut run = self.world.job(sources);
        run.lease.series = series;
        run.rules.series_extensions = note.extensions();
        self.run(run).await
    }

    pub async fn run(&mut self, run: BackupRun) -> SnapshotRecord {
        let outcome = Box::pin(self.world.try_backup(run)).await.unwrap();
        let record = self.commit(outcome.commit_facts);
        self.listed.push(record.clone());
        record
    }

    /// Commits a replacement of a snapshot without a path.
    pub async fn rewrite(&mut self, original: &SnapshotRecord, path: &str) -> SnapshotRecord {
        let snapshot = self.show(original).await.unwrap();
        let context = self.world.context.clone();
        let mut rewriter = SnapshotRewriter::new(context.clone(), self.world.segments(), &[path.into()], &[]).unwrap();
        let replacement = rewriter.prepare_replacement(snapshot, original.taken_at()).await.unwrap();
        let facts = rewriter.store(&context, &self.world.lease(), &replacement).await.unwrap();
        let record = self.commit(facts).with_imported(Some(original.taken_at()));
        self.listed.push(record.clone());
        record
    }

    /// Snapshots are an hour apart.
    fn commit(&mut self, commit: CommitFacts) -> SnapshotRecord {
        let id = SnapshotId(commit.object.hash.0);
        let outcome = BackupOutcome { commit_facts: commit.clone(), snapshot_id: id, ..backup_outcome(1, 0) };
        self.world.history.push(outcome);
        SnapshotRecord { id, at: START.plus_secs(commit.sequence * 3600), commit, ..snapshot_record(0) }
    }

    pub fn forget(&mut self, record: &SnapshotRecord) {
        self.listed.retain(|listed| listed.id != record.id);
        self.forgotten.push((record.clone(), Some(Forgotten { at: START, by: ForgottenBy::Admin, purged: None })));
    }

    pub fn lose_manifest(&self, record: &SnapshotRecord) {
        let key = ObjectPrefix::Snapshot(self.world.context.keys.client()).object(record.commit.object);
        self.world.objects.remove(&key.to_string());
        self.world.cache.pages.lock().unwrap().clear();
    }

    pub fn take_storage_offline(&self) {
        *self.world.objects.fail_gets.lock().unwrap() = Some(outage());
        self.world.cache.pages.lock().unwrap().clear();
    }
}

fn outage() -> RepoError {
    RepoError::new(RepoErrorKind::Retry, "the storage is offline")
}

#[env::boxed]
impl SnapshotReader for History {
    async fn snapshots(&self) -> Result<Vec<SnapshotRecord>, Failure> {
        Ok(self.listed.clone())
    }
    fn policy(&self) -> Option<PolicyLayers> {
        self.policy.clone()
    }
    async fn context_to_read(&mut self, snapshot: &SnapshotRecord) -> Result<RepoContext, RepoError> {
        if self.offline_repository == Some(snapshot.repository) {
            return Err(outage());
        }
        Ok(RepoContext { damaged_objects: Default::default(), ..self.world.context.clone() })
    }
    async fn segments(&self, _: &SnapshotRecord) -> Result<IndexSegments, RepoError> {
        Ok(self.world.segments())
    }
    async fn close(self: Box<Self>) -> Result<(), Failure> {
        Ok(())
    }
    async fn attests(&self) -> Vec<ClientAttest> {
        let incomplete = |id: &SnapshotId| IncompleteSnapshot { snapshot: *id, chunks: 1, never_stored: false };
        let attest = Attest { lacking: self.with_missing_chunks.iter().map(incomplete).collect(), ..Attest::default() };
        vec![ClientAttest { client: CLIENT, repository: REPOSITORY, attest }]
    }
    async fn forgotten(&mut self) -> Result<Vec<(SnapshotRecord, Option<Forgotten>)>, Failure> {
        Ok(self.forgotten.clone())
    }
}
