//! The holds for a source or disk that later snapshots lack, which only the client can see.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use protocol::{ids::LeaseId, limits, replicated::Coverage};

use super::{
    ClientHolds, KeepReason,
    measured::{MeasuredSnapshot, with_expected_sizes},
    thresholds::TINY_SIZE,
};

/// A part of the sources that a snapshot either has or lacks, by the digest of its path.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SourceDisk {
    Mount(u64),
    Directory(u64),
}

impl SourceDisk {
    fn named_by(coverage: &Coverage) -> impl Iterator<Item = Self> {
        mounts(coverage).map(Self::Mount).chain(coverage.emptied.iter().copied().map(Self::Directory))
    }
}

/// Disks that come and go together, such as the datasets of one pool. They count as one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DiskGroup {
    /// A snapshot names the mounts that it has, but the directories that it has found empty.
    is_mount: bool,
    /// Whether the last snapshot of the series has the disks.
    is_there_now: bool,
    /// The positions in the series of the judged snapshots that name the disks.
    named_by: BTreeSet<usize>,
}

impl DiskGroup {
    fn all_of(series: &[MeasuredSnapshot<'_>]) -> BTreeSet<Self> {
        let Some(last) = series.last() else { return BTreeSet::new() };
        let named_now: BTreeSet<SourceDisk> = SourceDisk::named_by(&last.extent.coverage).collect();
        let mut groups = BTreeSet::new();
        for (disk, named_by) in named_disks(series) {
            let is_mount = matches!(disk, SourceDisk::Mount(_));
            groups.insert(Self { is_mount, is_there_now: named_now.contains(&disk) == is_mount, named_by });
        }
        groups
    }

    /// Whether the snapshot at this position has the disks.
    fn is_in(&self, index: usize) -> bool {
        self.named_by.contains(&index) == self.is_mount
    }
}

/// Each disk with the positions of the judged snapshots that name it. Mounts that were excluded on purpose, by new
/// defaults or by the policy, are left out, and so are those whose files have moved.
fn named_disks(series: &[MeasuredSnapshot<'_>]) -> BTreeMap<SourceDisk, BTreeSet<usize>> {
    let mut named = BTreeMap::<SourceDisk, BTreeSet<usize>>::new();
    for (index, snapshot) in series.iter().enumerate().filter(|(_, snapshot)| snapshot.is_judged) {
        for disk in SourceDisk::named_by(&snapshot.extent.coverage) {
            named.entry(disk).or_default().insert(index);
        }
    }

    for pair in series.windows(2).filter(|pair| pair[1].adopts_new_defaults) {
        for excluded in lost_mounts(&pair[0], &pair[1]) {
            named.remove(&SourceDisk::Mount(excluded));
        }
    }
    for (index, snapshot) in series.iter().enumerate() {
        let mut explained = excluded_mounts(snapshot).to_vec();
        if let Some(before) = series[..index].last().filter(|before| has_moved_disk(before, snapshot)) {
            explained.extend(lost_mounts(before, snapshot));
        }
        for mount in explained.into_iter().map(SourceDisk::Mount) {
            let has_stayed_away = named.get(&mount).is_some_and(|named_by| named_by.last() < Some(&index));
            if has_stayed_away {
                named.remove(&mount);
            }
        }
    }
    named
}

fn mounts(coverage: &Coverage) -> impl Iterator<Item = u64> {
    coverage.mounted.iter().copied().filter(|digest| *digest != Coverage::CORRECTED_DEFAULTS)
}

/// The mount points of `before` that `after` lacks, except for those that its policy excludes.
fn lost_mounts(before: &MeasuredSnapshot<'_>, after: &MeasuredSnapshot<'_>) -> impl Iterator<Item = u64> {
    let is_lost =
        |digest: &u64| !after.extent.coverage.mounted.contains(digest) && !excluded_mounts(after).contains(digest);
    mounts(&before.extent.coverage).filter(is_lost)
}

fn excluded_mounts<'a>(snapshot: &'a MeasuredSnapshot<'_>) -> &'a [u64] {
    snapshot.excluded.as_ref().map_or(&[], |excluded| &excluded.mounts)
}

/// Whether `after` lacks a disk of `before`, or has found one of its sources newly empty.
pub(super) fn has_lost_disk(before: &MeasuredSnapshot<'_>, after: &MeasuredSnapshot<'_>) -> bool {
    let is_explained = after.adopts_new_defaults || has_moved_disk(before, after);
    let has_lost_mount = !is_explained && lost_mounts(before, after).next().is_some();
    let emptied_before = &before.extent.coverage.emptied;
    has_lost_mount || after.extent.coverage.emptied.iter().any(|digest| !emptied_before.contains(digest))
}

/// If the snapshot after the one at `index` has lost a disk, returns the size in bytes at which a later snapshot has
/// half of that loss back. Returns `None` if no disk was lost, or only a tiny amount of data.
pub(super) fn bytes_with_disk_back(series: &[MeasuredSnapshot<'_>], index: usize) -> Option<u64> {
    let before = &series[index];
    let (after, expected) = with_expected_sizes(series, index).next()?;
    let bytes_left = after.extent.size.bytes;
    (has_lost_disk(before, after) && expected.bytes.saturating_sub(bytes_left) >= TINY_SIZE.bytes)
        .then(|| expected.bytes.midpoint(bytes_left))
}

/// Whether a mount point is gone although the snapshot has all data of its predecessor, as when the files of a disk have
/// moved to the parent disk. The smallest files are stored in tree nodes, so the number of chunks must not fall either.
pub(super) fn has_moved_disk(before: &MeasuredSnapshot<'_>, after: &MeasuredSnapshot<'_>) -> bool {
    let has_all_data = after.loss().is_some_and(|loss| loss.base == before.sequence() && loss.size.chunks == 0);
    let size_before = before.extent.size;
    has_all_data
        && size_before.bytes >= TINY_SIZE.bytes
        && after.extent.size.chunks >= size_before.chunks
        && after.extent.coverage.emptied.iter().all(|digest| before.extent.coverage.emptied.contains(digest))
        && lost_mounts(before, after).next().is_some()
}

impl ClientHolds {
    /// A disk that returns may be a blank replacement, so its hold lasts until half of the lost size is back too.
    pub(super) fn add_replaced_disks(&mut self, series: &[MeasuredSnapshot<'_>], released_through: Option<LeaseId>) {
        let mut held = Vec::new();
        for (index, before) in series.iter().enumerate().filter(|(_, snapshot)| snapshot.is_judged) {
            let Some(bytes) = bytes_with_disk_back(series, index) else { continue };
            // The restored files may never be as large as encrypted ones.
            let is_restored = |later: &MeasuredSnapshot<'_>| {
                later.returns_to().is_some_and(|restored| restored <= before.sequence())
                    || (before.looks_attacked && !later.was_attacked)
            };
            let back =
                series[index + 2..].iter().filter(|later| later.extent.size.bytes >= bytes || is_restored(later));
            let is_released = Some(series[index + 1].record.commit.lease) <= released_through;
            if !is_released && self.needs_hold(before, back) {
                held.push((before.record.id, KeepReason::BeforeMissingSource));
            }
        }
        self.held.extend(held.into_iter().take(limits::HOLDS_MAX));
    }

    /// Holds the last snapshot with each disk that is missing now, and lists the snapshots with each disk that a later
    /// snapshot lacks.
    ///
    /// Beyond the limit, disks that are missing now come first, and then those that the most snapshots have.
    pub(super) fn add_lost_disks(&mut self, series: &[MeasuredSnapshot<'_>], released_through: Option<LeaseId>) {
        let judged: Vec<usize> = (0..series.len()).filter(|index| series[*index].is_judged).collect();
        let mut lost = BTreeSet::new();
        for group in DiskGroup::all_of(series) {
            let having: Vec<usize> = judged.iter().copied().filter(|index| group.is_in(*index)).collect();
            let Some(&last) = having.last() else { continue };
            let was_never_lost = judged.ends_with(&having);
            if was_never_lost {
                continue;
            }

            let is_back = group.is_there_now || judged.last() == Some(&last);
            if is_back || Some(series[last + 1].record.commit.lease) > released_through {
                lost.insert((is_back, Reverse(having.len()), last, having));
            }
            if lost.len() > limits::HOLDS_MAX {
                lost.pop_last();
            }
        }

        for (is_back, _, last, having) in lost {
            if !is_back {
                self.held.insert(series[last].record.id, KeepReason::BeforeMissingSource);
            }
            self.snapshots_by_lost_disk.push(having.into_iter().map(|index| series[index].record.id).collect());
        }
    }
}
