//! Tests of the snapshots that a continued recovery uses.

use protocol::time::UnixMillis;

use super::*;
use crate::cli::commands::testing::{id, snapshot};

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
    assert_eq!(plan.unreadable.len(), 2);
    assert!(plan.limit_to(&recovery, &mut vec![snapshot(6)]).is_err());
}
