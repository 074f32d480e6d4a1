//! Replaces missing and damaged objects with intact ones from another location.
//!
//! A suspect object is possibly damaged, and is excluded from deduplication. A round is one comparison of a copy with
//! the primary, which sends each side the objects that it lacks.
//!
//! Invariant: an object is deleted only after it was found damaged, and while verified bytes of it are at hand. Only
//! damage in the primary makes an object suspect.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use control::copies::{CopiedObject, LocationListing, is_just_promoted};
use futures_util::future::join_all;
use protocol::{
    failure::{Code, Failure},
    ids::DomainId,
    limits,
    names::{ObjectKey, ObjectPrefix},
    replicated::{CopyDamage, CopyStep, Suspect},
};

use super::{
    LocationTask, concurrent,
    store::{LocationStore, ObjectContent},
};
use crate::{damage::inventory, index::store::DomainStore};

/// The numbers of required objects that no listing has, by whether the primary has them nevertheless.
pub struct UnlistedCounts {
    pub present: u64,
    pub missing: u64,
}

impl LocationTask {
    /// The suspect objects of the repository, each with the epoch in which it became suspect.
    pub fn suspect_epochs(&self) -> BTreeMap<ObjectKey, u64> {
        let ledger = self.context.log.ledger().read();
        let mut suspects = BTreeMap::new();
        for (_, reuse) in ledger.dedup_states().filter(|((repository, _), _)| *repository == self.repository()) {
            suspects.extend(
                reuse.suspects().filter_map(|suspect| Some((suspect.key, reuse.epoch_of_suspect(&suspect.key)?))),
            );
        }
        suspects
    }

    /// The suspect segments of pruned domains. When one returns to use, the index is rebuilt from the packs for the last
    /// time, so a round must bring back the lost packs first.
    pub(super) fn segments_awaiting_round(&self) -> BTreeSet<ObjectKey> {
        let suspects = self.suspect_epochs();
        let ledger = self.context.log.ledger().read();
        let is_pruned = |domain| {
            ledger.dedup_state(&self.repository(), &domain).is_some_and(|reuse| reuse.pruning().has_ever_run())
        };
        suspects
            .into_keys()
            .filter(|key| matches!(key.prefix, ObjectPrefix::Index(domain) if is_pruned(domain)))
            .collect()
    }

    /// Repairs these suspect objects from the copies, and returns them to use.
    pub async fn repair_suspects(&self, mut keys: Vec<ObjectKey>) -> Result<(), Failure> {
        let awaiting_round = self.segments_awaiting_round();
        keys.retain(|key| !awaiting_round.contains(key));
        let repaired = self.repair_suspects_from(&self.online_copies().await, keys.clone()).await;
        self.context.rescues.record_repair_attempt(self.repository(), &keys);
        repaired
    }

    pub(super) async fn repair_suspects_from(
        &self,
        copies: &[LocationStore],
        keys: Vec<ObjectKey>,
    ) -> Result<(), Failure> {
        // The lengths are unknown, and only bound the memory.
        let suspects: LocationListing =
            keys.into_iter().map(|key| (key.into(), limits::PACK_BYTES_TARGET as u64)).collect();
        let repair = |object, _| self.repair_suspect(copies, object);
        concurrent::filter_objects(&suspects, self.primary.bytes_in_flight(), repair).await.map(drop)
    }

    /// Repairs one suspect object in the primary from the first copy that has it intact, and then scrubs it. Returns
    /// whether the object is no longer suspect.
    async fn repair_suspect(&self, copies: &[LocationStore], object: CopiedObject) -> Result<bool, Failure> {
        let Some((key, domain)) = object.key().zip(self.primary.domain_of(object)) else { return Ok(false) };
        let store = DomainStore::open(&self.context, self.repository(), domain)?;
        let is_new_primary = is_just_promoted(&self.primary.location, self.context.now());
        match self.fetch_intact(copies, object).await? {
            Some(bytes) => match self.primary.read(object).await? {
                ObjectContent::Intact(_) => {}
                // A prune may have deleted it meanwhile.
                ObjectContent::Missing if store.suspect_since(&key).is_none() => return Ok(false),
                ObjectContent::Missing => {
                    let is_written = self.primary.write(object, &bytes).await?;
                    let counts_as_repair = is_written && !is_new_primary;
                    self.record_repairs(&self.primary, u64::from(counts_as_repair)).await?;
                }
                ObjectContent::Corrupt | ObjectContent::Unreadable => {
                    self.replace_damaged(&self.primary, object, &bytes).await?
                }
            },
            // The object may have been damaged only in the former primary.
            None if is_new_primary && !self.confirmed_damage.read().contains(&key) => {}
            None => return Ok(false),
        }
        // A pack with the right hash stays suspect if its author wrote a false table of contents.
        if store.confirm_damage(key).await?.is_some() {
            self.confirmed_damage.write(|keys| keys.insert(key));
            return Ok(false);
        }
        store.clear_suspect(&[key]).await.map(|()| true)
    }

    /// Reads an object in `target`, and replaces it if it is damaged. Returns whether it was replaced. A missing object
    /// is left to the next round, which knows whether it was pruned.
    pub(super) async fn verify_and_repair(
        &self,
        target: &LocationStore,
        object: CopiedObject,
    ) -> Result<bool, Failure> {
        if matches!(target.read(object).await?, ObjectContent::Intact(_) | ObjectContent::Missing) {
            return Ok(false);
        }
        if !target.is_primary {
            let repaired = Box::pin(self.repair_from(std::slice::from_ref(&self.primary), target, object)).await;
            if repaired.is_err() {
                self.report_damage(target, object).await?;
            }
            return repaired;
        }
        match Box::pin(self.repair_from(&self.online_copies().await, target, object)).await {
            Err(failure) if failure.code != Code::Fenced => {
                // Backups must stop reusing it, and the repair of suspect objects tries again.
                tracing::warn!(%object, %failure, "cannot repair an object yet");
                self.report_damage(target, object).await.map(|()| false)
            }
            repaired => repaired,
        }
    }

    /// Verifies an object in the primary and in this copy. Returns whether either was replaced.
    pub(super) async fn repair_both(&self, object: CopiedObject) -> Result<bool, Failure> {
        Ok(self.verify_and_repair(&self.primary, object).await? || self.verify_and_repair(&self.target, object).await?)
    }

    /// Replaces an object in `target` from the first source that has it intact. If none has, it records the damage and
    /// returns false.
    async fn repair_from(
        &self,
        sources: &[LocationStore],
        target: &LocationStore,
        object: CopiedObject,
    ) -> Result<bool, Failure> {
        match self.fetch_intact(sources, object).await? {
            Some(bytes) => self.replace_damaged(target, object, &bytes).await.map(|()| true),
            None => self.report_damage(target, object).await.map(|()| false),
        }
    }

    async fn online_copies(&self) -> Vec<LocationStore> {
        let opened = self.storage.copies().into_iter().map(|copy| async move {
            let store = LocationStore::open(&self.context, &self.storage, copy.slot).ok()?;
            store.check_marker().await.ok()?;
            Some(store)
        });
        join_all(opened).await.into_iter().flatten().collect()
    }

    /// The bytes from the first source that has them intact. Returns None only if every source has answered.
    async fn fetch_intact(&self, sources: &[LocationStore], object: CopiedObject) -> Result<Option<Bytes>, Failure> {
        let mut outcome = Ok(None);
        for source in sources {
            match source.read(object).await {
                Ok(ObjectContent::Intact(bytes)) => return Ok(Some(bytes)),
                Ok(ObjectContent::Missing) => {}
                Ok(ObjectContent::Corrupt | ObjectContent::Unreadable) => self.report_damage(source, object).await?,
                Err(failure) => outcome = Err(failure),
            }
        }
        outcome
    }

    /// Replaces a damaged object with verified bytes.
    async fn replace_damaged(
        &self,
        target: &LocationStore,
        object: CopiedObject,
        bytes: &Bytes,
    ) -> Result<(), Failure> {
        let _replacing = target.objects.replace_lock.lock().await;
        // A scrub, a round and the repair of suspect objects can all find the same damage.
        if matches!(target.read(object).await?, ObjectContent::Intact(_)) {
            return Ok(());
        }
        self.check_claim_and_owner().await?;
        // Most of a damaged pack is still readable, so it is not deleted from a location that refuses uploads.
        match target.write(object, bytes).await {
            Err(failure) if failure.code != Code::Retry => return Err(failure),
            // A server that never overwrites may close the connection instead of saying so.
            Err(_) | Ok(_) => {}
        }
        if !matches!(target.read(object).await?, ObjectContent::Intact(_)) {
            self.check_claim().await?;
            target.delete(object).await?;
            target.write(object, bytes).await?;
            target.confirm_stored(object, bytes.len() as u64).await?;
        }
        tracing::info!(location = target.name(), %object, "replaced a damaged object");
        self.record_repairs(target, 1).await
    }

    /// Adds repaired objects to the location's count in the ledger. Objects that refill a primary do not count.
    pub(super) async fn record_repairs(&self, target: &LocationStore, objects: u64) -> Result<(), Failure> {
        let now = self.context.now();
        let is_refill = target.is_primary
            && control::damage::refill::is_running(&self.storage, &self.context.log.ledger().read(), now);
        if objects == 0 || is_refill {
            return Ok(());
        }
        tracing::warn!(location = target.name(), objects, "repaired missing or damaged objects from another location");
        self.commit_step(CopyStep::Repaired { slot: target.location.slot, objects }).await
    }

    /// Records damage that was not repaired. In the primary, the object becomes suspect. In a copy, it awaits a check.
    pub(super) async fn report_damage(&self, location: &LocationStore, object: CopiedObject) -> Result<(), Failure> {
        tracing::warn!(location = location.name(), %object, "an object is damaged");
        if location.is_primary {
            return self.mark_suspect(&[object], false).await;
        }
        let slot = location.location.slot;
        let recorded = self.context.log.ledger().read().location_state(&self.repository(), slot).damage;
        // Otherwise each read of an object that the list has no space for would cause another check.
        let is_full = |damage: &CopyDamage| {
            damage.objects.iter().filter(|object| !object.is_missing).count() >= limits::COPY_DAMAGED_OBJECTS_MAX
        };
        let is_new = |key: &ObjectKey| recorded.is_none_or(|damage| !damage.has_object(key) && !is_full(&damage));
        let Some(key) = object.key().filter(is_new) else { return Ok(()) };
        if !self.can_record_copy_damage() {
            return Ok(());
        }
        self.commit_step(CopyStep::Corrupt { slot, objects: vec![key] }).await?;
        self.context.log.catch_up().await.map(drop)
    }

    /// Marks objects of the primary as suspect, each in its domain. Objects without a known domain are skipped.
    pub(super) async fn mark_suspect(&self, objects: &[CopiedObject], is_missing: bool) -> Result<(), Failure> {
        let mut domains: BTreeMap<DomainId, Vec<Suspect>> = BTreeMap::new();
        for (key, domain) in objects.iter().filter_map(|object| object.key().zip(self.primary.domain_of(*object))) {
            domains.entry(domain).or_default().push(Suspect { key, is_missing });
        }
        for (domain, suspects) in domains {
            match DomainStore::open(&self.context, self.repository(), domain)?.mark_suspect(&suspects).await {
                // The suspect set is full, which must not keep the intact objects from being copied.
                Err(failure) if failure.code == Code::Invalid => tracing::warn!(%failure, "cannot record damage"),
                marked => marked?,
            }
        }
        Ok(())
    }

    /// Marks the required objects as suspect that are neither in one of these listings nor in the primary.
    pub(super) async fn check_required(
        &self,
        required: &BTreeSet<ObjectKey>,
        listings: &[&LocationListing],
    ) -> Result<UnlistedCounts, Failure> {
        let suspects = self.suspect_epochs();
        let unlisted: LocationListing = (required.iter().filter(|key| !suspects.contains_key(key)))
            .map(|key| (CopiedObject::from(*key), 0))
            .filter(|(object, _)| !listings.iter().any(|listing| listing.contains(object)))
            .collect();
        let is_missing = |object, _| async move { Ok(self.primary.object_len(object).await?.is_none()) };
        let missing = concurrent::filter_objects(&unlisted, u64::MAX, is_missing).await?;
        let objects: Vec<CopiedObject> = missing.iter().map(|(object, _)| object).collect();
        self.mark_suspect(&objects, true).await?;
        Ok(UnlistedCounts { present: unlisted.count() - missing.count(), missing: missing.count() })
    }

    /// Marks the objects that a copy lacks after its promotion to primary as suspect: packs, index segments and
    /// commits. A round would find them too, but none can run against the former primary while that is offline.
    pub async fn check_promoted(&self) -> Result<(), Failure> {
        let required = self.context.log.ledger().read().required_objects(&self.repository());
        // This checks the published segments and their packs. The listing below also covers the commits.
        for domain in self.stored_domains() {
            Box::pin(inventory::check_all(&self.context, self.repository(), domain)).await?;
        }
        let is_omitted = |object: CopiedObject| object.key().is_none_or(|key| !required.contains(&key));
        let listed = self.primary.list_all(is_omitted).await?;
        self.check_required(&required, &[&listed.objects]).await.map(drop)
    }
}
