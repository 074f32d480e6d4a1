//! The cache of results about a client's records.

use std::sync::Arc;

use protocol::{
    names::ObjectPrefix,
    record::Selector,
    replicated::{Command, DispositionAction, Extent, IssueKind, Suspect, TreeSize},
    time::UnixMillis,
};

use super::{holds::Machine, retention::change_disposition};
use crate::{
    health::{ClientSummaries, HealthJudge, verdict::MachineVerdict},
    testing::*,
};

const DAY: u64 = 86_400_000;

fn back_up(machine: &mut Machine, megabytes: u64) {
    let extent = Extent { size: TreeSize { chunks: 1, bytes: megabytes << 20 }, ..Extent::default() };
    machine.commit((1, 1, false), Some(extent));
}

/// Whether the machine has an issue of this kind. The judge must agree with one that has no cache.
fn has(judge: &mut HealthJudge, Machine { ledger, records }: &Machine, kind: &IssueKind, now: u64) -> bool {
    let enrollment = ledger.enrollment(&client(0)).unwrap();
    let now = UnixMillis(now);
    let (health, _) = judge.health(records, ledger, enrollment, now).unwrap();
    assert_eq!(health, HealthJudge::default().health(records, ledger, enrollment, now).unwrap().0);
    assert_eq!(judge.summaries().activity(ledger, &client(0), None, now), ledger.activity(&client(0), now));
    assert_eq!(judge.summaries().totals(ledger, &client(0)), ClientSummaries::default().totals(ledger, &client(0)));
    health.issues.iter().any(|issue| issue.kind == *kind)
}

#[test]
fn only_a_client_that_has_changed_is_summarized_again() {
    let Machine { records, .. } = Machine::new();
    let mut ledger = enrolled(2);
    raise(&mut ledger);
    let summaries = ClientSummaries::default();
    let totals = [0, 1].map(|number| summaries.totals(&ledger, &client(number)));
    let held = [0, 1].map(|number| summaries.held_snapshots((&records, &ledger), &client(number), &[None]));

    // A clone, as for a ledger backup, shares the clients that do not change.
    let clone = ledger.clone();
    grant(&mut ledger, 1, 1);
    for (number, is_reused) in [(0, true), (1, false)] {
        let id = client(number as u8);
        assert_eq!(Arc::ptr_eq(&totals[number], &summaries.totals(&ledger, &id)), is_reused);
        assert_eq!(Arc::ptr_eq(&held[number], &summaries.held_snapshots((&records, &ledger), &id, &[None])), is_reused);
    }

    drop(clone);
    let stamp = ledger.client_stamp(&client(0));
    grant(&mut ledger, 0, 1);
    assert_ne!(ledger.client_stamp(&client(0)), stamp, "a client that nothing else shares changes its stamp too");
}

#[test]
fn a_cached_hold_follows_suspect_commits_and_releases() {
    let mut machine = Machine::new();
    let mut judge = HealthJudge::default();
    back_up(&mut machine, 100);
    assert!(!has(&mut judge, &machine, &IssueKind::Held, 1));
    let held = machine.ledger.newest_complete_backup(&client(0)).unwrap().commit.object;
    back_up(&mut machine, 1);
    assert!(has(&mut judge, &machine, &IssueKind::Held, 1));

    // Neither of these changes the client's part of the ledger.
    let objects = vec![Suspect { key: ObjectPrefix::Snapshot(client(0)).object(held), is_missing: true }];
    machine.apply(Command::MarkSuspect { repository: repository(1), domain: DOMAIN, objects });
    assert!(has(&mut judge, &machine, &IssueKind::Held, 1));
    assert!(
        judge.summaries().held_snapshots((&machine.records, &machine.ledger), &client(0), &[None]).held[0].is_damaged
    );
    machine.release();
    assert!(!has(&mut judge, &machine, &IssueKind::Held, 1));
}

#[test]
fn hold_is_the_state_of_its_own_job() {
    let mut machine = Machine::new();
    let policies = [(Selector::Cluster, layer_with_jobs(&["keep_last=1", "sources@db=/dumps"]))].into();
    machine.records.insert_all(policy_records(2, &policies));
    back_up(&mut machine, 100);
    back_up(&mut machine, 1);

    let enrollment = machine.ledger.enrollment(&client(0)).unwrap();
    let (health, _) =
        HealthJudge::default().health(&machine.records, &machine.ledger, enrollment, UnixMillis(1)).unwrap();
    let verdicts: Vec<MachineVerdict> = health.jobs().iter().map(MachineVerdict::of_job).collect();
    assert_eq!(verdicts.iter().map(MachineVerdict::name).collect::<Vec<_>>(), ["held", "new"]);
    assert!(verdicts[0].last_good.time().is_some());
}

#[test]
fn machine_without_a_report_since_a_rebuild_is_only_judged_by_its_snapshots() {
    let mut machine = Machine::new();
    let mut judge = HealthJudge::default();
    back_up(&mut machine, 100);
    assert!(has(&mut judge, &machine, &IssueKind::Manual, 1));
    machine.rebuild();
    assert!(!has(&mut judge, &machine, &IssueKind::Manual, 1));
    assert!(has(&mut judge, &machine, &IssueKind::Late, 100 * DAY));

    let policies = [(Selector::Cluster, layer_with_jobs(&["overdue=never"]))].into();
    machine.records.insert_all(policy_records(2, &policies));
    assert!(!has(&mut HealthJudge::default(), &machine, &IssueKind::Unchecked, 100 * DAY));

    // A machine without an agent may back up and never report.
    back_up(&mut machine, 100);
    assert!(has(&mut HealthJudge::default(), &machine, &IssueKind::Unchecked, 100 * DAY));
}

#[test]
fn cached_results_age_without_a_change() {
    let mut machine = Machine::new();
    let mut judge = HealthJudge::default();
    back_up(&mut machine, 1);
    assert!(!has(&mut judge, &machine, &IssueKind::Forgotten, 1));
    let id = machine.ledger.newest_complete_backup(&client(0)).unwrap().id;
    change_disposition(&mut machine.ledger, 50, DispositionAction::Forget, &[id]).unwrap();
    assert!(has(&mut judge, &machine, &IssueKind::Forgotten, 1));
    assert!(!has(&mut judge, &machine, &IssueKind::Forgotten, 2 * DAY));
}
