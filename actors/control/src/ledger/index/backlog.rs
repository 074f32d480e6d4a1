//! Measures the work that the leader is behind with.

use std::collections::BTreeSet;

use protocol::{
    ids::{ClientId, DomainId, RepositoryId},
    limits,
    replicated::SnapshotRecord,
    time::UnixMillis,
};

use crate::ledger::Ledger;

impl Ledger {
    /// The chains with a commit from before `time` whose index segments are not published yet.
    pub fn unpublished_before(&self, time: UnixMillis) -> BTreeSet<(ClientId, RepositoryId)> {
        let mut chains = BTreeSet::new();
        for ((repository, _), dedup) in &self.dedup_states {
            // The segments are sorted by client, and each client's oldest comes first.
            let mut previous = None;
            for (client, segment) in dedup.unpublished() {
                if previous == Some(client) {
                    continue;
                }
                previous = Some(client);
                let snapshot = self.chain(client, repository).and_then(|chain| chain.committed_under(segment.lease));
                if snapshot.is_some_and(|snapshot| self.corrected_time(snapshot.at) < time) {
                    chains.insert((*client, *repository));
                }
            }
        }
        chains
    }

    /// The chains that are due for attestation, and have an unattested snapshot from before `time`.
    pub fn unattested_before(&self, time: UnixMillis) -> BTreeSet<(ClientId, RepositoryId)> {
        let is_overdue = |(client, repository): &(ClientId, RepositoryId)| {
            let Some(client_state) = self.clients.get(client) else { return false };
            let through = client_state.attestation.attested_through(repository);
            let is_new = |snapshot: &&SnapshotRecord| snapshot.commit.sequence > through;
            let mut unattested = self.history_in(client, repository).take_while(is_new);
            unattested.any(|snapshot| self.corrected_time(snapshot.at) < time && !self.is_forgotten(snapshot))
        };
        self.due_for_attestation(None).filter(is_overdue).collect()
    }

    /// The work that a domain's unfinished prune run has done so far, in full batches.
    pub fn batches_of_unfinished_prune(&self, repository: &RepositoryId, domain: &DomainId) -> u64 {
        let Some(dedup) = self.dedup_state(repository, domain) else { return 0 };
        let state = &dedup.pruning.core;
        let reported = state.last_run.as_ref().map(|(totals, _)| *totals).unwrap_or_default();
        let done = state.totals.since(&reported);
        let by_objects = done.objects / self.prune_batch_max() as u64;
        by_objects.max(done.bytes_copied / limits::PRUNE_COPY_BYTES_MAX)
    }
}
