//! Looks up chunks in published index segments.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    ops::Range,
};

use control::ledger::Published;
use futures_util::{StreamExt as _, stream};
use protocol::{
    failure::Failure,
    format::index::{self, ChunkRow, IndexObject, PackRow, Row},
    ids::ChunkId,
    names::ObjectName,
};

use super::{
    heads::{self, HEAD_GUESS, Heads, Opened, open, part_of},
    store::{DomainStore, Location, READS_IN_FLIGHT},
};
use crate::reads::Reads;

/// Blocks of a table that are read at once: some megabytes.
const BLOCKS_AT_ONCE: usize = 64;
/// The same for work with a share of memory.
const BLOCKS_WITH_SHARE: usize = 4;

/// Finds the locations of the sorted `ids`, and returns whether all segments were readable. Unreadable parts are
/// skipped; a later merge detects them.
pub async fn seek(
    store: &DomainStore,
    segments: Vec<(ObjectName, Published)>,
    ids: &[ChunkId],
    heads: &Heads,
) -> Result<(Vec<Location>, bool), Failure> {
    let may_have = |segment: &Published| {
        let first = ids.partition_point(|id| id.leading() < segment.first);
        ids.get(first).is_some_and(|id| id.leading() <= segment.last)
    };
    let segments = segments.into_iter().filter(|(_, segment)| may_have(segment));
    let mut lookups =
        stream::iter(segments).map(|(name, _)| seek_in(store, name, ids, heads)).buffered(READS_IN_FLIGHT);
    let mut locations = Vec::new();
    let mut all_read = true;
    while let Some((segment_locations, is_read)) = lookups.next().await.transpose()? {
        all_read &= is_read;
        locations.extend(segment_locations);
    }
    Ok((locations, all_read))
}

/// The locations of these chunks that every member finds, in packs that are neither suspect nor about to be deleted.
pub async fn usable_by_all(store: &DomainStore, ids: BTreeSet<ChunkId>) -> Result<Vec<Location>, Failure> {
    let ids: Vec<ChunkId> = ids.into_iter().collect();
    let suspect_keys = store.suspect_keys();
    let withdrawn = store.reuse(|reuse| reuse.pruning().withdrawn()).unwrap_or_default();
    let mut segments = store.published(Option::is_none);
    segments.retain(|(name, _)| !suspect_keys.contains(&store.segment(*name)));

    let (mut locations, _) = seek(store, segments, &ids, &Heads::default()).await?;
    locations
        .retain(|home| !suspect_keys.contains(&store.pack(home.pack.name)) && !withdrawn.contains(&home.pack.name));
    Ok(locations)
}

/// Finds the locations of the sorted `ids` in one segment, and returns whether its head and all needed blocks were
/// readable.
async fn seek_in(
    store: &DomainStore,
    name: ObjectName,
    ids: &[ChunkId],
    heads: &Heads,
) -> Result<(Vec<Location>, bool), Failure> {
    let mut locations = Vec::new();
    let Some(segment) = heads.get(store, name).await? else { return Ok((Vec::new(), false)) };
    let mut blocks: Vec<usize> = ids.iter().flat_map(|id| segment.head.blocks_of_chunk(id)).collect();
    blocks.sort_unstable();
    blocks.dedup();

    // Adjacent blocks are read with one request.
    let reads = &heads.reads;
    let at_once = if reads.has_share() { BLOCKS_WITH_SHARE } else { BLOCKS_AT_ONCE };
    let adjacent = blocks.chunk_by(|one, next| one + 1 == *next);
    let batches: Vec<&[usize]> = adjacent.flat_map(|run| run.chunks(at_once)).collect();

    let mut packs = BTreeMap::new();
    let mut all_read = true;
    for batch in batches {
        let Some((first, last)) = batch.first().zip(batch.last()) else { continue };
        let chunk_rows = spooled_rows::<ChunkRow>(store, name, &segment, *first..last + 1, reads).await?;
        let Some(chunk_rows) = chunk_rows else { return Ok((Vec::new(), false)) };
        for row in chunk_rows.iter() {
            if ids.binary_search(&row.id).is_err() {
                continue;
            }
            let Some((pack_block, row_number)) = segment.head.block_at::<PackRow>(row.pack) else { continue };
            if let Entry::Vacant(entry) = packs.entry(pack_block) {
                let rows = spooled_rows::<PackRow>(store, name, &segment, pack_block..pack_block + 1, reads).await?;
                all_read &= rows.is_some();
                entry.insert(rows.unwrap_or_default());
            }
            if let Some(pack) = packs[&pack_block].get(row_number) {
                locations.push(Location { id: row.id, pack: *pack, offset: row.offset, len: row.len });
            }
        }
    }
    Ok((locations, all_read))
}

/// The packs that a segment names; None if it cannot be read.
pub async fn packs(store: &DomainStore, name: ObjectName) -> Result<Option<Vec<PackRow>>, Failure> {
    let Some(segment) = open(store, name).await? else { return Ok(None) };
    let blocks = segment.head.blocks::<PackRow>();
    let mut packs = Vec::new();
    for start in (0..blocks).step_by(BLOCKS_AT_ONCE) {
        match rows::<PackRow>(store, name, &segment, start..blocks.min(start + BLOCKS_AT_ONCE)).await? {
            Some(more) => packs.extend(more),
            None => return Ok(None),
        }
    }
    Ok(Some(packs))
}

/// The packs in the last block of a segment's pack table, which have the newest leases. The list is empty if the
/// segment cannot be read.
pub async fn newest_packs(store: &DomainStore, name: ObjectName) -> Result<Vec<PackRow>, Failure> {
    let Some(segment) = open(store, name).await? else { return Ok(Vec::new()) };
    let blocks = segment.head.blocks::<PackRow>();
    Ok(rows(store, name, &segment, blocks.saturating_sub(1)..blocks).await?.unwrap_or_default())
}

/// The last block of a segment's pack table, and the reads that yielded it.
#[derive(Clone)]
pub struct NewestPacks {
    /// The rows of the block.
    pub packs: Vec<PackRow>,
    /// Each range that was requested, with the hash of the answer.
    pub reads: Vec<(Range<u64>, blake3::Hash)>,
}

/// Reads the same rows as [`newest_packs`], but has no side effects: any failure gives None, and marks nothing as
/// suspect.
pub async fn peek_newest_packs(store: &DomainStore, name: ObjectName) -> Option<NewestPacks> {
    let path = store.segment(name).to_string();
    let mut head = 0..HEAD_GUESS;
    let mut bytes = store.objects.get_range(&path, head.clone()).await.ok()?;
    let end = index::head_end(&bytes).ok()?;
    if (bytes.len() as u64) < end {
        head = 0..end;
        bytes = store.objects.get_range(&path, head.clone()).await.ok()?;
    }
    let segment = IndexObject::open(&bytes, &store.index).ok()?;
    let block = segment.blocks::<PackRow>().checked_sub(1)?;
    let range = segment.block_range::<PackRow>(block)?;
    let mut reads = vec![(head, blake3::hash(&bytes))];
    let encrypted = match part_of(&bytes, &range) {
        Some(encrypted) => encrypted,
        None => {
            let encrypted = store.objects.get_range(&path, range.clone()).await.ok()?;
            reads.push((range, blake3::hash(&encrypted)));
            encrypted
        }
    };
    Some(NewestPacks { packs: segment.open_block::<PackRow>(block, &encrypted).ok()?, reads })
}

/// The subset of these packs that a segment names; None if it is unreadable.
pub async fn named(
    store: &DomainStore,
    name: ObjectName,
    packs: &[ObjectName],
) -> Result<Option<Vec<ObjectName>>, Failure> {
    let Some(segment) = open(store, name).await? else { return Ok(None) };
    let mut named = Vec::new();
    for pack in packs {
        let pack_rows: Option<Vec<PackRow>> = rows(store, name, &segment, segment.head.blocks_of_pack(pack)).await?;
        let Some(pack_rows) = pack_rows else { return Ok(None) };
        if pack_rows.iter().any(|row| row.name == *pack) {
            named.push(*pack);
        }
    }
    Ok(Some(named))
}

/// The same as [`rows`], through the spool if that succeeds.
async fn spooled_rows<R: Row>(
    store: &DomainStore,
    name: ObjectName,
    segment: &Opened,
    blocks: Range<usize>,
    reads: &Reads,
) -> Result<Option<Vec<R>>, Failure> {
    if let Some(range) = byte_range::<R>(&segment.head, &blocks).filter(|range| segment.part(range).is_none())
        && let Some(bytes) = store.read_spooled(reads, store.segment(name), range).await
        && let Some(rows) = decrypt(&segment.head, &blocks, &bytes)
    {
        return Ok(Some(rows));
    }
    rows(store, name, segment, blocks).await
}

/// The rows in neighbouring blocks of a table; None if they cannot be read.
async fn rows<R: Row>(
    store: &DomainStore,
    name: ObjectName,
    segment: &Opened,
    blocks: Range<usize>,
) -> Result<Option<Vec<R>>, Failure> {
    let Some(range) = byte_range::<R>(&segment.head, &blocks) else { return Ok(Some(Vec::new())) };
    // The bytes that came with the head may have been damaged in transit, so only a new read can fail.
    if let Some(rows) = segment.part(&range).and_then(|bytes| decrypt(&segment.head, &blocks, &bytes)) {
        return Ok(Some(rows));
    }
    let bytes = heads::read(store, name, range).await?;
    Ok(bytes.and_then(|bytes| decrypt(&segment.head, &blocks, &bytes)))
}

/// The position of neighbouring blocks in their segment. None if there are no such blocks.
fn byte_range<R: Row>(head: &IndexObject, blocks: &Range<usize>) -> Option<Range<u64>> {
    let first = head.block_range::<R>(blocks.clone().next()?)?;
    let last = head.block_range::<R>(blocks.end - 1)?;
    Some(first.start..last.end)
}

/// Decrypts neighbouring blocks, given the bytes of their [`byte_range`].
fn decrypt<R: Row>(head: &IndexObject, blocks: &Range<usize>, mut bytes: &[u8]) -> Option<Vec<R>> {
    let mut rows = Vec::new();
    for block in blocks.clone() {
        let range = head.block_range::<R>(block)?;
        let (encrypted, rest) = bytes.split_at_checked((range.end - range.start) as usize)?;
        rows.extend(head.open_block::<R>(block, encrypted).ok()?);
        bytes = rest;
    }
    Some(rows)
}
