//! Finds the snapshot with which another is compared to tell what it has added.

use control::snapshots::in_time_order;
use protocol::replicated::SnapshotRecord;

/// The last complete snapshot of the same sources before `chosen`, if the same keys read it from the same storage.
pub fn predecessor<'a>(snapshots: &'a [SnapshotRecord], chosen: &SnapshotRecord) -> Option<&'a SnapshotRecord> {
    let ordered = in_time_order(snapshots);
    let position = ordered.iter().position(|snapshot| snapshot.id == chosen.id)?;
    let series = |snapshot: &SnapshotRecord| (snapshot.client, snapshot.repository, snapshot.commit.series);
    ordered[..position].iter().copied().rfind(|earlier| earlier.commit.complete && series(earlier) == series(chosen))
}
