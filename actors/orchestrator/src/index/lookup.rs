//! Looks up chunks in published index segments.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ops::Range,
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;
use control::ledger::Published;
use futures_util::{StreamExt as _, stream};
use protocol::{
    failure::Failure,
    format::index::{self, ChunkRow, IndexObject, PackRow, Row},
    ids::ChunkId,
    names::ObjectName,
};

use super::store::{DomainStore, Location, READS_IN_FLIGHT};

/// The size of the first read of a segment.
const HEAD_GUESS: u64 = 64 << 10;
/// Blocks of a table that are read at once: some megabytes.
const BLOCKS_AT_ONCE: usize = 64;

/// A cache of segment heads, for repeated lookups.
#[derive(Default)]
pub struct Heads(Mutex<BTreeMap<ObjectName, Arc<Opened>>>);

/// A segment whose head was read.
struct Opened {
    head: IndexObject,
    /// All of it, if it is so short that it came with the head.
    whole: Option<Bytes>,
}

impl Heads {
    async fn get(&self, store: &DomainStore, name: ObjectName) -> Result<Option<Arc<Opened>>, Failure> {
        let heads = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = heads().get(&name).cloned() {
            return Ok(Some(known));
        }
        let read = open(store, name).await?.map(Arc::new);
        heads().extend(read.iter().map(|read| (name, read.clone())));
        Ok(read)
    }
}

/// Finds the locations of the sorted `ids`, and returns whether all segments were readable. Unreadable segments are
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
    let mut found = stream::iter(segments).map(|(name, _)| seek_in(store, name, ids, heads)).buffered(READS_IN_FLIGHT);
    let mut locations = Vec::new();
    let mut all_read = true;
    while let Some(more) = found.next().await.transpose()? {
        all_read &= more.is_some();
        locations.extend(more.into_iter().flatten());
    }
    Ok((locations, all_read))
}

/// Returns None if a needed part of the segment is unreadable.
async fn seek_in(
    store: &DomainStore,
    name: ObjectName,
    ids: &[ChunkId],
    heads: &Heads,
) -> Result<Option<Vec<Location>>, Failure> {
    let mut locations = Vec::new();
    let Some(segment) = heads.get(store, name).await? else { return Ok(None) };
    let mut blocks: Vec<usize> = ids.iter().flat_map(|id| segment.head.blocks_of_chunk(id)).collect();
    blocks.sort_unstable();
    blocks.dedup();
    let mut packs = BTreeMap::new();
    let neighbours = blocks.chunk_by(|one, next| one + 1 == *next).flat_map(|some| some.chunks(BLOCKS_AT_ONCE));
    for some in neighbours {
        let Some((first, last)) = some.first().zip(some.last()) else { continue };
        let found: Option<Vec<ChunkRow>> = rows(store, name, &segment, *first..last + 1).await?;
        let Some(found) = found else { return Ok(None) };
        for row in found.into_iter().filter(|row| ids.binary_search(&row.id).is_ok()) {
            let Some((table, at)) = segment.head.block_at::<PackRow>(row.pack) else { continue };
            if let Entry::Vacant(entry) = packs.entry(table) {
                entry.insert(rows(store, name, &segment, table..table + 1).await?.unwrap_or_default());
            }
            if let Some(pack) = packs[&table].get(at) {
                locations.push(Location { id: row.id, pack: *pack, offset: row.offset, len: row.len });
            }
        }
    }
    Ok(Some(locations))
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

/// Some packs that a segment names, of the newest leases; none if it cannot be read.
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
    let sealed = match part_of(&bytes, &range) {
        Some(sealed) => sealed,
        None => {
            let sealed = store.objects.get_range(&path, range.clone()).await.ok()?;
            reads.push((range, blake3::hash(&sealed)));
            sealed
        }
    };
    Some(NewestPacks { packs: segment.open_block::<PackRow>(block, &sealed).ok()?, reads })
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
        let found: Option<Vec<PackRow>> = rows(store, name, &segment, segment.head.blocks_of_pack(pack)).await?;
        let Some(found) = found else { return Ok(None) };
        if found.iter().any(|row| row.name == *pack) {
            named.push(*pack);
        }
    }
    Ok(Some(named))
}

async fn open(store: &DomainStore, name: ObjectName) -> Result<Option<Opened>, Failure> {
    let Some(mut bytes) = get(store, name, 0..HEAD_GUESS).await? else { return Ok(None) };
    let Ok(end) = index::head_end(&bytes) else { return Ok(None) };
    if (bytes.len() as u64) < end {
        match get(store, name, 0..end).await? {
            Some(more) => bytes = more,
            None => return Ok(None),
        }
    }
    let head = IndexObject::open(&bytes, &store.index).ok();
    let whole = ((bytes.len() as u64) < HEAD_GUESS).then_some(bytes);
    Ok(head.map(|head| Opened { head, whole }))
}

/// The rows in neighbouring blocks of a table; None if they cannot be read.
async fn rows<R: Row>(
    store: &DomainStore,
    name: ObjectName,
    segment: &Opened,
    blocks: Range<usize>,
) -> Result<Option<Vec<R>>, Failure> {
    let ranges: Vec<Range<u64>> = blocks.clone().filter_map(|block| segment.head.block_range::<R>(block)).collect();
    let Some((first, last)) = ranges.first().zip(ranges.last()) else { return Ok(Some(Vec::new())) };
    let range = first.start..last.end;
    let read = match segment.whole.as_ref().and_then(|whole| part_of(whole, &range)) {
        Some(read) => Some(read),
        None => get(store, name, range).await?,
    };
    let Some(bytes) = read else { return Ok(None) };
    let rows = blocks.zip(&ranges).map(|(block, range)| {
        let sealed = bytes.get((range.start - first.start) as usize..(range.end - first.start) as usize)?;
        segment.head.open_block(block, sealed).ok()
    });
    Ok(rows.collect::<Option<Vec<Vec<R>>>>().map(|rows| rows.concat()))
}

fn part_of(whole: &Bytes, range: &Range<u64>) -> Option<Bytes> {
    let start = usize::try_from(range.start).ok()?;
    let end = usize::try_from(range.end).ok()?;
    whole.get(start..end).map(|part| whole.slice_ref(part))
}

async fn get(store: &DomainStore, name: ObjectName, range: Range<u64>) -> Result<Option<Bytes>, Failure> {
    // A damaged segment's rows are republished from other sources.
    let key = store.segment(name);
    if store.is_damaged(&key) {
        return Ok(None);
    }
    store.part(key, range).await
}
