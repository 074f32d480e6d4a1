//! Holds on sudden change, over whole histories under `keep_last=1`.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use protocol::{
    replicated::{
        Attest, Command, Comparison, DispositionAction, Excluded, Extent, Findings, HealthIssue, IncompleteSnapshot,
        IssueKind, Loss, Severity, SnapshotRecord, TreeSize,
    },
    time::UnixMillis,
    wire::Health,
};

use super::{holds::Machine, retention::run_until};
use crate::{
    health::{HealthJudge, verdict::MachineVerdict},
    retention::{ClientHolds, MeasuredBackup, SeriesChanges, confirm_exclusion, is_judged},
    testing::*,
};

const HOUR: u64 = 3_600_000;

/// A machine whose files are chunks of one megabyte, and a leader that compares its snapshots.
pub struct Series {
    pub machine: Machine,
    pub files: Vec<u64>,
    last_chunk: u64,
    interval: u64,
    /// The files that the policy excludes from the next backup on.
    excluded: usize,
    snapshots: BTreeMap<u64, BTreeSet<u64>>,
}

fn size(chunks: usize) -> TreeSize {
    TreeSize { chunks: chunks as u64, bytes: (chunks as u64) << 20 }
}

impl Series {
    pub fn new(files: u64, interval_hours: u64) -> Self {
        let machine = Machine::new();
        let interval = interval_hours * HOUR;
        Self {
            machine,
            files: (0..files).collect(),
            last_chunk: files,
            interval,
            excluded: 0,
            snapshots: BTreeMap::new(),
        }
    }

    /// Ninety files, backed up on three days without a change.
    pub fn calm() -> Self {
        let mut series = Self::new(90, 24);
        series.back_up(3);
        series
    }

    pub fn replace(&mut self, files: Range<usize>) -> &mut Self {
        for file in &mut self.files[files] {
            self.last_chunk += 1;
            *file = self.last_chunk;
        }
        self
    }

    /// Takes out the last files, as a confirmed exclusion does.
    pub fn exclude(&mut self, count: usize) -> &mut Self {
        self.files.truncate(self.files.len() - count);
        self.excluded = count;
        self
    }

    /// Returns the sequence numbers that are held after the last of these backups.
    pub fn back_up(&mut self, count: usize) -> Vec<u64> {
        for _ in 0..count {
            let next = self.machine.ledger.cluster_time().0 + self.interval;
            run_until(&mut self.machine.ledger, next);
            self.machine.commit((1, 1, false), None);
            self.measure_newest();
            self.machine.retain();
        }
        let Machine { ledger, records } = &self.machine;
        let holds = ClientHolds::of_jobs((records, ledger), &client(0), &[None]);
        let held = ledger.visible_snapshots(&client(0)).into_iter().filter(|it| holds.held.contains_key(&it.id));
        held.map(|it| it.commit.sequence).collect()
    }

    fn measure_newest(&mut self) {
        let Machine { ledger, records } = &self.machine;
        let newest = ledger.newest_complete_backup(&client(0)).unwrap();
        let sequence = newest.commit.sequence;
        let chunks: BTreeSet<u64> = self.files.iter().copied().collect();
        let extent = Extent { size: size(chunks.len()), ..Extent::default() };
        let loss = |base| Loss { base, size: size(self.snapshots[&base].difference(&chunks).count()) };
        let data = size(std::mem::take(&mut self.excluded));
        let excluded = (data.chunks > 0).then(|| Excluded { base: sequence - 1, data, ..Excluded::default() });
        let changes = SeriesChanges::before((records, ledger), newest);
        let mut losses = Vec::new();
        if sequence > 1 {
            let mut earlier = ledger.history_entries(&client(0)).into_iter().rev().skip(1);
            let predecessor = earlier.find(|it| is_judged(it.disposition)).unwrap().original;
            losses.push(loss(predecessor.commit.sequence));
            let further = changes.further_bases(extent.size, &losses[0], excluded.is_some());
            losses.extend(further.into_iter().map(loss));
        }
        let comparison = Comparison { generation: 0, losses };
        let repository = newest.repository;
        let looks_attacked = changes.looks_attacked(&MeasuredBackup {
            sequence,
            at: newest.at,
            size: extent.size,
            comparison: Some(&comparison),
            is_released: false,
            excluded: excluded.as_ref(),
            adopts_new_defaults: false,
            ends_holds_from: None,
        });
        let findings = Findings { excluded, looks_attacked };
        let client = client(0);
        let earlier = self.machine.ledger.clone();
        self.machine.apply(if findings == Findings::default() {
            Command::RecordComparison { client, repository, sequence, extent, comparison }
        } else {
            Command::RecordFindings { client, repository, sequence, extent, comparison, findings }
        });
        assert_eq!(self.machine.ledger.contradictions(&earlier), Vec::<String>::new());
        self.snapshots.insert(sequence, chunks);
    }

    pub fn kept(&mut self) -> Vec<u64> {
        self.machine.singled_out().iter().map(|it| it.commit.sequence).collect()
    }

    /// Records that attestation has found these snapshots damaged, and no others.
    fn damage(&mut self, sequences: &[u64]) {
        let history = self.machine.ledger.history(&client(0));
        let damaged = history.iter().filter(|it| sequences.contains(&it.commit.sequence));
        let lacking = damaged.map(|it| IncompleteSnapshot { snapshot: it.id, chunks: 1, never_stored: false });
        let attest = Attest { through: history.len() as u64, epoch: 0, again: false, lacking: lacking.collect() };
        self.machine.apply(Command::RecordAttest { client: client(0), repository: repository(1), attest });
    }

    fn health(&self) -> Health {
        let Machine { ledger, records } = &self.machine;
        let enrollment = ledger.enrollment(&client(0)).unwrap();
        HealthJudge::default().health(records, ledger, enrollment, UnixMillis(1)).unwrap().0
    }

    fn issue(&self) -> Option<HealthIssue> {
        self.health().issues.into_iter().find(|issue| issue.kind == IssueKind::Held)
    }

    /// The sequence number of the last good snapshot.
    fn last_good(&self) -> u64 {
        let at = MachineVerdict::of(&self.health()).last_good.time();
        let history = self.machine.ledger.history(&client(0));
        history.iter().find(|it| Some(it.at) == at).unwrap().commit.sequence
    }
}

#[test]
fn the_last_snapshot_before_a_replacement_is_held_and_named_until_it_is_released() {
    let mut series = Series::calm();
    let clean = series.machine.retain()[0].clone();
    assert_eq!(series.replace(0..90).back_up(1), [3]);
    assert_eq!(series.back_up(120), [3]);
    let issue = series.issue().unwrap();
    assert_eq!(issue.severity, Severity::Critical);
    assert!(issue.text.contains(&clean.at.utc()), "{}", issue.text);
    assert!(issue.text.contains(&clean.id.short()) && issue.advice.contains("--at last-good"), "{issue:?}");

    series.machine.release();
    assert_eq!(series.kept(), [124]);
    assert_eq!(series.issue(), None);
}

#[test]
fn a_second_attack_is_held_after_a_restore_and_after_a_release() {
    let mut series = Series::calm();
    let clean = series.files.clone();
    assert_eq!(series.replace(0..90).back_up(2), [3]);
    series.files = clean;
    assert_eq!(series.back_up(1), []);
    assert_eq!(series.replace(0..90).back_up(1), [6]);

    let mut series = Series::calm();
    series.replace(0..90).back_up(3);
    series.machine.release();
    assert_eq!(series.replace(0..90).back_up(1), [6]);
}

#[test]
fn restoring_files_that_compress_better_does_not_hold_the_encrypted_ones() {
    let mut series = Series::calm();
    let clean = series.files.clone();
    series.files = (1000..1300).collect();
    assert_eq!(series.back_up(2), [3]);
    series.files = clean.clone();
    assert_eq!(series.back_up(1), []);

    // Losing what was added since is no such return.
    series.files.extend(2000..3000);
    series.back_up(1);
    series.files = clean;
    assert_eq!(series.back_up(1), [7]);
}

/// Snapshot 3 is clean, 4 has this many encrypted files instead, and 5 has the clean ones again.
fn restored_after_attack(encrypted_files: u64, rule: &str) -> Series {
    let mut series = Series::calm();
    series.machine.records = super::imports::records(&[rule]);
    let clean = std::mem::replace(&mut series.files, (1000..1000 + encrypted_files).collect());
    assert_eq!(series.back_up(1), [3]);
    series.files = clean;
    assert_eq!(series.back_up(1), []);
    series
}

#[test]
fn damage_after_a_restore_keeps_the_clean_snapshot_without_an_alert() {
    for encrypted_files in [0, 90, 300] {
        let mut series = restored_after_attack(encrypted_files, "keep_last=1");
        assert_eq!(series.kept(), [5]);
        series.damage(&[5]);
        assert_eq!(series.issue(), None, "{encrypted_files}");
        assert!(series.machine.retain().iter().any(|it| it.commit.sequence == 3), "no other intact one has the files");
        assert_eq!(series.last_good(), 3);

        assert_eq!(series.back_up(1), []);
        assert_eq!(series.kept(), [6]);
    }
}

#[test]
fn damage_does_not_silence_a_hold_that_has_not_ended() {
    let mut series = Series::calm();
    // Only snapshots that have not expired are attested.
    series.machine.records = super::imports::records(&["keep_last=20"]);
    series.replace(0..90).back_up(1);
    series.damage(&[3, 4]);
    assert_eq!(series.back_up(0), [2], "the intact snapshot before the damaged one is the last good one");
    assert!(!series.issue().unwrap().advice.contains("is damaged"));

    series.damage(&[1, 2, 3, 4]);
    assert_eq!(series.back_up(0), [3]);
    assert!(series.issue().unwrap().advice.contains("is damaged"));

    series.damage(&[3, 4]);
    series.machine.change(DispositionAction::Forget, &[3, 4]);
    assert_eq!(series.back_up(0), [2], "giving up the damaged snapshots releases nothing");
}

#[test]
fn giving_up_the_restored_snapshot_brings_no_hold_back_while_later_ones_have_its_data() {
    for encrypted_files in [90, 300] {
        let mut series = restored_after_attack(encrypted_files, "keep_last=20");
        for start in [0, 3, 6, 9] {
            series.replace(start..start + 3).back_up(1);
        }
        series.machine.change(DispositionAction::Forget, &[5, 6]);
        assert_eq!(series.back_up(1), [], "{encrypted_files}");
    }

    let mut series = restored_after_attack(90, "keep_last=20");
    series.replace(0..90).back_up(1);
    series.machine.change(DispositionAction::Forget, &[5]);
    assert!(series.back_up(0).contains(&3), "no later snapshot has the files");
}

#[test]
fn forgetting_the_only_snapshot_since_a_restore_brings_no_hold_back() {
    for encrypted_files in [0, 90] {
        let mut series = restored_after_attack(encrypted_files, "keep_last=1");
        series.machine.change(DispositionAction::Forget, &[5]);
        assert_eq!(series.back_up(0), []);
        assert_eq!(series.machine.retain().len(), 4);
        assert_eq!(series.last_good(), 3);
    }
}

#[test]
fn the_backup_after_a_forgotten_restore_shows_whether_the_data_is_back() {
    for encrypted_files in [0, 90] {
        for is_clean in [true, false] {
            let mut series = restored_after_attack(encrypted_files, "keep_last=20");
            series.machine.change(DispositionAction::Forget, &[5]);
            if !is_clean {
                series.files = (1000..1000 + encrypted_files).collect();
            }
            assert_eq!(series.back_up(2), if is_clean { vec![] } else { vec![3] }, "{encrypted_files}");
            assert_eq!(series.last_good(), if is_clean { 7 } else { 3 });
        }
    }
}

#[test]
fn undoing_an_exclusion_does_not_end_a_hold() {
    let mut series = Series::new(200, 24);
    series.back_up(3);
    let clean = series.files.clone();
    assert_eq!(series.replace(0..50).exclude(150).back_up(1), [3]);
    series.files.extend(&clean[50..]);
    assert_eq!(series.back_up(1), [3]);
    series.files = clean;
    assert_eq!(series.back_up(1), []);
}

#[test]
fn a_daily_dump_stays_usual_when_an_exclusion_makes_it_most_of_the_series() {
    let mut series = Series::new(2000, 24);
    for _ in 0..3 {
        series.replace(0..150).back_up(1);
    }
    assert_eq!(series.replace(0..150).exclude(1750).back_up(1), []);
    for _ in 0..3 {
        assert_eq!(series.replace(0..150).back_up(1), []);
    }
}

#[test]
fn an_exclusion_holds_nothing_and_its_predecessor_stays_for_thirty_days() {
    for count in [30, 60, 80] {
        let mut series = Series::calm();
        assert_eq!(series.exclude(count).back_up(30), []);
        assert_eq!(series.kept(), [3, 33]);
        assert_eq!(series.last_good(), 33);
        series.back_up(2);
        assert_eq!(series.kept(), [35]);
    }

    let mut series = Series::calm();
    series.exclude(2).back_up(1);
    assert_eq!(series.kept(), [4], "so little hides no loss");
}

#[test]
fn an_attack_beside_an_exclusion_is_held_until_the_remaining_files_are_back() {
    // The exclusion comes with the attack, or while its hold lasts.
    for backups_between in [0, 5] {
        for is_deleted in [false, true] {
            let mut series = Series::new(200, 24);
            series.back_up(3);
            let kept = if backups_between == 0 { 50 } else { 120 };
            let clean = series.files[..kept].to_vec();
            if is_deleted {
                series.files.drain(..kept - 5);
            } else {
                series.replace(0..kept);
            }
            series.back_up(backups_between);
            assert_eq!(series.exclude(200 - kept).back_up(2)[0], 3);
            assert!(series.issue().is_some());
            series.files = clean;
            assert_eq!(series.back_up(1), [], "{backups_between} {is_deleted}");
        }
    }
}

#[test]
fn excluding_data_that_came_after_an_attack_does_not_end_its_hold() {
    let mut series = Series::calm();
    series.replace(0..90).back_up(1);
    series.files.extend(1000..1200);
    series.back_up(1);
    assert_eq!(series.exclude(200).back_up(1), [3]);
}

#[test]
fn excluding_nearly_everything_asks_for_a_confirmation_and_is_no_attack() {
    let kinds = |series: &Series| Vec::from_iter(series.health().issues.into_iter().map(|issue| issue.kind));
    for is_confirmed in [false, true] {
        let mut series = Series::calm();
        let all = series.files.clone();
        assert_eq!(series.exclude(85).back_up(40), [3]);
        assert!(kinds(&series).contains(&IssueKind::MostlyExcluded));
        assert_eq!(series.issue(), None);
        assert_eq!(series.last_good(), 43);

        if is_confirmed {
            series.machine.release();
        } else {
            series.files = all;
        }
        assert_eq!(series.back_up(1), []);
        assert_eq!(series.kept(), [44]);
    }
}

/// Adds a backup which states that `revision` has excluded data, and returns the revision that the leader accepts.
fn confirm(series: &mut Series, revision: u64) -> Option<u64> {
    let next = series.machine.ledger.cluster_time().0 + HOUR;
    run_until(&mut series.machine.ledger, next);
    series.machine.commit((1, 1, false), None);
    let Machine { ledger, records } = &series.machine;
    let newest = ledger.newest_complete_backup(&client(0)).unwrap();
    let SnapshotRecord { client, repository, .. } = *newest;
    let sequence = newest.commit.sequence;
    series.snapshots.insert(sequence, series.files.iter().copied().collect());
    let stated = Excluded { base: sequence - 1, revision, ..Excluded::default() };
    let excluded = confirm_exclusion((records, ledger), newest, stated);
    let confirmed = excluded.as_ref().map(|excluded| excluded.revision);
    let findings = Findings { excluded, looks_attacked: false };
    let (extent, comparison) = Default::default();
    series.machine.apply(Command::RecordFindings { client, repository, sequence, extent, comparison, findings });
    confirmed
}

#[test]
fn a_stated_exclusion_counts_only_once_for_each_revision_that_adds_one() {
    let mut series = Series::calm();
    series.machine.amend(2, &["exclude+=old"]);
    assert_eq!(confirm(&mut series, 1), None, "the client did not follow it yet");
    assert_eq!(confirm(&mut series, 2), Some(2));
    assert_eq!(confirm(&mut series, 2), None);

    series.machine.amend(3, &["exclude+=old", "nice=1"]);
    series.machine.amend(4, &["nice=1"]);
    assert_eq!(confirm(&mut series, 4), None, "neither adds an exclusion");

    series.machine.amend(5, &["largest_file=1GB"]);
    series.back_up(2);
    assert_eq!(confirm(&mut series, 5), None, "two backups have followed it");
}

#[test]
fn an_exclusion_from_just_before_a_rebuild_counts_once_after_it() {
    let rebuilt_with = |setting| {
        let mut series = Series::calm();
        series.machine.amend(2, &[setting]);
        series.machine.rebuild();
        series
    };

    let mut series = rebuilt_with("exclude+=old");
    assert_eq!(confirm(&mut series, 2), Some(2));
    assert_eq!(confirm(&mut series, 2), None);

    let mut series = rebuilt_with("nice=1");
    assert_eq!(confirm(&mut series, 2), None, "the policy excludes nothing");

    let mut series = rebuilt_with("exclude+=old");
    series.back_up(2);
    assert_eq!(confirm(&mut series, 2), None, "two backups have followed the rebuild");
}

#[test]
fn encrypting_again_neither_ends_the_hold_nor_moves_it() {
    let mut series = Series::calm();
    for _ in 0..10 {
        assert_eq!(series.replace(0..90).back_up(1), [3]);
    }
}

#[test]
fn an_attack_across_several_backups_holds_the_snapshot_before_its_start() {
    let cases: [(&[usize], &[u64]); 5] =
        [(&[45, 45], &[3]), (&[63, 27], &[3]), (&[30, 30, 30], &[3]), (&[6; 15], &[3]), (&[9, 81], &[3])];
    for (slices, held) in cases {
        let mut series = Series::calm();
        let mut done = 0;
        for slice in slices {
            series.replace(done..done + slice).back_up(1);
            done += slice;
        }
        assert_eq!(series.back_up(1), held, "{slices:?}");
    }
}

#[test]
fn a_third_each_week_is_held_whether_it_is_replaced_or_deleted() {
    for is_deleted in [false, true] {
        let mut series = Series::calm();
        for (week, held) in [vec![], vec![3]].into_iter().enumerate() {
            let slice = 60 - 30 * week..90 - 30 * week;
            if is_deleted {
                series.files.truncate(slice.start);
            } else {
                series.replace(slice);
            }
            assert_eq!(series.back_up(7), held);
            assert_eq!(series.kept()[0], 3, "the rules alone would let it expire");
        }
    }
}

#[test]
fn a_single_slice_is_kept_for_five_weeks_without_an_alert() {
    let mut series = Series::calm();
    series.replace(0..30).back_up(36);
    assert_eq!(series.kept(), [3, 39]);
    assert_eq!(series.issue(), None);
    series.back_up(3);
    assert_eq!(series.kept(), [42]);
}

#[test]
fn an_old_small_loss_does_not_make_the_alert_name_an_older_snapshot() {
    let mut series = Series::calm();
    series.replace(0..9).back_up(20);
    assert_eq!(series.replace(0..90).back_up(1), [23]);
}

#[test]
fn a_part_that_changes_again_and_again_does_not_add_up() {
    let mut series = Series::calm();
    for _ in 0..10 {
        assert_eq!(series.replace(0..30).back_up(1), []);
    }
    assert_eq!(series.replace(0..90).back_up(1), [13]);
}

#[test]
fn regular_replacements_stop_causing_holds() {
    for (interval_hours, backups_between, holds) in [(24, 1, 0), (6, 4, 1), (24, 7, 2), (24, 30, 2)] {
        let mut series = Series::new(90, interval_hours);
        let mut raised = 0;
        for _ in 0..6 {
            raised += series.replace(0..90).back_up(backups_between).len();
            series.machine.records = super::imports::records(&["keep_last=1"]);
            series.machine.release();
        }
        assert_eq!(raised, holds, "every {backups_between} backups");
    }
}

#[test]
fn a_tiny_series_is_not_held() {
    let mut series = Series::new(19, 24);
    series.back_up(3);
    assert_eq!(series.replace(0..19).back_up(1), []);
}

#[test]
fn a_hold_and_a_watch_survive_a_restart_and_two_rebuilds() {
    for (replaced, held) in [(90, vec![3]), (30, vec![])] {
        let mut series = Series::calm();
        series.replace(0..replaced).back_up(2);
        assert!(Stored::new(&series.machine.ledger).read() == series.machine.ledger);
        for _ in 0..2 {
            let items: Vec<_> = series.machine.ledger.export_items().collect();
            series.machine.ledger = admitted();
            raise(&mut series.machine.ledger);
            super::rebuild::begin(&mut series.machine.ledger, &items);
            assert_eq!(series.back_up(0), held);
            assert_eq!(series.kept(), [3, 5]);
        }
    }
}
