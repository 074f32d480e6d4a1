//! The history of runs, and the audit of pauses.

use crate::testing::versions;
use protocol::{
    codec,
    ids::OrderId,
    job::JobId,
    limits,
    record::{Order, Payload, Selector, Task},
    replicated::{Cause, ClientReport, Command, Run, RunRecord},
    time::UnixMillis,
};

use super::keys::decide;
use crate::{
    Ledger,
    ledger::{ClientPart, PartKey, check_new_report},
    orders, run_history,
    testing::*,
};

const HOUR: u64 = 3_600_000;

fn at_version(version: u8) -> Ledger {
    let mut ledger = enrolled(1);
    raise_to(&mut ledger, version);
    ledger
}

fn run(at: u64, failed: Option<Cause>) -> Run {
    Run { at: UnixMillis(at), failed, files: u64::from(failed.is_none()), ..Run::default() }
}

fn send(ledger: &mut Ledger, at: u64, report: ClientReport) {
    apply(ledger, at, Command::RecordRuns { client: client(0), report: Box::new(report) }).unwrap();
}

fn send_runs(ledger: &mut Ledger, at: u64, runs: &[RunRecord]) {
    send(ledger, at, run_history::add_to_report(ClientReport::default(), runs.to_vec()));
}

/// The number, the count and the cause of each listed run, newest first.
fn listed(ledger: &Ledger) -> Vec<(Option<u64>, u32, Option<Cause>)> {
    ledger.list_runs(&client(0)).iter().map(|it| (it.number, it.record.count, it.record.run.failed)).collect()
}

#[test]
fn failure_outlasts_any_number_of_good_runs_and_is_entered_once() {
    let mut ledger = at_version(versions::RUNS);
    let mut own = vec![RunRecord::new(None, run(1, Some(Cause::UNREACHABLE)))];
    for hour in 1..=400 {
        own.push(RunRecord::new(None, run(hour * HOUR, None)));
        send_runs(&mut ledger, hour * HOUR, &own);
    }
    let runs = listed(&ledger);
    assert_eq!(runs.len(), limits::GOOD_RUNS_MAX + 1);
    assert_eq!(runs[0], (Some(401), 1, None));
    assert_eq!(runs.last(), Some(&(Some(1), 1, Some(Cause::UNREACHABLE))));

    send_runs(&mut ledger, 2000 * HOUR, &own);
    assert_eq!(listed(&ledger).len(), run_history::RECENT_RUNS + 1, "old good runs are dropped");

    let mut loaded = Ledger::new(cluster(), key(ROOT), ledger.incarnation());
    for (key, bytes) in ledger.parts() {
        loaded.load_part(&key, &bytes).unwrap();
    }
    assert_eq!(loaded, ledger);
}

#[test]
fn report_with_a_malformed_extension_is_refused_when_new_but_replays_with_its_bytes() {
    let mut bytes = codec::encode(&ClientReport::default());
    // Its list of runs announces one record, and ends.
    bytes.pop();
    bytes.extend([1, 70, 1, 1]);
    let report: ClientReport = codec::decode("report", &bytes).unwrap();
    let refusal = check_new_report(&report).unwrap_err();
    assert!(refusal.message.contains("extension 70"), "{refusal}");

    let mut ledger = at_version(versions::RUNS);
    send(&mut ledger, HOUR, report);
    assert_eq!(listed(&ledger), []);
    assert_eq!(codec::encode(&ledger.last_report(&client(0)).unwrap().report), bytes);
}

#[test]
fn repeated_failure_keeps_its_number() {
    let mut ledger = at_version(versions::RUNS);
    let first = RunRecord::new(None, run(1, Some(Cause::BEFORE_HOOK)));
    let of_job = RunRecord::new(Some(JobId([1; 4])), run(2, None));
    send_runs(&mut ledger, 10, &[first, of_job]);

    let both =
        run_history::merge_repeated_failure(&first, &RunRecord::new(None, run(3, Some(Cause::BEFORE_HOOK)))).unwrap();
    send_runs(&mut ledger, 20, &[of_job, both]);
    send_runs(&mut ledger, 30, &[first, of_job]);
    assert_eq!(listed(&ledger), [(Some(1), 2, Some(Cause::BEFORE_HOOK)), (Some(2), 1, None)]);
}

#[test]
fn older_client_gets_a_history_from_its_last_runs_and_its_snapshots() {
    let mut ledger = at_version(versions::RUNS);
    let report = |at, failed| ClientReport { backup: Some(run(at, failed)), ..ClientReport::default() };
    let unreported = back_up_in(&mut ledger, series_id(0), HOUR);
    for hour in [2, 2, 3] {
        send(&mut ledger, hour * HOUR, report(hour * HOUR, Some(Cause::SOURCE_MISSING)));
    }
    let reported = back_up_in(&mut ledger, series_id(0), 4 * HOUR);
    send(&mut ledger, 4 * HOUR, report(4 * HOUR, None));

    assert_eq!(listed(&ledger), [(Some(2), 1, None), (Some(1), 2, Some(Cause::SOURCE_MISSING)), (None, 1, None)]);
    let snapshots: Vec<_> = ledger.list_runs(&client(0)).iter().map(|listed| listed.snapshot).collect();
    assert_eq!(snapshots, [Some(reported), None, Some(unreported)]);
}

#[test]
fn history_never_makes_a_report_too_large() {
    let mut report = ClientReport::default();
    report.more.set(100, &vec![0_u8; limits::REPORT_BYTES_MAX - 100]);
    let failures: Vec<_> = (0..40).map(|at| RunRecord::new(None, run(at, Some(Cause::OTHER)))).collect();
    let report = run_history::add_to_report(report, failures.clone());
    check_new_report(&report).unwrap();
    assert!(!report.runs.is_empty() && failures.ends_with(&report.runs), "{}", codec::encode(&report).len());
}

/// A 0.5.0 orchestrator applies the same entries, and must reach the same state.
#[test]
fn runs_and_pauses_are_kept_only_from_version_10() {
    for (version, is_kept) in [(versions::RUNS - 1, false), (versions::RUNS, true)] {
        let mut ledger = at_version(version);
        for (id, task) in [(1, Task::Pause(UnixMillis(40))), (2, Task::BackUp), (3, Task::Resume)] {
            let id = OrderId([id; 16]);
            let given = UnixMillis(1);
            let expires = UnixMillis(50);
            let order = Order {
                id,
                to: Selector::Cluster,
                task,
                given,
                expires,
                source: None,
                job: None,
                run: None,
                more: Default::default(),
            };
            let order = record(ADMINS[0], 0, Payload::Order(order)).signed().clone();
            decide(&mut ledger, Command::AddOrder { order, person: None }).unwrap();
        }
        send_runs(&mut ledger, 10, &[RunRecord::new(None, run(1, Some(Cause::OTHER)))]);

        let audited =
            ledger.audit_entries_after(0).filter_map(|entry| orders::from_audit_entry(&cluster(), &entry.act));
        let actions: Vec<_> = audited.map(|order| orders::audit_label(order.task)).collect();
        assert_eq!(actions, if is_kept { vec!["backups paused", "backups resumed"] } else { vec![] });
        assert_eq!(ledger.parts().any(|(key, _)| key == PartKey::Client(client(0), ClientPart::Runs)), is_kept);
    }
}
