//! The state of each job, as the machine shows it to its users.

use control::health::verdict::{ClusterAssessment, with_later_runs};
use protocol::{job::JobName, time::UnixMillis, wire::JobHealth};

use crate::runs::{JobRuns, NextRunOutlook};

/// Combines the orchestrators' last answer with the machine's own record. It is empty without named jobs.
pub(super) fn health_of_jobs(
    all_runs: &[(JobName, JobRuns)],
    assessment: Option<&ClusterAssessment>,
    is_scheduled: bool,
    now: UnixMillis,
) -> Vec<JobHealth> {
    let own = |(name, runs): &(JobName, JobRuns)| {
        let NextRunOutlook { next_run, waits } = if is_scheduled { runs.outlook } else { NextRunOutlook::default() };
        let backup = runs.last_backup.as_ref().map(|last| last.run);
        JobHealth { name: name.clone(), newest: runs.last_complete, backup, next_run, waits, ..JobHealth::default() }
    };
    let own: Vec<JobHealth> = all_runs.iter().map(own).collect();

    let mut jobs =
        assessment.and_then(|assessed| assessed.health.as_ref()).map(|health| health.jobs()).unwrap_or_default();
    // The orchestrators have named no jobs, so the machine's own record supplies the list.
    if jobs.is_empty() && own.iter().any(|job| !job.name.is_main()) {
        jobs = own.iter().map(|job| JobHealth { name: job.name.clone(), ..JobHealth::default() }).collect();
    }
    let answered_at = assessment.map_or(now, |assessment| assessment.at);
    let updated = |job: JobHealth| match own.iter().find(|own| own.name == job.name) {
        Some(own) => with_later_runs(job, own, answered_at, now),
        None => job,
    };
    jobs.into_iter().map(updated).collect()
}
