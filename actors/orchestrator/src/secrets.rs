//! The secrets that orchestrators share, and the storage connections, which are opened on first use with their
//! decrypted credentials.
//!
//! Invariant: a secret is valid if it matches an admin-signed commitment, regardless of its record's author and
//! version, so no orchestrator can substitute another. It is decrypted only in memory, and dropped when replaced.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use actors_net::{identity::NodeIdentity, metrics::CallRecorder, shared::SingleWriter};
use control::records::RecordSet;
use env::{Env, ObjectStore};
use protocol::{
    codec,
    failure::{Code, Failure},
    format::keys::IndexKeys,
    ids::{DomainId, EncryptionKey, Hash, RepositoryId},
    record::{Committed, Location, Payload, Record, SecretId, Slot, StorageCredential, Subject},
};

use crate::{marker_check::VerifiedStore, measured_store::MeasuredStore};

/// Decrypts the shared secrets, and caches the storage connections that use them.
#[derive(Clone)]
pub struct SharedSecrets(Arc<SecretsState>);

struct SecretsState {
    env: Env,
    identity: NodeIdentity,
    records: SingleWriter<RecordSet>,
    /// The stores by repository and slot. The primary has the key `None`.
    open_stores: Mutex<BTreeMap<(RepositoryId, Option<Slot>), OpenedLocation>>,
    /// The cache of `is_valid_for_all`: the record hash and commitment last verified for each secret.
    verified: Mutex<BTreeMap<SecretId, (Hash, Hash)>>,
    /// The calls to each location. They outlive its store, which is replaced whenever the storage's record changes.
    calls: Mutex<BTreeMap<LocationName, CallRecorder>>,
}

/// The name of a storage, and that of its copy. The second is empty for the primary.
pub type LocationName = (String, String);

struct OpenedLocation {
    /// The hash of the storage record that it was built from.
    record_hash: Hash,
    /// The location as that record describes it.
    location: Location,
    store: Arc<VerifiedStore>,
}

impl SharedSecrets {
    /// Secrets of the storages in `records`.
    pub fn new(env: &Env, identity: NodeIdentity, records: SingleWriter<RecordSet>) -> Self {
        let open_stores = Mutex::default();
        let verified = Mutex::default();
        let calls = Mutex::default();
        Self(Arc::new(SecretsState { env: env.clone(), identity, records, open_stores, verified, calls }))
    }

    /// The calls to each location that has been used.
    pub fn storage_calls(&self) -> BTreeMap<LocationName, CallRecorder> {
        lock(&self.0.calls).clone()
    }

    /// The store of a repository.
    pub fn primary_store(&self, repository: &RepositoryId) -> Result<Arc<dyn ObjectStore>, Failure> {
        Ok(self.verified_store(repository)?)
    }

    /// The stores of all storages whose credential this orchestrator has.
    pub fn primary_stores(&self) -> Vec<Arc<VerifiedStore>> {
        let repositories: Vec<_> = self.0.records.read().storages().map(|storage| storage.repository).collect();
        repositories.iter().filter_map(|repository| self.verified_store(repository).ok()).collect()
    }

    /// The store of a repository, for callers that ask about its marker.
    pub fn verified_store(&self, repository: &RepositoryId) -> Result<Arc<VerifiedStore>, Failure> {
        self.location_store(repository, None)
    }

    /// The store of the location in a slot, or with `None` of the primary.
    pub fn location_store(&self, repository: &RepositoryId, slot: Option<Slot>) -> Result<Arc<VerifiedStore>, Failure> {
        let inner = &*self.0;
        let records = inner.records.read();
        if records.is_storage_removed(repository) {
            return Err(Failure::not_found(format!("the storage of repository {repository} was removed")));
        }
        let storage_record = records.winner(&Subject::Storage(*repository));
        // Retryable: the caller has a record that names the repository, so this node has just not received it yet.
        let storage_record = storage_record.ok_or_else(|| {
            Failure::retry(format!("the storage of repository {repository} has not reached this orchestrator yet"))
        })?;

        // A store is reused until its record changes.
        let record_hash = *storage_record.hash();
        let mut open_stores = lock(&inner.open_stores);
        if let Some(open) = open_stores.get(&(*repository, slot)).filter(|open| open.record_hash == record_hash) {
            return Ok(open.store.clone());
        }

        let Payload::Storage(storage) = storage_record.payload() else {
            return Err(Failure::internal("a record is stored under the wrong subject"));
        };
        let location = match slot {
            None => storage.primary(),
            Some(slot) if slot >= storage.next_slot() => {
                return Err(Failure::retry("that copy has not reached this orchestrator yet"));
            }
            Some(slot) => storage.location(slot).ok_or_else(|| Failure::not_found("that copy was removed"))?,
        };
        let is_primary = location.slot == storage.primary().slot;
        let copy_name = if is_primary { String::new() } else { location.storage.name.clone() };
        let metric_labels = (storage.name.clone(), copy_name);
        let storage = if slot.is_some() { &location.storage } else { storage };

        let opened = self.decrypt_from(&records, &location.credential_id())?;
        let credential: StorageCredential = codec::decode("storage credential", opened.secret())?;
        // Another orchestrator may have the role that this one lacks.
        let code = if credential.is_role() { Code::Retry } else { Code::Invalid };
        let store =
            inner.env.storages.store(storage, &credential).map_err(|error| Failure::new(code, error.to_string()))?;
        let clock = &inner.env.clock;
        let calls = lock(&inner.calls).entry(metric_labels).or_insert_with(|| CallRecorder::new(clock.clone())).clone();
        let mut store = VerifiedStore::new(Arc::new(MeasuredStore { store, calls }), storage, clock.clone());
        store.is_credential_temporary = credential.session_token.is_some();
        if let Some(old) = open_stores.get(&(*repository, slot)) {
            let findings = old.store.lock_findings.read().after_change(&old.location, &location);
            store.lock_findings = SingleWriter::new(findings);
        }
        let store = Arc::new(store);
        open_stores.insert((*repository, slot), OpenedLocation { record_hash, location, store: store.clone() });
        Ok(store)
    }

    /// Decrypts a shared secret.
    pub fn decrypt(&self, id: &SecretId) -> Result<Committed, Failure> {
        self.decrypt_from(&self.0.records.read(), id)
    }

    /// The index keys of a domain.
    pub fn index_keys(&self, domain: &DomainId) -> Result<IndexKeys, Failure> {
        let opened = self.decrypt(&SecretId::DomainIndex(*domain))?;
        Ok(codec::decode("index keys", opened.secret())?)
    }

    /// Decrypts a shared secret from these records.
    pub fn decrypt_from(&self, records: &RecordSet, id: &SecretId) -> Result<Committed, Failure> {
        let missing = || Failure::retry(format!("the secret {id:?} has not reached this orchestrator yet"));
        let commitment = records.secret_commitment(id).ok_or_else(missing)?;
        records
            .secret_records(*id)
            .into_iter()
            .find_map(|record| self.decrypt_own_box(record, id, &commitment))
            .ok_or_else(missing)
    }

    /// Whether a record holds the secret with the commitment `commitment` for each of its recipients. The last success
    /// for each secret is cached.
    pub fn is_valid_for_all(&self, record: &Record, id: &SecretId, commitment: &Hash) -> bool {
        let verified_hashes = (*record.hash(), *commitment);
        if lock(&self.0.verified).get(id) == Some(&verified_hashes) {
            return true;
        }
        let opened = self.decrypt_own_box(record, id, commitment);
        let is_good = opened.is_some_and(|opened| match record.payload() {
            Payload::Secret(secret) => secret.all_boxes_contain(&opened),
            _ => false,
        });
        if is_good {
            lock(&self.0.verified).insert(*id, verified_hashes);
        }
        is_good
    }

    /// Opens this orchestrator's box in a record. None if it has none, or another secret is in it.
    fn decrypt_own_box(&self, record: &Record, id: &SecretId, commitment: &Hash) -> Option<Committed> {
        let key = self.0.identity.decryption_key();
        let opened = key.decrypt(box_for(record, key.public())?, &codec::encode(&Subject::Secret(*id))).ok()?;
        Committed::from_bytes(&opened).ok().filter(|opened| opened.hash(id) == *commitment)
    }
}

/// The box of a shared secret that one orchestrator can open.
pub fn box_for(record: &Record, key: EncryptionKey) -> Option<&protocol::crypto::encryption::EncryptedBox> {
    match record.payload() {
        Payload::Secret(secret) => secret.box_for(key),
        _ => None,
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
