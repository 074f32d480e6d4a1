//! The chunk index, which maps chunk ids to packs through the index segments that a job may use.
//!
//! A lookup consults each segment's filter, its block directory, one block of rows and one block of the pack table,
//! which come from memory, the job's spool, the cache or the store. Loading is lazy, and skips segments whose id range
//! does not match.
//! Lookups are batched and sorted by id, so each header and block is needed once per batch.
//!
//! Invariant: a backup uses only the segments passed to [`Index::new`] and those that it added. A read-only job also
//! uses a [`FallbackIndex`] and, without orchestrators, the packs' own tables. Data from a cache or store is checked
//! against its author's signature. Suspect or damaged packs are used only by read-only jobs, as a last resort.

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

/// Segments that were published while a job reads.
#[derive(Default)]
struct Published {
    named: Vec<Named>,
    /// Whether a wait for more segments has already timed out.
    was_awaited: bool,
}

/// The segments of one job.
pub struct Index {
    context: Context,
    /// The parts of segments and tree packs that the job has downloaded.
    pub(crate) spool: Spool<ObjectName>,
    segments: Segments,
    /// The segments in lookup order.
    named: Vec<Named>,
    fallback_index: OnceCell<Vec<Named>>,
    /// Segments published since the job started, fetched on demand.
    published: tokio::sync::Mutex<Published>,
    /// The packs' tables of contents, read on demand.
    tables: OnceCell<Tables>,
    heads: Mutex<Heads>,
    blocks: Mutex<Blocks>,
    /// Segments that this job wrote itself.
    added: Mutex<Vec<Arc<Opened>>>,
    /// Segments of which something could not be read, and why.
    damaged: Mutex<BTreeMap<ObjectName, RepoError>>,
    /// Segments that a read-only job skips, because they are encrypted with a key that it does not have.
    locked: Mutex<BTreeSet<ObjectName>>,
    /// The objects known to be damaged or suspect when the job started.
    avoided_at_start: BTreeSet<ObjectName>,
    sample: Mutex<Sample>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn first_homes(found: Vec<Vec<(Home, Origin)>>) -> Vec<Option<Home>> {
    found.into_iter().map(|homes| homes.first().map(|(home, _)| *home)).collect()
}

impl Index {
    /// The index of these segments. Nothing is read before the first lookup.
    pub fn new(context: Context, segments: Segments) -> Self {
        // The newest first: most lookups are for what was stored last.
        let own = segments.own.iter().rev().map(|name| Named::own(*name));
        let named = own.chain(segments.shared.iter().rev().map(Named::shared)).collect();
        let distrusted = context.damaged.keys().into_iter().map(|key| key.name);
        let avoided_at_start = distrusted.chain(segments.suspects.iter().copied()).collect();
        Self {
            avoided_at_start,
            spool: context.spool(DiskLimits::METADATA),
            context,
            segments,
            named,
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

    /// Returns one location for each chunk, for reading ahead. Unlike `find_all`, it neither waits for new segments to
    /// be published nor starts to read the tables of all packs.
    pub(crate) async fn find_without_waiting(&self, ids: &[ChunkId]) -> Result<Vec<Option<Home>>, RepoError> {
        let mut wanted = Wanted::new(ids, false);
        self.ask_segments(&mut wanted).await?;
        if wanted.misses() && self.tables.initialized() {
            self.ask_packs(&mut wanted).await?;
        }
        Ok(first_homes(wanted.found))
    }

    /// Returns for each chunk that is already stored the lease of its pack. Chunks from shared segments are sampled for
    /// `check_sample`.
    #[env::boxed]
    pub async fn reuse(&self, ids: &[ChunkId]) -> Result<Vec<Option<LeaseId>>, RepoError> {
        let found = self.search(ids, false).await?;
        let mut sample = lock(&self.sample);
        for (id, homes) in ids.iter().zip(&found) {
            if let Some((home, Origin::Shared)) = homes.first() {
                sample.offer(*id, *home, &*self.context.rng);
            }
        }
        Ok(found.iter().map(|homes| homes.iter().map(|(home, _)| home.pack.name.lease).min()).collect())
    }

    /// All indexed locations of a chunk, starting with the one from `find_all`. This consults every segment, so use it
    /// only when the first copy is damaged.
    #[env::boxed]
    pub async fn homes(&self, id: &ChunkId) -> Result<Vec<Home>, RepoError> {
        Ok(self.homes_of(self.search(std::slice::from_ref(id), true).await?))
    }

    /// A chunk's locations according to the copies' segments and the packs' own tables, which can be slow to read.
    pub async fn last_locations(&self, id: &ChunkId) -> Result<Vec<Home>, RepoError> {
        let mut wanted = Wanted::new(std::slice::from_ref(id), true);
        self.ask_copies(&mut wanted).await?;
        self.ask_packs(&mut wanted).await?;
        Ok(self.homes_of(wanted.found))
    }

    /// Flattens the locations that a search has found, without duplicates, and with suspect or damaged packs last.
    fn homes_of(&self, found: Vec<Vec<(Home, Origin)>>) -> Vec<Home> {
        let mut seen = BTreeSet::new();
        let mut homes: Vec<Home> = found.into_iter().flatten().map(|(home, _)| home).collect();
        homes.retain(|home| seen.insert(*home));
        homes.sort_by_key(|home| self.avoids(&home.pack.name));
        homes
    }

    /// Reads all headers, and returns the segments found missing or damaged.
    pub async fn damaged(&self) -> Result<Vec<(ObjectName, RepoError)>, RepoError> {
        let mut heads = stream::iter(self.named.clone()).map(|named| self.opened(named)).buffered(READS_IN_FLIGHT);
        while heads.next().await.transpose()?.is_some() {}
        Ok(self.damaged_so_far())
    }

    /// The segments that lookups have found missing or damaged so far.
    pub fn damaged_so_far(&self) -> Vec<(ObjectName, RepoError)> {
        lock(&self.damaged).iter().map(|(name, error)| (*name, error.clone())).collect()
    }

    /// Adds a segment that this job wrote.
    pub fn add(&self, name: ObjectName, bytes: &Bytes) -> Result<(), RepoError> {
        let opened = IndexObject::open(bytes, &self.context.keys.secrets.index);
        let opened = Opened { name, segment: opened.map_err(|error| RepoError::decoding(name, error))? };
        self.context
            .cache
            .insert(self.head_name(&name), Bytes::copy_from_slice(&bytes[..opened.segment.head_end() as usize]));
        self.keep::<ChunkRow>(&opened, bytes);
        self.keep::<PackRow>(&opened, bytes);
        lock(&self.added).push(Arc::new(opened));
        Ok(())
    }

    /// Records a damaged or missing segment and continues, since others may have the chunk. Read-only jobs also skip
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
    async fn search(&self, ids: &[ChunkId], all: bool) -> Result<Vec<Vec<(Home, Origin)>>, RepoError> {
        let mut wanted = Wanted::new(ids, all);
        self.ask_segments(&mut wanted).await?;
        if wanted.misses() {
            // The index may be incomplete while a cluster republishes it, so wait for new segments.
            self.ask_later(&mut wanted, true).await?;
        }
        if wanted.misses() {
            self.ask_packs(&mut wanted).await?;
        }
        Ok(wanted.found)
    }

    /// Searches the job's segments. If that is not enough, a read-only job also searches newly published segments, and
    /// then repeats the search with suspect and damaged packs allowed.
    async fn ask_segments(&self, wanted: &mut Wanted<'_>) -> Result<(), RepoError> {
        self.ask_everyone(wanted).await?;
        if self.segments.last_resort && (wanted.all || wanted.misses()) {
            // Without orchestrators, this is where a reader first discovers the remaining segments.
            self.ask_later(wanted, false).await?;
            wanted.ask_again();
            self.ask_everyone(wanted).await?;
        }
        Ok(())
    }

    /// Searches the segments that this job wrote, then those that it started with, and then those of the fallback
    /// index.
    async fn ask_everyone(&self, wanted: &mut Wanted<'_>) -> Result<(), RepoError> {
        let added: Vec<_> = lock(&self.added).iter().rev().map(|it| (Named::own(it.name), it.clone())).collect();
        self.ask(&added, wanted).await?;
        self.ask_all(&self.named, wanted).await?;
        if wanted.all || wanted.misses() {
            self.ask_all(self.fallback_index().await?, wanted).await?;
        }
        Ok(())
    }

    /// Searches newly published segments until all chunks are found or no more appear, optionally waiting for them. A
    /// search for all locations continues until no more appear.
    async fn ask_later(&self, wanted: &mut Wanted<'_>, waits: bool) -> Result<(), RepoError> {
        let Some(fallback_index) = &self.segments.fallback_index else { return Ok(()) };
        let mut asked = 0;
        while wanted.all || wanted.misses() {
            let mut published = self.published.lock().await;
            if published.named.len() == asked {
                let new_segments = fallback_index.published(waits && !published.was_awaited).await?;
                if new_segments.is_empty() {
                    // Later lookups ask again, and do not wait.
                    published.was_awaited |= waits;
                    break;
                }
                published.named.extend(new_segments.iter().map(Named::shared));
            }
            let named = published.named[asked..].to_vec();
            drop(published);
            asked += named.len();
            self.ask_all(&named, wanted).await?;
        }
        Ok(())
    }

    /// Searches the segments of the storage's copies, and the others that have appeared since the job started.
    async fn ask_copies(&self, wanted: &mut Wanted<'_>) -> Result<(), RepoError> {
        let Some(fallback_index) = &self.segments.fallback_index else { return Ok(()) };
        let mut published = self.published.lock().await;
        published.named.extend(fallback_index.of_copies().await?.iter().map(Named::shared));
        let named = published.named.clone();
        drop(published);
        self.ask_all(&named, wanted).await
    }

    /// Searches the packs' own tables, for readers without an orchestrator to repair the index.
    async fn ask_packs(&self, wanted: &mut Wanted<'_>) -> Result<(), RepoError> {
        let Some(fallback_index) = &self.segments.fallback_index else { return Ok(()) };
        let read = || async { Tables::read(&self.context, fallback_index.packs().await?).await };
        let tables = self.tables.get_or_try_init(read).await?;
        for number in 0..wanted.found.len() {
            for home in tables.homes(wanted.id(number)) {
                wanted.found(number, home, Origin::Own);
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
    async fn ask_all(&self, segments: &[Named], wanted: &mut Wanted<'_>) -> Result<(), RepoError> {
        let (newest, others) = segments.split_at(segments.len().min(READS_IN_FLIGHT));
        for group in std::iter::once(newest).chain(others.chunks(HEADS_IN_FLIGHT)) {
            if wanted.is_done() {
                break;
            }
            let asked: Vec<Named> =
                group.iter().filter(|listed| !wanted.in_range_of(listed).is_empty()).copied().collect();
            let heads = stream::iter(asked.clone()).map(|listed| self.opened(listed)).buffered(HEADS_IN_FLIGHT);
            let opened: Vec<_> = heads.try_collect().await?;
            let readable: Vec<_> =
                asked.into_iter().zip(opened).filter_map(|(listed, header)| Some((listed, header?))).collect();
            self.ask(&readable, wanted).await?;
            lock(&self.heads).trim(limits::INDEX_HEADS_BYTES_MAX);
        }
        Ok(())
    }

    /// Searches segments concurrently. A chunk is sought in the first one whose filter has it, and only then in others.
    async fn ask(&self, segments: &[(Named, Arc<Opened>)], wanted: &mut Wanted<'_>) -> Result<(), RepoError> {
        let mut is_asked = vec![false; wanted.ids.len()];
        let mut first_round = Vec::new();
        let mut second_round = Vec::new();
        for (named, opened) in segments {
            let questions = wanted.by_block(named, &opened.segment);
            first_round.push(select(&questions, |number| !is_asked[number]));
            second_round.push(select(&questions, |number| is_asked[number]));
            for number in questions.values().flatten() {
                is_asked[*number] = true;
            }
        }
        self.ask_round(segments, first_round, wanted).await?;

        // A filter has false positives, so the chunks that are still missing are sought in their other candidates.
        let still_open = second_round.iter().map(|it| select(it, |number| wanted.needs(number))).collect();
        self.ask_round(segments, still_open, wanted).await?;
        wanted.close_found();
        Ok(())
    }

    /// Looks up in each segment the chunks that `questions` has at the same position, and records their locations.
    /// Suspect and damaged packs are skipped unless `wanted` accepts them.
    async fn ask_round(
        &self,
        segments: &[(Named, Arc<Opened>)],
        questions: Vec<Questions>,
        wanted: &mut Wanted<'_>,
    ) -> Result<(), RepoError> {
        let mut origins = Vec::new();
        let mut lookups = Vec::new();
        for ((named, opened), questions) in segments.iter().zip(questions).filter(|(_, it)| !it.is_empty()) {
            origins.push(named.origin);
            lookups.push(self.look_up(opened, wanted.ids, questions).boxed());
        }
        let answers: Vec<_> = stream::iter(lookups).buffered(READS_IN_FLIGHT).try_collect().await?;
        for (origin, homes) in origins.into_iter().zip(answers) {
            for (number, home) in homes {
                if wanted.takes_anything || !self.avoids(&home.pack.name) {
                    wanted.found(number, home, origin);
                }
            }
        }
        Ok(())
    }
}
