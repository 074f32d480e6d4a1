//! The chunk index, which maps chunk ids to packs through the index segments that a run may use.
//!
//! A lookup consults each segment's filter, its block directory, one block of rows and one block of the pack table,
//! which come from memory, the run's spool, the cache or the store. Loading is lazy, and skips segments whose id range
//! does not match.
//! Lookups are batched and sorted by id, so each header and block is needed once per batch. Blocks that many
//! batches need are copied into [`slices`], so that a long run does not decrypt the whole index for each batch.
//!
//! Invariant: a backup uses only the segments passed to [`ChunkIndex::new`] and those that it added. A read-only run also
//! uses a [`FallbackIndex`] and, without orchestrators, the packs' own tables. Data from a cache or store is checked
//! against its author's signature. Suspect or damaged packs are used only by read-only runs, as a last resort.

mod blocks;
mod cache;
mod load;
mod sample;
mod segments;
mod slices;
mod suspects;
mod tables;
mod wanted;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use protocol::{
    format::index::{ChunkRow, IndexObject, PackRow},
    ids::{ChunkId, LeaseId},
    limits,
    names::ObjectName,
};
use tokio::sync::OnceCell;

use self::{
    cache::{BlockCache, HeaderCache, LoadedSegment},
    sample::ReuseSample,
    segments::{ListedSegment, SegmentOrigin},
    slices::SlicedBlocks,
    tables::PackTables,
    wanted::{ChunkLookup, ChunksByBlock, WantedLocations, filter_chunks},
};
pub use self::{
    segments::{FallbackIndex, IndexSegments, ListedPack},
    suspects::LostChunks,
};
use crate::{
    context::RepoContext,
    error::{RepoError, RepoErrorKind},
    spool::{Spool, SpoolDiskLimits},
};

/// Segments that are searched at the same time.
const SEGMENTS_IN_FLIGHT: usize = 8;
/// Headers that are read at the same time, once the newest segments have not been enough.
const HEADERS_IN_FLIGHT: usize = 32;

/// The location of a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChunkLocation {
    /// The pack that holds it.
    pub pack: PackRow,
    /// The offset of the ciphertext in the pack.
    pub offset: u32,
    /// The length of the ciphertext.
    pub len: u32,
}

impl ChunkLocation {
    /// The bytes of the chunk in its pack.
    pub(crate) fn range(&self) -> Range<u64> {
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.len)
    }
}

/// Segments that were published while a run reads.
#[derive(Default)]
struct PublishedSegments {
    segments: Vec<ListedSegment>,
    has_wait_timed_out: bool,
}

/// The segments of one run.
pub struct ChunkIndex {
    context: RepoContext,
    /// The parts of segments and tree packs that the run has downloaded.
    pub(crate) spool: Spool<ObjectName>,
    segments: IndexSegments,
    /// The segments in lookup order.
    initial_segments: Vec<ListedSegment>,
    fallback_segments: OnceCell<Vec<ListedSegment>>,
    /// Segments published since the run started, fetched on demand.
    published: tokio::sync::Mutex<PublishedSegments>,
    /// The packs' tables of contents, read on demand.
    pack_tables: OnceCell<PackTables>,
    header_cache: Mutex<HeaderCache>,
    block_cache: Mutex<BlockCache>,
    sliced_blocks: SlicedBlocks,
    /// Segments that this run wrote itself.
    written_segments: Mutex<Vec<Arc<LoadedSegment>>>,
    /// Segments of which something could not be read, and why.
    damaged_segments: Mutex<BTreeMap<ObjectName, RepoError>>,
    /// Segments that a read-only run skips, because they are encrypted with a key that it does not have.
    undecryptable_segments: Mutex<BTreeSet<ObjectName>>,
    /// The objects known to be damaged or suspect when the run started.
    avoided_at_start: BTreeSet<ObjectName>,
    reuse_sample: Mutex<ReuseSample>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn first_locations(locations_by_chunk: Vec<Vec<(ChunkLocation, SegmentOrigin)>>) -> Vec<Option<ChunkLocation>> {
    locations_by_chunk.into_iter().map(|locations| locations.first().map(|(location, _)| *location)).collect()
}

impl ChunkIndex {
    /// The index of these segments. Nothing is read before the first lookup.
    pub fn new(context: RepoContext, segments: IndexSegments) -> Self {
        // The newest first: most lookups are for what was stored last.
        let own = segments.own.iter().rev().map(|name| ListedSegment::own(*name));
        let initial_segments = own.chain(segments.shared.iter().rev().map(ListedSegment::shared)).collect();
        let damaged_names = context.damaged_objects.keys().into_iter().map(|key| key.name);
        let avoided_at_start = damaged_names.chain(segments.suspects.iter().copied()).collect();
        Self {
            avoided_at_start,
            spool: context.new_spool(SpoolDiskLimits::METADATA),
            sliced_blocks: SlicedBlocks::new(context.cache.clone(), context.blocking.clone(), context.rng.clone()),
            context,
            segments,
            initial_segments,
            fallback_segments: OnceCell::new(),
            published: tokio::sync::Mutex::default(),
            pack_tables: OnceCell::new(),
            header_cache: Mutex::default(),
            block_cache: Mutex::default(),
            written_segments: Mutex::default(),
            damaged_segments: Mutex::default(),
            undecryptable_segments: Mutex::default(),
            reuse_sample: Mutex::default(),
        }
    }

    /// Whether the index had any segment when the run started.
    pub(crate) fn has_earlier_segments(&self) -> bool {
        !self.initial_segments.is_empty()
    }

    /// Returns one location for each chunk, in the order of `ids`.
    #[env::boxed]
    pub async fn locate_all(&self, ids: &[ChunkId]) -> Result<Vec<Option<ChunkLocation>>, RepoError> {
        Ok(first_locations(self.search(ids, WantedLocations::First).await?))
    }

    /// Returns one location for each chunk, for reading ahead. Unlike `locate_all`, it neither waits for new segments
    /// to be published nor starts to read the tables of all packs.
    pub(crate) async fn locate_without_waiting(
        &self,
        ids: &[ChunkId],
    ) -> Result<Vec<Option<ChunkLocation>>, RepoError> {
        let mut lookup = ChunkLookup::new(ids, WantedLocations::First);
        self.search_with_fallbacks(&mut lookup).await?;
        if lookup.has_missing_chunks() && self.pack_tables.initialized() {
            self.search_pack_tables(&mut lookup).await?;
        }
        Ok(first_locations(lookup.locations))
    }

    /// Returns for each chunk the lease that stored its pack, or `None` if the backup must upload it. Chunks from
    /// shared segments may come from other clients, so they are sampled for `verify_reuse_sample` to check.
    #[env::boxed]
    pub async fn find_reusable(&self, ids: &[ChunkId]) -> Result<Vec<Option<LeaseId>>, RepoError> {
        let locations_by_chunk = self.search(ids, WantedLocations::First).await?;
        let mut sample = lock(&self.reuse_sample);
        for (id, locations) in ids.iter().zip(&locations_by_chunk) {
            if let Some((location, SegmentOrigin::Shared)) = locations.first() {
                sample.offer(*id, *location, &*self.context.rng);
            }
        }
        Ok(locations_by_chunk
            .iter()
            .map(|locations| locations.iter().map(|(location, _)| location.pack.name.lease).min())
            .collect())
    }

    /// All indexed locations of a chunk, starting with the one from `locate_all`. This consults every segment, so use
    /// it only when the first copy is damaged.
    #[env::boxed]
    pub async fn all_locations(&self, id: &ChunkId) -> Result<Vec<ChunkLocation>, RepoError> {
        Ok(self.rank_locations(self.search(std::slice::from_ref(id), WantedLocations::All).await?))
    }

    /// A chunk's locations according to the copies' segments and the packs' own tables, which can be slow to read.
    pub async fn last_resort_locations(&self, id: &ChunkId) -> Result<Vec<ChunkLocation>, RepoError> {
        let mut lookup = ChunkLookup::new(std::slice::from_ref(id), WantedLocations::All);
        self.search_storage_copies(&mut lookup).await?;
        self.search_pack_tables(&mut lookup).await?;
        Ok(self.rank_locations(lookup.locations))
    }

    /// Flattens the locations that a search has found, without duplicates, and with suspect or damaged packs last.
    fn rank_locations(&self, locations_by_chunk: Vec<Vec<(ChunkLocation, SegmentOrigin)>>) -> Vec<ChunkLocation> {
        let mut seen = BTreeSet::new();
        let mut locations: Vec<ChunkLocation> =
            locations_by_chunk.into_iter().flatten().map(|(location, _)| location).collect();
        locations.retain(|location| seen.insert(*location));
        locations.sort_by_key(|location| self.is_suspect_or_damaged(&location.pack.name));
        locations
    }

    /// Gives up temporary files if their disk might not have space for `bytes` more. The spool goes last, because
    /// losing it costs downloads.
    pub(crate) async fn release_files_if_needed(&self, bytes: u64) {
        self.sliced_blocks.release_file_if_needed(bytes).await;
        self.spool.release_file_if_needed(bytes).await;
    }

    /// Reads all headers, and returns the segments found missing or damaged.
    pub async fn find_damaged_segments(&self) -> Result<Vec<(ObjectName, RepoError)>, RepoError> {
        let mut headers = stream::iter(self.initial_segments.clone())
            .map(|listed| self.load_segment(listed))
            .buffered(SEGMENTS_IN_FLIGHT);
        while headers.next().await.transpose()?.is_some() {}
        Ok(self.damaged_segments_so_far())
    }

    /// The segments that lookups have found missing or damaged so far.
    pub fn damaged_segments_so_far(&self) -> Vec<(ObjectName, RepoError)> {
        lock(&self.damaged_segments).iter().map(|(name, error)| (*name, error.clone())).collect()
    }

    /// Makes a segment that this run wrote searchable, and caches it so that no lookup has to download it.
    pub fn add_written_segment(&self, name: ObjectName, bytes: &Bytes) -> Result<(), RepoError> {
        let loaded = IndexObject::open(bytes, &self.context.keys.secrets.index);
        let loaded = LoadedSegment { name, header: loaded.map_err(|error| RepoError::decoding(name, error))? };
        self.context
            .cache
            .insert(self.header_cache_name(&name), Bytes::copy_from_slice(&bytes[..loaded.header.head_end() as usize]));
        self.cache_blocks::<ChunkRow>(&loaded, bytes);
        self.cache_blocks::<PackRow>(&loaded, bytes);
        lock(&self.written_segments).push(Arc::new(loaded));
        Ok(())
    }

    /// Records a damaged or missing segment and continues, since others may have the chunk. Read-only runs also skip
    /// segments that claim a newer format. Other errors are returned.
    fn skip_unusable_segment(&self, name: ObjectName, error: RepoError) -> Result<(), RepoError> {
        let is_read_only_run = self.segments.may_use_suspects;
        if error.is_missing_key() && is_read_only_run {
            // Others wrote it after a rotation that a recovery kit's last backup has not seen. That is no fault.
            tracing::debug!(segment = %name, error = error.full_message(), "skipping an index segment");
            lock(&self.undecryptable_segments).insert(name);
            return Ok(());
        }
        if error.kind == RepoErrorKind::Invalid && is_read_only_run {
            tracing::warn!(segment = %name, error = error.full_message(), "cannot decode an index segment");
            return Ok(());
        }
        if !matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) {
            return Err(error);
        }
        if let std::collections::btree_map::Entry::Vacant(entry) = lock(&self.damaged_segments).entry(name) {
            tracing::warn!(segment = %name, error = error.full_message(), "cannot use an index segment");
            entry.insert(error);
            self.context.damaged_objects.add(self.context.keys.segment_object(name));
        }
        Ok(())
    }

    /// Whether a pack must not be relied upon.
    pub fn is_suspect_or_damaged(&self, pack: &ObjectName) -> bool {
        self.segments.suspects.contains(pack) || self.context.damaged_objects.contains(pack)
    }

    /// Returns the locations of each chunk in the order of `ids`. Slower sources are tried only for missing chunks.
    async fn search(
        &self,
        ids: &[ChunkId],
        wanted: WantedLocations,
    ) -> Result<Vec<Vec<(ChunkLocation, SegmentOrigin)>>, RepoError> {
        let mut lookup = ChunkLookup::new(ids, wanted);
        self.search_with_fallbacks(&mut lookup).await?;
        if lookup.has_missing_chunks() {
            // The index may be incomplete while a cluster republishes it, so wait for new segments.
            let may_wait = true;
            self.search_newly_published(&mut lookup, may_wait).await?;
        }
        if lookup.has_missing_chunks() {
            self.search_pack_tables(&mut lookup).await?;
        }
        Ok(lookup.locations)
    }

    /// Searches the run's segments. If that is not enough, a read-only run also searches newly published segments, and
    /// then repeats the search with suspect and damaged packs allowed.
    async fn search_with_fallbacks(&self, lookup: &mut ChunkLookup<'_>) -> Result<(), RepoError> {
        self.search_known_segments(lookup).await?;
        let is_read_only_run = self.segments.may_use_suspects;
        if is_read_only_run && (lookup.wants_all_locations || lookup.has_missing_chunks()) {
            // Without orchestrators, this is where a reader first discovers the remaining segments.
            let may_wait = false;
            self.search_newly_published(lookup, may_wait).await?;
            lookup.allow_suspect_packs();
            self.search_known_segments(lookup).await?;
        }
        Ok(())
    }

    /// Searches the segments that this run wrote, then those that it started with, and then those of the fallback
    /// index.
    async fn search_known_segments(&self, lookup: &mut ChunkLookup<'_>) -> Result<(), RepoError> {
        let written: Vec<_> = lock(&self.written_segments)
            .iter()
            .rev()
            .map(|segment| (ListedSegment::own(segment.name), segment.clone()))
            .collect();
        self.search_loaded(&written, lookup).await?;
        self.load_and_search(&self.initial_segments, lookup).await?;
        if lookup.wants_all_locations || lookup.has_missing_chunks() {
            self.load_and_search(self.load_fallback_segments().await?, lookup).await?;
        }
        Ok(())
    }

    /// Searches newly published segments until all chunks are found or no more appear, optionally waiting for them. A
    /// search for all locations continues until no more appear.
    async fn search_newly_published(&self, lookup: &mut ChunkLookup<'_>, may_wait: bool) -> Result<(), RepoError> {
        let Some(fallback_index) = &self.segments.fallback_index else { return Ok(()) };
        let mut searched_count = 0;
        while lookup.wants_all_locations || lookup.has_missing_chunks() {
            let mut published = self.published.lock().await;
            if published.segments.len() == searched_count {
                let new_segments = fallback_index.newly_published(may_wait && !published.has_wait_timed_out).await?;
                if new_segments.is_empty() {
                    // Later lookups ask again without waiting, or each lost chunk would cost another timeout.
                    published.has_wait_timed_out |= may_wait;
                    break;
                }
                published.segments.extend(new_segments.iter().map(ListedSegment::shared));
            }
            let unsearched = published.segments[searched_count..].to_vec();
            drop(published);
            searched_count += unsearched.len();
            self.load_and_search(&unsearched, lookup).await?;
        }
        Ok(())
    }

    /// Searches the segments of the storage's copies, and the others that have appeared since the run started.
    async fn search_storage_copies(&self, lookup: &mut ChunkLookup<'_>) -> Result<(), RepoError> {
        let Some(fallback_index) = &self.segments.fallback_index else { return Ok(()) };
        let mut published = self.published.lock().await;
        published.segments.extend(fallback_index.segments_of_copies().await?.iter().map(ListedSegment::shared));
        let segments = published.segments.clone();
        drop(published);
        self.load_and_search(&segments, lookup).await
    }

    /// Searches the packs' own tables, for readers without an orchestrator to repair the index.
    async fn search_pack_tables(&self, lookup: &mut ChunkLookup<'_>) -> Result<(), RepoError> {
        let Some(fallback_index) = &self.segments.fallback_index else { return Ok(()) };
        let read = || async { PackTables::read(&self.context, fallback_index.list_packs().await?).await };
        let tables = self.pack_tables.get_or_try_init(read).await?;
        for position in 0..lookup.locations.len() {
            for location in tables.candidate_locations(lookup.id(position)) {
                lookup.add_location(position, location, SegmentOrigin::Own);
            }
        }
        Ok(())
    }

    /// Lists, once and newest first, the client's own segments that published ones have replaced but are still stored.
    async fn load_fallback_segments(&self) -> Result<&[ListedSegment], RepoError> {
        let Some(fallback_index) = &self.segments.fallback_index else { return Ok(&[]) };
        let names = self.fallback_segments.get_or_try_init(|| async {
            let names = fallback_index.replaced_segments().await?;
            let others = names.into_iter().rev().filter(|name| !self.segments.own.contains(name));
            Ok::<_, RepoError>(others.map(ListedSegment::own).collect())
        });
        names.await.map(Vec::as_slice)
    }

    /// Loads the headers of these segments in groups and searches them, until no chunk is wanted any more. The first
    /// group is small, because the newest segments answer most lookups.
    async fn load_and_search(&self, segments: &[ListedSegment], lookup: &mut ChunkLookup<'_>) -> Result<(), RepoError> {
        let (newest, others) = segments.split_at(segments.len().min(SEGMENTS_IN_FLIGHT));
        for group in std::iter::once(newest).chain(others.chunks(HEADERS_IN_FLIGHT)) {
            if lookup.is_done() {
                break;
            }
            let in_range: Vec<ListedSegment> =
                group.iter().filter(|listed| !lookup.unresolved_in_range(listed).is_empty()).copied().collect();
            let headers =
                stream::iter(in_range.clone()).map(|listed| self.load_segment(listed)).buffered(HEADERS_IN_FLIGHT);
            let loaded: Vec<_> = headers.try_collect().await?;
            let readable: Vec<_> =
                in_range.into_iter().zip(loaded).filter_map(|(listed, header)| Some((listed, header?))).collect();
            self.search_loaded(&readable, lookup).await?;
            lock(&self.header_cache).evict_down_to(limits::INDEX_HEADS_BYTES_MAX);
        }
        Ok(())
    }

    /// Searches segments concurrently. A chunk is sought in the first one whose filter has it, and only then in others.
    async fn search_loaded(
        &self,
        segments: &[(ListedSegment, Arc<LoadedSegment>)],
        lookup: &mut ChunkLookup<'_>,
    ) -> Result<(), RepoError> {
        let mut is_in_first_round = vec![false; lookup.ids.len()];
        let mut first_round = Vec::new();
        let mut second_round = Vec::new();
        for (listed, loaded) in segments {
            let chunks_by_block = lookup.group_by_block(listed, &loaded.header);
            first_round.push(filter_chunks(&chunks_by_block, |position| !is_in_first_round[position]));
            second_round.push(filter_chunks(&chunks_by_block, |position| is_in_first_round[position]));
            for position in chunks_by_block.values().flatten() {
                is_in_first_round[*position] = true;
            }
        }
        self.search_round(segments, first_round, lookup).await?;

        // A filter has false positives, so the chunks that are still missing are sought in their other candidates.
        let still_missing = second_round
            .iter()
            .map(|candidates| filter_chunks(candidates, |position| lookup.needs_location(position)))
            .collect();
        self.search_round(segments, still_missing, lookup).await?;
        lookup.resolve_found_chunks();
        Ok(())
    }

    /// Looks up in each segment the chunks that `chunks_by_block` has at the same position, and records their
    /// locations. Suspect and damaged packs are skipped unless `lookup` accepts them.
    async fn search_round(
        &self,
        segments: &[(ListedSegment, Arc<LoadedSegment>)],
        chunks_by_block: Vec<ChunksByBlock>,
        lookup: &mut ChunkLookup<'_>,
    ) -> Result<(), RepoError> {
        let mut origins = Vec::new();
        let mut searches = Vec::new();
        for ((listed, loaded), chunks_by_block) in
            segments.iter().zip(chunks_by_block).filter(|(_, candidates)| !candidates.is_empty())
        {
            origins.push(listed.origin);
            searches.push(self.look_up_in_segment(loaded, lookup.ids, chunks_by_block).boxed());
        }
        let results: Vec<_> = stream::iter(searches).buffered(SEGMENTS_IN_FLIGHT).try_collect().await?;
        for (origin, locations) in origins.into_iter().zip(results) {
            for (position, location) in locations {
                if lookup.allows_suspect_packs || !self.is_suspect_or_damaged(&location.pack.name) {
                    lookup.add_location(position, location, origin);
                }
            }
        }
        Ok(())
    }
}
