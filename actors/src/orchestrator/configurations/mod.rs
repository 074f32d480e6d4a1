//! A cache of client configurations, for the clients that watch for changes.
//!
//! Invariant: who waits is woken by a change of what is said to its domain, of the policies or of the orders, and by no
//! other. What is said to a domain is put together once for each change of the records, however many of its clients
//! wait; of domains for which nobody waits, nothing is kept.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
};

use control::{Ledger, RecordSet, orders, policy::Selection};
use protocol::{
    failure::Failure,
    ids::{DomainId, Hash},
    record::{SignedRecord, Subject},
    replicated::Enrollment,
    time::UnixMillis,
    wire::Watch,
};
use tokio::sync::watch;

/// One configuration.
#[derive(Debug, Clone)]
pub struct Configuration {
    /// Tells it from others.
    pub hash: Hash,
    /// The keyset, the domain, its storage, and where orchestrators are that moved.
    pub records: Arc<Vec<SignedRecord>>,
}

/// The newest configuration of a domain. None while a record of it is missing here.
type Newest = Option<Configuration>;

/// The configurations for which somebody waits. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Configurations {
    domains: Arc<Mutex<BTreeMap<DomainId, watch::Sender<Newest>>>>,
    /// Stands for all that `of_member` is made of, whoever that is.
    fleet: watch::Sender<Hash>,
}

impl Configurations {
    /// Follows the policies and orders.
    pub fn follow_fleet(&self) -> watch::Receiver<Hash> {
        self.fleet.subscribe()
    }

    /// Wakes everybody if these have changed.
    pub fn update_fleet(&self, records: &RecordSet, ledger: &Ledger) {
        let policies = records.policy_index().ok().flatten().into_iter().flat_map(|index| index.policies.values());
        let storages = records.storages().map(|storage| Subject::Storage(storage.repository));
        let people = ledger.orders().map(|kept| Subject::Person(kept.record.head.author));
        let subjects =
            policies.map(|hash| Subject::Policy(*hash)).chain(storages).chain(people).chain([Subject::Policies]);
        let mut hasher = blake3::Hasher::new();
        subjects.filter_map(|subject| records.winner(&subject)).for_each(|record| _ = hasher.update(&record.hash().0));
        ledger.orders().for_each(|kept| _ = hasher.update(&kept.order.id.0));
        let now = Hash(*hasher.finalize().as_bytes());
        self.fleet.send_if_modified(|known| std::mem::replace(known, now) != now);
    }

    /// Follows what is said to a domain's clients.
    pub fn follow(&self, domain: DomainId, records: &RecordSet) -> watch::Receiver<Newest> {
        let mut followed = self.domains.lock().unwrap_or_else(PoisonError::into_inner);
        let sender = followed.entry(domain).or_insert_with(|| watch::Sender::new(newest(&domain, records)));
        // The records may have changed, and `update` not have come to it yet.
        replace(sender, &domain, records);
        sender.subscribe()
    }

    /// After a change of the records: wakes those to whom it matters.
    pub fn update(&self, records: &RecordSet) {
        let mut followed = self.domains.lock().unwrap_or_else(PoisonError::into_inner);
        followed.retain(|_, sender| sender.receiver_count() > 0);
        for (domain, sender) in followed.iter() {
            replace(sender, domain, records);
        }
    }
}

/// What a domain's clients work by.
pub fn configuration(domain: &DomainId, records: &RecordSet) -> Option<Vec<SignedRecord>> {
    let repository = records.domain(domain)?.repository;
    let subjects = [Subject::Keyset, Subject::Domain(*domain), Subject::Storage(repository)];
    let needed = subjects.iter().map(|subject| records.winner(subject));
    let moved = records.roster().into_iter().filter_map(|node| records.winner(&Subject::Address(node.id())));
    needed.chain(moved.map(Some)).map(|record| record.map(|record| record.signed().clone())).collect()
}

/// The storages beside the domain's own in which its members have stored.
pub fn storages<'a>(domain: &'a DomainId, records: &'a RecordSet, ledger: &'a Ledger) -> impl Iterator<Item = Subject> {
    let own = records.domain(domain).map(|domain| domain.repository);
    let others = records.storages().map(|storage| storage.repository).filter(move |other| Some(*other) != own);
    others.filter(|other| ledger.has_stored(other, domain)).map(Subject::Storage)
}

/// What one client works by beside that: the index, the policies that select it, its storages, and its orders with the
/// word for who gave them.
pub fn of_member(
    enrollment: &Enrollment,
    records: &RecordSet,
    ledger: &Ledger,
    now: UnixMillis,
) -> Result<Vec<SignedRecord>, Failure> {
    let selection = Selection::of(records, enrollment)?;
    let orders = orders::told(ledger, enrollment, &selection.member, now);
    let mut subjects: BTreeSet<Subject> = storages(&enrollment.domain, records, ledger).collect();
    subjects.extend(selection.storage_candidates(records)?.iter().map(|storage| Subject::Storage(storage.repository)));
    records
        .domain(&enrollment.domain)
        .iter()
        .for_each(|domain| _ = subjects.remove(&Subject::Storage(domain.repository)));
    subjects.extend(orders.iter().map(|kept| Subject::Person(kept.record.head.author)).chain([Subject::Policies]));
    let told = subjects.iter().filter_map(|subject| records.winner(subject));
    let told = told.chain(selection.policies.iter().map(|(_, record, _)| *record)).map(|record| record.signed());
    Ok(told.chain(orders.iter().map(|kept| &kept.record)).cloned().collect())
}

fn newest(domain: &DomainId, records: &RecordSet) -> Newest {
    let records = configuration(domain, records)?;
    Some(Configuration { hash: Watch::edition(&records), records: Arc::new(records) })
}

fn replace(sender: &watch::Sender<Newest>, domain: &DomainId, records: &RecordSet) {
    let newest = newest(domain, records);
    let hash = |edition: &Newest| edition.as_ref().map(|edition| edition.hash);
    sender.send_if_modified(|known| {
        let is_news = hash(known) != hash(&newest);
        if is_news {
            *known = newest;
        }
        is_news
    });
}

#[cfg(test)]
mod tests;
