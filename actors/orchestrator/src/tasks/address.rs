//! The address task, which lets the orchestrators find each other again after their addresses change.
//!
//! `net::peers` handles the move of a single node. If all move at once, they can still reach the storage. So each
//! writes its new address record there, and a node that reaches no peer reads the others' records.
//!
//! Invariant: a record from the storage is trusted only by its signature, like any other.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use control::network::addresses::{self, OwnAddress};
use env::{ObjectStore, store::StoreError};
use futures_util::future::join_all;
use protocol::{
    failure::Failure,
    format::address,
    ids::{Hash, NodeId, RepositoryId, Sha256},
    record::{SignedRecord, Subject, TunnelUrl},
};

use crate::{address::announce_address, context::Context, rounds};

const INTERVAL: Duration = Duration::from_secs(3);
/// Rounds without a peer before the first lookup. The peers may just be starting.
const ROUNDS_ALONE: u32 = 3;
/// After this many rounds without a peer, lookups slow down to one per this many rounds.
const ROUNDS_BETWEEN_LOOKUPS: u32 = 20;
/// Rounds before a failed write is retried.
const ROUNDS_AFTER_FAILURE: u32 = 20;
/// The number of address records read per peer.
const RECORDS_PER_PEER: usize = 8;
/// The timeout of storage requests and name resolution.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the task.
pub async fn run(context: Context) {
    let mut task = AddressTask { context, rounds_alone: 0, written: BTreeSet::new(), backoff_rounds: 0 };
    loop {
        rounds::wait(&*task.context.env.clock, INTERVAL).await;
        if let Err(failure) = task.round().await {
            tracing::warn!(%failure, "cannot update the orchestrators' addresses");
        }
    }
}

struct AddressTask {
    context: Context,
    /// Rounds in a row without any other orchestrator.
    rounds_alone: u32,
    /// The address records already written, by storage and hash.
    written: BTreeSet<(RepositoryId, Hash)>,
    /// Rounds to wait before a storage is tried again.
    backoff_rounds: u32,
}

impl AddressTask {
    /// Announces and stores this node's address. While no peer is reachable, it also looks for the peers' new
    /// addresses.
    async fn round(&mut self) -> Result<(), Failure> {
        self.rounds_alone = if self.context.peers.is_alone() { self.rounds_alone.saturating_add(1) } else { 0 };
        let should_search = self.rounds_alone >= ROUNDS_ALONE
            && (self.rounds_alone < ROUNDS_BETWEEN_LOOKUPS || self.rounds_alone.is_multiple_of(ROUNDS_BETWEEN_LOOKUPS));
        let own = if should_search { self.own_address().await } else { None };
        announce_address(&self.context, own.as_deref().map(OwnAddress::Unconfirmed)).await?;
        self.store_address().await;
        if should_search {
            self.read_peer_addresses().await?;
        }
        Ok(())
    }

    /// This node's local address, or its name in the keyset if that resolves to it.
    async fn own_address(&self) -> Option<String> {
        let local = self.local_address().await?;
        let keyset_address = {
            let records = self.context.records.set().read();
            let (_, keyset) = records.keyset()?;
            keyset.orchestrators.iter().find(|node| node.id() == self.context.me)?.address.clone()
        };
        for address in addresses::split_list(&keyset_address) {
            if self.resolve(address).await.contains(&local) {
                return Some(address.to_owned());
            }
        }
        Some(local.to_string())
    }

    /// The local address on the route to a peer's known address, on the default route, or on the route to a storage.
    /// The last finds it on a network that has no default route and has changed its prefix.
    async fn local_address(&self) -> Option<SocketAddr> {
        let others = self.context.peers.others();
        let peers: Vec<&str> = others.iter().flat_map(|other| addresses::split_list(&other.address)).collect();
        let towards_peer = self.address_towards(&peers).await;
        if let Some(own) = towards_peer.or_else(|| self.context.peers.own_address(None)) {
            return Some(own);
        }
        let endpoints: Vec<TunnelUrl> = {
            let records = self.context.records.set().read();
            records.storages().filter_map(|storage| TunnelUrl::parse(&storage.endpoint)).collect()
        };
        let storages: Vec<&str> = endpoints.iter().map(|endpoint| endpoint.authority.as_str()).collect();
        self.address_towards(&storages).await
    }

    /// The local address on the route to the first of these destinations that has one, apart from loopback.
    async fn address_towards(&self, destinations: &[&str]) -> Option<SocketAddr> {
        let lookups: Vec<_> = destinations.iter().map(|destination| self.resolve(destination)).collect();
        let resolved = join_all(lookups).await;
        let own = resolved.into_iter().flatten().filter_map(|to| self.context.peers.own_address(Some(to)));
        // IPv4 goes first, as in a dial.
        own.filter(|own| !own.ip().is_loopback()).min_by_key(SocketAddr::is_ipv6)
    }

    async fn resolve(&self, address: &str) -> Vec<SocketAddr> {
        let resolved = tokio::time::timeout(REQUEST_TIMEOUT, self.context.env.net.resolve(address)).await;
        resolved.ok().and_then(Result::ok).unwrap_or_default()
    }

    fn stores(&self) -> Vec<(RepositoryId, Arc<dyn ObjectStore>)> {
        let storages: Vec<RepositoryId> =
            self.context.records.set().read().storages().map(|storage| storage.repository).collect();
        let store = |id: RepositoryId| Some((id, self.context.secrets.primary_store(&id).ok()?));
        storages.into_iter().filter_map(store).collect()
    }

    /// Writes this node's address record, if it has one, to each storage that lacks it.
    async fn store_address(&mut self) {
        self.backoff_rounds = self.backoff_rounds.saturating_sub(1);
        let record = {
            let records = self.context.records.set().read();
            records.winner(&Subject::Address(self.context.me)).cloned()
        };
        let Some(record) = record else { return };
        if self.backoff_rounds > 0 {
            return;
        }
        let bytes = Bytes::from(address::encode(record.signed()));
        let name = address::name(record.version(), Sha256::of(&bytes));
        let path = format!("{}/{name}", address::prefix(&self.context.me));
        for (storage, store) in self.stores() {
            if self.written.contains(&(storage, *record.hash())) {
                continue;
            }
            match tokio::time::timeout(REQUEST_TIMEOUT, store.put_new(&path, bytes.clone())).await {
                // The name contains the hash, so an existing object is identical.
                Ok(Ok(()) | Err(StoreError::Exists { .. })) => _ = self.written.insert((storage, *record.hash())),
                _ => self.backoff_rounds = ROUNDS_AFTER_FAILURE,
            }
        }
    }

    /// Reads the peers' address records from the storages.
    async fn read_peer_addresses(&self) -> Result<(), Failure> {
        let others: Vec<NodeId> = self.context.peers.others().iter().map(|other| other.id()).collect();
        let mut signed_records: Vec<SignedRecord> = Vec::new();
        for (_, store) in self.stores() {
            for other in &others {
                let newest = tokio::time::timeout(REQUEST_TIMEOUT, newest_address_records(&*store, other)).await;
                signed_records.extend(newest.ok().and_then(Result::ok).unwrap_or_default());
            }
        }
        let before = self.context.peers.others();
        // Insert them one by one, so that an invalid record does not reject the rest.
        for signed in signed_records {
            if let Err(failure) = self.context.records.verify_and_insert(vec![signed]).await {
                tracing::debug!(%failure, "ignoring an address record in the storage that cannot be verified");
            }
        }
        if before != self.context.peers.others() {
            probe::sometimes("all orchestrators moved, and find each other by the storage");
            tracing::info!("no other orchestrator was reachable; found their new addresses in the storage");
        }
        Ok(())
    }
}

/// An orchestrator's newest address records in a storage. They are unverified: any writer could have put them there.
async fn newest_address_records(store: &dyn ObjectStore, node: &NodeId) -> Result<Vec<SignedRecord>, StoreError> {
    let mut signed_records = Vec::new();
    for (path, _) in store.list(&address::prefix(node)).await?.iter().rev().take(RECORDS_PER_PEER) {
        match store.get(path, address::LEN_MAX).await {
            Ok(bytes) => signed_records.extend(address::decode(&bytes).ok()),
            Err(error) => tracing::debug!(%error, "cannot read an address record in the storage"),
        }
    }
    Ok(signed_records)
}
