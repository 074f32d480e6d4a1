//! The table of all stored chunks, in which a mark records who needs each.
//!
//! Invariant: a row holds eight bytes of a chunk's id, and all rows with the same eight bytes are marked together. A
//! collision therefore only keeps garbage.

use protocol::{
    failure::Failure,
    format::{index::PackRow, pack},
    ids::ChunkId,
    limits,
    names::ObjectName,
};

/// Bits of `Row::state`: a snapshot that is not forgotten needs the chunk; several clients do; it is a tree node. The
/// remaining bits hold the number of the last client that needed it, plus one.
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

/// A pack whose table of contents was read.
#[derive(Debug, Clone, Copy)]
pub struct Pack {
    /// Its name and length.
    pub row: PackRow,
    /// The number of the index key that encrypts its table.
    pub key: u32,
    /// The members who find it through the index.
    pub indexed: Indexed,
    /// Whether a running or interrupted backup may use it, or it awaits publication.
    pub is_pending: bool,
    /// Whether it was found damaged.
    pub is_suspect: bool,
    /// Whether it has just been deleted.
    pub is_deleted: bool,
}

/// One copy of a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Home {
    /// Its pack.
    pub pack: PackRow,
    /// Its offset there.
    pub offset: u32,
    /// Its length.
    pub len: u32,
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

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Row {
    pub prefix: u64,
    pub pack: u32,
    pub offset: u32,
    pub len: u32,
    state: u32,
}

impl Row {
    pub fn is_needed(&self) -> bool {
        self.state & (CLIENT | NODE | KEPT) != 0
    }

    pub fn is_kept(&self) -> bool {
        self.state & KEPT != 0
    }

    pub fn is_node(&self) -> bool {
        self.state & NODE != 0
    }
}

/// All stored chunks of one domain.
#[derive(Debug, Default)]
pub struct Chunks {
    /// The packs.
    pub packs: Vec<Pack>,
    pub(super) rows: Vec<Row>,
    /// The first row of each bucket, and then the number of rows. Buckets divide the range of prefixes evenly. A binary
    /// search over all rows would miss the processor's cache at most steps, and so slow down as the table grows.
    buckets: Vec<u32>,
    /// For each client, the bytes that its kept snapshots need.
    bytes: Vec<u64>,
}

fn prefix(id: &ChunkId) -> u64 {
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
    /// Adds a pack with its table of contents.
    pub fn add(&mut self, row: PackRow, key: u32, table: &[pack::Row]) -> Result<(), Failure> {
        if self.rows.len() + table.len() > limits::MARK_CHUNKS_MAX {
            return Err(Failure::invalid(format!(
                "this domain stores more than {} chunks, which is more than one prune run can hold",
                limits::MARK_CHUNKS_MAX
            )));
        }
        let pack = self.packs.len() as u32;
        let rows =
            table.iter().map(|it| Row { prefix: prefix(&it.id), pack, offset: it.offset, len: it.len, state: 0 });
        self.rows.extend(rows);
        let indexed = Indexed::No;
        self.packs.push(Pack { row, key, indexed, is_pending: false, is_suspect: false, is_deleted: false });
        Ok(())
    }

    /// Prepares the table for lookups, after the last `add`.
    pub fn sorted(mut self) -> Self {
        self.rows.shrink_to_fit();
        self.rows.sort_unstable();
        let count = self.rows.len() / BUCKET_ROWS + 1;
        self.buckets = Vec::with_capacity(count + 1);
        for (number, row) in self.rows.iter().enumerate() {
            self.buckets.resize(bucket(row.prefix, count) + 1, number as u32);
        }
        self.buckets.resize(count + 1, self.rows.len() as u32);
        self
    }

    fn range(&self, id: &ChunkId) -> std::ops::Range<usize> {
        let prefix = prefix(id);
        let bucket = bucket(prefix, self.buckets.len().saturating_sub(1));
        let Some(&[first, end]) = self.buckets.get(bucket..bucket + 2) else { return 0..0 };
        // A member can choose the ids in its tables, so a bucket may be long.
        let (first, end) = (first as usize, end as usize);
        let start = first + self.rows[first..end].partition_point(|row| row.prefix < prefix);
        start..start + self.rows[start..].iter().take_while(|row| row.prefix == prefix).count()
    }

    /// The places that may hold a chunk, with damaged packs last.
    pub fn homes(&self, id: &ChunkId) -> Vec<Home> {
        let mut rows = self.rows[self.range(id)].to_vec();
        rows.sort_by_key(|row| self.packs[row.pack as usize].is_suspect);
        rows.iter()
            .map(|row| Home { pack: self.packs[row.pack as usize].row, offset: row.offset, len: row.len })
            .collect()
    }

    /// Whether a snapshot needs this chunk.
    pub fn is_needed(&self, id: &ChunkId) -> bool {
        self.rows[self.range(id)].iter().any(Row::is_needed)
    }

    /// The packs that hold a needed chunk.
    pub fn needed_packs(&self) -> Vec<ObjectName> {
        let mut is_needed = vec![false; self.packs.len()];
        self.rows.iter().filter(|row| row.is_needed()).for_each(|row| is_needed[row.pack as usize] = true);
        self.packs.iter().zip(is_needed).filter(|(_, is_needed)| *is_needed).map(|(pack, _)| pack.row.name).collect()
    }

    /// Records that a chunk is needed. Returns its length, or None if no pack has it.
    pub fn mark(&mut self, id: &ChunkId, need: Need) -> Option<u64> {
        let range = self.range(id);
        let copies = &mut self.rows[range];
        let (was, len, client) = (copies.first()?.state, len_of(copies), need.client + 1);
        let mut state = was | if need.is_node { NODE } else { 0 };
        if need.is_kept && (was & KEPT == 0 || was & CLIENT != client) {
            state = state & !CLIENT | client | KEPT | if was & KEPT == 0 { 0 } else { SHARED };
            self.bytes.resize(self.bytes.len().max(client as usize), 0);
            self.bytes[need.client as usize] += len;
        } else if was & CLIENT == 0 {
            state |= client;
        }
        copies.iter_mut().for_each(|row| row.state = state);
        Some(len)
    }

    /// For each of so many clients, the bytes that only its kept snapshots need, and those that others need too.
    pub fn own_and_shared(&self, clients: usize) -> Vec<(u64, u64)> {
        let mut own = vec![0; clients.max(self.bytes.len())];
        for copies in self.groups().filter(|copies| copies[0].state & (KEPT | SHARED) == KEPT) {
            own[(copies[0].state & CLIENT) as usize - 1] += len_of(copies);
        }
        let all = self.bytes.iter().copied().chain(std::iter::repeat(0));
        own.into_iter().zip(all).map(|(own, all)| (own, all - own)).collect()
    }

    /// The copies of each chunk.
    pub(super) fn groups(&self) -> impl Iterator<Item = &[Row]> {
        self.rows.chunk_by(|one, next| one.prefix == next.prefix)
    }
}
