//! Measures a storage that archives its packs on purpose. The index stands in for the tables that cannot be read.
//!
//! Invariant: the result serves only for figures. Such a storage is neither pruned nor checked for missing data.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use env::store::StoreError;
use protocol::{
    failure::Failure,
    format::{index::PackRow, pack::PackedChunk},
    ids::RepositoryId,
    limits,
    names::ObjectName,
    record::StorageFlag,
};
use repo::packs::PackTable;

use crate::{
    context::Context,
    index::store::{DomainStore, IndexLocation, ObjectRead, WholeSegment, with_retries},
    mark::{ChunkMark, PackSource},
};

/// The reason why such a storage is not pruned.
pub const CANNOT_PRUNE: &str = "this storage was added with --allow-archive, and archived packs cannot be pruned";

/// Whether an admin has said that this storage archives packs on purpose.
pub fn is_archive(context: &Context, repository: &RepositoryId) -> bool {
    context.records.set().read().storage(repository).is_some_and(|storage| storage.has_flag(StorageFlag::Archive))
}

/// The packs of a domain, among which an archived one is unreadable instead of an error.
pub struct ArchivedPacks<'a>(pub &'a DomainStore);

#[env::boxed]
impl PackSource for ArchivedPacks<'_> {
    async fn read_range(&self, pack: ObjectName, range: Range<u64>) -> Result<Option<Bytes>, Failure> {
        let store = self.0;
        let read = || async {
            match store.objects.get_range(&store.pack_key(pack).to_string(), range.clone()).await {
                Ok(bytes) => Ok(Some(bytes)),
                Err(StoreError::Archived { .. }) => Ok(None),
                Err(_) => store.read_range_or_scrub(store.pack_key(pack), range.clone()).await,
            }
        };
        with_retries(&store.env, read).await
    }
}

impl ArchivedPacks<'_> {
    /// Adds the packs that are in the index, so that the mark reads only the tables of the others.
    pub async fn add_indexed(&self, mark: &ChunkMark) -> Result<(), Failure> {
        for (pack, mut rows) in self.indexed_tables().await?.into_values() {
            rows.sort_unstable_by_key(|row| row.offset);
            rows.dedup_by_key(|row| row.offset);
            mark.add_table(PackTable { pack, key_number: self.0.index_keys.newest().number, rows }).await?;
        }
        Ok(())
    }

    /// The rows of all published segments, by pack. Several segments may have the same row.
    async fn indexed_tables(&self) -> Result<BTreeMap<ObjectName, (PackRow, Vec<PackedChunk>)>, Failure> {
        let store = self.0;
        let mut tables = BTreeMap::new();
        let segments = store.published_segments(|_| true);
        if segments.iter().map(|(_, segment)| segment.rows).sum::<u64>() > limits::MARK_CHUNKS_MAX as u64 {
            return Err(Failure::invalid(format!(
                "this domain's index has more than {} rows, which is more than one measurement can hold",
                limits::MARK_CHUNKS_MAX
            )));
        }
        for (name, _) in segments {
            let ObjectRead::Sound(bytes) =
                with_retries(&store.env, || store.read_verified(store.segment_key(name))).await?
            else {
                return Err(store.unreadable_segment_failure(name).await);
            };
            let whole = WholeSegment::open(bytes, &store.index_keys)?;
            for block in 0..whole.block_count() {
                for IndexLocation { id, pack, offset, len } in whole.block_locations(block)? {
                    tables.entry(pack.name).or_insert((pack, Vec::new())).1.push(PackedChunk { id, offset, len });
                }
                tokio::task::yield_now().await;
            }
        }
        Ok(tables)
    }
}
