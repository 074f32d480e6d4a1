//! A copy-on-write overlay that keeps all writes to a file in memory.
//!
//! Invariant: the file itself is only read.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use redb::StorageBackend;

/// The unit of copy-on-write.
const BLOCK_BYTES: u64 = 4096;

/// A file, and what was written over it.
#[derive(Debug)]
pub struct CopyOnWriteOverlay {
    file: Arc<dyn StorageBackend>,
    written: Mutex<OverlayWrites>,
}

#[derive(Debug)]
struct OverlayWrites {
    len: u64,
    /// The length of the underlying file that has not been truncated away.
    file_len: u64,
    blocks: BTreeMap<u64, Box<[u8; BLOCK_BYTES as usize]>>,
}

impl CopyOnWriteOverlay {
    pub fn new(file: Arc<dyn StorageBackend>) -> io::Result<Self> {
        let len = file.len()?;
        Ok(Self { file, written: Mutex::new(OverlayWrites { len, file_len: len, blocks: BTreeMap::new() }) })
    }

    fn written(&self) -> MutexGuard<'_, OverlayWrites> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A block as it is in the file: zeros beyond its end.
    fn read_file_block(&self, number: u64, file_len: u64) -> io::Result<Box<[u8; BLOCK_BYTES as usize]>> {
        let mut block = Box::new([0; BLOCK_BYTES as usize]);
        let start = number * BLOCK_BYTES;
        let bytes_in_file = file_len.saturating_sub(start).min(BLOCK_BYTES) as usize;
        if bytes_in_file > 0 {
            self.file.read(start, &mut block[..bytes_in_file])?;
        }
        Ok(block)
    }
}

/// Splits a byte range into (block number, offset in the block, length).
fn split_into_blocks(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, usize)> {
    let mut at = offset;
    let end = offset.saturating_add(len as u64);
    std::iter::from_fn(move || {
        let number = at / BLOCK_BYTES;
        let from = at % BLOCK_BYTES;
        let count = end.saturating_sub(at).min(BLOCK_BYTES - from);
        at += count;
        (count > 0).then_some((number, from as usize, count as usize))
    })
}

impl StorageBackend for CopyOnWriteOverlay {
    fn len(&self) -> io::Result<u64> {
        Ok(self.written().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let written = self.written();
        if offset.saturating_add(out.len() as u64) > written.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if written.blocks.is_empty() && written.len <= written.file_len {
            return self.file.read(offset, out);
        }
        let mut rest = out;
        for (number, from, count) in split_into_blocks(offset, rest.len()) {
            let (in_block, after_block) = rest.split_at_mut(count);
            match written.blocks.get(&number) {
                Some(block) => in_block.copy_from_slice(&block[from..from + count]),
                None => in_block.copy_from_slice(&self.read_file_block(number, written.file_len)?[from..from + count]),
            }
            rest = after_block;
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut written = self.written();
        if len < written.len {
            // Truncated bytes must read as zeros if the file grows again.
            let last = len / BLOCK_BYTES;
            let keep = (len % BLOCK_BYTES) as usize;
            written.blocks.split_off(&(last + u64::from(keep > 0)));
            if let Some(block) = written.blocks.get_mut(&last) {
                block[keep..].fill(0);
            }
            written.file_len = written.file_len.min(len);
        }
        written.len = len;
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut written = self.written();
        let mut rest = data;
        for (number, from, count) in split_into_blocks(offset, data.len()) {
            let (in_block, after_block) = rest.split_at(count);
            if !written.blocks.contains_key(&number) {
                let block = self.read_file_block(number, written.file_len)?;
                written.blocks.insert(number, block);
            }
            if let Some(block) = written.blocks.get_mut(&number) {
                block[from..from + count].copy_from_slice(in_block);
            }
            rest = after_block;
        }
        written.len = written.len.max(offset.saturating_add(data.len() as u64));
        Ok(())
    }
}
