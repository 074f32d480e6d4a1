//! A cache of client configurations, for the clients that watch for changes.
//!
//! Invariant: a watcher wakes only when its domain's configuration, the policies or the orders change. Each domain's
//! configuration is built once per change of the records, however many clients watch. Unwatched domains are dropped.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
};

use control::{Ledger, RecordSet, orders, policy::SelectedPolicies};
use protocol::{
    failure::Failure,
    ids::{DomainId, Hash},
    record::{SignedRecord, Subject},
    replicated::Enrollment,
    time::UnixMillis,
    wire::Watch,
};
use tokio::sync::watch;

/// The records that all clients of a domain receive.
#[derive(Debug, Clone)]
pub struct DomainConfiguration {
    /// The hash of `records`.
    pub hash: Hash,
    /// The keyset, the domain, its storage, and the addresses of orchestrators that have moved.
    pub records: Arc<Vec<SignedRecord>>,
}

/// The newest configuration of a domain. None while a record of it is missing here.
type NewestConfiguration = Option<DomainConfiguration>;

/// The watched configurations. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct WatchedConfigurations {
    domains: Arc<Mutex<BTreeMap<DomainId, watch::Sender<NewestConfiguration>>>>,
    /// A hash of the inputs of `member_records` for all clients.
    fleet_digest: watch::Sender<Hash>,
}

impl WatchedConfigurations {
    /// Subscribes to changes of the policies and orders.
    pub fn subscribe_fleet(&self) -> watch::Receiver<Hash> {
        self.fleet_digest.subscribe()
    }

    /// Wakes all watchers if the policies or orders have changed.
    pub fn update_fleet(&self, records: &RecordSet, ledger: &Ledger) {
        let mut hasher = blake3::Hasher::new();
        let mut add = |subject: Subject| {
            if let Some(record) = records.winner(&subject) {
                hasher.update(&record.hash().0);
            }
        };
        if let Ok(Some(index)) = records.policy_index() {
            for hash in index.policies.values() {
                add(Subject::Policy(*hash));
            }
        }
        for storage in records.storages() {
            add(Subject::Storage(storage.repository));
        }
        for stored_order in ledger.orders() {
            add(Subject::Person(stored_order.record.head.author));
        }
        add(Subject::Policies);
        for stored_order in ledger.orders() {
            hasher.update(&stored_order.order.id.0);
        }

        let digest = Hash(*hasher.finalize().as_bytes());
        self.fleet_digest.send_if_modified(|current| std::mem::replace(current, digest) != digest);
    }

    /// Subscribes to a domain's configuration.
    pub fn subscribe_domain(&self, domain: DomainId, records: &RecordSet) -> watch::Receiver<NewestConfiguration> {
        let mut followed = self.domains.lock().unwrap_or_else(PoisonError::into_inner);
        let sender =
            followed.entry(domain).or_insert_with(|| watch::Sender::new(build_configuration(&domain, records)));
        // The records may have changed since the last `update_domains`.
        publish_if_changed(sender, &domain, records);
        sender.subscribe()
    }

    /// Rebuilds the configurations after a change of the records, and wakes the affected watchers.
    pub fn update_domains(&self, records: &RecordSet) {
        let mut followed = self.domains.lock().unwrap_or_else(PoisonError::into_inner);
        followed.retain(|_, sender| sender.receiver_count() > 0);
        for (domain, sender) in followed.iter() {
            publish_if_changed(sender, domain, records);
        }
    }
}

/// The records that all clients of a domain need. `None` if one is missing.
pub fn domain_records(domain: &DomainId, records: &RecordSet) -> Option<Vec<SignedRecord>> {
    let repository = records.domain(domain)?.repository;
    let subjects = [Subject::Keyset, Subject::Domain(*domain), Subject::Storage(repository)];
    let needed = subjects.iter().map(|subject| records.winner(subject));
    let moved = records.roster().into_iter().filter_map(|node| records.winner(&Subject::Address(node.id())));
    needed.chain(moved.map(Some)).map(|record| record.map(|record| record.signed().clone())).collect()
}

/// The storages other than the domain's own that hold data of its members.
pub fn other_storages<'a>(
    domain: &'a DomainId,
    records: &'a RecordSet,
    ledger: &'a Ledger,
) -> impl Iterator<Item = Subject> {
    let own = records.domain(domain).map(|domain| domain.repository);
    let others = records.storages().map(|storage| storage.repository).filter(move |other| Some(*other) != own);
    others.filter(|other| ledger.has_stored(other, domain)).map(Subject::Storage)
}

/// The additional records that one client needs: the policy index, the policies that select it, its storages, and its
/// orders with the records that authorize their authors.
pub fn member_records(
    enrollment: &Enrollment,
    records: &RecordSet,
    ledger: &Ledger,
    now: UnixMillis,
) -> Result<Vec<SignedRecord>, Failure> {
    let selection = SelectedPolicies::of(records, enrollment)?;
    let orders = orders::to_send(ledger, enrollment, &selection.attributes, now);

    let mut subjects: BTreeSet<Subject> = other_storages(&enrollment.domain, records, ledger).collect();
    subjects.extend(selection.storage_candidates(records)?.iter().map(|storage| Subject::Storage(storage.repository)));
    if let Some(domain) = records.domain(&enrollment.domain) {
        subjects.remove(&Subject::Storage(domain.repository));
    }
    subjects.extend(orders.iter().map(|stored_order| Subject::Person(stored_order.record.head.author)));
    subjects.insert(Subject::Policies);

    let winners = subjects.iter().filter_map(|subject| records.winner(subject));
    let mut to_send: Vec<SignedRecord> = winners.map(|record| record.signed().clone()).collect();
    to_send.extend(selection.policies.iter().map(|(_, record, _)| record.signed().clone()));
    to_send.extend(orders.iter().map(|stored_order| stored_order.record.clone()));
    Ok(to_send)
}

fn build_configuration(domain: &DomainId, records: &RecordSet) -> NewestConfiguration {
    let records = domain_records(domain, records)?;
    Some(DomainConfiguration { hash: Watch::edition(&records), records: Arc::new(records) })
}

/// Rebuilds a domain's configuration, and wakes its watchers only if the hash has changed.
fn publish_if_changed(sender: &watch::Sender<NewestConfiguration>, domain: &DomainId, records: &RecordSet) {
    let newest = build_configuration(domain, records);
    let hash = |edition: &NewestConfiguration| edition.as_ref().map(|edition| edition.hash);
    sender.send_if_modified(|current| {
        let has_changed = hash(current) != hash(&newest);
        if has_changed {
            *current = newest;
        }
        has_changed
    });
}

#[cfg(test)]
mod tests;
