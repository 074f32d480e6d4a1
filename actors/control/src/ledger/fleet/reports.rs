//! The ledger's part in reports: the snapshots of a period, and the targets that have the weekly report.
//!
//! Like the deliveries of alerts, they are in no backup of the ledger.

use protocol::{
    ids::{ClientId, Hash},
    job::JobId,
    limits,
    record::Target,
    replicated::SnapshotRecord,
    time::UnixMillis,
};

use crate::ledger::{Ledger, is_complete_backup, snapshots::lease::SnapshotChain};

impl Ledger {
    /// A client's snapshots that were committed at `from` or later, including the forgotten ones.
    pub fn committed_since(&self, client: &ClientId, from: UnixMillis) -> impl Iterator<Item = &SnapshotRecord> {
        let is_recent = move |snapshot: &&SnapshotRecord| self.corrected_time(snapshot.at) >= from;
        self.chains(client).flat_map(move |chain| chain.snapshots.values().rev().take_while(is_recent))
    }

    /// The time of a job's last complete backup before `until`, forgotten or not. Imports do not count.
    pub fn last_backup_before(&self, client: &ClientId, job: Option<JobId>, until: UnixMillis) -> Option<UnixMillis> {
        let of_chain = |chain: &SnapshotChain| {
            let backups = chain.snapshots.values().rev().filter(|snapshot| is_complete_backup(snapshot));
            let of_job = backups.filter(|snapshot| snapshot.commit.series.job() == job);
            of_job.map(|snapshot| self.corrected_time(snapshot.at)).find(|at| *at < until)
        };
        self.chains(client).filter_map(of_chain).max()
    }

    /// The end of the week whose report a target has received last.
    pub fn last_report_week_sent(&self, target: &str) -> Option<UnixMillis> {
        self.fleet.reports_sent.get(&Target::id_of(target)).copied()
    }

    /// Records that a target has received the report of the week that ends at `until`. The deliveries of other weeks
    /// are dropped.
    pub(super) fn record_report_sent(&mut self, target: Hash, until: UnixMillis) {
        let sent = &mut self.fleet.reports_sent;
        sent.retain(|_, week_end| *week_end == until);
        if sent.len() < limits::ALERTS_MAX {
            sent.insert(target, until);
        }
    }
}
