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
    replicated::{Amount, Comparison, Coverage, Excluded, Loss, Measure, SeriesSummary, TreeSize},
    time::UnixMillis,
};

use super::{
    PartialChange, exclusions, thresholds,
    tracker::{Base, DAY_MS, LOSS_MEMORY_MS, Memory, RUN_MS, Tracker},
};

/// The time after a rotation of the domain in which files may be read again, and so be stored under new ids.
const ROTATION_MS: u64 = 7 * DAY_MS;
/// The time for which a snapshot stays after large directories of it were replaced, or a part of it was excluded.
const STAY_MS: u64 = 30 * DAY_MS;

/// A measured snapshot of a series.
#[derive(Debug, Clone, Copy)]
pub struct Step<'a> {
    /// Its sequence number.
    pub sequence: u64,
    /// The time of its commit.
    pub at: UnixMillis,
    /// Its size.
    pub size: TreeSize,
    /// None if it was measured below cluster version 9.
    pub comparison: Option<&'a Comparison>,
    /// Whether an admin has confirmed its losses by releasing the holds.
    pub is_released: bool,
    /// The part of its predecessor that the policy has excluded.
    pub excluded: Option<&'a Excluded>,
    /// Whether new default exclusions explain its losses.
    pub is_correction: bool,
}

impl Step<'_> {
    pub(super) fn losses(&self) -> &[Loss] {
        self.comparison.map_or(&[], Comparison::of_snapshots)
    }

    pub(super) fn excluded_data(&self) -> TreeSize {
        self.excluded.map(|excluded| excluded.data).unwrap_or_default()
    }

    fn amount(&self, measure: Measure) -> Amount {
        self.comparison.map(|comparison| comparison.amount(measure)).unwrap_or_default()
    }

    /// Whether it has replaced an unusual part of its predecessor, and nothing explains that.
    fn has_replaced(&self, measure: Measure) -> bool {
        self.amount(measure).unusual > 0 && !self.is_released && !self.is_correction
    }
}

/// The facts about a snapshot that later steps need.
#[derive(Debug, Clone, Copy)]
struct Seen {
    sequence: u64,
    at: UnixMillis,
    size: TreeSize,
    generation: Option<u32>,
    is_compared: bool,
    /// The data of its predecessor that it lacks, unless the policy has excluded it.
    lost: TreeSize,
    encrypted_files: u64,
    wiped_chunks: u64,
    /// Its predecessor, if large directories of that were replaced.
    wiped: Option<u64>,
    /// Its predecessor, if the policy has excluded a notable part of that.
    excluded_from: Option<u64>,
}

impl Seen {
    fn of(backup: &Step<'_>, before: Option<Self>) -> Self {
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
            is_compared: predecessor.is_some(),
            lost: backup.losses().first().map(|loss| loss.size.minus(backup.excluded_data())).unwrap_or_default(),
            encrypted_files: backup.amount(Measure::EncryptedFiles).seen,
            wiped_chunks: backup.amount(Measure::WipedChunks).seen,
            wiped: if backup.has_replaced(Measure::WipedChunks) { predecessor } else { None },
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
pub struct Changes {
    seen: Vec<Seen>,
    trackers: [Tracker; 2],
    /// The last sequence number that the trackers knew from a summary.
    summarized: u64,
    /// Whether a snapshot so far has the default exclusions of release 0.4.0.
    pub(super) has_corrected_defaults: bool,
    /// The snapshots that began or continued a hold. Those measured below cluster version 10 have no stored finding.
    pub(super) attacked: BTreeSet<u64>,
}

impl Default for Changes {
    fn default() -> Self {
        Self {
            seen: Vec::new(),
            summarized: 0,
            has_corrected_defaults: false,
            attacked: BTreeSet::new(),
            trackers: [Tracker::new(|size| size.bytes), Tracker::new(|size| size.chunks)],
        }
    }
}

impl Changes {
    /// Continues from a summary, or returns `None` if it cannot be decoded. `released` is the last lease whose losses
    /// an admin has confirmed by now.
    pub(super) fn resume(summary: &SeriesSummary, released: Option<LeaseId>) -> Option<Self> {
        let (memories, rest): ([Memory; 2], _) = codec::decode_first(&summary.changes.0)?;
        let mut changes = Self { summarized: summary.through, ..Self::default() };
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
        let mut bytes = codec::encode(&self.trackers.map(Tracker::into_memory));
        // Release 0.5.0 refuses further bytes, and exclusions are recorded only once no orchestrator runs it.
        if excluded.iter().any(|amount| *amount > 0) {
            codec::append(&excluded, &mut bytes);
        }
        Blob(bytes)
    }

    /// Adds the next snapshot.
    pub fn add(&mut self, backup: &Step<'_>) {
        let loss = backup.losses().first();
        let before = loss.and_then(|loss| self.find(loss.base));
        if backup.sequence > self.summarized
            && let Some((loss, before)) = loss.zip(before)
        {
            let rest = backup.excluded.map_or(before.size, |excluded| excluded.rest_of(before.size));
            let loss = &Loss { base: loss.base, size: loss.size.minus(backup.excluded_data()) };
            for tracker in &mut self.trackers {
                if backup.excluded.is_some() {
                    tracker.continue_in_rest(before.at, before.lost, rest);
                }
                tracker.add(backup, rest, loss);
            }
            // The first chunk of a large file is few of its bytes, so the chunks show best when the files are back.
            let [_, by_chunks] = &mut self.trackers;
            if backup.has_replaced(Measure::EncryptedFiles) && !thresholds::is_tiny(before.size) {
                by_chunks.hold_part(backup, loss, backup.amount(Measure::EncryptedFiles).unusual);
            }
        }
        if backup.sequence > self.summarized && self.is_holding() {
            self.attacked.insert(backup.sequence);
        }
        self.seen.push(Seen::of(backup, before));
    }

    /// The sequence numbers of the snapshots to hold.
    pub fn held(&self) -> BTreeSet<u64> {
        self.bases().filter(|base| base.is_held()).map(|base| base.sequence).collect()
    }

    /// The watched snapshots of which a quarter is lost. They must outlast short retention rules, or there would be
    /// nothing to hold when more of their data is lost.
    pub fn at_risk(&self) -> BTreeSet<u64> {
        self.bases().filter(|base| base.is_at_risk()).map(|base| base.sequence).collect()
    }

    /// The snapshots of which large directories were replaced in the 30 days before the last backup.
    pub fn wiped(&self) -> BTreeSet<u64> {
        self.recent().filter_map(|past| past.wiped).collect()
    }

    /// The snapshots of which the policy has excluded a notable part in those 30 days.
    pub fn before_exclusions(&self) -> BTreeSet<u64> {
        self.recent().filter_map(|past| past.excluded_from).collect()
    }

    fn recent(&self) -> impl Iterator<Item = &Seen> {
        let last = self.seen.last().map(|last| last.at).unwrap_or_default();
        self.seen.iter().filter(move |past| last.since(past.at) <= STAY_MS)
    }

    /// Whether the next snapshot, which has this coverage, is the first with the default exclusions of release 0.4.0.
    pub fn is_corrected_by(&self, coverage: &Coverage) -> bool {
        !self.has_corrected_defaults && coverage.mounted.contains(&Coverage::CORRECTED_DEFAULTS)
    }

    /// Whether the next snapshot begins or continues a hold.
    pub fn looks_attacked(mut self, backup: &Step<'_>) -> bool {
        self.add(backup);
        self.is_holding()
    }

    pub(super) fn is_holding(&self) -> bool {
        self.bases().any(Base::is_held)
    }

    /// The amounts to record for the next snapshot, which is committed `at` that time.
    pub fn judge_parts(&self, change: &PartialChange, at: UnixMillis) -> Vec<(Measure, Amount)> {
        let judge = |measure| Some((measure, change.judge(measure, self.usual(measure, at))?));
        Measure::ALL.into_iter().filter_map(judge).collect()
    }

    /// The amount of this measure that is usual for the series: the second largest recent one, so that one attack does
    /// not excuse the next. A larger amount of the last snapshot or of the last `CONTINUED_LOSS_MS` counts instead,
    /// because the next snapshot may continue it. Returns `None` if no snapshot was compared yet.
    fn usual(&self, measure: Measure, now: UnixMillis) -> Option<u64> {
        let within = |time_ms| self.seen.iter().filter(move |past| now.since(past.at) <= time_ms);
        let mut recent: Vec<u64> = within(LOSS_MEMORY_MS).map(|past| past.amount(measure)).collect();
        recent.sort_unstable();
        let second_largest = recent.iter().rev().nth(1).copied().unwrap_or(0);
        let continued = within(RUN_MS).chain(self.seen.last()).map(|past| past.amount(measure)).max().unwrap_or(0);
        self.seen.iter().any(|past| past.is_compared).then_some(second_largest.max(continued))
    }

    /// The earlier snapshots to compare the next one with, given its size and what it lacks of its predecessor. The
    /// most important come first. There are none after an ordinary backup, so that it costs only one comparison.
    /// However small an exclusion is, each of them must learn how much of it was its own.
    pub fn further_bases(&self, size: TreeSize, loss: &Loss, has_exclusion: bool) -> Vec<u64> {
        let Some(before) = self.find(loss.base) else { return Vec::new() };
        let changed = self.trackers.iter().flat_map(|tracker| tracker.changed_bases(before.size, size, loss));
        let mut bases: Vec<&Base> = if has_exclusion { self.bases().collect() } else { changed.collect() };
        bases.sort_by_key(|base| base.rank());
        let mut named = BTreeSet::from([loss.base]);
        bases.into_iter().map(|base| base.sequence).filter(|sequence| named.insert(*sequence)).collect()
    }

    /// Whether the domain was rotated after this snapshot, or shortly before it. `generation` is the current one.
    pub fn is_rotated_since(&self, sequence: u64, generation: u32) -> bool {
        let Some(base) = self.find(sequence) else { return false };
        let recent = self.seen.iter().rev().take_while(|past| base.at.since(past.at) <= ROTATION_MS);
        recent.filter_map(|past| past.generation).any(|earlier| earlier != generation)
    }

    fn find(&self, sequence: u64) -> Option<Seen> {
        let index = self.seen.binary_search_by_key(&sequence, |past| past.sequence).ok()?;
        Some(self.seen[index])
    }

    fn bases(&self) -> impl Iterator<Item = &Base> {
        self.trackers.iter().flat_map(|tracker| &tracker.bases)
    }
}
