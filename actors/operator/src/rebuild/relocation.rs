//! Gives the rebuilt cluster a primary other than the location that was read, so that a copy can stay a copy.
//!
//! Invariant: the recovered ledger describes the location that was read. The caller must therefore give the new primary
//! that location's objects before the rebuild, unless both are the same directory.

use env::Env;
use protocol::record::LocationSettings;
use protocol::{
    codec,
    failure::Failure,
    record::{Committed, Location, Payload, Person, Storage, StorageCredential, StorageFlag},
};

use super::{RecoveredCluster, location};

impl RecoveredCluster {
    /// The record of the storage that was read, as the lost orchestrators had it.
    pub fn lost_storage(&self) -> Result<&Storage, Failure> {
        self.records.storage(&self.repository).ok_or_else(|| Failure::corrupt("the ledger backup has no storage"))
    }

    /// The revision of the policies in the ledger backup, or 0 if it has none.
    pub fn policy_revision(&self) -> u64 {
        self.records.policy_index().ok().flatten().map_or(0, |index| index.number)
    }

    /// The people and services that have a role.
    pub fn people(&self) -> impl Iterator<Item = &Person> {
        self.records.winners().filter_map(|record| match record.payload() {
            Payload::Person(person) if person.role.is_some() => Some(person),
            _ => None,
        })
    }

    /// Puts the primary at this address, in its old slot. A copy that was read is no longer promoted.
    pub fn relocate(&mut self, env: &Env, address: &Storage, credential: &StorageCredential) -> Result<(), Failure> {
        let mut storage = self.lost_storage()?.clone();
        let old = storage.primary();
        let is_from_copy = self.promoted_storage.is_some();
        if is_from_copy
            && let Some(read) = self.changed_storage().map(Storage::primary)
            && let Some(mut copy) = storage.location(read.slot)
        {
            // A bucket may have been found at another address, or with another CA.
            if !location::is_directory(&read.storage) {
                copy.storage = read.storage;
            }
            // The operator's credential has replaced the lost one, and the record must name it.
            if let Some(secret) = self.secrets.get(&copy.credential_id()) {
                copy.storage.credential = secret.hash(&copy.credential_id());
                copy.storage.set_flag(StorageFlag::Role, secret.secret() == codec::encode(&StorageCredential::role()));
            }
            storage.set_location(copy)?;
        }

        let mut primary = Storage { repository: self.repository, name: old.storage.name.clone(), ..address.clone() };
        if !primary.ca_certificates.is_empty() {
            primary.public = old.storage.public_address().as_deref().map(ToString::to_string);
        }
        if storage.has_locations() {
            // The new primary is not on the old one's mount.
            let mut settings =
                LocationSettings { write_cache: None, ..LocationSettings { remote: None, ..old.settings.clone() } };
            settings.is_removable &= !is_from_copy;
            storage.set_location(Location { storage: primary, settings, ..old })?;
        } else {
            storage = primary;
        }
        if is_from_copy {
            control::damage::refill::begin(&mut storage, env.clock.now())?;
        }

        self.secrets.insert(storage.credential_id(), Committed::new(env.rng.array(), codec::encode(credential)));
        self.relocated_storage = Some(storage);
        self.moved_storage = None;
        self.storage_with_new_ca = None;
        self.promoted_storage = None;
        self.has_same_credential = false;
        Ok(())
    }
}
