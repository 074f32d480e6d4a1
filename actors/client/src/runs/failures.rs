//! The `failures` file, which keeps a job's failures apart by their sources, as when cron dumps several databases.
//!
//! Invariant: a job's recorded run is a good one only if none of its failures is open.

use control::{policy::PolicyJob, run_outcome::RunOutcome, series::without_path_dates};
use env::Env;
use protocol::{codec, ids::Hash, job::JobName, path::PathBuf, time::UnixMillis};

use super::{FinishedRun, JobLog, RunLog};
use crate::state::{
    self,
    formats::{FailuresByJob, OpenFailure},
};

/// The open failures of one job. Any one of them is enough to raise the health issue.
const OPEN_FAILURES_MAX: usize = 16;
/// The time after which a failure that has not recurred lapses, in a job without an `overdue` limit.
const LAPSE_SECS: u64 = 7 * 24 * 3600;

fn load(env: &Env) -> FailuresByJob {
    state::FAILURES.load(&*env.disk).unwrap_or_default()
}

/// The start of the oldest open failure of a job.
pub(super) fn failing_since(env: &Env, job: &JobName) -> Option<UnixMillis> {
    oldest_start(load(env).get(job)?)
}

fn oldest_start(open: &[OpenFailure]) -> Option<UnixMillis> {
    open.iter().filter_map(|failure| failure.failing_since).min()
}

/// Adds a run of these `sources`, which are `None` if the run has failed before they were known. Returns the run to
/// record for the job if a failure is open, and the start of the oldest one.
pub(super) async fn add_run(
    env: &Env,
    job: &PolicyJob,
    sources: Option<&[PathBuf]>,
    finished: &FinishedRun,
) -> (Option<FinishedRun>, Option<UnixMillis>) {
    let jobs = JobLog::load(env);
    let recorded = jobs.runs_of(env, &RunLog::load(env), &job.name);
    let saved_failures = load(env);
    let mut failures = saved_failures.clone();
    failures.retain(|name, _| name.is_main() || jobs.named_jobs.contains_key(name));
    let mut open = failures.remove(&job.name).unwrap_or_default();

    // This file may be missing or behind, so the job's recorded run has the last word.
    match recorded.last_backup.filter(|last| !RunOutcome::of(&last.run).protects()) {
        None => open.clear(),
        Some(last) if open.is_empty() => {
            let failing_since = last.run.failed.map(|_| recorded.failing_since.unwrap_or(last.run.at));
            open.push(OpenFailure { sources_digest: None, failing_since, last_run: last });
        }
        Some(_) => {}
    }
    let sources = if job.is_run_by_hand() {
        sources.map(|paths| sources_digest(paths, finished.run.at))
    } else {
        // Any run of a scheduled job replaces all of its failures.
        for failure in &mut open {
            failure.sources_digest = None;
        }
        None
    };
    let lapse_secs = job.values.overdue_after().map_or(LAPSE_SECS, |overdue| overdue.as_secs());
    update_open_failures(&mut open, sources, finished, lapse_secs);

    let worst =
        open.iter().map(|failure| &failure.last_run).max_by_key(|last| (last.run.failed.is_some(), last.run.at));
    let result = (worst.cloned(), oldest_start(&open));
    if !open.is_empty() {
        failures.insert(job.name.clone(), open);
    }
    if failures != saved_failures
        && let Err(failure) = state::FAILURES.change(env, |stored| *stored = failures).await
    {
        tracing::warn!(%failure, "cannot save which sources have failed");
    }
    result
}

/// Identifies sources. A dump with the date in its name is the same one on the next day.
fn sources_digest(paths: &[PathBuf], at: UnixMillis) -> Hash {
    let mut names: Vec<String> = paths.iter().map(|path| without_path_dates(&path.to_string_lossy(), at)).collect();
    names.sort();
    Hash::of(&codec::encode(&names))
}

/// Lets a run replace the open failures of its sources. A good run also ends those that have not recurred for
/// `lapse_secs`, because their sources may never be backed up again.
fn update_open_failures(open: &mut Vec<OpenFailure>, sources: Option<Hash>, finished: &FinishedRun, lapse_secs: u64) {
    let run = finished.run;
    let is_replaced = |failure: &mut OpenFailure| failure.sources_digest.is_none() || failure.sources_digest == sources;
    let replaced: Vec<OpenFailure> = open.extract_if(.., is_replaced).collect();
    if RunOutcome::of(&run).protects() {
        open.retain(|failure| run.at <= failure.last_run.run.at.plus_secs(lapse_secs));
        return;
    }

    // The oldest failures stay, so that they escalate however many sources fail.
    open.sort_by_key(|failure| (failure.failing_since.is_none(), failure.failing_since));
    open.truncate(OPEN_FAILURES_MAX - 1);
    let failing_since = run.failed.map(|_| oldest_start(&replaced).unwrap_or(run.at));
    open.push(OpenFailure { sources_digest: sources, failing_since, last_run: finished.clone() });
}

#[cfg(test)]
mod tests {
    use protocol::replicated::{Cause, Run};

    use super::*;

    const DAY: u64 = 86_400_000;
    /// 2027-01-15.
    const START: u64 = 1_800_000_000_000;

    /// Applies a run, and returns the day on which the oldest open failure began.
    fn dump(open: &mut Vec<OpenFailure>, name: &str, day: u64, is_good: bool) -> Option<u64> {
        let at = UnixMillis(START + day * DAY);
        let run = Run { at, failed: (!is_good).then_some(Cause::OTHER), files: 1, ..Run::default() };
        let sources = sources_digest(&[PathBuf::from(name)], at);
        update_open_failures(open, Some(sources), &FinishedRun { run, details: String::new() }, 36 * 3600);
        oldest_start(open).map(|since| (since.0 - START) / DAY)
    }

    #[test]
    fn failure_ends_only_with_the_same_sources_whatever_their_date() {
        let open = &mut Vec::new();
        for day in 0..5 {
            dump(open, &format!("/shop-2027-01-{}.sql", 15 + day), day, false);
            assert_eq!(dump(open, "/wiki.sql", day, true), Some(0));
        }
        assert_eq!(dump(open, "/shop-2027-01-20.sql", 5, true), None);
    }

    #[test]
    fn failure_that_does_not_recur_lapses() {
        let open = &mut Vec::new();
        dump(open, "/typo", 0, false);
        assert_eq!([1, 2].map(|day| dump(open, "/wiki.sql", day, true)), [Some(0), None]);
    }

    #[test]
    fn oldest_failure_stays_among_too_many() {
        let open = &mut Vec::new();
        for day in 0..3 {
            for number in 0..10 * OPEN_FAILURES_MAX {
                assert_eq!(dump(open, &format!("/db{number}"), day, false), Some(0));
            }
        }
        assert_eq!(open.len(), OPEN_FAILURES_MAX);
    }
}
