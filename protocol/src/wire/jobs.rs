//! The health of each job of a machine.

use serde::{Deserialize, Serialize};

use super::Health;
use crate::{
    job::JobName,
    local::Status,
    replicated::{Cause, HealthIssue, Run},
    time::UnixMillis,
};

/// The extension of a `Health`, and of a local `Status`, that has a list of `JobHealth`.
const TAG: u32 = 60;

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
}

impl Health {
    /// The machine's jobs, beginning with `main` unless that is off. It is empty for a machine without named jobs.
    pub fn jobs(&self) -> Vec<JobHealth> {
        self.more.read("health", TAG).ok().flatten().unwrap_or_default()
    }

    /// The same health, with these jobs.
    pub fn with_jobs(mut self, jobs: &[JobHealth]) -> Self {
        if !jobs.is_empty() {
            self.more.set(TAG, &jobs);
        }
        self
    }
}

impl Status {
    /// The machine's jobs, as in [`Health::jobs`], with the runs that the orchestrators do not know yet.
    pub fn jobs(&self) -> Vec<JobHealth> {
        self.more.read("status", TAG).ok().flatten().unwrap_or_default()
    }

    /// The same status, with these jobs.
    pub fn with_jobs(mut self, jobs: &[JobHealth]) -> Self {
        if !jobs.is_empty() {
            self.more.set(TAG, &jobs);
        }
        self
    }
}
