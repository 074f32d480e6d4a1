//! The policies under which retention must not run, and the size of its commands.

use protocol::{
    codec,
    failure::{Code, Failure},
    ids::SnapshotId,
    limits,
    record::{Layer, Selector},
    replicated::{Attest, Command, Expiry, IncompleteSnapshot},
    time::UnixMillis,
    wire::ReviewedSnapshot,
};

use super::imports::{ledger, records};
use crate::{
    Ledger, RecordSet,
    policy::FieldChange,
    retention::{KeepReason, RetentionHistory, SignedFacts},
    testing::*,
};

fn history(records: &RecordSet, ledger: &Ledger) -> Result<RetentionHistory, Failure> {
    RetentionHistory::of((records, ledger), &client(0), &[], UnixMillis(1))
}

/// The history of a client with one snapshot.
fn backed_up(settings: &[&str]) -> RetentionHistory {
    let mut ledger = ledger();
    let commit = commit_of(&grant(&mut ledger, 0, 1), true);
    apply(&mut ledger, 1, Command::Commit { client: client(0), commit }).unwrap();
    history(&records(settings), &ledger).unwrap()
}

/// A layer with `keep_last=1` and a field that this program does not know.
fn layer_with(field: &str) -> Layer {
    let mut layer = Layer::default();
    FieldChange::apply_all(&[FieldChange::parse("keep_last=1").unwrap()], &mut layer, None, None);
    layer.settings.insert(field.into(), layer.settings["keep_last"].clone());
    layer
}

#[test]
fn retention_waits_for_a_policy_change_that_only_the_ledger_has() {
    let mut records = records(&["keep_last=1"]);
    let mut ledger = ledger();
    let newer = policy_records(2, &[(Selector::Cluster, Layer::default())].into());
    let index = newer.last().unwrap().signed().clone();
    apply(&mut ledger, 1, Command::AmendPolicies { after: None, index }).unwrap();
    assert_eq!(history(&records, &ledger).unwrap_err().code, Code::Retry);

    records.insert_all(newer);
    assert!(history(&records, &ledger).unwrap().rules.is_off());
}

#[test]
fn an_unknown_policy_field_stops_retention_only_if_it_is_a_retention_rule() {
    for (field, expected) in [("keep_decades", Err(Code::Invalid)), ("colour", Ok(vec!["keep_last=1".to_owned()]))] {
        let mut records = records(&[]);
        records.insert_all(policy_records(2, &[(Selector::Cluster, layer_with(field))].into()));
        let rules = history(&records, &ledger()).map(|history| history.rules.texts());
        assert_eq!(rules.map_err(|failure| failure.code), expected, "{field}");
    }
}

#[test]
fn many_expiries_are_split_into_commands_that_other_orchestrators_can_decode() {
    let mut history = backed_up(&["keep_last=1", "retention_holds=false"]);
    let first = history.snapshots.remove(0).0;
    for sequence in 1..=limits::MARKS_AT_ONCE as u64 + 2 {
        let mut snapshot = first.clone();
        snapshot.id = SnapshotId(*blake3::hash(&sequence.to_le_bytes()).as_bytes());
        snapshot.commit.sequence = sequence;
        history.snapshots.push((snapshot, None));
    }
    let signed = history.snapshots.iter().map(|(snapshot, _)| (snapshot.id, SignedFacts::at(snapshot.at))).collect();
    let decoded = |expiry: &Expiry| codec::decode::<Expiry>("expiry", &codec::encode(expiry)).unwrap();
    let counts: Vec<usize> = history.expiries(&signed).iter().map(|expiry| decoded(expiry).expire.len()).collect();
    assert_eq!(counts, [limits::MARKS_AT_ONCE, 1]);
}

/// Applies retention, and then attests the snapshots. Returns the sequence numbers that retention has changed.
fn expire_and_attest(ledger: &mut Ledger, damaged: &[u64]) -> Vec<u64> {
    let history = history(&records(&["keep_last=1", "retention_holds=false"]), ledger).unwrap();
    let snapshots = || history.snapshots.iter().map(|(snapshot, _)| snapshot);
    let mut changed = Vec::new();
    for expiry in history.expiries(&snapshots().map(|snapshot| (snapshot.id, SignedFacts::at(snapshot.at))).collect()) {
        changed.extend(expiry.expire.iter().chain(&expiry.restore));
        apply(ledger, 1, Command::ExpireSnapshots { expiry }).unwrap();
    }

    let lacking = snapshots().filter(|snapshot| damaged.contains(&snapshot.commit.sequence));
    let lacking = lacking.map(|it| IncompleteSnapshot { snapshot: it.id, chunks: 1, never_stored: false }).collect();
    let attest = Attest { through: snapshots().count() as u64, epoch: 0, again: false, lacking };
    apply(ledger, 1, Command::RecordAttest { client: client(0), repository: repository(1), attest }).unwrap();
    changed.sort_unstable();
    changed
}

#[test]
fn a_damaged_snapshot_that_has_come_back_expires_together_with_the_other_damaged_ones() {
    let back_up = |ledger: &mut Ledger| {
        let commit = commit_of(&grant(ledger, 0, 1), true);
        apply(ledger, 1, Command::Commit { client: client(0), commit }).unwrap();
    };
    let mut ledger = ledger();
    (0..3).for_each(|_| back_up(&mut ledger));
    let damaged = [2, 3];
    assert_eq!(expire_and_attest(&mut ledger, &damaged), [1, 2]);

    // The second comes back in place of the third, and then the first in place of both.
    assert_eq!(expire_and_attest(&mut ledger, &damaged), [2]);
    assert_eq!(expire_and_attest(&mut ledger, &damaged), [1]);
    assert!(expire_and_attest(&mut ledger, &damaged).is_empty());
    assert_eq!(ledger.incomplete_snapshots(&client(0)).len(), 2);

    back_up(&mut ledger);
    assert_eq!(expire_and_attest(&mut ledger, &damaged), [1, 2, 3]);
    assert!(expire_and_attest(&mut ledger, &damaged).is_empty());
}

#[test]
fn a_review_gives_only_the_reasons_that_it_lists() {
    let record = backed_up(&[]).snapshots.remove(0).0;
    let reviewed = ReviewedSnapshot { record, disposition: None, keep: Some(vec![KeepReason::Newest.to_string()]) };
    assert!(KeepReason::Newest.keeps(&reviewed));
    assert!(!KeepReason::BeforeDeletion.keeps(&reviewed));
}
