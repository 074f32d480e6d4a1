//! Looks up chunks in published index segments.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque, btree_map::Entry},
    ops::Range,
    sync::atomic::Ordering::Relaxed,
};

use control::ledger::PublishedSegment;
use futures_util::{StreamExt as _, stream};
use protocol::{
    failure::Failure,
    format::index::{self, ChunkRow, IndexObject, IndexRow, PackRow},
    ids::ChunkId,
    names::ObjectName,
};

use super::{
    block_spans::SpanPlanner,
    heads::{self, HEAD_LEN_GUESS, OpenedSegment, SegmentHeads, open_segment, slice_of},
    store::{DomainStore, IndexLocation, READS_IN_FLIGHT},
};
use crate::reads::{CachedPart, ClientReads};

/// Blocks of a table that are read at once: some megabytes.
const BLOCKS_AT_ONCE: usize = 64;
/// The same for work with a share of memory.
const BLOCKS_WITH_SHARE: usize = 4;

/// Finds the locations of the sorted `ids`, and returns whether all segments were readable. Unreadable parts are
/// skipped; a later merge detects them.
pub async fn find_chunks(
    store: &DomainStore,
    segments: Vec<(ObjectName, PublishedSegment)>,
    ids: &[ChunkId],
    heads: &SegmentHeads,
) -> Result<(Vec<IndexLocation>, bool), Failure> {
    let may_have = |segment: &PublishedSegment| {
        let first = ids.partition_point(|id| id.leading_bits() < segment.first_prefix);
        ids.get(first).is_some_and(|id| id.leading_bits() <= segment.last_prefix)
    };
    let index_rows = segments.iter().map(|(_, segment)| segment.rows).fold(0, u64::saturating_add);
    let segments = segments.into_iter().filter(|(_, segment)| may_have(segment));
    let mut lookups = stream::iter(segments)
        .map(|(name, _)| find_in_segment(store, name, ids, heads, index_rows))
        .buffered(READS_IN_FLIGHT);
    let mut locations = Vec::new();
    let mut all_read = true;
    while let Some((segment_locations, is_read)) = lookups.next().await.transpose()? {
        all_read &= is_read;
        locations.extend(segment_locations);
    }
    Ok((locations, all_read))
}

/// The locations of these chunks that every member finds, in packs that are neither suspect nor about to be deleted.
pub async fn usable_by_all(store: &DomainStore, ids: BTreeSet<ChunkId>) -> Result<Vec<IndexLocation>, Failure> {
    let ids: Vec<ChunkId> = ids.into_iter().collect();
    let suspect_keys = store.suspect_keys();
    let withdrawn = store.with_reuse(|reuse| reuse.pruning().withdrawn_packs()).unwrap_or_default();
    let mut segments = store.published_segments(Option::is_none);
    segments.retain(|(name, _)| !suspect_keys.contains(&store.segment_key(*name)));

    let (mut locations, _) = find_chunks(store, segments, &ids, &SegmentHeads::default()).await?;
    locations
        .retain(|home| !suspect_keys.contains(&store.pack_key(home.pack.name)) && !withdrawn.contains(&home.pack.name));
    Ok(locations)
}

/// Finds the locations of the sorted `ids` in one segment, and returns whether its head and all needed blocks were
/// readable.
async fn find_in_segment(
    store: &DomainStore,
    name: ObjectName,
    ids: &[ChunkId],
    heads: &SegmentHeads,
    index_rows: u64,
) -> Result<(Vec<IndexLocation>, bool), Failure> {
    let mut locations = Vec::new();
    let Some(segment) = heads.get(store, name).await? else { return Ok((Vec::new(), false)) };
    let mut blocks: Vec<usize> = ids.iter().flat_map(|id| segment.head.blocks_of_chunk(id)).collect();
    blocks.sort_unstable();
    blocks.dedup();

    // Adjacent blocks are read with one request.
    let reads = &heads.reads;
    let at_once = if reads.has_memory_share() { BLOCKS_WITH_SHARE } else { BLOCKS_AT_ONCE };
    let adjacent = blocks.chunk_by(|one, next| one + 1 == *next);
    let batches: Vec<&[usize]> = adjacent.flat_map(|run| run.chunks(at_once)).collect();
    let planner = SpanPlanner::new(index_rows, heads.backup_bytes.load(Relaxed), at_once);
    let mut spans = plan_spans(store, name, &segment, &blocks, planner, reads);

    let mut packs = BTreeMap::new();
    let mut all_read = true;
    for batch in batches {
        let Some((first, last)) = batch.first().zip(batch.last()) else { continue };
        // A span is spooled just before its use, because a spool without a disk keeps only its newest bytes.
        while let Some((_, range)) = spans.pop_front_if(|(first_block, _)| *first_block <= *last) {
            // After a failure, only the needed blocks are requested, so that damage beside them has no effect.
            if store.read_spooled(reads, store.segment_key(name), range).await.is_none() {
                spans.clear();
            }
        }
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
                locations.push(IndexLocation { id: row.id, pack: *pack, offset: row.offset, len: row.len });
            }
        }
    }
    Ok((locations, all_read))
}

/// Returns the first block and the byte range of each span that is worth spooling for the sorted `blocks`.
fn plan_spans(
    store: &DomainStore,
    name: ObjectName,
    segment: &OpenedSegment,
    blocks: &[usize],
    planner: SpanPlanner,
    reads: &ClientReads,
) -> VecDeque<(usize, Range<u64>)> {
    let head = &segment.head;
    let cache_key = store.cache_key(store.segment_key(name), CachedPart::Bytes);
    let is_local = |range: Range<u64>| segment.range_in_memory(&range).is_some() || reads.is_spooled(cache_key, range);
    let is_spooled = |block| head.block_range::<ChunkRow>(block).is_some_and(is_local);
    let spans = planner.plan(blocks, head.block_count::<ChunkRow>(), is_spooled);
    spans.iter().filter_map(|span| Some((span.start, byte_range::<ChunkRow>(head, span)?))).collect()
}

/// The packs that a segment names; None if it cannot be read.
pub async fn packs_in_segment(store: &DomainStore, name: ObjectName) -> Result<Option<Vec<PackRow>>, Failure> {
    let Some(segment) = open_segment(store, name).await? else { return Ok(None) };
    let blocks = segment.head.block_count::<PackRow>();
    let mut packs = Vec::new();
    for start in (0..blocks).step_by(BLOCKS_AT_ONCE) {
        match read_rows::<PackRow>(store, name, &segment, start..blocks.min(start + BLOCKS_AT_ONCE)).await? {
            Some(more) => packs.extend(more),
            None => return Ok(None),
        }
    }
    Ok(Some(packs))
}

/// The packs in the last block of a segment's pack table, which have the newest leases. The list is empty if the
/// segment cannot be read.
pub async fn newest_packs(store: &DomainStore, name: ObjectName) -> Result<Vec<PackRow>, Failure> {
    let Some(segment) = open_segment(store, name).await? else { return Ok(Vec::new()) };
    let blocks = segment.head.block_count::<PackRow>();
    Ok(read_rows(store, name, &segment, blocks.saturating_sub(1)..blocks).await?.unwrap_or_default())
}

/// The last block of a segment's pack table, and the reads that yielded it.
#[derive(Clone)]
pub struct NewestPacks {
    /// The rows of the block.
    pub packs: Vec<PackRow>,
    /// Each range that was requested, with the hash of the answer.
    pub read_hashes: Vec<(Range<u64>, blake3::Hash)>,
}

/// Reads the same rows as [`newest_packs`], but has no side effects: any failure gives None, and marks nothing as
/// suspect.
pub async fn peek_newest_packs(store: &DomainStore, name: ObjectName) -> Option<NewestPacks> {
    let path = store.segment_key(name).to_string();
    let mut head = 0..HEAD_LEN_GUESS;
    let mut bytes = store.objects.get_range(&path, head.clone()).await.ok()?;
    let end = index::head_end(&bytes).ok()?;
    if (bytes.len() as u64) < end {
        head = 0..end;
        bytes = store.objects.get_range(&path, head.clone()).await.ok()?;
    }
    let segment = IndexObject::open(&bytes, &store.index_keys).ok()?;
    let block = segment.block_count::<PackRow>().checked_sub(1)?;
    let range = segment.block_range::<PackRow>(block)?;
    let mut reads = vec![(head, blake3::hash(&bytes))];
    let encrypted = match slice_of(&bytes, &range) {
        Some(encrypted) => encrypted,
        None => {
            let encrypted = store.objects.get_range(&path, range.clone()).await.ok()?;
            reads.push((range, blake3::hash(&encrypted)));
            encrypted
        }
    };
    Some(NewestPacks { packs: segment.decrypt_block::<PackRow>(block, &encrypted).ok()?, read_hashes: reads })
}

/// The subset of these packs that a segment names; None if it is unreadable.
pub async fn named_among(
    store: &DomainStore,
    name: ObjectName,
    packs: &[ObjectName],
) -> Result<Option<Vec<ObjectName>>, Failure> {
    let Some(segment) = open_segment(store, name).await? else { return Ok(None) };
    let mut named = Vec::new();
    for pack in packs {
        let pack_rows: Option<Vec<PackRow>> =
            read_rows(store, name, &segment, segment.head.blocks_of_pack(pack)).await?;
        let Some(pack_rows) = pack_rows else { return Ok(None) };
        if pack_rows.iter().any(|row| row.name == *pack) {
            named.push(*pack);
        }
    }
    Ok(Some(named))
}

/// The same as [`read_rows`], through the spool if that succeeds.
async fn spooled_rows<R: IndexRow>(
    store: &DomainStore,
    name: ObjectName,
    segment: &OpenedSegment,
    blocks: Range<usize>,
    reads: &ClientReads,
) -> Result<Option<Vec<R>>, Failure> {
    if let Some(range) =
        byte_range::<R>(&segment.head, &blocks).filter(|range| segment.range_in_memory(range).is_none())
        && let Some(bytes) = store.read_spooled(reads, store.segment_key(name), range).await
        && let Some(rows) = decrypt_blocks(&segment.head, &blocks, &bytes)
    {
        return Ok(Some(rows));
    }
    read_rows(store, name, segment, blocks).await
}

/// The rows in neighbouring blocks of a table; None if they cannot be read.
async fn read_rows<R: IndexRow>(
    store: &DomainStore,
    name: ObjectName,
    segment: &OpenedSegment,
    blocks: Range<usize>,
) -> Result<Option<Vec<R>>, Failure> {
    let Some(range) = byte_range::<R>(&segment.head, &blocks) else { return Ok(Some(Vec::new())) };
    // The bytes that came with the head may have been damaged in transit, so only a new read can fail.
    if let Some(rows) = segment.range_in_memory(&range).and_then(|bytes| decrypt_blocks(&segment.head, &blocks, &bytes))
    {
        return Ok(Some(rows));
    }
    let bytes = heads::read_segment_range(store, name, range).await?;
    Ok(bytes.and_then(|bytes| decrypt_blocks(&segment.head, &blocks, &bytes)))
}

/// The position of neighbouring blocks in their segment. None if there are no such blocks.
fn byte_range<R: IndexRow>(head: &IndexObject, blocks: &Range<usize>) -> Option<Range<u64>> {
    let first = head.block_range::<R>(blocks.clone().next()?)?;
    let last = head.block_range::<R>(blocks.end - 1)?;
    Some(first.start..last.end)
}

/// Decrypts neighbouring blocks, given the bytes of their [`byte_range`].
fn decrypt_blocks<R: IndexRow>(head: &IndexObject, blocks: &Range<usize>, mut bytes: &[u8]) -> Option<Vec<R>> {
    let mut rows = Vec::new();
    for block in blocks.clone() {
        let range = head.block_range::<R>(block)?;
        let (encrypted, rest) = bytes.split_at_checked((range.end - range.start) as usize)?;
        rows.extend(head.decrypt_block::<R>(block, encrypted).ok()?);
        bytes = rest;
    }
    Some(rows)
}
