//! The set of converging records, merged without a clock.
//!
//! Invariant: under one keyset the set depends only on which records were inserted, not on
//! their order (I2): per (subject, author) it keeps the highest version, ties by
//! hash. Only what the newest keyset admits is kept: its authors, and no word for a later
//! keyset. Whoever has a record that was refused here for lack of a keyset, a storage or a domain
//! gives it again. A revocation can only be replaced by another revocation.
//!
//! A record is held once and found in two ways: by what it is about, and by its hash,
//! as reconciliation wants it.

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

use protocol::{
    codec::DecodeError,
    ids::{ClientId, ClusterId, DomainId, Hash, NodeId, PublicKey, RepositoryId, TokenId},
    record::{
        Authors, Domain, Keyset, NodeAddress, Orchestrator, Payload, Person, Record, SecretId, SignedRecord, Storage,
        StorageFlag, Subject, TokenTerms, Version,
    },
};

pub use digest::{SHARDS, served};

use crate::{
    network::addresses,
    records::reconcile::{Hashed, Trie},
};

/// What became of a record that was inserted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Inserted {
    /// It is kept. An older one of the same subject and author is gone.
    New,
    /// It was there.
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
    kept: BTreeMap<(Subject, PublicKey), Arc<Record>>,
    by_hash: Trie<Arc<Record>>,
    /// Shared secrets that the newest keyset does not admit any more: their boxes may be the only ones that
    /// somebody can open. They count for nothing else, and are told to nobody.
    boxes: BTreeMap<(Subject, PublicKey), Arc<Record>>,
}

/// Records as they are to be written before they are inserted.
#[derive(Debug, Default)]
pub struct Sifted {
    /// Those that will be kept, one of each subject and author.
    pub fresh: Vec<Record>,
    /// Hashes of those that are kept no longer.
    pub replaced: Vec<Hash>,
}

impl Hashed for Arc<Record> {
    fn hash(&self) -> &Hash {
        Record::hash(self)
    }
}

impl PartialEq for RecordSet {
    fn eq(&self, other: &Self) -> bool {
        (&self.cluster, &self.root, &self.kept) == (&other.cluster, &other.root, &other.kept)
    }
}

impl RecordSet {
    /// No records. `root` is believed, and the keys that follow it.
    pub fn new(cluster: ClusterId, root: PublicKey) -> Self {
        Self { cluster, root, kept: BTreeMap::new(), by_hash: Trie::default(), boxes: BTreeMap::new() }
    }

    /// What was on disk.
    pub fn restore(cluster: ClusterId, root: PublicKey, records: impl IntoIterator<Item = Record>) -> Self {
        let mut set = Self::new(cluster, root);
        set.boxes = records.into_iter().map(|record| (record.place(), Arc::new(record))).collect();
        set.review();
        set
    }

    /// Checks form, size, signature and cluster of a record, for `insert`.
    pub fn open(&self, signed: SignedRecord) -> Result<Record, DecodeError> {
        Record::open(signed, &self.cluster)
    }

    /// What `insert` would do.
    pub fn judge(&self, record: &Record) -> Inserted {
        if !self.admits(record) {
            return Inserted::Refused;
        }
        let Some(head) = self.kept.get(&record.place()) else { return Inserted::New };
        match rank(record).cmp(&rank(head)) {
            std::cmp::Ordering::Greater => Inserted::New,
            std::cmp::Ordering::Equal => Inserted::Known,
            std::cmp::Ordering::Less => Inserted::Superseded,
        }
    }

    /// What inserting all of these would change, for those who write to disk first: a
    /// disk that takes the fresh ones and drops the replaced ones holds what the set holds.
    pub fn sift(&self, mut records: Vec<Record>) -> Sifted {
        // A secret may come with the storage or domain that it belongs to.
        records.retain(|record| !matches!(self.judge(record), Inserted::Known | Inserted::Superseded));
        let any = |is: fn(&Subject) -> bool| records.iter().any(|record| is(&record.subject()));
        let has_secrets = any(|subject| matches!(subject, Subject::Secret(_)));
        if any(|subject| *subject == Subject::Keyset)
            || has_secrets && any(|subject| matches!(subject, Subject::Storage(_) | Subject::Domain(_)))
        {
            let mut next = self.clone();
            next.insert_all(records);
            let fresh = next.held().filter(|record| !self.holds(record)).cloned().collect();
            let replaced = self.held().filter(|record| !next.holds(record)).map(|record| *record.hash()).collect();
            return Sifted { fresh, replaced };
        }
        let mut best: BTreeMap<(Subject, PublicKey), Record> = BTreeMap::new();
        for record in records.into_iter().filter(|record| self.judge(record) == Inserted::New) {
            let is_better = best.get(&record.place()).is_none_or(|other| rank(&record) > rank(other));
            if is_better {
                best.insert(record.place(), record);
            }
        }
        let before = |place| self.kept.get(place).into_iter().chain(self.boxes.get(place));
        let replaced = best.keys().flat_map(before).map(|record| *record.hash()).collect();
        Sifted { fresh: best.into_values().collect(), replaced }
    }

    /// Adds a record of this cluster.
    pub fn insert(&mut self, record: Record) -> Inserted {
        let inserted = self.judge(&record);
        if inserted == Inserted::New {
            let is_keyset = record.subject() == Subject::Keyset;
            self.keep(Arc::new(record));
            if is_keyset {
                self.review();
            }
        }
        inserted
    }

    /// Adds records of this cluster, those first on which it depends whether others are kept.
    pub fn insert_all(&mut self, records: impl IntoIterator<Item = Record>) {
        let mut records: Vec<Record> = records.into_iter().collect();
        // Of several keysets the newest: what an earlier one does not admit would be gone.
        records.sort_by(|a, b| a.subject().cmp(&b.subject()).then_with(|| rank(b).cmp(&rank(a))));
        records.into_iter().for_each(|record| _ = self.insert(record));
    }

    fn keep(&mut self, record: Arc<Record>) {
        if record.subject() == Subject::Keyset && *record.author() != self.root {
            // The keyset of the root before it goes, whatever its number is.
            let before = self.kept.remove(&(Subject::Keyset, std::mem::replace(&mut self.root, *record.author())));
            before.iter().for_each(|before| _ = self.by_hash.remove(before.hash()));
        }
        self.boxes.remove(&record.place());
        if let Some(replaced) = self.kept.insert(record.place(), record.clone()) {
            self.by_hash.remove(replaced.hash());
        }
        self.by_hash.insert(record);
    }

    /// Keeps what the newest keyset admits.
    fn review(&mut self) {
        let (kept, boxes) = (std::mem::take(&mut self.kept), std::mem::take(&mut self.boxes));
        self.by_hash = Trie::default();
        // In the order of the subjects: the keyset is the first.
        for (place, record) in kept.into_iter().chain(boxes) {
            match self.judge(&record) {
                Inserted::New => self.keep(record),
                Inserted::Refused if matches!(place.0, Subject::Secret(_)) => _ = self.boxes.insert(place, record),
                _ => {}
            }
        }
    }

    /// The first of these records that would be refused if all of them came.
    pub fn refused<'a>(&self, records: &'a [Record]) -> Option<&'a Record> {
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
        let (subject, author, version) = (record.subject(), record.author(), record.version());
        if subject == Subject::Keyset {
            // One that this program does not understand would leave it without any.
            return version.counter == 0 && record.keyset_under(&self.root).is_some();
        }
        let Some((number, keyset)) = self.keyset() else { return false };
        version.keyset <= number
            && may_author(keyset, &self.root, &subject, author)
            // Secrets of nothing would be room for whatever an orchestrator likes.
            && secret_id(&subject).is_none_or(|id| self.winner(&id.owner()).is_some())
    }

    /// All that is to be on disk.
    fn held(&self) -> impl Iterator<Item = &Record> {
        self.kept.values().chain(self.boxes.values()).map(Arc::as_ref)
    }

    fn holds(&self, record: &Record) -> bool {
        let at = record.place();
        self.kept.get(&at).or_else(|| self.boxes.get(&at)).is_some_and(|held| held.hash() == record.hash())
    }

    /// The record with this hash.
    pub fn get(&self, hash: &Hash) -> Option<&Record> {
        self.by_hash.get(hash).map(Arc::as_ref)
    }

    /// The records by their hashes, for reconciliation.
    pub fn by_hash(&self) -> &Trie<Arc<Record>> {
        &self.by_hash
    }

    /// How many records there are.
    pub fn count(&self) -> usize {
        self.kept.len()
    }

    /// All records, those that win nothing included.
    pub fn iter(&self) -> impl Iterator<Item = &Record> {
        self.kept.values().map(Arc::as_ref)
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
        self.kept.get(&(Subject::Keyset, self.root)).map(Arc::as_ref)
    }

    /// The orchestrators of the newest keyset, each with the addresses at which it is reached
    /// by its own word as well.
    pub fn roster(&self) -> Vec<Orchestrator> {
        let roster = self.keyset().map(|(_, keyset)| keyset.orchestrators.as_slice()).unwrap_or_default();
        let reached = |node: &Orchestrator| addresses::of(node, self.address(&node.id()));
        roster.iter().map(|node| Orchestrator { address: reached(node), ..node.clone() }).collect()
    }

    /// What an orchestrator says of where it is.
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
            Bound::Included(subject) => Bound::Included((*subject, LOWEST)),
            Bound::Excluded(subject) => Bound::Excluded((*subject, HIGHEST)),
            Bound::Unbounded => Bound::Unbounded,
        };
        let end = match subjects.end_bound() {
            Bound::Included(subject) => Bound::Included((*subject, HIGHEST)),
            Bound::Excluded(subject) => Bound::Excluded((*subject, LOWEST)),
            Bound::Unbounded => Bound::Unbounded,
        };
        let mut heads = self.kept.range((start, end)).peekable();
        std::iter::from_fn(move || {
            let ((subject, _), mut winner) = heads.next()?;
            while let Some((_, other)) = heads.next_if(|((next, _), _)| next == subject) {
                // The authors come in order: of equal versions the later one's counts.
                if (reach(other), other.version()) >= (reach(winner), winner.version()) {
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
            Payload::Storage(storage) if !storage.has(StorageFlag::Removed) => Some(storage),
            _ => None,
        }
    }

    /// All storages that were not removed, by repository id.
    pub fn storages(&self) -> impl Iterator<Item = &Storage> {
        let all = Subject::Storage(RepositoryId([0; 16]))..=Subject::Storage(RepositoryId([u8::MAX; 16]));
        self.winners_in(all).filter_map(|record| match record.payload() {
            Payload::Storage(storage) if !storage.has(StorageFlag::Removed) => Some(storage),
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

    /// To which secret an admin's word about its storage or domain commits. No version counts: whoever sealed it.
    pub fn commitment(&self, id: &SecretId) -> Option<&Hash> {
        match id {
            SecretId::StorageMinting(repository) => self.storage(repository).map(|storage| &storage.credential),
            SecretId::DomainIndex(domain) => self.domain(domain).map(|domain| &domain.index),
        }
    }

    /// The shared secrets that any record is about.
    pub fn secrets(&self) -> impl Iterator<Item = SecretId> {
        let first = Subject::Secret(SecretId::StorageMinting(RepositoryId([0; 16])));
        let last = Subject::Secret(SecretId::DomainIndex(DomainId([u8::MAX; 16])));
        let all = self.kept.range((first, LOWEST)..=(last, HIGHEST)).chain(&self.boxes);
        let ids: BTreeSet<SecretId> = all.filter_map(|((subject, _), _)| secret_id(subject)).collect();
        ids.into_iter().filter(|id| self.commitment(id).is_some())
    }

    /// All records about a subject, those that win nothing included.
    pub fn about(&self, subject: Subject) -> impl Iterator<Item = &Record> {
        self.kept.range((subject, LOWEST)..=(subject, HIGHEST)).map(|(_, record)| record.as_ref())
    }

    /// All that has boxes of a shared secret, also by who has left: the newest first.
    pub fn sealed(&self, id: SecretId) -> Vec<&Record> {
        let subject = Subject::Secret(id);
        let left = self.boxes.range((subject, LOWEST)..=(subject, HIGHEST)).map(|(_, record)| record.as_ref());
        let mut sealed: Vec<&Record> = self.about(subject).chain(left).collect();
        sealed.sort_by_key(|record| std::cmp::Reverse(record.version()));
        sealed
    }

    /// What somebody may do who is no admin. It may have expired.
    pub fn person(&self, key: &PublicKey) -> Option<&Person> {
        match self.winner(&Subject::Person(*key))?.payload() {
            Payload::Person(person) => Some(person),
            _ => None,
        }
    }

    /// Whether a client was revoked for good.
    pub fn client_revoked(&self, id: &ClientId) -> bool {
        self.keys_revoked(id, u64::MAX)
    }

    /// Whether the keys were revoked that a client has under this authority.
    pub fn keys_revoked(&self, id: &ClientId, authority: u64) -> bool {
        self.winner(&Subject::ClientRevocation(*id)).is_some_and(|revocation| authority <= reach(revocation))
    }

    /// Whether a token was revoked.
    pub fn token_revoked(&self, id: &TokenId) -> bool {
        self.winner(&Subject::TokenRevocation(*id)).is_some()
    }
}

/// The last authority whose keys a client's revocation ends. That counts before its version, so that none is ever
/// taken back.
fn reach(record: &Record) -> u64 {
    match record.payload() {
        Payload::ClientRevocation(revocation) => revocation.last_ended(),
        _ => u64::MAX,
    }
}

const LOWEST: PublicKey = PublicKey([0; 32]);
const HIGHEST: PublicKey = PublicKey([u8::MAX; 32]);

/// Of two records in one place, the higher is kept.
fn rank(record: &Record) -> (u64, Version, &Hash) {
    (reach(record), record.version(), record.hash())
}

/// Whether a keyset lets this author decide on this subject.
pub fn may_author(keyset: &Keyset, root: &PublicKey, subject: &Subject, author: &PublicKey) -> bool {
    let is_admin = || keyset.admins.iter().any(|admin| admin.key == *author);
    let is_orchestrator = || keyset.orchestrators.iter().any(|orchestrator| orchestrator.key == *author);
    let is_known = !matches!(subject, Subject::Unknown { .. });
    match subject.authors() {
        Authors::Root => author == root,
        Authors::Admins => is_admin(),
        // Sealed again for a newcomer by any orchestrator that has it. What nobody knows would have no bounds:
        // orchestrators sign new kinds once all of them know these.
        Authors::Orchestrators => is_admin() || is_known && is_orchestrator(),
        // Nobody says where another one is.
        Authors::Itself => is_known && is_orchestrator() && subject.parts().1.as_slice() == NodeId::of_key(author).0,
        Authors::Nobody => false,
    }
}

fn secret_id(subject: &Subject) -> Option<SecretId> {
    match subject {
        Subject::Secret(id) => Some(*id),
        _ => None,
    }
}
