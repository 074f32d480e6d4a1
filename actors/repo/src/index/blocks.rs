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
        opened: &Opened,
        ids: &[ChunkId],
        questions: Questions,
    ) -> Result<Vec<(usize, Home)>, RepoError> {
        // Most segments have one block of packs, which need not wait for the rows that refer to it.
        let only_block: &[usize] = if opened.segment.blocks::<PackRow>() == 1 { &[0] } else { &[] };
        let (mut rows, _) =
            try_join(self.chunk_rows(opened, ids, &questions), self.blocks::<PackRow>(opened, only_block)).await?;

        rows.sort_by_key(|(_, row)| row.pack);
        let by_pack: Vec<_> = rows.chunk_by(|(_, one), (_, next)| one.pack == next.pack).collect();
        let mut homes = Vec::new();
        for rows in by_pack {
            let Some(pack) = self.pack(opened, rows[0].1.pack).await? else { continue };
            homes.extend(rows.iter().map(|(number, row)| (*number, Home { pack, offset: row.offset, len: row.len })));
        }
        Ok(homes)
    }

    /// Reads the blocks that `questions` names, and returns the rows of the wanted chunks, each with its position in
    /// `ids`.
    async fn chunk_rows(
        &self,
        opened: &Opened,
        ids: &[ChunkId],
        questions: &Questions,
    ) -> Result<Vec<(usize, ChunkRow)>, RepoError> {
        let numbers: Vec<usize> = questions.keys().copied().collect();
        let reads: Vec<_> = numbers.chunks(GROUP_BLOCKS).map(|group| self.blocks::<ChunkRow>(opened, group)).collect();
        let mut groups = stream::iter(reads).buffered(GROUPS_IN_FLIGHT);
        let mut questions = questions.values();
        let mut found = Vec::new();
        // Process blocks as they arrive: a batch may need more than the cache holds.
        while let Some(blocks) = groups.next().await.transpose()? {
            for (rows, positions) in blocks.iter().zip(&mut questions) {
                for &position in positions {
                    found.extend(rows_of(rows, &ids[position]).map(|row| (position, row)));
                }
            }
        }
        Ok(found)
    }

    /// The pack of this number; None if its block is damaged.
    async fn pack(&self, opened: &Opened, pack: u32) -> Result<Option<PackRow>, RepoError> {
        let Some((block, at)) = opened.segment.block_at::<PackRow>(pack) else {
            let nothing = RepoError::corrupt("an index segment names a pack that is not in its table");
            return self.tolerate(opened.name, nothing).map(|()| None);
        };
        Ok(self.rows(opened, block).await?.get(at).copied())
    }

    /// The rows of a block; none if it is damaged.
    pub(super) async fn rows<R: Row>(&self, opened: &Opened, number: usize) -> Result<Rows<R>, RepoError> {
        Ok(self.blocks(opened, &[number]).await?.pop().unwrap_or_default())
    }

    /// The rows of each of these sorted blocks.
    async fn blocks<R: Row>(&self, opened: &Opened, numbers: &[usize]) -> Result<Vec<Rows<R>>, RepoError> {
        let local = join_all(numbers.iter().map(|number| self.local_rows::<R>(opened, *number))).await;
        let absent = numbers.iter().zip(&local).filter(|(_, rows)| rows.is_none());
        let absent: Vec<usize> = absent.map(|(number, _)| *number).collect();
        let runs = absent.chunk_by(|one, next| one + 1 == *next);
        let downloads: Vec<_> = runs.map(|run| self.download_run::<R>(opened, run)).collect();
        let mut downloaded = try_join_all(downloads).await?.into_iter().flatten();
        // The downloads are in the order of the absent blocks, so each fills the next gap.
        Ok(local.into_iter().filter_map(|rows| rows.or_else(|| downloaded.next())).collect())
    }

    /// Reads a block from memory, the spool or the cache.
    async fn local_rows<R: Row>(&self, opened: &Opened, number: usize) -> Option<Rows<R>> {
        if let Some(rows) = lock(&self.blocks).get(&(opened.name, R::KIND, number)) {
            return Some(rows);
        }
        let bytes = match self.spool.get(opened.name, opened.segment.block_range::<R>(number)?) {
            Some(bytes) => bytes,
            None if !self.context.damaged.spares_cached(&opened.name) => return None,
            None => self.context.cache.get(&self.block_name::<R>(&opened.name, number)).await?,
        };
        Some(self.keep_open(opened, number, opened.segment.open_block(number, &bytes).ok()?))
    }

    /// Downloads neighbouring blocks.
    async fn download_run<R: Row>(&self, opened: &Opened, run: &[usize]) -> Result<Vec<Rows<R>>, RepoError> {
        let range_of = |number: usize| opened.segment.block_range::<R>(number).unwrap_or_default();
        let range = range_of(run[0]).start..range_of(run[run.len() - 1]).end;
        let mut response = match self.read_segment(opened.name, range).await {
            Ok(bytes) => bytes,
            // A bad sector need not affect the other blocks.
            Err(error) if error.kind == Kind::Corrupt && run.len() > 1 => Bytes::new(),
            Err(error) => {
                self.tolerate(opened.name, error)?;
                return Ok(run.iter().map(|number| self.keep_open(opened, *number, Vec::new())).collect());
            }
        };

        let mut blocks = Vec::new();
        for &number in run {
            let range = range_of(number);
            let bytes = response.split_to(response.len().min((range.end - range.start) as usize));
            let rows = match self.open_or_retry(opened, number, bytes).await {
                Ok(rows) => rows,
                Err(error) => self.tolerate(opened.name, error).map(|()| Vec::new())?,
            };
            blocks.push(self.keep_open(opened, number, rows));
        }
        Ok(blocks)
    }

    /// Decrypts and caches a downloaded block. A damaged one is requested once more, in case only the response was.
    async fn open_or_retry<R: Row>(
        &self,
        opened: &Opened,
        number: usize,
        mut bytes: Bytes,
    ) -> Result<Vec<R>, RepoError> {
        let key = self.context.keys.segment(opened.name);
        let mut rows = opened.segment.open_block(number, &bytes);
        if rows.is_err() {
            self.context.objects.find_intact(&key).await;
            bytes = self.context.objects.get(&key, opened.segment.block_range::<R>(number)).await?;
            rows = opened.segment.open_block(number, &bytes);
        }
        let rows = rows.map_err(|error| RepoError::decoding(key, error))?;
        self.context.cache.insert(self.block_name::<R>(&opened.name, number), Bytes::copy_from_slice(&bytes));
        Ok(rows)
    }

    /// Keeps a block in memory. A damaged one is kept as empty, or every lookup in it would repeat a slow failure.
    fn keep_open<R: Row>(&self, opened: &Opened, number: usize, rows: Vec<R>) -> Rows<R> {
        let rows = Arc::new(rows);
        lock(&self.blocks).insert((opened.name, R::KIND, number), rows.clone());
        rows
    }
}

/// The rows of a chunk, bounded in number and length. Only a forged segment exceeds these limits.
fn rows_of(rows: &[ChunkRow], id: &ChunkId) -> impl Iterator<Item = ChunkRow> {
    let start = rows.partition_point(|row| row.id < *id);
    let matching = rows[start..].iter().take_while(move |row| row.id == *id);
    matching.take(limits::CHUNK_HOMES_MAX).filter(|row| row.len as usize <= chunk::ENCRYPTED_MAX).copied()
}
