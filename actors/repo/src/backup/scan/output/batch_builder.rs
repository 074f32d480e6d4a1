//! Fills one batch after the other with file data, the ranges of its chunks, and the items of the walk.

use std::{io, ops::Range, sync::Arc};

use env::files::SourceFile;
use probe::Limit;
use protocol::{
    codec::blob::Blob,
    format::{
        chunk::ChunkRef,
        content::{Content, Piece},
    },
    kernels::resize_zeroed,
    limits,
};

use crate::{
    backup::pipeline::batch::{FileAudience, PlaintextBatch, PlaintextChunk, SplitRule, WalkItem},
    buffers::{BufferPool, PooledBuffer},
    chunker::ChunkCutter,
    keys::RepoKeys,
    problems::FileProblems,
};

/// The estimated memory of an item, excluding its variable-length data.
const ITEM_BYTES: usize = 256;

/// The batch that the walk is filling.
pub struct BatchBuilder {
    keys: Arc<RepoKeys>,
    cutter: ChunkCutter,
    buffers: Arc<BufferPool>,
    batch: PlaintextBatch,
    /// The length of the file data at the start of the batch's buffer.
    data_len: usize,
}

/// A position in a batch, to which it can be rolled back.
#[derive(Clone, Copy, Default)]
pub struct BatchPosition {
    batch_number: u64,
    data_len: usize,
    chunk_count: usize,
    item_count: usize,
    items_len: usize,
}

impl BatchBuilder {
    pub fn new(keys: Arc<RepoKeys>, cutter: ChunkCutter, buffers: Arc<BufferPool>) -> Self {
        Self { keys, cutter, buffers, batch: empty_batch(0), data_len: 0 }
    }

    pub fn cutter(&self) -> &ChunkCutter {
        &self.cutter
    }

    /// The sequence number of the batch.
    pub fn number(&self) -> u64 {
        self.batch.number
    }

    /// The length of a batch's buffer. The longest chunk fits into an empty one, and a file that is stored in its
    /// directory entry fits into any batch that is not yet full.
    pub fn buffer_len(&self) -> usize {
        probe::limit(Limit::BatchBytes, limits::BATCH_BYTES).max(self.cutter.max_len()) + limits::INLINE_BYTES_MAX
    }

    pub fn is_full(&self) -> bool {
        self.data_len >= probe::limit(Limit::BatchBytes, limits::BATCH_BYTES)
            || self.batch.items.len() >= probe::limit(Limit::BatchItems, limits::BATCH_ITEMS_MAX)
    }

    /// The file data that has been read into the batch.
    pub fn data(&self) -> &[u8] {
        &self.batch.data[..self.data_len]
    }

    pub fn free_bytes(&self) -> usize {
        self.batch.data.len() - self.data_len
    }

    /// Gives the batch its buffer, unless it has one. A batch of unchanged files needs none.
    pub fn ensure_buffer(&mut self) {
        if !self.batch.data.is_empty() {
            return;
        }
        let buffer_len = self.buffer_len();
        self.batch.data = self.buffers.take(buffer_len);
        // Only a new buffer is shorter.
        resize_zeroed(&mut self.batch.data, buffer_len);
        self.data_len = 0;
    }

    /// Appends at most `len_max` bytes of a file with one read, and returns them.
    pub fn read_from(&mut self, file: &mut dyn SourceFile, len_max: usize) -> io::Result<&[u8]> {
        let start = self.data_len;
        self.data_len += file.read(&mut self.batch.data[start..start + len_max])?;
        Ok(&self.batch.data[start..self.data_len])
    }

    /// Adds an item. `variable_len` estimates the memory of its variable-length data.
    pub fn add_item(&mut self, item: WalkItem, variable_len: usize) {
        self.batch.items.push(item);
        self.batch.items_bytes += ITEM_BYTES + variable_len;
    }

    /// Adds an item that counts with the fixed estimate only.
    pub fn add_small_item(&mut self, item: WalkItem) {
        self.add_item(item, 0);
    }

    /// Makes a range of the data the next chunk of a file. The file's length and audience decide which secret
    /// encrypts it.
    pub fn add_chunk(
        &mut self,
        range: Range<usize>,
        file_offset: u64,
        file_len: u64,
        audience: FileAudience,
        split_rule: SplitRule,
    ) {
        let is_private = self.keys.encrypts_privately(file_len, audience == FileAudience::Everyone);
        let may_have_been_shared =
            is_private && audience == FileAudience::RestrictedAndOld && !self.keys.encrypts_privately(file_len, true);
        self.batch.chunks.push(PlaintextChunk { range, file_offset, is_private, may_have_been_shared, split_rule });
        self.add_small_item(WalkItem::Chunk);
    }

    /// Appends a block of a guest's disk as one chunk. It must fit into the buffer.
    pub fn add_block(&mut self, bytes: &[u8], disk_offset: u64) {
        let range = self.data_len..self.data_len + bytes.len();
        self.batch.data[range.clone()].copy_from_slice(bytes);
        self.data_len = range.end;
        // It gets the secret that a small chunk of a large file would get.
        self.add_chunk(range, disk_offset, bytes.len() as u64, FileAudience::Everyone, SplitRule::Never);
    }

    /// Whether a stored chunk has this plaintext. `None` if this machine lacks the chunk's secret.
    pub fn has_plaintext(&self, chunk: &ChunkRef, bytes: &[u8]) -> Option<bool> {
        Some(self.keys.chunk_key(chunk.under).ok()?.message_key(bytes) == chunk.key)
    }

    pub fn position(&self) -> BatchPosition {
        BatchPosition {
            batch_number: self.batch.number,
            data_len: self.data_len,
            chunk_count: self.batch.chunks.len(),
            item_count: self.batch.items.len(),
            items_len: self.batch.items_bytes,
        }
    }

    /// Discards what was read of a file. Its bytes from `uncut_offset` on are in no chunk yet.
    pub fn discard_file(&mut self, file_start: BatchPosition, uncut_offset: usize) {
        if file_start.batch_number == self.batch.number {
            self.data_len = file_start.data_len;
            self.batch.chunks.truncate(file_start.chunk_count);
            self.batch.items.truncate(file_start.item_count);
            self.batch.items_bytes = file_start.items_len;
        } else {
            // Part of the file was already sent in an earlier batch, so the assembly must drop that.
            self.data_len = uncut_offset;
            self.add_small_item(WalkItem::DiscardFile);
        }
    }

    /// Takes a file's content out of the buffer if it is short enough to be stored in its directory entry. Returns
    /// `None` if it is empty or too long, or if part of it has already become a chunk or a hole.
    pub fn take_inline_content(&mut self, file_start: BatchPosition, uncut_offset: usize) -> Option<Content> {
        let is_whole_file_uncut =
            file_start.batch_number == self.batch.number && file_start.item_count == self.batch.items.len();
        let bytes = self.data().get(uncut_offset..)?;
        if !is_whole_file_uncut || bytes.is_empty() || bytes.len() > limits::INLINE_BYTES_MAX {
            return None;
        }
        let content = vec![Piece::Bytes(Blob(bytes.to_vec()))];
        self.data_len = uncut_offset;
        Some(content)
    }

    /// Returns the batch, and starts the next one with the last `carried_len` bytes of its data.
    pub fn finish_batch(&mut self, carried_len: usize) -> PlaintextBatch {
        let next_batch = empty_batch(self.batch.number + 1);
        let finished_batch = std::mem::replace(&mut self.batch, next_batch);
        let carried_range = self.data_len - carried_len..self.data_len;
        if carried_len > 0 {
            self.ensure_buffer();
            self.batch.data[..carried_len].copy_from_slice(&finished_batch.data[carried_range]);
        }
        self.data_len = carried_len;
        finished_batch
    }
}

fn empty_batch(number: u64) -> PlaintextBatch {
    PlaintextBatch {
        number,
        is_last: false,
        data: PooledBuffer::default(),
        chunks: Vec::new(),
        items: Vec::new(),
        items_bytes: 0,
        problems: FileProblems::default(),
        withdrawn_problems: Vec::new(),
    }
}
