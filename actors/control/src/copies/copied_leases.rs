//! The leases whose objects an earlier round has copied, so that the copy must have lost any that it lacks.

use std::collections::BTreeSet;

use protocol::{
    ids::{LeaseId, RepositoryId},
    limits,
    replicated::CopyRound,
};

use crate::Ledger;

/// The time after which a lease has certainly stopped uploading: its lifetime, and that of its last tickets.
const UPLOADS_END_SECS: u64 = limits::LEASE_SECS_MAX + limits::PUT_TICKET_SECS;

/// A set of such leases.
#[derive(Debug, Default)]
pub struct CopiedLeases {
    committed: BTreeSet<LeaseId>,
    /// Stands in for the dropped records. Every client's lease up to this one had ended before the round.
    through: Option<LeaseId>,
}

impl CopiedLeases {
    /// The leases that a round has covered. One that had to omit objects vouches for none.
    pub fn of(ledger: &Ledger, repository: &RepositoryId, round: Option<CopyRound>) -> Self {
        let mut copied = Self::default();
        let Some(round) = round.filter(|round| round.damaged == 0) else { return copied };
        for client in ledger.enrollments().map(|enrollment| &enrollment.client) {
            let covered = ledger.history_in(client, repository).filter(|snapshot| snapshot.at < round.began);
            copied.committed.extend(covered.map(|snapshot| snapshot.commit.lease));
            let floor = ledger.floor(client, repository);
            let ended = floor.filter(|floor| floor.at.plus_secs(UPLOADS_END_SECS) < round.began);
            copied.through = copied.through.max(ended.map(|floor| floor.lease));
        }
        copied
    }

    /// Whether the round has copied the objects of this lease. A publisher's claim may last for any time.
    pub fn contains(&self, lease: LeaseId) -> bool {
        self.committed.contains(&lease) || !lease.is_claim() && Some(lease) <= self.through
    }
}
