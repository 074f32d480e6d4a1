//! Temporary files in memory.

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use env::{Cache, cache::TemporaryFile};

/// A cache that keeps nothing, and has temporary files.
pub struct TemporaryFiles {
    /// The free space that a new file reports.
    pub free_bytes: u64,
}

#[env::boxed]
impl Cache for TemporaryFiles {
    async fn get(&self, _: &[u8; 32]) -> Option<Bytes> {
        None
    }
    fn insert(&self, _: [u8; 32], _: Bytes) {}
    fn temporary_file(&self) -> io::Result<Arc<dyn TemporaryFile>> {
        Ok(Arc::new(MemoryFile { content: Mutex::default(), capacity: self.free_bytes }))
    }
}

struct MemoryFile {
    content: Mutex<Vec<u8>>,
    capacity: u64,
}

impl MemoryFile {
    fn content(&self) -> MutexGuard<'_, Vec<u8>> {
        self.content.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TemporaryFile for MemoryFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut content = self.content();
        assert_eq!(offset, content.len() as u64, "these files can only be appended to");
        content.extend_from_slice(bytes);
        Ok(())
    }
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        buffer.copy_from_slice(&self.content()[offset as usize..][..buffer.len()]);
        Ok(())
    }
    fn free_space(&self) -> io::Result<u64> {
        Ok(self.capacity.saturating_sub(self.content().len() as u64))
    }
}
