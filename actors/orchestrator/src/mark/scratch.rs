//! A mark's working space: blocks of bytes, in memory up to a budget and in a temporary file beyond it.
//!
//! Invariant: a whole block that comes back from the disk is checked against a hash that never left the memory. A bad
//! disk therefore stops a mark, and cannot make a chunk look unneeded.

use std::{borrow::Cow, io, ops::Range};

use env::{Disk, Env};
use protocol::failure::Failure;
use redb::StorageBackend;

/// The memory for blocks that the disk does not take, because a prune must also work on a full disk. It is enough for
/// about 30 million chunks.
const FALLBACK_BYTES_MAX: usize = 1280 << 20;
/// Marks that may use the disk at the same time: a prune, an integrity check and the sweeps of copies.
const FILES_MAX: usize = 16;
/// The disk space that is left to the Raft log.
const RESERVE_BYTES: u64 = 1 << 30;
/// The blocks that fit into the memory budget, and the size that holds any one record.
const BLOCKS_IN_MEMORY: usize = 1024;
const BLOCK_BYTES_MIN: usize = 96;

/// Whether the data directory has space to spare for a mark's files.
pub fn has_spare_space(disk: &dyn Disk) -> bool {
    disk.space().map_or(true, |space| space.free > RESERVE_BYTES)
}

/// At most `ScratchSpace::block_bytes` bytes.
pub enum ScratchBlock {
    Memory(Box<[u8]>),
    Disk { offset: u64, len: usize, hash: blake3::Hash },
}

/// The owner of all blocks of one mark.
pub struct ScratchSpace {
    env: Env,
    budget_bytes: usize,
    memory_bytes: usize,
    pub(super) file: Option<Box<dyn StorageBackend>>,
    file_len: u64,
    /// The offsets of released blocks.
    free_offsets: Vec<u64>,
}

impl ScratchSpace {
    pub fn new(env: &Env, budget_bytes: usize) -> Self {
        Self { env: env.clone(), budget_bytes, memory_bytes: 0, file: None, file_len: 0, free_offsets: Vec::new() }
    }

    pub fn block_bytes(&self) -> usize {
        BLOCK_BYTES_MIN.max(self.budget_bytes / BLOCKS_IN_MEMORY)
    }

    /// Stores a block in memory, or on disk once the budget is used up. If the disk fails, memory is used up to
    /// `FALLBACK_BYTES_MAX`.
    pub fn store(&mut self, bytes: &[u8]) -> Result<ScratchBlock, Failure> {
        if self.memory_bytes + bytes.len() > self.budget_bytes {
            match self.write_to_file(bytes) {
                Ok(offset) => return Ok(ScratchBlock::Disk { offset, len: bytes.len(), hash: blake3::hash(bytes) }),
                Err(_) if self.memory_bytes < FALLBACK_BYTES_MAX => {}
                Err(error) => {
                    return Err(Failure::invalid(format!(
                        "this domain is too large to be examined in memory, and a temporary file in {} cannot be \
                         written: {error}. Leave 1 GiB free there, and 50 bytes more for each stored chunk",
                        self.env.disk.location()
                    )));
                }
            }
        }
        self.memory_bytes += bytes.len();
        Ok(ScratchBlock::Memory(bytes.into()))
    }

    /// Writes a block into a released slot of the temporary file, or at its end, and returns the offset.
    fn write_to_file(&mut self, bytes: &[u8]) -> io::Result<u64> {
        if self.free_offsets.is_empty() && !has_spare_space(&*self.env.disk) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = self.file.take().map_or_else(|| open_file(&*self.env.disk), Ok)?;
        let offset = self.free_offsets.pop().unwrap_or(self.file_len);
        self.file.insert(file).write(offset, bytes)?;
        self.file_len = self.file_len.max(offset + self.block_bytes() as u64);
        Ok(offset)
    }

    /// Reads and verifies a block.
    pub fn read<'a>(&self, block: &'a ScratchBlock) -> Result<Cow<'a, [u8]>, Failure> {
        match block {
            ScratchBlock::Memory(bytes) => Ok(Cow::Borrowed(&bytes[..])),
            ScratchBlock::Disk { len, hash, .. } => {
                let bytes = self.read_unverified(block, 0..*len)?;
                if blake3::hash(&bytes) == *hash { Ok(bytes) } else { Err(self.unreadable("its content has changed")) }
            }
        }
    }

    /// Reads a part of a block. The caller must check the result against the storage before it relies on it.
    pub fn read_unverified<'a>(&self, block: &'a ScratchBlock, range: Range<usize>) -> Result<Cow<'a, [u8]>, Failure> {
        match block {
            ScratchBlock::Memory(bytes) => Ok(Cow::Borrowed(&bytes[range])),
            ScratchBlock::Disk { offset, .. } => {
                let file = self.file.as_ref().ok_or_else(|| self.unreadable("it is not open"))?;
                let mut bytes = vec![0; range.len()];
                file.read(offset + range.start as u64, &mut bytes).map_err(|error| self.unreadable(error))?;
                Ok(Cow::Owned(bytes))
            }
        }
    }

    /// Makes a block's space available again.
    pub fn release(&mut self, block: ScratchBlock) {
        match block {
            ScratchBlock::Memory(bytes) => self.memory_bytes -= bytes.len(),
            ScratchBlock::Disk { offset, .. } => self.free_offsets.push(offset),
        }
    }

    fn unreadable(&self, reason: impl std::fmt::Display) -> Failure {
        let location = self.env.disk.location();
        Failure::retry(format!("a temporary file in {location} cannot be read: {reason}. Check that disk"))
    }
}

/// Opens the first file that no other mark has open, and discards what a crash has left in it.
fn open_file(disk: &dyn Disk) -> io::Result<Box<dyn StorageBackend>> {
    probe::sometimes("a mark uses a temporary file");
    for number in 0..FILES_MAX {
        match disk.file(&format!("mark-scratch-{number}")) {
            Ok(file) => return file.set_len(0).map(|()| file),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Err(io::ErrorKind::WouldBlock.into())
}

impl Drop for ScratchSpace {
    fn drop(&mut self) {
        // Truncating gigabytes takes seconds. If it fails, the file's next user does it.
        if let Some(file) = self.file.take() {
            self.env.blocking.start(Box::new(move || drop(file.set_len(0))));
        }
    }
}
