//! The chunk index, which maps chunk ids to packs through the index segments that a run may use.
//!
//! A lookup consults each segment's filter, its block directory, one block of rows and one block of the pack table,
//! which come from memory, the run's spool, the cache or the store. Loading is lazy, and skips segments whose id range
//! does not match.
//! Lookups are batched and sorted by id, so each header and block is needed once per batch.
//!
//! Invariant: a backup uses only the segments passed to [`Index::new`] and those that it added. A read-only run also
//! uses a [`FallbackIndex`] and, without orchestrators, the packs' own tables. Data from a cache or store is checked
//! against its author's signature. Suspect or damaged packs are used only by read-only runs, as a last resort.

mod blocks;
mod cache;
mod load;
mod sample;
mod segments;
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
    cache::{Blocks, Heads, Opened},
    sample::Sample,
    segments::{Named, Origin},
    tables::Tables,
    wanted::{Questions, Wanted, select},
};
pub use self::{
    segments::{FallbackIndex, ListedPack, Segments},
    suspects::Suspects,
};
use crate::{
    context::Context,
    error::{Kind, RepoError},
    spool::{DiskLimits, Spool},
};

/// Segments that are searched at the same time.
const READS_IN_FLIGHT: usize = 8;
/// Headers that are read at the same time, once the newest segments have not been enough.
const HEADS_IN_FLIGHT: usize = 32;

/// The location of a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Home {
    /// The pack that holds it.
    pub pack: PackRow,
    /// The offset of the ciphertext in the pack.
    pub offset: u32,
    /// The length of the ciphertext.
    pub len: u32,
}

impl Home {
    /// The bytes of the chunk in its pack.
    pub(crate) fn range(&self) -> Range<u64> {
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.len)
    }
}

/// Segments that were published while a run reads.
#[derive(Default)]
struct Published {
    named: Vec<Named>,
    /// Whether a wait for more segments has already timed out.
    was_awaited: bool,
}

/// The segments of one run.
pub struct Index {
    context: Context,
    /// The parts of segments and tree packs that the run has downloaded.
    pub(crate) spool: Spool<ObjectName>,
    segments: Segments,
    /// The segments in lookup order.
    named: Vec<Named>,
    fallback_index: OnceCell<Vec<Named>>,
    /// Segments published since the run started, fetched on demand.
    published: tokio::sync::Mutex<Published>,
    /// The packs' tables of contents, read on demand.
    tables: OnceCell<Tables>,
    heads: Mutex<Heads>,
    blocks: Mutex<Blocks>,
    /// Segments that this run wrote itself.
    added: Mutex<Vec<Arc<Opened>>>,
    /// Segments of which something could not be read, and why.
    damaged: Mutex<BTreeMap<ObjectName, RepoError>>,
    /// Segments that a read-only run skips, because they are encrypted with a key that it does not have.
    locked: Mutex<BTreeSet<ObjectName>>,
    /// The objects known to be damaged or suspect when the run started.
    avoided_at_start: BTreeSet<ObjectName>,
    sample: Mutex<Sample>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn first_homes(locations_by_chunk: Vec<Vec<(Home, Origin)>>) -> Vec<Option<Home>> {
    locations_by_chunk.into_iter().map(|locations| locations.first().map(|(location, _)| *location)).collect()
}

impl Index {
    /// The index of these segments. Nothing is read before the first lookup.
    pub fn new(context: Context, segments: Segments) -> Self {
        // The newest first: most lookups are for what was stored last.
        let own = segments.own.iter().rev().map(|name| Named::own(*name));
        let initial_segments = own.chain(segments.shared.iter().rev().map(Named::shared)).collect();
        let damaged_names = context.damaged.keys().into_iter().map(|key| key.name);
        let avoided_at_start = damaged_names.chain(segments.suspects.iter().copied()).collect();
        Self {
            avoided_at_start,
            spool: context.spool(DiskLimits::METADATA),
            context,
            segments,
            named: initial_segments,
            fallback_index: OnceCell::new(),
            published: tokio::sync::Mutex::default(),
            tables: OnceCell::new(),
            heads: Mutex::default(),
            blocks: Mutex::default(),
            added: Mutex::default(),
            damaged: Mutex::default(),
            locked: Mutex::default(),
            sample: Mutex::default(),
        }
    }

    /// Returns one location for each chunk, in the order of `ids`.
    #[env::boxed]
    pub async fn find_all(&self, ids: &[ChunkId]) -> Result<Vec<Option<Home>>, RepoError> {
        Ok(first_homes(self.search(ids, false).await?))
    }

    /// Returns one location for each chunk, for reading ahead. Unlike `locate_all`, it neither waits for new segments
    /// to be published nor starts to read the tables of all packs.
    pub(crate) async fn find_without_waiting(&self, ids: &[ChunkId]) -> Result<Vec<Option<Home>>, RepoError> {
        let mut lookup = Wanted::new(ids, false);
        self.ask_segments(&mut lookup).await?;
        if lookup.misses() && self.tables.initialized() {
            self.ask_packs(&mut lookup).await?;
        }
        Ok(first_homes(lookup.found))
    }

    /// Returns for each chunk that is already stored the lease of its pack. Chunks from shared segments are sampled for
    /// `verify_reuse_sample`.
    #[env::boxed]
    pub async fn reuse(&self, ids: &[ChunkId]) -> Result<Vec<Option<LeaseId>>, RepoError> {
        let locations_by_chunk = self.search(ids, false).await?;
        let mut sample = lock(&self.sample);
        for (id, locations) in ids.iter().zip(&locations_by_chunk) {
            if let Some((location, Origin::Shared)) = locations.first() {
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
    pub async fn homes(&self, id: &ChunkId) -> Result<Vec<Home>, RepoError> {
        Ok(self.homes_of(self.search(std::slice::from_ref(id), true).await?))
    }

    /// A chunk's locations according to the copies' segments and the packs' own tables, which can be slow to read.
    pub async fn last_locations(&self, id: &ChunkId) -> Result<Vec<Home>, RepoError> {
        let mut lookup = Wanted::new(std::slice::from_ref(id), true);
        self.ask_copies(&mut lookup).await?;
        self.ask_packs(&mut lookup).await?;
        Ok(self.homes_of(lookup.found))
    }

    /// Flattens the locations that a search has found, without duplicates, and with suspect or damaged packs last.
    fn homes_of(&self, locations_by_chunk: Vec<Vec<(Home, Origin)>>) -> Vec<Home> {
        let mut seen = BTreeSet::new();
        let mut locations: Vec<Home> = locations_by_chunk.into_iter().flatten().map(|(location, _)| location).collect();
        locations.retain(|location| seen.insert(*location));
        locations.sort_by_key(|location| self.avoids(&location.pack.name));
        locations
    }

    /// Reads all headers, and returns the segments found missing or damaged.
    pub async fn damaged(&self) -> Result<Vec<(ObjectName, RepoError)>, RepoError> {
        let mut headers = stream::iter(self.named.clone()).map(|listed| self.opened(listed)).buffered(READS_IN_FLIGHT);
        while headers.next().await.transpose()?.is_some() {}
        Ok(self.damaged_so_far())
    }

    /// The segments that lookups have found missing or damaged so far.
    pub fn damaged_so_far(&self) -> Vec<(ObjectName, RepoError)> {
        lock(&self.damaged).iter().map(|(name, error)| (*name, error.clone())).collect()
    }

    /// Adds a segment that this run wrote.
    pub fn add(&self, name: ObjectName, bytes: &Bytes) -> Result<(), RepoError> {
        let loaded = IndexObject::open(bytes, &self.context.keys.secrets.index);
        let loaded = Opened { name, segment: loaded.map_err(|error| RepoError::decoding(name, error))? };
        self.context
            .cache
            .insert(self.head_name(&name), Bytes::copy_from_slice(&bytes[..loaded.segment.head_end() as usize]));
        self.keep::<ChunkRow>(&loaded, bytes);
        self.keep::<PackRow>(&loaded, bytes);
        lock(&self.added).push(Arc::new(loaded));
        Ok(())
    }

    /// Records a damaged or missing segment and continues, since others may have the chunk. Read-only runs also skip
    /// segments that claim a newer format. Other errors are returned.
    fn tolerate(&self, name: ObjectName, error: RepoError) -> Result<(), RepoError> {
        if error.is_missing_key() && self.segments.last_resort {
            // Others wrote it after a rotation that a recovery kit's last backup has not seen. That is no fault.
            tracing::debug!(segment = %name, error = error.full_message(), "skipping an index segment");
            lock(&self.locked).insert(name);
            return Ok(());
        }
        if error.kind == Kind::Invalid && self.segments.last_resort {
            tracing::warn!(segment = %name, error = error.full_message(), "cannot decode an index segment");
            return Ok(());
        }
        if !matches!(error.kind, Kind::Corrupt | Kind::NotFound) {
            return Err(error);
        }
        if let std::collections::btree_map::Entry::Vacant(entry) = lock(&self.damaged).entry(name) {
            tracing::warn!(segment = %name, error = error.full_message(), "cannot use an index segment");
            entry.insert(error);
            self.context.damaged.add(self.context.keys.segment(name));
        }
        Ok(())
    }

    /// Whether a pack must not be relied upon.
    pub fn avoids(&self, pack: &ObjectName) -> bool {
        self.segments.suspects.contains(pack) || self.context.damaged.has(pack)
    }

    /// Finds all locations of these chunks, or only the first of each.
    async fn search(&self, ids: &[ChunkId], wants_all_locations: bool) -> Result<Vec<Vec<(Home, Origin)>>, RepoError> {
        let mut lookup = Wanted::new(ids, wants_all_locations);
        self.ask_segments(&mut lookup).await?;
        if lookup.misses() {
            // The index may be incomplete while a cluster republishes it, so wait for new segments.
            self.ask_later(&mut lookup, true).await?;
        }
        if lookup.misses() {
            self.ask_packs(&mut lookup).await?;
        }
        Ok(lookup.found)
    }

    /// Searches the run's segments. If that is not enough, a read-only run also searches newly published segments, and
    /// then repeats the search with suspect and damaged packs allowed.
    async fn ask_segments(&self, lookup: &mut Wanted<'_>) -> Result<(), RepoError> {
        self.ask_everyone(lookup).await?;
        if self.segments.last_resort && (lookup.all || lookup.misses()) {
            // Without orchestrators, this is where a reader first discovers the remaining segments.
            self.ask_later(lookup, false).await?;
            lookup.ask_again();
            self.ask_everyone(lookup).await?;
        }
        Ok(())
    }

    /// Searches the segments that this run wrote, then those that it started with, and then those of the fallback
    /// index.
    async fn ask_everyone(&self, lookup: &mut Wanted<'_>) -> Result<(), RepoError> {
        let written: Vec<_> =
            lock(&self.added).iter().rev().map(|segment| (Named::own(segment.name), segment.clone())).collect();
        self.ask(&written, lookup).await?;
        self.ask_all(&self.named, lookup).await?;
        if lookup.all || lookup.misses() {
            self.ask_all(self.fallback_index().await?, lookup).await?;
        }
        Ok(())
    }

    /// Searches newly published segments until all chunks are found or no more appear, optionally waiting for them. A
    /// search for all locations continues until no more appear.
    async fn ask_later(&self, lookup: &mut Wanted<'_>, may_wait: bool) -> Result<(), RepoError> {
        let Some(fallback_index) = &self.segments.fallback_index else { return Ok(()) };
        let mut searched_count = 0;
        while lookup.all || lookup.misses() {
            let mut published = self.published.lock().await;
            if published.named.len() == searched_count {
                let new_segments = fallback_index.published(may_wait && !published.was_awaited).await?;
                if new_segments.is_empty() {
                    // Later lookups ask again, and do not wait.
                    published.was_awaited |= may_wait;
                    break;
                }
                published.named.extend(new_segments.iter().map(Named::shared));
            }
            let unsearched = published.named[searched_count..].to_vec();
            drop(published);
            searched_count += unsearched.len();
            self.ask_all(&unsearched, lookup).await?;
        }
        Ok(())
    }

    /// Searches the segments of the storage's copies, and the others that have appeared since the run started.
    async fn ask_copies(&self, lookup: &mut Wanted<'_>) -> Result<(), RepoError> {
        let Some(fallback_index) = &self.segments.fallback_index else { return Ok(()) };
        let mut published = self.published.lock().await;
        published.named.extend(fallback_index.of_copies().await?.iter().map(Named::shared));
        let segments = published.named.clone();
        drop(published);
        self.ask_all(&segments, lookup).await
    }

    /// Searches the packs' own tables, for readers without an orchestrator to repair the index.
    async fn ask_packs(&self, lookup: &mut Wanted<'_>) -> Result<(), RepoError> {
        let Some(fallback_index) = &self.segments.fallback_index else { return Ok(()) };
        let read = || async { Tables::read(&self.context, fallback_index.packs().await?).await };
        let tables = self.tables.get_or_try_init(read).await?;
        for position in 0..lookup.found.len() {
            for location in tables.homes(lookup.id(position)) {
                lookup.found(position, location, Origin::Own);
            }
        }
        Ok(())
    }

    async fn fallback_index(&self) -> Result<&[Named], RepoError> {
        let Some(fallback_index) = &self.segments.fallback_index else { return Ok(&[]) };
        let names = self.fallback_index.get_or_try_init(|| async {
            let names = fallback_index.names().await?;
            let others = names.into_iter().rev().filter(|name| !self.segments.own.contains(name));
            Ok::<_, RepoError>(others.map(Named::own).collect())
        });
        names.await.map(Vec::as_slice)
    }

    /// Loads the headers of these segments in groups and searches them, until no chunk is wanted any more. The first
    /// group is small, because the newest segments answer most lookups.
    async fn ask_all(&self, segments: &[Named], lookup: &mut Wanted<'_>) -> Result<(), RepoError> {
        let (newest, others) = segments.split_at(segments.len().min(READS_IN_FLIGHT));
        for group in std::iter::once(newest).chain(others.chunks(HEADS_IN_FLIGHT)) {
            if lookup.is_done() {
                break;
            }
            let in_range: Vec<Named> =
                group.iter().filter(|listed| !lookup.in_range_of(listed).is_empty()).copied().collect();
            let headers = stream::iter(in_range.clone()).map(|listed| self.opened(listed)).buffered(HEADS_IN_FLIGHT);
            let loaded: Vec<_> = headers.try_collect().await?;
            let readable: Vec<_> =
                in_range.into_iter().zip(loaded).filter_map(|(listed, header)| Some((listed, header?))).collect();
            self.ask(&readable, lookup).await?;
            lock(&self.heads).trim(limits::INDEX_HEADS_BYTES_MAX);
        }
        Ok(())
    }

    /// Searches segments concurrently. A chunk is sought in the first one whose filter has it, and only then in others.
    async fn ask(&self, segments: &[(Named, Arc<Opened>)], lookup: &mut Wanted<'_>) -> Result<(), RepoError> {
        let mut is_in_first_round = vec![false; lookup.ids.len()];
        let mut first_round = Vec::new();
        let mut second_round = Vec::new();
        for (listed, loaded) in segments {
            let chunks_by_block = lookup.by_block(listed, &loaded.segment);
            first_round.push(select(&chunks_by_block, |position| !is_in_first_round[position]));
            second_round.push(select(&chunks_by_block, |position| is_in_first_round[position]));
            for position in chunks_by_block.values().flatten() {
                is_in_first_round[*position] = true;
            }
        }
        self.ask_round(segments, first_round, lookup).await?;

        // A filter has false positives, so the chunks that are still missing are sought in their other candidates.
        let still_missing =
            second_round.iter().map(|candidates| select(candidates, |position| lookup.needs(position))).collect();
        self.ask_round(segments, still_missing, lookup).await?;
        lookup.close_found();
        Ok(())
    }

    /// Looks up in each segment the chunks that `chunks_by_block` has at the same position, and records their
    /// locations. Suspect and damaged packs are skipped unless `lookup` accepts them.
    async fn ask_round(
        &self,
        segments: &[(Named, Arc<Opened>)],
        chunks_by_block: Vec<Questions>,
        lookup: &mut Wanted<'_>,
    ) -> Result<(), RepoError> {
        let mut origins = Vec::new();
        let mut searches = Vec::new();
        for ((listed, loaded), chunks_by_block) in
            segments.iter().zip(chunks_by_block).filter(|(_, candidates)| !candidates.is_empty())
        {
            origins.push(listed.origin);
            searches.push(self.look_up(loaded, lookup.ids, chunks_by_block).boxed());
        }
        let results: Vec<_> = stream::iter(searches).buffered(READS_IN_FLIGHT).try_collect().await?;
        for (origin, locations) in origins.into_iter().zip(results) {
            for (position, location) in locations {
                if lookup.takes_anything || !self.avoids(&location.pack.name) {
                    lookup.found(position, location, origin);
                }
            }
        }
        Ok(())
    }
}
