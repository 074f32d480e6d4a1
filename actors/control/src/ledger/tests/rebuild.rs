//! Tests of rebuilding a lost ledger.

use protocol::{
    failure::Code,
    ids::{Hash, LeaseId},
    limits,
    record::{Location, LocationSettings, Payload},
    replicated::{
        Applied, Command, IssueKind, Outcome, Severity,
        ledger::{self, Charter, EMPTY_DIGEST, Item},
    },
    time::UnixMillis,
};

use crate::{Ledger, RecordSet, cluster_health::describe_storages, testing::*};

fn charter_of(items: &[Item], incarnation: u32) -> Charter {
    let digest = items.iter().fold(EMPTY_DIGEST, |before, item| ledger::extend_digest(&before, item));
    Charter { cluster: cluster(), incarnation, items: items.len() as u64, digest, more: Default::default() }
}

fn found(ledger: &mut Ledger, charter: &Charter) -> Outcome {
    apply(ledger, 5, Command::BeginRebuild { charter: charter.sign(&signer(ROOT)) })
}

fn import(ledger: &mut Ledger, from: u64, items: &[Item]) -> Outcome {
    apply(ledger, 5, Command::ImportItems { from, items: items.to_vec() })
}

fn code(outcome: Outcome) -> Code {
    outcome.unwrap_err().code
}

/// A ledger rebuilt from these items.
pub fn again(items: &[Item]) -> Ledger {
    let mut ledger = admitted();
    begin(&mut ledger, items);
    ledger
}

/// Imports these items into an empty ledger.
pub fn begin(ledger: &mut Ledger, items: &[Item]) {
    found(ledger, &charter_of(items, INCARNATION + 1)).unwrap();
    assert_eq!(import(ledger, 0, items), Ok(Applied::Imported(items.len() as u64)));
}

#[test]
fn copy_from_before_a_rebuild_is_called_unchecked_also_when_it_is_late() {
    let issue = |ledger: &Ledger, settings: &LocationSettings, since: u64, days: u64| {
        let mut storage = storage_named("main");
        let slot = storage.next_slot();
        let copy =
            Location { slot, storage: storage_named("usb"), settings: settings.clone(), since: UnixMillis(since) };
        storage.set_location(copy).unwrap();
        let mut records = RecordSet::new(cluster(), key(ROOT));
        records.insert_all([keyset(1), record(ADMINS[0], 1, Payload::Storage(storage))]);
        let now = UnixMillis(1000).plus_secs(days * 86_400);
        let mut issues = describe_storages((&records, ledger), &Default::default(), now).remove(0).issues.into_iter();
        issues.find(|(_, issue)| issue.kind == IssueKind::CopyLate).map(|(_, issue)| issue)
    };
    let rebuilt = again(&lost().export_items().collect::<Vec<_>>());
    let disk = LocationSettings::removable();
    let remote = LocationSettings { remote: Some("sftp://box/backups".into()), ..disk.clone() };
    let bucket = LocationSettings::default();

    for (settings, step) in [(&disk, "--dir DIR --adopt"), (&remote, "backups --adopt"), (&bucket, "copy run usb")] {
        for (days, severity) in [(0, Severity::Info), (365, Severity::Warning)] {
            let found = issue(&rebuilt, settings, 0, days).unwrap();
            assert!(found.text.contains("since the rebuild") && !found.text.contains("not complete"), "{found:?}");
            assert!(found.severity == severity && found.advice.contains(step), "{found:?}");
        }
    }
    assert!(issue(&rebuilt, &disk, 999, 0).is_none(), "this copy was added after the rebuild");
    assert!(issue(&lost(), &disk, 0, 0).is_none(), "this ledger was never rebuilt");
}

/// Two clients: one with snapshots and a lease that is open, one with a lease that ended.
fn lost() -> Ledger {
    let mut ledger = enrolled(2);
    for complete in [false, true] {
        let lease = grant(&mut ledger, 0, 1);
        apply(&mut ledger, 2, Command::Commit { client: client(0), commit: commit_of(&lease, complete) }).unwrap();
    }
    grant(&mut ledger, 0, 1);
    let ended = grant(&mut ledger, 1, 1).id;
    apply(&mut ledger, 2, Command::CloseLease { client: client(1), lease: ended }).unwrap();
    let objects = vec![missing(object(ended, 9))];
    apply(&mut ledger, 2, Command::MarkSuspect { repository: repository(1), domain: DOMAIN, objects }).unwrap();
    ledger
}

#[test]
fn rebuild_restores_committed_state_in_a_new_incarnation() {
    let old = lost();
    let open = old.lease(&client(0), &repository(1)).unwrap().clone();
    let items: Vec<Item> = old.export_items().collect();
    let mut new = admitted();
    let charter = charter_of(&items, INCARNATION + 1);
    assert_eq!(found(&mut new, &charter), Ok(Applied::Imported(0)));
    for (index, item) in (0..).zip(&items) {
        assert!(new.is_importing());
        assert_eq!(import(&mut new, index, std::slice::from_ref(item)), Ok(Applied::Imported(index + 1)));
    }
    assert!(!new.is_importing());
    assert!(new.enrollments().eq(old.enrollments()));
    assert_eq!(new.visible_snapshots(&client(0)), old.visible_snapshots(&client(0)));
    assert!(new.is_welcomed(&client(0)) == old.is_welcomed(&client(0)));
    let view = |ledger: &Ledger, number| ledger.current_view(&client(number), &repository(1)).unwrap();
    assert_eq!((view(&new, 0).own, view(&new, 0).suspects), (view(&old, 0).own, view(&old, 0).suspects));
    assert_eq!(view(&new, 1).left, view(&old, 1).left);
    // The open lease counts as closed, so its packs can be reused.
    assert_eq!(view(&new, 0).left, [open.id]);
    assert!(new.open_leases().next().is_none());

    // The new incarnation repeats no number of the old one.
    let fenced = apply(&mut new, 6, Command::Commit { client: client(0), commit: commit_of_open(&open) });
    assert_eq!(code(fenced), Code::Fenced);
    let lease = grant(&mut new, 0, 1);
    assert!(lease.id > open.id && lease.id.incarnation == INCARNATION + 1);
    assert!(lease.view.epoch > view(&old, 0).epoch && lease.view.epoch >= u64::from(INCARNATION + 1) << 32);
    assert_eq!((lease.sequence, lease.previous), (open.sequence, open.previous));
    assert_eq!(
        code(apply(&mut new, 6, Command::Commit { client: client(0), commit: commit_of_open(&open) })),
        Code::Superseded
    );
    let again: Vec<Item> = new.export_items().collect();
    assert_ne!(again, items, "the lease that was just granted is among what is left");
}

/// A commit under a lease of the lost ledger.
fn commit_of_open(open: &crate::OpenLease) -> protocol::format::commit::CommitFacts {
    protocol::format::commit::CommitFacts {
        lease: open.id,
        object: object(open.id, 0),
        sequence: open.sequence,
        previous: open.previous,
        series: open.series,
        complete: true,
        segments: Vec::new(),
        bytes_stored: 1,
    }
}

#[test]
fn an_import_goes_on_where_it_stopped_and_is_whole_or_nothing() {
    let items: Vec<Item> = lost().export_items().collect();
    let mut ledger = admitted();
    let charter = charter_of(&items, INCARNATION + 1);
    found(&mut ledger, &charter).unwrap();
    assert_eq!(import(&mut ledger, 0, &items[..2]), Ok(Applied::Imported(2)));
    // Repeat the items, and add more.
    assert_eq!(import(&mut ledger, 0, &items[..3]), Ok(Applied::Imported(3)));
    assert_eq!(found(&mut ledger, &charter), Ok(Applied::Imported(3)));
    assert_eq!(code(import(&mut ledger, 4, &items[4..])), Code::Invalid, "a gap");
    // Other commands are refused during the import.
    let grant = fresh_grant(&ledger, 0, 1);
    assert_eq!(code(apply(&mut ledger, 6, grant)), Code::Retry);

    // An import that does not match the charter is discarded.
    let mut wrong = items[3..].to_vec();
    let last = wrong.len() - 1;
    wrong[last] =
        Item::Left { client: client(0), repository: repository(9), lease: LeaseId { incarnation: 1, index: 1 } };
    assert_eq!(code(import(&mut ledger, 3, &wrong)), Code::Corrupt);
    assert!(ledger.is_importing() && ledger.enrollments().next().is_none());
    assert_eq!(import(&mut ledger, 0, &items), Ok(Applied::Imported(items.len() as u64)));
    assert!(!ledger.is_importing());
    // A completed import is final.
    assert_eq!(found(&mut ledger, &charter), Ok(Applied::Imported(items.len() as u64)));
    assert_eq!(import(&mut ledger, 0, &items), Ok(Applied::Imported(items.len() as u64)));
    assert_eq!(code(import(&mut ledger, items.len() as u64, &items[..1])), Code::Invalid, "too many");
}

#[test]
fn another_backup_may_take_the_place_of_one_that_is_not_whole() {
    let items: Vec<Item> = lost().export_items().collect();
    let mut ledger = admitted();
    found(&mut ledger, &charter_of(&items, INCARNATION + 1)).unwrap();
    import(&mut ledger, 0, &items[..2]).unwrap();
    assert_eq!(code(found(&mut ledger, &charter_of(&items[..1], INCARNATION + 1))), Code::Invalid);
    assert_eq!(found(&mut ledger, &charter_of(&items[..1], INCARNATION + 2)), Ok(Applied::Imported(0)));
    import(&mut ledger, 0, &items[..1]).unwrap();
    assert!(!ledger.is_importing());
    assert_eq!((ledger.enrollments().len(), ledger.incarnation()), (1, INCARNATION + 2));
}

#[test]
fn only_the_root_begins_a_ledger_again_and_only_a_new_one() {
    let items: Vec<Item> = lost().export_items().collect();
    let charter = charter_of(&items, INCARNATION + 1);
    let mut ledger = admitted();
    let forged = Command::BeginRebuild { charter: charter.sign(&signer(ADMINS[0])) };
    assert_eq!(code(apply(&mut ledger, 5, forged)), Code::Denied);
    let foreign = Charter { cluster: protocol::ids::ClusterId([9; 32]), ..charter.clone() };
    assert_eq!(code(found(&mut ledger, &foreign)), Code::Denied);
    assert_eq!(code(found(&mut ledger, &charter_of(&items, INCARNATION))), Code::Invalid);
    assert_eq!(code(import(&mut ledger, 0, &items)), Code::Invalid, "there is no charter");
    assert!(!ledger.is_importing());
    let mut in_use = enrolled(1);
    assert_eq!(code(found(&mut in_use, &charter)), Code::Invalid);
    assert_eq!(in_use.incarnation(), INCARNATION);
}

#[test]
fn pieces_that_make_no_sense_are_refused() {
    let items: Vec<Item> = lost().export_items().collect();
    let snapshot = items.iter().find(|item| matches!(item, Item::Snapshot(_))).unwrap().clone();
    let mut ledger = admitted();
    let charter = Charter { items: 10, digest: Hash([1; 32]), ..charter_of(&[], INCARNATION + 1) };
    found(&mut ledger, &charter).unwrap();
    assert_eq!(
        code(import(&mut ledger, 0, std::slice::from_ref(&snapshot))),
        Code::Invalid,
        "whose it is was not told"
    );
    import(&mut ledger, 0, &items[..1]).unwrap();
    let many = vec![items[0].clone(); limits::IMPORT_ITEMS_MAX + 1];
    assert_eq!(code(import(&mut ledger, 1, &many)), Code::Invalid);
    let Item::Snapshot(mut second) = snapshot else { unreachable!() };
    second.client = client(0);
    second.commit.sequence = 0;
    assert_eq!(code(import(&mut ledger, 1, &[Item::Snapshot(second.clone())])), Code::Invalid, "the first is number 1");
    second.commit.sequence = 2;
    let second = Item::Snapshot(second);
    import(&mut ledger, 1, std::slice::from_ref(&second)).unwrap();
    assert_eq!(code(import(&mut ledger, 2, &[second])), Code::Invalid, "it is there already");
}
