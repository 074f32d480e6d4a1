//! The state of a machine, or of some of its folders, at one moment. `recover`, `restore`, `dump`, the pages and orders
//! all get it here.
//!
//! The state has each path from the newest snapshot that covered it (see `repo::LastState`). Each of those snapshots,
//! with the paths that it supplies, is a layer.

mod job_choice;
mod layers;

use std::{collections::BTreeSet, sync::Arc};

use control::snapshots::newest_of_each_job;
use protocol::{
    ids::{SeriesId, SnapshotId},
    job::{JobId, JobName},
    path::PathBuf,
    replicated::SnapshotRecord,
};
use repo::{LastState, PathRegion, RepoError, RepoErrorKind, Snapshot};

pub use self::job_choice::{JobChoice, LeftOutReason};
pub(super) use self::layers::view_of;
use self::{
    job_choice::current_snapshots,
    layers::{UnreadSnapshot, search_layers, with_records},
};
use crate::SnapshotReader;

/// A snapshot, with the paths that it supplies.
#[derive(Debug, Clone)]
pub struct StateLayer {
    /// The snapshot.
    pub record: SnapshotRecord,
    /// The paths. No other layer has them.
    pub region: Arc<PathRegion>,
    /// The snapshot's job, if its manifest names it.
    pub job: Option<JobName>,
    /// Whether no job still backs up its paths. The live files then have no newer backup, so a restore keeps them.
    pub only_adds: bool,
}

/// The question of what was there.
pub struct StateSearch<'a> {
    /// The complete snapshots of the moment. An earlier one in this list wins over a later one.
    pub newest_first: &'a [SnapshotRecord],
    /// The jobs to restore although they would be left out.
    pub requested_jobs: Vec<JobId>,
    /// The folders to search, even if they were deleted later. With `None`, the search covers the whole machine, and
    /// reads every manifest.
    pub folders: Option<&'a [PathBuf]>,
}

/// The answer to a [`StateSearch`].
#[derive(Default)]
pub struct MachineState {
    /// The newest first.
    pub layers: Vec<StateLayer>,
    /// The layers of the jobs that are restored only on request.
    pub left_out: Vec<(StateLayer, LeftOutReason)>,
    /// The snapshots that may belong to the state, and cannot be read.
    pub unreadable: Vec<(SnapshotRecord, RepoError)>,
    /// The choice of the jobs.
    pub job_choice: JobChoice,
    /// The snapshots that supply what another job has excluded.
    pub current_snapshots: BTreeSet<SnapshotId>,
    /// The snapshots whose manifests were read, the newest first.
    pub records: Vec<SnapshotRecord>,
    /// Their contents.
    pub snapshots: Vec<Snapshot>,
}

/// The manifest of each candidate, if it was requested.
type Manifests = Vec<Option<Result<Snapshot, RepoError>>>;

impl StateSearch<'_> {
    /// Assigns each path to a snapshot. Fails during an outage, because a second attempt is likely to read more.
    ///
    /// A search for folders reads only the newest manifest of each series, unless that leaves a gap in them.
    #[env::boxed]
    pub async fn run(&self, reader: &mut dyn SnapshotReader) -> Result<MachineState, RepoError> {
        let mut manifests: Manifests = vec![None; self.newest_first.len()];
        let mut whole_series = BTreeSet::new();
        loop {
            self.read_manifests(reader, &whole_series, &mut manifests).await;
            // That has also fetched the policy.
            let policy = reader.policy();
            let job_choice = JobChoice::new(policy.as_ref(), self.requested_jobs.clone());
            let mut state = MachineState { job_choice, ..MachineState::default() };
            let unread = self.keep_readable(&manifests, &mut state)?;
            state.current_snapshots = current_snapshots(&state.snapshots, policy.as_ref());

            let lacking_series = self.assign_paths(reader, &mut state, &unread).await?;
            if lacking_series.is_empty() {
                return Ok(state);
            }
            whole_series.extend(lacking_series);
        }
    }

    /// Adds the manifests of the newest snapshot of each series, and all those of `whole_series`.
    async fn read_manifests(
        &self,
        reader: &mut dyn SnapshotReader,
        whole_series: &BTreeSet<SeriesId>,
        manifests: &mut Manifests,
    ) {
        let mut seen_series = BTreeSet::new();
        let mut wanted = Vec::new();
        for (position, record) in self.newest_first.iter().enumerate() {
            let is_newest = seen_series.insert(record.commit.series);
            let is_wanted = is_newest || self.folders.is_none() || whole_series.contains(&record.commit.series);
            if is_wanted && manifests[position].is_none() {
                wanted.push(position);
            }
        }

        // A reader takes the oldest first.
        wanted.reverse();
        let record = |position: &usize| &self.newest_first[*position];
        let groups: Vec<_> = wanted.chunk_by(|one, next| reader.can_share_context(record(one), record(next))).collect();
        for group in groups {
            let records: Vec<_> = group.iter().map(record).cloned().collect();
            let shown = reader.show_all(&records).await.unwrap_or_else(|error| vec![Err(error); group.len()]);
            for (position, snapshot) in group.iter().zip(shown) {
                manifests[*position] = Some(snapshot);
            }
        }
    }

    /// Gives `state` the snapshots whose manifests can be read, and returns those that were not requested. An
    /// unreadable snapshot is reported only if it is the newest of its series.
    fn keep_readable(&self, manifests: &Manifests, state: &mut MachineState) -> Result<Vec<UnreadSnapshot>, RepoError> {
        let mut unread = Vec::new();
        let mut seen_series = BTreeSet::new();
        for (record, manifest) in self.newest_first.iter().zip(manifests) {
            let series = record.commit.series;
            let is_newest = seen_series.insert(series);
            match manifest {
                None => unread.push(UnreadSnapshot { newer_count: state.records.len(), series }),
                Some(Ok(snapshot)) => {
                    state.records.push(record.clone());
                    state.snapshots.push(snapshot.clone());
                }
                Some(Err(error)) if is_newest || is_outage(record, &self.newest_first[0], error) => {
                    self.skip_unreadable(record, error.clone(), &mut state.unreadable)?;
                }
                Some(Err(_)) => {}
            }
        }
        Ok(unread)
    }

    fn skip_unreadable(
        &self,
        record: &SnapshotRecord,
        error: RepoError,
        unreadable: &mut Vec<(SnapshotRecord, RepoError)>,
    ) -> Result<(), RepoError> {
        if is_outage(record, &self.newest_first[0], &error) {
            return Err(error);
        }
        if unreadable.iter().all(|(known, _)| known.id != record.id) {
            unreadable.push((record.clone(), error));
        }
        Ok(())
    }

    /// Finds the layers, and those of the jobs that are left out. Returns the series whose `unread` snapshots may
    /// change the result.
    async fn assign_paths(
        &self,
        reader: &mut dyn SnapshotReader,
        state: &mut MachineState,
        unread: &[UnreadSnapshot],
    ) -> Result<BTreeSet<SeriesId>, RepoError> {
        let mut lacking_series = self.assign_among(reader, state, unread, |_| true).await?;
        for layer in &state.layers {
            let reason = state.job_choice.reason_to_leave_out(&layer.record);
            state.left_out.extend(reason.map(|reason| (layer.clone(), reason)));
        }
        if state.left_out.is_empty() {
            return Ok(lacking_series);
        }

        // Another job may back up the same paths. Only its newest snapshot may supply them, because an older one may be
        // from before a disk got its own job.
        let job_choice = state.job_choice.clone();
        let is_restored = |record: &SnapshotRecord| job_choice.reason_to_leave_out(record).is_none();
        lacking_series.extend(self.assign_among(reader, state, unread, is_restored).await?);
        let newest_of_jobs = newest_of_each_job(state.records.iter().rev());
        for layer in state.layers.iter_mut().filter(|layer| !newest_of_jobs.contains(&&layer.record)) {
            for (other, _) in &state.left_out {
                layer.region = Arc::new(layer.region.minus(&other.region));
            }
        }
        state.layers.retain(|layer| !layer.region.is_empty());
        Ok(lacking_series)
    }

    /// Sets the layers of `state` from those of its snapshots that are eligible.
    async fn assign_among(
        &self,
        reader: &mut dyn SnapshotReader,
        state: &mut MachineState,
        unread: &[UnreadSnapshot],
        is_eligible: impl Fn(&SnapshotRecord) -> bool,
    ) -> Result<BTreeSet<SeriesId>, RepoError> {
        let all = state.records.iter().zip(&state.snapshots);
        let (records, snapshots): (Vec<_>, Vec<_>) =
            all.filter(|(record, _)| is_eligible(record)).map(|(one, other)| (one.clone(), other.clone())).unzip();
        let mut last_state = LastState::new(&snapshots).completing_from(state.current_snapshots.clone());
        if let Some(folders) = self.folders {
            last_state = last_state.of_folders(folders);
        }

        let found = search_layers(reader, last_state, &records, unread).await;
        for (position, error) in found.failures {
            self.skip_unreadable(&records[position], error, &mut state.unreadable)?;
        }
        state.layers = with_records(found.layers, &records, &snapshots);
        Ok(found.lacking_series)
    }
}

impl MachineState {
    /// Whether a snapshot is a candidate whose manifest was read.
    pub fn can_read(&self, snapshot: &SnapshotId) -> bool {
        self.records.iter().any(|record| record.id == *snapshot)
    }

    /// The readable snapshots that are older than a layer, except for those of jobs that are left out.
    pub fn older_than(&self, layer: &StateLayer) -> impl Iterator<Item = &SnapshotRecord> {
        let id = layer.record.id;
        let older = self.records.iter().skip_while(move |record| record.id != id).skip(1);
        older.filter(|record| self.job_choice.reason_to_leave_out(record).is_none())
    }

    /// The older snapshots that have what a layer has lost to damaged directories.
    #[env::boxed]
    pub async fn layers_to_fill(
        &self,
        reader: &mut dyn SnapshotReader,
        damaged: &StateLayer,
    ) -> Result<Vec<StateLayer>, RepoError> {
        let Some(index) = self.records.iter().position(|record| record.id == damaged.record.id) else {
            return Ok(Vec::new());
        };
        let view = view_of(reader, &damaged.record).await?;
        let lost = view.unreadable_paths(&self.snapshots[index], &damaged.region).await?;

        // If the damaged snapshot shows no attack, older ones from the time of an attack have the wrong files.
        let skips_attacked = !damaged.record.is_after_loss();
        let mut older = Vec::new();
        let mut snapshots = Vec::new();
        for (record, snapshot) in self.records.iter().zip(&self.snapshots).skip(index + 1) {
            if skips_attacked && record.is_after_loss() {
                continue;
            }
            older.push(record.clone());
            snapshots.push(snapshot.clone());
        }

        let mut found = search_layers(reader, LastState::for_lost_paths(&snapshots, &lost), &older, &[]).await;
        // After an outage, a still older version would take the place of the right one.
        if let Some((failed, error)) = found.failures.pop()
            && is_outage(&older[failed], &self.records[0], &error)
        {
            return Err(error);
        }
        Ok(with_records(found.layers, &older, &snapshots))
    }
}

/// Whether an error is a passing fault of the current storage. An earlier storage may be gone for good.
fn is_outage(record: &SnapshotRecord, newest: &SnapshotRecord, error: &RepoError) -> bool {
    error.kind == RepoErrorKind::Retry && record.repository == newest.repository
}

#[cfg(test)]
mod tests;
