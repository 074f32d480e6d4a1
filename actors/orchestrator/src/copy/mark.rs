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

use actors_net::shared::Shared;
use bytes::Bytes;
use control::{
    copies::{Directory, Listing, Object},
    ledger::{MemberRoots, Root},
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use protocol::{
    failure::Failure,
    format::{commit::CommitObject, keys::IndexKeys, pruned},
    ids::{ChunkId, DomainId, SnapshotId},
    names::ObjectName,
};
use repo::packs::Table;

use super::{Task, concurrent, store::Content};
use crate::{
    index::store::READS_IN_FLIGHT,
    mark::{self, Activity, Found, Home, Mark, MarkedPack, PackListing, PackSource, Selection, Tree, Walk},
    prune::census::NamedSnapshot,
};

/// One domain of a copy.
pub struct CopiedDomain<'a> {
    task: &'a Task,
    domain: DomainId,
    index: IndexKeys,
    /// The copy's objects. The commits whose records the ledger has dropped may be left out.
    listing: &'a Listing,
    /// The packs that are known to be corrupt. Only their intact chunks count.
    corrupt: Vec<(ObjectName, u64)>,
    /// The objects that may be the cause of a failed read.
    questionable: Shared<BTreeSet<Object>>,
    /// While trees are walked, the packs that were read.
    visited: Shared<Option<BTreeSet<Object>>>,
}

/// The result of a mark.
pub struct Marked {
    mark: Mark,
    /// The number of snapshots that were walked.
    pub snapshots: u64,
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
        self.visited.write(|visited| visited.as_mut().map(|visited| visited.insert(self.pack(pack))));
        self.task.own.read_range(self.pack(pack), range).await
    }
}

impl<'a> CopiedDomain<'a> {
    pub fn new(task: &'a Task, domain: DomainId, listing: &'a Listing) -> Result<Self, Failure> {
        let index = task.context.secrets.index_keys(&domain)?;
        Ok(Self {
            task,
            domain,
            index,
            listing,
            corrupt: Vec::new(),
            questionable: Shared::new(BTreeSet::new()),
            visited: Shared::new(None),
        })
    }

    /// The same domain, in which these objects are corrupt.
    pub fn with_corrupt(self, objects: &Listing) -> Self {
        let corrupt = objects.names_in(Directory::Pack(self.domain));
        Self { corrupt, ..self }
    }

    fn pack(&self, name: ObjectName) -> Object {
        Object { directory: Directory::Pack(self.domain), name }
    }

    /// Finds the chunks that the copy's snapshots need, after repairing the objects that make a read fail.
    pub async fn mark_and_repair(&self) -> Result<Marked, Failure> {
        let marked = self.mark().await?;
        if !self.repair().await? {
            return Ok(marked);
        }
        drop(marked);
        self.mark().await
    }

    async fn mark(&self) -> Result<Marked, Failure> {
        let members = self.members(&self.unhidden().await?);
        let mark = self.load().await?;
        let mut walk = Walk::new(&mark);
        let mut visited = Vec::new();
        for member in &members {
            visited.push(self.walk_member(&mut walk, member).await?);
        }
        let results = walk.finish().await?;
        let mut marked =
            Marked { mark, snapshots: 0, broken: Vec::new(), incomplete: Vec::new(), is_missing_data: false };
        for ((member, member_results), visited) in members.iter().zip(results).zip(visited) {
            self.record_member(member, member_results, visited, &mut marked);
        }
        Ok(marked)
    }

    /// Loads the tables without the cache, because nothing else reads a copy regularly and would notice their damage.
    async fn load(&self) -> Result<Mark, Failure> {
        let directory = Directory::Pack(self.domain);
        let mut packs = PackListing::new(&self.task.context.env);
        for (name, len) in self.listing.names_in(directory) {
            packs.push(name, len);
        }
        let mark = packs.into_mark().await?;
        for pack in self.corrupt.clone() {
            if let Some(table) = self.intact_part(pack).await? {
                mark.add(table).await?;
            }
        }
        let unreadable_bytes = mark.load(self, &self.index, None, &Activity::default()).await?;
        if unreadable_bytes > 0 {
            let unread = self.listing.names_in(directory).into_iter().filter(|(name, _)| mark.state(name).is_none());
            self.questionable.write(|objects| objects.extend(unread.map(|(name, _)| self.pack(name))));
        }
        Ok(mark)
    }

    /// A corrupt pack's table, with only the chunks that can be read.
    async fn intact_part(&self, pack: (ObjectName, u64)) -> Result<Option<Table>, Failure> {
        let Some((mut table, _)) = mark::download_table(self, &self.index, pack).await? else { return Ok(None) };
        let mut wanted = BTreeMap::new();
        for row in &table.rows {
            wanted.insert(row.id, vec![Home { pack: table.pack, offset: row.offset, len: row.len }]);
        }
        let unread = BTreeSet::from_iter(mark::read_chunks(self, wanted, &mut |_, _| Ok(())).await?);
        table.rows.retain(|row| !unread.contains(&row.id));
        Ok(Some(table))
    }

    /// The listed commits that the copy's prune records do not hide. The records name every backup that was ever purged,
    /// so only one is in memory at a time.
    async fn unhidden(&self) -> Result<BTreeSet<SnapshotId>, Failure> {
        let commits = self.listing.iter().filter(|(object, _)| matches!(object.directory, Directory::Snapshot(_)));
        let mut unhidden: BTreeSet<SnapshotId> = commits.map(|(commit, _)| SnapshotId(commit.name.hash.0)).collect();
        let directory = Directory::Pruned(self.domain);
        for (name, _) in self.listing.names_in(directory) {
            if let Content::Intact(bytes) = self.task.own.read(Object { directory, name }).await? {
                for id in pruned::decode(&bytes).unwrap_or_default() {
                    unhidden.remove(&id);
                }
            }
        }
        Ok(unhidden)
    }

    /// The commits in the copy that are unpurged in the ledger, or that the copy's own prune records do not hide. After a
    /// failed round, snapshots that the ledger has purged may be the only ones in the copy.
    fn members(&self, unhidden: &BTreeSet<SnapshotId>) -> Vec<MemberRoots> {
        let context = &self.task.context;
        let repository = self.task.repository();
        let records = context.records.set().read();
        let ledger = context.log.ledger().read();
        let mut members =
            ledger.mark_input(&repository, &self.domain, &[]).map(|input| input.members).unwrap_or_default();
        for member in &mut members {
            let directory = Directory::Snapshot(member.client);
            member.roots.retain(|root| self.listing.contains(&Object { directory, name: root.object }));
            let unpurged: BTreeSet<ObjectName> = member.roots.iter().map(|root| root.object).collect();
            for (object, _) in self.listing.names_in(directory) {
                let id = SnapshotId(object.hash.0);
                if !unpurged.contains(&object) && unhidden.contains(&id) {
                    member.roots.push(Root { id, sequence: 0, object, is_forgotten: true, was_purged: true });
                }
            }
            if let Some(enrollment) = ledger.enrollment(&member.client) {
                member.name = records.client_name(enrollment).into();
            }
        }
        members
    }

    /// Walks a member's snapshots. If a node could not be read, it returns the packs that may be the cause.
    async fn walk_member(&self, walk: &mut Walk<'_>, member: &MemberRoots) -> Result<BTreeSet<Object>, Failure> {
        let trees = stream::iter(member.roots.clone()).map(|root| self.tree(member, root)).buffered(READS_IN_FLIGHT);
        let trees: Vec<Option<Tree>> = trees.try_collect().await?;
        self.visited.write(|visited| *visited = Some(BTreeSet::new()));
        let is_complete = walk.client(self, &member.keepers, &trees).await?;
        let visited = self.visited.write(Option::take).unwrap_or_default();
        Ok(if is_complete { BTreeSet::new() } else { visited })
    }

    /// Adds the results of one member's snapshots to `marked`. If an unpurged one is broken, the packs that its walk
    /// `visited` are queued for `repair_failed_reads`.
    fn record_member(
        &self,
        member: &MemberRoots,
        results: Vec<Found>,
        mut visited: BTreeSet<Object>,
        marked: &mut Marked,
    ) {
        for (root, result) in member.roots.iter().zip(results) {
            marked.snapshots += 1;
            marked.is_missing_data |= result.is_missing_data;
            if result.is_broken && !root.was_purged {
                marked.broken.push((member.name.clone(), root.id));
                self.questionable.write(|objects| objects.append(&mut visited));
            }
            if result.is_missing_data && !root.was_purged {
                marked.incomplete.push(root.id);
            }
        }
    }

    /// Reads the top nodes of a snapshot from its commit in the copy. Returns `None` if the commit is missing or
    /// damaged.
    async fn tree(&self, member: &MemberRoots, root: Root) -> Result<Option<Tree>, Failure> {
        let commit = Object { directory: Directory::Snapshot(member.client), name: root.object };
        let Content::Intact(bytes) = self.task.own.read(commit).await? else {
            self.questionable.write(|objects| objects.insert(commit));
            return Ok(None);
        };
        let body = CommitObject::open(&bytes, &member.commit_keys).ok();
        Ok(body.map(|body| Tree { nodes: [body.nodes, body.held].concat(), is_kept: !root.is_forgotten }))
    }

    /// The packs among `due` that must stay.
    pub async fn needed(&self, marked: &Marked, due: &Listing) -> Result<Listing, Failure> {
        if due.is_empty() {
            return Ok(Listing::default());
        }
        let names: Vec<ObjectName> = due.iter().map(|(pack, _)| pack.name).collect();
        let packs = &marked.mark.select_named(names, Selection::Needed).await?;
        let is_needed = |pack: Object, _| async move {
            match packs.get(&pack.name) {
                Some(pack) if pack.offsets.is_empty() => Ok(false),
                Some(pack) => self.has_only_copy(&marked.mark, due, pack).await,
                // The mark has a table for it, but could not confirm the full name.
                None if marked.mark.state(&pack.name).is_some() => Ok(true),
                // A pack whose table cannot be read may hold the chunks that were not found.
                None => Ok(marked.is_missing_data),
            }
        };
        concurrent::select(due, self.task.own.bytes_in_flight(), is_needed).await
    }

    /// Whether a pack has a needed chunk that cannot be read from a pack that stays.
    async fn has_only_copy(&self, mark: &Mark, due: &Listing, pack: &MarkedPack) -> Result<bool, Failure> {
        let Some(rows) = mark::reread_table(self, &self.index, pack.row).await? else { return Ok(true) };
        let ids: Vec<ChunkId> = rows.iter().filter(|row| pack.has(row.offset)).map(|row| row.id).collect();
        let mut wanted = mark.homes(ids).await?;
        for homes in wanted.values_mut() {
            homes.retain(|home| !due.contains(&self.pack(home.pack.name)));
            // The kit of a machine that was lost before a key rotation opens only the older keys.
            homes.retain(|home| mark.state(&home.pack.name).is_some_and(|other| other.key <= pack.state.key));
            if homes.is_empty() {
                return Ok(true);
            }
        }
        let unread = mark::read_chunks(self, wanted.clone(), &mut |_, _| Ok(())).await?;
        let homes = unread.iter().filter_map(|id| wanted.get(id)).flatten();
        self.questionable.write(|objects| objects.extend(homes.map(|home| self.pack(home.pack.name))));
        Ok(!unread.is_empty())
    }

    /// Verifies the objects that may have made a read fail. Returns whether any was replaced.
    pub async fn repair(&self) -> Result<bool, Failure> {
        let with_len = |object: Object| Some((object, self.listing.get(&object)?));
        let objects: Listing = self.questionable.write(std::mem::take).into_iter().filter_map(with_len).collect();
        let verify = |object, _| self.task.verify(&self.task.own, object);
        let replaced = concurrent::select(&objects, self.task.own.bytes_in_flight(), verify).await?;
        Ok(!replaced.is_empty())
    }
}
