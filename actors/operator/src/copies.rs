//! Adds, changes, runs, promotes and removes the copies of a storage.
//!
//! A *round* brings a copy up to date. A *sweep* checks a copy, and deletes pruned data from it. A *marker* is the
//! object that says which repository a location holds.
//!
//! Invariant: each change is one new version of the storage's record, built on a version that an admin has signed.

use std::time::Duration;

use control::advice::Cure;
use protocol::{
    codec,
    failure::{Code, Failure},
    ids::RepositoryId,
    record::{Location, LocationSettings, Payload, Record, SecretId, Slot, Storage, StorageCredential, Subject},
    replicated::{CopyPhase, CopyProgress, CopyRequest, LocationState},
    wire,
};

use super::{ExpectedMarker, Operator, RETRY_DELAY, copy_checks, write_marker};

/// The first interval between two requests for a run's progress. It grows up to `RETRY_DELAY`.
const POLL_FIRST: Duration = Duration::from_millis(5);
/// The time that a promotion waits for a sweep to finish deleting.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(1800);

impl Operator {
    /// The newest record of a storage that a majority of the orchestrators can show.
    #[env::boxed]
    pub async fn storage(&self, repository: RepositoryId) -> Result<Storage, Failure> {
        let records = self.records_from_majority(&self.roster().await?, vec![Subject::Storage(repository)]).await?;
        let storage = self.authorized_records(records).await?.storage(&repository).cloned();
        storage.ok_or_else(|| Failure::not_found(format!("the cluster has no storage with repository {repository}")))
    }

    /// The locations of every storage, with their state.
    #[env::boxed]
    pub async fn copies(&self) -> Result<Vec<wire::StorageCopies>, Failure> {
        self.call(wire::GetCopies {}).await
    }

    /// Fails if `copy` cannot become a copy of its repository's storage. Nothing is written.
    #[env::boxed]
    pub async fn check_copy(&self, copy: &Storage, credential: &StorageCredential) -> Result<(), Failure> {
        self.plan_copy(copy.clone(), credential, LocationSettings::default()).await.map(drop)
    }

    /// Adds a copy of the storage of `copy.repository`, or updates the copy with that name.
    #[env::boxed]
    pub async fn add_copy(
        &self,
        mut copy: Storage,
        credential: &StorageCredential,
        settings: LocationSettings,
    ) -> Result<Location, Failure> {
        let recorded = copy.credential_to_record(credential);
        let (mut storage, mut location) = self.plan_copy(copy, credential, settings).await?;
        copy_checks::refuse_alias(&self.env, &storage, &location, credential).await?;
        write_marker(&self.env, &self.cluster, &location.storage, credential, ExpectedMarker::KnownOrNothing).await?;
        let id = SecretId::of_location(storage.repository, location.slot);
        let credential = self.salted_secret(codec::encode(&recorded));
        location.storage.credential = credential.hash(&id);
        storage.set_location(location.clone())?;
        let secret = self.encrypt_for_orchestrators(id, &credential).await?;
        self.submit(vec![Payload::Storage(storage), Payload::Secret(secret)]).await?;
        Ok(location)
    }

    /// Returns the storage's next record, and the copy in it. An earlier copy of the same name keeps its slot only if
    /// it is the same location and still has its marker. Otherwise it is replaced.
    async fn plan_copy(
        &self,
        copy: Storage,
        credential: &StorageCredential,
        settings: LocationSettings,
    ) -> Result<(Storage, Location), Failure> {
        let mut storage = self.storage(copy.repository).await?;
        let earlier = storage.copies().into_iter().find(|known| known.storage.name == copy.name);
        let is_same_location = earlier.as_ref().is_some_and(|earlier| earlier.storage.has_same_address(&copy));
        let has_marker = copy_checks::check_contents(&self.env, &copy, credential, is_same_location).await?;
        // Each disk has a CA of its own, so a new CA at the same address may be an older disk.
        let is_other_disk = |earlier: &Location| {
            earlier.settings.is_removable && earlier.storage.ca_certificates != copy.ca_certificates
        };
        let has_marker = has_marker && !earlier.as_ref().is_some_and(is_other_disk);
        let mut location = Location { slot: storage.next_slot(), storage: copy, settings, since: self.env.clock.now() };
        match earlier {
            Some(earlier) if is_same_location && has_marker => {
                location.slot = earlier.slot;
                location.since = earlier.since;
            }
            // The rounds that the ledger has recorded for the old slot say nothing about what this location holds.
            Some(earlier) => _ = storage.remove_copy(earlier.slot)?,
            None => {}
        }
        storage.set_location(location.clone())?;
        Ok((storage, location))
    }

    /// Carries a known storage's copies over to a record that updates its primary.
    pub(super) async fn carry_over_copies(&self, storage: &mut Storage) -> Result<(), Failure> {
        let unverified = self.records(vec![Subject::Storage(storage.repository)]).await?;
        let records = self.authorized_records(unverified).await?;
        let recorded = match records.winner(&Subject::Storage(storage.repository)).map(Record::payload) {
            Some(Payload::Storage(recorded)) if recorded.has_locations() => recorded,
            _ => return Ok(()),
        };
        if let Some(copy) = recorded.copies().iter().find(|copy| copy.storage.has_same_address(storage)) {
            return Err(Failure::invalid(format!(
                "this is the copy {:?}: to store backups there, run `nuthatch storage copy promote`",
                copy.storage.name
            )));
        }
        storage.keep_locations_of(recorded);
        Ok(())
    }

    /// Replaces the settings of a copy or of the primary.
    #[env::boxed]
    pub async fn set_location_settings(
        &self,
        repository: RepositoryId,
        slot: Slot,
        settings: LocationSettings,
    ) -> Result<(), Failure> {
        let mut storage = self.storage(repository).await?;
        let location = storage.location(slot).ok_or_else(copy_removed_error)?;
        storage.set_location(Location { settings, ..location })?;
        self.submit(vec![Payload::Storage(storage)]).await
    }

    /// Has an orchestrator test whether it can renew the locks of a copy or of the primary.
    #[env::boxed]
    pub async fn test_locks(&self, repository: RepositoryId, slot: Slot) -> Result<wire::LockTrial, Failure> {
        self.link.call_with_scrub_timeout(wire::TestLocks { repository, slot }).await
    }

    /// Removes a copy from the storage's record. No object is deleted.
    #[env::boxed]
    pub async fn remove_copy(&self, repository: RepositoryId, slot: Slot) -> Result<(), Failure> {
        let mut storage = self.storage(repository).await?;
        if storage.location(slot).is_some() {
            storage.remove_copy(slot)?;
        }
        self.submit(vec![Payload::Storage(storage)]).await
    }

    /// Makes a copy the primary, and the primary a copy. It first waits up to `SWEEP_TIMEOUT` while a sweep is deleting
    /// from the copy. The caller brings the copy up to date beforehand, if it can. Snapshots that must stand in for
    /// those which the copy lacks are listed again.
    #[env::boxed]
    pub async fn promote_copy(&self, repository: RepositoryId, slot: Slot) -> Result<(), Failure> {
        let deadline = self.env.clock.monotonic() + SWEEP_TIMEOUT;
        let is_deleting = |state: LocationState| state.progress.is_some_and(|it| it.phase == CopyPhase::Deleting);
        while is_deleting(self.location_state(repository, slot).await?) && self.env.clock.monotonic() < deadline {
            self.env.clock.sleep(RETRY_DELAY).await;
        }
        let mut storage = self.storage(repository).await?;
        let mut relistings = Vec::new();
        if storage.primary().slot != slot {
            let copy = storage.location(slot).ok_or_else(copy_removed_error)?;
            relistings = self.relist_for_copies(repository, &[copy]).await?;
            storage.promote(slot, self.env.clock.now())?;
        }
        self.submit(vec![Payload::Storage(storage)]).await?;
        self.finish_relisting(&relistings).await
    }

    /// Asks the leader for a round, and waits until it has ended. A run that fails gives `Code::Unavailable`. There is
    /// no progress until both locations have answered.
    pub async fn run_copy(
        &self,
        repository: RepositoryId,
        slot: Slot,
        request: CopyRequest,
        mut on_progress: impl FnMut(Option<&CopyProgress>) + Send,
    ) -> Result<LocationState, Failure> {
        let number = self.call(wire::RunCopy { repository, slot, request }).await?;
        let mut delay = POLL_FIRST;
        loop {
            let state = self.location_state(repository, slot).await?;
            if state.answered >= number {
                return match state.answer {
                    Some(error) => Err(Failure::new(Code::Unavailable, error)),
                    None => Ok(state),
                };
            }
            on_progress(state.progress.as_ref());
            self.env.clock.sleep(delay).await;
            delay = RETRY_DELAY.min(delay * 9 / 8);
        }
    }

    /// The ledger's state of a copy or of the primary.
    #[env::boxed]
    pub async fn location_state(&self, repository: RepositoryId, slot: Slot) -> Result<LocationState, Failure> {
        let storages = self.copies().await?;
        let storage =
            storages.into_iter().find(|storage| storage.repository == repository).ok_or_else(copy_removed_error)?;
        let mut locations = storage.copies.into_iter().chain([storage.primary]);
        let location = locations.find(|location| location.slot == slot).ok_or_else(copy_removed_error)?;
        Ok(location.state)
    }
}

fn copy_removed_error() -> Failure {
    Failure::not_found(format!("this copy has just been removed or replaced: {} shows the copies", Cure::ListCopies))
}
