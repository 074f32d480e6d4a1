//! Marks the snapshots in a copy, from the copy's objects alone.
//!
//! A mark is the walk through all snapshots that finds the chunks they need. A home is one location of a chunk in a
//! pack.
//!
//! Invariant: a pack is unneeded only if each of its needed chunks was just read and hashed in a pack that stays, and
//! whose index key is no newer.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use actors_net::shared::SingleWriter;
use bytes::Bytes;
use control::{
    copies::{CopiedObject, LocationListing, ObjectDirectory},
    ledger::{MarkRoot, MemberRoots},
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use protocol::{
    failure::Failure,
    format::{commit::CommitObject, keys::IndexKeys, pruned},
    ids::{ChunkId, DomainId, SnapshotId},
    names::ObjectName,
};
use repo::packs::PackTable;

use super::{LocationTask, concurrent, store::ObjectContent};
use crate::{
    index::store::READS_IN_FLIGHT,
    mark::{
        self, ChunkHome, ChunkMark, ChunkSelection, MarkListing, MarkWalk, MarkedPack, PackSource, PruneActivity,
        SnapshotRoots, WalkResult,
    },
    prune::census::NamedSnapshot,
};

/// One domain of a copy.
pub struct CopiedDomain<'a> {
    task: &'a LocationTask,
    domain: DomainId,
    index_keys: IndexKeys,
    /// The copy's objects. The commits whose records the ledger has dropped may be left out.
    listing: &'a LocationListing,
    /// The packs that are known to be corrupt. Only their intact chunks count.
    corrupt: Vec<(ObjectName, u64)>,
    /// The objects that may be the cause of a failed read.
    to_verify: SingleWriter<BTreeSet<CopiedObject>>,
    /// While trees are walked, the packs that were read.
    visited_packs: SingleWriter<Option<BTreeSet<CopiedObject>>>,
}

/// The result of a mark.
pub struct CopyMark {
    mark: ChunkMark,
    /// The number of snapshots that were walked.
    pub snapshots_walked: u64,
    /// The snapshots whose needs are unknown.
    pub broken: Vec<NamedSnapshot>,
    /// The unpurged snapshots that lack data in the copy, including the broken ones.
    pub incomplete: Vec<SnapshotId>,
    /// Whether any needed chunk was not found.
    is_missing_data: bool,
}

#[env::boxed]
impl PackSource for CopiedDomain<'_> {
    async fn read_range(&self, pack: ObjectName, range: Range<u64>) -> Result<Option<Bytes>, Failure> {
        self.visited_packs.write(|visited| visited.as_mut().map(|visited| visited.insert(self.pack_object(pack))));
        self.task.target.read_range(self.pack_object(pack), range).await
    }
}

impl<'a> CopiedDomain<'a> {
    pub fn new(task: &'a LocationTask, domain: DomainId, listing: &'a LocationListing) -> Result<Self, Failure> {
        let index = task.context.secrets.index_keys(&domain)?;
        Ok(Self {
            task,
            domain,
            index_keys: index,
            listing,
            corrupt: Vec::new(),
            to_verify: SingleWriter::new(BTreeSet::new()),
            visited_packs: SingleWriter::new(None),
        })
    }

    /// The same domain, in which these objects are corrupt.
    pub fn with_corrupt(self, objects: &LocationListing) -> Self {
        let corrupt = objects.names_in(ObjectDirectory::Pack(self.domain));
        Self { corrupt, ..self }
    }

    fn pack_object(&self, name: ObjectName) -> CopiedObject {
        CopiedObject { directory: ObjectDirectory::Pack(self.domain), name }
    }

    /// Finds the chunks that the copy's snapshots need, after repairing the objects that make a read fail.
    pub async fn mark_and_repair(&self) -> Result<CopyMark, Failure> {
        let marked = self.mark().await?;
        if !self.repair_failed_reads().await? {
            return Ok(marked);
        }
        drop(marked);
        self.mark().await
    }

    async fn mark(&self) -> Result<CopyMark, Failure> {
        let members = self.members_to_walk(&self.unhidden_commits().await?);
        let mark = self.load_tables().await?;
        let mut walk = MarkWalk::new(&mark);
        let mut visited = Vec::new();
        for member in &members {
            visited.push(self.walk_member(&mut walk, member).await?);
        }
        let results = walk.finish().await?;
        let mut marked =
            CopyMark { mark, snapshots_walked: 0, broken: Vec::new(), incomplete: Vec::new(), is_missing_data: false };
        for ((member, member_results), visited) in members.iter().zip(results).zip(visited) {
            self.record_member(member, member_results, visited, &mut marked);
        }
        Ok(marked)
    }

    /// Loads the tables without the cache, because nothing else reads a copy regularly and would notice their damage.
    async fn load_tables(&self) -> Result<ChunkMark, Failure> {
        let directory = ObjectDirectory::Pack(self.domain);
        let mut packs = MarkListing::new(&self.task.context.env);
        for (name, len) in self.listing.names_in(directory) {
            packs.push(name, len);
        }
        let mark = packs.into_mark().await?;
        for pack in self.corrupt.clone() {
            if let Some(table) = self.table_of_intact_chunks(pack).await? {
                mark.add_table(table).await?;
            }
        }
        let unreadable_bytes = mark.load_tables(self, &self.index_keys, None, &PruneActivity::default()).await?;
        if unreadable_bytes > 0 {
            let unread =
                self.listing.names_in(directory).into_iter().filter(|(name, _)| mark.pack_state(name).is_none());
            self.to_verify.write(|objects| objects.extend(unread.map(|(name, _)| self.pack_object(name))));
        }
        Ok(mark)
    }

    /// A corrupt pack's table, with only the chunks that can be read.
    async fn table_of_intact_chunks(&self, pack: (ObjectName, u64)) -> Result<Option<PackTable>, Failure> {
        let Some((mut table, _)) = mark::download_table(self, &self.index_keys, pack).await? else { return Ok(None) };
        let mut wanted = BTreeMap::new();
        for row in &table.rows {
            wanted.insert(row.id, vec![ChunkHome { pack: table.pack, offset: row.offset, len: row.len }]);
        }
        let unread = BTreeSet::from_iter(mark::read_chunks(self, wanted, &mut |_, _| Ok(())).await?);
        table.rows.retain(|row| !unread.contains(&row.id));
        Ok(Some(table))
    }

    /// The listed commits that the copy's prune records do not hide. The records name every backup that was ever purged,
    /// so only one is in memory at a time.
    async fn unhidden_commits(&self) -> Result<BTreeSet<SnapshotId>, Failure> {
        let commits =
            self.listing.iter().filter(|(object, _)| matches!(object.directory, ObjectDirectory::Snapshot(_)));
        let mut unhidden: BTreeSet<SnapshotId> = commits.map(|(commit, _)| SnapshotId(commit.name.hash.0)).collect();
        let directory = ObjectDirectory::Pruned(self.domain);
        for (name, _) in self.listing.names_in(directory) {
            if let ObjectContent::Intact(bytes) = self.task.target.read(CopiedObject { directory, name }).await? {
                for id in pruned::decode(&bytes).unwrap_or_default() {
                    unhidden.remove(&id);
                }
            }
        }
        Ok(unhidden)
    }

    /// The commits in the copy that are unpurged in the ledger, or that the copy's own prune records do not hide. After a
    /// failed round, snapshots that the ledger has purged may be the only ones in the copy.
    fn members_to_walk(&self, unhidden: &BTreeSet<SnapshotId>) -> Vec<MemberRoots> {
        let context = &self.task.context;
        let repository = self.task.repository();
        let records = context.records.set().read();
        let ledger = context.log.ledger().read();
        let mut members =
            ledger.mark_input(&repository, &self.domain, &[]).map(|input| input.members).unwrap_or_default();
        for member in &mut members {
            let directory = ObjectDirectory::Snapshot(member.client);
            member.roots.retain(|root| self.listing.contains(&CopiedObject { directory, name: root.object }));
            let unpurged: BTreeSet<ObjectName> = member.roots.iter().map(|root| root.object).collect();
            for (object, _) in self.listing.names_in(directory) {
                let id = SnapshotId(object.hash.0);
                if !unpurged.contains(&object) && unhidden.contains(&id) {
                    member.roots.push(MarkRoot { id, sequence: 0, object, is_forgotten: true, was_purged: true });
                }
            }
            if let Some(enrollment) = ledger.enrollment(&member.client) {
                member.name = records.client_name(enrollment).into();
            }
        }
        members
    }

    /// Walks a member's snapshots. If a node could not be read, it returns the packs that may be the cause.
    async fn walk_member(
        &self,
        walk: &mut MarkWalk<'_>,
        member: &MemberRoots,
    ) -> Result<BTreeSet<CopiedObject>, Failure> {
        let trees =
            stream::iter(member.roots.clone()).map(|root| self.read_roots(member, root)).buffered(READS_IN_FLIGHT);
        let trees: Vec<Option<SnapshotRoots>> = trees.try_collect().await?;
        self.visited_packs.write(|visited| *visited = Some(BTreeSet::new()));
        let is_complete = walk.walk_client(self, &member.keeper_keys, &trees).await?;
        let visited = self.visited_packs.write(Option::take).unwrap_or_default();
        Ok(if is_complete { BTreeSet::new() } else { visited })
    }

    /// Adds the results of one member's snapshots to `marked`. If an unpurged one is broken, the packs that its walk
    /// `visited` are queued for `repair_failed_reads`.
    fn record_member(
        &self,
        member: &MemberRoots,
        results: Vec<WalkResult>,
        mut visited: BTreeSet<CopiedObject>,
        marked: &mut CopyMark,
    ) {
        for (root, result) in member.roots.iter().zip(results) {
            marked.snapshots_walked += 1;
            marked.is_missing_data |= result.is_missing_data;
            if result.is_broken && !root.was_purged {
                marked.broken.push((member.name.clone(), root.id));
                self.to_verify.write(|objects| objects.append(&mut visited));
            }
            if result.is_missing_data && !root.was_purged {
                marked.incomplete.push(root.id);
            }
        }
    }

    /// Reads the top nodes of a snapshot from its commit in the copy. Returns `None` if the commit is missing or
    /// damaged.
    async fn read_roots(&self, member: &MemberRoots, root: MarkRoot) -> Result<Option<SnapshotRoots>, Failure> {
        let commit = CopiedObject { directory: ObjectDirectory::Snapshot(member.client), name: root.object };
        let ObjectContent::Intact(bytes) = self.task.target.read(commit).await? else {
            self.to_verify.write(|objects| objects.insert(commit));
            return Ok(None);
        };
        let body = CommitObject::verify(&bytes, &member.commit_keys).ok();
        Ok(body.map(|body| SnapshotRoots { nodes: [body.nodes, body.held].concat(), is_kept: !root.is_forgotten }))
    }

    /// The packs among `due` that must stay.
    pub async fn needed_packs(&self, marked: &CopyMark, due: &LocationListing) -> Result<LocationListing, Failure> {
        if due.is_empty() {
            return Ok(LocationListing::default());
        }
        let names: Vec<ObjectName> = due.iter().map(|(pack, _)| pack.name).collect();
        let packs = &marked.mark.select_named_packs(names, ChunkSelection::Needed).await?;
        let is_needed = |pack: CopiedObject, _| async move {
            match packs.get(&pack.name) {
                Some(pack) if pack.offsets.is_empty() => Ok(false),
                Some(pack) => self.has_only_copy(&marked.mark, due, pack).await,
                // The mark has a table for it, but could not confirm the full name.
                None if marked.mark.pack_state(&pack.name).is_some() => Ok(true),
                // A pack whose table cannot be read may hold the chunks that were not found.
                None => Ok(marked.is_missing_data),
            }
        };
        concurrent::filter_objects(due, self.task.target.bytes_in_flight(), is_needed).await
    }

    /// Whether a pack has a needed chunk that cannot be read from a pack that stays.
    async fn has_only_copy(&self, mark: &ChunkMark, due: &LocationListing, pack: &MarkedPack) -> Result<bool, Failure> {
        let Some(rows) = mark::reread_table(self, &self.index_keys, pack.row).await? else { return Ok(true) };
        let ids: Vec<ChunkId> = rows.iter().filter(|row| pack.has_chunk_at(row.offset)).map(|row| row.id).collect();
        let mut wanted = mark.homes(ids).await?;
        for homes in wanted.values_mut() {
            homes.retain(|home| !due.contains(&self.pack_object(home.pack.name)));
            // The kit of a machine that was lost before a key rotation opens only the older keys.
            homes.retain(|home| {
                mark.pack_state(&home.pack.name).is_some_and(|other| other.key_number <= pack.state.key_number)
            });
            if homes.is_empty() {
                return Ok(true);
            }
        }
        let unread = mark::read_chunks(self, wanted.clone(), &mut |_, _| Ok(())).await?;
        let homes = unread.iter().filter_map(|id| wanted.get(id)).flatten();
        self.to_verify.write(|objects| objects.extend(homes.map(|home| self.pack_object(home.pack.name))));
        Ok(!unread.is_empty())
    }

    /// Verifies the objects that may have made a read fail. Returns whether any was replaced.
    pub async fn repair_failed_reads(&self) -> Result<bool, Failure> {
        let with_len = |object: CopiedObject| Some((object, self.listing.len_of(&object)?));
        let objects: LocationListing = self.to_verify.write(std::mem::take).into_iter().filter_map(with_len).collect();
        let verify = |object, _| self.task.verify_and_repair(&self.task.target, object);
        let replaced = concurrent::filter_objects(&objects, self.task.target.bytes_in_flight(), verify).await?;
        Ok(!replaced.is_empty())
    }
}
