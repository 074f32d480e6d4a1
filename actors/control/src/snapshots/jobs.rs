//! The jobs of snapshots. A record has only the hash of its job's name, so names come from manifests or from the policy.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    job::{JobId, JobName},
    replicated::SnapshotRecord,
    wire::ClientStatus,
};

use super::in_time_order;

/// The names of a machine's jobs, as far as they are known.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobNames(BTreeMap<JobId, JobName>);

impl JobNames {
    /// The jobs that the client's policy has now.
    pub fn of_client(client: &ClientStatus) -> Self {
        let jobs = client.health.as_ref().map(|health| health.jobs()).unwrap_or_default();
        jobs.into_iter().map(|job| job.name).collect()
    }

    /// The name of a snapshot's job, if it is known.
    pub fn name(&self, snapshot: &SnapshotRecord) -> Option<JobName> {
        match snapshot.commit.series.job() {
            Some(id) => self.0.get(&id).cloned(),
            None => Some(JobName::main()),
        }
    }

    /// The name of a snapshot's job. If it is unknown, the result is `#` and its hash, which no name resembles.
    pub fn label(&self, snapshot: &SnapshotRecord) -> String {
        self.label_of(snapshot.commit.series.job())
    }

    /// The name of the job with this id, or `#` and the id if the name is unknown. `None` means `main`.
    pub fn label_of(&self, job: Option<JobId>) -> String {
        let Some(id) = job else { return JobName::main().to_string() };
        self.0.get(&id).map_or_else(|| format!("#{:08x}", u32::from_be_bytes(id.0)), JobName::to_string)
    }

    /// The labels of the jobs that these snapshots belong to.
    pub fn labels<'a>(&self, snapshots: impl IntoIterator<Item = &'a SnapshotRecord>) -> BTreeSet<String> {
        snapshots.into_iter().map(|snapshot| self.label(snapshot)).collect()
    }
}

impl FromIterator<JobName> for JobNames {
    fn from_iter<T: IntoIterator<Item = JobName>>(names: T) -> Self {
        Self(names.into_iter().filter_map(|name| Some((name.id()?, name))).collect())
    }
}

/// Whether a snapshot belongs to this job.
pub fn is_of_job(snapshot: &SnapshotRecord, job: &JobName) -> bool {
    snapshot.commit.series.job() == job.id()
}

/// Whether two snapshots belong to the same job.
pub fn is_same_job(one: &SnapshotRecord, other: &SnapshotRecord) -> bool {
    one.commit.series.job() == other.commit.series.job()
}

/// Whether any of these snapshots belongs to a named job. Only then does a list show jobs.
pub fn has_named_job<'a>(snapshots: impl IntoIterator<Item = &'a SnapshotRecord>) -> bool {
    snapshots.into_iter().any(|snapshot| snapshot.commit.series.job().is_some())
}

/// The newest of these snapshots in each job, newest first.
pub fn newest_of_each_job<'a>(snapshots: impl IntoIterator<Item = &'a SnapshotRecord>) -> Vec<&'a SnapshotRecord> {
    let mut seen = BTreeSet::new();
    in_time_order(snapshots).into_iter().rev().filter(|snapshot| seen.insert(snapshot.commit.series.job())).collect()
}
