//! Imported snapshots: their mark, and their effect on parents, health and retention.

use crate::testing::versions;
use std::collections::BTreeSet;

use protocol::{
    failure::Code,
    ids::{AttemptId, LeaseId, SnapshotId},
    record::{AcceptedImports, Layer, Payload, Selector},
    replicated::{Applied, Command, Expiry, Lease, ledger::Item},
    time::UnixMillis,
};

use super::code;
use crate::{
    Ledger, RecordSet,
    health::HealthJudge,
    policy::FieldChange,
    retention::{ACCEPT_IMPORTS, RetentionHistory, SignedCommits, SignedFacts},
    snapshots::in_time_order,
    testing::*,
};

const DAY: u64 = 86_400_000;

pub(super) fn ledger() -> Ledger {
    let mut ledger = enrolled(1);
    raise(&mut ledger);
    ledger
}

fn lease(ledger: &mut Ledger, series_number: u8) -> Lease {
    let mut attempt = [0; 16];
    attempt[..8].copy_from_slice(&ledger.applied_index().unwrap().to_le_bytes());
    let client = client(0);
    let repository = repository(1);
    let series = series_id(series_number);
    let grant = Command::GrantLease { client, repository, series, attempt: AttemptId(attempt), after: None };
    let now = ledger.cluster_time().0;
    let Ok(Applied::Granted(lease)) = apply(ledger, now, grant) else { panic!("no lease") };
    lease
}

/// A snapshot that is committed on a day. It is an import if it has an original day.
struct Snapshot {
    series: u8,
    day: u64,
    original: Option<u64>,
}

fn commit(ledger: &mut Ledger, Snapshot { series, day, original }: Snapshot) -> SnapshotId {
    let client = client(0);
    let commit = commit_of(&lease(ledger, series), true);
    let id = SnapshotId(commit.object.hash.0);
    let command = match original {
        Some(original) => Command::CommitImport { client, commit, original: UnixMillis(original * DAY) },
        None => Command::Commit { client, commit },
    };
    apply(ledger, day * DAY, command).unwrap();
    id
}

pub(super) fn records(settings: &[&str]) -> RecordSet {
    let changes: Vec<FieldChange> = settings.iter().map(|text| FieldChange::parse(text).unwrap()).collect();
    let mut layer = Layer::default();
    FieldChange::apply_all(&changes, &mut layer, None, None);
    let mut records = RecordSet::new(cluster(), key(ROOT));
    records.insert(keyset(1));
    records.insert_all(policy_records(1, &[(Selector::Cluster, layer)].into()));
    records
}

pub(super) fn accept(records: &mut RecordSet, through: LeaseId) {
    let accepted = AcceptedImports { client: client(0), through, more: Default::default() };
    records.insert(record(ADMINS[0], 1, Payload::AcceptedImports(accepted)));
}

/// The sequence numbers of the snapshots that retention lets expire.
fn expiring(records: &RecordSet, ledger: &Ledger, overrides: &[(String, String)]) -> Vec<u64> {
    let history = RetentionHistory::of((records, ledger), &client(0), overrides, UnixMillis(1000 * DAY)).unwrap();
    let signed: SignedCommits =
        history.snapshots.iter().map(|(it, _)| (it.id, SignedFacts::at(it.taken_at()))).collect();
    history.expiries(&signed).into_iter().flat_map(|expiry| expiry.expire).collect()
}

fn is_late(ledger: &Ledger, day: u64) -> bool {
    let enrollment = ledger.enrollment(&client(0)).unwrap();
    let (health, _) = HealthJudge::default().health(&records(&[]), ledger, enrollment, UnixMillis(day * DAY)).unwrap();
    health.issues.iter().any(|issue| issue.kind == protocol::replicated::IssueKind::Late)
}

#[test]
fn import_needs_cluster_version_6() {
    let mut ledger = enrolled(1);
    let commit = commit_of(&lease(&mut ledger, 1), true);
    let import = Command::CommitImport { client: client(0), commit, original: UnixMillis(0) };
    assert_eq!(code(apply(&mut ledger, 1, import.clone())), Code::Invalid);
    raise(&mut ledger);
    apply(&mut ledger, 1, import).unwrap();
    assert_eq!(Stored::new(&ledger).read().visible_snapshots(&client(0))[0].original_time(), Some(UnixMillis(0)));
    let items: Vec<Item> = ledger.export_items().collect();
    assert_eq!(
        crate::ledger::min_cluster_version(&Command::ImportItems { from: 0, items }),
        versions::HISTORY,
        "also in a rebuild"
    );
}

#[test]
fn new_series_builds_on_the_latest_import_only_without_an_own_backup() {
    let mut ledger = ledger();
    let [latest, _] =
        [50, 20].map(|original| commit(&mut ledger, Snapshot { series: 1, day: 100, original: Some(original) }));
    assert_eq!(lease(&mut ledger, 2).parent.map(|parent| parent.id), Some(latest));
    let own = commit(&mut ledger, Snapshot { series: 2, day: 100, original: None });
    commit(&mut ledger, Snapshot { series: 1, day: 101, original: Some(60) });
    assert_eq!(lease(&mut ledger, 3).parent.map(|parent| parent.id), Some(own));
}

#[test]
fn import_never_ends_lateness() {
    let mut ledger = ledger();
    commit(&mut ledger, Snapshot { series: 0, day: 90, original: None });
    commit(&mut ledger, Snapshot { series: 1, day: 100, original: Some(20) });
    assert_eq!(ledger.restorable_summary(&client(0)).newest, Some(UnixMillis(90 * DAY)));
    assert_eq!(ledger.last_taken_at(&client(0)), Some(UnixMillis(90 * DAY)));
    // A date in the future counts as the time of the commit.
    commit(&mut ledger, Snapshot { series: 1, day: 100, original: Some(999) });
    commit(&mut ledger, Snapshot { series: 1, day: 100, original: Some(30) });
    assert_eq!(ledger.restorable_summary(&client(0)).newest, Some(UnixMillis(100 * DAY)));
    assert_eq!(ledger.last_taken_at(&client(0)), Some(UnixMillis(100 * DAY)));
    assert!(is_late(&ledger, 100));
    commit(&mut ledger, Snapshot { series: 0, day: 100, original: None });
    assert!(!is_late(&ledger, 100));
}

#[test]
fn import_with_a_future_date_is_older_than_later_backups() {
    let mut ledger = ledger();
    let committed = [
        commit(&mut ledger, Snapshot { series: 1, day: 100, original: Some(999) }),
        commit(&mut ledger, Snapshot { series: 0, day: 101, original: None }),
    ];
    let ordered = in_time_order(ledger.visible_snapshots(&client(0)));
    assert_eq!(ordered.iter().map(|it| it.id).collect::<Vec<_>>(), committed);
}

#[test]
fn imports_expire_by_original_time_once_accepted() {
    let mut ledger = ledger();
    let mut records = records(&["keep_daily=2"]);
    for original in [30, 10, 20, 40] {
        commit(&mut ledger, Snapshot { series: 1, day: 100, original: Some(original) });
    }
    assert_eq!(expiring(&records, &ledger, &[]), [0; 0]);
    assert_eq!(expiring(&records, &ledger, &[(ACCEPT_IMPORTS.into(), "true".into())]), [2, 3], "the preview");
    accept(&mut records, ledger.visible_snapshots(&client(0))[3].commit.lease);
    assert_eq!(expiring(&records, &ledger, &[]), [2, 3]);
    // Malware can invent days for its imports, so later ones must not displace the accepted ones.
    for original in 50..55 {
        commit(&mut ledger, Snapshot { series: 1, day: 101, original: Some(original) });
    }
    assert_eq!(expiring(&records, &ledger, &[]), [2, 3]);
}

#[test]
fn rewritten_snapshots_keep_their_place_and_yield_to_later_backups() {
    let mut ledger = ledger();
    let mut records = records(&["keep_daily=3"]);
    let backup = commit(&mut ledger, Snapshot { series: 0, day: 13, original: None });
    for original in 10..13 {
        commit(&mut ledger, Snapshot { series: 0, day: 13, original: Some(original) });
    }
    assert_eq!(lease(&mut ledger, 0).parent.map(|parent| parent.id), Some(backup));
    assert_eq!(expiring(&records, &ledger, &[]), [0; 0]);

    accept(&mut records, LeaseId { incarnation: u32::MAX, index: 0 });
    assert_eq!(expiring(&records, &ledger, &[]), [2]);
    commit(&mut ledger, Snapshot { series: 0, day: 14, original: None });
    commit(&mut ledger, Snapshot { series: 0, day: 15, original: None });
    assert_eq!(expiring(&records, &ledger, &[]), [2, 3], "the last import stays");
}

#[test]
fn only_an_import_after_a_forgotten_snapshot_may_be_its_rewrite() {
    let mut ledger = ledger();
    let may_have_rewritten = |ledger: &Ledger| ledger.may_have_rewritten(&client(0), &repository(1), |_| true);
    commit(&mut ledger, Snapshot { series: 1, day: 10, original: Some(5) });
    commit(&mut ledger, Snapshot { series: 0, day: 11, original: None });
    commit(&mut ledger, Snapshot { series: 0, day: 12, original: None });
    assert!(!may_have_rewritten(&ledger));

    let expiry = Expiry { client: client(0), repository: repository(1), policy: 0, expire: vec![2], restore: vec![] };
    apply(&mut ledger, 12 * DAY, Command::ExpireSnapshots { expiry }).unwrap();
    assert_eq!(ledger.forgotten_snapshots(&client(0)).count(), 1);
    assert!(!may_have_rewritten(&ledger));

    commit(&mut ledger, Snapshot { series: 0, day: 13, original: Some(11) });
    assert!(may_have_rewritten(&ledger));
    assert!(!ledger.may_have_rewritten(&client(0), &repository(1), |_| false));
}

#[test]
fn import_in_a_series_counts_as_no_later_than_its_last_backup() {
    let mut ledger = ledger();
    commit(&mut ledger, Snapshot { series: 0, day: 90, original: None });
    commit(&mut ledger, Snapshot { series: 0, day: 100, original: Some(100) });
    assert_eq!(ledger.restorable_summary(&client(0)).newest_backup, Some(UnixMillis(90 * DAY)));
}

#[test]
fn imports_in_an_ordinary_series_displace_none_of_its_snapshots() {
    let mut ledger = ledger();
    let mut records = records(&["keep_daily=2"]);
    commit(&mut ledger, Snapshot { series: 0, day: 10, original: None });
    commit(&mut ledger, Snapshot { series: 0, day: 11, original: None });
    for original in 12..16 {
        commit(&mut ledger, Snapshot { series: 0, day: 20, original: Some(original) });
    }
    accept(&mut records, LeaseId { incarnation: u32::MAX, index: 0 });
    assert_eq!(expiring(&records, &ledger, &[]), [3, 4]);

    // The ledger itself refuses to expire the newest ordinary snapshot, although imports follow it.
    let expiry =
        Expiry { client: client(0), repository: repository(1), policy: 0, expire: vec![2, 3], restore: vec![] };
    apply(&mut ledger, 20 * DAY, Command::ExpireSnapshots { expiry }).unwrap();
    let visible: BTreeSet<u64> = ledger.visible_snapshots(&client(0)).iter().map(|it| it.commit.sequence).collect();
    assert_eq!(visible, BTreeSet::from([1, 2, 4, 5, 6]));
}
