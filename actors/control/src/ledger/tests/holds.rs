//! Retention over whole histories: holds, pauses, and several storages and series.

use std::collections::BTreeSet;

use proptest::prelude::*;
use protocol::{
    ids::{LeaseId, MarkerId},
    limits,
    record::{Layer, Payload, ReleasedHolds, Selector},
    replicated::{
        Applied, Attest, Command, Coverage, DispositionAction, Extent, IncompleteSnapshot, Presence, SnapshotRecord,
        TreeSize,
    },
    time::UnixMillis,
};

use super::{
    imports::{accept, ledger, records},
    keys::{FIRST_DEPOSIT, KITS, deposit, succeed},
    retention::{change_disposition, run_until},
};
use crate::{
    Ledger, RecordSet,
    health::HealthJudge,
    policy::FieldChange,
    retention::{KeepReason, RetentionHistory, SignedFacts},
    testing::*,
};

const DAY: u64 = 86_400_000;

/// A storage, a series, and whether the snapshots are imports.
type Series = (u8, u8, bool);

/// One client under `keep_last=1`.
pub struct Machine {
    pub ledger: Ledger,
    pub records: RecordSet,
}

fn megabytes(count: u64) -> Extent {
    Extent { size: TreeSize { chunks: 1, bytes: count << 20 }, ..Extent::default() }
}

fn disks(mounted: &[u64], emptied: &[u64]) -> Extent {
    Extent { coverage: Coverage { mounted: mounted.to_vec(), emptied: emptied.to_vec() }, ..Extent::default() }
}

impl Machine {
    pub fn new() -> Self {
        Self { ledger: ledger(), records: records(&["keep_last=1"]) }
    }

    pub fn apply(&mut self, command: Command) -> Applied {
        let now = self.ledger.cluster_time().0 + 1;
        apply(&mut self.ledger, now, command).unwrap()
    }

    pub fn commit(&mut self, (storage, number, is_import): Series, extent: Option<Extent>) -> LeaseId {
        let Command::GrantLease { client, repository, attempt, after, .. } = fresh_grant(&self.ledger, 0, storage)
        else {
            unreachable!()
        };
        let grant = Command::GrantLease { client, repository, series: series_id(number), attempt, after };
        let Applied::Granted(lease) = self.apply(grant) else { unreachable!() };
        let commit = commit_of(&lease, true);
        let original = self.ledger.cluster_time();
        self.apply(if is_import {
            Command::CommitImport { client, commit, original }
        } else {
            Command::Commit { client, commit }
        });
        if let Some(extent) = extent {
            self.apply(Command::RecordExtent { client, repository, sequence: lease.sequence, extent });
        }
        lease.id
    }

    /// Applies retention, and returns the snapshots that stay, apart from those that only an alarm keeps with all others.
    pub fn singled_out(&mut self) -> Vec<SnapshotRecord> {
        let mut listed: Vec<SnapshotRecord> = self.retain().into_iter().cloned().collect();
        let signed = listed.iter().map(|it| (it.id, SignedFacts::at(it.taken_at()))).collect();
        let reasons = self.history().keep_reasons(&signed);
        let is_general = |reason: &KeepReason| matches!(reason, KeepReason::Alarm | KeepReason::AfterAlarm);
        listed.retain(|it| reasons.get(&it.id).is_none_or(|reasons| !reasons.iter().all(is_general)));
        listed
    }

    /// Applies retention after each backup, and returns the sequence numbers that are `singled_out`.
    fn back_up(&mut self, extents: impl IntoIterator<Item = Extent>) -> Vec<u64> {
        for extent in extents {
            self.commit((1, 1, false), Some(extent));
            self.retain();
        }
        self.singled_out().iter().map(|it| it.commit.sequence).collect()
    }

    pub fn history(&self) -> RetentionHistory {
        RetentionHistory::of((&self.records, &self.ledger), &client(0), &[], self.ledger.cluster_time()).unwrap()
    }

    pub fn retain(&mut self) -> Vec<&SnapshotRecord> {
        let history = self.history();
        let signed = history.snapshots.iter().map(|(it, _)| (it.id, SignedFacts::at(it.taken_at()))).collect();
        for expiry in history.expiries(&signed) {
            self.apply(Command::ExpireSnapshots { expiry });
        }
        assert_eq!(self.history().unjustified_expiries(&signed, self.ledger.cluster_time()), []);
        self.ledger.visible_snapshots(&client(0))
    }

    /// Replaces the cluster's policy by the revision with this number.
    pub fn amend(&mut self, number: u64, settings: &[&str]) {
        let changes: Vec<FieldChange> = settings.iter().map(|text| FieldChange::parse(text).unwrap()).collect();
        let mut layer = Layer::default();
        FieldChange::apply_all(&changes, &mut layer, None, None);
        self.amend_with(number, layer);
    }

    pub fn amend_with(&mut self, number: u64, layer: Layer) {
        let records = policy_records(number, &[(Selector::Cluster, layer)].into());
        let index = records.last().unwrap().signed().clone();
        let after = self.ledger.amendments_after(0).next_back().map(|last| last.index.hash());
        self.apply(Command::AmendPolicies { after, index });
        self.records.insert_all(records);
    }

    pub fn release(&mut self) {
        let newest = &self.ledger.newest_complete_backup(&client(0)).unwrap().commit;
        let released = ReleasedHolds {
            client: client(0),
            through: newest.lease,
            series: Default::default(),
            more: Default::default(),
        };
        self.records.insert(record(ADMINS[0], newest.sequence, Payload::ReleasedHolds(released)));
    }

    fn is_reported(&self) -> bool {
        let enrollment = self.ledger.enrollment(&client(0)).unwrap();
        let (health, _) =
            HealthJudge::default().health(&self.records, &self.ledger, enrollment, UnixMillis(1)).unwrap();
        health.issues.iter().any(|it| it.kind == protocol::replicated::IssueKind::Held)
    }
}

#[test]
fn the_last_snapshot_before_a_sudden_loss_is_held_until_the_data_is_back() {
    let cases: [(&[u64], &[u64]); 8] = [
        (&[100, 100, 49, 49], &[2, 4]),
        (&[100, 50, 50], &[3]),
        (&[100, 0, 80], &[1, 3]),
        (&[100, 0, 95], &[3]),
        (&[100, 0, 100, 0], &[3, 4]),
        (&[100, 60, 35, 35], &[1, 4]),
        (&[100, 85, 70, 60, 50, 40], &[6]),
        (&[2187, 729, 243, 81, 27, 9, 3, 1], &[1, 8]),
    ];
    for (sizes, kept) in cases {
        let mut machine = Machine::new();
        assert_eq!(machine.back_up(sizes.iter().copied().map(megabytes)), kept, "{sizes:?}");
        assert_eq!(machine.is_reported(), kept.len() > 1, "{sizes:?}");
    }
}

#[test]
fn the_data_stays_without_an_alert_if_the_snapshot_that_brought_it_back_is_forgotten() {
    let mut machine = Machine::new();
    assert_eq!(machine.back_up([100, 1, 100, 1].map(megabytes)), [3, 4]);
    let accident = machine.singled_out()[0].id;
    change_disposition(&mut machine.ledger, ADMINS[0], DispositionAction::Forget, &[accident]).unwrap();
    assert_eq!(machine.retain().iter().map(|it| it.commit.sequence).collect::<Vec<_>>(), [1, 2, 4]);
    assert!(!machine.is_reported());
}

#[test]
fn a_rebuild_keeps_the_extent_of_the_forgotten_snapshot_that_caused_a_hold() {
    let mut machine = Machine::new();
    assert_eq!(machine.back_up([100, 33, 58].map(megabytes)), [1, 3]);
    let cause = machine.retain()[1].id;
    change_disposition(&mut machine.ledger, ADMINS[0], DispositionAction::Forget, &[cause]).unwrap();
    let items: Vec<_> = machine.ledger.export_items().collect();
    machine.ledger = admitted();
    raise(&mut machine.ledger);
    super::rebuild::begin(&mut machine.ledger, &items);
    let id = client(0);
    let extents = machine.ledger.backups_with_extents(&id).map(|(.., extent)| extent.map(|it| it.into_owned()));
    // The leader measures the other two again.
    assert_eq!(extents.collect::<Vec<_>>(), [None, Some(megabytes(33)), None]);
}

#[test]
fn many_small_files_are_held_and_a_tiny_series_is_not() {
    let sized = |chunks, bytes| Extent { size: TreeSize { chunks, bytes }, ..Extent::default() };
    assert_eq!(Machine::new().back_up([sized(1000, 9 << 20), sized(8, 8 << 20)]), [1, 2]);
    assert_eq!(Machine::new().back_up([sized(19, 99_999), sized(0, 0)]), [2]);
}

#[test]
fn a_release_covers_only_earlier_losses_and_the_policy_turns_holds_off() {
    for extents in [[100, 10, 1].map(megabytes), [disks(&[7], &[]), disks(&[], &[]), disks(&[], &[8])]] {
        let mut machine = Machine::new();
        let [all, less, least] = extents;
        assert_eq!(machine.back_up([all, less]), [1, 2]);
        machine.release();
        assert_eq!((machine.back_up([]), machine.is_reported()), (vec![2], false));
        assert_eq!((machine.back_up([least]), machine.is_reported()), (vec![2, 3], true));
        machine.records = records(&["keep_last=1", "retention_holds=false"]);
        assert_eq!((machine.back_up([]), machine.is_reported()), (vec![3], false));
    }
}

#[test]
fn a_release_of_one_series_leaves_the_hold_of_another() {
    let mut machine = Machine::new();
    for size in [100, 1] {
        for series in [1, 2] {
            machine.commit((1, series, false), Some(megabytes(size)));
        }
    }
    assert_eq!(machine.back_up([]), [1, 2, 3, 4]);

    let through = machine.ledger.newest_complete_backup(&client(0)).unwrap().commit.lease;
    let released = ReleasedHolds::none(client(0)).with_release(Some(series_id(1)), through);
    machine.records.insert(record(ADMINS[0], 1, Payload::ReleasedHolds(released)));
    assert_eq!(machine.back_up([]), [2, 3, 4]);
    assert!(machine.is_reported());
}

#[test]
fn a_snapshot_without_a_disk_displaces_none_that_has_it() {
    for (with, without) in [(disks(&[7], &[]), disks(&[], &[])), (disks(&[], &[]), disks(&[], &[7]))] {
        let mut machine = Machine { records: records(&["keep_last=2"]), ..Machine::new() };
        machine.back_up(vec![with.clone(); 3]);
        assert_eq!((machine.back_up(vec![without; 3]), machine.is_reported()), (vec![2, 3, 5, 6], true));
        assert_eq!((machine.back_up([with]), machine.is_reported()), (vec![3, 6, 7], false));
    }
    assert_eq!(Machine::new().back_up((0..20).map(|disk| disks(&[disk], &[]))).len(), limits::HOLDS_MAX + 1);
}

#[test]
fn a_blank_replacement_disk_does_not_end_the_hold() {
    let mounted = |size| Extent { size: megabytes(size).size, ..disks(&[7], &[]) };
    let mut machine = Machine::new();
    assert_eq!(
        (machine.back_up([mounted(100), megabytes(80), mounted(81)]), machine.is_reported()),
        (vec![1, 3], true)
    );
    assert_eq!((machine.back_up([mounted(99)]), machine.is_reported()), (vec![4], false));
}

#[test]
fn a_release_directly_after_the_loss_of_a_large_disk_ends_its_hold() {
    let mounted = Extent { size: megabytes(100).size, ..disks(&[7], &[]) };
    let mut machine = Machine::new();
    assert_eq!(machine.back_up([mounted, megabytes(80)]), [1, 2]);
    machine.release();
    assert_eq!((machine.back_up([]), machine.is_reported()), (vec![2], false));
}

/// A snapshot of this size that says that the default exclusions explain what it lacks.
fn corrected(size: u64) -> Extent {
    Extent { size: megabytes(size).size, ..disks(&[Coverage::CORRECTED_DEFAULTS], &[]) }
}

#[test]
fn corrected_defaults_excuse_one_loss_and_no_other() {
    let with_layer = || Extent { size: megabytes(100).size, ..disks(&[7], &[]) };
    let cases: [(Vec<Extent>, &[u64]); 6] = [
        (vec![megabytes(100), megabytes(100), corrected(10), corrected(10)], &[4]),
        (vec![with_layer(), with_layer(), corrected(10), corrected(10)], &[4]),
        (vec![megabytes(100), megabytes(10), corrected(10)], &[1, 3]),
        (vec![megabytes(100), corrected(10), corrected(1)], &[2, 3]),
        (vec![corrected(100), megabytes(100), corrected(1)], &[2, 3]),
        // A client that is rolled back has not lost a disk.
        (vec![corrected(100), megabytes(100)], &[2]),
    ];
    for (number, (extents, kept)) in cases.into_iter().enumerate() {
        let mut machine = Machine::new();
        assert_eq!(machine.back_up(extents), kept, "case {number}");
        assert_eq!(machine.is_reported(), kept.len() > 1, "case {number}");
    }
}

#[test]
fn corrected_defaults_excuse_nothing_after_an_unmeasured_snapshot() {
    let mut machine = Machine::new();
    machine.back_up([megabytes(100)]);
    machine.commit((1, 1, false), None);
    machine.back_up([corrected(1)]);
    assert!(machine.is_reported());
}

#[test]
fn an_unmeasured_snapshot_does_not_displace_its_predecessor() {
    let mut machine = Machine::new();
    machine.back_up([100, 100].map(megabytes));
    machine.commit((1, 1, false), None);
    assert_eq!(machine.back_up([]), [2, 3]);
}

#[test]
fn a_damaged_snapshot_does_not_expire_if_it_would_then_return() {
    let with_disk = || Some(disks(&[7], &[]));
    let plain = || Some(Extent::default());
    for (case, extents, kept) in [
        ("nothing keeps it", [plain(), plain(), plain(), plain()], vec![3, 4]),
        ("it was never measured", [None, plain(), plain(), plain()], vec![1, 3, 4]),
        ("it has a lost disk", [with_disk(), with_disk(), plain(), plain()], vec![1, 2, 3, 4]),
    ] {
        let mut machine = Machine::new();
        machine.records = records(&["keep_last=2"]);
        for extent in extents {
            machine.commit((1, 1, false), extent);
        }
        let first = machine.history().snapshots[0].0.id;
        let lacking = vec![IncompleteSnapshot { snapshot: first, chunks: 1, never_stored: false }];
        let attest = Attest { through: 4, epoch: 0, again: false, lacking };
        machine.apply(Command::RecordAttest { client: client(0), repository: repository(1), attest });

        for _ in 0..2 {
            let listed: Vec<u64> = machine.retain().iter().map(|snapshot| snapshot.commit.sequence).collect();
            assert_eq!(listed, kept, "{case}");
        }
    }
}

#[test]
fn nothing_expires_or_is_purged_after_a_recovery_or_beside_a_clone() {
    let presence = |last: Option<u8>, next| Command::RecordPresence {
        client: client(0),
        presence: Presence { last: last.map(|it| MarkerId([it; 16])), next: MarkerId([next; 16]), host: "host".into() },
    };
    let recovery = vec![deposit(FIRST_DEPOSIT), succeed(&KITS[0], 1, keys(7), &KITS[0])];
    let clone = vec![presence(None, 1), presence(None, 2), presence(Some(1), 3)];
    for (commands, pause) in [(recovery, 30 * DAY), (clone, limits::MACHINE_SILENT_SECS * 1000)] {
        let mut machine = Machine::new();
        machine.back_up([1, 1].map(megabytes));
        machine.commit((1, 1, false), Some(megabytes(1)));
        for command in commands {
            machine.apply(command);
        }
        run_until(&mut machine.ledger, pause - 1000);
        assert_eq!((machine.back_up([]), machine.history().purge_policy()), (vec![2, 3], None));
        run_until(&mut machine.ledger, pause + 1000);
        assert_eq!((machine.back_up([]), machine.history().purge_policy()), (vec![3], Some(0)));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Each snapshot is large or empty, and has a disk or not.
    #[test]
    fn every_series_keeps_its_newest_snapshot_and_the_last_one_with_lost_data(
        made in prop::collection::vec(((1..3_u8, 1..3_u8, any::<bool>()), any::<bool>(), any::<bool>()), 1..40),
        accepted in any::<prop::sample::Index>(),
    ) {
        let mut machine = Machine::new();
        let mut leases = Vec::new();
        for (series, is_large, has_disk) in &made {
            let size = megabytes(u64::from(*is_large)).size;
            leases.push(machine.commit(*series, Some(Extent { size, ..disks(if *has_disk { &[7] } else { &[] }, &[]) })));
            machine.retain();
        }
        let accepted = *accepted.get(&leases);
        accept(&mut machine.records, accepted);
        let has_empty = made.iter().any(|(_, is_large, _)| !is_large);
        let mut expected = BTreeSet::new();
        let mut seen = BTreeSet::new();
        for ((series, is_large, has_disk), lease) in made.into_iter().zip(leases).rev() {
            let is_import = series.2;
            let mut is_last = |has: bool, what: &'static str| has && seen.insert((series, what));
            let is_held = is_last(is_large && !is_import, "data") | is_last(has_disk && !is_import, "disk");
            if is_import && lease > accepted || is_last(true, "any") || is_held {
                expected.insert(lease);
            }
        }
        let listed: BTreeSet<_> = machine.retain().iter().map(|it| it.commit.lease).collect();
        prop_assert!(listed.is_superset(&expected), "{listed:?} {expected:?}");
        prop_assert!(machine.singled_out().iter().all(|it| expected.contains(&it.commit.lease) || has_empty));
        prop_assert!(Stored::new(&machine.ledger).read() == machine.ledger);
    }
}
