//! The health of each job of a machine.

use serde::{Deserialize, Serialize};

use super::Health;
use crate::{
    job::JobName,
    local::Status,
    replicated::{Cause, HealthIssue, Run},
    time::UnixMillis,
};

/// The state of one job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobHealth {
    /// Its name.
    pub name: JobName,
    /// The time of its newest complete snapshot that has no known missing chunks.
    pub newest: Option<UnixMillis>,
    /// The age in seconds at which that snapshot is overdue, if there is a limit.
    pub overdue_secs: Option<u64>,
    /// Whether the agent never starts it by itself.
    pub is_manual: bool,
    /// Its last run.
    pub backup: Option<Run>,
    /// The time of its next run, by the machine's clock.
    pub next_run: Option<UnixMillis>,
    /// The reason why a due run has not started.
    pub waits: Option<Cause>,
    /// Its own health issues, without their texts. The machine's issues of the same kinds have those.
    pub issues: Vec<HealthIssue>,
    /// Its last good backup, if that is not the `newest`. The list cannot grow, so this has an extension of its own.
    #[serde(skip)]
    pub earlier_good: Option<EarlierGood>,
}

/// The last good backup before snapshots that are not good, because their runs have failed or they lack data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierGood {
    /// Its time, if there is one.
    pub at: Option<UnixMillis>,
}

fn join_jobs(listed: &[JobHealth], earlier: &[Option<EarlierGood>]) -> Vec<JobHealth> {
    let mut jobs = listed.to_vec();
    for (job, earlier_good) in jobs.iter_mut().zip(earlier) {
        job.earlier_good = *earlier_good;
    }
    jobs
}

fn split_jobs(jobs: &[JobHealth]) -> (Vec<JobHealth>, Vec<Option<EarlierGood>>) {
    let mut listed = jobs.to_vec();
    let mut earlier: Vec<_> = listed.iter_mut().map(|job| job.earlier_good.take()).collect();
    if earlier.iter().all(Option::is_none) {
        earlier.clear();
    }
    (listed, earlier)
}

impl Health {
    /// The machine's jobs, beginning with `main` unless that is off. It is empty for a machine without named jobs.
    pub fn jobs(&self) -> Vec<JobHealth> {
        join_jobs(&self.listed_jobs, &self.earlier_good)
    }

    /// The same health, with these jobs.
    pub fn with_jobs(mut self, jobs: &[JobHealth]) -> Self {
        (self.listed_jobs, self.earlier_good) = split_jobs(jobs);
        self
    }
}

impl Status {
    /// The machine's jobs, as in [`Health::jobs`], with the runs that the orchestrators do not know yet.
    pub fn jobs(&self) -> Vec<JobHealth> {
        join_jobs(&self.listed_jobs, &self.earlier_good)
    }

    /// The same status, with these jobs.
    pub fn with_jobs(mut self, jobs: &[JobHealth]) -> Self {
        (self.listed_jobs, self.earlier_good) = split_jobs(jobs);
        self
    }
}
