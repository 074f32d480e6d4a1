//! The health of each job of a machine.

use serde::{Deserialize, Serialize};

use super::Health;
use crate::{
    codec::extensions::Extensions,
    job::JobName,
    local::Status,
    replicated::{Cause, HealthIssue, Run},
    time::UnixMillis,
};

/// The extension of a `Health`, and of a local `Status`, that has a list of `JobHealth`.
const TAG: u32 = 60;
/// The extension beside it that has the `earlier_good` of each job, in the same order.
const EARLIER_GOOD: u32 = 62;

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

fn read_jobs(extensions: &Extensions, what: &'static str) -> Vec<JobHealth> {
    let mut jobs: Vec<JobHealth> = extensions.read(what, TAG).ok().flatten().unwrap_or_default();
    let earlier: Vec<Option<EarlierGood>> = extensions.read(what, EARLIER_GOOD).ok().flatten().unwrap_or_default();
    for (job, earlier_good) in jobs.iter_mut().zip(earlier) {
        job.earlier_good = earlier_good;
    }
    jobs
}

fn write_jobs(extensions: &mut Extensions, jobs: &[JobHealth]) {
    if jobs.is_empty() {
        return;
    }
    extensions.set(TAG, &jobs);
    let earlier: Vec<Option<EarlierGood>> = jobs.iter().map(|job| job.earlier_good).collect();
    if earlier.iter().any(Option::is_some) {
        extensions.set(EARLIER_GOOD, &earlier);
    } else {
        extensions.remove(EARLIER_GOOD);
    }
}

impl Health {
    /// The machine's jobs, beginning with `main` unless that is off. It is empty for a machine without named jobs.
    pub fn jobs(&self) -> Vec<JobHealth> {
        read_jobs(&self.more, "health")
    }

    /// The same health, with these jobs.
    pub fn with_jobs(mut self, jobs: &[JobHealth]) -> Self {
        write_jobs(&mut self.more, jobs);
        self
    }
}

impl Status {
    /// The machine's jobs, as in [`Health::jobs`], with the runs that the orchestrators do not know yet.
    pub fn jobs(&self) -> Vec<JobHealth> {
        read_jobs(&self.more, "status")
    }

    /// The same status, with these jobs.
    pub fn with_jobs(mut self, jobs: &[JobHealth]) -> Self {
        write_jobs(&mut self.more, jobs);
        self
    }
}
