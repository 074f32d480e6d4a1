//! Looks up chunks in the blocks of one segment, and downloads neighbouring blocks in one request.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    future::{join_all, try_join, try_join_all},
    stream,
};
use protocol::{
    format::{
        chunk,
        index::{ChunkRow, IndexRow, PackRow},
    },
    ids::ChunkId,
    limits,
};

use super::{
    ChunkIndex, ChunkLocation,
    cache::{BlockKey, LoadedSegment},
    lock,
    wanted::ChunksByBlock,
};
use crate::error::{RepoError, RepoErrorKind};

/// The blocks that are read together, which are 1 MiB, and the number of such groups in flight for one segment.
const GROUP_BLOCKS: usize = 16;
const GROUPS_IN_FLIGHT: usize = 2;
/// The most chunks of a block that are looked up in its slices. For more, decrypting the whole block is cheaper.
const SLICE_LOOKUPS_MAX: usize = 64;
/// The blocks whose slices are read before other tasks get their turn.
const BLOCKS_PER_YIELD: usize = 8;

type BlockRows<R> = Arc<Vec<R>>;

impl ChunkIndex {
    /// Returns the locations that a segment has for these chunks, each with its position in `ids`.
    pub(super) async fn look_up_in_segment(
        &self,
        loaded: &LoadedSegment,
        ids: &[ChunkId],
        chunks_by_block: ChunksByBlock,
    ) -> Result<Vec<(usize, ChunkLocation)>, RepoError> {
        // Most segments have one block of packs. It is read into the cache meanwhile, to save a round trip below.
        let should_prefetch = loaded.header.block_count::<PackRow>() == 1
            && !self.sliced_blocks.contains(&(loaded.name, PackRow::KIND, 0));
        let only_block: &[usize] = if should_prefetch { &[0] } else { &[] };
        let (mut rows, _) = try_join(
            self.find_chunk_rows(loaded, ids, &chunks_by_block),
            self.read_blocks::<PackRow>(loaded, only_block),
        )
        .await?;

        rows.sort_by_key(|(_, row)| row.pack);
        let by_pack: Vec<_> = rows.chunk_by(|(_, one), (_, next)| one.pack == next.pack).collect();
        let mut locations = Vec::new();
        for rows in by_pack {
            // Chunks whose pack row is damaged get no location here, but another segment may have them.
            let Some(pack) = self.read_pack_row(loaded, rows[0].1.pack).await? else { continue };
            locations.extend(
                rows.iter()
                    .map(|(position, row)| (*position, ChunkLocation { pack, offset: row.offset, len: row.len })),
            );
        }
        Ok(locations)
    }

    /// Reads the blocks that `chunks_by_block` names, and returns the rows of the wanted chunks, each with its position
    /// in `ids`.
    async fn find_chunk_rows(
        &self,
        loaded: &LoadedSegment,
        ids: &[ChunkId],
        chunks_by_block: &ChunksByBlock,
    ) -> Result<Vec<(usize, ChunkRow)>, RepoError> {
        let mut matching_rows = Vec::new();
        let mut block_numbers = Vec::new();
        for (count, (&block_number, positions)) in (1..).zip(chunks_by_block) {
            match self.find_in_slices(&(loaded.name, ChunkRow::KIND, block_number), ids, positions) {
                Some(rows) => {
                    matching_rows.extend(rows);
                    // Slices are read on this thread, which a slow disk must not keep from cancellation and timers.
                    if count % BLOCKS_PER_YIELD == 0 {
                        tokio::task::yield_now().await;
                    }
                }
                None => block_numbers.push(block_number),
            }
        }

        let reads: Vec<_> =
            block_numbers.chunks(GROUP_BLOCKS).map(|group| self.read_blocks::<ChunkRow>(loaded, group)).collect();
        let mut groups = stream::iter(reads).buffered(GROUPS_IN_FLIGHT);
        let mut block_numbers = block_numbers.iter();
        // Process blocks as they arrive: a batch may need more than the cache holds.
        while let Some(blocks) = groups.next().await.transpose()? {
            for (rows, block_number) in blocks.iter().zip(&mut block_numbers) {
                let positions = &chunks_by_block[block_number];
                for &position in positions {
                    matching_rows.extend(rows_of_chunk(rows, &ids[position]).map(|row| (position, row)));
                }
                if positions.len() <= SLICE_LOOKUPS_MAX {
                    self.sliced_blocks.offer((loaded.name, ChunkRow::KIND, *block_number), rows).await;
                }
            }
        }
        Ok(matching_rows)
    }

    /// Returns the rows that a block has for the chunks at these positions in `ids`. `None` means that the whole block
    /// must be read.
    fn find_in_slices(&self, key: &BlockKey, ids: &[ChunkId], positions: &[usize]) -> Option<Vec<(usize, ChunkRow)>> {
        if positions.len() > SLICE_LOOKUPS_MAX {
            return None;
        }
        let mut matching_rows = Vec::with_capacity(positions.len());
        let wanted = positions.iter().map(|position| (*position, &ids[*position]));
        self.sliced_blocks.find_rows(key, wanted, &mut |position, rows| {
            matching_rows.extend(rows_of_chunk(rows, &ids[position]).map(|row| (position, row)));
        })?;
        Some(matching_rows)
    }

    /// Reads a row of the segment's table of packs. Returns `None` if the row is missing or its block is damaged.
    async fn read_pack_row(&self, loaded: &LoadedSegment, pack_number: u32) -> Result<Option<PackRow>, RepoError> {
        let Some((block, row_position)) = loaded.header.block_at::<PackRow>(pack_number) else {
            let error = RepoError::corrupt("an index segment names a pack that is not in its table");
            return self.skip_unusable_segment(loaded.name, error).map(|()| None);
        };
        let key = (loaded.name, PackRow::KIND, block);
        if let Some(pack) = self.sliced_blocks.row_at(&key, row_position) {
            return Ok(Some(pack));
        }
        let rows = self.read_block::<PackRow>(loaded, block).await?;
        self.sliced_blocks.offer(key, &rows).await;
        Ok(rows.get(row_position).copied())
    }

    /// Returns the rows of a block, which are empty if it is damaged.
    pub(super) async fn read_block<R: IndexRow>(
        &self,
        loaded: &LoadedSegment,
        block_number: usize,
    ) -> Result<BlockRows<R>, RepoError> {
        Ok(self.read_blocks(loaded, &[block_number]).await?.pop().unwrap_or_default())
    }

    /// Returns the rows of each of these sorted blocks. Those that are not cached are downloaded, neighbours together.
    async fn read_blocks<R: IndexRow>(
        &self,
        loaded: &LoadedSegment,
        block_numbers: &[usize],
    ) -> Result<Vec<BlockRows<R>>, RepoError> {
        let local =
            join_all(block_numbers.iter().map(|block_number| self.read_local_block::<R>(loaded, *block_number))).await;
        let absent = block_numbers.iter().zip(&local).filter(|(_, rows)| rows.is_none());
        let absent: Vec<usize> = absent.map(|(block_number, _)| *block_number).collect();
        let adjacent_groups = absent.chunk_by(|one, next| one + 1 == *next);
        let downloads: Vec<_> =
            adjacent_groups.map(|adjacent| self.download_adjacent_blocks::<R>(loaded, adjacent)).collect();
        let mut downloaded = try_join_all(downloads).await?.into_iter().flatten();
        // The downloads are in the order of the absent blocks, so each fills the next gap.
        Ok(local.into_iter().filter_map(|rows| rows.or_else(|| downloaded.next())).collect())
    }

    /// Reads a block from memory, this run's downloads (the spool) or the cache. `None` means that it must be
    /// downloaded, because it is absent or does not decrypt.
    async fn read_local_block<R: IndexRow>(&self, loaded: &LoadedSegment, block_number: usize) -> Option<BlockRows<R>> {
        if let Some(rows) = lock(&self.block_cache).get(&(loaded.name, R::KIND, block_number)) {
            return Some(rows);
        }
        let bytes = match self.spool.get(loaded.name, loaded.header.block_range::<R>(block_number)?) {
            Some(bytes) => bytes,
            // An earlier run could not read this segment, and a cached copy would hide that it is still damaged.
            None if !self.context.damaged_objects.may_use_cached(&loaded.name) => return None,
            None => self.context.cache.get(&self.block_cache_name::<R>(&loaded.name, block_number)).await?,
        };
        Some(self.keep_block_in_memory(loaded, block_number, loaded.header.decrypt_block(block_number, &bytes).ok()?))
    }

    /// Downloads and decrypts neighbouring blocks with one request. A damaged block yields no rows instead of an error,
    /// because other segments may locate its chunks.
    async fn download_adjacent_blocks<R: IndexRow>(
        &self,
        loaded: &LoadedSegment,
        block_numbers: &[usize],
    ) -> Result<Vec<BlockRows<R>>, RepoError> {
        let range_of = |block_number: usize| loaded.header.block_range::<R>(block_number).unwrap_or_default();
        let range = range_of(block_numbers[0]).start..range_of(block_numbers[block_numbers.len() - 1]).end;
        let mut response = match self.read_segment_range(loaded.name, range).await {
            Ok(bytes) => bytes,
            // A bad sector need not affect the other blocks. With an empty response, each is requested again below.
            Err(error) if error.kind == RepoErrorKind::Corrupt && block_numbers.len() > 1 => Bytes::new(),
            Err(error) => {
                self.skip_unusable_segment(loaded.name, error)?;
                return Ok(block_numbers
                    .iter()
                    .map(|block_number| self.keep_block_in_memory(loaded, *block_number, Vec::new()))
                    .collect());
            }
        };

        let mut blocks = Vec::new();
        for &block_number in block_numbers {
            let range = range_of(block_number);
            let bytes = response.split_to(response.len().min((range.end - range.start) as usize));
            let rows = match self.decrypt_block_or_refetch(loaded, block_number, bytes).await {
                Ok(rows) => rows,
                Err(error) => self.skip_unusable_segment(loaded.name, error).map(|()| Vec::new())?,
            };
            blocks.push(self.keep_block_in_memory(loaded, block_number, rows));
        }
        Ok(blocks)
    }

    /// Decrypts and caches a downloaded block. A damaged one is requested once more, in case only the response was.
    async fn decrypt_block_or_refetch<R: IndexRow>(
        &self,
        loaded: &LoadedSegment,
        block_number: usize,
        mut bytes: Bytes,
    ) -> Result<Vec<R>, RepoError> {
        let key = self.context.keys.segment_object(loaded.name);
        let mut rows = loaded.header.decrypt_block(block_number, &bytes);
        if rows.is_err() {
            self.context.objects.switch_to_intact_copy(&key).await;
            bytes = self.context.objects.get(&key, loaded.header.block_range::<R>(block_number)).await?;
            rows = loaded.header.decrypt_block(block_number, &bytes);
        }
        let rows = rows.map_err(|error| RepoError::decoding(key, error))?;
        self.context
            .cache
            .insert(self.block_cache_name::<R>(&loaded.name, block_number), Bytes::copy_from_slice(&bytes));
        Ok(rows)
    }

    /// Keeps a block in memory. A damaged one is kept as empty, or every lookup in it would repeat a slow failure.
    fn keep_block_in_memory<R: IndexRow>(
        &self,
        loaded: &LoadedSegment,
        block_number: usize,
        rows: Vec<R>,
    ) -> BlockRows<R> {
        let rows = Arc::new(rows);
        let key = (loaded.name, R::KIND, block_number);
        self.sliced_blocks.record_decryption(&key);
        lock(&self.block_cache).insert(key, rows.clone());
        rows
    }
}

/// The rows of a chunk, bounded in number and length. Only a forged segment exceeds these limits.
fn rows_of_chunk(rows: &[ChunkRow], id: &ChunkId) -> impl Iterator<Item = ChunkRow> {
    let start = rows.partition_point(|row| row.id < *id);
    let matching = rows[start..].iter().take_while(move |row| row.id == *id);
    matching.take(limits::CHUNK_LOCATIONS_MAX).filter(|row| row.len as usize <= chunk::ENCRYPTED_MAX).copied()
}
