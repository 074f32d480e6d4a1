//! The in-memory cache of index segments: decrypted headers, bounded by size, and decrypted blocks, bounded by number.

use std::{any::Any, collections::BTreeMap, sync::Arc};

use probe::Limit;
use protocol::{
    format::index::{IndexObject, IndexRow},
    limits,
    names::ObjectName,
};
use tokio::sync::OnceCell;

/// A segment with its decrypted header.
pub(super) struct LoadedSegment {
    pub name: ObjectName,
    pub header: IndexObject,
}

/// A lazily loaded header. The first caller reads it while the others wait.
pub(super) type HeaderCell = Arc<OnceCell<Arc<LoadedSegment>>>;

/// An LRU cache of headers.
#[derive(Default)]
pub(super) struct HeaderCache {
    use_counter: u64,
    by_name: BTreeMap<ObjectName, (u64, HeaderCell)>,
}

impl HeaderCache {
    /// Returns a header's cell, and marks it as recently used.
    pub fn cell(&mut self, name: &ObjectName) -> HeaderCell {
        self.use_counter += 1;
        let (last_use, cell) = self.by_name.entry(*name).or_default();
        *last_use = self.use_counter;
        cell.clone()
    }

    /// Evicts the least recently used headers until the rest fit in `bytes_max`.
    pub fn evict_down_to(&mut self, bytes_max: u64) {
        let header_len = |cell: &HeaderCell| cell.get().map_or(0, |loaded| loaded.header.head_end());
        let mut total_bytes: u64 = self.by_name.values().map(|(_, cell)| header_len(cell)).sum();
        while total_bytes > bytes_max {
            // A header that is still being read counts for no bytes, so evicting it would free nothing.
            let loaded_headers = self.by_name.iter().filter(|(_, (_, cell))| cell.initialized());
            let Some(oldest) = loaded_headers.min_by_key(|(_, (last_use, _))| *last_use).map(|(name, _)| *name) else {
                return;
            };
            if let Some((_, cell)) = self.by_name.remove(&oldest) {
                total_bytes -= header_len(&cell);
            }
        }
    }
}

/// A segment, the kind of a table in it, and the number of a block there.
pub(super) type BlockKey = (ObjectName, u32, usize);

/// An LRU cache of blocks.
#[derive(Default)]
pub(super) struct BlockCache {
    use_counter: u64,
    /// Each block's last use and its rows, whose type depends on the kind of table.
    by_key: BTreeMap<BlockKey, (u64, Arc<dyn Any + Send + Sync>)>,
}

impl BlockCache {
    pub fn get<R: IndexRow>(&mut self, key: &BlockKey) -> Option<Arc<Vec<R>>> {
        self.use_counter += 1;
        let (last_use, rows) = self.by_key.get_mut(key)?;
        *last_use = self.use_counter;
        rows.clone().downcast().ok()
    }

    pub fn insert<R: IndexRow>(&mut self, key: BlockKey, rows: Arc<Vec<R>>) {
        self.use_counter += 1;
        if self.by_key.len() >= probe::limit(Limit::OpenIndexBlocks, limits::INDEX_BLOCKS_OPEN_MAX) {
            let oldest = self.by_key.iter().min_by_key(|(_, (last_use, _))| *last_use).map(|(key, _)| *key);
            if let Some(oldest) = oldest {
                self.by_key.remove(&oldest);
            }
        }
        self.by_key.insert(key, (self.use_counter, rows));
    }
}

#[cfg(test)]
mod tests {
    use protocol::{
        crypto::sign::Signer,
        format::{
            index::{self, IndexScope},
            keys::IndexKeys,
        },
        ids::{DomainId, LeaseId, RepositoryId, Sha256},
    };

    use super::*;

    /// A head without rows, under a name of its own.
    fn opened(number: u64) -> Arc<LoadedSegment> {
        let key = IndexKeys::new([1; 32]);
        let signer = Signer::from_seed(&[2; 32]);
        let scope = IndexScope { repository: RepositoryId([3; 16]), domain: DomainId([4; 16]), edition: 0 };
        let bytes = index::encode_segment(scope, &[], &[], &key, &signer);
        let segment = IndexObject::open(&bytes, &key).expect("as it was written");
        Arc::new(LoadedSegment {
            name: ObjectName { lease: LeaseId { incarnation: 0, index: number }, hash: Sha256([0; 32]) },
            header: segment,
        })
    }

    #[test]
    fn header_cache_evicts_least_recently_used() {
        let mut heads = HeaderCache::default();
        let all: Vec<Arc<LoadedSegment>> = (0..4).map(opened).collect();
        for head in &all {
            heads.cell(&head.name).set(head.clone()).ok().expect("it was empty");
        }
        heads.cell(&all[0].name);
        let len = all[0].header.head_end();
        let kept =
            |heads: &HeaderCache| all.iter().map(|head| heads.by_name.contains_key(&head.name)).collect::<Vec<_>>();
        heads.evict_down_to(4 * len);
        assert_eq!(kept(&heads), [true; 4], "what fits stays");
        heads.evict_down_to(3 * len - 1);
        assert_eq!(kept(&heads), [true, false, false, true]);
    }
}
