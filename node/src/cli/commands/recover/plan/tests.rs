//! Tests of the snapshots that keep a recovery from succeeding.

use protocol::{
    ids::{RepositoryId, SeriesId},
    time::UnixMillis,
};

use super::*;
use crate::cli::commands::testing::{id, snapshot};

fn in_series(number: u8, series: u8) -> SnapshotRecord {
    let mut record = snapshot(number);
    record.commit.series = SeriesId([series; 16]);
    record
}

/// The number of warnings if no manifest can be read, or None if the plan fails.
fn warnings(newest_first: &[SnapshotRecord], kinds: &[RepoErrorKind]) -> Option<usize> {
    let manifests = kinds.iter().map(|kind| Err(RepoError::new(*kind, "it cannot be read"))).collect();
    let mut plan = RecoveryPlan::default();
    plan.keep_readable(newest_first, manifests).ok()?;
    Some(plan.unreadable.len())
}

#[test]
fn the_newest_unreadable_snapshot_of_each_series_is_reported_and_an_outage_fails_the_plan() {
    use RepoErrorKind::{Corrupt, Retry};
    let mut records = [in_series(3, 1), in_series(2, 2), in_series(1, 1)];
    assert_eq!(warnings(&records, &[Corrupt, Corrupt, Corrupt]), Some(2));
    assert_eq!(warnings(&records, &[Corrupt, Retry, Corrupt]), None);
    assert_eq!(warnings(&records, &[Corrupt, Corrupt, Retry]), None);

    // A former storage may be gone for good.
    records[1].repository = RepositoryId([2; 16]);
    assert_eq!(warnings(&records, &[Corrupt, Retry, Corrupt]), Some(2));
}

#[test]
fn a_continued_recovery_uses_no_later_snapshot_and_reports_each_that_was_forgotten() {
    let recovery = UnfinishedRecovery {
        started: UnixMillis(0),
        candidates: vec![id(5), id(4), id(3), id(2), id(1)],
        used: vec![id(5), id(4), id(3)],
    };
    let mut plan = RecoveryPlan::default();
    let mut records = vec![snapshot(6), snapshot(4), snapshot(1)];
    plan.limit_to(&recovery, &mut records).unwrap();
    assert_eq!(records, [snapshot(4), snapshot(1)]);
    assert_eq!((plan.notes.len(), plan.unreadable.len()), (1, 2));
    assert!(plan.limit_to(&recovery, &mut vec![snapshot(6)]).is_err());
}

#[test]
fn a_layer_supersedes_only_the_snapshots_that_are_older() {
    let plan = RecoveryPlan { records: [4, 3, 2, 1].map(snapshot).into(), ..RecoveryPlan::default() };
    let layer =
        RecoveryLayer { record: snapshot(3), region: Arc::new(PathRegion::of([PathBuf::from("/")])), job: None };
    let older: Vec<SnapshotId> = plan.older_than(&layer).map(|record| record.id).collect();
    assert_eq!(older, [id(2), id(1)]);
    assert_eq!([id(1), id(5)].map(|snapshot| plan.can_read(&snapshot)), [true, false]);
}
