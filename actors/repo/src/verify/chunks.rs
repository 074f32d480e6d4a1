//! Verifies that each chunk is intact and is where the index says.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};
use protocol::{
    format::{chunk::ChunkRef, index::PackRow, pack::PackedChunk},
    ids::ChunkId,
    names::ObjectName,
};

use super::{
    ReadData, SnapshotVerifier, TABLES_IN_FLIGHT, is_damage,
    packs::read_verified_table,
    report::{DamageImpact, DamagedItem},
    sample::SampleChoice,
};
use crate::{
    error::{RepoError, RepoErrorKind},
    index::ChunkLocation,
    packs::{RangeLimits, join_ranges},
    view::{
        downloads::{BATCH_BYTES, batches_in_flight},
        fetch::FetchedChunks,
    },
};

/// A batch of chunks to check, and the files that need them.
#[derive(Default)]
pub struct VerifyBatch {
    /// Chunks of files.
    pub data_chunks: Vec<(ChunkRef, usize)>,
    /// Chunks of trees, which the walk has already read and decrypted.
    pub tree_chunks: Vec<(ChunkId, usize)>,
    /// The paths that `data_chunks` and `tree_chunks` refer to by index.
    pub paths: Vec<String>,
}

/// A chunk that must be found.
struct ChunkToLocate {
    id: ChunkId,
    path_position: usize,
    /// Whether it holds file data rather than a tree node.
    is_data: bool,
    /// The unreadable pack that an earlier lookup has named.
    unreadable_pack: Option<ObjectName>,
}

/// A chunk whose data is read.
struct ChunkToRead {
    reference: ChunkRef,
    path_position: usize,
    location: ChunkLocation,
}

impl SnapshotVerifier {
    /// Checks that each chunk of a batch is where the index says, and reads the data of those in the sample.
    pub(super) async fn check_batch(&mut self, batch: VerifyBatch) -> Result<(), RepoError> {
        let mut new_chunks = Vec::new();
        let mut to_locate = Vec::new();
        for &(reference, path_position) in &batch.data_chunks {
            if self.checked_chunks.insert(&reference.id) {
                self.report.chunks += 1;
                self.report.bytes += u64::from(reference.len);
                new_chunks.push((reference, path_position));
                to_locate.push(ChunkToLocate { id: reference.id, path_position, is_data: true, unreadable_pack: None });
            }
        }
        for &(id, path_position) in &batch.tree_chunks {
            if self.checked_chunks.insert(&id) {
                to_locate.push(ChunkToLocate { id, path_position, is_data: false, unreadable_pack: None });
            }
        }

        // The chunks of an unreadable pack are looked up again, because another pack may have them.
        while !to_locate.is_empty() {
            to_locate = self.check_locations(to_locate, &batch.paths).await?;
        }
        self.read_chunks(new_chunks, &batch.paths).await?;

        // A damaged chunk is checked only once, but every file that needs it is affected.
        for (reference, path_position) in &batch.data_chunks {
            if let Some(item) = self.damaged_chunks.get(&reference.id).cloned() {
                self.record_damage(
                    &item,
                    &RepoError::corrupt("damaged"),
                    DamageImpact::Files,
                    Some(&batch.paths[*path_position]),
                );
            }
        }
        Ok(())
    }

    fn record_damaged_chunk(&mut self, id: ChunkId, item: DamagedItem, error: &RepoError, path: &str) {
        self.record_damage(&item, error, DamageImpact::Files, Some(path));
        if self.damaged_chunks.len() < super::DAMAGED_CHUNKS_MAX {
            self.damaged_chunks.insert(id, item);
        }
    }

    /// Looks chunks up in the index, and compares the result with the packs' tables of contents. Returns the chunks of
    /// the packs that turn out to be unreadable, because another pack may have them too.
    async fn check_locations(
        &mut self,
        to_locate: Vec<ChunkToLocate>,
        paths: &[String],
    ) -> Result<Vec<ChunkToLocate>, RepoError> {
        let ids: Vec<ChunkId> = to_locate.iter().map(|chunk| chunk.id).collect();
        let locations = self.index.locate_all(&ids).await?;
        let mut table_reads = Vec::new();
        for (pack, chunks) in self.group_by_pack(to_locate, locations, paths) {
            let has_data = chunks.iter().any(|(_, chunk)| chunk.is_data);
            // Only packs of file data are sampled. The table of a pack of tree nodes is always read.
            if !has_data || self.sample_data_pack(pack.name) {
                table_reads.push((pack, has_data, chunks));
            }
        }

        let context = self.context.clone();
        let index = self.index.clone();
        let data_tables = self.data_pack_spool.clone();
        let mut tables = stream::iter(table_reads)
            .map(|(pack, has_data, chunks)| {
                // The ends of data packs would displace the index from its spool.
                let spool = if has_data { &data_tables } else { &index.spool };
                let table = read_verified_table(&context, spool, pack);
                async move { (pack, table.await, chunks) }
            })
            .buffered(TABLES_IN_FLIGHT);

        let mut to_retry = Vec::new();
        while let Some((pack, table, chunks)) = tables.next().await {
            if self.counted_packs.insert(pack.name) {
                self.report.packs += 1;
            }
            match table {
                Ok(rows) => {
                    // An intact table says nothing about the chunks of a pack that is known to be damaged.
                    if index.is_suspect_or_damaged(&pack.name) {
                        self.suspect_packs.insert(pack.name);
                    }
                    self.compare_with_table(&rows, chunks, paths);
                }
                Err((error, _)) if self.read_data.is_scheduled_check() && error.is_archived_on_purpose() => {
                    self.archived_packs.insert(pack.name);
                }
                Err((error, _)) if !is_damage(&error) => return Err(error),
                Err((error, DamageImpact::Files)) => {
                    // The whole pack is unreadable, but its files are affected only if the retry finds no other copy.
                    self.record_unreadable_pack(pack.name, error);
                    for (_, chunk) in chunks {
                        to_retry.push(ChunkToLocate { unreadable_pack: Some(pack.name), ..chunk });
                    }
                }
                Err((error, impact)) => {
                    // Only the header or the table is damaged. The chunks may be intact, so they will be read.
                    self.suspect_packs.insert(pack.name);
                    let item = self.pack_item(pack.name);
                    for (_, chunk) in chunks {
                        self.record_damage(&item, &error, impact, Some(&paths[chunk.path_position]));
                    }
                }
            }
        }
        Ok(to_retry)
    }

    /// Groups chunks by the pack that the index names, and reports those that are in no readable pack.
    fn group_by_pack(
        &mut self,
        to_locate: Vec<ChunkToLocate>,
        locations: Vec<Option<ChunkLocation>>,
        paths: &[String],
    ) -> BTreeMap<PackRow, Vec<(ChunkLocation, ChunkToLocate)>> {
        let mut by_pack: BTreeMap<PackRow, Vec<(ChunkLocation, ChunkToLocate)>> = BTreeMap::new();
        for (chunk, location) in to_locate.into_iter().zip(locations) {
            // A chunk that the index no longer finds is blamed on the unreadable pack that it was in, if any.
            let unreadable_pack = match location {
                Some(location) if self.unreadable_packs.contains_key(&location.pack.name) => Some(location.pack.name),
                Some(location) => {
                    by_pack.entry(location.pack).or_default().push((location, chunk));
                    continue;
                }
                None => chunk.unreadable_pack,
            };
            let (item, error) = match unreadable_pack {
                Some(pack) => (self.pack_item(pack), self.unreadable_packs[&pack].clone()),
                None => self.cause_of_unindexed(chunk.id),
            };
            self.record_damaged_chunk(chunk.id, item, &error, &paths[chunk.path_position]);
        }
        by_pack
    }

    /// The item to report for a chunk that the index lacks: the first unreadable segment, or else the chunk itself.
    fn cause_of_unindexed(&self, id: ChunkId) -> (DamagedItem, RepoError) {
        match self.index.damaged_segments_so_far().into_iter().next() {
            Some((segment, error)) => (DamagedItem::Object(self.context.keys.segment_object(segment)), error),
            None => (DamagedItem::Other(format!("chunk {id}")), RepoError::corrupt("it is in no index segment")),
        }
    }

    /// Offers a pack of file data to the sampler, and returns whether its table of contents must be read.
    fn sample_data_pack(&mut self, pack: ObjectName) -> bool {
        if self.sampler.choose(&pack, &*self.context.rng) == SampleChoice::Chosen {
            self.report.note_pack_read(self.context.keys.pack_object(pack));
        }
        // The index returns a suspect pack only for chunks that have no other copy, so no check may skip it.
        self.sampler.is_chosen(&pack) || self.index.is_suspect_or_damaged(&pack) || !self.read_data.is_scheduled_check()
    }

    fn record_unreadable_pack(&mut self, pack: ObjectName, error: RepoError) {
        let key = self.context.keys.pack_object(pack);
        // This makes the index return other copies of its chunks, and informs the orchestrators.
        self.context.damaged_objects.add(key);
        // The index keeps naming a missing pack after a backup has stored its chunks again. Such a pack is reported
        // only if one of its chunks has no other copy.
        if error.kind != RepoErrorKind::NotFound {
            self.record_damage(&DamagedItem::Object(key), &error, DamageImpact::Nothing, None);
        }
        self.unreadable_packs.insert(pack, error);
    }

    fn pack_item(&self, pack: ObjectName) -> DamagedItem {
        DamagedItem::Object(self.context.keys.pack_object(pack))
    }

    /// Reports each chunk that a pack's table of contents does not list where the index says.
    fn compare_with_table(
        &mut self,
        rows: &[PackedChunk],
        chunks: Vec<(ChunkLocation, ChunkToLocate)>,
        paths: &[String],
    ) {
        for (location, ChunkToLocate { id, path_position, .. }) in chunks {
            let expected_row = PackedChunk { id, offset: location.offset, len: location.len };
            let row = rows.binary_search_by_key(&location.offset, |row| row.offset).ok().map(|position| rows[position]);
            if row != Some(expected_row) {
                let error = RepoError::corrupt("its table of contents does not match the index");
                self.record_damaged_chunk(id, self.pack_item(location.pack.name), &error, &paths[path_position]);
            }
        }
    }

    /// Fetches and decrypts the chunks in sampled packs, and in all packs that may be damaged. Each chunk comes with
    /// the position in `paths` of the file under which its damage is reported.
    async fn read_chunks(&mut self, new_chunks: Vec<(ChunkRef, usize)>, paths: &[String]) -> Result<(), RepoError> {
        let samples_nothing = matches!(self.read_data, ReadData::Nothing | ReadData::Slice { percent: 0, .. });
        if samples_nothing && self.suspect_packs.is_empty() {
            return Ok(());
        }
        let ids: Vec<ChunkId> = new_chunks.iter().map(|(reference, _)| reference.id).collect();
        let locations = self.index.locate_all(&ids).await?;
        let mut to_read = Vec::new();
        for ((reference, path_position), location) in new_chunks.into_iter().zip(locations) {
            if let Some(location) = location
                && self.should_read_data(&location.pack.name)
            {
                to_read.push(ChunkToRead { reference, path_position, location });
            }
        }
        let batches = batch_in_pack_order(to_read);

        let references: Vec<Vec<ChunkRef>> =
            batches.iter().map(|batch| batch.iter().map(|chunk| chunk.reference).collect()).collect();
        let downloads = &*self.downloads.clone();
        let deliveries = downloads.plan(&references).await?;
        let mut loads = stream::iter(deliveries.into_iter().zip(references))
            .map(|(delivery, references)| async move { downloads.fetch_batch(delivery, &references).await })
            .buffered(batches_in_flight(&self.context))
            .zip(stream::iter(batches));
        while let Some((fetched, batch)) = loads.next().await {
            self.record_read_results(fetched?, batch, paths);
        }
        Ok(())
    }

    fn should_read_data(&self, pack: &ObjectName) -> bool {
        let is_sampled = self.sampler.is_chosen(pack) && !self.archived_packs.contains(pack);
        is_sampled || self.suspect_packs.contains(pack)
    }

    /// Adds the result of reading a batch to the report. A damaged pack affects files only if a chunk had no intact
    /// copy.
    fn record_read_results(&mut self, mut fetched: FetchedChunks, batch: Vec<ChunkToRead>, paths: &[String]) {
        self.progress.bytes_moved.add(fetched.bytes_fetched);
        for (pack, error) in std::mem::take(&mut fetched.damaged_packs) {
            self.record_damage(&self.pack_item(pack), &error, DamageImpact::Nothing, None);
        }
        for ChunkToRead { reference, path_position, location } in batch {
            match fetched.chunks.remove(&reference.id) {
                Some(Ok(plain)) => {
                    self.report.bytes_read += plain.len() as u64;
                    self.progress.bytes.add(plain.len() as u64);
                }
                Some(Err(error)) => {
                    self.record_damaged_chunk(
                        reference.id,
                        self.pack_item(location.pack.name),
                        &error,
                        &paths[path_position],
                    );
                }
                None => {}
            }
        }
    }
}

/// Divides chunks into batches in the order of their packs. In that order, no download has to wait in the spool.
fn batch_in_pack_order(mut chunks: Vec<ChunkToRead>) -> Vec<Vec<ChunkToRead>> {
    chunks.sort_unstable_by_key(|chunk| chunk.location);
    let limits = RangeLimits { gap: u32::MAX, len: u32::MAX, plain_len: BATCH_BYTES as u64 };
    join_ranges(chunks, limits, |chunk| {
        (chunk.location.pack.name, chunk.location.offset, chunk.location.len, chunk.reference.len)
    })
}
