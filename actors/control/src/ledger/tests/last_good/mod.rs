//! The last good state of a machine with several jobs: its holds, its listing and the advice that leads to it.

mod repeated_attacks;

use std::collections::BTreeMap;

use protocol::{
    ids::{SeriesId, SnapshotId},
    record::{Payload, ReleasedHolds},
    replicated::{
        ClientReport, Command, Comparison, Coverage, DispositionAction, Extent, FileCounts, Findings, HealthIssue,
        IssueKind, Loss, SnapshotRecord, TreeSize,
    },
    wire::Health,
};

use super::{holds::Machine, retention::run_until};
use crate::{
    health::{HealthJudge, verdict::MachineVerdict},
    retention::{MeasuredBackup, PartialChange, SeriesChanges},
    snapshots::{HoldFlags, Moment, ShrinkageSearch},
    testing::*,
};

const HOUR: u64 = 3_600_000;

/// A backup whose files are chunks of one megabyte.
#[derive(Clone, Copy, Default)]
struct Backup {
    files: u64,
    lost: u64,
    encrypted: u64,
    has_mount: bool,
    /// The sequence number of the snapshot whose files it has again.
    restored: Option<u64>,
}

fn calm(files: u64) -> Backup {
    Backup { files, ..Backup::default() }
}

fn encrypted(files: u64) -> Backup {
    Backup { lost: files, encrypted: files, ..calm(files) }
}

/// A machine with the jobs `main` and `shop` under `keep_last=1`.
struct Desk {
    machine: Machine,
    last_sequences: BTreeMap<SeriesId, u64>,
    released: ReleasedHolds,
}

impl Desk {
    fn new(version: &str) -> Self {
        let mut machine = Machine::new();
        machine.amend_with(9, layer_with_jobs(&["keep_last=1", "sources@shop=/shop", "keep_last@shop=1"]));
        let report = Box::new(ClientReport { agent: format!("nuthatch/{version}"), ..ClientReport::default() });
        machine.apply(Command::RecordRuns { client: client(0), report });
        Self { machine, last_sequences: BTreeMap::new(), released: ReleasedHolds::none(client(0)) }
    }

    /// Backs up each job in turn, three times, and returns their last snapshots.
    fn with_history(version: &str, main: Backup, shop: Backup) -> (Self, [SnapshotId; 2]) {
        let mut desk = Self::new(version);
        let [.., last] = [(); 3].map(|()| [desk.back_up("main", main), desk.back_up("shop", shop)]);
        (desk, last)
    }

    fn back_up(&mut self, job: &str, backup: Backup) -> SnapshotId {
        let size = |chunks| TreeSize { chunks, bytes: chunks << 20 };
        let coverage = Coverage { mounted: if backup.has_mount { vec![7] } else { Vec::new() }, emptied: Vec::new() };
        let extent = Extent { size: size(backup.files), coverage };
        let predecessor = self.last_sequences.get(&series_of_job(job)).copied();
        self.record_backup(job, extent, backup.encrypted, |base| match Some(base) {
            base if base == predecessor => size(backup.lost),
            base if base == backup.restored => size(0),
            _ => size(backup.files.max(backup.lost)),
        })
    }

    /// Commits and measures a backup with this many newly `encrypted` files. `lost` compares it with an earlier one.
    fn record_backup(
        &mut self,
        job: &str,
        extent: Extent,
        encrypted: u64,
        lost: impl Fn(u64) -> TreeSize,
    ) -> SnapshotId {
        let series = series_of_job(job);
        let Machine { ledger, records } = &mut self.machine;
        let now = ledger.cluster_time().0 + HOUR;
        run_until(ledger, now);
        back_up_in(ledger, series, now + 1);
        let newest = ledger.newest_complete_backup(&client(0)).unwrap().clone();
        let sequence = newest.commit.sequence;

        let changes = SeriesChanges::before((records, ledger), &newest);
        let mut comparison = Comparison::default();
        if let Some(base) = self.last_sequences.insert(series, sequence) {
            let loss = Loss { base, size: lost(base) };
            comparison.losses.push(loss);
            for base in changes.further_bases(extent.size, &loss, false) {
                comparison.losses.push(Loss { base, size: lost(base) });
            }
            let files = FileCounts { all: extent.size.chunks, encrypted };
            let change = PartialChange {
                files,
                is_count_comparable: true,
                lost_chunks: loss.size.chunks,
                ..PartialChange::default()
            };
            for (measure, amount) in changes.judge_partial_change(&change, newest.at) {
                comparison.add_amount(measure, amount);
            }
        }
        let looks_attacked = changes.looks_attacked(&MeasuredBackup {
            sequence,
            at: newest.at,
            size: extent.size,
            comparison: Some(&comparison),
            is_released: false,
            excluded: None,
            adopts_new_defaults: false,
        });
        let findings = Findings { excluded: None, looks_attacked };
        let SnapshotRecord { client, repository, .. } = newest;
        self.machine.apply(if looks_attacked {
            Command::RecordFindings { client, repository, sequence, extent, comparison, findings }
        } else {
            Command::RecordComparison { client, repository, sequence, extent, comparison }
        });
        self.machine.retain();
        newest.id
    }

    fn sequence_of(&self, id: SnapshotId) -> u64 {
        self.listing().iter().find(|snapshot| snapshot.id == id).unwrap().commit.sequence
    }

    /// Backs up a job whose files were all replaced by those of a `good` snapshot.
    fn restore(&mut self, job: &str, good: SnapshotId, files: u64) -> SnapshotId {
        let restored = Some(self.sequence_of(good));
        self.back_up(job, Backup { lost: files, restored, ..calm(files) })
    }

    /// Backs up both jobs daily, and then prunes. Returns their last snapshots.
    fn week(&mut self, main: Backup, shop: Backup) -> [SnapshotId; 2] {
        let [.., last] = [(); 7].map(|()| {
            let now = self.machine.ledger.cluster_time().0 + 22 * HOUR;
            run_until(&mut self.machine.ledger, now);
            [self.back_up("main", main), self.back_up("shop", shop)]
        });
        self.machine.publish();
        self.machine.purge();
        self.machine.drop_planned();
        last
    }

    fn release(&mut self, job: &str) {
        let through = self.machine.ledger.newest_complete_backup(&client(0)).unwrap().commit.lease;
        self.released = self.released.clone().with_release(Some(series_of_job(job)), through);
        self.machine.records.insert(record(ADMINS[0], through.index, Payload::ReleasedHolds(self.released.clone())));
    }

    fn listing(&self) -> Vec<SnapshotRecord> {
        let Machine { ledger, records } = &self.machine;
        let flags = HoldFlags::of(records, ledger, &client(0));
        ledger.visible_snapshots(&client(0)).into_iter().map(|snapshot| flags.add_flags(snapshot.clone())).collect()
    }

    /// The snapshots of the last good state, oldest first. Fails unless the status dates it by the oldest held one.
    #[track_caller]
    fn last_good(&self) -> Vec<SnapshotId> {
        let listing = self.listing();
        let mut state = Moment::LastGood.newest_of_each_series(&listing);
        state.reverse();
        if let Some(held) = state.iter().find(|snapshot| snapshot.is_held()) {
            assert_eq!(MachineVerdict::of(&self.health()).last_good.time(), Some(held.at));
        }
        state.iter().map(|snapshot| snapshot.id).collect()
    }

    fn health(&self) -> Health {
        let Machine { ledger, records } = &self.machine;
        let enrollment = ledger.enrollment(&client(0)).unwrap();
        HealthJudge::default().health(records, ledger, enrollment, ledger.cluster_time()).unwrap().0
    }

    fn issue(&self) -> Option<HealthIssue> {
        self.health().issues.into_iter().find(|issue| issue.kind == IssueKind::Held)
    }
}

#[test]
fn the_advice_leads_to_the_files_of_both_held_jobs() {
    let (mut desk, [main, shop]) = Desk::with_history("0.8.0", calm(90), calm(90));
    desk.back_up("main", encrypted(90));
    desk.back_up("shop", encrypted(90));
    assert_eq!(desk.last_good(), [main, shop]);

    let HealthIssue { text, advice, .. } = desk.issue().unwrap();
    assert!(text.contains(&main.short()) && text.contains(&format!("{} (job shop)", shop.short())), "{text}");
    let expected =
        format!("--at last-good` on it. It will restore {} (job main), {} (job shop).", main.short(), shop.short());
    assert!(advice.contains(&expected), "{advice}");
}

#[test]
fn a_missing_disk_is_restored_by_its_id() {
    let (mut desk, [main, shop]) = Desk::with_history("0.8.0", Backup { has_mount: true, ..calm(90) }, calm(90));
    desk.back_up("main", Backup { lost: 2, ..calm(88) });
    let advice = desk.issue().unwrap().advice;
    assert!(advice.contains(&format!("`nuthatch restore {} ", main.short())), "{advice}");

    desk.back_up("shop", encrypted(90));
    let HealthIssue { text, advice, .. } = desk.issue().unwrap();
    assert!(text.contains(&shop.short()), "{text}");
    assert!(
        advice.contains("last-good") && advice.contains(&format!("Also restore {} (job main)", main.short())),
        "{advice}"
    );
}

#[test]
fn a_missing_disk_leads_from_the_last_good_state_to_the_backup_that_the_status_names() {
    let (mut desk, [main, _]) = Desk::with_history("0.8.0", Backup { has_mount: true, ..calm(90) }, calm(3));
    let without_disk = desk.back_up("main", Backup { lost: 2, ..calm(88) });
    let listing = desk.listing();
    let selected = Moment::LastGood.newest_of_each_series(&listing)[0];
    assert_eq!(selected.id, without_disk);

    let [warned_of] = ShrinkageSearch::new(&listing, selected).finish()[..] else { panic!("no single warning") };
    assert_eq!(warned_of.id, main);
    assert_eq!(MachineVerdict::of(&desk.health()).last_good.time(), Some(warned_of.at));
    assert!(desk.issue().unwrap().advice.contains("Use the id, because --at last-good may lack that source."));
}

#[test]
fn a_disk_whose_files_have_moved_is_not_held() {
    let (mut desk, _) = Desk::with_history("0.8.0", Backup { has_mount: true, ..calm(90) }, calm(3));
    for _ in 0..2 {
        desk.back_up("main", calm(90));
        assert_eq!(desk.issue(), None);
    }
}

#[test]
fn no_advice_leads_to_files_that_were_encrypted_and_then_deleted() {
    let (mut desk, [main, shop]) = Desk::with_history("0.8.0", calm(90), calm(3));
    let attacked = desk.back_up("main", encrypted(90));
    desk.back_up("main", Backup { lost: 90, ..calm(1) });
    assert!(desk.listing().iter().any(|snapshot| snapshot.id == attacked && snapshot.is_held()));
    assert_eq!(desk.last_good(), [main, shop]);
    let advice = desk.issue().unwrap().advice;
    assert!(advice.contains(&main.short()) && !advice.contains(&attacked.short()), "{advice}");
}

#[test]
fn a_small_job_is_held_while_the_attack_that_has_reached_it_is() {
    for attack in [encrypted(3), Backup { lost: 1, encrypted: 1, ..calm(3) }, Backup { lost: 3, ..calm(3) }] {
        let (mut desk, [main, shop]) = Desk::with_history("0.8.0", calm(90), calm(3));
        desk.back_up("shop", attack);
        assert_eq!(desk.issue(), None);

        desk.back_up("main", encrypted(90));
        let [.., newest] = [(); 50].map(|()| [desk.back_up("main", calm(90)), desk.back_up("shop", calm(3))]);
        assert_eq!(desk.last_good(), [main, shop]);

        desk.machine.release();
        assert_eq!(desk.last_good(), newest);
        assert_eq!(desk.issue(), None);
    }
}

#[test]
fn a_job_that_changes_as_usual_stays_at_its_newest_snapshot() {
    let dump = Backup { lost: 3, ..calm(3) };
    for (usual, during_attack) in [(calm(3), Backup { lost: 1, ..calm(3) }), (dump, dump), (encrypted(3), encrypted(3))]
    {
        let (mut desk, [main, _]) = Desk::with_history("0.8.0", calm(90), usual);
        desk.back_up("main", encrypted(90));
        let newest = desk.back_up("shop", during_attack);
        assert_eq!(desk.last_good(), [main, newest]);
    }
}

#[test]
fn long_after_a_loss_only_encrypted_files_hold_a_small_job() {
    let (mut desk, [main, _]) = Desk::with_history("0.8.0", calm(90), calm(3));
    desk.back_up("main", Backup { lost: 80, ..calm(10) });
    for _ in 0..40 {
        desk.back_up("shop", calm(3));
    }
    let edited = desk.back_up("shop", Backup { lost: 3, ..calm(3) });
    assert_eq!(desk.last_good(), [main, edited]);
    desk.back_up("shop", encrypted(3));
    assert_eq!(desk.last_good(), [main, edited]);
}

#[test]
fn a_series_that_begins_after_the_attack_is_no_part_of_the_last_good_state() {
    let mut desk = Desk::new("0.8.0");
    let [.., main] = [(); 3].map(|()| desk.back_up("main", calm(90)));
    desk.back_up("main", encrypted(90));
    desk.back_up("shop", calm(3));
    desk.back_up("shop", calm(3));
    assert_eq!(desk.last_good(), [main]);
}

#[test]
fn a_small_job_stays_held_until_its_own_data_is_back() {
    for is_main_released in [false, true] {
        let (mut desk, [main, shop]) = Desk::with_history("0.8.0", calm(90), calm(3));
        desk.back_up("main", encrypted(90));
        desk.back_up("shop", encrypted(3));
        if is_main_released {
            desk.release("main");
        } else {
            desk.restore("main", main, 90);
        }
        let [.., newest] = [(); 9].map(|()| desk.week(calm(90), calm(3)));
        assert!(desk.machine.sequences().len() < 100, "no records were dropped");
        assert_eq!(desk.last_good(), [shop, newest[0]]);
        assert!(desk.issue().unwrap().advice.contains(&format!("It will restore {} (job shop)", shop.short())));

        if is_main_released {
            desk.release("shop");
        } else {
            desk.restore("shop", shop, 3);
        }
        for _ in 0..9 {
            assert_eq!(desk.issue(), None);
            let newest = desk.week(calm(90), calm(3));
            assert_eq!(desk.last_good(), newest);
        }
    }
}

#[test]
fn a_small_job_that_was_hit_with_the_first_slice_stays_held() {
    let (mut desk, [main, shop]) = Desk::with_history("0.8.0", calm(90), calm(3));
    desk.back_up("shop", encrypted(3));
    let [.., newest] = [(); 2].map(|()| desk.back_up("main", Backup { lost: 30, ..calm(90) }));
    assert_eq!(desk.last_good(), [main, shop]);
    desk.release("main");
    assert_eq!(desk.last_good(), [shop, newest]);
}

#[test]
fn a_job_that_has_come_back_is_not_held_beside_one_that_has_not() {
    for files in [3, 90] {
        let (mut desk, [main, shop]) = Desk::with_history("0.8.0", calm(90), calm(files));
        desk.back_up("main", encrypted(90));
        desk.back_up("shop", encrypted(files));
        let restored = desk.restore("shop", shop, files);
        assert_eq!(desk.last_good(), [main, restored]);
    }
}

#[test]
fn a_loss_that_has_ended_holds_no_innocent_job() {
    let (mut desk, [main, _]) = Desk::with_history("0.8.0", calm(90), calm(3));
    desk.back_up("main", encrypted(90));
    desk.restore("main", main, 90);
    desk.back_up("shop", calm(3));
    desk.back_up("shop", encrypted(3));
    assert_eq!(desk.issue(), None);

    let (mut desk, [main, dump]) = Desk::with_history("0.8.0", calm(90), encrypted(3));
    let sequence = desk.sequence_of(dump);
    desk.machine.change(DispositionAction::Pin, &[sequence]);
    desk.back_up("main", encrypted(90));
    desk.back_up("shop", encrypted(3));
    desk.restore("main", main, 90);
    for _ in 0..9 {
        desk.week(calm(90), encrypted(3));
        assert_eq!(desk.issue(), None);
    }
}

#[test]
fn an_attack_that_also_takes_a_disk_is_a_loss() {
    let mounted = |files| Backup { has_mount: true, ..calm(files) };
    for attack in [Backup { lost: 90, ..calm(80) }, Backup { lost: 90, ..encrypted(20) }] {
        let (mut desk, [main, shop]) = Desk::with_history("0.8.0", mounted(90), mounted(3));
        desk.back_up("main", attack);
        desk.back_up("shop", Backup { lost: 3, ..encrypted(2) });
        assert_eq!(desk.last_good(), [main, shop]);
        assert_eq!(desk.listing().iter().filter(|snapshot| snapshot.is_held_for_loss()).count(), 2);
        assert!(desk.issue().unwrap().advice.contains("ransomware"));
    }
}

#[test]
fn a_disk_that_is_merely_missing_is_a_gap_whatever_its_size() {
    for (dump, disk) in [(0, 2), (0, 60), (0, 90), (50, 40)] {
        let usual = Backup { has_mount: true, lost: dump, ..calm(90) };
        let (mut desk, _) = Desk::with_history("0.8.0", usual, calm(3));
        desk.back_up("main", Backup { lost: dump + disk, ..calm(90 - disk) });
        desk.back_up("shop", Backup { lost: 3, ..calm(3) });
        assert!(!desk.listing().iter().any(SnapshotRecord::is_held_for_loss), "{dump} {disk}");
        assert!(desk.issue().unwrap().text.contains("lack a source or disk"), "{dump} {disk}");
    }
}
