//! Finds out what a list of snapshots lacks if it comes from an orchestrator without a quorum.
//!
//! The orchestrator cannot know that, so the machine remembers the snapshots that it has committed last.

use control::snapshots::{UnlistedSnapshot, UnreadableReason};
use protocol::{failure::Failure, format::commit::CommitFacts, ids::RepositoryId, replicated::SnapshotRecord};
use repo::BackupOutcome;

use super::ledger::list_forgotten;
use crate::{Client, state};

/// The series whose newest snapshots are remembered. The file is written at each backup, so it must stay small.
const SERIES_MAX: usize = 32;

/// The error that replaces an empty list, from which every reader would conclude that there is no backup.
pub(super) fn empty_listing_error() -> Failure {
    Failure::retry(
        "the orchestrator that answered has no quorum and knows no snapshot of this machine, although some may exist: \
         start the other orchestrators, or use `nuthatch restore --from-storage` to read backups without them",
    )
}

/// Describes the snapshots that an isolated orchestrator is known to lack.
pub(super) fn describe_unreplicated(isolation: Option<&[SnapshotRecord]>) -> Vec<UnlistedSnapshot> {
    let records = isolation.unwrap_or_default().iter().cloned();
    records.map(|record| UnlistedSnapshot::of(record, UnreadableReason::NotReplicated)).collect()
}

impl Client {
    /// Remembers a snapshot that was just committed. A failure is only logged, because the backup has succeeded.
    pub(crate) async fn remember_snapshot(&self, repository: RepositoryId, committed: &BackupOutcome) {
        if !committed.commit_facts.complete {
            return;
        }
        let record = SnapshotRecord {
            id: committed.snapshot_id,
            client: self.enrollment.client,
            repository,
            at: self.env.clock.now(),
            epoch: 0,
            commit: CommitFacts { segments: Vec::new(), ..committed.commit_facts.clone() },
            adopted: Vec::new(),
            more: Default::default(),
        };

        let add = |remembered: &mut Vec<SnapshotRecord>| {
            remembered.retain(|earlier| earlier.commit.series != record.commit.series);
            remembered.push(record);
            remembered.drain(..remembered.len().saturating_sub(SERIES_MAX));
        };
        if let Err(failure) = state::LAST_SNAPSHOTS.change(&self.env, add).await {
            tracing::debug!(%failure, "cannot remember the newest snapshot");
        }
    }

    /// The remembered snapshots that were committed after all that an isolated orchestrator knows.
    pub(super) async fn find_unreplicated(&self, listed: &[SnapshotRecord]) -> Result<Vec<SnapshotRecord>, Failure> {
        let client = self.enrollment.client;
        let newest_listed = listed.iter().map(|snapshot| snapshot.commit.lease).max();
        let mut later = state::LAST_SNAPSHOTS.load(&*self.env.disk).unwrap_or_default();
        later.retain(|snapshot| snapshot.client == client && Some(snapshot.commit.lease) > newest_listed);
        if later.is_empty() {
            return Ok(later);
        }

        // A list also leaves out the snapshots that were forgotten on purpose.
        let forgotten = list_forgotten(&self.link, client).await?;
        let newest_forgotten = forgotten.iter().map(|(snapshot, _)| snapshot.commit.lease).max();
        later.retain(|snapshot| Some(snapshot.commit.lease) > newest_forgotten);
        Ok(later)
    }
}
