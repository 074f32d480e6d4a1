//! The set of converging records, merged without a clock.
//!
//! Invariant: under one keyset, the set does not depend on the order of insertion (I2). For each subject and author it
//! keeps the highest version, with ties broken by hash. It refuses authors whom the newest keyset does not authorize,
//! and versions under a later keyset. Peers resend records that were refused because their keyset, storage or domain
//! had not arrived. A revocation can only be replaced by another revocation.
//!
//! Records are indexed by subject, and by hash for reconciliation.

mod digest;
mod names;
pub mod reconcile;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, RangeBounds},
    sync::Arc,
};

pub use digest::settled_count;
use protocol::{
    codec::DecodeError,
    ids::{ClientId, ClusterId, DomainId, Hash, NodeId, PublicKey, RepositoryId, TokenId},
    record::{
        AllowedAuthors, Domain, Keyset, NodeAddress, Payload, Person, Record, SecretId, ServedPage, SignedRecord,
        Storage, StorageFlag, Subject, TokenTerms, Version,
    },
    time::UnixMillis,
};

use crate::records::reconcile::{Hashed, MerkleTrie};

/// The result of inserting a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InsertOutcome {
    /// It is kept. An older one of the same subject and author is gone.
    New,
    /// It was already in the set.
    Known,
    /// A newer one of the same subject and author is there.
    Superseded,
    /// The newest keyset does not admit it.
    Refused,
}

/// The records of one cluster.
#[derive(Debug, Clone)]
pub struct RecordSet {
    cluster: ClusterId,
    /// The newest root key that is known.
    root: PublicKey,
    admitted: BTreeMap<(Subject, PublicKey), Arc<Record>>,
    by_hash: MerkleTrie<Arc<Record>>,
    /// Shared secrets that the newest keyset no longer admits. They are kept because their boxes may be the only ones
    /// that a node can decrypt, but never win and are not sent to peers.
    unadmitted_secrets: BTreeMap<(Subject, PublicKey), Arc<Record>>,
}

/// The disk changes to make before a batch of records is inserted.
#[derive(Debug, Default)]
pub struct DiskChanges {
    /// The records to write, at most one for each subject and author.
    pub to_write: Vec<Record>,
    /// The hashes of the records to delete.
    pub to_delete: Vec<Hash>,
}

impl Hashed for Arc<Record> {
    fn hash(&self) -> &Hash {
        Record::hash(self)
    }
}

impl PartialEq for RecordSet {
    fn eq(&self, other: &Self) -> bool {
        (&self.cluster, &self.root, &self.admitted) == (&other.cluster, &other.root, &other.admitted)
    }
}

impl RecordSet {
    /// An empty set that trusts `root` and its successors.
    pub fn new(cluster: ClusterId, root: PublicKey) -> Self {
        Self {
            cluster,
            root,
            admitted: BTreeMap::new(),
            by_hash: MerkleTrie::default(),
            unadmitted_secrets: BTreeMap::new(),
        }
    }

    /// Rebuilds a set from the records on disk.
    pub fn restore(cluster: ClusterId, root: PublicKey, records: impl IntoIterator<Item = Record>) -> Self {
        let mut set = Self::new(cluster, root);
        set.unadmitted_secrets =
            records.into_iter().map(|record| (record.subject_and_author(), Arc::new(record))).collect();
        set.recheck_against_keyset();
        set
    }

    /// Checks form, size, signature and cluster of a record, for `insert`.
    pub fn open(&self, signed: SignedRecord) -> Result<Record, DecodeError> {
        Record::verify(signed, &self.cluster)
    }

    /// The result that `insert` would return.
    pub fn insert_outcome(&self, record: &Record) -> InsertOutcome {
        if !self.admits(record) {
            return InsertOutcome::Refused;
        }
        let Some(head) = self.admitted.get(&record.subject_and_author()) else { return InsertOutcome::New };
        match rank(record).cmp(&rank(head)) {
            std::cmp::Ordering::Greater => InsertOutcome::New,
            std::cmp::Ordering::Equal => InsertOutcome::Known,
            std::cmp::Ordering::Less => InsertOutcome::Superseded,
        }
    }

    /// Computes the effect of inserting a batch, so that the caller can persist it first.
    pub fn plan_insert(&self, mut records: Vec<Record>) -> DiskChanges {
        // Keep refused records for now: a secret's storage or domain may be in the same batch.
        records
            .retain(|record| !matches!(self.insert_outcome(record), InsertOutcome::Known | InsertOutcome::Superseded));
        let subjects = || records.iter().map(Record::subject);
        let has_keyset = subjects().any(|subject| subject == Subject::Keyset);
        let has_secret = subjects().any(|subject| matches!(subject, Subject::Secret(_)));
        let has_secret_owner = subjects().any(|subject| matches!(subject, Subject::Storage(_) | Subject::Domain(_)));
        if has_keyset || (has_secret && has_secret_owner) {
            self.plan_dependent_insert(records)
        } else {
            self.plan_independent_insert(records)
        }
    }

    /// Sifts records of which one can change the validity of another, by inserting them into a clone of the set.
    fn plan_dependent_insert(&self, records: Vec<Record>) -> DiskChanges {
        let mut next = self.clone();
        next.insert_all(records);
        let fresh = next.stored_records().filter(|record| !self.is_stored(record)).cloned().collect();
        let replaced =
            self.stored_records().filter(|record| !next.is_stored(record)).map(|record| *record.hash()).collect();
        DiskChanges { to_write: fresh, to_delete: replaced }
    }

    /// Sifts records that can be judged one by one. The best of each subject and author is kept.
    fn plan_independent_insert(&self, records: Vec<Record>) -> DiskChanges {
        let mut best: BTreeMap<(Subject, PublicKey), Record> = BTreeMap::new();
        for record in records.into_iter().filter(|record| self.insert_outcome(record) == InsertOutcome::New) {
            let is_better = best.get(&record.subject_and_author()).is_none_or(|other| rank(&record) > rank(other));
            if is_better {
                best.insert(record.subject_and_author(), record);
            }
        }
        let predecessors = |slot| self.admitted.get(slot).into_iter().chain(self.unadmitted_secrets.get(slot));
        let replaced = best.keys().flat_map(predecessors).map(|record| *record.hash()).collect();
        DiskChanges { to_write: best.into_values().collect(), to_delete: replaced }
    }

    /// Adds a record of this cluster.
    pub fn insert(&mut self, record: Record) -> InsertOutcome {
        let inserted = self.insert_outcome(&record);
        if inserted == InsertOutcome::New {
            let is_keyset = record.subject() == Subject::Keyset;
            self.store(Arc::new(record));
            if is_keyset {
                self.recheck_against_keyset();
            }
        }
        inserted
    }

    /// Inserts records in dependency order.
    pub fn insert_all(&mut self, records: impl IntoIterator<Item = Record>) {
        let mut records: Vec<Record> = records.into_iter().collect();
        // Insert the newest keyset first, since an older one could evict records that the newest admits.
        records.sort_by(|a, b| a.subject().cmp(&b.subject()).then_with(|| rank(b).cmp(&rank(a))));
        for record in records {
            self.insert(record);
        }
    }

    /// Stores an admitted record in place of its predecessor. A keyset by another author makes that author the root
    /// key.
    fn store(&mut self, record: Arc<Record>) {
        if record.subject() == Subject::Keyset && *record.author() != self.root {
            // Drop the previous root's keyset, whatever its number.
            let old_root = std::mem::replace(&mut self.root, *record.author());
            if let Some(before) = self.admitted.remove(&(Subject::Keyset, old_root)) {
                self.by_hash.remove(before.hash());
            }
        }
        self.unadmitted_secrets.remove(&record.subject_and_author());
        if let Some(replaced) = self.admitted.insert(record.subject_and_author(), record.clone()) {
            self.by_hash.remove(replaced.hash());
        }
        self.by_hash.insert(record);
    }

    /// Checks all records against the newest keyset, and drops those that it does not admit.
    fn recheck_against_keyset(&mut self) {
        let kept = std::mem::take(&mut self.admitted);
        let boxes = std::mem::take(&mut self.unadmitted_secrets);
        self.by_hash = MerkleTrie::default();
        // Subjects sort so that the keyset comes first.
        for (slot, record) in kept.into_iter().chain(boxes) {
            match self.insert_outcome(&record) {
                InsertOutcome::New => self.store(record),
                InsertOutcome::Refused if matches!(slot.0, Subject::Secret(_)) => {
                    _ = self.unadmitted_secrets.insert(slot, record)
                }
                _ => {}
            }
        }
    }

    /// The first record that would be refused if the whole batch were inserted.
    pub fn first_refused<'a>(&self, records: &'a [Record]) -> Option<&'a Record> {
        let is_plain = |record: &Record| record.subject() != Subject::Keyset && self.admits(record);
        if records.iter().all(is_plain) {
            return None;
        }
        let mut next = self.clone();
        next.insert_all(records.iter().cloned());
        records.iter().find(|record| !next.admits(record))
    }

    /// Whether the newest keyset admits a record.
    fn admits(&self, record: &Record) -> bool {
        let subject = record.subject();
        let author = record.author();
        let version = record.version();
        if subject == Subject::Keyset {
            // Refuse a keyset that this program cannot decode, which would leave it without a usable one.
            return version.counter == 0 && record.keyset_trusted_by(&self.root).is_some();
        }
        let Some((number, keyset)) = self.keyset() else { return false };
        version.keyset <= number
            && may_author(keyset, &self.root, &subject, author)
            // Without an owner, an orchestrator could store any number of secrets.
            && secret_id(&subject).is_none_or(|id| self.winner(&id.owner_subject()).is_some())
    }

    /// All records that must be on disk.
    fn stored_records(&self) -> impl Iterator<Item = &Record> {
        self.admitted.values().chain(self.unadmitted_secrets.values()).map(Arc::as_ref)
    }

    /// Whether this exact record is stored, either as an admitted one or as a secret that is kept only for its boxes.
    fn is_stored(&self, record: &Record) -> bool {
        let key = record.subject_and_author();
        self.admitted
            .get(&key)
            .or_else(|| self.unadmitted_secrets.get(&key))
            .is_some_and(|stored| stored.hash() == record.hash())
    }

    /// The record with this hash.
    pub fn get(&self, hash: &Hash) -> Option<&Record> {
        self.by_hash.get(hash).map(Arc::as_ref)
    }

    /// The records by their hashes, for reconciliation.
    pub fn by_hash(&self) -> &MerkleTrie<Arc<Record>> {
        &self.by_hash
    }

    /// The number of records.
    pub fn count(&self) -> usize {
        self.admitted.len()
    }

    /// All records, including those that do not win their subject.
    pub fn iter(&self) -> impl Iterator<Item = &Record> {
        self.admitted.values().map(Arc::as_ref)
    }

    /// The newest keyset that the root signed, with its number.
    pub fn keyset(&self) -> Option<(u64, &Keyset)> {
        let record = self.keyset_record()?;
        match record.payload() {
            Payload::Keyset(keyset) => Some((record.version().keyset, keyset)),
            _ => None,
        }
    }

    /// The newest root key.
    pub fn root(&self) -> &PublicKey {
        &self.root
    }

    /// The record of the newest keyset.
    pub fn keyset_record(&self) -> Option<&Record> {
        self.admitted.get(&(Subject::Keyset, self.root)).map(Arc::as_ref)
    }

    /// The addresses that an orchestrator has announced.
    pub fn address(&self, node: &NodeId) -> Option<&NodeAddress> {
        match self.winner(&Subject::Address(*node))?.payload() {
            Payload::Address(address) => Some(address),
            _ => None,
        }
    }

    /// The record that counts for a subject: the highest version, then author, then
    /// hash, among the authors whom the newest keyset admits for it.
    pub fn winner(&self, subject: &Subject) -> Option<&Record> {
        self.winners_in(*subject..=*subject).next()
    }

    /// The winning records of all subjects, by subject.
    pub fn winners(&self) -> impl Iterator<Item = &Record> {
        self.winners_in(..)
    }

    /// The winning records of some subjects, by subject.
    pub fn winners_in(&self, subjects: impl RangeBounds<Subject>) -> impl Iterator<Item = &Record> {
        let start = match subjects.start_bound() {
            Bound::Included(subject) => Bound::Included((*subject, LOWEST_AUTHOR)),
            Bound::Excluded(subject) => Bound::Excluded((*subject, HIGHEST_AUTHOR)),
            Bound::Unbounded => Bound::Unbounded,
        };
        let end = match subjects.end_bound() {
            Bound::Included(subject) => Bound::Included((*subject, HIGHEST_AUTHOR)),
            Bound::Excluded(subject) => Bound::Excluded((*subject, LOWEST_AUTHOR)),
            Bound::Unbounded => Bound::Unbounded,
        };
        let mut heads = self.admitted.range((start, end)).peekable();
        std::iter::from_fn(move || {
            let ((subject, _), mut winner) = heads.next()?;
            while let Some((_, other)) = heads.next_if(|((next, _), _)| next == subject) {
                // Authors are in ascending order, so the higher one wins a tie.
                if (revoked_through(other), other.version()) >= (revoked_through(winner), winner.version()) {
                    winner = other;
                }
            }
            Some(winner.as_ref())
        })
    }

    /// A domain.
    pub fn domain(&self, id: &DomainId) -> Option<&Domain> {
        match self.winner(&Subject::Domain(*id))?.payload() {
            Payload::Domain(domain) => Some(domain),
            _ => None,
        }
    }

    /// All domains, by id.
    pub fn domains(&self) -> impl Iterator<Item = &Domain> {
        let all = Subject::Domain(DomainId([0; 16]))..=Subject::Domain(DomainId([u8::MAX; 16]));
        self.winners_in(all).filter_map(|record| match record.payload() {
            Payload::Domain(domain) => Some(domain),
            _ => None,
        })
    }

    /// A repository's storage, unless it was removed.
    pub fn storage(&self, id: &RepositoryId) -> Option<&Storage> {
        match self.winner(&Subject::Storage(*id))?.payload() {
            Payload::Storage(storage) if !storage.has_flag(StorageFlag::Removed) => Some(storage),
            _ => None,
        }
    }

    /// All storages that were not removed, by repository id.
    pub fn storages(&self) -> impl Iterator<Item = &Storage> {
        let all = Subject::Storage(RepositoryId([0; 16]))..=Subject::Storage(RepositoryId([u8::MAX; 16]));
        self.winners_in(all).filter_map(|record| match record.payload() {
            Payload::Storage(storage) if !storage.has_flag(StorageFlag::Removed) => Some(storage),
            _ => None,
        })
    }

    /// A token's terms. Its record, which redeeming needs, is the subject's winner.
    pub fn token(&self, id: &TokenId) -> Option<&TokenTerms> {
        match self.winner(&Subject::Token(*id))?.payload() {
            Payload::Token(terms) => Some(terms),
            _ => None,
        }
    }

    /// The tokens' terms after an id, in the order of the ids.
    pub fn tokens_after(&self, after: &TokenId) -> impl Iterator<Item = &TokenTerms> {
        let rest = (Bound::Excluded(Subject::Token(*after)), Bound::Included(Subject::Token(TokenId([u8::MAX; 32]))));
        self.winners_in(rest).filter_map(|record| match record.payload() {
            Payload::Token(terms) => Some(terms),
            _ => None,
        })
    }

    /// The hash of a secret, from its storage or domain record. It identifies the valid secret, regardless of the
    /// version and author of the record that carries the boxes.
    pub fn secret_commitment(&self, id: &SecretId) -> Option<Hash> {
        let credential = |repository, slot| Some(self.storage(repository)?.location(slot)?.storage.credential);
        match id {
            SecretId::StorageMinting(repository) => credential(repository, 0),
            SecretId::StorageLocation(repository, slot) => credential(repository, *slot),
            SecretId::DomainIndex(domain) => self.domain(domain).map(|domain| domain.index),
        }
    }

    /// The ids of the shared secrets that have both a record and a commitment.
    pub fn secret_ids(&self) -> impl Iterator<Item = SecretId> {
        let first = Subject::Secret(SecretId::StorageMinting(RepositoryId([0; 16])));
        let last = Subject::Secret(SecretId::StorageLocation(RepositoryId([u8::MAX; 16]), protocol::limits::SLOT_MAX));
        let all = self.admitted.range((first, LOWEST_AUTHOR)..=(last, HIGHEST_AUTHOR)).chain(&self.unadmitted_secrets);
        let ids: BTreeSet<SecretId> = all.filter_map(|((subject, _), _)| secret_id(subject)).collect();
        ids.into_iter().filter(|id| self.secret_commitment(id).is_some())
    }

    /// All records about a subject, including those that do not win.
    pub fn all_about(&self, subject: Subject) -> impl Iterator<Item = &Record> {
        self.admitted.range((subject, LOWEST_AUTHOR)..=(subject, HIGHEST_AUTHOR)).map(|(_, record)| record.as_ref())
    }

    /// All records that carry a shared secret, including those of removed authors, newest first.
    pub fn secret_records(&self, id: SecretId) -> Vec<&Record> {
        let subject = Subject::Secret(id);
        let left = self
            .unadmitted_secrets
            .range((subject, LOWEST_AUTHOR)..=(subject, HIGHEST_AUTHOR))
            .map(|(_, record)| record.as_ref());
        let mut sealed: Vec<&Record> = self.all_about(subject).chain(left).collect();
        sealed.sort_by_key(|record| std::cmp::Reverse(record.version()));
        sealed
    }

    /// The role record of a person who is not an admin. It may have expired.
    pub fn person(&self, key: &PublicKey) -> Option<&Person> {
        match self.winner(&Subject::Person(*key))?.payload() {
            Payload::Person(person) => Some(person),
            _ => None,
        }
    }

    /// The page of the web service that was set up last, among those that still have a role.
    pub fn served_page(&self, now: UnixMillis) -> Option<ServedPage> {
        let all = Subject::Person(PublicKey([0; 32]))..=Subject::Person(PublicKey([u8::MAX; 32]));
        let services = self.winners_in(all).filter_map(|record| match record.payload() {
            Payload::Person(person) if person.role.is_some() && now < person.expires => {
                Some((person.expires, person.page.clone()?))
            }
            _ => None,
        });
        services.max_by_key(|(expires, _)| *expires).map(|(_, page)| page)
    }

    /// Whether a client was revoked for good.
    pub fn is_client_revoked(&self, id: &ClientId) -> bool {
        self.are_keys_revoked(id, u64::MAX)
    }

    /// Whether a client's key certificate of this number is revoked.
    pub fn are_keys_revoked(&self, id: &ClientId, certificate_number: u64) -> bool {
        self.winner(&Subject::ClientRevocation(*id))
            .is_some_and(|revocation| certificate_number <= revoked_through(revocation))
    }

    /// Whether a token was revoked.
    pub fn is_token_revoked(&self, id: &TokenId) -> bool {
        self.winner(&Subject::TokenRevocation(*id)).is_some()
    }
}

/// The last key certificate that a client revocation covers. It outranks the version, so that a later record cannot
/// narrow a revocation.
fn revoked_through(record: &Record) -> u64 {
    match record.payload() {
        Payload::ClientRevocation(revocation) => revocation.last_revoked_certificate(),
        _ => u64::MAX,
    }
}

const LOWEST_AUTHOR: PublicKey = PublicKey([0; 32]);
const HIGHEST_AUTHOR: PublicKey = PublicKey([u8::MAX; 32]);

/// Of two records with the same subject and author, the one with the higher rank is kept.
fn rank(record: &Record) -> (u64, Version, &Hash) {
    (revoked_through(record), record.version(), record.hash())
}

/// Whether a keyset authorizes this author for this subject.
pub fn may_author(keyset: &Keyset, root: &PublicKey, subject: &Subject, author: &PublicKey) -> bool {
    let is_admin = || keyset.admins.iter().any(|admin| admin.key == *author);
    let is_orchestrator = || keyset.orchestrators.iter().any(|orchestrator| orchestrator.key == *author);
    let is_known = !matches!(subject, Subject::Unknown { .. });
    match subject.authors() {
        AllowedAuthors::Root => author == root,
        AllowedAuthors::Admins => is_admin(),
        // Any orchestrator may re-encrypt a secret for a new one. Unknown kinds could not be bounded, so orchestrators
        // sign a new kind only once all of them know it.
        AllowedAuthors::Orchestrators => is_admin() || is_known && is_orchestrator(),
        // An orchestrator may announce only its own address.
        AllowedAuthors::Itself => {
            is_known && is_orchestrator() && subject.parts().1.as_slice() == NodeId::of_key(author).0
        }
        AllowedAuthors::Nobody => false,
    }
}

fn secret_id(subject: &Subject) -> Option<SecretId> {
    match subject {
        Subject::Secret(id) => Some(*id),
        _ => None,
    }
}
