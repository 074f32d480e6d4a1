//! Objects awaiting upload: packs that are still being filled, and finished objects.
//!
//! Invariant: a pack's bytes are covered by memory credit from before their encryption until their upload.

use std::sync::Arc;

use bytes::Bytes;
use protocol::format::{
    keys::IndexKeys,
    pack::{PackTail, PackWriter, PackedChunk},
};
use tokio::sync::OwnedSemaphorePermit;

use crate::buffers::{BufferPool, PooledBuffer};

/// Enough for a pack's tail, apart from its rows.
const TAIL_BYTES: usize = 256;
/// The most by which the last chunk takes a data pack beyond its target size.
const OVERSHOOT_BYTES: usize = 1 << 20;
/// The space for the table of a data pack. The buffer of a pack of tiny chunks has to grow.
const TABLE_BYTES: usize = 1 << 20;

/// An object ready to be written.
pub struct FinishedObject {
    pub kind: FinishedObjectKind,
    pub bytes: Bytes,
    /// The memory it takes, given back when it is written.
    pub credit: Option<OwnedSemaphorePermit>,
}

pub enum FinishedObjectKind {
    /// A pack; its rows go into the index once it is written.
    Pack {
        /// Its chunks.
        rows: Vec<PackedChunk>,
        /// Its table and trailer.
        tail: PackTail,
        /// Whether its chunks are nodes and blocks of trees, not contents of files.
        is_tree_pack: bool,
    },
    /// An index segment.
    Segment,
}

impl FinishedObject {
    /// Whether it is a pack of several chunks.
    pub fn can_split(&self) -> bool {
        matches!(&self.kind, FinishedObjectKind::Pack { rows, .. } if rows.len() > 1)
    }

    /// Moves the chunks beyond the first `front_len` bytes into a new pack. Each of the two gets at least one chunk.
    /// Returns `None`, and changes nothing, for an index segment or a pack of one chunk.
    pub fn split_off(&mut self, front_len: usize, index_keys: &IndexKeys) -> Option<Self> {
        let FinishedObjectKind::Pack { rows, is_tree_pack, .. } = &self.kind else { return None };
        let end_offset = |row: &PackedChunk| row.offset as usize + row.len as usize;
        let fitting_rows = rows.iter().take_while(|row| end_offset(row) <= front_len).count();
        let (front, back) = rows.split_at(fitting_rows.max(1).min(rows.len().saturating_sub(1)));
        if front.is_empty() {
            return None;
        }
        let pack_of = |rows: &[PackedChunk]| {
            let mut writer = PackWriter::new(
                rows.iter().map(|row| row.len as usize + size_of::<PackedChunk>()).sum::<usize>() + TAIL_BYTES,
            );
            for row in rows {
                writer.push(row.id, &self.bytes[row.offset as usize..end_offset(row)]);
            }
            Self::from_pack_writer(writer, index_keys, *is_tree_pack, Bytes::from)
        };
        let mut front = pack_of(front);
        let mut back = pack_of(back);
        // Divide the memory permits, so that each pack releases its own share once it is uploaded.
        back.credit = self.credit.take();
        front.credit =
            back.credit.as_mut().and_then(|credit| credit.split(front.bytes.len().min(credit.num_permits())));
        *self = front;
        Some(back)
    }

    /// Finishes a pack that has no memory credit yet.
    fn from_pack_writer(
        writer: PackWriter,
        index_keys: &IndexKeys,
        is_tree_pack: bool,
        share: impl FnOnce(Vec<u8>) -> Bytes,
    ) -> Self {
        let finished = writer.finish(index_keys);
        let kind = FinishedObjectKind::Pack { rows: finished.rows, tail: finished.tail, is_tree_pack };
        Self { kind, bytes: share(finished.bytes), credit: None }
    }
}

/// A pack that chunks are added to.
pub struct OpenPack {
    pub writer: PackWriter,
    credit: Option<OwnedSemaphorePermit>,
    target_bytes: usize,
    /// The buffer whose memory the writer has borrowed. Packs of trees grow as they are filled, and have none.
    buffer: PooledBuffer,
}

impl OpenPack {
    /// Creates an empty pack, to be closed at `target_bytes` bytes.
    pub fn new(target_bytes: usize) -> Self {
        Self { writer: PackWriter::new(0), credit: None, target_bytes, buffer: PooledBuffer::default() }
    }

    pub fn add_credit(&mut self, credit: OwnedSemaphorePermit) {
        match &mut self.credit {
            Some(own_credit) => own_credit.merge(credit),
            None => self.credit = Some(credit),
        }
    }

    /// Releases memory credit beyond the pack's size. A pack that never fills would otherwise hoard the whole budget.
    pub fn release_excess_credit(&mut self) {
        if let Some(own_credit) = &mut self.credit {
            let excess = own_credit.num_permits().saturating_sub(self.writer.len());
            drop(own_credit.split(excess));
        }
    }

    /// Splits off the credit for the finished pack, and keeps the rest for the next.
    fn split_off_pack_credit(&mut self) -> Option<OwnedSemaphorePermit> {
        let own_credit = self.credit.as_mut()?;
        own_credit.split(self.writer.len().min(own_credit.num_permits()))
    }

    /// Takes a buffer for a whole data pack, if the pack is still empty.
    pub fn take_buffer_if_empty(&mut self, buffers: &Arc<BufferPool>) {
        if self.writer.is_empty() {
            self.buffer = buffers.take(self.target_bytes + OVERSHOOT_BYTES + TABLE_BYTES);
            self.writer = PackWriter::reusing(std::mem::take(&mut self.buffer));
        }
    }

    /// Whether a chunk of this length fits into the buffer of a data pack.
    pub fn has_space_for(&self, chunk_len: usize) -> bool {
        self.writer.len() + chunk_len <= self.target_bytes + OVERSHOOT_BYTES
    }

    /// Whether it has reached its target size.
    pub fn is_full(&self) -> bool {
        self.writer.len() >= self.target_bytes
    }

    /// Encrypts its table of contents with the index key, and starts the next pack.
    pub fn close(&mut self, index_keys: &IndexKeys, is_tree_pack: bool) -> FinishedObject {
        let credit = self.split_off_pack_credit();
        let writer = std::mem::replace(&mut self.writer, PackWriter::new(0));
        let mut buffer = std::mem::take(&mut self.buffer);
        let share = |bytes: Vec<u8>| {
            *buffer = bytes;
            buffer.into_bytes()
        };
        FinishedObject { credit, ..FinishedObject::from_pack_writer(writer, index_keys, is_tree_pack, share) }
    }
}
