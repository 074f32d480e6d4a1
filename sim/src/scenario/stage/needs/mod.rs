//! Checks after every delete that the storage still has all that snapshots need (I13).
//!
//! The check follows the storage's own log of changes. It shares no code with the mark, and uses neither the index nor
//! the ledger. A snapshot counts if its backup reported success, or if a later commit names it as its predecessor. It
//! stops counting when an admin allows it to be purged (`What::Forget`).
//!
//! Invariant: no delete removes the last intact copy of a needed chunk, and no backup commits a chunk whose last copy
//! was deleted. A delete is excused only if a fault destroyed the other copy after the deleting node had listed the packs.
//!
//! In a run with copies, `locations` judges the changes instead, for each location by itself.

mod keys;
pub(in crate::scenario) mod locations;
pub(in crate::scenario) mod whole;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use protocol::{
    format::{
        chunk,
        commit::CommitBody,
        node,
        pack::{self, DecodedPackEnd},
    },
    ids::{ChunkId, ClientId, DomainId, SnapshotId},
    names::{ObjectKey, ObjectPrefix},
};

use self::{keys::Keys, locations::Catalog};
use crate::{
    env::store::Change,
    history::{Outcome, What},
    kernel::fault::Node,
    points::sometimes,
    world::World,
};

/// A chunk of one domain.
type Chunk = (DomainId, ChunkId);

/// The state of the check.
#[derive(Default)]
pub struct Needs {
    keys: Keys,
    /// The bytes of every chunk that was ever stored.
    contents: BTreeMap<Chunk, Bytes>,
    /// The chunks of each pack, by its address.
    packs: BTreeMap<String, Vec<Chunk>>,
    /// The copies of each chunk that nobody has deleted. A fault may have destroyed them.
    copies: BTreeMap<Chunk, BTreeMap<String, Range<usize>>>,
    /// Chunks whose last copy was deleted, with the address of that pack.
    deleted: BTreeMap<Chunk, String>,
    commits: BTreeMap<SnapshotId, Commit>,
    /// The chunks that are tree nodes.
    nodes: BTreeSet<Chunk>,
    /// Snapshots that a later commit names as its predecessor.
    followed: BTreeSet<SnapshotId>,
    /// The number of changes so far, and its value at the last damage and at each node's last listing of packs.
    position: u64,
    damaged_at: u64,
    listed_at: BTreeMap<Node, u64>,
    catalog: Catalog,
}

/// A commit object that was stored. It may never become a snapshot.
struct Commit {
    stored_at: u64,
    /// The chunks that it needs, or the reason why they are unknown.
    needs: Result<BTreeSet<Chunk>, String>,
    /// The first violation of an invariant that concerns it.
    loss: Option<String>,
}

/// Returns the object that has this address in the storage.
pub fn object_key(target: &str) -> Option<ObjectKey> {
    target[target.find("/domain/").or_else(|| target.find("/client/"))? + 1..].parse().ok()
}

impl Needs {
    /// Takes in the storage's changes since the last call, and fails if a snapshot has lost data by a delete.
    pub fn check(&mut self, world: &World) -> anyhow::Result<()> {
        self.keys.refresh(world);
        let mut acknowledged = BTreeSet::new();
        let mut released = BTreeSet::new();
        for event in world.history() {
            match event.what {
                What::Backup { outcome: Outcome::Done, snapshot: Some(id), .. } => _ = acknowledged.insert(id),
                What::Forget { snapshot } => _ = released.insert(snapshot),
                _ => {}
            }
        }

        let has_copies = world.store().disk(|disk| disk.locations.are_several());
        for change in world.store().disk(|disk| disk.take_changes()) {
            self.apply(world, change, has_copies, &released)?;
        }

        for (id, commit) in &self.commits {
            let is_acknowledged = acknowledged.contains(&id.to_string());
            match (&commit.needs, &commit.loss) {
                (Err(why), _) if is_acknowledged => bail!("I13: the needs of snapshot {id} are unknown: {why}"),
                (_, Some(loss)) if is_acknowledged || self.followed.contains(id) => {
                    bail!("{loss}")
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Notes the chunks of a pack. A dishonest member's pack may have no table, or other bytes than its table names.
    fn add_pack(&mut self, domain: DomainId, target: String, bytes: &Bytes) {
        let Some(index) = self.keys.index.get(&domain) else { return };
        let Ok((rows, _)) = pack::decrypt_end(index, bytes, bytes.len() as u64).and_then(DecodedPackEnd::into_table)
        else {
            return;
        };
        let mut chunks = Vec::new();
        for row in rows {
            let id = (domain, row.id);
            let range = row.offset as usize..row.offset as usize + row.len as usize;
            if bytes.get(range.clone()).is_some_and(|sealed| chunk::id_of(sealed) == row.id) {
                self.contents.entry(id).or_insert_with(|| bytes.slice(range.clone()));
                self.copies.entry(id).or_default().insert(target.clone(), range);
                self.deleted.remove(&id);
                chunks.push(id);
            }
        }
        self.packs.insert(target, chunks);
    }

    fn add_commit(&mut self, client: ClientId, id: SnapshotId, bytes: &[u8]) {
        if self.commits.contains_key(&id) {
            return;
        }
        let needs = self.walk(client, bytes).map_err(|error| format!("{error:#}"));
        let loss = needs.iter().flatten().find_map(|chunk| {
            let pack = self.deleted.get(chunk)?;
            Some(format!("I13: snapshot {} needs chunk {}, which was deleted before with {pack}", id.short(), chunk.1))
        });
        self.commits.insert(id, Commit { stored_at: self.position, needs, loss });
    }

    /// Returns all nodes and chunks that a commit needs.
    fn walk(&mut self, client: ClientId, bytes: &[u8]) -> anyhow::Result<BTreeSet<Chunk>> {
        let (commit, _) = CommitBody::verify_self_certified(bytes, &client)?;
        self.followed.extend(commit.previous);
        let keepers = self.keys.keepers.get(&client).context("no machine has its keys")?;
        let domain = commit.domain;
        let mut unread = [commit.nodes, commit.held].concat();
        let mut needs = BTreeSet::new();
        while let Some(id) = unread.pop() {
            if needs.insert((domain, id)) {
                self.nodes.insert((domain, id));
                let sealed = self.contents.get(&(domain, id)).with_context(|| format!("node {id} was never stored"))?;
                let below = keepers.iter().find_map(|keeper| node::decrypt_needs(keeper, sealed).ok());
                let below = below.with_context(|| format!("no keeper key opens node {id}"))?;
                needs.extend(below.chunks.into_iter().map(|chunk| (domain, chunk)));
                unread.extend(below.nodes);
            }
        }
        Ok(needs)
    }

    /// Records one change of the storage, and judges it.
    fn apply(
        &mut self,
        world: &World,
        change: Change,
        has_copies: bool,
        released: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        self.position += 1;
        match change {
            Change::Damaged => self.damaged_at = self.position,
            Change::PacksListed(node) => _ = self.listed_at.insert(node, self.position),
            Change::Stored { target, bytes } => {
                match object_key(&target).map(|key| (key.prefix, key.name)) {
                    Some((ObjectPrefix::Pack(domain), _)) => self.add_pack(domain, target.clone(), &bytes),
                    Some((ObjectPrefix::Snapshot(client), name)) => {
                        self.add_commit(client, SnapshotId(name.hash.0), &bytes)
                    }
                    _ => {}
                }
                if has_copies {
                    self.judge_write(world, (&target, &bytes), released)?;
                }
            }
            Change::Deleted { target, .. } if has_copies => {
                self.judge_delete(world, &target, released)?;
            }
            Change::Deleted { node, target, bytes } => {
                let is_commit = object_key(&target).is_some_and(|key| matches!(key.prefix, ObjectPrefix::Snapshot(_)));
                ensure!(!is_commit, "I13: {node} has deleted the commit {target}");
                self.delete_pack(world, node, (&target, &bytes), released);
            }
        }
        Ok(())
    }

    fn delete_pack(&mut self, world: &World, node: Node, (target, bytes): (&str, &Bytes), released: &BTreeSet<String>) {
        let Some(chunks) = self.packs.remove(target) else { return };
        sometimes("a prune deletes a pack");
        let listed_at = self.listed_at.get(&node).copied().unwrap_or_default();
        for chunk in chunks {
            let Some((copies, content)) = self.copies.get_mut(&chunk).zip(self.contents.get(&chunk)) else { continue };
            let was_intact = copies.remove(target).is_some_and(|range| bytes.get(range) == Some(&content[..]));
            let is_intact = |(other, range): (&String, &Range<usize>)| {
                world.store().disk(|disk| {
                    let is_readable = disk.unreadable(other, Some(&(range.start as u64..range.end as u64))).is_none();
                    is_readable && disk.get(other).and_then(|bytes| bytes.get(range.clone())) == Some(&content[..])
                })
            };
            if !was_intact || copies.iter().any(is_intact) {
                continue;
            }
            let is_last = copies.is_empty();
            if is_last {
                self.deleted.insert(chunk, target.to_owned());
            }
            for (id, commit) in &mut self.commits {
                // The other copies are damaged. The run could see that only if both damage and commit preceded its mark.
                let could_know = self.damaged_at.max(commit.stored_at) < listed_at;
                let is_needed = commit.needs.as_ref().is_ok_and(|needs| needs.contains(&chunk));
                if is_needed && (is_last || could_know) && !released.contains(&id.to_string()) {
                    let loss = format!("chunk {}, whose last intact copy {node} has deleted with {target}", chunk.1);
                    commit.loss.get_or_insert(format!("I13: snapshot {} needs {loss}", id.short()));
                }
            }
        }
    }
}
