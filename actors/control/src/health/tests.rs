use protocol::{
    record::{Layer, Payload, Revocation, Selector},
    replicated::{Cause, Command, IssueKind, Run, Severity, TornFiles},
};

use super::{verdict::MachineVerdict, *};
use crate::{
    policy::FieldChange,
    testing::{self, ADMINS, ROOT, apply, client, commit_of, enrolled, grant},
};

/// The outcomes of a backup.
const COMPLETE: bool = true;
const PARTIAL: bool = false;

const HOUR: u64 = 3_600_000;

struct World {
    records: RecordSet,
    ledger: Ledger,
}

impl World {
    /// One client that has just joined, under these settings.
    fn new(settings: &[&str]) -> Self {
        let mut layer = Layer::default();
        let mut ledger = enrolled(1);
        let changes: Vec<FieldChange> = settings.iter().map(|text| FieldChange::parse(text).unwrap()).collect();
        FieldChange::apply_all(&changes, &mut layer, None, None);
        testing::raise(&mut ledger);
        let mut records = RecordSet::new(testing::cluster(), testing::key(ROOT));
        let policies = testing::policy_records(1, &[(Selector::Cluster, layer)].into());
        records.insert_all(policies.into_iter().chain([testing::keyset(1)]));
        Self { records, ledger }
    }

    fn back_up(&mut self, hour: u64, complete: bool) {
        let lease = grant(&mut self.ledger, 0, 1);
        apply(
            &mut self.ledger,
            hour * HOUR,
            Command::Commit { client: client(0), commit: commit_of(&lease, complete) },
        )
        .unwrap();
    }

    fn record_runs(&mut self, hour: u64, report: ClientReport) {
        let report = Box::new(ClientReport { agent: "nuthatch/1.2.0".into(), ..report });
        apply(&mut self.ledger, hour * HOUR, Command::RecordRuns { client: client(0), report }).unwrap();
    }

    fn health(&self, hour: u64) -> Option<Health> {
        let enrollment = self.ledger.enrollment(&client(0)).unwrap();
        Some(HealthJudge::default().health(&self.records, &self.ledger, enrollment, UnixMillis(hour * HOUR))?.0)
    }

    /// The kinds of its health issues, except those about the kit, the storage and the agent, which this fixture lacks.
    fn kinds(&self, hour: u64) -> String {
        let kinds = self.health(hour).unwrap().issues.into_iter().map(|issue| issue.kind);
        let kinds = kinds.filter(|kind| !matches!(kind, IssueKind::NoKit | IssueKind::Policy | IssueKind::Manual));
        kinds.map(|kind| kind.to_string()).collect::<Vec<_>>().join(" ")
    }
}

fn ran(hour: u64, failed: Option<Cause>, problems: u64) -> ClientReport {
    ClientReport {
        backup: Some(Run { at: UnixMillis(hour * HOUR), failed, problems, files: 1, ..Run::default() }),
        ..ClientReport::default()
    }
}

#[test]
fn the_backup_that_did_not_happen_is_noticed_whatever_the_client_says() {
    let mut world = World::new(&[]);
    assert_eq!([world.kinds(35), world.kinds(37)], ["", "late"], "it has never run");
    world.record_runs(37, ran(37, None, 0));
    world.back_up(37, PARTIAL);
    assert_eq!(world.kinds(37), "late", "neither its word nor a part counts");
    world.back_up(40, COMPLETE);
    assert_eq!([world.kinds(76), world.kinds(77)], ["", "late"]);
    world.record_runs(
        77,
        ClientReport { waits: Some(Cause::BATTERY), next_run: Some(UnixMillis(1)), ..Default::default() },
    );
    let [soon, later] = [78, 100].map(|hour| world.health(hour).unwrap().issues.remove(0).text);
    assert!(soon.contains("battery") && later.contains("last reported at"), "{soon} {later}");
    assert!(later.contains(" UTC"), "{later}");
    world.records.insert(testing::revocation(ADMINS[0], 0));
    assert_eq!(world.health(77), None);
}

#[test]
fn a_late_machine_with_revoked_keys_is_to_be_recovered() {
    let mut world = World::new(&[]);
    world.back_up(1, COMPLETE);
    let keys_only = Revocation::new(client(0), "stolen").through_certificate(1);
    world.records.insert(testing::record(ADMINS[0], 1, Payload::ClientRevocation(keys_only)));
    let issues = world.health(100).unwrap().issues;
    let late = issues.iter().find(|issue| issue.kind == IssueKind::Late).unwrap();
    assert!(late.text.contains("keys are revoked") && late.advice.contains("nuthatch recover"), "{late:?}");
    assert!(issues.iter().all(|issue| !issue.advice.contains("Start the agent")), "{issues:?}");
}

#[test]
fn the_policy_says_when_it_is_late() {
    for (settings, last_good) in [
        (&["schedule=every 4h"][..], 6),
        (&["schedule=mon..fri 12:00"], 108),
        (&["overdue=2h"], 2),
        (&["schedule=2020-12-24 02:00"], 36),
    ] {
        assert_eq!(
            [last_good, last_good + 1].map(|hour| World::new(settings).kinds(hour)),
            ["", "late"],
            "{settings:?}"
        );
    }
    assert_eq!(["schedule=manual", "overdue=never"].map(|setting| World::new(&[setting]).kinds(100_000)), ["", ""]);
}

#[test]
fn losing_the_network_raises_no_alert_until_the_machine_is_late() {
    let severity = |settings: &[&str], hour| {
        let mut world = World::new(settings);
        world.record_runs(1, ran(1, Some(Cause::UNREACHABLE), 0));
        let issues = world.health(hour).unwrap().issues;
        issues.into_iter().find(|issue| issue.kind == IssueKind::Failing).unwrap().severity
    };
    assert_eq!(severity(&[], 1), Severity::Info);
    assert_eq!(severity(&[], 1000), Severity::Critical);
    assert_eq!(severity(&["overdue=never"], 1), Severity::Warning);
}

/// The report of an agent before 0.4.0, with a check at this hour if one is given.
fn checked(hour: Option<u64>, failed: Option<Cause>) -> ClientReport {
    let check = hour.map(|hour| Run { at: UnixMillis(hour * HOUR), failed, ..Run::default() });
    ClientReport { next_run: Some(UnixMillis(1)), check, ..ClientReport::default() }
}

#[test]
fn machine_is_unchecked_two_periods_after_its_first_backup_or_its_last_passed_check() {
    const LIMIT: u64 = 60 * 24;
    let mut world = World::new(&["overdue=never"]);
    world.record_runs(1, checked(None, None));
    assert_eq!(world.kinds(2000), "", "there is nothing to check");
    world.back_up(2000, COMPLETE);
    assert_eq!([world.kinds(2000 + LIMIT), world.kinds(2001 + LIMIT)], ["", "unchecked"]);
    assert_eq!(
        MachineVerdict::of(&world.health(2001 + LIMIT).map(without_fixture_issues).unwrap()).name(),
        "unchecked"
    );

    world.record_runs(4000, checked(Some(4000), Some(Cause::DAMAGED)));
    assert_eq!(world.kinds(4000), "check_failed");
    world.record_runs(4001, checked(Some(4001), None));
    assert_eq!([world.kinds(4001 + LIMIT), world.kinds(4002 + LIMIT)], ["", "unchecked"]);
}

fn without_fixture_issues(mut health: Health) -> Health {
    health.issues.retain(|issue| !matches!(issue.kind, IssueKind::NoKit | IssueKind::Policy));
    health
}

#[test]
fn missing_check_raises_no_alert_without_an_agent_or_a_schedule_or_for_a_late_machine() {
    let severity = |settings: &[&str], report: ClientReport| {
        let mut world = World::new(settings);
        world.back_up(1, COMPLETE);
        world.record_runs(1, report);
        let issues = world.health(9000).unwrap().issues;
        issues.into_iter().find(|issue| issue.kind == IssueKind::Unchecked).map(|issue| issue.severity)
    };
    assert_eq!(severity(&["overdue=never"], checked(None, None)), Some(Severity::Warning));
    assert_eq!(severity(&["overdue=never"], ClientReport::default()), Some(Severity::Info));
    assert_eq!(severity(&["overdue=never", "verify=manual"], checked(None, None)), None);
    assert_eq!(severity(&[], checked(None, None)), None);
}

#[test]
fn damage_in_a_copy_is_a_failed_check_that_names_it() {
    let mut world = World::new(&[]);
    world.record_runs(1, ClientReport { claimed_damaged_copy: Some("usb".into()), ..checked(Some(1), None) });
    let issues = without_fixture_issues(world.health(1).unwrap()).issues;
    assert!(matches!(&issues[..], [it] if it.kind == IssueKind::CheckFailed && it.text.contains("\"usb\"")));
}

#[test]
fn a_success_is_never_called_a_failure() {
    let mut world = World::new(&[]);
    world.record_runs(1, ran(1, Some(Cause::REFUSED), 0));
    assert_eq!(world.kinds(1), "failing");
    world.back_up(2, COMPLETE);
    assert_eq!(world.kinds(2), "");
    world.record_runs(3, ClientReport { policy: 2, ..ran(1, Some(Cause::REFUSED), 0) });
    assert_eq!(world.kinds(3), "", "it tells of the same run again");
    world.record_runs(4, ran(4, None, 3));
    assert_eq!(world.kinds(4), "file_errors");
    world.record_runs(5, ClientReport { backup: Some(Run::default()), ..ClientReport::default() });
    assert_eq!(world.kinds(5), "empty", "as if a pattern leaves out everything");
}

#[test]
fn snapshots_by_hand_do_not_hide_that_the_schedule_is_dead() {
    for (settings, expected) in [(&[][..], "unscheduled"), (&["schedule=manual", "overdue=36h"], "")] {
        let mut world = World::new(settings);
        world.back_up(1, COMPLETE);
        world.record_runs(1, ran(1, None, 0));
        world.back_up(50, COMPLETE);
        assert_eq!(world.kinds(50), "", "it is about to tell of that one");
        world.back_up(60, COMPLETE);
        assert_eq!(world.kinds(60), expected);
        world.record_runs(60, ran(60, None, 0));
        assert_eq!(world.kinds(60), "");
    }
}

#[test]
fn versions_that_are_too_old_or_not_wanted_are_named() {
    for (setting, unreported, reported) in [
        ("least_version=1.2.0", "outdated", ""),
        ("least_version=1.10.0", "outdated", "outdated"),
        ("wanted_version=1.3.0", "behind", "behind"),
    ] {
        let mut world = World::new(&[setting]);
        assert_eq!(world.kinds(1), unreported);
        world.record_runs(1, ClientReport::default());
        assert_eq!(world.kinds(1), reported);
    }
}

#[test]
fn a_dump_that_fails_each_night_is_not_made_good_by_snapshots_of_something_else() {
    let mut world = World::new(&[]);
    for (hour, severity) in [(1, Severity::Warning), (25, Severity::Warning), (49, Severity::Critical)] {
        world.record_runs(
            hour,
            ClientReport { next_run: Some(UnixMillis(1)), ..ran(hour, Some(Cause::BEFORE_HOOK), 0) },
        );
        world.back_up(hour + 1, COMPLETE);
        let failing = world.health(hour + 1).unwrap().issues.into_iter().find(|issue| issue.kind == IssueKind::Failing);
        assert_eq!(failing.map(|issue| issue.severity), Some(severity));
    }
    world.record_runs(51, ran(51, None, 0));
    assert_eq!(world.kinds(51), "");
}

#[test]
fn machine_without_an_agent_or_a_schedule_is_marked_as_manual() {
    for (settings, with_agent) in [(&[][..], false), (&["schedule=manual"], true)] {
        let mut world = World::new(settings);
        world.back_up(1, COMPLETE);
        assert!(MachineVerdict::of(&world.health(1).unwrap()).is_manual);
        world.record_runs(1, ClientReport { next_run: Some(UnixMillis(2 * HOUR)), ..ran(1, None, 0) });
        assert_eq!(MachineVerdict::of(&world.health(1).unwrap()).is_manual, with_agent);
    }
}

#[test]
fn files_that_changed_are_not_counted_as_unreadable() {
    let mut world = World::new(&[]);
    for (problems, expected) in [(2, "inconsistent"), (3, "file_errors inconsistent")] {
        world.record_runs(
            1,
            ClientReport { torn_files: TornFiles { by_policy: 2, named: 0 }, ..ran(1, None, problems) },
        );
        assert_eq!(world.kinds(1), expected);
    }
}

#[test]
fn backup_that_misses_most_files_does_not_protect_the_machine() {
    for (settings, problems, is_protected) in
        [(&[][..], 20, true), (&[], 140, false), (&["file_errors=ignore"], 140, false)]
    {
        let mut world = World::new(settings);
        world.back_up(1, COMPLETE);
        let backup = Some(Run { at: UnixMillis(HOUR), files: 20, problems, ..Run::default() });
        world.record_runs(1, ClientReport { backup, next_run: Some(UnixMillis(9 * HOUR)), ..ClientReport::default() });
        assert_eq!(world.kinds(1), "file_errors");
        // A backup of some other path does not end a critical issue.
        world.back_up(2, COMPLETE);
        let issues = world.health(2).unwrap().issues;
        let is_critical =
            |issue: &HealthIssue| issue.kind == IssueKind::FileErrors && issue.severity == Severity::Critical;
        assert_eq!(!issues.iter().any(is_critical), is_protected, "{issues:?}");
    }
}

#[test]
fn lapsed_paths_of_a_named_backup_are_file_errors() {
    for (settings, expected) in [(&[][..], "file_errors"), (&["file_errors=ignore"], "")] {
        let mut world = World::new(settings);
        world.record_runs(1, ClientReport { lapsed_paths: 2, ..ClientReport::default() });
        assert_eq!(world.kinds(1), expected);
    }
}

#[test]
fn torn_files_leave_a_machine_unprotected_even_if_the_policy_ignores_file_errors() {
    let mut world = World::new(&["file_errors=ignore"]);
    world.back_up(1, true);
    for (by_policy, named, is_protected) in [(1, 0, false), (0, 1, false), (0, 0, true)] {
        world.record_runs(1, ClientReport { torn_files: TornFiles { by_policy, named }, ..ran(1, None, by_policy) });
        let mut health = world.health(1).unwrap();
        health.issues.retain(|issue| issue.kind == IssueKind::Inconsistent);
        let verdict = MachineVerdict::of(&health);
        assert_eq!((verdict.is_protected, verdict.needs_attention()), (is_protected, !is_protected));
        assert_eq!(health.issues.iter().any(|issue| issue.advice.contains("named paths")), named > 0);
    }
}

#[test]
fn cloud_only_files_are_a_warning_if_they_outnumber_the_stored_files() {
    for (settings, count, expected) in [
        (&[][..], 0, None),
        (&[], 1, Some(Severity::Info)),
        (&[], 20, Some(Severity::Warning)),
        (&["file_errors=ignore"], 20, Some(Severity::Info)),
    ] {
        let mut world = World::new(settings);
        world.record_runs(1, ClientReport { cloud_only_count: count, ..ran(1, None, 0) });
        let issue = world.health(1).unwrap().issues.into_iter().find(|issue| issue.kind == IssueKind::CloudOnly);
        assert_eq!(issue.map(|issue| issue.severity), expected, "{count} items with {settings:?}");
    }
}
