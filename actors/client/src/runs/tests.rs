//! Tests of the record of runs and orders.

use std::time::Duration;

use control::{policy::PolicyJob, run_outcome::RunOutcome};
use protocol::{
    ids::PublicKey,
    path::PathBuf,
    record::Task,
    replicated::{Cause, OrderAnswer},
    time::UnixMillis,
};

use super::*;
use crate::tests::{CLIENT, Machine, START, backup_outcome, finished_run, job_name, layers, order, policy_job};

const POLICY: [&str; 3] = ["schedule@db=manual", "schedule@mail=manual", "sources@photos=/photos"];
const FAILED: Option<Cause> = Some(Cause::OTHER);

fn hour(hour: u64) -> Option<UnixMillis> {
    Some(START.plus_secs(hour * 3600))
}

/// Saves a run of one source, or of unknown sources, and returns the job's record.
async fn save(machine: &Machine, job: &str, source: Option<&str>, mut finished: FinishedRun) -> JobRuns {
    let env = &machine.env;
    let job: PolicyJob = policy_job(job, &POLICY);
    let sources = source.map(|source| vec![PathBuf::from(source)]);
    save_job_list(env, &layers(&POLICY).jobs()).await.unwrap();
    save_run(env, &CLIENT, &job, sources.as_deref(), &mut finished, None).await.unwrap();
    JobLog::load(env).runs_of(env, &RunLog::load(env), &job.name)
}

fn outcome(runs: &JobRuns) -> RunOutcome {
    RunOutcome::of(&runs.last_backup.as_ref().unwrap().run)
}

fn empty_run(hour: u64) -> FinishedRun {
    let mut finished = finished_run(hour, None);
    finished.run.files = 0;
    finished
}

#[tokio::test(start_paused = true)]
async fn manual_job_is_good_only_when_all_of_its_sources_are() {
    let machine = Machine::new();
    let failed = RunOutcome::Failed(Cause::OTHER);
    for (job, source, run, expected, failing_since) in [
        ("db", "/shop", finished_run(1, FAILED), failed, hour(1)),
        ("db", "/wiki", finished_run(2, FAILED), failed, hour(1)),
        ("mail", "/shop", finished_run(3, None), RunOutcome::Complete, None),
        ("db", "/blog", empty_run(4), failed, hour(1)),
        ("db", "/wiki", finished_run(5, FAILED), failed, hour(1)),
        ("db", "/shop", finished_run(6, None), failed, hour(2)),
        ("db", "/wiki", finished_run(7, None), RunOutcome::Empty, None),
        ("db", "/blog", finished_run(8, None), RunOutcome::Complete, None),
    ] {
        let at = run.run.at;
        let runs = save(&machine, job, Some(source), run).await;
        assert_eq!((outcome(&runs), runs.failing_since), (expected, failing_since), "{at}");
        assert_eq!(runs.last_complete, expected.protects().then_some(at), "{at}");
    }
}

#[tokio::test(start_paused = true)]
async fn failure_ends_with_other_sources_only_if_it_is_old_or_of_no_particular_source() {
    const WEEK: u64 = 7 * 24;
    for (job, failed_source, good_hour, has_ended) in [
        ("db", Some("/shop"), WEEK, false),
        ("db", Some("/shop"), WEEK + 1, true),
        ("db", None, 1, true),
        ("photos", Some("/shop"), 1, true),
    ] {
        let machine = Machine::new();
        save(&machine, job, failed_source, finished_run(0, FAILED)).await;
        let runs = save(&machine, job, Some("/wiki"), finished_run(good_hour, None)).await;
        assert_eq!((outcome(&runs).protects(), runs.failing_since.is_none()), (has_ended, has_ended), "{job}");
    }
}

#[tokio::test(start_paused = true)]
async fn failed_and_empty_runs_keep_the_last_complete_time_and_only_failures_are_retried() {
    for job in ["main", "photos"] {
        let machine = Machine::new();
        for (run, last_complete, failing_since) in [
            (finished_run(0, FAILED), None, hour(0)),
            (finished_run(1, None), hour(1), None),
            (finished_run(2, FAILED), hour(1), hour(2)),
            (finished_run(3, FAILED), hour(1), hour(2)),
            (empty_run(4), hour(1), None),
            (finished_run(5, None), hour(5), None),
        ] {
            let runs = save(&machine, job, None, run).await;
            assert_eq!(runs.last_complete, last_complete, "{job}");
            assert_eq!(runs.schedule.is_retrying(), failing_since.is_some(), "{job}");
            let reports = JobLog::load(&machine.env).reports(&machine.env);
            let report = reports.iter().find(|report| report.job == job_name(job).id()).unwrap();
            assert_eq!(report.failing_since, failing_since, "{job}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn run_without_a_snapshot_keeps_the_series_of_its_job() {
    for name in ["main", "photos"] {
        let env = Machine::new().env;
        let job = policy_job(name, &POLICY);
        let stored = backup_outcome(1, 0);
        save_run(&env, &CLIENT, &job, None, &mut finished_run(0, None), Some(&stored)).await.unwrap();
        save_run(&env, &CLIENT, &job, None, &mut finished_run(1, FAILED), None).await.unwrap();
        let runs = JobLog::load(&env).runs_of(&env, &RunLog::load(&env), &job.name);
        assert_eq!(runs.series, Some(stored.commit_facts.series), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn new_policy_drops_only_the_jobs_that_it_lacks() {
    let machine = Machine::new();
    let env = &machine.env;
    save(&machine, "db", None, finished_run(0, FAILED)).await;
    let jobs = || -> Vec<String> {
        JobRuns::load_all(env).iter().map(|(job, runs)| format!("{job} {}", runs.last_backup.is_some())).collect()
    };
    assert_eq!(jobs(), ["main false", "db true", "mail false", "photos false"]);
    save_job_list(env, &layers(&["sources=", "schedule@db=manual", "schedule@wiki=manual"]).jobs()).await.unwrap();
    assert_eq!(jobs(), ["db true", "wiki false"]);

    state::JOBS.change(env, |log| log.job_of_pending_hooks = job_name("db")).await.unwrap();
    history::add(env, &job_name("db"), &finished_run(0, FAILED), None).await;
    forget_runs(env).await.unwrap();
    assert_eq!(JobLog::load(env), JobLog { job_of_pending_hooks: job_name("db"), ..JobLog::default() });
    assert!(history::records(env).is_empty());
}

#[tokio::test(start_paused = true)]
async fn pauses_end_on_their_own_and_the_longer_one_counts() {
    let env = Machine::new().env;
    let log = RunLog { paused_until: hour(1), ..RunLog::default() };
    assert!(!log.is_paused(START.plus_secs(3600)));
    save_user_pause(&env, START.plus_secs(7200)).await.unwrap();
    assert_eq!(paused_until(&env, &log), hour(2));
    end_user_pause(&env).await.unwrap();
    assert_eq!(paused_until(&env, &log), hour(1));
    env.clock.sleep(Duration::from_secs(3600)).await;
    assert_eq!(paused_until(&env, &log), None);
}

#[test]
fn lost_log_answers_every_order_that_must_not_run_twice() {
    let tasks = [Task::Resume, Task::BackUp, Task::Pause(START), Task::Diagnose, Task::Restore];
    let orders: Vec<_> = (1..).zip(tasks).map(|(number, task)| (order(number, task), PublicKey([0; 32]))).collect();
    let mut log = RunLog::after_loss();
    log.close_lost_orders(&orders, START);

    let answers: Vec<_> = log.answers.iter().map(|answer| (answer.order.0[0], answer.run.failed)).collect();
    assert_eq!(answers, [(2, Some(Cause::INTERRUPTED)), (5, Some(Cause::INTERRUPTED))]);
    assert!(log.may_have_lost(&orders[4].0) && !log.may_have_lost(&order(6, Task::BackUp)));
    assert!(!log.is_newly_lost());
}

#[test]
fn reopening_or_answering_an_order_leaves_the_others_begun() {
    let [first, second, third] = [1, 2, 3].map(|number| order(number, Task::BackUp));
    let mut log = RunLog::default();
    assert_eq!([&first, &second, &third, &first].map(|order| log.mark_begun(order)), [true, true, true, false]);
    log.unmark_begun(&first.id);
    log.record_answer(OrderAnswer { order: second.id, run: Default::default(), details: None });
    assert_eq!([&first, &second, &third].map(|order| log.has_begun(&order.id)), [false, true, true]);
    assert_eq!(log.unanswered_orders, [third.id]);
}
