//! Writes a sorted run of index rows, split into segments.

use std::collections::{BTreeMap, BTreeSet};

use control::ledger::Withdrawn;
use env::store::StoreError;
use probe::Limit;
use protocol::{
    failure::Failure,
    format::index::{self, ChunkRow, PackRow, Scope},
    ids::Sha256,
    limits,
    names::{ObjectKey, ObjectName},
    replicated::NewSegment,
};

use super::store::{DomainStore, Location, Publisher, unanswered};

/// A run that is being written.
pub struct RunWriter<'a> {
    publisher: &'a Publisher,
    /// Suspect packs. Their locations are dropped first; those kept show clients that a chunk is suspect, and serve as
    /// a last resort for reads.
    suspects: BTreeSet<ObjectKey>,
    /// Packs that pruning has retired. Every publication passes here, so nothing offers them again.
    withdrawn: Withdrawn,
    /// The locations of the current chunk.
    homes: Vec<Location>,
    /// The numbers of suspect and sound locations among them.
    homes_suspect: usize,
    homes_sound: usize,
    rows: Vec<Location>,
    segments: Vec<NewSegment>,
}

impl<'a> RunWriter<'a> {
    pub fn new(publisher: &'a Publisher) -> Self {
        Self {
            publisher,
            suspects: publisher.suspect_keys(),
            withdrawn: publisher.reuse(|reuse| reuse.pruning().withdrawn()).unwrap_or_default(),
            homes: Vec::new(),
            homes_suspect: 0,
            homes_sound: 0,
            rows: Vec::new(),
            segments: Vec::new(),
        }
    }

    /// Adds a row. Rows come in the order of their chunks.
    pub async fn push(&mut self, location: Location) -> Result<(), Failure> {
        if self.withdrawn.contains(&location.pack.name) {
            return Ok(());
        }
        if self.homes.first().is_some_and(|last| last.id != location.id) {
            self.close_chunk();
            if self.rows.len() >= probe::limit(Limit::PublishedSegmentRows, limits::SEGMENT_ROWS_MAX) {
                self.write().await?;
            }
        }
        // Cap the locations per chunk against flooding. Count suspect ones separately, so they displace no sound one.
        let is_suspect = self.suspects.contains(&self.publisher.pack(location.pack.name));
        let homes_count = if is_suspect { &mut self.homes_suspect } else { &mut self.homes_sound };
        if *homes_count < 4 * limits::CHUNK_HOMES_MAX {
            *homes_count += 1;
            self.homes.push(location);
        }
        Ok(())
    }

    /// Writes the remaining rows, and returns the segments to publish.
    pub async fn finish(mut self) -> Result<Vec<NewSegment>, Failure> {
        self.close_chunk();
        if !self.rows.is_empty() {
            self.write().await?;
        }
        Ok(self.segments)
    }

    /// Moves the current chunk's locations into the rows: one for each pack, and at most `CHUNK_HOMES_MAX`. Packs that
    /// are not suspect come first.
    fn close_chunk(&mut self) {
        let suspect_set = &self.suspects;
        let store = &self.publisher.store;
        self.homes.sort_unstable_by_key(|location| (suspect_set.contains(&store.pack(location.pack.name)), *location));
        self.homes.dedup_by_key(|location| location.pack.name);
        self.homes.truncate(limits::CHUNK_HOMES_MAX);
        self.rows.append(&mut self.homes);
        self.homes_suspect = 0;
        self.homes_sound = 0;
    }

    /// Encodes the collected rows as one segment, and stores it.
    async fn write(&mut self) -> Result<(), Failure> {
        let rows = std::mem::take(&mut self.rows);
        let (Some(first), Some(last)) = (rows.first(), rows.last()) else { return Ok(()) };
        let first = first.id.leading();
        let last = last.id.leading();
        let count = rows.len() as u64;
        let DomainStore { env, repository, domain, index, .. } = &self.publisher.store;
        // A merge's output may equal its input. It needs a different name, because the input is retired.
        let edition = u64::from_le_bytes(env.rng.array());
        let scope = Scope { repository: *repository, domain: *domain, edition };
        let index = index.clone();
        let signer = self.publisher.signer.clone();
        let encode = move || {
            let (packs, rows) = tables(rows);
            let bytes = index::segment(scope, &rows, &packs, &index, &signer);
            let hash = Sha256::of(&bytes);
            (bytes, hash)
        };
        let (bytes, hash) = self.publisher.run(encode).await;
        let name = ObjectName { lease: self.publisher.claim, hash };
        let path = self.publisher.segment(name).to_string();
        match self.publisher.objects.put_hashed(&path, bytes.into(), &hash).await {
            Ok(()) | Err(StoreError::Exists { .. }) => {}
            Err(error) => return Err(unanswered(&error)),
        }
        self.segments.push(NewSegment { name, rows: count, first, last });
        Ok(())
    }
}

/// The pack table of these rows, and the rows by its numbers.
fn tables(locations: Vec<Location>) -> (Vec<PackRow>, Vec<ChunkRow>) {
    let packs: BTreeMap<ObjectName, PackRow> =
        locations.iter().map(|location| (location.pack.name, location.pack)).collect();
    let numbers: BTreeMap<ObjectName, u32> = packs.keys().copied().zip(0..).collect();
    let row = |Location { id, pack, offset, len }| ChunkRow { id, pack: numbers[&pack.name], offset, len };
    let mut rows: Vec<ChunkRow> = locations.into_iter().map(row).collect();
    rows.sort_unstable();
    (packs.into_values().collect(), rows)
}
