//! Marks the snapshots in a copy, from the copy's objects alone.
//!
//! Invariant: a pack is unneeded only if each of its needed chunks was just read and hashed in a pack that stays, and
//! whose index key is no newer.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use async_trait::async_trait;
use bytes::Bytes;
use control::{
    copies::{Directory, Listing, Object},
    ledger::{MemberRoots, Root},
    prune::{Chunks, Home},
};
use env::run_blocking;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use protocol::{
    failure::Failure,
    format::{commit::CommitObject, keys::IndexKeys, pruned},
    ids::{ChunkId, DomainId, SnapshotId},
    names::ObjectName,
};

use super::{Task, concurrent, store::Content};
use crate::{
    orchestrator::{
        index::store::READS_IN_FLIGHT,
        prune::{
            Activity,
            census::NamedSnapshot,
            mark::{self, Found, PackSource, Tree},
        },
    },
    shared::Shared,
};

/// One domain of a copy.
pub struct CopiedDomain<'a> {
    task: &'a Task,
    domain: DomainId,
    index: IndexKeys,
    /// The copy's objects.
    listing: &'a Listing,
    /// The objects that may be the cause of a failed read.
    questionable: Shared<BTreeSet<Object>>,
    /// While trees are walked, the packs that were read.
    visited: Shared<Option<BTreeSet<Object>>>,
}

/// The result of a mark.
#[derive(Default)]
pub struct Marked {
    chunks: Chunks,
    /// The number of snapshots that were walked.
    pub snapshots: u64,
    /// The snapshots whose needs are unknown.
    pub broken: Vec<NamedSnapshot>,
    /// The snapshots that lack data in the copy, and are not known to lack any in the primary.
    pub incomplete: Vec<NamedSnapshot>,
    /// Whether any needed chunk was not found.
    is_missing_data: bool,
}

#[async_trait]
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
            questionable: Shared::new(BTreeSet::new()),
            visited: Shared::new(None),
        })
    }

    fn pack(&self, name: ObjectName) -> Object {
        Object { directory: Directory::Pack(self.domain), name }
    }

    /// Finds the chunks that the copy's snapshots need.
    pub async fn mark(&self) -> Result<Marked, Failure> {
        let members = self.members(&self.hidden().await?);
        let packs = self.listing.names_in(Directory::Pack(self.domain));
        let (chunks, unreadable) = mark::load(self, &self.index, packs, &Activity::default()).await?;
        if unreadable > 0 {
            let read: BTreeSet<ObjectName> = chunks.packs.iter().map(|pack| pack.row.name).collect();
            let unread = self
                .listing
                .names_in(Directory::Pack(self.domain))
                .into_iter()
                .filter(|(name, _)| !read.contains(name));
            self.questionable.write(|objects| objects.extend(unread.map(|(name, _)| self.pack(name))));
        }
        let chunks = run_blocking(&*self.task.context.env.blocking, move || chunks.sorted()).await;
        let mut marked = Marked { chunks, ..Marked::default() };
        for (number, member) in members.iter().enumerate() {
            self.mark_member(number as u32, member, &mut marked).await?;
        }
        Ok(marked)
    }

    /// The snapshots that the copy's prune records hide.
    async fn hidden(&self) -> Result<BTreeSet<SnapshotId>, Failure> {
        let (directory, mut hidden) = (Directory::Pruned(self.domain), BTreeSet::new());
        for (name, _) in self.listing.names_in(directory) {
            if let Content::Intact(bytes) = self.task.own.read(Object { directory, name }).await? {
                hidden.extend(pruned::decode(&bytes).unwrap_or_default());
            }
        }
        Ok(hidden)
    }

    /// The commits in the copy that are unpurged in the ledger, or that the copy's own prune records do not hide. After a
    /// failed round, snapshots that the ledger has purged may be the only ones in the copy.
    fn members(&self, hidden: &BTreeSet<SnapshotId>) -> Vec<MemberRoots> {
        let (context, repository) = (&self.task.context, self.task.repository());
        let (records, ledger) = (context.records.set().read(), context.log.ledger().read());
        let mut members = ledger.mark_input(&repository, &self.domain, &[]).map(|it| it.members).unwrap_or_default();
        for member in &mut members {
            let directory = Directory::Snapshot(member.client);
            member.roots.retain(|root| self.listing.contains(&Object { directory, name: root.object }));
            let unpurged: BTreeSet<ObjectName> = member.roots.iter().map(|root| root.object).collect();
            for (object, _) in self.listing.names_in(directory) {
                let id = SnapshotId(object.hash.0);
                if !unpurged.contains(&object) && !hidden.contains(&id) {
                    member.roots.push(Root { id, sequence: 0, object, is_forgotten: true, was_purged: true });
                }
            }
            if let Some(enrollment) = ledger.enrollment(&member.client) {
                member.name = records.client_name(enrollment).into();
            }
        }
        members
    }

    async fn mark_member(&self, number: u32, member: &MemberRoots, marked: &mut Marked) -> Result<(), Failure> {
        let trees = stream::iter(member.roots.clone()).map(|root| self.tree(member, root)).buffered(READS_IN_FLIGHT);
        let trees: Vec<Option<Tree>> = trees.try_collect().await?;
        let readable: Vec<Tree> = trees.iter().flatten().cloned().collect();
        self.visited.write(|visited| *visited = Some(BTreeSet::new()));
        let mut walked = mark::walk(self, &mut marked.chunks, (number, &member.keepers), &readable).await?.into_iter();
        let mut visited = self.visited.write(Option::take).unwrap_or_default();
        let damaged_in_primary = self.task.context.log.ledger().read().lacking_snapshots(&member.client);
        for (root, tree) in member.roots.iter().zip(&trees) {
            let found = tree.as_ref().and_then(|_| walked.next()).unwrap_or(Found::BROKEN);
            marked.snapshots += 1;
            marked.is_missing_data |= found.is_missing_data;
            if found.is_broken && !root.was_purged {
                marked.broken.push((member.name.clone(), root.id));
                self.questionable.write(|objects| objects.append(&mut visited));
            } else if found.is_missing_data && !root.is_forgotten && !damaged_in_primary.contains(&root.id) {
                marked.incomplete.push((member.name.clone(), root.id));
            }
        }
        Ok(())
    }

    /// Returns None if the commit is damaged.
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
        let keys: BTreeMap<ObjectName, u32> =
            marked.chunks.packs.iter().map(|pack| (pack.row.name, pack.key)).collect();
        let with_needed: BTreeSet<ObjectName> = marked.chunks.needed_packs().into_iter().collect();
        let (keys, with_needed) = (&keys, &with_needed);
        let is_needed = |pack: Object, len| async move {
            if with_needed.contains(&pack.name) {
                return self.has_only_copy(&marked.chunks, keys, due, (pack.name, len)).await;
            }
            // A pack whose table cannot be read may hold the chunks that were not found.
            Ok(marked.is_missing_data && !keys.contains_key(&pack.name))
        };
        concurrent::select(due, self.task.own.bytes_in_flight(), is_needed).await
    }

    /// Whether a pack has a needed chunk that cannot be read from a pack that stays.
    async fn has_only_copy(
        &self,
        chunks: &Chunks,
        keys: &BTreeMap<ObjectName, u32>,
        due: &Listing,
        pack: (ObjectName, u64),
    ) -> Result<bool, Failure> {
        let Some(table) = mark::table(self, &self.index, pack).await? else { return Ok(true) };
        let mut wanted: BTreeMap<ChunkId, Vec<Home>> = BTreeMap::new();
        for row in table.rows.iter().filter(|row| chunks.is_needed(&row.id)) {
            let mut homes = chunks.homes(&row.id);
            homes.retain(|home| !due.contains(&self.pack(home.pack.name)));
            // The kit of a machine that was lost before a key rotation opens only the older keys.
            homes.retain(|home| keys.get(&home.pack.name).is_some_and(|key| *key <= table.key));
            if homes.is_empty() {
                return Ok(true);
            }
            wanted.insert(row.id, homes);
        }
        let unread = mark::read_chunks(self, wanted.clone(), &mut |_, _| Ok(())).await?;
        let homes = unread.iter().filter_map(|id| wanted.get(id)).flatten();
        self.questionable.write(|objects| objects.extend(homes.map(|home| self.pack(home.pack.name))));
        Ok(!unread.is_empty())
    }

    /// Verifies the objects that may have made a read fail. Returns whether any was replaced.
    pub async fn repair(&self) -> Result<bool, Failure> {
        let objects: Listing = (self.questionable.write(std::mem::take).into_iter())
            .filter_map(|object| Some((object, self.listing.get(&object)?)))
            .collect();
        let verify = |object, _| self.task.verify(&self.task.own, object);
        Ok(!concurrent::select(&objects, self.task.own.bytes_in_flight(), verify).await?.is_empty())
    }
}
