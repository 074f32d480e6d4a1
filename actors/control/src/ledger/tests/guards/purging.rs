//! The snapshots that a prune spares for the sake of a copy, or after a takeover.

use protocol::{
    names::ObjectPrefix,
    record::Storage,
    replicated::{CopyDamage, SnapshotRange, ledger::Item},
};

use super::*;
use crate::prune::{DuePurges, InheritedSnapshots};

impl Site {
    /// Replaces the storage's record by the version with this number.
    fn set_storage(&mut self, version: u64, storage: Storage) {
        self.records.insert(record(ADMIN, version, Payload::Storage(storage)));
    }

    /// The name of the copy for which each snapshot waits.
    fn awaited_copies(&self) -> Vec<(u64, String)> {
        let due = DuePurges::of((&self.records, &self.ledger), &client(0), &repository(1), self.now());
        assert_eq!(due.snapshots.len() + due.awaiting_copy.len(), self.purgeable_in_days(0).len());
        due.awaiting_copy.into_iter().collect()
    }

    fn lose_in_copy(&mut self, slot: u8, sequence: u64) {
        let snapshots = vec![SnapshotRange { client: client(0), first: sequence, last: sequence }];
        let damage = Box::new(CopyDamage { snapshots, ..CopyDamage::default() });
        self.copy_step(slot, CopyStep::Checked { damage, examined: Vec::new() });
    }

    /// Promotes a copy, and returns the time of that.
    fn promote(&mut self) -> UnixMillis {
        let promoted_at = UnixMillis(self.now().0 + 1);
        let mut storage = storage_with_copies(&["usb"]);
        storage.promote(1, promoted_at).unwrap();
        self.set_storage(1, storage);
        promoted_at
    }

    /// The sequence numbers of the listed snapshots, and of those that were given up.
    fn inherited_in_days(&self, days: u64) -> Option<(Vec<u64>, Vec<u64>)> {
        let now = self.in_days(days);
        let inherited = InheritedSnapshots::of((&self.records, &self.ledger), &client(0), &repository(1), now).pop()?;
        let listed = inherited.listed.iter().map(|snapshot| snapshot.commit.sequence).collect();
        let given_up = inherited.given_up.iter().map(|(snapshot, _)| snapshot.commit.sequence).collect();
        Some((listed, given_up))
    }
}

/// An original that both copies have, and its replacement, which only the first has.
fn half_copied() -> Site {
    let mut site = Site::with_states("N");
    site.set_storage(1, storage_with_copies(&["cloud", "usb"]));
    site.round(2);
    site.rewrite(1);
    site.round(1);
    site
}

#[test]
fn original_waits_for_any_copy_that_may_have_it_and_lacks_its_replacement() {
    let mut site = half_copied();
    assert_eq!(site.awaited_copies(), [(1, "usb".to_owned())]);

    let objects = vec![ObjectPrefix::Pack(DOMAIN).object(object(site.snapshot(1).commit.lease, 9))];
    site.copy_step(2, CopyStep::Corrupt { slot: 2, objects });
    assert_eq!(site.awaited_copies(), [(1, "usb".to_owned())], "the damage may not affect it");

    site.lose_in_copy(2, 1);
    assert!(site.awaited_copies().is_empty(), "the copy has lost the original too");

    site.lose_in_copy(1, 2);
    assert_eq!(site.awaited_copies(), [(1, "cloud".to_owned())]);

    site.set_states("NA");
    assert!(site.awaited_copies().is_empty(), "the replacement is not wanted either");
}

#[test]
fn original_waits_for_a_copy_that_has_received_its_replacement_only_if_that_is_known_to_be_damaged() {
    let mut site = half_copied();
    site.round(2);
    assert!(site.awaited_copies().is_empty());

    let objects = vec![ObjectPrefix::Pack(DOMAIN).object(object(site.snapshot(2).commit.lease, 9))];
    site.copy_step(2, CopyStep::Corrupt { slot: 2, objects });
    assert!(site.awaited_copies().is_empty(), "the damage may not affect it");

    site.lose_in_copy(2, 2);
    assert_eq!(site.awaited_copies(), [(1, "usb".to_owned())]);
}

#[test]
fn only_an_admin_undoes_a_purge_and_a_voter_accepts_only_that() {
    let mut site = Site::with_states("XX-");
    let before = site.ledger.clone();
    assert_eq!(code(site.mark(DispositionAction::Undelete, &[1])), Code::Invalid);
    let mut statement = site.statement(DispositionAction::Undelete, &[1]);
    statement.undoes_purges = true;
    assert_eq!(code(site.sign(OWNER, &statement)), Code::Denied);
    let forgetting = DispositionStatement { action: DispositionAction::Forget, ..statement.clone() };
    assert_eq!(code(site.sign(ADMIN, &forgetting)), Code::Invalid);

    site.sign(ADMIN, &statement).unwrap();
    site.mark(DispositionAction::Unpin, &[1]).unwrap();
    assert_eq!(site.states(), "-X-");
    assert!(site.ledger.contradictions(&before).is_empty());
    site.set_states("---");
    assert!(!site.ledger.contradictions(&before).is_empty(), "no statement names the second");
}

#[test]
fn copy_is_incomplete_once_an_original_is_purged_without_it() {
    let mut site = half_copied();
    let lacking = |site: &Site| {
        let storages = crate::copies::location_statuses(&site.records, &site.ledger);
        Vec::from_iter(storages[0].copies.iter().map(|copy| copy.state.shortfall.unwrap().snapshots))
    };
    assert_eq!(lacking(&site), [0, 0]);
    site.set_states("X-");
    assert_eq!(lacking(&site), [0, 1]);
    site.round(2);
    assert_eq!(lacking(&site), [0, 0]);
}

#[test]
fn a_rebuild_pins_an_unpinned_snapshot_whose_purge_was_undone() {
    let mut site = Site::with_states("XX--");
    let mut statement = site.statement(DispositionAction::Undelete, &[2]);
    statement.undoes_purges = true;
    site.sign(ADMIN, &statement).unwrap();
    site.mark(DispositionAction::Unpin, &[2]).unwrap();

    let pinned_sequence = |item| match item {
        Item::Disposition { sequence, disposition: Disposition::Pinned, .. } => Some(sequence),
        _ => None,
    };
    assert_eq!(site.ledger.export_items().filter_map(pinned_sequence).collect::<Vec<_>>(), [2]);
}

#[test]
fn original_stays_while_its_replacement_is_damaged_unless_an_admin_skips_its_grace_period() {
    for (states, damaged, expected) in
        [("A-", vec![], vec![1]), ("A-", vec![2], vec![]), ("N-", vec![2], vec![1]), ("AA", vec![2], vec![1, 2])]
    {
        let mut site = Site::with_states("-");
        site.rewrite(1);
        site.attest_damage(&damaged, false);
        site.set_states(states);
        let due = DuePurges::of((&site.records, &site.ledger), &client(0), &repository(1), site.in_days(7));
        assert_eq!(Vec::from_iter(due.snapshots), expected, "{states}, damaged: {damaged:?}");
    }
}

#[test]
fn waiver_counts_only_for_its_copy_and_until_it_ends() {
    for (slot, millis_left, is_awaited) in [(2, 1, false), (2, 0, true), (1, 1, true)] {
        let mut site = half_copied();
        let mut storage = storage_with_copies(&["cloud", "usb"]);
        let mut copy = storage.location(slot).unwrap();
        copy.settings.waived_until = Some(UnixMillis(site.now().0 + millis_left));
        storage.set_location(copy).unwrap();
        site.set_storage(2, storage);
        assert_eq!(site.awaited_copies().len(), usize::from(is_awaited), "slot {slot}, {millis_left} ms");
    }
}

#[test]
fn promotion_guards_all_earlier_snapshots_whose_data_a_prune_would_delete() {
    for (states, days, expected) in [
        ("AXE-P", 7, Some((vec![5, 4], vec![3, 2, 1]))),
        ("AXE-P", 6, Some((vec![5, 4], vec![2]))),
        ("A-", 6, None),
        ("RA", 7, Some((vec![], vec![2, 1]))),
        ("OA", 7, None),
    ] {
        let mut site = Site::with_states(states);
        site.promote();
        assert_eq!(site.inherited_in_days(days), expected, "{states} after {days} days");
    }
}

#[test]
fn listed_snapshot_of_one_job_does_not_stand_for_another_job() {
    let mut site = Site::new();
    for series in [series_id(0), series_of_job("db"), series_of_job("db")] {
        site.commit(Backup { series, ..BACKUP });
    }
    site.set_states("-X-");
    site.promote();
    assert_eq!(site.inherited_in_days(0), Some((vec![3], vec![2])));
}

#[test]
fn guard_of_a_job_ends_only_when_that_job_backs_up_or_is_given_up() {
    let db = series_of_job("db");
    let mut site = Site::new();
    for series in [series_id(0), series_id(0), db, db] {
        site.commit(Backup { series, ..BACKUP });
    }
    site.set_states("X-X-");
    let promoted_at = site.promote();
    let guarded_jobs = |site: &Site| {
        let inherited = InheritedSnapshots::of((&site.records, &site.ledger), &client(0), &repository(1), site.now());
        Vec::from_iter(inherited.iter().map(|snapshots| snapshots.job))
    };
    assert_eq!(guarded_jobs(&site), [None, db.job()]);

    for (series, other_job) in [(series_id(0), db.job()), (db, None)] {
        let mut backed_up = site.clone();
        backed_up.commit(Backup { series, ..BACKUP });
        assert_eq!(guarded_jobs(&backed_up), [other_job]);

        let mut given_up = site.clone();
        let mut statement = given_up.statement(DispositionAction::Forget, &[]);
        statement.gives_up_job = Some((promoted_at, series.job()));
        given_up.sign(ADMIN, &statement).unwrap();
        assert_eq!(guarded_jobs(&given_up), [other_job]);
    }
}

#[test]
fn refill_guards_as_a_promotion_does() {
    let mut site = Site::with_states("X-");
    let mut storage = storage_with_copies(&["usb"]);
    crate::copies::refill::begin(&mut storage, UnixMillis(site.now().0 + 1)).unwrap();
    site.set_storage(1, storage);
    assert_eq!(site.inherited_in_days(0), Some((vec![2], vec![1])));
}

#[test]
fn only_a_complete_and_undamaged_backup_ends_the_guard() {
    let mut site = Site::with_states("X-");
    site.promote();
    site.attest_damage(&[2], false);
    assert_eq!(site.inherited_in_days(0), Some((vec![], vec![1])));

    site.commit(Backup { is_complete: false, ..BACKUP });
    site.commit(Backup { client: 1, ..BACKUP });
    site.commit(BACKUP);
    site.attest_damage(&[4], false);
    assert_eq!(site.inherited_in_days(0), Some((vec![2], vec![1])));

    site.commit(BACKUP);
    assert_eq!(site.inherited_in_days(0), None);
}

#[test]
fn giving_up_a_machine_before_a_promotion_does_not_end_its_guard() {
    for (millis_before, is_guarded) in [(1, true), (0, false)] {
        let mut site = Site::with_states("X-");
        let promoted_at = site.promote();
        let mut statement = site.statement(DispositionAction::Forget, &[]);
        statement.gives_up_all_at = Some(UnixMillis(promoted_at.0 - millis_before));
        site.sign(ADMIN, &statement).unwrap();
        site.mark(DispositionAction::Pin, &[2]).unwrap();
        assert_eq!(site.inherited_in_days(0).is_some(), is_guarded, "{millis_before} ms before");
    }
}

#[test]
fn rebuild_guards_the_purges_of_the_lost_ledger_but_not_its_own() {
    let mut site = Site::with_states("X--");
    site.set_storage(1, storage_named("main"));
    site.rebuild();
    site.mark(DispositionAction::ForgetNow, &[2]).unwrap();
    assert_eq!(site.inherited_in_days(0), Some((vec![3], vec![1])));

    let run = site.begin_prune();
    site.prune(run, PruneStep::Purge { client: client(0), policy: 0, snapshots: vec![2] }).unwrap();
    assert_eq!(site.states(), "XX-");
    assert_eq!(site.inherited_in_days(0), Some((vec![3], vec![1])));
}
