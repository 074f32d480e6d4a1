//! Tests of the order of hooks, of their variables, and of those that stay pending.

use super::*;
use crate::tests::{Machine, START, job_name, layers, policy_job, snapshot_record};

fn pending(names: &[&str]) -> PendingHooks {
    PendingHooks { names: names.iter().map(ToString::to_string).collect(), timeout: Duration::from_secs(60) }
}

fn saved_names(machine: &Machine) -> Vec<String> {
    RunLog::load(&machine.env).pending_hooks.names
}

/// Runs the `before` hooks of the job `db`.
async fn begin(machine: &Machine, hooks: &[&str]) -> (Result<(), Cause>, FinishedRun) {
    let changes = [&["sources@db=/dumps"][..], hooks].concat();
    let job = policy_job("db", &changes);
    let mut finished = FinishedRun::started_at(START);
    let progress = RunProgress::default();
    let result =
        run_before(&machine.env, &job, &layers(&changes), &mut finished, &progress, &CancellationToken::new()).await;
    (result.map_err(|(cause, _)| cause), finished)
}

#[tokio::test(start_paused = true)]
async fn after_hook_that_fails_before_the_upload_stays_pending() {
    let machine = Machine::new();
    let job = policy_job("main", &["after+=bad1", "after+=start", "after+=bad2", "after_upload+=ping"]);
    let still_pending = run_after_early(&machine.env, &job).await;

    let expected = ["bad1 main pending pending", "start main pending pending", "bad2 main pending pending"];
    assert_eq!(machine.host.take_events(), expected);
    assert_eq!(still_pending.names, ["bad1", "bad2", "ping"]);
    assert_eq!(still_pending.timeout, job.values.action_timeout);
    assert_eq!(RunLog::load(&machine.env).pending_hooks, still_pending);
}

#[tokio::test(start_paused = true)]
async fn every_after_hook_runs_and_only_an_interruption_keeps_the_failed_ones() {
    let stored = Some(snapshot_record(1).id);
    for (snapshot, outcome, first, later, kept) in [
        (stored, RunOutcome::Complete, "stored complete", "stored failed", &[][..]),
        (None, RunOutcome::Failed(Cause::OTHER), "failed failed", "failed failed", &[][..]),
        (None, RunOutcome::Interrupted, "failed interrupted", "failed interrupted", &["bad1", "bad2"][..]),
    ] {
        let machine = Machine::new();
        let hooks = pending(&["start", "bad1", "bad2", "ping"]);
        RunLog::change(&machine.env, |log| log.pending_hooks = hooks.clone()).await.unwrap();
        let failures = run_after(&machine.env, &job_name("db"), &hooks, snapshot, outcome).await;

        assert_eq!(failures, ["bad1 has failed", "bad2 has failed"]);
        let expected = [("start", first), ("bad1", first), ("bad2", later), ("ping", later)];
        assert_eq!(machine.host.take_events(), expected.map(|(name, result)| format!("{name} db {result}")));
        assert_eq!(saved_names(&machine), kept);
        assert_eq!(RunLog::load(&machine.env).pending_hooks.timeout == hooks.timeout, !kept.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn failed_before_hook_stops_the_later_ones_and_leaves_the_after_hooks_pending() {
    let machine = Machine::new();
    let hooks = ["before@db+=stop", "before@db+=bad", "before@db+=late", "after@db+=start", "after_upload@db+=ping"];
    assert_eq!(begin(&machine, &hooks).await.0, Err(Cause::BEFORE_HOOK));
    assert_eq!(machine.host.take_events(), ["stop db", "bad db"]);
    assert_eq!(saved_names(&machine), ["start", "ping"]);
}

#[tokio::test(start_paused = true)]
async fn failed_dumps_fail_the_run_and_let_the_backup_begin() {
    let machine = Machine::new();
    let (result, finished) = begin(&machine, &["before@db+=dump", "before@db+=stop"]).await;
    assert_eq!((result, finished.run.failed), (Ok(()), Some(Cause::BEFORE_HOOK)));
    assert_eq!(machine.host.take_events(), ["dump db", "stop db"]);

    let mut description = "nightly".to_owned();
    assert_eq!(failed_dumps(&description), None);
    describe_failed_dumps(&mut description, &finished.details);
    assert_eq!(failed_dumps(&description), Some("no shop; no wiki"));
}

#[tokio::test(start_paused = true)]
async fn hooks_of_a_dead_process_run_after_its_snapshots_are_removed_and_not_during_a_backup() {
    let machine = Machine::new();
    let env = &machine.env;
    begin(&machine, &["after@db+=bad", "after@db+=start"]).await.0.unwrap();
    env.disk.replace(state::FS_SNAPSHOTS.name, b"[]").unwrap();

    let lock = state::BACKUP_LOCK.take(&*env.disk).unwrap();
    assert!(run_left_by_crash(env).await);
    fs_snapshot::remove_leftovers(env).await;
    assert!(machine.host.take_events().is_empty());
    drop(lock);

    assert!(!run_left_by_crash(env).await);
    let expected = ["remove snapshots", "bad db failed interrupted", "start db failed interrupted"];
    assert_eq!(machine.host.take_events(), expected);
    assert_eq!(saved_names(&machine), ["bad"]);
}

#[tokio::test(start_paused = true)]
async fn backup_that_cannot_start_runs_the_pending_hooks_and_its_own_after_upload_hooks() {
    let machine = Machine::new();
    begin(&machine, &["after@db+=start"]).await.0.unwrap();
    let policy = layers(&["after+=unmount", "after_upload+=ping", "after_upload+=mail"]);
    report_failed_start(&machine.env, &JobName::main(), Some(policy), Cause::UNREACHABLE).await;

    let expected = ["start db failed interrupted", "ping main failed failed", "mail main failed failed"];
    assert_eq!(machine.host.take_events(), expected);
    assert!(saved_names(&machine).is_empty());
}
