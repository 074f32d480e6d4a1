//! The warnings about limits, and about work that the leader does not keep up with.

use std::time::Duration;

use protocol::{
    format::{commit::CommitFacts, keys::KeeperKey},
    limits,
    record::{Chunker, Codec, Domain, Payload, Trust},
    replicated::{Attest, Command, HealthIssue, IssueKind, PruneAction, PruneOptions, PruneStep, Severity},
    time::UnixMillis,
};

use super::{
    imports::{ledger, records},
    retention::{begin, order, step},
};
use crate::{
    Ledger, RecordSet,
    cluster_health::{
        describe_storages,
        limits::{LeaderBacklog, cluster_issues},
    },
    testing::*,
};

const HOUR: u64 = 3600;

fn with_storage() -> RecordSet {
    let mut records = records(&["keep_last=1"]);
    records.insert(record(ADMINS[0], 1, Payload::Storage(storage_named("main"))));
    records
}

fn domain() -> Payload {
    Payload::Domain(Domain {
        id: DOMAIN,
        name: "default".into(),
        repository: repository(1),
        trust: Trust::Trusting,
        chunker: Chunker { min: 2, average: 4, max: 8 },
        codec: Codec::Raw,
        generation: 0,
        index: Default::default(),
        escrow: None,
        is_removed: false,
        more: Default::default(),
    })
}

fn back_up(ledger: &mut Ledger, has_segment: bool) {
    let mut commit: CommitFacts = commit_of(&grant(ledger, 0, 1), true);
    commit.segments.truncate(has_segment.into());
    apply(ledger, 1, Command::Commit { client: client(0), commit }).unwrap();
}

fn enable_pruning(ledger: &mut Ledger) {
    order(ledger, ADMINS[0], PruneAction::Enable(PruneOptions::default())).unwrap();
}

#[test]
fn a_half_full_ledger_backup_names_the_steps_that_are_left() {
    let records = with_storage();
    let mut ledger = enrolled(1);
    back_up(&mut ledger, true);
    let issue = |ledger: &Ledger, volumes| cluster_issues((&records, ledger), volumes).pop();
    let steps = |issue: &HealthIssue| ["prune main --enable", "divide"].map(|it| issue.advice.contains(it));
    assert_eq!(issue(&ledger, 511), None);
    raise(&mut ledger);
    let unpruned = issue(&ledger, 512).unwrap();
    assert_eq!((unpruned.severity, steps(&unpruned)), (Severity::Warning, [true, true]));

    enable_pruning(&mut ledger);
    let steady = issue(&ledger, 767).unwrap();
    assert_eq!((steady.severity, steps(&steady)), (Severity::Info, [false, true]));
    assert_eq!(issue(&ledger, 768).unwrap().severity, Severity::Warning);
}

#[test]
fn a_machine_that_runs_out_of_key_certificates_is_named_until_it_is_revoked() {
    let mut records = with_storage();
    let mut ledger = ledger();
    for (certificate_number, expected) in [(47, 0), (48, 1)] {
        ledger.enrolled_client_mut(&client(0)).unwrap().enrollment.certificate_number = certificate_number;
        assert_eq!(cluster_issues((&records, &ledger), 0).len(), expected);
    }
    records.insert(revocation(ADMINS[0], 0));
    assert_eq!(cluster_issues((&records, &ledger), 0), []);
}

/// The text of the issue after an update at this many seconds.
fn update(backlog: &mut LeaderBacklog, state: (&RecordSet, &Ledger), secs: u64) -> Option<String> {
    backlog.update(state, UnixMillis(secs * 1000), Duration::from_secs(secs));
    backlog.issue().map(|issue| issue.text)
}

#[test]
fn a_backlog_is_reported_only_while_it_lasts() {
    let mut records = with_storage();
    let mut ledger = ledger();
    apply(&mut ledger, 1, Command::StoreKeeperKey { client: client(0), keeper: KeeperKey([9; 32]) }).unwrap();
    back_up(&mut ledger, false);
    let mut backlog = LeaderBacklog::default();
    for secs in [HOUR, 2 * HOUR, 5 * HOUR - 1] {
        assert_eq!(update(&mut backlog, (&records, &ledger), secs), None);
    }
    let text = update(&mut backlog, (&records, &ledger), 5 * HOUR).unwrap();
    assert!(text.contains("0 for publishing, and 1 for attestation"), "{text}");

    let attest = Attest { through: 1, ..Attest::default() };
    apply(&mut ledger, 1, Command::RecordAttest { client: client(0), repository: repository(1), attest }).unwrap();
    assert_eq!(update(&mut backlog, (&records, &ledger), 6 * HOUR), None);

    back_up(&mut ledger, true);
    assert_eq!(update(&mut backlog, (&records, &ledger), 7 * HOUR), None);
    let text = update(&mut backlog, (&records, &ledger), 10 * HOUR).unwrap();
    assert!(text.contains("1 for publishing, and 0 for attestation"), "{text}");
    records.insert(revocation(ADMINS[0], 0));
    assert_eq!(update(&mut backlog, (&records, &ledger), 11 * HOUR), None);
}

#[test]
fn a_scheduled_prune_that_never_finishes_is_reported_until_it_catches_up() {
    let mut records = with_storage();
    records.insert(record(ADMINS[0], 1, domain()));
    let mut ledger = ledger();
    back_up(&mut ledger, true);
    enable_pruning(&mut ledger);
    let is_reported = |ledger: &Ledger| {
        let storages = describe_storages((&records, ledger), &Default::default(), UnixMillis(1));
        storages[0].issues.iter().any(|(_, issue)| issue.kind == IssueKind::Limit)
    };
    let delete_batch = |ledger: &mut Ledger, more: bool| {
        begin(ledger).unwrap();
        let run = ledger.dedup_state(&repository(1), &DOMAIN).unwrap().pruning().run_claim().unwrap();
        let objects = limits::PRUNE_BATCH_LARGE_MAX as u64;
        step(ledger, 1, run, PruneStep::Finish { objects, bytes: 0, is_recorded: true, more, problem: None }).unwrap();
    };
    for _ in 0..14 {
        assert!(!is_reported(&ledger));
        delete_batch(&mut ledger, true);
    }
    assert!(is_reported(&ledger));
    delete_batch(&mut ledger, false);
    assert!(!is_reported(&ledger));
}

#[test]
fn a_stopped_prune_is_reported_unless_an_admin_has_cancelled_it() {
    for (problem, is_reported) in [("a commit is unknown", true), (crate::prune::CANCELLED_BY_ADMIN, false)] {
        let mut records = with_storage();
        records.insert(record(ADMINS[0], 1, domain()));
        let mut ledger = ledger();
        back_up(&mut ledger, true);
        enable_pruning(&mut ledger);
        begin(&mut ledger).unwrap();
        let run = ledger.dedup_state(&repository(1), &DOMAIN).unwrap().pruning().run_claim().unwrap();
        let problem = Some(problem.into());
        let finish = PruneStep::Finish { objects: 0, bytes: 0, is_recorded: true, more: false, problem };
        step(&mut ledger, 1, run, finish).unwrap();

        let storages = describe_storages((&records, &ledger), &Default::default(), UnixMillis(1));
        assert_eq!(storages[0].issues.iter().any(|(_, issue)| issue.kind == IssueKind::Prune), is_reported);
    }
}
