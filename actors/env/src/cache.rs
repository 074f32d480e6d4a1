//! Local copies of stored bytes: a bounded cache that outlives a run, and temporary files that do not.

use std::{io, sync::Arc};

use bytes::Bytes;

/// A cache that may evict any entry at any time. A returned entry may be corrupt, so callers cache only data that they
/// can authenticate.
#[env::boxed]
pub trait Cache: Send + Sync {
    /// The page of this key, if it is still there.
    async fn get(&self, key: &[u8; 32]) -> Option<Bytes>;
    /// Offers a page to the cache, which may drop it.
    fn insert(&self, key: [u8; 32], page: Bytes);
    /// The tree node with this id. Nodes are far smaller and more numerous than pages, so a cache may keep them apart.
    async fn node(&self, id: &[u8; 32]) -> Option<Bytes> {
        self.get(id).await
    }
    /// Offers a tree node to the cache.
    fn insert_node(&self, id: [u8; 32], node: &[u8]) {
        self.insert(id, Bytes::copy_from_slice(node));
    }
    /// Creates an empty temporary file. Blocks.
    fn temporary_file(&self) -> io::Result<Arc<dyn TemporaryFile>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// A private file that disappears when it is dropped or the process dies. Calls block.
pub trait TemporaryFile: Send + Sync {
    /// Writes all of `bytes` at `offset`.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Fills `buffer` from `offset`.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    /// The bytes that are available on its file system.
    fn free_space(&self) -> io::Result<u64>;
}
