//! Checks every write and delete in a repository that has copies, for each location by itself (I13, I21 and I22).
//!
//! A snapshot counts in a location that has its commit, until an admin has forgotten it and a prune record there
//! hides it. The check runs right after each change, so it reads the present state from the storage.
//!
//! Invariant: no commit reaches a copy before its chunks, no prune record hides a machine's last snapshot there, and no
//! delete takes the last intact instance of a needed chunk from a location. A copy deletes an intact object only when
//! the delay has passed since its deletion record. Only chunks of packs that a fault has harmed are excused, and those
//! of a forgotten snapshot whose tree it has harmed.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use bytes::Bytes;
use protocol::{
    format::{deleted::DeletionRecord, pruned},
    ids::{ClientId, Sha256, SnapshotId},
    limits,
    names::{ObjectName, ObjectPrefix},
};

use super::{Chunk, Needs, object_key};
use crate::{env::store::split_address, points::sometimes, world::World};

/// A deletion record may be stored this long after the cluster time in it.
const RECORD_LAG_MS_MAX: u64 = 600_000;
/// The longest time between a repair's read of the intact bytes and its delete of the damaged ones.
const REPAIR_MS_MAX: u64 = 60_000;

/// The objects that were ever stored in any location.
#[derive(Default)]
pub struct Catalog {
    roots: BTreeSet<String>,
    paths: BTreeSet<String>,
    /// The author and the path of each commit.
    commits: BTreeMap<SnapshotId, (ClientId, String)>,
    /// The paths of the prune records that hide each snapshot.
    hidden_by: BTreeMap<SnapshotId, Vec<String>>,
    /// For each pack and segment that prunes have recorded: the roots that they worked on, and the time of the last.
    pruned: BTreeMap<ObjectName, (BTreeSet<String>, u64)>,
}

impl Catalog {
    fn is_harmed_anywhere(&self, world: &World, path: &str) -> bool {
        self.roots.iter().any(|root| is_harmed(world, root, path))
    }

    fn has_commit(&self, world: &World, root: &str, id: &SnapshotId) -> bool {
        self.commits.get(id).is_some_and(|(_, path)| read(world, root, path).is_some())
    }

    /// Whether a prune record hides a snapshot in a location, or would without a fault.
    fn is_hidden(&self, world: &World, root: &str, id: &SnapshotId) -> bool {
        let mut records = self.hidden_by.get(id).into_iter().flatten();
        records.any(|path| read(world, root, path).is_some() || self.is_harmed_anywhere(world, path))
    }

    fn counts(&self, world: &World, root: &str, id: &SnapshotId, released: &BTreeSet<String>) -> bool {
        self.has_commit(world, root, id) && !(released.contains(&id.to_string()) && self.is_hidden(world, root, id))
    }

    /// Whether a delete must spare a snapshot. Of the forgotten ones, a full copy keeps only each machine's newest.
    fn must_stay(&self, world: &World, root: &str, id: &SnapshotId, released: &BTreeSet<String>) -> bool {
        let Some((client, path)) = self.commits.get(id) else { return false };
        let mut later = self.commits.values().filter(|(author, other)| author == client && other > path);
        let is_newest = later.all(|(_, other)| read(world, root, other).is_none() && !is_harmed(world, root, other));
        self.counts(world, root, id, released) && (is_newest || !released.contains(&id.to_string()))
    }

    /// Fails if a copy has snapshots of this snapshot's machine, and hides them all. No play forgets the newest one.
    fn check_one_is_listed(&self, world: &World, root: &str, hidden: &SnapshotId) -> anyhow::Result<()> {
        let Some((client, _)) = self.commits.get(hidden).filter(|_| self.has_commit(world, root, hidden)) else {
            return Ok(());
        };
        let is_one_listed = self.commits.iter().filter(|(_, (author, _))| author == client).any(|(id, (_, path))| {
            let is_there = self.has_commit(world, root, id) || self.is_harmed_anywhere(world, path);
            let mut records = self.hidden_by.get(id).into_iter().flatten();
            is_there && records.all(|record| read(world, root, record).is_none())
        });
        ensure!(is_one_listed, "I21: a prune record hides the last snapshot of client {} in {root}", client.short());
        Ok(())
    }
}

impl Needs {
    /// Judges an object that was just stored.
    pub(super) fn judge_write(
        &mut self,
        world: &World,
        (target, bytes): (&str, &Bytes),
        released: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        let (root, path) = split_address(target).context("an address has a root")?;
        self.catalog.roots.insert(root.to_owned());
        let is_first = self.catalog.paths.insert(path.to_owned());
        let is_copy = !is_primary(world, root);
        if path.starts_with("domain/") || path.starts_with("client/") {
            ensure!(is_intact(path, bytes), "I22: damaged bytes were stored as {target}");
        }
        if path.contains("/deleted/") && is_first {
            let record = DeletionRecord::decode(bytes)?;
            for name in record.segments.into_iter().chain(record.packs) {
                let (roots, at_ms) = self.catalog.pruned.entry(name).or_default();
                roots.insert(root.to_owned());
                *at_ms = world.wall_ms();
            }
        } else if path.contains("/pruned/") {
            let hidden = pruned::decode(bytes)?;
            if is_first {
                for id in hidden.iter() {
                    self.catalog.hidden_by.entry(*id).or_default().push(path.to_owned());
                }
            } else if is_copy {
                hidden.iter().try_for_each(|id| self.catalog.check_one_is_listed(world, root, id))?;
            }
        } else if let Some(key) = object_key(target)
            && let ObjectPrefix::Snapshot(client) = key.prefix
        {
            let id = SnapshotId(key.name.hash.0);
            self.catalog.commits.insert(id, (client, path.to_owned()));
            // A repair may return a commit to the primary before its data.
            if (is_first || is_copy) && self.catalog.counts(world, root, &id, released) {
                self.check_complete(world, root, id);
            }
        }
        Ok(())
    }

    fn check_complete(&mut self, world: &World, root: &str, id: SnapshotId) {
        let mut needs = self.commits.get(&id).into_iter().flat_map(|commit| commit.needs.iter().flatten());
        let missing = needs.find(|chunk| {
            let is_excused = || self.packs_with(chunk).any(|path| self.catalog.is_harmed_anywhere(world, path));
            !self.has_chunk(world, root, chunk) && !is_excused()
        });
        if let Some(chunk) = missing {
            let packs: BTreeSet<&str> = self.packs_with(chunk).collect();
            let loss = format!("has reached {root} without chunk {}, which is in {packs:?}", chunk.1);
            self.note_loss(world, root, id, &loss);
        }
    }

    /// Judges an object that was just deleted.
    pub(super) fn judge_delete(
        &mut self,
        world: &World,
        target: &str,
        released: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        let (root, path) = split_address(target).context("an address has a root")?;
        let is_intact_in = |root: &String| read(world, root, path).is_some_and(|other| is_intact(path, &other));
        let pruned = object_key(target).and_then(|key| self.catalog.pruned.get(&key.name));
        // A prune may delete the source of a repair after the leader has read it.
        let was_just_pruned_elsewhere =
            pruned.is_some_and(|(roots, at_ms)| !roots.contains(root) && world.wall_ms() - at_ms <= REPAIR_MS_MAX);
        // A deposed leader's delete may arrive after the repair, so the object need not be damaged any more.
        if is_harmed(world, root, path) && (was_just_pruned_elsewhere || self.catalog.roots.iter().any(is_intact_in)) {
            sometimes("copies: a damaged object is deleted, and another location has it intact");
            return Ok(());
        }

        let (roots, at_ms) = pruned.with_context(|| format!("I22: no prune has recorded the deleted {target}"))?;
        if !roots.contains(root) {
            sometimes("copies: a sweep deletes an object");
            let age_secs = (world.wall_ms() - at_ms + RECORD_LAG_MS_MAX) / 1000;
            ensure!(age_secs >= limits::COPY_DELAY_SECS, "I22: the delay has not passed for the deleted {target}");
        }
        self.note_deleted_chunks(world, root, target, released);
        Ok(())
    }

    /// Notes the snapshots that the location `root` can no longer restore, because the pack `target` was deleted.
    fn note_deleted_chunks(&mut self, world: &World, root: &str, target: &str, released: &BTreeSet<String>) {
        for chunk in self.packs.get(target).cloned().unwrap_or_default() {
            let is_excused = self.packs_with(&chunk).any(|pack| is_harmed(world, root, pack));
            if is_excused || self.has_chunk(world, root, &chunk) {
                continue;
            }

            let mut broken = Vec::new();
            for (id, commit) in &self.commits {
                let needs_chunk = commit.needs.as_ref().is_ok_and(|needs| needs.contains(&chunk));
                if !needs_chunk || !self.catalog.must_stay(world, root, id, released) {
                    continue;
                }
                // A sweep cannot know what lies below an unreadable node, and a purged snapshot must not stop it
                // for good.
                let is_given_up = released.contains(&id.to_string()) && self.lacks_node(world, root, id);
                if !is_given_up {
                    broken.push(*id);
                }
            }
            for id in broken {
                self.note_loss(world, root, id, &format!("has lost chunk {} by the deletion of {target}", chunk.1));
            }
        }
    }

    /// Whether a fault has made one of a snapshot's tree nodes unreadable in a location.
    fn lacks_node(&self, world: &World, root: &str, id: &SnapshotId) -> bool {
        let needs = self.commits.get(id).into_iter().flat_map(|commit| commit.needs.iter().flatten());
        needs.filter(|chunk| self.nodes.contains(chunk)).any(|node| {
            !self.has_chunk(world, root, node) && self.packs_with(node).any(|pack| is_harmed(world, root, pack))
        })
    }

    /// Notes a violation. It fails the run if the commit is a snapshot, or becomes one.
    fn note_loss(&mut self, world: &World, root: &str, id: SnapshotId, loss: &str) {
        let invariant = if is_primary(world, root) { "I13" } else { "I21" };
        if let Some(commit) = self.commits.get_mut(&id) {
            commit.loss.get_or_insert_with(|| format!("{invariant}: snapshot {} {loss}", id.short()));
        }
    }

    /// Returns the paths of all packs that have ever held a chunk.
    fn packs_with(&self, chunk: &Chunk) -> impl Iterator<Item = &str> {
        self.copies.get(chunk).into_iter().flatten().filter_map(|(target, _)| Some(split_address(target)?.1))
    }

    /// Whether a chunk can be read in a location.
    fn has_chunk(&self, world: &World, root: &str, chunk: &Chunk) -> bool {
        let Some((packs, content)) = self.copies.get(chunk).zip(self.contents.get(chunk)) else { return false };
        packs.iter().any(|(target, range)| {
            let pack = split_address(target).and_then(|(_, path)| read(world, root, path));
            pack.is_some_and(|bytes| bytes.get(range.clone()) == Some(&content[..]))
        })
    }
}

/// Whether an object's bytes have the hash in its name.
pub fn is_intact(path: &str, bytes: &[u8]) -> bool {
    path.ends_with(&Sha256::of(bytes).to_string())
}

/// Returns the bytes of an object in a location, if it is there and can be read.
pub fn read(world: &World, root: &str, path: &str) -> Option<Bytes> {
    let target = format!("{root}/{path}");
    world.store().disk(|disk| disk.get(&target).filter(|_| disk.unreadable(&target, None).is_none()).cloned())
}

/// Whether the primary holds wrong bytes for the object that has this address in any location.
pub fn is_corrupt_in_primary(world: &World, target: &str) -> bool {
    let Some((_, path)) = split_address(target) else { return false };
    let primaries = world.store().disk(|disk| disk.locations.primaries.clone());
    primaries.iter().any(|root| read(world, root, path).is_some_and(|bytes| !is_intact(path, &bytes)))
}

fn is_harmed(world: &World, root: &str, path: &str) -> bool {
    world.store().disk(|disk| disk.locations.harmed.contains(&format!("{root}/{path}")))
}

fn is_primary(world: &World, root: &str) -> bool {
    world.store().disk(|disk| disk.locations.primaries.contains(root))
}
