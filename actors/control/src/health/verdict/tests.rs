use protocol::{
    local::Status,
    replicated::{
        Cause, Run,
        Severity::{Critical, Info, Warning},
    },
    wire::RunningBackup,
};

use super::*;
use crate::local_users::LegacyConcern;

const BACKED_UP: UnixMillis = UnixMillis(1_799_999_000_000);
const NOW: UnixMillis = UnixMillis(1_800_000_000_000);
const DAY: u64 = 86_400;

fn health(kind: IssueKind, severity: Severity) -> Health {
    let issue = HealthIssue { kind, severity, text: "Secret.".into(), advice: "Secret.".into() };
    Health { newest: Some(BACKED_UP), issues: vec![issue], ..Health::default() }
}

fn good() -> Health {
    health(IssueKind::Missed, Info)
}

/// The status of an agent of 0.4.0 after a complete backup.
fn unassessed() -> Status {
    let backup = Some(Run { at: BACKED_UP, files: 3, ..Run::default() });
    Status { is_connected: true, last_complete: Some(BACKED_UP), backup, ..Status::default() }
}

/// The status of an agent that has received this answer just now.
fn assessed(health: Health) -> Status {
    let assessment =
        ClusterAssessment { at: NOW, health: Some(without_texts(health)), reported_backup: Some(BACKED_UP) };
    let mut status = unassessed();
    status.more.set(ClusterAssessment::EXTENSION, &assessment);
    status
}

#[test]
fn a_machine_that_is_not_back_after_a_rebuild_is_not_protected() {
    let verdict = MachineVerdict::of(&Health { is_awaited_since_rebuild: true, ..good() });
    assert_eq!((verdict.name(), verdict.is_protected, verdict.needs_attention()), ("not_back", false, true));
    let late = MachineVerdict::of(&Health { is_awaited_since_rebuild: true, ..health(IssueKind::Late, Critical) });
    assert_eq!((late.name(), late.is_not_back), ("late", false));
}

#[test]
fn machine_that_knows_of_torn_files_before_the_orchestrators_is_not_protected() {
    let mut assessment = ClusterAssessment::new(NOW, Some(good()));
    assessment.add_torn_files();
    let verdict = LocalVerdict::of(&assessed(assessment.health.unwrap()), NOW).machine;
    assert_eq!((verdict.name(), verdict.is_protected), ("inconsistent", false));
}

#[test]
fn a_locked_out_machine_is_not_protected_and_keeps_the_name_of_its_worst_issue() {
    let awaited = Health { is_awaited_since_rebuild: true, ..good() };
    for (mut health, name) in
        [(good(), "locked_out"), (awaited, "locked_out"), (health(IssueKind::Held, Critical), "held")]
    {
        health.is_locked_out = true;
        let verdict = MachineVerdict::of(&health);
        assert_eq!((verdict.name(), verdict.is_protected, verdict.is_not_back), (name, false, false));
        assert!(verdict.needs_attention() && !verdict.is_blocked);
    }
}

#[test]
fn user_and_admin_get_the_same_verdict_for_every_issue_online_and_offline() {
    for kind in IssueKind::ALL.into_iter().chain([IssueKind::from("from_a_later_release")]) {
        for severity in [Info, Warning, Critical] {
            let health = health(kind.clone(), severity);
            let of_admin = MachineVerdict::of(&health);
            let lacks_files = matches!(kind, IssueKind::Empty | IssueKind::Recovering | IssueKind::Inconsistent);
            assert_eq!(of_admin.is_protected, severity != Critical && !lacks_files, "{kind}");

            let status = assessed(health);
            let online = LocalVerdict::of(&status, NOW);
            assert_eq!(online.machine, of_admin);
            assert_eq!(online.headline == LocalHeadline::BackedUp, severity == Info, "{kind}");
            assert_eq!(online.is_urgent, severity == Critical, "{kind}");

            let offline = LocalVerdict::of(&status, NOW.plus_secs(DAY));
            assert_eq!(offline.machine, of_admin);
            assert_eq!(offline.knowledge, AssessmentAge::AsOf(NOW));
            assert_ne!(offline.tone(), Tone::Good);
        }
    }
}

#[test]
fn newest_snapshot_is_not_the_last_good_one_after_a_sudden_change() {
    let mut held = health(IssueKind::Held, Critical);
    assert_eq!(MachineVerdict::of(&held).last_good, LastGoodBackup::BeforeChange(None));
    held.before_change = Some(UnixMillis(5));
    let for_machine = without_texts(held);
    assert_eq!(MachineVerdict::of(&for_machine).last_good.time(), Some(UnixMillis(5)));
    assert!(!format!("{for_machine:?}").contains("Secret"));
}

#[test]
fn snapshot_that_is_empty_or_has_shrunk_is_not_the_last_good_one() {
    assert_eq!(MachineVerdict::of(&health(IssueKind::Empty, Warning)).last_good.time(), None);
    let mut shrunk = health(IssueKind::Held, Warning);
    shrunk.before_change = Some(UnixMillis(5));
    assert_eq!(MachineVerdict::of(&shrunk).last_good.time(), Some(UnixMillis(5)));
}

#[test]
fn offline_machine_updates_the_last_answer_with_its_runs_and_the_time() {
    let later = NOW.plus_secs(DAY);
    let word = |status: &Status| LocalVerdict::of(status, later).machine.name().to_owned();
    let run = Run { at: later, files: 3, ..Run::default() };
    let after_backup = |health| Status { backup: Some(run), last_complete: Some(later), ..assessed(health) };
    assert_eq!(word(&after_backup(health(IssueKind::StorageFull, Critical))), "good");
    assert_eq!(word(&after_backup(health(IssueKind::Held, Critical))), "held");

    let failed = Run { failed: Some(Cause::BEFORE_HOOK), ..run };
    assert_eq!(word(&Status { backup: Some(failed), ..assessed(good()) }), "failing");
    assert_eq!(word(&Status { backup: Some(Run { files: 0, ..run }), ..assessed(good()) }), "empty");
    assert_eq!(word(&Status { late_from: Some(NOW), ..assessed(good()) }), "late");
    assert_eq!(word(&assessed(Health { overdue_secs: Some(DAY), ..good() })), "late");
    assert_eq!(LocalVerdict::of(&assessed(good()), NOW.plus_secs(30 * DAY)).headline, LocalHeadline::Old);
}

#[test]
fn backup_under_a_clock_that_was_ahead_ends_no_issue() {
    let status = Status { last_complete: Some(NOW.plus_secs(DAY)), ..assessed(health(IssueKind::Quota, Critical)) };
    assert!(LocalVerdict::of(&status, NOW).machine.is_blocked);
}

#[test]
fn machine_whose_keys_are_refused_is_not_protected() {
    let mut status = unassessed();
    status.more.set(
        ClusterAssessment::EXTENSION,
        &ClusterAssessment::locked_out(NOW, Some(ClusterAssessment::new(NOW, Some(good())))),
    );
    let verdict = LocalVerdict::of(&status, NOW);
    assert_eq!(verdict.headline, LocalHeadline::Unprotected);
    assert!(verdict.machine.is_blocked && !verdict.machine.is_protected);
}

#[test]
fn older_agents_and_orchestrators_still_warn_but_do_not_confirm() {
    let mut of_old_orchestrator = unassessed();
    of_old_orchestrator.more.set(ClusterAssessment::EXTENSION, &ClusterAssessment::new(NOW, None));
    for status in [unassessed(), of_old_orchestrator] {
        assert_eq!(LocalVerdict::of(&status, NOW).headline, LocalHeadline::Unconfirmed);
        for concern in [LegacyConcern::Held, LegacyConcern::Damaged, LegacyConcern::CheckFailed] {
            let status = LegacyConcern::attach(Some(concern), status.clone());
            let verdict = LocalVerdict::of(&status, NOW).machine;
            assert_eq!(verdict.issues, [concern.kind()]);
            assert_eq!(verdict.last_good.time().is_none(), concern == LegacyConcern::Held);
            assert_eq!(verdict.is_protected, concern == LegacyConcern::CheckFailed);
        }
    }
    assert_eq!(LocalVerdict::of(&Status::default(), NOW).headline, LocalHeadline::NotYet);
}

#[test]
fn backup_in_progress_postpones_the_notification_of_lateness_but_not_of_ransomware() {
    let is_urgent = |kind, waits| {
        let running = Some(RunningBackup { waits, ..RunningBackup::default() });
        LocalVerdict::of(&Status { running, ..assessed(health(kind, Critical)) }, NOW).is_urgent
    };
    assert!(!is_urgent(IssueKind::Late, None));
    assert!(is_urgent(IssueKind::Late, Some((Cause::UNREACHABLE, NOW))));
    assert!(is_urgent(IssueKind::Held, None));
}

#[test]
fn protected_machines_have_a_snapshot_and_no_critical_issue() {
    let machines = [
        good(),
        health(IssueKind::Failing, Warning),
        health(IssueKind::Late, Critical),
        health(IssueKind::Quota, Critical),
        Health::default(),
    ];
    let expected =
        FleetCoverage { protected: 2, total: 5, with_issues: 3, critical: 2, late: 1, blocked: 1, manual: 0 };
    assert_eq!(FleetCoverage::count(machines.iter().map(MachineVerdict::of)), Some(expected));
}
