//! A database file that tracks unsynced writes, so that a power loss can drop or tear them.

use std::{io, ops::Range, sync::Mutex};

use crate::kernel::{lock, rng::Stream};

/// The size of an atomic disk write.
pub const SECTOR_BYTES: usize = 512;
/// Bounds memory use, because the whole file is held in memory.
const DATABASE_BYTES_MAX: u64 = 256 << 20;

/// One database file.
#[derive(Debug, Default, Clone)]
pub struct Database {
    /// The content that reads return, including unsynced changes.
    pub seen: Vec<u8>,
    /// The content as of the last sync.
    pub durable: Vec<u8>,
    /// The changes that turn `durable` into `seen`, in order.
    unsynced: Vec<Change>,
}

/// One change of a file.
#[derive(Debug, Clone)]
pub enum Change {
    /// Sets the file's length.
    Length(usize),
    /// Writes a range of bytes.
    Write {
        /// The position in the file.
        offset: usize,
        /// The data.
        bytes: Vec<u8>,
    },
}

impl Change {
    fn apply(&self, file: &mut Vec<u8>) {
        match self {
            Self::Length(length) => protocol::kernels::resize_zeroed(file, *length),
            Self::Write { offset, bytes } => {
                let end = offset + bytes.len();
                if file.len() < end {
                    protocol::kernels::resize_zeroed(file, end);
                }
                file[*offset..end].copy_from_slice(bytes);
            }
        }
    }

    /// Simulates a torn write by applying a random subset of its sectors.
    fn tear(&self, file: &mut Vec<u8>, stream: &mut Stream) {
        let Self::Write { offset, bytes } = self else { return self.apply(file) };
        for (sector, bytes) in bytes.chunks(SECTOR_BYTES).enumerate() {
            if stream.chance(500_000) {
                Self::Write { offset: offset + sector * SECTOR_BYTES, bytes: bytes.to_vec() }.apply(file);
            }
        }
    }
}

impl Database {
    /// A file with this content, all of it durable.
    pub fn of(content: Vec<u8>) -> Self {
        Self { seen: content.clone(), durable: content, unsynced: Vec::new() }
    }

    /// Makes all unsynced changes durable, and returns their number.
    pub fn sync(&mut self) -> usize {
        let changes = self.unsynced.len();
        for change in self.unsynced.drain(..) {
            change.apply(&mut self.durable);
        }
        changes
    }

    /// Makes a change, which is not durable yet.
    pub fn change(&mut self, change: Change) {
        change.apply(&mut self.seen);
        self.unsynced.push(change);
    }

    /// Simulates a power loss: keeps none, a prefix or a random subset of the unsynced changes, some of them torn.
    pub fn lose_power(&mut self, stream: &mut Stream) {
        let changes = std::mem::take(&mut self.unsynced);
        match stream.below(3) {
            0 => {}
            1 => {
                let kept = stream.below(changes.len() as u64 + 1) as usize;
                for change in changes[..kept].iter() {
                    change.apply(&mut self.durable);
                }
                if let Some(torn) = changes.get(kept) {
                    torn.tear(&mut self.durable, stream);
                }
            }
            _ => {
                for change in &changes {
                    match stream.below(3) {
                        0 => {}
                        1 => change.apply(&mut self.durable),
                        _ => change.tear(&mut self.durable, stream),
                    }
                }
            }
        }
        self.seen.clone_from(&self.durable);
    }
}

/// Converts an offset and length to a range. Fails with `StorageFull` beyond `DATABASE_BYTES_MAX`.
pub fn byte_range(offset: u64, length: usize) -> io::Result<Range<usize>> {
    let end = offset.checked_add(length as u64).filter(|end| *end <= DATABASE_BYTES_MAX);
    let end = end.ok_or(io::ErrorKind::StorageFull)?;
    Ok(offset as usize..end as usize)
}

/// Fills `out` from `offset`, or fails if the file is too short.
pub fn read_at(file: &[u8], offset: u64, out: &mut [u8]) -> io::Result<()> {
    let byte_range = byte_range(offset, out.len())?;
    out.copy_from_slice(file.get(byte_range).ok_or(io::ErrorKind::UnexpectedEof)?);
    Ok(())
}

/// A private in-memory copy of a database.
#[derive(Debug)]
pub struct Copy(pub Mutex<Vec<u8>>);

impl redb::StorageBackend for Copy {
    fn len(&self) -> Result<u64, io::Error> {
        Ok(lock(&self.0).len() as u64)
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), io::Error> {
        read_at(&lock(&self.0), offset, out)
    }
    fn set_len(&self, len: u64) -> Result<(), io::Error> {
        Change::Length(byte_range(len, 0)?.start).apply(&mut lock(&self.0));
        Ok(())
    }
    fn sync_data(&self) -> Result<(), io::Error> {
        Ok(())
    }
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), io::Error> {
        let offset = byte_range(offset, data.len())?.start;
        Change::Write { offset, bytes: data.to_vec() }.apply(&mut lock(&self.0));
        Ok(())
    }
}
