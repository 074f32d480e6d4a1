//! The table of stored chunks, in which a mark records who needs each.
//!
//! A *mark* is the walk through all snapshots by which a prune finds the needed chunks.
//!
//! Invariant: a row holds eight bytes of a chunk's id, and all rows with the same eight bytes are marked together. A
//! collision therefore only keeps garbage.

use protocol::{format::pack, ids::ChunkId};

/// Bits of `ChunkCopy::need_bits`: a snapshot that is not forgotten needs the chunk; several clients do; it is a tree
/// node. The remaining bits hold the number of the last client that needed it, plus one.
const KEPT_BIT: u32 = 1 << 31;
const SHARED_BIT: u32 = 1 << 30;
const TREE_NODE_BIT: u32 = 1 << 29;
const CLIENT_MASK: u32 = TREE_NODE_BIT - 1;

/// The average number of rows in a bucket of the lookup table.
const BUCKET_ROWS: usize = 4;

/// The members for whom a published segment names a pack.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum IndexedFor {
    /// None.
    #[default]
    Nobody,
    /// Some.
    SomeMembers,
    /// All.
    AllMembers,
}

/// The state of a listed pack. A mark numbers its packs in the order of their names.
#[derive(Debug, Clone, Copy, Default)]
pub struct PackState {
    /// Its length.
    pub len: u32,
    /// The number of the index key that encrypts its table.
    pub key_number: u32,
    /// The members who find it through the index.
    pub indexed_for: IndexedFor,
    /// Whether a running or interrupted backup may use it, or it awaits publication.
    pub is_pending: bool,
    /// Whether it was found damaged.
    pub is_suspect: bool,
    /// Whether its table was not read, or it has just been deleted.
    pub is_absent: bool,
}

/// The way in which a snapshot needs a chunk.
#[derive(Debug, Clone, Copy)]
pub struct ChunkNeed {
    /// The number of the snapshot's client in this mark. Clients are marked one after the other.
    pub client: u32,
    /// Whether the snapshot is not forgotten.
    pub is_kept: bool,
    /// Whether the chunk is a tree node.
    pub is_node: bool,
}

/// One copy of a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChunkCopy {
    /// The first bytes of its id.
    pub id_prefix: u64,
    /// The number of its pack.
    pub pack: u32,
    /// Its offset there.
    pub offset: u32,
    /// Its length.
    pub len: u32,
    /// The needs that `ChunkTable::mark` has recorded.
    pub need_bits: u32,
}

impl ChunkCopy {
    /// An unmarked row from the table of a pack.
    pub fn new(pack: u32, row: &pack::PackedChunk) -> Self {
        Self { id_prefix: id_prefix(&row.id), pack, offset: row.offset, len: row.len, need_bits: 0 }
    }

    fn is_needed(&self) -> bool {
        self.need_bits & (CLIENT_MASK | TREE_NODE_BIT | KEPT_BIT) != 0
    }

    pub(super) fn is_kept(&self) -> bool {
        self.need_bits & KEPT_BIT != 0
    }

    /// Whether it is needed as a tree node.
    pub fn is_node(&self) -> bool {
        self.need_bits & TREE_NODE_BIT != 0
    }

    /// The client whose kept snapshots need it, if there is exactly one.
    pub(super) fn only_client(&self) -> Option<usize> {
        (self.need_bits & (KEPT_BIT | SHARED_BIT) == KEPT_BIT).then(|| (self.need_bits & CLIENT_MASK) as usize - 1)
    }
}

/// Some of a domain's chunks, each with all its copies.
#[derive(Debug)]
pub struct ChunkTable {
    rows: Vec<ChunkCopy>,
    /// The first row of each bucket, and then the number of rows. Buckets divide the range of prefixes evenly. A binary
    /// search over all rows would miss the processor's cache at most steps, and so slow down as the table grows.
    bucket_starts: Vec<u32>,
}

/// The part of an id that a row holds.
pub fn id_prefix(id: &ChunkId) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = id.0;
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

/// The bucket of a prefix, among so many.
fn bucket_of(prefix: u64, buckets: usize) -> usize {
    ((u128::from(prefix) * buckets as u128) >> u64::BITS) as usize
}

/// The length of a chunk. A member's table may exaggerate it, so the shortest copy counts.
pub(super) fn chunk_len(copies: &[ChunkCopy]) -> u64 {
    copies.iter().map(|row| u64::from(row.len)).min().unwrap_or(0)
}

impl ChunkTable {
    /// Sorts the rows. That takes linear time if they are in order already.
    pub fn new(mut rows: Vec<ChunkCopy>) -> Self {
        rows.sort_unstable_by_key(|row| row.id_prefix);
        let count = rows.len() / BUCKET_ROWS + 1;
        let mut buckets = vec![0_u32; count + 1];
        for row in rows.iter() {
            buckets[bucket_of(row.id_prefix, count) + 1] += 1;
        }
        for number in 0..count {
            buckets[number + 1] += buckets[number];
        }
        Self { rows, bucket_starts: buckets }
    }

    /// The rows, in the order of their prefixes.
    pub fn rows(&self) -> &[ChunkCopy] {
        &self.rows
    }

    /// The positions of the rows with this prefix, which are the copies of one chunk. It is empty if there are none.
    fn positions_of(&self, prefix: u64) -> std::ops::Range<usize> {
        let bucket = bucket_of(prefix, self.bucket_starts.len().saturating_sub(1));
        let Some(&[first, end]) = self.bucket_starts.get(bucket..bucket + 2) else { return 0..0 };
        // A member can choose the ids in its tables, so a bucket may be long.
        let first = first as usize;
        let end = end as usize;
        let start = first + self.rows[first..end].partition_point(|row| row.id_prefix < prefix);
        start..start + self.rows[start..].iter().take_while(|row| row.id_prefix == prefix).count()
    }

    /// Records that a chunk is needed, and counts it once in the bytes of each client that keeps it. Returns its
    /// length, or None if no pack has it.
    pub fn mark(&mut self, prefix: u64, need: ChunkNeed, client_bytes: &mut Vec<u64>) -> Option<u64> {
        let range = self.positions_of(prefix);
        let copies = &mut self.rows[range];
        let old_state = copies.first()?.need_bits;
        let len = chunk_len(copies);
        let client = need.client + 1;
        let mut state = old_state | if need.is_node { TREE_NODE_BIT } else { 0 };
        // Clients are marked one after the other, so another client in the row means that this one has not counted
        // the chunk yet. If that client keeps the chunk too, it is shared.
        let was_kept = old_state & KEPT_BIT != 0;
        let is_counted_for_client = was_kept && old_state & CLIENT_MASK == client;
        if need.is_kept && !is_counted_for_client {
            let shared = if was_kept { SHARED_BIT } else { 0 };
            state = (state & !CLIENT_MASK) | client | KEPT_BIT | shared;
            client_bytes.resize(client_bytes.len().max(client as usize), 0);
            client_bytes[need.client as usize] += len;
        } else if old_state & CLIENT_MASK == 0 {
            state |= client;
        }
        for row in copies.iter_mut() {
            row.need_bits = state;
        }
        Some(len)
    }

    /// The copies of each needed chunk, in no particular order.
    pub fn needed_chunks(&self) -> impl Iterator<Item = &[ChunkCopy]> {
        self.rows.chunk_by(|one, next| one.id_prefix == next.id_prefix).filter(|copies| copies[0].is_needed())
    }
}
