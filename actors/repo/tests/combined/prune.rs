//! A model of pruning. Like an orchestrator, it has only the keeper key and the index key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use protocol::{
    crypto::sign::Signer,
    format::{
        index::{self, ChunkRow, IndexObject, PackRow},
        keys::IndexKeys,
        node, pack,
    },
    ids::{ChunkId, Sha256},
    names::{ObjectKey, ObjectName, ObjectPrefix},
};

use crate::{cluster::Cluster, support::World};

fn index_keys() -> IndexKeys {
    IndexKeys::new([6; 32])
}

/// The packs in the storage.
pub struct Packs {
    pub chunks_by_pack: BTreeMap<ObjectKey, Vec<ChunkId>>,
    sealed: BTreeMap<ChunkId, Bytes>,
}

/// The chunks that some nodes need.
pub struct Mark {
    pub live: BTreeSet<ChunkId>,
    /// Whether every node could be read.
    pub is_complete: bool,
}

impl Packs {
    pub fn read(world: &World) -> Self {
        let mut packs = Self { chunks_by_pack: BTreeMap::new(), sealed: BTreeMap::new() };
        for path in world.objects.paths("/pack/") {
            let bytes = world.objects.whole(&path);
            let rows = pack::decrypt_table(&index_keys(), &bytes).unwrap().0;
            packs.chunks_by_pack.insert(path.parse().unwrap(), rows.iter().map(|row| row.id).collect());
            let sealed =
                |row: &pack::PackedChunk| (row.id, bytes.slice(row.offset as usize..(row.offset + row.len) as usize));
            packs.sealed.extend(rows.iter().map(sealed));
        }
        packs
    }

    pub fn mark(&self, world: &World, mut nodes: Vec<ChunkId>) -> Mark {
        let mut mark = Mark { live: BTreeSet::new(), is_complete: true };
        while let Some(id) = nodes.pop() {
            match (mark.live.insert(id), self.sealed.get(&id)) {
                (false, _) => {}
                (true, None) => mark.is_complete = false,
                (true, Some(sealed)) => {
                    let needs = node::decrypt_needs(&world.context.keys.keeper_key(), sealed).unwrap();
                    mark.live.extend(needs.chunks);
                    nodes.extend(needs.nodes);
                }
            }
        }
        mark
    }
}

/// Deletes the packs that no kept snapshot needs and no backup may adopt, and drops their rows from the index.
/// Returns their number. A missing node stops the run.
pub fn prune(world: &World, cluster: &mut Cluster) -> usize {
    let packs = Packs::read(world);
    let mark = packs.mark(world, cluster.kept.iter().flat_map(|kept| kept.roots.clone()).collect());
    if !mark.is_complete {
        return 0;
    }
    let mut dead = BTreeSet::new();
    for (key, chunks) in &packs.chunks_by_pack {
        if !cluster.left.contains(&key.name.lease) && !chunks.iter().any(|id| mark.live.contains(id)) {
            world.objects.remove(&key.to_string());
            dead.insert(key.name);
        }
    }
    for name in std::mem::take(&mut cluster.segments) {
        let rewritten = rewrite(world, cluster, name, &dead);
        cluster.segments.extend(rewritten);
    }
    dead.len()
}

/// Replaces a segment by one without the dead packs. Returns None if no row is left.
fn rewrite(world: &World, cluster: &mut Cluster, name: ObjectName, dead: &BTreeSet<ObjectName>) -> Option<ObjectName> {
    let path = |name| ObjectPrefix::Index(world.context.keys.domain().id).object(name).to_string();
    let bytes = world.objects.whole(&path(name));
    let segment = IndexObject::open(&bytes, &index_keys()).unwrap();
    let packs: Vec<PackRow> = table(&segment, &bytes);
    let rows: Vec<ChunkRow> = table(&segment, &bytes);
    let left: Vec<PackRow> = packs.iter().filter(|pack| !dead.contains(&pack.name)).copied().collect();
    if left.len() == packs.len() {
        return Some(name);
    }
    world.objects.remove(&path(name));
    let renumber = |row: ChunkRow| {
        let pack = left.iter().position(|pack| *pack == packs[row.pack as usize])?;
        Some(ChunkRow { pack: pack as u32, ..row })
    };
    let rows: Vec<ChunkRow> = rows.into_iter().filter_map(renumber).collect();
    if rows.is_empty() {
        return None;
    }
    // The client's signing key, because the view names it as one of the client's own segments.
    let bytes = index::encode_segment(*segment.scope(), &rows, &left, &index_keys(), &Signer::from_seed(&[4; 32]));
    let name = ObjectName { lease: cluster.next_id(), hash: Sha256::of(&bytes) };
    world.objects.objects.lock().unwrap().insert(path(name), bytes.into());
    Some(name)
}

fn table<R: index::IndexRow>(segment: &IndexObject, bytes: &[u8]) -> Vec<R> {
    (0..segment.block_count::<R>()).flat_map(|block| segment.block(bytes, block).unwrap()).collect()
}
