//! Finds the newest snapshot that a client could restore, from its chains and their attestation results.

use std::cell::LazyCell;

use protocol::{
    ids::{ClientId, RepositoryId, SeriesId},
    replicated::SnapshotRecord,
    time::UnixMillis,
};

use crate::ledger::{ClientState, Ledger};

/// A summary of the snapshots that a client could restore.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RestorableSummary {
    /// The corrected time of the newest complete snapshot with no known missing chunks. An import counts with its
    /// original time.
    pub newest: Option<UnixMillis>,
    /// The same without imports.
    pub newest_backup: Option<UnixMillis>,
    /// Whether attestation has found all chunks of that snapshot.
    pub is_attested: bool,
    /// The number of snapshots with missing chunks.
    pub incomplete_count: u64,
    /// Whether a snapshot later than `newest` has missing chunks.
    pub has_newer_incomplete: bool,
}

impl Ledger {
    /// Summarizes the snapshots that a client could restore.
    pub fn restorable_summary(&self, client: &ClientId) -> RestorableSummary {
        self.restorable_summary_by(client, |_| true)
    }

    /// Summarizes the series that `is_selected` accepts. `incomplete_count` still counts the snapshots of all series.
    pub fn restorable_summary_by(
        &self,
        client: &ClientId,
        is_selected: impl Fn(&SeriesId) -> bool,
    ) -> RestorableSummary {
        let mut summary = RestorableSummary::default();
        let mut newest_incomplete = None;
        let Some(client_state) = self.clients.get(client) else { return summary };
        for (repository, chain) in &client_state.chains {
            let incomplete = self.incomplete_in(client_state, repository);
            summary.incomplete_count += incomplete.len() as u64;
            let last_backups = LazyCell::new(|| chain.last_backup_times());

            let finished = chain.visible_snapshots().rev().filter(|snapshot| snapshot.commit.complete);
            for snapshot in finished.filter(|snapshot| is_selected(&snapshot.commit.series)) {
                let taken_at = Some(self.corrected_time(snapshot.at).min(snapshot.taken_at()));
                if incomplete.iter().any(|incomplete| incomplete.snapshot == snapshot.id) {
                    newest_incomplete = newest_incomplete.max(taken_at);
                    continue;
                }

                if taken_at > summary.newest {
                    summary.newest = taken_at;
                    summary.is_attested = self.is_attested(client_state, repository, snapshot);
                }
                // Whatever was committed before the newest backup was also taken before it.
                if snapshot.original_time().is_none() {
                    summary.newest_backup = summary.newest_backup.max(taken_at);
                    break;
                }
                // A rewritten snapshot stands for its forgotten original, but cannot claim a later time than any
                // backup.
                let backup_at = last_backups.get(&snapshot.commit.series).map(|at| self.corrected_time(*at));
                summary.newest_backup = summary.newest_backup.max(taken_at.min(backup_at));
            }
        }
        RestorableSummary { has_newer_incomplete: newest_incomplete > summary.newest, ..summary }
    }

    /// Whether an attestation result that is still valid covers this snapshot.
    fn is_attested(&self, client_state: &ClientState, repository: &RepositoryId, snapshot: &SnapshotRecord) -> bool {
        let Some(attest) = client_state.attestation.result(repository) else { return false };
        let is_valid = match self.dedup_state(repository, &client_state.enrollment.domain) {
            Some(dedup) => dedup.oldest_valid_epoch().is_some_and(|oldest| attest.epoch >= oldest),
            None => true,
        };
        is_valid && attest.through >= snapshot.commit.sequence
    }
}
