//! The check of a copy's damage: finds the objects that are missing or corrupt there, and the snapshots that need them.
//!
//! A mark is the walk through all snapshots that finds the chunks they need.
//!
//! Invariant: the answer comes from the copy's own objects, so it stays true whatever happens to the primary (I25). It
//! takes a mark, and so runs only while some damage is known.

use std::collections::BTreeSet;

use control::copies::{CopiedObject, CopyContents, LocationListing, commit_key, record_damage};
use protocol::{
    failure::{Code, Failure},
    ids::SnapshotId,
    names::{ObjectKey, ObjectPrefix},
    record::StorageFlag,
    replicated::{CopyDamage, CopyPhase, CopyStep, LocationState, SnapshotRecord, Suspect},
    time::UnixMillis,
};

use super::{LocationTask, concurrent, mark::CopiedDomain, round::ATTESTATION_TIMEOUT, store::ObjectContent};
use crate::damage::inventory;

/// The passes of one check. A mark may come across further rot, whose effect only the next pass finds.
const CHECK_PASSES_MAX: u32 = 3;

/// The reasons for a check, besides the damage that the ledger knows.
#[derive(Default)]
pub(super) struct DamageHints {
    /// The objects that a round could not read in the primary.
    pub skipped: Vec<ObjectKey>,
    /// Whether a sweep has found a snapshot incomplete.
    pub lacks_data: bool,
}

/// Counts an incomplete copy's damaged objects, without those that an earlier round has left out of its count. These
/// stay recorded until a prune deletes them, although a backup has stored their data again.
fn count_harmful(damage: &CopyDamage, before: &CopyDamage, counted_before: u64) -> u64 {
    let was_checked = |key: &ObjectKey| before.objects.iter().any(|object| object.key == *key);
    let total = damage.keys().count() as u64 + damage.unlisted_objects;
    let checked = damage.keys().filter(was_checked).count() as u64;
    let harmless = checked.saturating_sub(counted_before);
    // If there is no other damage, some of those objects are needed after all.
    if harmless < total { total - harmless } else { total.max(1) }
}

impl LocationTask {
    /// Checks and records what the copy lacks from before `began`. Returns the value for `CopyRound::damaged`.
    pub(super) async fn check_damage(&self, began: UnixMillis, hints: &DamageHints) -> Result<u64, Failure> {
        let before = self.location_state()?;
        let mut damage = CopyDamage::default();
        for _ in 0..CHECK_PASSES_MAX {
            let recorded = CopyContents::of(&self.location_state()?).damage().clone();
            damage = Box::pin(self.find_damage(began, &recorded, hints)).await?;
            if damage == recorded {
                break;
            }
            self.commit_step(CopyStep::Checked { damage: Box::new(damage.clone()), examined: recorded.unchecked })
                .await?;
            self.context.log.catch_up().await?;
            if !self.has_unchecked_damage()? {
                break;
            }
        }

        let holdings = CopyContents::after_round(began, damage);
        let shortfall = holdings.shortfall(&self.context.log.ledger().read(), &self.repository());
        if shortfall.is_some_and(|shortfall| shortfall.curable > 0) {
            Box::pin(self.check_primary_for_losses()).await;
        }
        Ok(self.count_damaged(began, holdings.damage(), &before))
    }

    /// Whether an object was found corrupt in the copy since its last check.
    pub(super) fn has_unchecked_damage(&self) -> Result<bool, Failure> {
        Ok(self.location_state()?.damage.is_some_and(|damage| !damage.unchecked.is_empty()))
    }

    /// The number of missing and corrupt objects, if the copy is incomplete because of them. `before` is the copy's
    /// state before this damage was recorded.
    pub(super) fn count_damaged(&self, began: UnixMillis, damage: &CopyDamage, before: &LocationState) -> u64 {
        let holdings = CopyContents::after_round(began, damage.clone());
        let shortfall = holdings.shortfall(&self.context.log.ledger().read(), &self.repository());
        let is_incomplete = shortfall.is_some_and(|shortfall| shortfall.snapshots > 0);
        let counted_before = before.round.map_or(0, |round| round.damaged);
        if is_incomplete {
            count_harmful(damage, &before.damage.clone().unwrap_or_default(), counted_before)
        } else {
            0
        }
    }

    /// Compares the primary's index with its listing, and waits for attestation. The primary would have sent what the
    /// copy lacks, so it has probably lost that data without knowing.
    async fn check_primary_for_losses(&self) {
        for domain in self.stored_domains() {
            if let Err(failure) = Box::pin(inventory::check_all(&self.context, self.repository(), domain)).await {
                tracing::warn!(%failure, "cannot check the primary for the objects that a copy lacks");
            }
        }
        let mut budget = ATTESTATION_TIMEOUT;
        self.await_attestation(&mut budget).await;
    }

    /// Makes one pass: finds which of the previously recorded, suspect or skipped objects are corrupt or missing in the
    /// copy, and which snapshots lack data there. It takes no mark if nothing suggests damage.
    async fn find_damage(
        &self,
        began: UnixMillis,
        recorded: &CopyDamage,
        hints: &DamageHints,
    ) -> Result<CopyDamage, Failure> {
        let primary_damage = self.primary_damage();
        let lost_in_primary: BTreeSet<ObjectKey> =
            primary_damage.suspects.iter().chain(&hints.skipped).copied().collect();
        let candidates: BTreeSet<ObjectKey> = lost_in_primary.iter().copied().chain(recorded.keys()).collect();
        let has_lacked = !recorded.snapshots.is_empty() || recorded.has_unlisted_snapshots;
        let may_lack = has_lacked || hints.lacks_data || !primary_damage.incomplete.is_empty();
        if candidates.is_empty() && !may_lack {
            return Ok(CopyDamage::default());
        }

        self.progress.begin(CopyPhase::Checking, 0, 0);
        let required = self.context.log.ledger().read().required_objects(&self.repository());
        let is_old_commit = |key: ObjectKey| {
            matches!(key.prefix, ObjectPrefix::Snapshot(_)) && !required.contains(&key) && !candidates.contains(&key)
        };
        let listing = self.target.list_all_unordered(|object| object.key().is_some_and(is_old_commit)).await?.objects;
        let is_listed = |key: ObjectKey| listing.contains(&key.into());

        let corrupt = self.corrupt_among(&candidates, &listing).await?;
        let mut objects = Vec::new();
        for key in corrupt.iter().filter_map(|(object, _)| object.key()) {
            objects.push(Suspect { key, is_missing: false });
        }
        for key in lost_in_primary.iter().copied().filter(|key| !is_listed(*key)) {
            objects.push(Suspect { key, is_missing: true });
        }
        if objects.is_empty() && !may_lack {
            return Ok(CopyDamage::default());
        }

        let incomplete = self.incomplete_snapshots(&listing, &corrupt).await?;
        let ledger = self.context.log.ledger().read();
        let lacks_data = |snapshot: &SnapshotRecord| {
            // A snapshot from after the start of the round is not expected in the copy yet.
            let is_absent = ledger.corrected_time(snapshot.relisted_at().unwrap_or(snapshot.at)) < began
                && !is_listed(commit_key(snapshot));
            is_absent || incomplete.contains(&snapshot.id)
        };
        Ok(record_damage(&ledger, &self.repository(), objects, lacks_data))
    }

    /// Reads those of these objects that the copy lists, and returns the ones that are not intact. An archive is not
    /// read.
    async fn corrupt_among(
        &self,
        keys: &BTreeSet<ObjectKey>,
        listing: &LocationListing,
    ) -> Result<LocationListing, Failure> {
        if self.is_archive() {
            return Ok(LocationListing::default());
        }
        let objects = keys.iter().map(|key| CopiedObject::from(*key));
        let listed: LocationListing = objects.filter_map(|object| Some((object, listing.len_of(&object)?))).collect();
        let is_corrupt =
            |object, _| async move { Ok(!matches!(self.target.read(object).await?, ObjectContent::Intact(_))) };
        concurrent::filter_objects(&listed, self.target.bytes_in_flight(), is_corrupt).await
    }

    /// The snapshots that have a commit in the copy, and lack data there. If the copy cannot be marked, the primary's
    /// attestation stands in, because a round has sent the copy all that is intact there.
    async fn incomplete_snapshots(
        &self,
        listing: &LocationListing,
        corrupt: &LocationListing,
    ) -> Result<BTreeSet<SnapshotId>, Failure> {
        let mut incomplete = BTreeSet::new();
        for domain in self.stored_domains() {
            if !self.is_archive() {
                let copied = CopiedDomain::new(self, domain, listing)?.with_corrupt(corrupt);
                match Box::pin(copied.mark_and_repair()).await {
                    Ok(marked) => {
                        incomplete.extend(marked.incomplete);
                        continue;
                    }
                    Err(failure) if failure.code != Code::Invalid => return Err(failure),
                    Err(failure) => {
                        tracing::warn!(%failure, copy = self.target.name(), "cannot check a copy's snapshots")
                    }
                }
            }
            incomplete.extend(self.primary_damage().incomplete.remove(&domain).unwrap_or_default());
        }
        Ok(incomplete)
    }

    fn is_archive(&self) -> bool {
        self.target.location.storage.has_flag(StorageFlag::Archive)
    }
}

#[cfg(test)]
mod tests {
    use protocol::{
        ids::{DomainId, LeaseId, Sha256},
        names::ObjectName,
    };

    use super::*;

    fn lacking(packs: &[u8]) -> CopyDamage {
        let missing = |pack: &u8| {
            let name = ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256([*pack; 32]) };
            Suspect { key: ObjectPrefix::Pack(DomainId([1; 16])).object(name), is_missing: true }
        };
        CopyDamage { objects: packs.iter().map(missing).collect(), ..CopyDamage::default() }
    }

    #[test]
    fn objects_without_which_the_copy_was_complete_are_not_counted() {
        let count = |now: &[u8], before: &[u8], counted| count_harmful(&lacking(now), &lacking(before), counted);
        assert_eq!(count(&[1, 2], &[], 0), 2);
        assert_eq!(count(&[1, 2, 3, 4], &[1, 2, 3], 0), 1);
        assert_eq!(count(&[1, 2, 3, 4], &[1, 2, 3, 4], 1), 1, "the next round");
        assert_eq!(count(&[4, 5], &[1, 2, 3, 4], 1), 2, "a prune has deleted the harmless ones");
        assert_eq!(count(&[1, 2], &[1, 2], 0), 2, "nothing else explains the loss");
        assert_eq!(count(&[], &[], 0), 1);
    }
}
