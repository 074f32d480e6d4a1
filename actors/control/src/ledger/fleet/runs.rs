//! The history of each client's backups, in codes and counts. Cluster version 10.
//!
//! Invariant: a report can repeat a run any number of times, and the history has it once. Like the failed days, the
//! history is in no backup of the ledger.

use protocol::{
    ids::ClientId,
    limits,
    replicated::{ClientReport, RunRecord, cluster_version},
    time::UnixMillis,
    wire::ListedRun,
};
use serde::{Deserialize, Serialize};

use crate::{
    ledger::Ledger,
    run_history::{self, RECENT_RUNS, is_failure},
};

/// The age at which a good run is dropped, unless it is among the recent ones. A daily backup thus takes little memory.
const GOOD_RUN_SECS: u64 = 31 * 24 * 3600;

/// The history of one client.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::ledger) struct StoredRuns {
    last_number: u64,
    last_change: u64,
    /// In the order of their last changes.
    entries: Vec<StoredRun>,
}

/// An entry of a client's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredRun {
    /// Its number, from 1.
    pub number: u64,
    /// The position of its last change among all changes of the history, from 1.
    pub change_number: u64,
    /// The cluster time of that change.
    pub changed_at: UnixMillis,
    /// The run.
    pub record: RunRecord,
}

impl StoredRuns {
    /// Adds a run to the history. An entry with the same key stands for repeats of one run: it is replaced, and keeps
    /// its number, only if the new record counts more repeats.
    fn add_or_merge(&mut self, record: RunRecord, at: UnixMillis) {
        let number = match self.entries.iter().position(|entry| entry.record.key == record.key) {
            Some(index) if self.entries[index].record.count >= record.count => return,
            Some(index) => self.entries.remove(index).number,
            None => {
                self.last_number += 1;
                self.last_number
            }
        };
        self.last_change += 1;
        self.entries.push(StoredRun { number, change_number: self.last_change, changed_at: at, record });
    }

    /// Drops the oldest entries. Besides the failures, it keeps as many runs as were good in the last 31 days, but at
    /// least `RECENT_RUNS` and at most `GOOD_RUNS_MAX`.
    fn trim(&mut self, now: UnixMillis) {
        let is_young_and_good =
            |entry: &&StoredRun| !is_failure(&entry.record) && now < entry.changed_at.plus_secs(GOOD_RUN_SECS);
        let good_max = self.entries.iter().filter(is_young_and_good).count().clamp(RECENT_RUNS, limits::GOOD_RUNS_MAX);
        run_history::trim(&mut self.entries, |entry| &entry.record, good_max);
    }
}

impl Ledger {
    /// Keeps the runs in a report. It must be called before the report replaces the previous one.
    pub(super) fn store_runs(&mut self, client: &ClientId, report: &ClientReport) {
        if self.cluster_version() < cluster_version::RUNS {
            return;
        }
        let mut records = report.runs.clone();
        if records.is_empty() {
            records.extend(self.run_of_older_release(client, report));
        }

        let now = self.cluster_time();
        if let Ok(client_state) = self.enrolled_client_mut(client) {
            for record in records {
                client_state.run_history.add_or_merge(record, now);
            }
            client_state.run_history.trim(now);
        }
    }

    /// The new run in the report of a program that reports only its last one.
    fn run_of_older_release(&self, client: &ClientId, report: &ClientReport) -> Option<RunRecord> {
        let previous = self.last_report(client);
        let run = report.backup?;
        if previous.is_some_and(|previous| previous.report.backup == Some(run)) {
            return None;
        }

        // The run has made the newest snapshot if it saved files, and the snapshot is new since the previous report.
        let known_snapshot = previous.and_then(|previous| previous.newest_at_backup);
        let snapshot = self.newest_of_main(client).filter(|newest| run.files > 0 && Some(newest.id) != known_snapshot);
        let record = RunRecord { lease: snapshot.map(|snapshot| snapshot.commit.lease), ..RunRecord::new(None, run) };

        let last_of_main = self.stored_runs(client).iter().rfind(|entry| entry.record.key.job.is_none());
        let merged = last_of_main.and_then(|last| run_history::merge_repeated_failure(&last.record, &record));
        Some(merged.unwrap_or(record))
    }

    /// The entries of a client's history, in the order of their last changes.
    pub fn stored_runs(&self, client: &ClientId) -> &[StoredRun] {
        self.clients.get(client).map(|client_state| client_state.run_history.entries.as_slice()).unwrap_or_default()
    }

    /// A client's recent backups, newest first. Forgotten snapshots count, so that retention does not make gaps.
    pub fn list_runs(&self, client: &ClientId) -> Vec<ListedRun> {
        run_history::list(
            self.stored_runs(client).iter().map(|entry| (entry.number, entry.record)),
            self.history(client),
        )
    }
}
