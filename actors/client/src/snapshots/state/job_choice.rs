//! Decides by the policy which jobs are restored only on request, and which snapshots are current.
//!
//! A job that waits for a path usually backs up a removable disk, whose files could fill the system disk. A job that the
//! policy no longer has may have been such a job, and its snapshots never expire.

use std::collections::{BTreeMap, BTreeSet};

use control::{policy::PolicyLayers, series::SeriesNote};
use protocol::{ids::SnapshotId, job::JobId, path::PathBuf, replicated::SnapshotRecord};
use repo::Snapshot;

/// The reason why a job is restored only on request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeftOutReason {
    /// It has `wait_for` with this path.
    WaitsFor(PathBuf),
    /// The policy no longer has it.
    Removed,
}

/// The choice of the jobs to restore.
#[derive(Clone, Default)]
pub struct JobChoice {
    /// The `wait_for` of each named job. None if the policy cannot be read, which must not hold back any file.
    wait_paths: Option<BTreeMap<JobId, Option<PathBuf>>>,
    requested: Vec<JobId>,
}

impl JobChoice {
    pub(super) fn new(policy: Option<&PolicyLayers>, requested: Vec<JobId>) -> Self {
        let waits = |layers: &PolicyLayers| {
            layers.named_jobs().into_iter().filter_map(|job| Some((job.name.id()?, job.values.wait_for))).collect()
        };
        Self { wait_paths: policy.map(waits), requested }
    }

    /// The reason to leave out a snapshot, if there is one. The job `main` is always restored.
    pub fn reason_to_leave_out(&self, snapshot: &SnapshotRecord) -> Option<LeftOutReason> {
        let id = snapshot.commit.series.job()?;
        if self.requested.contains(&id) {
            return None;
        }
        match self.wait_paths.as_ref()?.get(&id) {
            Some(wait_for) => wait_for.clone().map(LeftOutReason::WaitsFor),
            None => Some(LeftOutReason::Removed),
        }
    }
}

/// The snapshots that show what a machine's jobs back up now, and so may supply what another job excludes.
///
/// For each job in the policy, that is its newest backup of the policy's sources, and the newest of each series of
/// named paths since. Anything older would mix old caches into a newer directory.
pub(super) fn current_snapshots<'a>(
    newest_first: impl IntoIterator<Item = &'a Snapshot>,
    policy: Option<&PolicyLayers>,
) -> BTreeSet<SnapshotId> {
    let jobs: Option<BTreeSet<_>> = policy.map(|policy| policy.jobs().iter().map(|job| job.name.id()).collect());
    let mut finished_jobs = BTreeSet::new();
    let mut seen_series = BTreeSet::new();
    let mut current = BTreeSet::new();
    for snapshot in newest_first.into_iter().filter(|snapshot| !snapshot.is_foreign()) {
        let series = snapshot.commit.series;
        let is_in_policy = jobs.as_ref().is_none_or(|jobs| jobs.contains(&series.job()));
        if !is_in_policy || finished_jobs.contains(&series.job()) || !seen_series.insert(series) {
            continue;
        }
        current.insert(snapshot.id);
        let is_of_policy =
            SeriesNote::of(&snapshot.manifest).is_none_or(|note| note.is_of_policy && !note.has_own_exclusions);
        if is_of_policy {
            finished_jobs.insert(series.job());
        }
    }
    current
}
