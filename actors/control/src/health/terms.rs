//! A client's effective policy, with the limits that health checks derive from it.

use std::time::Duration;

use protocol::{
    job::{JobId, JobName},
    limits,
};

use crate::{
    policy::{PolicyJob, PolicyLayers, Values},
    retention::RetentionByJob,
};

/// A client's effective policy.
#[derive(Debug)]
pub struct HealthPolicy {
    /// The machine's plain settings.
    pub values: Values,
    /// Its jobs, in the order of `PolicyLayers::jobs`.
    pub(super) jobs: Vec<JobHealthPolicy>,
    /// The first job beyond the limit, which the tags of a token can bring about.
    pub(super) surplus_job: Option<JobName>,
    pub(super) jobs_with_holds: Vec<Option<JobId>>,
    pub(super) check_overdue: Option<Duration>,
}

/// The effective policy of one job.
#[derive(Debug)]
pub(super) struct JobHealthPolicy {
    pub name: JobName,
    pub values: Values,
    pub overdue: Option<Duration>,
}

impl HealthPolicy {
    pub(super) fn of(layers: &PolicyLayers) -> Self {
        let values = layers.resolve().values();
        let job = |PolicyJob { name, values, .. }| JobHealthPolicy { name, overdue: values.overdue_after(), values };
        Self {
            jobs: layers.jobs().into_iter().map(job).collect(),
            surplus_job: layers.named_jobs().into_iter().nth(limits::JOBS_MAX).map(|job| job.name),
            jobs_with_holds: RetentionByJob::of(layers).jobs_with_holds(),
            check_overdue: values.check_overdue_after(),
            values,
        }
    }

    /// Whether the machine has a job besides `main`.
    pub(super) fn has_named_jobs(&self) -> bool {
        self.jobs.iter().any(|job| !job.name.is_main())
    }
}

impl JobHealthPolicy {
    /// Whether the agent never starts the job by itself.
    pub fn is_manual(&self) -> bool {
        self.values.schedule.is_manual()
    }

    /// Whether every `backup --job` is one of its runs, whatever sources that names.
    pub fn is_run_by_hand(&self) -> bool {
        self.is_manual() && !self.name.is_main()
    }
}
