//! The stored chunks of a mark and the references to them, joined one partition at a time (a Grace hash join).
//!
//! Invariant: all copies of a chunk and all references to it are in the same partition, and references keep their order.

use bytes::{Buf as _, BufMut as _};
use control::prune::{ChunkCopy, ChunkNeed, ChunkTable, id_prefix};
use protocol::{failure::Failure, ids::ChunkId, limits};
use repo::packs::PackTable;

use super::{
    ChunkHome, WalkResult,
    packs::NumberedPacks,
    scratch::ScratchSpace,
    spool::{FixedRecord, RecordSpool},
};

/// Each partition has a write buffer of one block. With 200 million chunks, one partition takes 20 MB.
const PARTITIONS_MAX: usize = 256;
/// A small domain gets fewer partitions, because each costs a blocking call in every pass.
const PACKS_PER_PARTITION_MIN: usize = 8;
/// The rows that are read to find one chunk.
const PAGE_ROWS: usize = 64;

/// A tree node's reference to a chunk, or to itself.
pub struct ChunkReference {
    pub prefix: u64,
    /// The number of the node in its walk.
    pub node: u32,
    pub need: ChunkNeed,
}

impl FixedRecord for ChunkReference {
    const LEN: usize = 16;

    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.put_u64_le(self.prefix);
        bytes.put_u32_le(self.node);
        bytes.put_u32_le((self.need.client << 2) | (u32::from(self.need.is_kept) << 1) | u32::from(self.need.is_node));
    }

    fn decode(mut bytes: &[u8]) -> Self {
        let prefix = bytes.get_u64_le();
        let node = bytes.get_u32_le();
        let need = bytes.get_u32_le();
        Self { prefix, node, need: ChunkNeed { client: need >> 2, is_kept: need & 2 != 0, is_node: need & 1 != 0 } }
    }
}

#[derive(Default)]
struct ChunkPartition {
    rows: RecordSpool<ChunkCopy>,
    /// The first prefix of each page of the sorted rows.
    page_prefixes: Vec<u64>,
    /// The references that are not recorded in the rows yet.
    references: RecordSpool<ChunkReference>,
}

/// The data of a mark. Its methods may block on the disk.
pub struct MarkPartitions {
    pub scratch: ScratchSpace,
    pub packs: NumberedPacks,
    /// For each client, the bytes that its kept snapshots need.
    pub client_bytes: Vec<u64>,
    partitions: Vec<ChunkPartition>,
}

impl MarkPartitions {
    pub fn new(mut scratch: ScratchSpace, mut packs: NumberedPacks) -> Result<Self, Failure> {
        packs.assign_numbers(&mut scratch)?;
        let count = (packs.states.len() / PACKS_PER_PARTITION_MIN).next_power_of_two().min(PARTITIONS_MAX);
        let partitions = (0..count).map(|_| ChunkPartition::default()).collect();
        Ok(Self { scratch, packs, client_bytes: Vec::new(), partitions })
    }

    pub fn count(&self) -> usize {
        self.partitions.len()
    }

    /// The low bits select the partition, because `ChunkTable` needs the high bits to be spread evenly.
    fn partition_of(&self, prefix: u64) -> usize {
        prefix as usize & (self.count() - 1)
    }

    /// Adds the chunks of a pack. Returns false if it was added before, or the listing does not confirm it.
    pub fn add_table(&mut self, table: &PackTable) -> Result<bool, Failure> {
        let Some(pack) = self.packs.record_table(&mut self.scratch, &table.pack, table.key_number)? else {
            return Ok(false);
        };
        for row in table.rows.iter().map(|row| ChunkCopy::new(pack, row)) {
            let number = self.partition_of(row.id_prefix);
            let rows = &mut self.partitions[number].rows;
            if rows.count() >= limits::MARK_CHUNKS_MAX {
                return Err(Failure::invalid(format!(
                    "this domain stores more than {} chunks with similar ids, which is more than a prune run can hold",
                    limits::MARK_CHUNKS_MAX
                )));
            }
            rows.push(&mut self.scratch, &row)?;
        }
        Ok(true)
    }

    /// Reads and verifies the chunks of a partition.
    pub fn read_chunks(&self, number: usize) -> Result<ChunkTable, Failure> {
        let spool = &self.partitions[number].rows;
        let mut rows = Vec::with_capacity(spool.count());
        spool.for_each(&self.scratch, |row| rows.push(row))?;
        Ok(ChunkTable::new(rows))
    }

    /// Prepares a partition for lookups, after the last `add_table`.
    pub fn sort_partition(&mut self, number: usize) -> Result<(), Failure> {
        self.partitions[number].rows.flush(&mut self.scratch)?;
        let chunks = self.read_chunks(number)?;
        let partition = &mut self.partitions[number];
        partition.page_prefixes = chunks.rows().iter().step_by(PAGE_ROWS).map(|row| row.id_prefix).collect();
        partition.rows.replace(&mut self.scratch, chunks.rows())
    }

    /// The pack locations that may hold a chunk, with damaged packs last. Only the hash of the bytes there proves that they do.
    pub fn homes(&self, id: &ChunkId) -> Result<Vec<ChunkHome>, Failure> {
        let prefix = id_prefix(id);
        let ChunkPartition { rows, page_prefixes: pages, .. } = &self.partitions[self.partition_of(prefix)];
        let first = pages.partition_point(|start| *start < prefix).saturating_sub(1);
        let end = pages.partition_point(|start| *start <= prefix);
        let mut homes = Vec::new();
        for row in rows.get_unverified(&self.scratch, first * PAGE_ROWS..end * PAGE_ROWS)? {
            if row.id_prefix == prefix
                && let Some((pack, state)) = self.packs.get(&self.scratch, row.pack as usize)?
            {
                homes.push((state.is_suspect, ChunkHome { pack, offset: row.offset, len: row.len }));
            }
        }
        homes.sort_unstable();
        Ok(homes.into_iter().map(|(_, home)| home).collect())
    }

    /// Queues references. Returns whether they now outnumber the stored chunks, so that a pass is worth its cost.
    pub fn queue_references(&mut self, references: &[ChunkReference]) -> Result<bool, Failure> {
        for reference in references {
            let number = self.partition_of(reference.prefix);
            self.partitions[number].references.push(&mut self.scratch, reference)?;
        }
        let queued: usize = self.partitions.iter().map(|partition| partition.references.count()).sum();
        Ok(queued > self.partitions.iter().map(|partition| partition.rows.count()).sum::<usize>())
    }

    /// Records the queued references of a partition in its rows, and adds each chunk to the result of its node.
    pub fn join_references(&mut self, number: usize, node_results: &mut [WalkResult]) -> Result<(), Failure> {
        if self.partitions[number].references.count() == 0 {
            return Ok(());
        }
        let mut chunks = self.read_chunks(number)?;
        let ChunkPartition { rows, references, .. } = &mut self.partitions[number];
        references.flush(&mut self.scratch)?;
        references.for_each(&self.scratch, |ChunkReference { prefix, node, need }| {
            let len = chunks.mark(prefix, need, &mut self.client_bytes);
            node_results[node as usize].add(WalkResult {
                bytes: len.unwrap_or(0),
                is_broken: false,
                is_missing_data: len.is_none(),
            });
        })?;
        references.replace(&mut self.scratch, &[])?;
        rows.replace(&mut self.scratch, chunks.rows())
    }
}
