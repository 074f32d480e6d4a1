//! Samples of the messages about the history of runs and running restores.

use protocol::{
    codec,
    ids::{ClientId, LeaseId, OrderId, SnapshotId},
    job::JobId,
    record::{Order, Selector, Task},
    replicated::{Cause, ClientReport, Run, RunKey, RunRecord},
    time::UnixMillis,
    wire::{self, Reply, Request},
};

const CLIENT: ClientId = ClientId([0x31; 16]);

fn record() -> RunRecord {
    RunRecord {
        key: RunKey { job: Some(JobId([0x61; 4])), started: UnixMillis(1) },
        count: 2,
        run: Run { at: UnixMillis(3), failed: Some(Cause::SOURCE_MISSING), files: 5, problems: 6, missed: 7 },
        lease: Some(LeaseId { incarnation: 8, index: 9 }),
        duration_ms: Some(10),
        bytes: Some(11),
        bytes_stored: Some(12),
    }
}

fn restore() -> wire::RunningRestore {
    wire::RunningRestore { started: UnixMillis(1), files: 2, bytes: 3, bytes_expected: Some(4), bytes_per_sec: Some(5) }
}

pub fn calls() -> Vec<(Request, Reply)> {
    let listed = wire::ListedRun { number: Some(13), snapshot: Some(SnapshotId([0x51; 32])), record: record() };
    let history = wire::RunHistory { runs: vec![listed], more: Default::default() };
    vec![
        (wire::ListRuns { client: CLIENT }.into(), Reply::Runs(history)),
        (wire::ReportRestores { restores: vec![(CLIENT, Some(restore()))] }.into(), Reply::RestoresReported(())),
    ]
}

/// Types that travel inside others.
pub fn others() -> Vec<(&'static str, Vec<u8>)> {
    let id = OrderId([0x71; 16]);
    let report = ClientReport { runs: vec![record()], running_orders: vec![id], ..Default::default() };
    let health = wire::Health { backup_rate: Some(6), restoring: Some(restore()), ..Default::default() };
    let given = UnixMillis(1);
    let order = Order {
        id,
        to: Selector::Cluster,
        task: Task::Diagnose,
        given,
        expires: given,
        source: None,
        job: None,
        run: None,
        more: Default::default(),
    };
    vec![
        ("runs and running orders in a report", codec::encode(&report.extensions())),
        ("rate and restore in health", codec::encode(&health.extensions())),
        ("run in an order to diagnose", codec::encode(&Order { run: Some(record().key), ..order }.extensions())),
    ]
}
