//! Detects the cautions of a snapshot that has been selected, whatever the address and the reader were.

use std::collections::BTreeMap;

use control::snapshots::{Moment, SnapshotCaution, SnapshotFilter, UnreadableReason};
use protocol::{path::Path, replicated::SnapshotRecord};

use super::{SelectionScope, guest::guest_names, losses};
use crate::SnapshotReader;

/// The cautions that hold for every snapshot of a reader.
pub(super) fn of_reader(reader: &dyn SnapshotReader) -> Vec<SnapshotCaution> {
    let mut cautions = Vec::new();
    if reader.is_own_files_only() {
        cautions.push(SnapshotCaution::OwnFilesOnly);
    }
    if reader.is_stopped_share() {
        cautions.push(SnapshotCaution::ShareStopped);
    }
    if reader.is_isolated() {
        cautions.push(SnapshotCaution::NoQuorum);
    }
    cautions
}

/// The cautions for reading `path`, or everything, from a snapshot.
pub(super) async fn of_snapshot(
    reader: &mut dyn SnapshotReader,
    scope: &SelectionScope<'_>,
    snapshot: &SnapshotRecord,
    path: Option<&Path>,
) -> Vec<SnapshotCaution> {
    // A storage or a copy still has the commit of a purged snapshot, and lets its id select it.
    let is_purged = scope.snapshots.iter().chain(&reader.uncommitted()).all(|listed| listed.id != snapshot.id);
    let is_of_clone = reader.has_clone() && !reader.is_own_snapshot(snapshot);

    let mut cautions = of_reader(reader);
    if !snapshot.commit.complete {
        cautions.push(SnapshotCaution::Partial(snapshot.id));
    }
    if is_purged {
        cautions.push(SnapshotCaution::Purged(snapshot.id));
    }
    if is_of_clone {
        cautions.push(SnapshotCaution::OfClone(snapshot.id));
    }
    cautions.extend(Box::pin(losses::find_cautions(reader, scope, snapshot, path)).await);
    cautions.extend(doubtful_disks(reader, scope.snapshots, snapshot, path.unwrap_or(Path::new("/"))).await);
    cautions
}

/// One caution for each obstacle that hides snapshots newer than `selected`. If that is `None`, all count as newer.
pub(super) fn of_unlisted(
    reader: &dyn SnapshotReader,
    scope: &SelectionScope<'_>,
    filter: &SnapshotFilter,
    selected: Option<&SnapshotRecord>,
    has_path: bool,
) -> Vec<SnapshotCaution> {
    let is_shared = reader.has_clone();
    let mut counts: BTreeMap<UnreadableReason, u64> = BTreeMap::new();
    for unlisted in reader.unlisted() {
        let is_of_clone = is_shared && unlisted.record.as_ref().is_some_and(|record| !reader.is_own_snapshot(record));
        let is_newer =
            selected.is_none_or(|selected| unlisted.may_supersede(selected, scope.snapshots, filter, has_path));
        if is_newer && !is_of_clone {
            *counts.entry(unlisted.obstacle).or_default() += 1;
        }
    }
    let is_before_returned =
        selected.is_some_and(|selected| selected.more.get(SnapshotRecord::BEFORE_RETURNED).is_some());
    if is_before_returned && filter.moment() == Moment::Now {
        counts.insert(UnreadableReason::Returned, 1);
    }
    counts.into_iter().map(|(obstacle, count)| SnapshotCaution::NewerUnreadable { count, obstacle }).collect()
}

/// The doubts that later backups have raised about the disks of guests at `path` in a snapshot.
#[env::boxed]
async fn doubtful_disks(
    reader: &mut dyn SnapshotReader,
    records: &[SnapshotRecord],
    snapshot: &SnapshotRecord,
    path: &Path,
) -> Vec<SnapshotCaution> {
    let is_later_backup = |record: &&SnapshotRecord| {
        (record.client, record.commit.series) == (snapshot.client, snapshot.commit.series)
            && record.commit.complete
            && record.taken_at() > snapshot.taken_at()
    };
    let Some(newest) = records.iter().filter(is_later_backup).max_by_key(|record| record.taken_at()) else {
        return Vec::new();
    };
    // The command reports a snapshot that it needs and cannot read.
    let Ok(shown) = reader.show(snapshot).await else { return Vec::new() };
    if guest_names(&shown).is_empty() {
        return Vec::new();
    }
    let doubts = reader.show(newest).await.map(|newest| newest.manifest.disk_doubts).unwrap_or_default();
    let relevant = doubts.into_iter().filter(|doubt| doubt.concerns(shown.manifest.started, path));
    relevant.map(|doubt| SnapshotCaution::DoubtfulDisk(Box::new(doubt))).collect()
}
