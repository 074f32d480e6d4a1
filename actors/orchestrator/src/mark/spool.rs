//! Append-only lists of fixed-size records in a mark's working space, and the encodings of those records.

use std::{marker::PhantomData, ops::Range};

use bytes::{Buf as _, BufMut as _};
use control::prune::ChunkCopy;
use protocol::{
    failure::Failure,
    format::{index::PackRow, pack::PackTail},
    ids::{Hash, LeaseId, Sha256},
    names::ObjectName,
};

use super::scratch::{ScratchBlock, ScratchSpace};

/// A value with an encoding of `LEN` bytes. Any `LEN` bytes decode.
pub trait FixedRecord: Sized {
    const LEN: usize;
    fn encode(&self, bytes: &mut Vec<u8>);
    fn decode(bytes: &[u8]) -> Self;
}

/// A list of records. It must be flushed after the last `push`, and before it is read.
pub struct RecordSpool<T> {
    blocks: Vec<ScratchBlock>,
    buffer: Vec<u8>,
    len: usize,
    records: PhantomData<T>,
}

impl<T> Default for RecordSpool<T> {
    fn default() -> Self {
        Self { blocks: Vec::new(), buffer: Vec::new(), len: 0, records: PhantomData }
    }
}

impl<T: FixedRecord> RecordSpool<T> {
    pub fn count(&self) -> usize {
        self.len
    }

    pub fn block_count(&self) -> usize {
        self.blocks.len()
    }

    pub fn push(&mut self, scratch: &mut ScratchSpace, record: &T) -> Result<(), Failure> {
        if self.buffer.len() + T::LEN > scratch.block_bytes() {
            self.blocks.push(scratch.store(&self.buffer)?);
            self.buffer.clear();
        }
        record.encode(&mut self.buffer);
        self.len += 1;
        Ok(())
    }

    pub fn flush(&mut self, scratch: &mut ScratchSpace) -> Result<(), Failure> {
        if !self.buffer.is_empty() {
            self.blocks.push(scratch.store(&std::mem::take(&mut self.buffer))?);
        }
        Ok(())
    }

    /// Replaces all records, and flushes them.
    pub fn replace(&mut self, scratch: &mut ScratchSpace, records: &[T]) -> Result<(), Failure> {
        for block in std::mem::take(self).blocks {
            scratch.release(block);
        }
        records.iter().try_for_each(|record| self.push(scratch, record))?;
        self.flush(scratch)
    }

    /// The records of one block.
    pub fn read_block(&self, scratch: &ScratchSpace, number: usize) -> Result<Vec<T>, Failure> {
        Ok(scratch.read(&self.blocks[number])?.chunks_exact(T::LEN).map(T::decode).collect())
    }

    /// Visits all records in order.
    pub fn for_each(&self, scratch: &ScratchSpace, mut visit: impl FnMut(T)) -> Result<(), Failure> {
        for block in &self.blocks {
            for bytes in scratch.read(block)?.chunks_exact(T::LEN) {
                visit(T::decode(bytes));
            }
        }
        Ok(())
    }

    /// The records at these positions, as far as they exist. See `ScratchSpace::read_unverified`.
    pub fn get_unverified(&self, scratch: &ScratchSpace, positions: Range<usize>) -> Result<Vec<T>, Failure> {
        let per_block = scratch.block_bytes() / T::LEN;
        let mut position = positions.start;
        let end = positions.end.min(self.len);
        let mut records = Vec::new();
        while position < end {
            let block = &self.blocks[position / per_block];
            let first = position % per_block;
            let count = (per_block - first).min(end - position);
            let bytes = scratch.read_unverified(block, first * T::LEN..(first + count) * T::LEN)?;
            records.extend(bytes.chunks_exact(T::LEN).map(T::decode));
            position += count;
        }
        Ok(records)
    }
}

/// The name and length of a pack in a listing.
pub type PackEntry = (ObjectName, u64);

impl FixedRecord for PackEntry {
    const LEN: usize = 52;

    fn encode(&self, bytes: &mut Vec<u8>) {
        let (name, len) = self;
        bytes.put_u32_le(name.lease.incarnation);
        bytes.put_u64_le(name.lease.index);
        bytes.put_slice(&name.hash.0);
        bytes.put_u64_le(*len);
    }

    fn decode(mut bytes: &[u8]) -> Self {
        let lease = LeaseId { incarnation: bytes.get_u32_le(), index: bytes.get_u64_le() };
        let mut hash = [0; 32];
        bytes.copy_to_slice(&mut hash);
        (ObjectName { lease, hash: Sha256(hash) }, bytes.get_u64_le())
    }
}

impl FixedRecord for PackRow {
    const LEN: usize = PackEntry::LEN + 36;

    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.put_u32_le(self.tail.len);
        bytes.put_slice(&self.tail.hash.0);
        (self.name, u64::from(self.len)).encode(bytes);
    }

    fn decode(mut bytes: &[u8]) -> Self {
        let mut tail = PackTail { len: bytes.get_u32_le(), hash: Hash([0; 32]) };
        bytes.copy_to_slice(&mut tail.hash.0);
        let (name, len) = PackEntry::decode(bytes);
        Self { name, len: len as u32, tail }
    }
}

impl FixedRecord for ChunkCopy {
    const LEN: usize = 24;

    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.put_u64_le(self.id_prefix);
        bytes.put_slice([self.pack, self.offset, self.len, self.need_bits].map(u32::to_le_bytes).as_flattened());
    }

    fn decode(mut bytes: &[u8]) -> Self {
        Self {
            id_prefix: bytes.get_u64_le(),
            pack: bytes.get_u32_le(),
            offset: bytes.get_u32_le(),
            len: bytes.get_u32_le(),
            need_bits: bytes.get_u32_le(),
        }
    }
}
