//! Finds the snapshots whose data a series has lost in a way that is unusual for it, as ransomware causes.
//!
//! A backup that loses unusually much starts a watch on its predecessor. Further unusual losses add to it, and once the
//! series lacks most of that snapshot's data, it is held. Bytes and chunks are judged apart, so that a large dump which
//! changes daily does not hide the loss of many documents.
//!
//! A *hold* keeps a snapshot from expiring. A *base* is an earlier snapshot that later ones are compared with.
//!
//! Invariant: the result depends only on the recorded comparisons, in their order. It needs no clock and no storage.
//! A `SeriesSummary` stores the state after the older ones.

use std::collections::BTreeSet;

use protocol::{
    codec::{self, blob::Blob},
    ids::LeaseId,
    replicated::{ChangeAmount, Comparison, Coverage, Excluded, Loss, Measure, SeriesSummary, TreeSize},
    time::UnixMillis,
};

use super::{
    PartialChange, exclusions,
    thresholds::{self, DAY_MS, HABIT_MS, NOTABLE_ENCRYPTED_FILES, is_similar},
    tracker::{BaseSnapshot, CONTINUED_LOSS_MS, LOSS_MEMORY_MS, LossTracker, StoredTracker},
};

/// The time after a rotation of the domain in which files may be read again, and so be stored under new ids.
const ROTATION_MS: u64 = 7 * DAY_MS;
/// The time for which a snapshot stays after large directories of it were replaced, a part of it was excluded, or an
/// alarm has ended.
pub(super) const KEEP_AFTER_CHANGE_MS: u64 = 30 * DAY_MS;
/// The consecutive backups whose counts of encrypted files add up. A daily dump of a few files stays below the threshold.
const ADDED_COUNTS_MAX: usize = 5;

/// A measured snapshot of a series.
#[derive(Debug, Clone, Copy)]
pub struct MeasuredBackup<'a> {
    /// Its sequence number.
    pub sequence: u64,
    /// The time of its commit.
    pub at: UnixMillis,
    /// Its size.
    pub size: TreeSize,
    /// None if the ledger has only its extent.
    pub comparison: Option<&'a Comparison>,
    /// Whether an admin has confirmed its losses by releasing the holds.
    pub is_released: bool,
    /// The part of its predecessor that the policy has excluded.
    pub excluded: Option<&'a Excluded>,
    /// Whether new default exclusions explain its losses.
    pub adopts_new_defaults: bool,
    /// If it has the data of the last good snapshot again, the lowest sequence number whose hold that ends.
    pub ends_holds_from: Option<u64>,
}

impl MeasuredBackup<'_> {
    pub(super) fn losses(&self) -> &[Loss] {
        self.comparison.map_or(&[], Comparison::snapshot_losses)
    }

    pub(super) fn excluded_data(&self) -> TreeSize {
        self.excluded.map(|excluded| excluded.data).unwrap_or_default()
    }

    fn amount(&self, measure: Measure) -> ChangeAmount {
        self.comparison.map(|comparison| comparison.amount(measure)).unwrap_or_default()
    }

    /// Whether it has replaced an unusual part of its predecessor, and nothing explains that.
    fn has_unusual_replacement(&self, measure: Measure) -> bool {
        self.amount(measure).unusual > 0 && !self.is_released && !self.adopts_new_defaults
    }
}

/// The facts about a snapshot that later steps need.
#[derive(Debug, Clone, Copy)]
struct PastBackup {
    sequence: u64,
    at: UnixMillis,
    size: TreeSize,
    generation: Option<u32>,
    /// None unless the two were compared.
    predecessor: Option<u64>,
    /// The data of its predecessor that it lacks, unless the policy has excluded it.
    lost: TreeSize,
    encrypted_files: u64,
    has_encrypted_unusually: bool,
    is_released: bool,
    wiped_chunks: u64,
    /// Its predecessor, if large directories of that were replaced.
    wiped_predecessor: Option<u64>,
    /// Its predecessor, if the policy has excluded a notable part of that.
    excluded_from: Option<u64>,
}

impl PastBackup {
    fn of(backup: &MeasuredBackup<'_>, before: Option<Self>) -> Self {
        let predecessor = backup.losses().first().map(|loss| loss.base);
        let has_excluded = match (backup.excluded, before) {
            (Some(excluded), Some(before)) => !backup.is_released && exclusions::is_notable(excluded, before.size),
            _ => false,
        };
        Self {
            sequence: backup.sequence,
            at: backup.at,
            size: backup.size,
            generation: backup.comparison.map(|comparison| comparison.generation),
            predecessor,
            lost: backup.losses().first().map(|loss| loss.size.minus(backup.excluded_data())).unwrap_or_default(),
            encrypted_files: backup.amount(Measure::EncryptedFiles).seen,
            has_encrypted_unusually: backup.amount(Measure::EncryptedFiles).unusual > 0,
            is_released: backup.is_released,
            wiped_chunks: backup.amount(Measure::WipedChunks).seen,
            wiped_predecessor: if backup.has_unusual_replacement(Measure::WipedChunks) { predecessor } else { None },
            excluded_from: if has_excluded { predecessor } else { None },
        }
    }

    fn amount(&self, measure: Measure) -> u64 {
        match measure {
            Measure::EncryptedFiles => self.encrypted_files,
            Measure::WipedChunks => self.wiped_chunks,
        }
    }
}

/// The changes of one series.
#[derive(Debug)]
pub struct SeriesChanges {
    past_backups: Vec<PastBackup>,
    trackers: [LossTracker; 2],
    /// The last sequence number that the trackers knew from a summary.
    summarized_through: u64,
    /// Whether a snapshot so far has the corrected default exclusions.
    pub(super) has_corrected_defaults: bool,
    /// The snapshots that began or continued a hold. Some old ones have no stored finding.
    pub(super) attacked: BTreeSet<u64>,
}

impl Default for SeriesChanges {
    fn default() -> Self {
        Self {
            past_backups: Vec::new(),
            summarized_through: 0,
            has_corrected_defaults: false,
            attacked: BTreeSet::new(),
            trackers: [LossTracker::new(|size| size.bytes), LossTracker::new(|size| size.chunks)],
        }
    }
}

impl SeriesChanges {
    /// Continues from a summary, or returns `None` if it cannot be decoded. `released` is the last lease whose losses
    /// an admin has confirmed by now.
    pub(super) fn resume(summary: &SeriesSummary, released: Option<LeaseId>) -> Option<Self> {
        let (memories, rest): ([StoredTracker; 2], _) = codec::decode_first(&summary.changes.0)?;
        let mut changes = Self { summarized_through: summary.through, ..Self::default() };
        for (tracker, memory) in changes.trackers.iter_mut().zip(memories) {
            tracker.resume(memory, summary.at);
            if Some(summary.lease) <= released {
                tracker.release();
            }
        }
        let excluded: Vec<u64> = codec::decode("summary of a series", rest).unwrap_or_default();
        let bases = changes.trackers.iter_mut().flat_map(|tracker| &mut tracker.bases);
        for (base, excluded) in bases.zip(excluded) {
            base.excluded = excluded;
        }
        Some(changes)
    }

    /// The `changes` of a summary that ends with the last snapshot that was added.
    pub(super) fn encode(self) -> Blob {
        let excluded: Vec<u64> = self.bases().map(|base| base.excluded).collect();
        let mut bytes = codec::encode(&self.trackers.map(LossTracker::into_stored));
        // Every replica must encode the same bytes as those in stored ledgers, which end here without exclusions.
        if excluded.iter().any(|amount| *amount > 0) {
            codec::append(&excluded, &mut bytes);
        }
        Blob(bytes)
    }

    /// Adds the next snapshot.
    pub fn add(&mut self, backup: &MeasuredBackup<'_>) {
        let loss = backup.losses().first();
        let before = loss.and_then(|loss| self.past_backup(loss.base));
        if backup.sequence > self.summarized_through
            && let Some((loss, before)) = loss.zip(before)
        {
            let rest = backup.excluded.map_or(before.size, |excluded| excluded.remainder_of(before.size));
            let loss = &Loss { base: loss.base, size: loss.size.minus(backup.excluded_data()) };
            for tracker in &mut self.trackers {
                if backup.excluded.is_some() {
                    tracker.continue_in_rest(before.at, before.lost, rest);
                }
                tracker.add(backup, rest, loss);
            }
            // The first chunk of a large file is few of its bytes, so the chunks show best when the files are back.
            let [_, by_chunks] = &mut self.trackers;
            if backup.has_unusual_replacement(Measure::EncryptedFiles) && !thresholds::is_tiny(before.size) {
                by_chunks.hold_part(backup, loss, backup.amount(Measure::EncryptedFiles).unusual);
            }
        }
        if backup.sequence > self.summarized_through && self.is_holding() {
            self.attacked.insert(backup.sequence);
        }
        self.discount_undone_attacks(backup);
        self.past_backups.push(PastBackup::of(backup, before));
    }

    /// Discounts the encrypted files of the attacks that this snapshot undoes, so that the next attack is neither usual
    /// nor their continuation. The files that an encrypted dump has replaced never come back.
    fn discount_undone_attacks(&mut self, backup: &MeasuredBackup<'_>) {
        if let Some(restored) = backup.comparison.and_then(Comparison::returns_to) {
            for past in self.past_backups.iter_mut().filter(|past| past.sequence > restored) {
                past.encrypted_files = 0;
            }
        }
        for loss in backup.losses() {
            let start = self.past_backups.partition_point(|past| past.sequence <= loss.base);
            let since = &mut self.past_backups[start..];
            let Some(next) = since.first().filter(|next| next.predecessor == Some(loss.base)) else { continue };
            let Some(attack) = since.iter().find(|past| past.has_encrypted_unusually) else { continue };
            // The first slice of an attack may be far smaller than the one that was noticed.
            if [next, attack].iter().any(|past| thresholds::is_undone(past.lost, loss.size)) {
                for past in since {
                    past.encrypted_files = 0;
                }
            }
        }
    }

    /// The sequence numbers of the snapshots to hold.
    pub fn bases_to_hold(&self) -> BTreeSet<u64> {
        self.bases().filter(|base| base.is_held()).map(|base| base.sequence).collect()
    }

    /// Whether this base is held only for a loss that began before it.
    pub(super) fn is_later_slice(&self, sequence: u64) -> bool {
        self.bases().filter(|base| base.sequence == sequence && base.is_held()).all(BaseSnapshot::is_later_slice)
    }

    /// The watched snapshots of which a quarter is lost. They must outlast short retention rules, or there would be
    /// nothing to hold when more of their data is lost.
    pub fn partly_lost_bases(&self) -> BTreeSet<u64> {
        self.bases().filter(|base| base.has_lost_quarter()).map(|base| base.sequence).collect()
    }

    /// The snapshots of which large directories were replaced in the 30 days before the last backup.
    pub fn before_wiped_directories(&self) -> BTreeSet<u64> {
        self.recent_backups().filter_map(|past| past.wiped_predecessor).collect()
    }

    /// The snapshots of which the policy has excluded a notable part in those 30 days.
    pub fn before_exclusions(&self) -> BTreeSet<u64> {
        self.recent_backups().filter_map(|past| past.excluded_from).collect()
    }

    fn recent_backups(&self) -> impl Iterator<Item = &PastBackup> {
        let last = self.past_backups.last().map(|last| last.at).unwrap_or_default();
        self.past_backups.iter().filter(move |past| last.millis_since(past.at) <= KEEP_AFTER_CHANGE_MS)
    }

    /// Whether the next snapshot, which has this coverage, is the first with the corrected default exclusions.
    pub fn is_first_with_new_defaults(&self, coverage: &Coverage) -> bool {
        !self.has_corrected_defaults && coverage.mounted.contains(&Coverage::CORRECTED_DEFAULTS)
    }

    /// Whether the next snapshot begins or continues a hold.
    pub fn looks_attacked(mut self, backup: &MeasuredBackup<'_>) -> bool {
        self.add(backup);
        self.is_holding()
    }

    pub(super) fn is_holding(&self) -> bool {
        self.bases().any(BaseSnapshot::is_held)
    }

    /// The amounts to record for the next snapshot, which is committed `at` that time.
    pub fn judge_partial_change(&self, change: &PartialChange, at: UnixMillis) -> Vec<(Measure, ChangeAmount)> {
        let judge = |measure| {
            let (replaced, notable) = change.replaced_and_notable(measure);
            // A count that was too small for an alarm excuses no larger one, unless such counts are an old habit.
            let least = if measure == Measure::EncryptedFiles && !self.has_habit_of(notable, at) { notable } else { 0 };
            let usual = usual_amount(&self.past_backups, measure, least, at);
            let is_unusual = (replaced >= notable && usual.is_some_and(|usual| !is_similar(usual, replaced)))
                || (measure == Measure::EncryptedFiles && self.do_counts_add_up(replaced, change.files.all, at));
            Some((measure, change.amount(measure, is_unusual)?))
        };
        Measure::ALL.into_iter().filter_map(judge).collect()
    }

    /// Whether the series had about this many encrypted files in its second backup, or weeks ago, as a browser makes.
    fn has_habit_of(&self, count: u64, now: UnixMillis) -> bool {
        let compared = self.past_backups.iter().filter(|past| past.predecessor.is_some()).enumerate();
        let mut settled = compared.filter(|(position, past)| *position == 0 || now.millis_since(past.at) > HABIT_MS);
        settled.any(|(_, past)| is_similar(past.encrypted_files, count))
    }

    /// Whether the next snapshot's `count` of encrypted files is notable together with those of the backups directly
    /// before it, and the series had no such counts before them. It has `all` files.
    fn do_counts_add_up(&self, count: u64, all: u64, now: UnixMillis) -> bool {
        let replaced = |past: &PastBackup| past.encrypted_files.min(past.lost.chunks);
        let is_unanswered = |past: &&PastBackup| {
            (1..NOTABLE_ENCRYPTED_FILES).contains(&replaced(past)) && !past.has_encrypted_unusually && !past.is_released
        };
        let added = self.past_backups.iter().rev().take(ADDED_COUNTS_MAX - 1).take_while(is_unanswered).count();
        let (earlier, added) = self.past_backups.split_at(self.past_backups.len() - added);
        let total = added.iter().map(replaced).fold(count, u64::saturating_add);
        let usual = usual_amount(earlier, Measure::EncryptedFiles, 0, now);
        total.min(all) >= NOTABLE_ENCRYPTED_FILES && usual.is_some_and(|usual| !is_similar(usual, count))
    }

    /// The earlier snapshots to compare the next one with, given its size and what it lacks of its predecessor. The
    /// most important come first. An ordinary backup of a series without holds has none, and costs one comparison.
    /// However small an exclusion is, each of them must learn how much of it was its own.
    pub fn further_bases(&self, size: TreeSize, loss: &Loss, has_exclusion: bool) -> Vec<u64> {
        let Some(before) = self.past_backup(loss.base) else { return Vec::new() };
        let changed = self.trackers.iter().flat_map(|tracker| tracker.changed_bases(before.size, size, loss));
        let mut bases: Vec<&BaseSnapshot> = if has_exclusion { self.bases().collect() } else { changed.collect() };
        bases.sort_by_key(|base| base.comparison_priority());
        let mut named = BTreeSet::from([loss.base]);
        bases.into_iter().map(|base| base.sequence).filter(|sequence| named.insert(*sequence)).collect()
    }

    /// Whether the domain was rotated after this snapshot, or shortly before it. `generation` is the current one.
    pub fn is_rotated_since(&self, sequence: u64, generation: u32) -> bool {
        let Some(base) = self.past_backup(sequence) else { return false };
        let recent = self.past_backups.iter().rev().take_while(|past| base.at.millis_since(past.at) <= ROTATION_MS);
        recent.filter_map(|past| past.generation).any(|earlier| earlier != generation)
    }

    fn past_backup(&self, sequence: u64) -> Option<PastBackup> {
        let index = self.past_backups.binary_search_by_key(&sequence, |past| past.sequence).ok()?;
        Some(self.past_backups[index])
    }

    fn bases(&self) -> impl Iterator<Item = &BaseSnapshot> {
        self.trackers.iter().flat_map(|tracker| &tracker.bases)
    }
}

/// The amount of a measure that is usual after these backups: the second largest recent one, so that one attack does not
/// excuse the next. A larger amount of the last backup or of the last `CONTINUED_LOSS_MS` counts instead, because the
/// next one may continue it. Amounts below `least` do not count. Returns `None` if no backup was compared yet.
fn usual_amount(backups: &[PastBackup], measure: Measure, least: u64, now: UnixMillis) -> Option<u64> {
    let within = |time_ms| backups.iter().filter(move |past| now.millis_since(past.at) <= time_ms);
    let mut recent: Vec<u64> = within(LOSS_MEMORY_MS).map(|past| past.amount(measure)).collect();
    recent.sort_unstable();
    let second_largest = recent.iter().rev().nth(1).copied();
    let continued = within(CONTINUED_LOSS_MS).chain(backups.last()).map(|past| past.amount(measure)).max();
    let usual = second_largest.max(continued).filter(|usual| *usual >= least).unwrap_or(0);
    backups.iter().any(|past| past.predecessor.is_some()).then_some(usual)
}
