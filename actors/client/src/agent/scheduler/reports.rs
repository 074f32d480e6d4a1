//! The scheduler's status reports, and the orders that it answers at once, also while a long run is in progress.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use actors_net::AGENT;
use control::{health, run_outcome::RunOutcome};
use protocol::{
    crypto::{encryption, sign},
    ids::PublicKey,
    limits,
    record::Task,
    replicated::{Cause, ClientReport, DETAILS_HPKE_INFO, JobReport, OrderAnswer, Run, RunKey},
    wire,
};

use super::{
    AgentScheduler, POLL_INTERVAL, RETRY_DELAY, is_instant_order,
    perform::{AgentWork, WorkResult},
    unstarted_orders,
};
use crate::{
    policy::SignedPolicy,
    runs::{self, FinishedRun, JobRuns, RunLog, history},
    state::formats::PastRun,
};

/// The longest answer to an order to diagnose. It must fit into a report beside the runs of all jobs.
const ANSWER_BYTES_MAX: usize = 4400;
/// The part of it that the errors of all jobs share.
const DETAILS_BYTES_MAX: usize = 2000;

/// The least time before a report that only says which job waits for which. Each report is an entry in the replicated
/// log, and takes from the same rate limit as the backups.
const OUTLOOK_INTERVAL: Duration = Duration::from_secs(20);

/// A run that a diagnosis describes.
struct DiagnosedRun {
    title: String,
    finished: FinishedRun,
    is_backup: bool,
}

/// A report, and the counters whose change is a reason to send the same report again.
#[derive(PartialEq)]
struct ReportedState {
    report: ClientReport,
    failovers: u64,
    upgrade_attempts: u32,
}

/// The last attempt to send a report.
struct SentReport {
    state: ReportedState,
    /// The monotonic time of the attempt.
    sent_at: Duration,
    repeat_after: Duration,
}

impl SentReport {
    /// Whether `current` should be sent now.
    fn is_outdated(&self, current: &ReportedState, now: Duration) -> bool {
        let is_already_sent = self.state == *current && now < self.sent_at + self.repeat_after;
        // The report of a run can precede the new time of its job, which would then be shown as due.
        let has_rescheduled = count_due_after_run(&current.report) < count_due_after_run(&self.state.report);
        let is_minor = !has_rescheduled && differ_only_in_outlooks(&self.state.report, &current.report);
        let can_wait = is_minor && now < self.sent_at + OUTLOOK_INTERVAL;
        !is_already_sent && !can_wait
    }
}

impl AgentScheduler {
    /// Waits for the policy, then sends a status report, retrying until it is accepted.
    pub async fn report_once(&self) {
        loop {
            let policy = self.policy_updates.borrow().clone();
            if let Some(policy) = policy {
                let report = Box::new(runs::status_report(&self.env, Some(&policy)));
                match self.link.call(wire::RecordRuns { report }).await {
                    Ok(()) => return,
                    Err(failure) => tracing::warn!(%failure, "cannot send the status report to the orchestrators"),
                }
            }
            self.env.clock.sleep(Duration::from_secs(1)).await;
        }
    }

    /// Executes instant orders and reports status changes, concurrently with backups, checks and restores.
    pub(super) async fn keep_reporting(&self) {
        let mut policy_updates = self.policy_updates.clone();
        let mut last_sent = None;
        let mut has_changed = false;
        let mut next_poll = self.env.clock.monotonic() + self.env.rng.jitter(POLL_INTERVAL);
        loop {
            let policy = policy_updates.borrow_and_update().clone();
            let now = self.env.clock.monotonic();
            let is_poll_due = next_poll <= now;
            if is_poll_due {
                next_poll = now + POLL_INTERVAL;
            }

            if let Some(policy) = policy {
                self.execute_instant_orders(&policy).await;
                let state = ReportedState {
                    report: runs::status_report(&self.env, Some(&policy)),
                    failovers: self.link.report().failovers,
                    upgrade_attempts: self.upgrade_attempts.load(Relaxed),
                };
                // A policy change reaches all agents at once, so each reports it at its own jittered poll.
                let is_time = has_changed || is_poll_due;
                let is_needed = last_sent.as_ref().is_none_or(|last: &SentReport| last.is_outdated(&state, now));
                if is_time && is_needed && self.is_connected() {
                    last_sent = Some(self.send_report(state, now).await);
                }
            }

            has_changed = tokio::select! {
                () = self.env.clock.sleep(next_poll.saturating_sub(self.env.clock.monotonic())) => false,
                Ok(()) = policy_updates.changed() => false,
                () = self.report_changed.notified() => true,
            };
        }
    }

    async fn send_report(&self, state: ReportedState, now: Duration) -> SentReport {
        let sent = self.link.call(wire::RecordRuns { report: Box::new(state.report.clone()) }).await;
        let repeat_after = match sent {
            Ok(_) => health::REPORT_INTERVAL,
            Err(failure) => {
                tracing::debug!(%failure, "cannot send the status report to the orchestrators");
                RETRY_DELAY
            }
        };
        SentReport { state, sent_at: now, repeat_after }
    }

    /// Executes and answers the open orders to pause, resume or diagnose.
    pub(super) async fn execute_instant_orders(&self, policy: &SignedPolicy) {
        let log = RunLog::load(&self.env);
        let now = self.env.clock.now();
        for (order, author) in unstarted_orders(policy, &log, now).filter(|(order, _)| is_instant_order(order)) {
            if order.task == Task::Resume
                && !log.may_have_lost(order)
                && let Err(failure) = runs::end_user_pause(&self.env).await
            {
                tracing::warn!(%failure, "cannot end a user's pause");
            }
            let details = (order.task == Task::Diagnose).then(|| match order.run {
                Some(run) => self.describe_run(&run),
                None => self.diagnose(&log),
            });
            let details = details.and_then(|text| self.encrypt_to(author, text));
            self.update_run_log(|log| {
                if !log.mark_begun(order) {
                    return;
                }
                // Of several orders to pause or resume, the one that was given last counts.
                if matches!(order.task, Task::Pause(_) | Task::Resume) && log.pause_ordered_at <= order.given {
                    log.paused_until = match order.task {
                        Task::Pause(until) => Some(until.min(now.plus_secs(limits::ORDER_SECS_MAX))),
                        _ => None,
                    };
                    log.pause_ordered_at = order.given.min(now);
                }
                log.record_answer(OrderAnswer { order: order.id, run: FinishedRun::started_at(now).run, details });
            })
            .await;
        }
        if log.is_newly_lost() {
            self.update_run_log(|log| log.close_lost_orders(&policy.orders, now)).await;
        }
    }

    /// Describes one backup of the history, with its errors.
    fn describe_run(&self, key: &RunKey) -> String {
        let Some(PastRun { record, details }) = history::find(&self.env, key) else {
            return format!("This machine no longer has the messages of the backup at {}.\n", key.started);
        };
        let run = &record.run;
        let repeats = if record.count > 1 {
            format!(", the last of {} since {}", record.count, key.started)
        } else {
            String::new()
        };
        format!("Backup at {}{repeats}: {}.\n{details}", run.at, summarize_run(run, true))
    }

    /// Describes the latest runs and errors.
    fn diagnose(&self, log: &RunLog) -> String {
        let host = &self.env.host;
        let now = self.env.clock.now();
        let zone = host.time_zone().iana_name().unwrap_or("unnamed").to_owned();
        let mut text = format!("{AGENT} on {}. Its clock shows {now}; time zone {zone}.\n", host.name());
        if let Ok(space) = self.env.disk.space() {
            text += &format!("{} MB are free for {}.\n", space.free / 1_000_000, self.env.disk.location());
        }
        if let Some(loss) = runs::lost_policy::describe(&self.env) {
            text += &format!("{loss}\n");
        }
        text += &self.describe_last_runs(log);
        if let Some((failed, details)) = runs::load_upgrades(&*self.env.disk).failure() {
            text += &format!("Upgrade to {}: {}.\n{details}\n", failed.version, health::describe_cause(failed.cause).0);
        }
        text
    }

    /// Describes the last backup of each job, and the last check.
    fn describe_last_runs(&self, log: &RunLog) -> String {
        let jobs = JobRuns::load_all(&self.env);
        let has_several_jobs = jobs.len() > 1;
        let mut last_runs = Vec::new();
        for (job, runs) in jobs {
            if let Some(finished) = runs.last_backup {
                let title = if job.is_main() { "backup".into() } else { format!("backup of the job {job}") };
                last_runs.push(DiagnosedRun { title, finished, is_backup: true });
            }
        }
        // Failures come first, because the answer may be cut.
        last_runs.sort_by_key(|last| last.finished.run.failed.is_none());
        if let Some(finished) = log.last_check.clone() {
            last_runs.push(DiagnosedRun { title: "check".into(), finished, is_backup: false });
        }

        let runs_with_details = last_runs.iter().filter(|last| !last.finished.details.is_empty()).count();
        let bytes_each = DETAILS_BYTES_MAX / runs_with_details.max(1);
        let mut text = String::new();
        for DiagnosedRun { title, finished, is_backup } in last_runs {
            let FinishedRun { run, mut details } = finished;
            if has_several_jobs && details.len() > bytes_each {
                details.truncate(details.floor_char_boundary(bytes_each));
                details.push('\n');
            }
            text += &format!("Last {title} at {}: {}.\n{details}", run.at, summarize_run(&run, is_backup));
        }
        text
    }

    /// Encrypts an answer to the author of its order, because it may name files.
    fn encrypt_to(&self, author: &PublicKey, mut text: String) -> Option<encryption::EncryptedBox> {
        text.truncate(text.floor_char_boundary(ANSWER_BYTES_MAX));
        let key = sign::to_x25519(author).ok()?;
        encryption::encrypt_to(&key, DETAILS_HPKE_INFO, text.as_bytes(), &mut |bytes| self.env.rng.fill(bytes)).ok()
    }
}

/// The result of a backup or a check, with its counts.
fn summarize_run(run: &Run, is_backup: bool) -> String {
    let verdict = match RunOutcome::of(run) {
        RunOutcome::Empty if is_backup => "it was empty",
        RunOutcome::Incomplete if is_backup => "it was incomplete",
        _ => run.failed.map_or("it succeeded", |cause| health::describe_cause(cause).0),
    };
    format!("{verdict}; files: {}, errors: {}", run.files, run.problems)
}

/// Whether two reports of a machine with named jobs differ, but only in when and why the jobs run next.
fn differ_only_in_outlooks(one: &ClientReport, other: &ClientReport) -> bool {
    let without_outlooks = |report: &ClientReport| {
        let bare = |job| JobReport { next_run: None, waits: None, ..job };
        let jobs: Vec<JobReport> = report.jobs.iter().copied().map(bare).collect();
        ClientReport { next_run: None, waits: None, jobs, ..report.clone() }
    };
    let has_named_jobs = one.jobs.iter().any(|job| job.job.is_some());
    has_named_jobs && one != other && without_outlooks(one) == without_outlooks(other)
}

/// The number of jobs whose announced run is not later than their last one.
fn count_due_after_run(report: &ClientReport) -> usize {
    let named = report.jobs.iter().filter(|job| job.job.is_some()).map(|job| (job.next_run, job.backup));
    let all = named.chain([(report.next_run, report.backup)]);
    all.filter_map(|(next_run, backup)| next_run.zip(backup)).filter(|(next_run, last)| *next_run <= last.at).count()
}

/// Logs the end of a run. Any backup that is not complete is a warning.
pub(super) fn log_result(work: AgentWork<'_>, performed: &WorkResult) {
    if performed.has_yielded {
        return tracing::info!(?work, "the backup makes way for another job, and resumes afterwards");
    }
    let FinishedRun { run, details } = &performed.finished;
    let Run { failed, files, problems, missed, .. } = *run;
    let outcome = work.job().is_some().then(|| RunOutcome::of(run));
    let is_complete = outcome.is_none_or(|outcome| outcome == RunOutcome::Complete);
    let outcome = outcome.map(RunOutcome::name);
    match failed {
        None if is_complete => tracing::info!(?work, outcome, files, problems, missed, "run finished"),
        None => tracing::warn!(?work, outcome, details, files, problems, missed, "run finished"),
        Some(Cause::NO_SNAPSHOT) => tracing::info!(?work, "there is no snapshot to check yet"),
        Some(cause) => tracing::warn!(?work, outcome, details, "run failed: {}", health::describe_cause(cause).0),
    }
}

#[cfg(test)]
mod tests {
    use protocol::{job::JobName, time::UnixMillis};

    use super::*;

    #[test]
    fn new_time_of_a_job_that_has_run_is_reported_at_once() {
        let state = |next_run| {
            let job = JobReport {
                job: "db".parse::<JobName>().unwrap().id(),
                backup: Some(Run { at: UnixMillis(10), ..Run::default() }),
                next_run: Some(UnixMillis(next_run)),
                ..JobReport::default()
            };
            ReportedState {
                report: ClientReport { jobs: vec![job], ..ClientReport::default() },
                failovers: 0,
                upgrade_attempts: 0,
            }
        };
        let sent = |next_run| SentReport { state: state(next_run), sent_at: Duration::ZERO, repeat_after: RETRY_DELAY };
        assert!(sent(9).is_outdated(&state(50), Duration::from_secs(1)));
        assert!(!sent(40).is_outdated(&state(50), Duration::from_secs(1)));
    }
}
