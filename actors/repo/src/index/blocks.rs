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
        index::{ChunkRow, PackRow, Row},
    },
    ids::ChunkId,
    limits,
};

use super::{Home, Index, cache::Opened, lock, wanted::Questions};
use crate::error::{Kind, RepoError};

/// The blocks that are read together, which are 1 MiB, and the number of such groups in flight for one segment.
const GROUP_BLOCKS: usize = 16;
const GROUPS_IN_FLIGHT: usize = 2;

type Rows<R> = Arc<Vec<R>>;

impl Index {
    /// Returns the locations that a segment has for these chunks, each with its position in `ids`.
    pub(super) async fn look_up(
        &self,
        loaded: &Opened,
        ids: &[ChunkId],
        chunks_by_block: Questions,
    ) -> Result<Vec<(usize, Home)>, RepoError> {
        // Most segments have one block of packs, which need not wait for the rows that refer to it.
        let only_block: &[usize] = if loaded.segment.blocks::<PackRow>() == 1 { &[0] } else { &[] };
        let (mut rows, _) =
            try_join(self.chunk_rows(loaded, ids, &chunks_by_block), self.blocks::<PackRow>(loaded, only_block))
                .await?;

        rows.sort_by_key(|(_, row)| row.pack);
        let by_pack: Vec<_> = rows.chunk_by(|(_, one), (_, next)| one.pack == next.pack).collect();
        let mut locations = Vec::new();
        for rows in by_pack {
            let Some(pack) = self.pack(loaded, rows[0].1.pack).await? else { continue };
            locations.extend(
                rows.iter().map(|(position, row)| (*position, Home { pack, offset: row.offset, len: row.len })),
            );
        }
        Ok(locations)
    }

    /// Reads the blocks that `chunks_by_block` names, and returns the rows of the wanted chunks, each with its position
    /// in `ids`.
    async fn chunk_rows(
        &self,
        loaded: &Opened,
        ids: &[ChunkId],
        chunks_by_block: &Questions,
    ) -> Result<Vec<(usize, ChunkRow)>, RepoError> {
        let block_numbers: Vec<usize> = chunks_by_block.keys().copied().collect();
        let reads: Vec<_> =
            block_numbers.chunks(GROUP_BLOCKS).map(|group| self.blocks::<ChunkRow>(loaded, group)).collect();
        let mut groups = stream::iter(reads).buffered(GROUPS_IN_FLIGHT);
        let mut chunks_by_block = chunks_by_block.values();
        let mut matching_rows = Vec::new();
        // Process blocks as they arrive: a batch may need more than the cache holds.
        while let Some(blocks) = groups.next().await.transpose()? {
            for (rows, positions) in blocks.iter().zip(&mut chunks_by_block) {
                for &position in positions {
                    matching_rows.extend(rows_of(rows, &ids[position]).map(|row| (position, row)));
                }
            }
        }
        Ok(matching_rows)
    }

    /// The pack of this number; None if its block is damaged.
    async fn pack(&self, loaded: &Opened, pack_number: u32) -> Result<Option<PackRow>, RepoError> {
        let Some((block, row_position)) = loaded.segment.block_at::<PackRow>(pack_number) else {
            let error = RepoError::corrupt("an index segment names a pack that is not in its table");
            return self.tolerate(loaded.name, error).map(|()| None);
        };
        Ok(self.rows(loaded, block).await?.get(row_position).copied())
    }

    /// The rows of a block; none if it is damaged.
    pub(super) async fn rows<R: Row>(&self, loaded: &Opened, block_number: usize) -> Result<Rows<R>, RepoError> {
        Ok(self.blocks(loaded, &[block_number]).await?.pop().unwrap_or_default())
    }

    /// The rows of each of these sorted blocks.
    async fn blocks<R: Row>(&self, loaded: &Opened, block_numbers: &[usize]) -> Result<Vec<Rows<R>>, RepoError> {
        let local =
            join_all(block_numbers.iter().map(|block_number| self.local_rows::<R>(loaded, *block_number))).await;
        let absent = block_numbers.iter().zip(&local).filter(|(_, rows)| rows.is_none());
        let absent: Vec<usize> = absent.map(|(block_number, _)| *block_number).collect();
        let adjacent_groups = absent.chunk_by(|one, next| one + 1 == *next);
        let downloads: Vec<_> = adjacent_groups.map(|adjacent| self.download_run::<R>(loaded, adjacent)).collect();
        let mut downloaded = try_join_all(downloads).await?.into_iter().flatten();
        // The downloads are in the order of the absent blocks, so each fills the next gap.
        Ok(local.into_iter().filter_map(|rows| rows.or_else(|| downloaded.next())).collect())
    }

    /// Reads a block from memory, the spool or the cache.
    async fn local_rows<R: Row>(&self, loaded: &Opened, block_number: usize) -> Option<Rows<R>> {
        if let Some(rows) = lock(&self.blocks).get(&(loaded.name, R::KIND, block_number)) {
            return Some(rows);
        }
        let bytes = match self.spool.get(loaded.name, loaded.segment.block_range::<R>(block_number)?) {
            Some(bytes) => bytes,
            None if !self.context.damaged.spares_cached(&loaded.name) => return None,
            None => self.context.cache.get(&self.block_name::<R>(&loaded.name, block_number)).await?,
        };
        Some(self.keep_open(loaded, block_number, loaded.segment.open_block(block_number, &bytes).ok()?))
    }

    /// Downloads neighbouring blocks.
    async fn download_run<R: Row>(&self, loaded: &Opened, block_numbers: &[usize]) -> Result<Vec<Rows<R>>, RepoError> {
        let range_of = |block_number: usize| loaded.segment.block_range::<R>(block_number).unwrap_or_default();
        let range = range_of(block_numbers[0]).start..range_of(block_numbers[block_numbers.len() - 1]).end;
        let mut response = match self.read_segment(loaded.name, range).await {
            Ok(bytes) => bytes,
            // A bad sector need not affect the other blocks.
            Err(error) if error.kind == Kind::Corrupt && block_numbers.len() > 1 => Bytes::new(),
            Err(error) => {
                self.tolerate(loaded.name, error)?;
                return Ok(block_numbers
                    .iter()
                    .map(|block_number| self.keep_open(loaded, *block_number, Vec::new()))
                    .collect());
            }
        };

        let mut blocks = Vec::new();
        for &block_number in block_numbers {
            let range = range_of(block_number);
            let bytes = response.split_to(response.len().min((range.end - range.start) as usize));
            let rows = match self.open_or_retry(loaded, block_number, bytes).await {
                Ok(rows) => rows,
                Err(error) => self.tolerate(loaded.name, error).map(|()| Vec::new())?,
            };
            blocks.push(self.keep_open(loaded, block_number, rows));
        }
        Ok(blocks)
    }

    /// Decrypts and caches a downloaded block. A damaged one is requested once more, in case only the response was.
    async fn open_or_retry<R: Row>(
        &self,
        loaded: &Opened,
        block_number: usize,
        mut bytes: Bytes,
    ) -> Result<Vec<R>, RepoError> {
        let key = self.context.keys.segment(loaded.name);
        let mut rows = loaded.segment.open_block(block_number, &bytes);
        if rows.is_err() {
            self.context.objects.find_intact(&key).await;
            bytes = self.context.objects.get(&key, loaded.segment.block_range::<R>(block_number)).await?;
            rows = loaded.segment.open_block(block_number, &bytes);
        }
        let rows = rows.map_err(|error| RepoError::decoding(key, error))?;
        self.context.cache.insert(self.block_name::<R>(&loaded.name, block_number), Bytes::copy_from_slice(&bytes));
        Ok(rows)
    }

    /// Keeps a block in memory. A damaged one is kept as empty, or every lookup in it would repeat a slow failure.
    fn keep_open<R: Row>(&self, loaded: &Opened, block_number: usize, rows: Vec<R>) -> Rows<R> {
        let rows = Arc::new(rows);
        lock(&self.blocks).insert((loaded.name, R::KIND, block_number), rows.clone());
        rows
    }
}

/// The rows of a chunk, bounded in number and length. Only a forged segment exceeds these limits.
fn rows_of(rows: &[ChunkRow], id: &ChunkId) -> impl Iterator<Item = ChunkRow> {
    let start = rows.partition_point(|row| row.id < *id);
    let matching = rows[start..].iter().take_while(move |row| row.id == *id);
    matching.take(limits::CHUNK_HOMES_MAX).filter(|row| row.len as usize <= chunk::ENCRYPTED_MAX).copied()
}
