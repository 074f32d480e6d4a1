//! Completes snapshots in a pruned domain with data that the primary has lost, and that a copy has in other packs.
//!
//! A copy that has missed a prune lacks the repacked packs, but has the same chunks in the pruned ones.
//!
//! Invariant: a pruned pack returns only if an incomplete snapshot needs it, and under a new name, because a late delete
//! could still remove its old one.

use std::{collections::BTreeSet, ops::Range};

use bytes::Bytes;
use control::{
    copies::{Directory, Listing, Object},
    ledger::{KnownDamage, MemberRoots},
    prune::Indexed,
};
use protocol::{
    failure::Failure,
    format::commit::CommitObject,
    ids::{DomainId, SnapshotId},
    names::ObjectName,
};

use super::{Task, concurrent, store::Content, transfer::Sent};
use crate::{
    index::{store::Publisher, unindexed},
    mark::{Activity, PackListing, PackSource, Selection, Tree, Walk},
};

/// The packs of one domain in the primary and a copy.
struct Packs<'a> {
    task: &'a Task,
    domain: DomainId,
    /// The primary's packs that are not suspect.
    usable: Listing,
    /// The copy's other packs.
    candidates: Listing,
}

#[env::boxed]
impl PackSource for Packs<'_> {
    async fn read_range(&self, name: ObjectName, range: Range<u64>) -> Result<Option<Bytes>, Failure> {
        let pack = Object { directory: Directory::Pack(self.domain), name };
        let location = if self.candidates.contains(&pack) { &self.task.own } else { &self.task.primary };
        location.read_range(pack, range).await
    }
}

impl<'a> Packs<'a> {
    async fn list(task: &'a Task, domain: DomainId) -> Result<Self, Failure> {
        let directory = [format!("domain/{domain}/pack")];
        let (mut usable, mut candidates) = tokio::try_join!(task.primary.list(&directory), task.own.list(&directory))?;
        let suspects = task.suspects();
        usable.remove(|pack| pack.key().is_some_and(|key| suspects.contains_key(&key)));
        candidates.remove(|pack| usable.contains(pack));
        Ok(Self { task, domain, usable, candidates })
    }

    /// The candidates with a chunk that these snapshots need and that no usable pack has.
    async fn needed(&self, snapshots: &BTreeSet<SnapshotId>) -> Result<Listing, Failure> {
        if self.candidates.is_empty() {
            return Ok(Listing::default());
        }
        let context = &self.task.context;
        let mut packs = PackListing::new(&context.env);
        for (pack, len) in self.usable.iter().chain(self.candidates.iter()) {
            packs.push(pack.name, len);
        }
        let mark = packs.into_mark().await?;
        mark.load(self, &context.secrets.index_keys(&self.domain)?, None, &Activity::default()).await?;
        mark.update(names(&self.usable), |pack| pack.indexed = Indexed::ForAll).await;

        let mut walk = Walk::new(&mark);
        for member in self.members(snapshots) {
            let trees = self.trees(&member).await?;
            walk.client(self, &member.keepers, &trees).await?;
        }
        walk.finish().await?;

        let useful = mark.select_named(names(&self.candidates), Selection::Useful).await?;
        let is_useful = |pack: &Object| useful.get(&pack.name).is_some_and(|pack| !pack.offsets.is_empty());
        Ok(self.candidates.iter().filter(|(pack, _)| is_useful(pack)).collect())
    }

    /// The members who own these snapshots, each with no other roots.
    fn members(&self, snapshots: &BTreeSet<SnapshotId>) -> Vec<MemberRoots> {
        let input = self.task.context.log.ledger().read().mark_input(&self.task.repository(), &self.domain, &[]);
        let mut members = input.map(|input| input.members).unwrap_or_default();
        for member in members.iter_mut() {
            member.roots.retain(|root| snapshots.contains(&root.id));
        }
        members.retain(|member| !member.roots.is_empty());
        members
    }

    async fn trees(&self, member: &MemberRoots) -> Result<Vec<Option<Tree>>, Failure> {
        let mut trees = Vec::new();
        for root in &member.roots {
            let commit = Object { directory: Directory::Snapshot(member.client), name: root.object };
            let Content::Intact(bytes) = self.task.primary.read(commit).await? else { continue };
            let body = CommitObject::open(&bytes, &member.commit_keys).ok();
            trees.push(body.map(|body| Tree { nodes: [body.nodes, body.held].concat(), is_kept: true }));
        }
        Ok(trees)
    }
}

fn names(packs: &Listing) -> Vec<ObjectName> {
    packs.iter().map(|(pack, _)| pack.name).collect()
}

impl Task {
    /// Indexes the packs that have returned to the domains with incomplete snapshots. Returns whether there were any.
    pub async fn index_returned(&self, damage: &KnownDamage) -> Result<bool, Failure> {
        let mut has_changed = false;
        for domain in damage.incomplete.keys().copied() {
            has_changed |= Box::pin(unindexed::index_returned(&self.context, self.repository(), domain)).await?;
        }
        Ok(has_changed)
    }

    /// Fetches and indexes the copy's pruned packs that the incomplete snapshots need. Returns whether there were any.
    pub(super) async fn salvage(&self, damage: &KnownDamage, returned: &mut Sent) -> Result<bool, Failure> {
        let mut has_fetched = false;
        for (domain, snapshots) in damage.incomplete.iter().filter(|(domain, _)| self.is_pruned(domain)) {
            has_fetched |= Box::pin(self.return_pruned(*domain, snapshots, returned)).await?;
        }
        Ok(has_fetched && self.index_returned(damage).await?)
    }

    fn is_pruned(&self, domain: &DomainId) -> bool {
        let ledger = self.context.log.ledger().read();
        ledger.reuse(&self.repository(), domain).is_some_and(|reuse| reuse.pruning().is_pruned())
    }

    /// Stores the copy's packs that these snapshots need in the primary. Returns whether there were any.
    async fn return_pruned(
        &self,
        domain: DomainId,
        snapshots: &BTreeSet<SnapshotId>,
        returned: &mut Sent,
    ) -> Result<bool, Failure> {
        let needed = Packs::list(self, domain).await?.needed(snapshots).await?;
        if needed.is_empty() {
            return Ok(false);
        }
        // Every prune ends the publisher's claim before it deletes, so no deletion record has one of these names.
        let lease = {
            let _publishing = self.context.publishing.lock().await;
            Publisher::open(&self.context, self.repository(), domain).await?.claim
        };
        let store_renamed = |pack: Object, len| async move {
            let Content::Intact(bytes) = self.own.read(pack).await? else { return Ok(false) };
            let renamed = Object { name: ObjectName { lease, ..pack.name }, ..pack };
            self.primary.write(renamed, &bytes).await?;
            self.primary.confirm(renamed, len).await.map(|()| true)
        };
        let stored = concurrent::select(&needed, self.own.bytes_in_flight(), store_renamed).await?;
        tracing::warn!(copy = self.own.name(), packs = stored.count(), "fetched pruned packs that snapshots need");
        returned.objects += stored.count();
        returned.bytes += stored.bytes();
        Ok(!stored.is_empty())
    }
}
