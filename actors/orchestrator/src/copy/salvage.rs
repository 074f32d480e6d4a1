//! Completes snapshots in a pruned domain with data that the primary has lost, and that a copy has in other packs.
//!
//! A copy that has missed a prune lacks the repacked packs, but has the same chunks in the pruned ones.
//!
//! Invariant: a pruned pack returns only if an incomplete snapshot needs it, and under a new name, because a late delete
//! could still remove its old one.

use std::{collections::BTreeSet, ops::Range};

use bytes::Bytes;
use control::{
    copies::{CopiedObject, LocationListing, ObjectDirectory},
    ledger::{KnownDamage, MemberRoots},
    prune::IndexedFor,
};
use protocol::{
    failure::Failure,
    format::commit::CommitObject,
    ids::{DomainId, SnapshotId},
    names::ObjectName,
};

use super::{LocationTask, concurrent, store::ObjectContent, transfer::TransferTotals};
use crate::{
    index::{store::IndexPublisher, unindexed},
    mark::{ChunkSelection, MarkListing, MarkWalk, PackSource, PruneActivity, SnapshotRoots},
};

/// The packs of one domain in the primary and a copy.
struct SalvagePacks<'a> {
    task: &'a LocationTask,
    domain: DomainId,
    /// The primary's packs that are not suspect.
    usable: LocationListing,
    /// The copy's other packs.
    candidates: LocationListing,
}

#[env::boxed]
impl PackSource for SalvagePacks<'_> {
    async fn read_range(&self, name: ObjectName, range: Range<u64>) -> Result<Option<Bytes>, Failure> {
        let pack = CopiedObject { directory: ObjectDirectory::Pack(self.domain), name };
        let location = if self.candidates.contains(&pack) { &self.task.target } else { &self.task.primary };
        location.read_range(pack, range).await
    }
}

impl<'a> SalvagePacks<'a> {
    async fn list(task: &'a LocationTask, domain: DomainId) -> Result<Self, Failure> {
        let directory = [format!("domain/{domain}/pack")];
        let (mut usable, mut candidates) =
            tokio::try_join!(task.primary.list(&directory), task.target.list(&directory))?;
        let suspects = task.suspect_epochs();
        usable.remove(|pack| pack.key().is_some_and(|key| suspects.contains_key(&key)));
        candidates.remove(|pack| usable.contains(pack));
        Ok(Self { task, domain, usable, candidates })
    }

    /// The candidates with a chunk that these snapshots need and that no usable pack has.
    async fn needed_candidates(&self, snapshots: &BTreeSet<SnapshotId>) -> Result<LocationListing, Failure> {
        if self.candidates.is_empty() {
            return Ok(LocationListing::default());
        }
        let context = &self.task.context;
        let mut packs = MarkListing::new(&context.env);
        for (pack, len) in self.usable.iter().chain(self.candidates.iter()) {
            packs.push(pack.name, len);
        }
        let mark = packs.into_mark().await?;
        mark.load_tables(self, &context.secrets.index_keys(&self.domain)?, None, &PruneActivity::default()).await?;
        mark.update_packs(pack_names(&self.usable), |pack| pack.indexed_for = IndexedFor::AllMembers).await;

        let mut walk = MarkWalk::new(&mark);
        for member in self.owners_of(snapshots) {
            let trees = self.read_roots(&member).await?;
            walk.walk_client(self, &member.keeper_keys, &trees).await?;
        }
        walk.finish().await?;

        let useful = mark.select_named_packs(pack_names(&self.candidates), ChunkSelection::Useful).await?;
        let is_useful = |pack: &CopiedObject| useful.get(&pack.name).is_some_and(|pack| !pack.offsets.is_empty());
        Ok(self.candidates.iter().filter(|(pack, _)| is_useful(pack)).collect())
    }

    /// The members who own these snapshots, each with no other roots.
    fn owners_of(&self, snapshots: &BTreeSet<SnapshotId>) -> Vec<MemberRoots> {
        let input = self.task.context.log.ledger().read().mark_input(&self.task.repository(), &self.domain, &[]);
        let mut members = input.map(|input| input.members).unwrap_or_default();
        for member in members.iter_mut() {
            member.roots.retain(|root| snapshots.contains(&root.id));
        }
        members.retain(|member| !member.roots.is_empty());
        members
    }

    async fn read_roots(&self, member: &MemberRoots) -> Result<Vec<Option<SnapshotRoots>>, Failure> {
        let mut trees = Vec::new();
        for root in &member.roots {
            let commit = CopiedObject { directory: ObjectDirectory::Snapshot(member.client), name: root.object };
            let ObjectContent::Intact(bytes) = self.task.primary.read(commit).await? else { continue };
            let body = CommitObject::verify(&bytes, &member.commit_keys).ok();
            trees.push(body.map(|body| SnapshotRoots { nodes: [body.nodes, body.held].concat(), is_kept: true }));
        }
        Ok(trees)
    }
}

fn pack_names(packs: &LocationListing) -> Vec<ObjectName> {
    packs.iter().map(|(pack, _)| pack.name).collect()
}

impl LocationTask {
    /// Indexes the packs that have returned to the domains with incomplete snapshots. Returns whether there were any.
    pub async fn index_returned_packs(&self, damage: &KnownDamage) -> Result<bool, Failure> {
        let mut has_changed = false;
        for domain in damage.incomplete.keys().copied() {
            has_changed |= Box::pin(unindexed::index_returned_packs(&self.context, self.repository(), domain)).await?;
        }
        Ok(has_changed)
    }

    /// Fetches and indexes the copy's pruned packs that the incomplete snapshots need. Returns whether there were any.
    pub(super) async fn salvage_pruned_packs(
        &self,
        damage: &KnownDamage,
        returned: &mut TransferTotals,
    ) -> Result<bool, Failure> {
        let mut has_fetched = false;
        for (domain, snapshots) in damage.incomplete.iter().filter(|(domain, _)| self.is_pruned(domain)) {
            has_fetched |= Box::pin(self.return_pruned_packs(*domain, snapshots, returned)).await?;
        }
        Ok(has_fetched && self.index_returned_packs(damage).await?)
    }

    fn is_pruned(&self, domain: &DomainId) -> bool {
        let ledger = self.context.log.ledger().read();
        ledger.dedup_state(&self.repository(), domain).is_some_and(|reuse| reuse.pruning().has_ever_run())
    }

    /// Stores the copy's packs that these snapshots need in the primary. Returns whether there were any.
    async fn return_pruned_packs(
        &self,
        domain: DomainId,
        snapshots: &BTreeSet<SnapshotId>,
        returned: &mut TransferTotals,
    ) -> Result<bool, Failure> {
        let needed = SalvagePacks::list(self, domain).await?.needed_candidates(snapshots).await?;
        if needed.is_empty() {
            return Ok(false);
        }
        // Every prune ends the publisher's claim before it deletes, so no deletion record has one of these names.
        let lease = {
            let _publishing = self.context.publish_lock.lock().await;
            IndexPublisher::open(&self.context, self.repository(), domain).await?.claim
        };
        let store_renamed = |pack: CopiedObject, len| async move {
            let ObjectContent::Intact(bytes) = self.target.read(pack).await? else { return Ok(false) };
            let renamed = CopiedObject { name: ObjectName { lease, ..pack.name }, ..pack };
            self.primary.write(renamed, &bytes).await?;
            self.primary.confirm_stored(renamed, len).await.map(|()| true)
        };
        let stored = concurrent::filter_objects(&needed, self.target.bytes_in_flight(), store_renamed).await?;
        tracing::warn!(copy = self.target.name(), packs = stored.count(), "fetched pruned packs that snapshots need");
        returned.objects += stored.count();
        returned.bytes += stored.total_bytes();
        Ok(!stored.is_empty())
    }
}
