//! The table of stored chunks, in which a mark records who needs each.
//!
//! A *mark* is the walk through all snapshots by which a prune finds the needed chunks.
//!
//! Invariant: a row holds eight bytes of a chunk's id, and all rows with the same eight bytes are marked together. A
//! collision therefore only keeps garbage.

use protocol::{format::pack, ids::ChunkId};

/// Bits of `ChunkCopy::need_bits`: a snapshot that is not forgotten needs the chunk; several clients do; it is a tree
/// node. The remaining bits hold the number of the last client that needed it, plus one.
const KEPT: u32 = 1 << 31;
const SHARED: u32 = 1 << 30;
const NODE: u32 = 1 << 29;
const CLIENT: u32 = NODE - 1;

/// The average number of rows in a bucket of the lookup table.
const BUCKET_ROWS: usize = 4;

/// The members for whom a published segment names a pack.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Indexed {
    /// None.
    #[default]
    No,
    /// Some.
    Privately,
    /// All.
    ForAll,
}

/// The state of a listed pack. A mark numbers its packs in the order of their names.
#[derive(Debug, Clone, Copy, Default)]
pub struct Pack {
    /// Its length.
    pub len: u32,
    /// The number of the index key that encrypts its table.
    pub key: u32,
    /// The members who find it through the index.
    pub indexed: Indexed,
    /// Whether a running or interrupted backup may use it, or it awaits publication.
    pub is_pending: bool,
    /// Whether it was found damaged.
    pub is_suspect: bool,
    /// Whether its table was not read, or it has just been deleted.
    pub is_absent: bool,
}

/// The way in which a snapshot needs a chunk.
#[derive(Debug, Clone, Copy)]
pub struct Need {
    /// The number of the snapshot's client in this mark. Clients are marked one after the other.
    pub client: u32,
    /// Whether the snapshot is not forgotten.
    pub is_kept: bool,
    /// Whether the chunk is a tree node.
    pub is_node: bool,
}

/// One copy of a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Row {
    /// The first bytes of its id.
    pub prefix: u64,
    /// The number of its pack.
    pub pack: u32,
    /// Its offset there.
    pub offset: u32,
    /// Its length.
    pub len: u32,
    /// The needs that `ChunkTable::mark` has recorded.
    pub state: u32,
}

impl Row {
    /// An unmarked row from the table of a pack.
    pub fn new(pack: u32, row: &pack::Row) -> Self {
        Self { prefix: prefix(&row.id), pack, offset: row.offset, len: row.len, state: 0 }
    }

    fn is_needed(&self) -> bool {
        self.state & (CLIENT | NODE | KEPT) != 0
    }

    pub(super) fn is_kept(&self) -> bool {
        self.state & KEPT != 0
    }

    /// Whether it is needed as a tree node.
    pub fn is_node(&self) -> bool {
        self.state & NODE != 0
    }

    /// The client whose kept snapshots need it, if there is exactly one.
    pub(super) fn only_client(&self) -> Option<usize> {
        (self.state & (KEPT | SHARED) == KEPT).then(|| (self.state & CLIENT) as usize - 1)
    }
}

/// Some of a domain's chunks, each with all its copies.
#[derive(Debug)]
pub struct Chunks {
    rows: Vec<Row>,
    /// The first row of each bucket, and then the number of rows. Buckets divide the range of prefixes evenly. A binary
    /// search over all rows would miss the processor's cache at most steps, and so slow down as the table grows.
    buckets: Vec<u32>,
}

/// The part of an id that a row holds.
pub fn prefix(id: &ChunkId) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = id.0;
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

/// The bucket of a prefix, among so many.
fn bucket(prefix: u64, buckets: usize) -> usize {
    ((u128::from(prefix) * buckets as u128) >> u64::BITS) as usize
}

/// The length of a chunk. A member's table may exaggerate it, so the shortest copy counts.
pub(super) fn len_of(copies: &[Row]) -> u64 {
    copies.iter().map(|row| u64::from(row.len)).min().unwrap_or(0)
}

impl Chunks {
    /// Sorts the rows. That takes linear time if they are in order already.
    pub fn new(mut rows: Vec<Row>) -> Self {
        rows.sort_unstable_by_key(|row| row.prefix);
        let count = rows.len() / BUCKET_ROWS + 1;
        let mut buckets = vec![0_u32; count + 1];
        for row in rows.iter() {
            buckets[bucket(row.prefix, count) + 1] += 1;
        }
        for number in 0..count {
            buckets[number + 1] += buckets[number];
        }
        Self { rows, buckets }
    }

    /// The rows, in the order of their prefixes.
    pub fn rows(&self) -> &[Row] {
        &self.rows
    }

    /// The positions of the rows with this prefix, which are the copies of one chunk. It is empty if there are none.
    fn range(&self, prefix: u64) -> std::ops::Range<usize> {
        let bucket = bucket(prefix, self.buckets.len().saturating_sub(1));
        let Some(&[first, end]) = self.buckets.get(bucket..bucket + 2) else { return 0..0 };
        // A member can choose the ids in its tables, so a bucket may be long.
        let first = first as usize;
        let end = end as usize;
        let start = first + self.rows[first..end].partition_point(|row| row.prefix < prefix);
        start..start + self.rows[start..].iter().take_while(|row| row.prefix == prefix).count()
    }

    /// Records that a chunk is needed, and counts it once in the bytes of each client that keeps it. Returns its
    /// length, or None if no pack has it.
    pub fn mark(&mut self, prefix: u64, need: Need, client_bytes: &mut Vec<u64>) -> Option<u64> {
        let range = self.range(prefix);
        let copies = &mut self.rows[range];
        let old_state = copies.first()?.state;
        let len = len_of(copies);
        let client = need.client + 1;
        let mut state = old_state | if need.is_node { NODE } else { 0 };
        // Clients are marked one after the other, so another client in the row means that this one has not counted
        // the chunk yet. If that client keeps the chunk too, it is shared.
        let was_kept = old_state & KEPT != 0;
        let is_counted_for_client = was_kept && old_state & CLIENT == client;
        if need.is_kept && !is_counted_for_client {
            let shared = if was_kept { SHARED } else { 0 };
            state = (state & !CLIENT) | client | KEPT | shared;
            client_bytes.resize(client_bytes.len().max(client as usize), 0);
            client_bytes[need.client as usize] += len;
        } else if old_state & CLIENT == 0 {
            state |= client;
        }
        for row in copies.iter_mut() {
            row.state = state;
        }
        Some(len)
    }

    /// The copies of each needed chunk, in no particular order.
    pub fn needed(&self) -> impl Iterator<Item = &[Row]> {
        self.rows.chunk_by(|one, next| one.prefix == next.prefix).filter(|copies| copies[0].is_needed())
    }
}
