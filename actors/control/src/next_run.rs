//! The next backup of a machine, which is the earliest of its jobs.

use protocol::{
    local::Status,
    replicated::Cause,
    time::UnixMillis,
    wire::{Health, JobHealth},
};

/// A scheduled backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NextRun {
    /// The time at which it starts, or since which it is due, by the machine's clock. None if nothing is scheduled.
    pub at: Option<UnixMillis>,
    /// The reason why it has not started although it is due.
    pub waits: Option<Cause>,
}

impl NextRun {
    /// The next backup as the orchestrators know it.
    pub fn of_health(health: &Health) -> Self {
        let of_main = health.report.as_ref().map(|(_, report)| Self { at: report.next_run, waits: report.waits });
        Self::earliest(health.jobs().iter().map(Self::of_job)).or(of_main).unwrap_or_default()
    }

    /// The next backup as the machine's agent knows it.
    pub fn of_status(status: &Status) -> Self {
        let of_main = Self { at: status.next_run, waits: status.waits };
        Self::earliest(status.jobs().iter().map(Self::of_job)).unwrap_or(of_main)
    }

    /// The next run of one job.
    pub fn of_job(job: &JobHealth) -> Self {
        Self { at: job.next_run, waits: job.waits }
    }

    /// The first of these runs. A job may wait for its disk for weeks, so it counts only if no other is scheduled.
    pub fn earliest(runs: impl Iterator<Item = Self>) -> Option<Self> {
        runs.min_by_key(|run| (run.at.is_none(), run.waits == Some(Cause::WAITS_FOR_PATH), run.at))
    }

    /// Postpones the run to `until`, the end of a pause that the agent may not have noticed yet. Without a pause, a run
    /// that is still reported as paused becomes due.
    pub fn with_pause(self, until: Option<UnixMillis>, now: UnixMillis) -> Self {
        match until {
            Some(until) => Self { at: self.at.map(|at| at.max(until)), ..self },
            None if self.waits == Some(Cause::PAUSED) => Self { at: self.at.map(|at| at.min(now)), waits: None },
            None => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_backup_is_the_earliest_job_that_has_its_disk() {
        let job = |at: Option<u64>, waits| JobHealth { next_run: at.map(UnixMillis), waits, ..JobHealth::default() };
        let jobs = [job(None, None), job(Some(1), Some(Cause::WAITS_FOR_PATH)), job(Some(9), None), job(Some(5), None)];
        let next = |jobs: &[JobHealth]| NextRun::of_health(&Health::default().with_jobs(jobs));
        assert_eq!(next(&jobs), NextRun::of_job(&jobs[3]));
        assert_eq!(next(&jobs[..2]), NextRun::of_job(&jobs[1]));
        assert_eq!(next(&[]), NextRun::default());
    }

    #[test]
    fn pause_and_its_end_show_before_the_agent_has_noticed_them() {
        let run = |at, waits| NextRun { at: Some(UnixMillis(at)), waits };
        let now = UnixMillis(10);
        assert_eq!(run(20, None).with_pause(Some(UnixMillis(30)), now), run(30, None));
        assert_eq!(run(40, None).with_pause(Some(UnixMillis(30)), now), run(40, None));
        assert_eq!(run(30, Some(Cause::PAUSED)).with_pause(None, now), run(10, None));
    }
}
