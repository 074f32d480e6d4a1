//! Recognizes that a rebuild reads from a copy, and makes that copy the primary.

use protocol::{
    codec,
    failure::Failure,
    record::{Location, Storage, StorageCredential},
    time::UnixMillis,
};

use super::{RecoveredCluster, location};

impl RecoveredCluster {
    /// Returns the storage's record with the `given` location as its primary, if that is one of its copies. The old
    /// primary is dropped, because it may be in an attacker's hands.
    pub(super) fn promote_given_copy(
        &self,
        recorded: &Storage,
        (given, credential): (&Storage, &StorageCredential),
        now: UnixMillis,
    ) -> Result<Option<Storage>, Failure> {
        let locations = recorded.locations();
        let is_at_address = |candidate: &&Location| location::has_same_address(&candidate.storage, given);
        let has_credential = |candidate: &&Location| {
            location::has_same_bucket(&candidate.storage, given) && self.has_credential(candidate, credential)
        };
        // A disk carries its credential, and a new server may serve it at any address, even at the old primary's.
        let disk = locations.iter().filter(has_credential).find(|candidate| candidate.settings.is_removable);
        let matching = disk.or(locations.iter().find(is_at_address)).or(locations.iter().find(has_credential));
        let primary = recorded.primary().slot;
        let Some(copy) = matching.filter(|matching| matching.slot != primary) else { return Ok(None) };
        let mut promoted = recorded.clone();
        promoted.promote(copy.slot, now)?;
        promoted.remove_copy(primary)?;
        Ok(Some(promoted))
    }

    /// Whether the lost orchestrators used this credential for the location.
    pub fn has_credential(&self, location: &Location, credential: &StorageCredential) -> bool {
        self.secrets.get(&location.credential_id()).is_some_and(|secret| secret.secret() == codec::encode(credential))
    }

    /// The new record of the storage that was read, if it differs from the one in the ledger backup.
    pub(super) fn changed_storage(&self) -> Option<&Storage> {
        self.relocated_storage
            .as_ref()
            .or(self.moved_storage.as_ref())
            .or(self.storage_with_new_ca.as_ref())
            .or(self.promoted_storage.as_ref())
    }
}
