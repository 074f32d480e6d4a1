//! A bounded cache for pages of index segments, in memory and on disk.

use async_trait::async_trait;
use bytes::Bytes;

/// A page cache that may evict any entry at any time. A returned page may be corrupt, so callers cache only data that
/// they can authenticate.
#[async_trait]
pub trait Cache: Send + Sync {
    /// The page of this key, if it is still there.
    async fn get(&self, key: &[u8; 32]) -> Option<Bytes>;
    /// Offers a page to the cache, which may drop it.
    fn insert(&self, key: [u8; 32], page: Bytes);
}
