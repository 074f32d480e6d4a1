//! The leases whose objects an earlier round has copied, so that the copy must have lost any that it lacks.
//!
//! A round is one run that transfers objects between the primary and a copy.

use std::collections::BTreeSet;

use protocol::{
    ids::{LeaseId, RepositoryId},
    limits,
    names::ObjectPrefix,
    replicated::{LocationState, SnapshotRecord},
};

use super::{CopyContents, Restorability};
use crate::Ledger;

/// The time after which a lease has certainly stopped uploading: its lifetime, and that of its last tickets.
const UPLOADS_END_SECS: u64 = limits::LEASE_SECS_MAX + limits::PUT_TICKET_SECS;

/// A set of such leases.
#[derive(Debug, Default)]
pub struct CopiedLeases {
    committed: BTreeSet<LeaseId>,
    /// Stands in for the dropped records. Every client's lease up to this one had ended before the round.
    dropped_through: Option<LeaseId>,
}

impl CopiedLeases {
    /// The leases of the snapshots that a copy could restore.
    pub fn of(ledger: &Ledger, repository: &RepositoryId, state: &LocationState) -> Self {
        let mut copied = Self::default();
        let contents = CopyContents::of(state);
        let damage = contents.damage();
        // A round that cannot copy a commit holds back those of the purged snapshots too.
        let lacks_commit = damage.keys().any(|key| matches!(key.prefix, ObjectPrefix::Snapshot(_)));
        let may_have_held_back = lacks_commit || damage.unlisted_objects > 0 || damage.has_unlisted_snapshots;
        if may_have_held_back {
            return copied;
        }
        let Some(round) = state.round else { return copied };

        let is_restorable =
            |snapshot: &&SnapshotRecord| contents.restorability_in(ledger, snapshot) == Restorability::Yes;
        for client in ledger.enrollments().map(|enrollment| &enrollment.client) {
            let covered = ledger.history_in(client, repository).filter(is_restorable);
            copied.committed.extend(covered.map(|snapshot| snapshot.commit.lease));
            let floor = ledger.floor(client, repository);
            let ended = floor.filter(|floor| floor.at.plus_secs(UPLOADS_END_SECS) < round.began);
            copied.dropped_through = copied.dropped_through.max(ended.map(|floor| floor.lease));
        }
        copied
    }

    /// Whether the round has copied the objects of this lease. A publisher's claim may last for any time.
    pub fn contains(&self, lease: LeaseId) -> bool {
        let is_below_floors = !lease.is_claim() && Some(lease) <= self.dropped_through;
        self.committed.contains(&lease) || is_below_floors
    }
}
