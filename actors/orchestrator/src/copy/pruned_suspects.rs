//! Ends the suspicion of packs that the primary lacks because a prune has deleted them (I16).
//!
//! A promoted copy still holds pruned packs, and one of them may become suspect there. If the former primary is promoted
//! again, no prune ever lists that pack, so nothing else would end its report.
//!
//! Invariant: a pack stops being suspect only when no snapshot needs it and no backup can reuse it (I12).

use std::collections::BTreeSet;

use control::copies::{CopiedObject, LocationListing, ObjectDirectory};
use protocol::{
    failure::Failure,
    ids::DomainId,
    names::{ObjectKey, ObjectName},
};

use super::{LocationTask, concurrent};
use crate::index::{store::DomainStore, unindexed};

impl LocationTask {
    /// Takes the suspect packs that a deletion record names, and that the primary lacks, out of the index and the
    /// suspect set.
    pub async fn clear_pruned_suspects(&self) -> Result<(), Failure> {
        let repository = self.repository();
        for domain in self.stored_domains() {
            let unneeded = self.unneeded_suspects(domain);
            let packs = self.deleted_among(domain, &unneeded).await?;
            if packs.is_empty() {
                continue;
            }
            Box::pin(unindexed::remove_packs(&self.context, repository, domain, &packs)).await?;
            // A snapshot may have been undeleted meanwhile, or a segment may have turned out to be damaged.
            let unneeded = self.unneeded_suspects(domain);
            let cleared = unneeded.iter().filter(|(pack, _)| packs.contains(&pack.name));
            let cleared: Vec<ObjectKey> = cleared.filter_map(|(pack, _)| pack.key()).collect();
            DomainStore::open(&self.context, repository, domain)?.clear_suspect(&cleared).await?;
        }
        Ok(())
    }

    /// The suspect packs of a pruned domain. The result is empty unless it is certain that no snapshot or running
    /// backup needs them.
    fn unneeded_suspects(&self, domain: DomainId) -> LocationListing {
        let damage = self.primary_damage();
        let repository = self.repository();
        let ledger = self.context.log.ledger().read();
        let Some(reuse) = ledger.dedup_state(&repository, &domain) else { return LocationListing::default() };
        let is_between_prunes = reuse.pruning().has_ever_run() && reuse.pruning().batch().is_none();
        let may_be_needed = damage.awaits_attestation || damage.incomplete.contains_key(&domain);
        let may_be_reused =
            ledger.domain_leases(&repository, &domain).any(|lease| lease.suspect_epoch < reuse.suspect_epoch());
        if !is_between_prunes || may_be_needed || may_be_reused || reuse.needs_reindex() {
            return LocationListing::default();
        }
        let suspects = damage.suspects.into_iter().map(CopiedObject::from);
        suspects.filter(|object| object.directory == ObjectDirectory::Pack(domain)).map(|pack| (pack, 0)).collect()
    }

    /// The packs among these that the primary lacks, and that a deletion record names.
    async fn deleted_among(&self, domain: DomainId, packs: &LocationListing) -> Result<BTreeSet<ObjectName>, Failure> {
        let is_missing = |pack, _| async move { Ok(self.primary.object_len(pack).await?.is_none()) };
        let missing = concurrent::filter_objects(packs, u64::MAX, is_missing).await?;
        let lost = self.classify_deletions(domain, &mut missing.clone()).await?.unrecorded;
        Ok(missing.iter().filter(|(pack, _)| !lost.contains(pack)).map(|(pack, _)| pack.name).collect())
    }
}
