//! Finds the earlier snapshots that have much data which a chosen one lacks.
//!
//! Holds name such snapshots, but only once an orchestrator has measured them and if retention is on. So the sizes in
//! the manifests are compared as well. Each manifest costs a request, so a series is sampled at doubling distances, and
//! then bisected to the last snapshot before a loss.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    format::manifest::{ExcludedFiles, Manifest},
    ids::{SeriesId, SnapshotId},
    limits,
    path::{OsStr, OsStrExt as _, Path, PathBuf},
    replicated::{SnapshotRecord, TreeSize},
};

use super::{in_time_order, is_same_job};
use crate::{retention::thresholds::has_halved, series::SeriesNote};

/// The most other series that are compared, newest first. Each costs a request.
const OTHER_SERIES_MAX: usize = 16;

/// The size and the sources of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotContents {
    /// The number of files.
    pub files: u64,
    /// Their total length.
    pub bytes: u64,
    /// The source paths.
    pub sources: Vec<PathBuf>,
    /// The files that changes of the policy have taken out of its series so far.
    pub excluded: ExcludedFiles,
    /// Whether its sources are known to be those of the policy.
    pub is_of_policy: bool,
}

impl SnapshotContents {
    /// The contents according to a manifest.
    pub fn of(manifest: &Manifest) -> Self {
        let sources = manifest.paths.iter().map(|path| Path::new(OsStr::from_bytes(&path.0)).to_path_buf());
        Self {
            files: manifest.stats.files,
            bytes: manifest.stats.bytes_source,
            sources: sources.collect(),
            excluded: manifest.excluded_files,
            is_of_policy: SeriesNote::of(manifest).is_some_and(|note| note.is_of_policy),
        }
    }

    /// Whether `later` is blank, or has less than half of the files or bytes that were not `excluded` in between.
    fn shrinks_to(&self, later: &Self, excluded: ExcludedFiles) -> bool {
        let is_blank = self.files > 0 && later.files == 0;
        let rest = self.size().minus(TreeSize { chunks: excluded.files, bytes: excluded.bytes });
        is_blank || has_halved(rest, later.size())
    }

    /// A manifest does not count chunks, so its files stand in for them.
    fn size(&self) -> TreeSize {
        TreeSize { chunks: self.files, bytes: self.bytes }
    }

    fn covers(&self, source: &Path) -> bool {
        self.sources.iter().any(|own| source.starts_with(own))
    }
}

/// The search for one chosen snapshot. Its owner records the manifests that it asks for, until it asks for none.
#[derive(Debug)]
pub struct ShrinkageSearch<'a> {
    /// The chosen snapshot and the earlier ones of its series, newest first. A position in it is called an age.
    series: Vec<&'a SnapshotRecord>,
    /// The last earlier snapshot of each other series of its job, unless an admin has confirmed a loss after it.
    last_of_other_series: Vec<&'a SnapshotRecord>,
    /// The series that have a snapshot after the first one of the chosen series.
    continued_series: BTreeSet<SeriesId>,
    /// `None` stands for a manifest that cannot be read.
    contents_by_id: BTreeMap<SnapshotId, Option<SnapshotContents>>,
}

impl<'a> ShrinkageSearch<'a> {
    /// Starts a search among `snapshots`, which are oldest first. It finds nothing unless `chosen` is a complete one.
    pub fn new(snapshots: impl IntoIterator<Item = &'a SnapshotRecord>, chosen: &SnapshotRecord) -> Self {
        let complete = in_time_order(snapshots).into_iter().rev().filter(|snapshot| snapshot.commit.complete);
        // Another job may back up the same paths with other exclusions, and does not take this one's place.
        let complete: Vec<_> = complete.filter(|snapshot| is_same_job(snapshot, chosen)).collect();
        let earlier: Vec<_> = complete.iter().copied().skip_while(|snapshot| snapshot.id != chosen.id).collect();
        let series = earlier.iter().copied().filter(|snapshot| snapshot.commit.series == chosen.commit.series);
        let series: Vec<_> = series.collect();

        // The series that have a snapshot after the first one of the chosen series are still in use.
        let first = series.last().map_or(chosen.id, |first| first.id);
        let since_first = complete.iter().take_while(|snapshot| snapshot.id != first);
        let continued = since_first.map(|snapshot| snapshot.commit.series).collect();

        // The last snapshot of each other series, unless an admin has confirmed the loss in the snapshot after it.
        let mut seen = BTreeSet::from([chosen.commit.series]);
        let mut others = Vec::new();
        for (successor, snapshot) in earlier.iter().zip(earlier.iter().skip(1)) {
            let is_last_of_series = seen.insert(snapshot.commit.series);
            if is_last_of_series && !successor.is_loss_confirmed() {
                others.push(*snapshot);
            }
        }
        others.truncate(OTHER_SERIES_MAX);
        Self { series, last_of_other_series: others, continued_series: continued, contents_by_id: BTreeMap::new() }
    }

    /// The snapshots whose manifests are needed next.
    pub fn manifests_to_read(&self) -> Vec<&'a SnapshotRecord> {
        if self.series.len() + self.last_of_other_series.len() < 2 {
            return Vec::new();
        }
        let oldest = self.series.len() - 1;
        let doubling = std::iter::successors(Some(1_usize), |age| age.checked_mul(2));
        let mut ages: BTreeSet<usize> = doubling.take_while(|age| *age < oldest).chain([0, oldest]).collect();
        ages.extend(self.held_ages());
        ages.extend(self.ages_before_shrinking());
        for age in self.much_larger_ages() {
            let newer = (0..age).rfind(|newer| self.contents_by_id.contains_key(&self.series[*newer].id)).unwrap_or(0);
            ages.insert(newer.midpoint(age));
            ages.extend(age.saturating_sub(limits::SUDDEN_BACKUPS)..age);
        }
        let wanted = ages.into_iter().map(|age| self.series[age]).chain(self.last_of_other_series.iter().copied());
        wanted.filter(|snapshot| !self.contents_by_id.contains_key(&snapshot.id)).collect()
    }

    /// Records the contents of a snapshot, or that they cannot be read.
    pub fn record(&mut self, snapshot: SnapshotId, contents: Option<SnapshotContents>) {
        self.contents_by_id.insert(snapshot, contents);
    }

    /// The contents that were recorded for a snapshot.
    pub fn contents(&self, snapshot: &SnapshotRecord) -> Option<&SnapshotContents> {
        self.contents_by_id.get(&snapshot.id)?.as_ref()
    }

    /// The snapshots with data that the chosen one lacks: those of its own series first, and the newest first.
    pub fn finish(&self) -> Vec<&'a SnapshotRecord> {
        let ages: BTreeSet<usize> = self.ages_before_shrinking().chain(self.held_ages()).collect();
        let replaced =
            self.last_of_other_series.iter().copied().filter(|other| self.is_replaced(other)).take(limits::HOLDS_MAX);
        ages.into_iter().map(|age| self.series[age]).chain(replaced).collect()
    }

    /// Whether this is the last good snapshot of the chosen series before some that look attacked.
    pub fn precedes_attack(&self, earlier: &SnapshotRecord) -> bool {
        let is_attacked_next = self.series.windows(2).any(|pair| pair[1].id == earlier.id && pair[0].looks_attacked());
        is_attacked_next && !earlier.looks_attacked()
    }

    /// Whether the chosen snapshot takes the place of the last one of another series, and is much smaller.
    fn is_replaced(&self, other: &SnapshotRecord) -> bool {
        let chosen = self.series.first().and_then(|chosen| self.contents(chosen));
        let Some((before, after)) = self.contents(other).zip(chosen) else { return false };
        let covers_all = before.sources.iter().all(|source| after.covers(source));
        let covers_some = before.sources.iter().any(|source| after.covers(source));
        // A missing source can start a new series. The smaller backup is deliberate if the old one goes on, or if its
        // sources are the policy's, because only an edit changes those.
        let is_deliberate = after.is_of_policy || self.continued_series.contains(&other.commit.series);
        (covers_all || (covers_some && !is_deliberate)) && before.shrinks_to(after, after.excluded)
    }

    /// The ages of the last snapshots before sudden losses. The last good one stands in for one that looks attacked,
    /// unless that is held.
    fn ages_before_shrinking(&self) -> impl Iterator<Item = usize> {
        let last_good = |age: usize| {
            let can_be_named = |age: &usize| self.series[*age].is_held() || !self.series[*age].looks_attacked();
            (age..self.series.len()).find(can_be_named).unwrap_or(age)
        };
        self.much_larger_ages().filter(|age| self.has_unconfirmed_loss_after(*age)).map(last_good)
    }

    /// The ages of the snapshots that are held, or that were held when the chosen one was made.
    fn held_ages(&self) -> impl Iterator<Item = usize> {
        // The hold has ended if the files were restored later, but the chosen snapshot is no better for that.
        let is_attacked = self.series.first().is_some_and(|chosen| chosen.looks_attacked());
        let has_hold = self.series.iter().skip(1).any(|snapshot| snapshot.is_held());
        let last_good = if is_attacked && !has_hold {
            self.series.iter().position(|snapshot| !snapshot.looks_attacked())
        } else {
            None
        };
        (1..self.series.len()).filter(move |age| self.series[*age].is_held() || Some(*age) == last_good)
    }

    /// The ages at which the series may have lost data: that of the newest snapshot that is much larger than the chosen
    /// one, then that of the newest that is much larger than this one, and so on.
    fn much_larger_ages(&self) -> impl Iterator<Item = usize> {
        let next = |newer: &usize| (newer + 1..self.series.len()).find(|age| self.has_shrunk(*age, *newer));
        std::iter::successors(Some(0), next).skip(1).take(limits::HOLDS_MAX)
    }

    fn has_shrunk(&self, from: usize, to: usize) -> bool {
        let both = self.contents(self.series[from]).zip(self.contents(self.series[to]));
        both.is_some_and(|(before, after)| before.shrinks_to(after, after.excluded.since(before.excluded)))
    }

    /// Whether the series shrank within `SUDDEN_BACKUPS` readable snapshots after the one at this age, and no admin has
    /// confirmed that loss.
    fn has_unconfirmed_loss_after(&self, age: usize) -> bool {
        let readable = (0..age).rev().filter(|newer| self.contents(self.series[*newer]).is_some());
        let cause = readable.take(limits::SUDDEN_BACKUPS).find(|newer| self.has_shrunk(age, *newer));
        cause.is_some_and(|cause| !self.series[cause].is_loss_confirmed())
    }
}
