//! The leases whose packs a client's own index segment may name.
//!
//! A segment names packs of the lease that committed it, and of the client's uncommitted leases that this commit
//! adopted. Any other pack belongs to another client or to an earlier snapshot, and may have been pruned.

use protocol::ids::{ClientId, LeaseId, RepositoryId};

use crate::ledger::Ledger;

/// The leases under which the packs of one commit were stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PackSources {
    /// The lease of the commit.
    lease: LeaseId,
    adopted: Vec<LeaseId>,
    /// The lease of the client's previous snapshot.
    previous: Option<LeaseId>,
    /// Whether `adopted` may be incomplete. A rebuild finds commits in the storage, but not the leases that were
    /// granted after the ledger's backup and ended without a commit.
    predates_rebuild: bool,
}

impl PackSources {
    /// Whether the commit's segments may name a pack that was stored under this lease.
    pub fn contains(&self, lease: LeaseId) -> bool {
        let is_since_previous_commit = Some(lease) > self.previous && lease < self.lease && !lease.is_claim();
        lease == self.lease || self.adopted.contains(&lease) || self.predates_rebuild && is_since_previous_commit
    }
}

impl Ledger {
    /// The leases whose packs may appear in the segments that a client committed under `lease`.
    pub fn pack_sources(&self, client: &ClientId, repository: &RepositoryId, lease: LeaseId) -> PackSources {
        let chain = self.chain(client, repository);
        let newest_first = chain.into_iter().flat_map(|chain| chain.snapshots.values().rev());
        let mut snapshots = newest_first.skip_while(|snapshot| snapshot.commit.lease != lease);
        PackSources {
            lease,
            adopted: snapshots.next().map(|snapshot| snapshot.adopted.clone()).unwrap_or_default(),
            previous: snapshots.next().map(|snapshot| snapshot.commit.lease),
            predates_rebuild: lease.incarnation < self.incarnation,
        }
    }
}
