//! Stamps, which show in constant time whether a client's part of the ledger has changed.

use std::sync::{Arc, Weak};

use protocol::ids::{ClientId, RepositoryId};

use super::{ClientState, Ledger};

/// Identifies one state of a client: its enrollment, chains, marks, extents, attestations, statements and report.
/// Equal stamps mean equal states, also across clones of the ledger. Different stamps may belong to equal states.
///
/// Every change goes through `Arc::make_mut`, which moves the client to a new allocation while a weak reference exists.
/// That reference also keeps the old address from being reused. It does not keep the client's records in memory.
#[derive(Debug, Clone)]
pub struct ClientStamp(Weak<ClientState>);

impl PartialEq for ClientStamp {
    fn eq(&self, other: &Self) -> bool {
        self.0.ptr_eq(&other.0)
    }
}

impl Eq for ClientStamp {}

impl Ledger {
    /// The stamp of a client's present state. None if it is not enrolled.
    pub fn client_stamp(&self, client: &ClientId) -> Option<ClientStamp> {
        self.clients.get(client).map(|client| ClientStamp(Arc::downgrade(client)))
    }

    /// A value that stays equal for as long as `corrected_time` gives the same results.
    pub fn correction_stamp(&self) -> Option<u64> {
        // Timestamps are corrected only while the cluster time is ahead, and then any entry may add a clock reading.
        if self.cluster_clock.is_ahead() { self.applied_index } else { None }
    }

    /// The repositories in which a client has had a lease.
    pub fn repositories_of(&self, client: &ClientId) -> impl Iterator<Item = RepositoryId> {
        self.clients.get(client).into_iter().flat_map(|client| client.chains.keys().copied())
    }
}
