//! The snapshots that count as restorable from a copy.

use protocol::{
    limits,
    names::{ObjectKey, ObjectPrefix},
    replicated::{CopyDamage, SnapshotRange, Suspect},
};

use super::*;
use crate::copies::{
    CopiedLeases, CopyContents, Restorability, commit_key, complete_as_of, is_incomplete, location_statuses,
    newest_copied, record_damage,
};

/// A site with two copies, of which only the second has had a round.
fn copied(states: &str) -> Site {
    let mut site = Site::with_states(states);
    site.records.insert(record(ADMIN, 1, Payload::Storage(storage_with_copies(&["empty", "usb"]))));
    site.round(2);
    site
}

fn pack(index: u64) -> ObjectKey {
    ObjectPrefix::Pack(DOMAIN).object(object(LeaseId { incarnation: 1, index }, 1))
}

fn range(first: u64, last: u64) -> SnapshotRange {
    SnapshotRange { client: client(0), first, last }
}

impl Site {
    fn set_damage(&mut self, damage: CopyDamage) {
        self.copy_step(2, CopyStep::Checked { damage: Box::new(damage), examined: Vec::new() });
    }

    fn contents(&self, slot: u8) -> CopyContents {
        CopyContents::of(&self.ledger.location_state(&repository(1), slot))
    }

    fn newest_copied(&self) -> Option<u64> {
        let storages = location_statuses(&self.records, &self.ledger);
        newest_copied(&storages, &self.ledger, &client(0)).map(|snapshot| snapshot.commit.sequence)
    }
}

#[test]
fn newest_copied_snapshot_may_have_expired_but_is_wanted_and_whole() {
    for (states, expected) in [("-P", Some(2)), ("-E", Some(2)), ("-AXR", Some(1)), ("O", None)] {
        assert_eq!(copied(states).newest_copied(), expected, "{states}");
    }

    let mut site = copied("--");
    site.attest_damage(&[2], true);
    assert_eq!(site.newest_copied(), Some(1));

    site.commit(BACKUP);
    site.round(1);
    assert_eq!(site.newest_copied(), Some(3), "one copy is enough");
}

#[test]
fn round_covers_no_snapshot_that_is_committed_after_its_end() {
    let mut site = Site::new();
    site.copy_step(1, CopyStep::Round(CopyRound { began: site.in_days(1), ..CopyRound::default() }));
    let snapshot = site.commit(BACKUP);
    assert_eq!(site.contents(1).restorability_in(&site.ledger, &snapshot), Restorability::NotCopied);
}

#[test]
fn corrupt_objects_count_against_the_named_copy_and_the_snapshots_that_may_need_them() {
    let mut site = copied("--");
    site.round(1);
    let answers = |site: &Site, slot| {
        [1, 2].map(|sequence| site.contents(slot).restorability_in(&site.ledger, &site.snapshot(sequence)))
    };

    let segment = ObjectPrefix::Index(DOMAIN).object(pack(1).name);
    site.copy_step(1, CopyStep::Corrupt { slot: 2, objects: vec![segment, commit_key(&site.snapshot(2))] });
    assert_eq!(answers(&site, 2), [Restorability::Yes, Restorability::Unknown]);

    site.copy_step(1, CopyStep::Corrupt { slot: 2, objects: vec![pack(1)] });
    assert_eq!(answers(&site, 2), [Restorability::Unknown; 2]);
    assert_eq!(site.contents(2).damage().unchecked.len(), 3);
    assert_eq!(answers(&site, 1), [Restorability::Yes; 2]);
}

#[test]
fn damage_names_every_range_of_unpurged_snapshots_and_lists_corrupt_objects_first() {
    let mut site = Site::with_states("-A-EXR");
    site.commit(Backup { client: 1, ..BACKUP });
    let count = limits::COPY_DAMAGED_OBJECTS_MAX as u64 + 1;
    let objects = (1..=count).map(|index| Suspect { key: pack(index), is_missing: index < count }).collect();
    let damage = record_damage(&site.ledger, &repository(1), objects, |snapshot| snapshot.commit.sequence != 3);

    assert_eq!(damage.snapshots.len(), 3);
    for expected in [range(1, 2), range(4, 4), SnapshotRange { client: client(1), ..range(1, 1) }] {
        assert!(damage.snapshots.contains(&expected), "{expected:?}");
    }
    assert_eq!((damage.objects[0].key, damage.unlisted_objects), (pack(count), 1));
}

#[test]
fn damage_with_too_many_ranges_says_that_some_are_unlisted() {
    let mut site = Site::with_states("-");
    let template = site.snapshot(1);
    let ranges_max = limits::COPY_SNAPSHOT_RANGES_MAX as u64;
    for (ranges, has_unlisted) in [(ranges_max, false), (ranges_max + 1, true)] {
        let snapshots = &mut site.chain().snapshots;
        for sequence in 1..=2 * ranges {
            snapshots.entry(sequence).or_insert_with(|| template.clone()).commit.sequence = sequence;
        }
        let lacks_data = |snapshot: &SnapshotRecord| snapshot.commit.sequence.is_multiple_of(2);
        let damage = record_damage(&site.ledger, &repository(1), Vec::new(), lacks_data);
        assert_eq!((damage.snapshots.len() as u64, damage.has_unlisted_snapshots), (ranges_max, has_unlisted));
    }
}

#[test]
fn copy_is_incomplete_while_it_lacks_a_listed_snapshot() {
    let mut site = copied("A---");
    let state = |site: &Site| location_statuses(&site.records, &site.ledger).remove(0).copies.remove(1).state;
    site.set_damage(CopyDamage { snapshots: vec![range(1, 1)], ..CopyDamage::default() });
    assert!(!is_incomplete(&state(&site)));
    assert!(complete_as_of(&state(&site)).is_some());

    site.set_damage(CopyDamage { snapshots: vec![range(4, 4), range(1, 2)], ..CopyDamage::default() });
    site.attest_damage(&[4], false);
    assert!(is_incomplete(&state(&site)));
    assert_eq!(complete_as_of(&state(&site)), None);
    let shortfall = state(&site).shortfall.unwrap();
    assert_eq!((shortfall.snapshots, shortfall.curable, shortfall.complete_until), (2, 1, site.snapshot(2).at));
}

#[test]
fn round_vouches_only_for_restorable_snapshots_and_for_none_if_it_may_have_held_back_commits() {
    let mut site = copied("--");
    site.commit(BACKUP);
    let lost = |key| vec![Suspect { key, is_missing: true }];
    for (damage, expected) in [
        (CopyDamage::default(), [true, true, false]),
        (
            CopyDamage { objects: lost(pack(1)), snapshots: vec![range(2, 2)], ..CopyDamage::default() },
            [true, false, false],
        ),
        (CopyDamage { objects: lost(commit_key(&site.snapshot(2))), ..CopyDamage::default() }, [false; 3]),
        (CopyDamage { unlisted_objects: 1, ..CopyDamage::default() }, [false; 3]),
    ] {
        site.set_damage(damage.clone());
        let leases = CopiedLeases::of(&site.ledger, &repository(1), &site.ledger.location_state(&repository(1), 2));
        assert_eq!(
            [1, 2, 3].map(|sequence| leases.contains(site.snapshot(sequence).commit.lease)),
            expected,
            "{damage:?}"
        );
    }
}

#[test]
fn client_learns_of_no_unpublished_segment_of_another_member() {
    let mut site = Site::new();
    let [own, foreign] = [0, 1].map(|client| site.commit(Backup { client, ..BACKUP }).commit.segments[0]);
    let published = object(own.lease.of_claim(), 1);
    let mut segments = vec![own, foreign, published];
    site.ledger.retain_usable_segments(&client(0), &repository(1), &mut segments);
    assert_eq!(segments, [own, published]);
}
