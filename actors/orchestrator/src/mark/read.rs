//! Ranged reads of the tables and chunks of packs.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use protocol::{
    failure::Failure,
    format::{
        chunk,
        index::PackRow,
        keys::IndexKeys,
        pack::{self, DecodedPackEnd, TRAILER_LEN},
    },
    ids::ChunkId,
    limits,
    names::ObjectName,
};
use repo::packs::{PackTable, RangeLimits, join_ranges};

use super::spool::PackEntry;

/// Tables that are read at the same time.
pub const TABLES_IN_FLIGHT: usize = 16;
/// Ranges of chunks that are read at the same time: at most so many, and about so many bytes.
const RANGES_IN_FLIGHT: u32 = 16;
const RANGE_BYTES_IN_FLIGHT: u32 = 32 << 20;
/// The first read of a table. It is enough for a pack of large files, and costs less than a second request.
const TAIL_LEN_GUESS: u64 = 2 << 10;

/// The packs that a mark reads.
#[env::boxed]
pub trait PackSource: Sync {
    /// A range of a pack. None if the pack is missing or cannot be read; an error if that is not known yet.
    async fn read_range(&self, pack: ObjectName, range: Range<u64>) -> Result<Option<Bytes>, Failure>;

    /// Called for a pack that has returned wrong bytes.
    async fn report_corrupt(&self, _pack: ObjectName) {}
}

/// One copy of a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChunkHome {
    /// Its pack.
    pub pack: PackRow,
    /// Its offset there.
    pub offset: u32,
    /// Its length.
    pub len: u32,
}

fn table_of((name, len): PackEntry, end: &[u8], opened: DecodedPackEnd) -> Option<PackTable> {
    let (rows, tail) = opened.into_table().ok()?;
    // The length of a pack whose table decodes fits into 32 bits.
    Some(PackTable { pack: PackRow { name, len: len as u32, tail }, key_number: pack::key_number(end)?, rows })
}

/// Decrypts a table from the last bytes of its pack.
pub fn open_table(index: &IndexKeys, listed: PackEntry, end: &[u8]) -> Option<PackTable> {
    table_of(listed, end, pack::decrypt_end(index, end, listed.1).ok()?)
}

/// Reads a pack's table, and returns it with its stored bytes. None if it cannot be read.
pub async fn download_table(
    source: &dyn PackSource,
    index: &IndexKeys,
    (name, len): PackEntry,
) -> Result<Option<(PackTable, Bytes)>, Failure> {
    if !(TRAILER_LEN as u64..=limits::OBJECT_BYTES_MAX as u64).contains(&len) {
        return Ok(None);
    }
    let mut end = source.read_range(name, len.saturating_sub(TAIL_LEN_GUESS)..len).await?.unwrap_or_default();
    let mut opened = pack::decrypt_end(index, &end, len);
    if let Ok(DecodedPackEnd::NeedsBytes(tail_len)) = opened {
        end = source.read_range(name, len.saturating_sub(tail_len.into())..len).await?.unwrap_or_default();
        opened = pack::decrypt_end(index, &end, len);
    }
    let Some(table) = opened.ok().and_then(|opened| table_of((name, len), &end, opened)) else {
        if !end.is_empty() {
            source.report_corrupt(name).await;
        }
        return Ok(None);
    };
    let tail = end.slice(end.len() - table.pack.tail.len as usize..);
    Ok(Some((table, tail)))
}

/// Reads a pack's table from the storage again. None if it cannot be read, or is not the one that the mark used.
pub async fn reread_table(
    source: &dyn PackSource,
    index: &IndexKeys,
    row: PackRow,
) -> Result<Option<Vec<pack::PackedChunk>>, Failure> {
    let tail = source.read_range(row.name, row.tail_range()).await?.unwrap_or_default();
    Ok(pack::decrypt_tail(index, &tail, row.len.into(), &row.tail).ok())
}

/// Receives a chunk whose bytes hash to its id.
pub type ChunkVisitor<'a> = dyn FnMut(&ChunkId, &[u8]) -> Result<(), Failure> + Send + 'a;

/// Reads each chunk from the first of its homes that has it. Returns the chunks that none has.
pub async fn read_chunks(
    source: &dyn PackSource,
    wanted: BTreeMap<ChunkId, Vec<ChunkHome>>,
    visit: &mut ChunkVisitor<'_>,
) -> Result<Vec<ChunkId>, Failure> {
    read_chunks_across(RangeLimits::ORCHESTRATOR.gap, source, wanted, visit).await
}

/// Works like [`read_chunks`], but one request spans at most `gap` unwanted bytes between two chunks.
pub async fn read_chunks_across(
    gap: u32,
    source: &dyn PackSource,
    mut wanted: BTreeMap<ChunkId, Vec<ChunkHome>>,
    visit: &mut ChunkVisitor<'_>,
) -> Result<Vec<ChunkId>, Failure> {
    let mut corrupt = BTreeSet::new();
    // Each attempt tries the next home of every chunk that is still wanted.
    for attempt in 0.. {
        let homes = wanted.iter().filter_map(|(id, homes)| Some((*homes.get(attempt)?, *id)));
        let mut homes: Vec<_> = homes.filter(|(home, _)| home.len > 0).collect();
        homes.sort_unstable();
        let limits = RangeLimits { gap, ..RangeLimits::ORCHESTRATOR };
        let ranges = join_ranges(homes, limits, |(home, _)| (home.pack.name, home.offset, home.len, 0));
        let Some(longest) = ranges.iter().map(|chunks| covering_range(chunks).len() as u32).max() else { break };

        let in_flight = (RANGE_BYTES_IN_FLIGHT / longest.max(1)).clamp(1, RANGES_IN_FLIGHT);
        let reads = stream::iter(ranges).map(|chunks| async move {
            let Range { start, end } = covering_range(&chunks);
            (source.read_range(chunks[0].0.pack.name, start.into()..end.into()).await, start, chunks)
        });
        let mut reads = reads.buffered(in_flight as usize);
        while let Some((bytes, start, chunks)) = reads.next().await {
            let bytes = bytes?.unwrap_or_default();
            for (home, id) in chunks {
                let offset = (home.offset - start) as usize;
                if let Some(encrypted) = bytes.get(offset..offset + home.len as usize)
                    && chunk::id_of(encrypted) == id
                {
                    wanted.remove(&id);
                    visit(&id, encrypted)?;
                } else if !bytes.is_empty() {
                    corrupt.insert(home.pack.name);
                }
            }
            tokio::task::yield_now().await;
        }
    }

    for pack in corrupt {
        source.report_corrupt(pack).await;
    }
    Ok(wanted.into_keys().collect())
}

/// The range that covers a group from `join_ranges`.
fn covering_range(chunks: &[(ChunkHome, ChunkId)]) -> Range<u32> {
    let start = chunks[0].0.offset;
    start..chunks.iter().fold(start, |end, (home, _)| end.max(home.offset.saturating_add(home.len)))
}
