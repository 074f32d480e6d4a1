//! Writes a sorted run of index rows, split into segments.

use std::collections::{BTreeMap, BTreeSet};

use control::ledger::WithdrawnPacks;
use env::store::StoreError;
use probe::Limit;
use protocol::{
    failure::Failure,
    format::index::{self, ChunkRow, IndexScope, PackRow},
    ids::Sha256,
    limits,
    names::{ObjectKey, ObjectName},
    replicated::NewSegment,
};

use super::store::{DomainStore, IndexLocation, IndexPublisher, retryable_failure};

/// A run that is being written.
pub struct IndexRunWriter<'a> {
    publisher: &'a IndexPublisher,
    /// Suspect packs. Their locations are dropped first; those kept show clients that a chunk is suspect, and serve as
    /// a last resort for reads.
    suspects: BTreeSet<ObjectKey>,
    /// Packs that pruning has retired. Every publication passes here, so nothing offers them again.
    withdrawn: WithdrawnPacks,
    /// The locations of the current chunk.
    homes: Vec<IndexLocation>,
    /// The numbers of suspect and sound locations among them.
    suspect_homes: usize,
    sound_homes: usize,
    rows: Vec<IndexLocation>,
    segments: Vec<NewSegment>,
}

impl<'a> IndexRunWriter<'a> {
    pub fn new(publisher: &'a IndexPublisher) -> Self {
        Self {
            publisher,
            suspects: publisher.suspect_keys(),
            withdrawn: publisher.with_reuse(|reuse| reuse.pruning().withdrawn_packs()).unwrap_or_default(),
            homes: Vec::new(),
            suspect_homes: 0,
            sound_homes: 0,
            rows: Vec::new(),
            segments: Vec::new(),
        }
    }

    /// Adds a row. Rows come in the order of their chunks.
    pub async fn push(&mut self, location: IndexLocation) -> Result<(), Failure> {
        if self.withdrawn.contains(&location.pack.name) {
            return Ok(());
        }
        if self.homes.first().is_some_and(|last| last.id != location.id) {
            self.close_chunk();
            if self.rows.len() >= probe::limit(Limit::PublishedSegmentRows, limits::SEGMENT_ROWS_MAX) {
                self.write_segment().await?;
            }
        }
        // Cap the locations per chunk against flooding. Count suspect ones separately, so they displace no sound one.
        let is_suspect = self.suspects.contains(&self.publisher.pack_key(location.pack.name));
        let homes_count = if is_suspect { &mut self.suspect_homes } else { &mut self.sound_homes };
        if *homes_count < 4 * limits::CHUNK_LOCATIONS_MAX {
            *homes_count += 1;
            self.homes.push(location);
        }
        Ok(())
    }

    /// Writes the remaining rows, and returns the segments to publish.
    pub async fn finish(mut self) -> Result<Vec<NewSegment>, Failure> {
        self.close_chunk();
        if !self.rows.is_empty() {
            self.write_segment().await?;
        }
        Ok(self.segments)
    }

    /// Moves the current chunk's locations into the rows: one for each pack, and at most `CHUNK_LOCATIONS_MAX`. Packs that
    /// are not suspect come first.
    fn close_chunk(&mut self) {
        let suspect_set = &self.suspects;
        let store = &self.publisher.store;
        self.homes
            .sort_unstable_by_key(|location| (suspect_set.contains(&store.pack_key(location.pack.name)), *location));
        self.homes.dedup_by_key(|location| location.pack.name);
        self.homes.truncate(limits::CHUNK_LOCATIONS_MAX);
        self.rows.append(&mut self.homes);
        self.suspect_homes = 0;
        self.sound_homes = 0;
    }

    /// Encodes the collected rows as one segment, and stores it.
    async fn write_segment(&mut self) -> Result<(), Failure> {
        let rows = std::mem::take(&mut self.rows);
        let (Some(first), Some(last)) = (rows.first(), rows.last()) else { return Ok(()) };
        let first = first.id.leading_bits();
        let last = last.id.leading_bits();
        let count = rows.len() as u64;
        let DomainStore { env, repository, domain, index_keys: index, .. } = &self.publisher.store;
        // A merge's output may equal its input. It needs a different name, because the input is retired.
        let edition = u64::from_le_bytes(env.rng.array());
        let scope = IndexScope { repository: *repository, domain: *domain, edition };
        let index = index.clone();
        let signer = self.publisher.signer.clone();
        let encode = move || {
            let (packs, rows) = segment_tables(rows);
            let bytes = index::encode_segment(scope, &rows, &packs, &index, &signer);
            let hash = Sha256::of(&bytes);
            (bytes, hash)
        };
        let (bytes, hash) = self.publisher.run_blocking(encode).await;
        let name = ObjectName { lease: self.publisher.claim, hash };
        let path = self.publisher.segment_key(name).to_string();
        match self.publisher.objects.put_hashed(&path, bytes.into(), &hash).await {
            Ok(()) | Err(StoreError::Exists { .. }) => {}
            Err(error) => return Err(retryable_failure(&error)),
        }
        self.segments.push(NewSegment { name, rows: count, first, last });
        Ok(())
    }
}

/// The pack table of these rows, and the rows by its numbers.
fn segment_tables(locations: Vec<IndexLocation>) -> (Vec<PackRow>, Vec<ChunkRow>) {
    let packs: BTreeMap<ObjectName, PackRow> =
        locations.iter().map(|location| (location.pack.name, location.pack)).collect();
    let numbers: BTreeMap<ObjectName, u32> = packs.keys().copied().zip(0..).collect();
    let row = |IndexLocation { id, pack, offset, len }| ChunkRow { id, pack: numbers[&pack.name], offset, len };
    let mut rows: Vec<ChunkRow> = locations.into_iter().map(row).collect();
    rows.sort_unstable();
    (packs.into_values().collect(), rows)
}
