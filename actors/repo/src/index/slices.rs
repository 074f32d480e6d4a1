//! Copies of often decrypted index blocks in a temporary file, cut into slices that can be read one at a time.
//!
//! Chunk ids are random, so each batch of a long run needs a few rows from nearly every block of a large index. A block
//! can only be authenticated as a whole, which would make the cost of a batch grow with the index. A slice costs about
//! a hundredth of that.
//!
//! Invariant: slices hold the rows of an authenticated block. Each is sealed with a key that only this run has, and with
//! its position in the file as the nonce. If the file fails in any way, it is given up and lookups read whole blocks.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex},
};

use env::{Blocking, Cache, Rng, cache::TemporaryFile, run_blocking};
use protocol::{
    crypto::{
        aead::{Cipher, NONCE_LEN},
        encryption::TAG_LEN,
    },
    format::index::{ChunkRow, IndexRow},
    ids::ChunkId,
    names::ObjectName,
};

use super::{cache::BlockKey, lock};

/// The rows of a slice. With fewer, the system call would dominate a read, and the prefixes would take more memory.
const SLICE_ROWS: usize = 8;
/// For this many chunks, one read of all the slices of a block costs less than a system call for each.
const LOOKUPS_FOR_ONE_READ: usize = 10;
/// A block is copied once it has been decrypted this often, so that a short run writes nothing.
const DECRYPTIONS_BEFORE_COPY: u8 = 4;
/// The limit on copied blocks, which covers about as many chunks as `limits::INDEX_HEADS_BYTES_MAX`. They take 90 MB of
/// memory and 6.7 GB of disk.
const BLOCKS_MAX: usize = 96 << 10;
/// The free space that the file leaves. It is more than a spool leaves, because saving downloads matters more.
const RESERVED_BYTES: u64 = 1 << 30;
const CIPHER: Cipher = Cipher::ChaCha20Poly1305;

/// The blocks that one run has copied.
pub(super) struct SlicedBlocks {
    blocking: Arc<dyn Blocking>,
    state: Mutex<SlicedState>,
    writer: Arc<Mutex<SliceWriter>>,
}

#[derive(Default)]
struct SlicedState {
    /// The number of decryptions of each block, by segment and kind of table.
    decryption_counts: BTreeMap<(ObjectName, u32), Vec<u8>>,
    blocks: BTreeMap<BlockKey, Arc<SlicedBlock>>,
    is_given_up: bool,
}

struct SliceFile {
    file: Arc<dyn TemporaryFile>,
    key: [u8; 32],
}

struct SliceWriter {
    cache: Arc<dyn Cache>,
    rng: Arc<dyn Rng>,
    /// It is created on first use.
    file: Option<Arc<SliceFile>>,
    len: u64,
    is_closed: bool,
}

/// The copy of one block.
struct SlicedBlock {
    file: Arc<SliceFile>,
    /// The position of the first slice in the file.
    start: u64,
    row_count: usize,
    /// The first four bytes of each slice's first row.
    first_prefixes: Vec<u32>,
}

impl SlicedBlocks {
    /// It takes only its temporary file from `cache`.
    pub fn new(cache: Arc<dyn Cache>, blocking: Arc<dyn Blocking>, rng: Arc<dyn Rng>) -> Self {
        let writer = SliceWriter { cache, rng, file: None, len: 0, is_closed: false };
        Self { blocking, state: Mutex::default(), writer: Arc::new(Mutex::new(writer)) }
    }

    pub fn contains(&self, key: &BlockKey) -> bool {
        lock(&self.state).blocks.contains_key(key)
    }

    /// Passes the rows that a block has of each chunk to `on_rows`, with the number that comes with its id. Returns
    /// `None` if the block has no copy.
    pub fn find_rows<'a>(
        &self,
        key: &BlockKey,
        wanted: impl ExactSizeIterator<Item = (usize, &'a ChunkId)>,
        on_rows: &mut dyn FnMut(usize, &[ChunkRow]),
    ) -> Option<()> {
        let block = lock(&self.state).blocks.get(key)?.clone();
        block.find_rows(wanted, on_rows).inspect_err(|error| self.give_up(error)).ok()
    }

    /// Returns the row at a position in a block. `None` if the block has no copy.
    pub fn row_at<R: IndexRow>(&self, key: &BlockKey, row_position: usize) -> Option<R> {
        let block = lock(&self.state).blocks.get(key).filter(|block| row_position < block.row_count)?.clone();
        let mut buffer = Vec::new();
        let slice = block.open_slice::<R>(row_position / SLICE_ROWS, None, &mut buffer);
        slice
            .inspect_err(|error| self.give_up(error))
            .ok()?
            .chunks(R::LEN)
            .nth(row_position % SLICE_ROWS)
            .and_then(R::read)
    }

    pub fn record_decryption(&self, key: &BlockKey) {
        let mut state = lock(&self.state);
        let count = state.decryption_count(key);
        *count = count.saturating_add(1);
    }

    /// Copies a block, if it has been decrypted often enough.
    pub async fn offer<R: IndexRow>(&self, key: BlockKey, rows: &Arc<Vec<R>>) {
        // A damaged block has no rows.
        if rows.is_empty() || !lock(&self.state).claim_copy(&key) {
            return;
        }
        let writer = self.writer.clone();
        let rows = rows.clone();
        match run_blocking(&*self.blocking, move || lock(&writer).append(&rows)).await {
            Ok(block) => {
                let mut state = lock(&self.state);
                if !state.is_given_up {
                    state.blocks.insert(key, Arc::new(block));
                }
            }
            Err(error) => self.give_up(&error),
        }
    }

    /// Gives up the temporary file if its disk might not have space for `bytes` more.
    pub async fn release_file_if_needed(&self, bytes: u64) {
        let Some(file) = lock(&self.state).blocks.values().next().map(|block| block.file.clone()) else { return };
        if let Err(error) = run_blocking(&*self.blocking, move || file.require_space(bytes)).await {
            self.give_up(&error);
        }
    }

    fn give_up(&self, error: &io::Error) {
        tracing::debug!(%error, "cannot use a temporary file; index blocks may be decrypted many times");
        *lock(&self.state) = SlicedState { is_given_up: true, ..SlicedState::default() };
        let mut writer = lock(&self.writer);
        writer.is_closed = true;
        writer.file = None;
    }
}

impl SlicedState {
    fn decryption_count(&mut self, &(segment, kind, block_number): &BlockKey) -> &mut u8 {
        let counts = self.decryption_counts.entry((segment, kind)).or_default();
        counts.resize(counts.len().max(block_number + 1), 0);
        &mut counts[block_number]
    }

    /// Whether to copy a block now. Its count then starts again, so that concurrent lookups do not copy it too.
    fn claim_copy(&mut self, key: &BlockKey) -> bool {
        let may_copy = !self.is_given_up && self.blocks.len() < BLOCKS_MAX && !self.blocks.contains_key(key);
        let count = self.decryption_count(key);
        let is_due = may_copy && *count >= DECRYPTIONS_BEFORE_COPY;
        if is_due {
            *count = 0;
        }
        is_due
    }
}

impl SliceWriter {
    /// Encrypts the rows of a block as slices, and appends them to the file. Blocks.
    fn append<R: IndexRow>(&mut self, rows: &[R]) -> io::Result<SlicedBlock> {
        if self.is_closed {
            return Err(io::Error::other("it was given up"));
        }
        let file = match &self.file {
            Some(file) => file.clone(),
            None => {
                let file = SliceFile { file: self.cache.temporary_file()?, key: self.rng.array() };
                self.file.insert(Arc::new(file)).clone()
            }
        };

        let start = self.len;
        let slice_count = rows.len().div_ceil(SLICE_ROWS);
        let mut bytes = Vec::with_capacity(rows.len() * R::LEN + slice_count * TAG_LEN);
        let mut first_prefixes = Vec::with_capacity(slice_count);
        for slice_rows in rows.chunks(SLICE_ROWS) {
            let offset = bytes.len();
            for row in slice_rows {
                row.write(&mut bytes);
            }
            let slice = &mut bytes[offset..];
            first_prefixes.push(u32::from_be_bytes([slice[0], slice[1], slice[2], slice[3]]));
            let tag = CIPHER.seal(&file.key, nonce_at(start + offset as u64), slice);
            bytes.extend_from_slice(&tag);
        }
        // The positions are used up even if the write fails, so that no nonce is repeated.
        self.len += bytes.len() as u64;

        file.require_space(bytes.len() as u64)?;
        file.file.write_at(start, &bytes)?;
        Ok(SlicedBlock { file, start, row_count: rows.len(), first_prefixes })
    }
}

impl SliceFile {
    fn require_space(&self, bytes: u64) -> io::Result<()> {
        if self.file.free_space()? < RESERVED_BYTES.saturating_add(bytes) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

impl SlicedBlock {
    /// Like the spool, it reads on this thread, because a change of threads would cost more than the read.
    fn find_rows<'a>(
        &self,
        wanted: impl ExactSizeIterator<Item = (usize, &'a ChunkId)>,
        on_rows: &mut dyn FnMut(usize, &[ChunkRow]),
    ) -> io::Result<()> {
        let mut all_slices = None;
        if wanted.len() >= LOOKUPS_FOR_ONE_READ {
            let len = self.row_count * ChunkRow::LEN + self.first_prefixes.len() * TAG_LEN;
            self.file.file.read_at(self.start, all_slices.insert(vec![0; len]))?;
        }
        let mut buffer = Vec::new();
        let mut rows = Vec::new();
        for (number, id) in wanted {
            let prefix = id.leading_bits();
            // The rows of the chunk may begin in the last slice whose prefix is smaller.
            let first_slice = self.first_prefixes.partition_point(|first| *first < prefix).saturating_sub(1);
            let slice_count = self.first_prefixes[first_slice..].iter().take_while(|first| **first <= prefix).count();
            rows.clear();
            for slice_number in first_slice..first_slice + slice_count {
                let slice = self.open_slice::<ChunkRow>(slice_number, all_slices.as_deref(), &mut buffer)?;
                for row in slice.chunks(ChunkRow::LEN).filter(|row| row.first_chunk() == Some(&id.0)) {
                    rows.push(ChunkRow::read(row).ok_or(io::ErrorKind::InvalidData)?);
                }
            }
            on_rows(number, &rows);
        }
        Ok(())
    }

    /// Decrypts a slice into `buffer`, and returns its encoded rows. It is read from the file unless `all_slices` has it.
    fn open_slice<'a, R: IndexRow>(
        &self,
        slice_number: usize,
        all_slices: Option<&[u8]>,
        buffer: &'a mut Vec<u8>,
    ) -> io::Result<&'a [u8]> {
        let offset = slice_number * (SLICE_ROWS * R::LEN + TAG_LEN);
        let position = self.start + offset as u64;
        let len = SLICE_ROWS.min(self.row_count - slice_number * SLICE_ROWS) * R::LEN + TAG_LEN;
        buffer.resize(len, 0);
        match all_slices {
            Some(all_slices) => buffer.copy_from_slice(&all_slices[offset..offset + len]),
            None => self.file.file.read_at(position, buffer)?,
        }
        Ok(CIPHER.open(&self.file.key, nonce_at(position), buffer).ok_or(io::ErrorKind::InvalidData)?)
    }
}

fn nonce_at(position: u64) -> [u8; NONCE_LEN] {
    let mut nonce = [0; NONCE_LEN];
    nonce[..8].copy_from_slice(&position.to_le_bytes());
    nonce
}

#[cfg(test)]
mod tests {
    use protocol::ids::{LeaseId, Sha256};
    use testkit::{CountingRng, Inline, TemporaryFiles};

    use super::*;

    #[tokio::test]
    async fn copy_has_every_row_until_a_restore_needs_its_space() {
        let cache = Arc::new(TemporaryFiles { free_bytes: RESERVED_BYTES + (1 << 20) });
        let sliced = SlicedBlocks::new(cache, Arc::new(Inline(1)), Arc::new(CountingRng::default()));
        let key = (ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256([0; 32]) }, 1, 0);
        let row = |number| ChunkRow { id: ChunkId([number; 32]), pack: 0, offset: 0, len: 1 };
        let rows = Arc::new((1..=100).map(row).collect::<Vec<_>>());
        for _ in 0..DECRYPTIONS_BEFORE_COPY {
            assert!(!sliced.contains(&key));
            sliced.record_decryption(&key);
            sliced.offer(key, &rows).await;
        }

        sliced.release_file_if_needed(1 << 10).await;
        let find = |ids: &[ChunkId]| {
            let mut found = Vec::new();
            sliced.find_rows(&key, ids.iter().enumerate(), &mut |_, rows| found.extend_from_slice(rows)).unwrap();
            found
        };
        for (position, row) in rows.iter().enumerate() {
            assert_eq!(sliced.row_at(&key, position), Some(*row));
            assert_eq!(find(&[row.id]), [*row]);
        }
        assert_eq!(find(&(0..=101).map(|number| row(number).id).collect::<Vec<_>>()), *rows);

        sliced.release_file_if_needed(1 << 20).await;
        assert!(!sliced.contains(&key) && lock(&sliced.writer).file.is_none());
    }
}
