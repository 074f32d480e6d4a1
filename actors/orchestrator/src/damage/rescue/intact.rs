//! Reads the intact chunks of a damaged pack. A range that the storage cannot read is halved, so that a bad sector costs
//! only the chunks on it.

use std::collections::VecDeque;

use bytes::Bytes;
use protocol::{
    failure::Failure,
    format::{chunk, pack::PackedChunk},
    ids::ChunkId,
    limits,
    names::ObjectName,
};
use repo::packs::{RangeLimits, join_ranges};

use crate::mark::PackSource;

/// The failed reads after which a pack waits for the next pass. One bad sector takes about ten, and each may hang.
const FAILED_READS_MAX: u32 = 32;
/// The limit on the bytes of a new pack. No client writes a larger one.
const PACK_BYTES_MAX: usize = limits::OBJECT_BYTES_MAX - limits::PACK_BYTES_TARGET;
/// An upper bound on the bytes that a chunk takes in a pack's table.
const TABLE_ROW_BYTES: usize = 64;

/// The result of reading a damaged pack.
pub struct IntactChunks {
    /// The chunks that hash to their ids, with their encrypted bytes, in the order of the pack.
    pub chunks: Vec<(ChunkId, Bytes)>,
    /// Whether the storage answered every read.
    pub is_complete: bool,
}

/// Reads these rows of a pack, given with its length in the storage.
pub async fn read_intact(
    source: &dyn PackSource,
    (pack, len): (ObjectName, u64),
    rows: Vec<PackedChunk>,
) -> Result<IntactChunks, Failure> {
    let groups = join_ranges(plausible_rows(rows, len), RangeLimits::ORCHESTRATOR, |row| ((), row.offset, row.len, 0));
    let mut groups = VecDeque::from(groups);
    let mut intact = Vec::new();
    let mut failed_reads = 0;
    while failed_reads < FAILED_READS_MAX
        && let Some(mut group) = groups.pop_front()
    {
        let start = group[0].offset;
        let end = end_of(&group[group.len() - 1]);
        let Some(bytes) = source.read_range(pack, start.into()..end).await? else {
            failed_reads += 1;
            if group.len() > 1 {
                let second_half = group.split_off(group.len() / 2);
                groups.extend([group, second_half]);
            }
            continue;
        };
        for row in group {
            let offset = (row.offset - start) as usize;
            let range = offset..offset + row.len as usize;
            if bytes.get(range.clone()).is_some_and(|encrypted| chunk::id_of(encrypted) == row.id) {
                intact.push((row, bytes.slice(range)));
            }
        }
        tokio::task::yield_now().await;
    }

    intact.sort_unstable_by_key(|(row, _)| row.offset);
    let chunks = intact.into_iter().map(|(row, encrypted)| (row.id, encrypted)).collect();
    Ok(IntactChunks { chunks, is_complete: failed_reads == 0 })
}

/// Sorts rows, and keeps those that lie within the pack, do not overlap, and fit into one new pack. The index repeats
/// rows, and has taken those of a suspect pack on a client's word.
fn plausible_rows(mut rows: Vec<PackedChunk>, pack_len: u64) -> Vec<PackedChunk> {
    rows.sort_unstable_by_key(|row| (row.offset, row.len));
    let mut end = 0;
    let mut bytes = 0;
    rows.retain(|row| {
        let with_row = bytes + row.len as usize + TABLE_ROW_BYTES;
        let is_inside = row.len > 0 && end <= u64::from(row.offset) && end_of(row) <= pack_len;
        let is_kept = is_inside && with_row <= PACK_BYTES_MAX;
        if is_kept {
            end = end_of(row);
            bytes = with_row;
        }
        is_kept
    });
    rows
}

fn end_of(row: &PackedChunk) -> u64 {
    u64::from(row.offset) + u64::from(row.len)
}

#[cfg(test)]
mod tests {
    use std::{
        ops::Range,
        sync::atomic::{AtomicU32, Ordering::Relaxed},
    };

    use protocol::{
        format::{keys::IndexKeys, pack::PackWriter},
        ids::{LeaseId, Sha256},
    };

    use super::*;

    const CHUNKS: u32 = 1000;

    struct DamagedPack {
        bytes: Vec<u8>,
        rows: Vec<PackedChunk>,
        unreadable: Range<u64>,
        reads: AtomicU32,
    }

    #[env::boxed]
    impl PackSource for DamagedPack {
        async fn read_range(&self, _: ObjectName, range: Range<u64>) -> Result<Option<Bytes>, Failure> {
            self.reads.fetch_add(1, Relaxed);
            let is_readable = range.end <= self.unreadable.start || self.unreadable.end <= range.start;
            Ok(is_readable.then(|| Bytes::copy_from_slice(&self.bytes[range.start as usize..range.end as usize])))
        }
    }

    impl DamagedPack {
        fn new() -> Self {
            let mut writer = PackWriter::new(0);
            for encrypted in (0..CHUNKS).map(u32::to_le_bytes) {
                writer.push(chunk::id_of(&encrypted), &encrypted);
            }
            let pack = writer.finish(&IndexKeys::new([6; 32]));
            Self { bytes: pack.bytes, rows: pack.rows, unreadable: 0..0, reads: AtomicU32::new(0) }
        }

        /// The numbers of the chunks that are not rescued, and whether every read was answered.
        async fn lost(&self) -> (Vec<u32>, bool) {
            let name = ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256([0; 32]) };
            let read = read_intact(self, (name, self.bytes.len() as u64), self.rows.clone()).await.unwrap();
            let number_of = |(_, bytes): &(ChunkId, Bytes)| u32::from_le_bytes(bytes[..].try_into().unwrap());
            let rescued: Vec<u32> = read.chunks.iter().map(number_of).collect();
            assert!(rescued.is_sorted_by(|one, next| one < next), "{rescued:?}");
            ((0..CHUNKS).filter(|number| rescued.binary_search(number).is_err()).collect(), read.is_complete)
        }
    }

    #[tokio::test]
    async fn flipped_bit_and_truncation_cost_only_their_chunks() {
        let mut pack = DamagedPack::new();
        pack.bytes[pack.rows[7].offset as usize] ^= 1;
        pack.bytes.truncate(pack.rows[998].offset as usize + 1);
        assert_eq!(pack.lost().await, (vec![7, 998, 999], true));
        assert_eq!(pack.reads.load(Relaxed), 1);
    }

    #[tokio::test]
    async fn bad_sector_costs_only_the_chunks_on_it() {
        let mut pack = DamagedPack::new();
        pack.unreadable = u64::from(pack.rows[499].offset) + 1..end_of(&pack.rows[500]);
        assert_eq!(pack.lost().await, (vec![499, 500], false));
    }

    #[tokio::test]
    async fn unreadable_pack_takes_a_bounded_number_of_reads() {
        let pack = DamagedPack { unreadable: 0..u64::MAX, ..DamagedPack::new() };
        assert_eq!(pack.lost().await, ((0..CHUNKS).collect(), false));
        assert_eq!(pack.reads.load(Relaxed), FAILED_READS_MAX);
    }

    #[tokio::test]
    async fn repeated_and_impossible_rows_are_ignored() {
        let mut pack = DamagedPack::new();
        pack.rows.extend_from_within(..);
        pack.rows.push(PackedChunk { offset: u32::MAX, len: u32::MAX, ..pack.rows[0] });
        pack.rows.push(PackedChunk { len: 0, ..pack.rows[0] });
        assert_eq!(pack.lost().await, (Vec::new(), true));
    }
}
