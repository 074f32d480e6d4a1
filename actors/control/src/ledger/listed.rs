//! Judges single commits of a listing, so that prunes and sweeps need not hold all of it.

use std::cmp::Ordering;

use protocol::{
    ids::{DomainId, LeaseId, RepositoryId},
    names::{ObjectKey, ObjectPrefix},
    replicated::SnapshotRecord,
};

use super::{Ledger, lease::Chain};

impl Chain {
    /// The record of the commit that ended a lease. Leases rise with the sequence numbers, which have gaps.
    pub(super) fn committed_under(&self, lease: LeaseId) -> Option<&SnapshotRecord> {
        let mut low = 0;
        let mut high = *self.snapshots.keys().next_back()?;
        while low <= high {
            let middle = u64::midpoint(low, high);
            let (sequence, snapshot) = self.snapshots.range(middle..).next()?;
            match snapshot.commit.lease.cmp(&lease) {
                Ordering::Equal => return Some(snapshot),
                Ordering::Less => low = sequence + 1,
                Ordering::Greater => high = middle.checked_sub(1)?,
            }
        }
        None
    }
}

impl Ledger {
    /// Whether `stray_commits` could report this object, now or later.
    pub fn may_be_stray(&self, repository: &RepositoryId, domain: &DomainId, key: &ObjectKey) -> bool {
        let ObjectPrefix::Snapshot(client) = key.place else { return false };
        let is_foreign = self.enrollment(&client).is_some_and(|enrollment| enrollment.domain != *domain);
        !is_foreign && !self.is_below_floor(repository, key) && !self.has_record(repository, key)
    }

    /// Whether this is a commit that was purged or given up, and of which only its chain's floor is left.
    pub fn is_dropped_commit(&self, repository: &RepositoryId, key: &ObjectKey) -> bool {
        self.is_below_floor(repository, key) && !self.has_record(repository, key)
    }

    /// Whether this is a commit that its chain's floor covers.
    pub(super) fn is_below_floor(&self, repository: &RepositoryId, key: &ObjectKey) -> bool {
        let ObjectPrefix::Snapshot(client) = key.place else { return false };
        self.floor(&client, repository).is_some_and(|floor| floor.covers(key.name.lease))
    }

    fn has_record(&self, repository: &RepositoryId, key: &ObjectKey) -> bool {
        let ObjectPrefix::Snapshot(client) = key.place else { return false };
        let chain = self.clients.get(&client).and_then(|client| client.chains.get(repository));
        let snapshot = chain.and_then(|chain| chain.committed_under(key.name.lease));
        snapshot.is_some_and(|snapshot| snapshot.commit.object == key.name)
    }
}
