//! The rules that a machine's own history of runs and the ledger's have in common, and the list that people see.
//!
//! Invariant: a good run never displaces a failure. A client or a leader can lie here, so no verdict reads the history.

use std::collections::BTreeMap;

use protocol::{
    codec,
    ids::LeaseId,
    limits,
    replicated::{ClientReport, Run, RunRecord, SnapshotRecord},
    wire::ListedRun,
};

use crate::run_outcome::RunOutcome;

/// The runs besides failures that a machine keeps, with the names of the files that they could not read.
pub const RECENT_RUNS: usize = 32;
/// Those of them that each report repeats. A report follows each run, so they only cover a few lost reports.
const REPORTED_RUNS: usize = 8;

/// Whether a run has failed. An interrupted one has not: it is still due.
pub fn is_failure(record: &RunRecord) -> bool {
    matches!(RunOutcome::of(&record.run), RunOutcome::Failed(_))
}

/// Merges two consecutive runs of a job into one record that counts both. Returns `None` unless both have failed for
/// the same cause, and neither has made a snapshot.
pub fn merge_repeated_failure(last: &RunRecord, next: &RunRecord) -> Option<RunRecord> {
    let is_same_cause = next.run.failed.is_some() && last.run.failed == next.run.failed;
    let is_repeated = is_same_cause && last.lease.is_none() && next.lease.is_none();
    is_repeated.then(|| RunRecord { key: last.key, count: last.count.saturating_add(next.count), ..*next })
}

/// Drops the oldest failures beyond their limit, and the oldest other runs beyond `others_max`.
pub fn trim<T>(oldest_first: &mut Vec<T>, record: impl Fn(&T) -> &RunRecord, others_max: usize) {
    let mut failures = oldest_first.iter().filter(|entry| is_failure(record(entry))).count();
    let mut others = oldest_first.len() - failures;
    oldest_first.retain(|entry| {
        let (left, max) = if is_failure(record(entry)) {
            (&mut failures, limits::FAILED_RUNS_MAX)
        } else {
            (&mut others, others_max)
        };
        *left -= 1;
        *left < max
    });
}

/// Adds a machine's recent runs to an otherwise finished report, as far as they fit.
pub fn add_to_report(mut report: ClientReport, mut oldest_first: Vec<RunRecord>) -> ClientReport {
    trim(&mut oldest_first, |record| record, REPORTED_RUNS);
    for skipped in 0..=oldest_first.len() {
        report.runs = oldest_first[skipped..].to_vec();
        if codec::encode(&report).len() <= limits::REPORT_BYTES_MAX {
            break;
        }
    }
    report
}

/// Lists numbered runs together with the backups of which only the snapshot is known, newest first.
pub fn list<'a>(
    numbered: impl IntoIterator<Item = (u64, RunRecord)>,
    snapshots: impl IntoIterator<Item = &'a SnapshotRecord>,
) -> Vec<ListedRun> {
    let backups =
        snapshots.into_iter().filter(|snapshot| snapshot.commit.complete && snapshot.original_time().is_none());
    let mut unclaimed: BTreeMap<LeaseId, &SnapshotRecord> =
        backups.map(|snapshot| (snapshot.commit.lease, snapshot)).collect();

    let mut runs = Vec::new();
    for (number, mut record) in numbered {
        let snapshot = record.lease.and_then(|lease| unclaimed.remove(&lease));
        record.bytes_stored = record.bytes_stored.or(snapshot.map(|snapshot| snapshot.commit.bytes_stored));
        runs.push(ListedRun { number: Some(number), snapshot: snapshot.map(|snapshot| snapshot.id), record });
    }
    for (lease, snapshot) in unclaimed {
        let record = RunRecord::new(snapshot.commit.series.job(), Run { at: snapshot.at, ..Run::default() });
        let record = RunRecord { lease: Some(lease), bytes_stored: Some(snapshot.commit.bytes_stored), ..record };
        runs.push(ListedRun { number: None, snapshot: Some(snapshot.id), record });
    }

    runs.sort_by_key(|listed| (listed.record.run.at, listed.number));
    trim(&mut runs, |listed| &listed.record, limits::GOOD_RUNS_MAX);
    runs.reverse();
    runs
}

/// The outcome of a listed run. A snapshot alone does not tell whether files are missing in it.
pub fn outcome(listed: &ListedRun) -> Option<RunOutcome> {
    listed.number.is_some().then(|| RunOutcome::of(&listed.record.run))
}
