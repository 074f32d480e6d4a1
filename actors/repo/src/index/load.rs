//! Loads the headers of index segments.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use protocol::{
    format::index::{self, ChunkRow, IndexObject, IndexRow, PackRow},
    names::ObjectName,
};

use super::{
    ChunkIndex,
    cache::LoadedSegment,
    lock,
    segments::{ListedSegment, SegmentOrigin},
};
use crate::error::{RepoError, RepoErrorKind};

/// The size of the first read of a segment: enough for the header of 90,000 chunks.
const FIRST_READ_BYTES: u64 = 128 << 10;

impl ChunkIndex {
    /// Loads a segment's header. Returns `None` if the segment is damaged or cannot be decrypted, or if it is suspect
    /// and the run is not read-only.
    pub(super) async fn load_segment(&self, listed: ListedSegment) -> Result<Option<Arc<LoadedSegment>>, RepoError> {
        let must_avoid = !self.segments.may_use_suspects && self.is_suspect_or_damaged(&listed.name);
        if must_avoid
            || lock(&self.damaged_segments).contains_key(&listed.name)
            || lock(&self.undecryptable_segments).contains(&listed.name)
        {
            return Ok(None);
        }
        let cell = lock(&self.header_cache).cell(&listed.name);
        match cell.get_or_try_init(|| self.read_intact_header(&listed)).await {
            Ok(loaded) => Ok(Some(loaded.clone())),
            Err(error) => self.skip_unusable_segment(listed.name, error).map(|()| None),
        }
    }

    /// Reads a header, and reads it again if it is unusable and a copy of the storage has the segment intact.
    async fn read_intact_header(&self, listed: &ListedSegment) -> Result<Arc<LoadedSegment>, RepoError> {
        let first_attempt = self.read_header(listed).await;
        let is_damaged = first_attempt
            .as_ref()
            .is_err_and(|error| matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::Invalid));
        if is_damaged {
            // The spool holds the bad bytes that were downloaded, and would otherwise answer the next read.
            self.spool.forget(listed.name);
        }
        if is_damaged
            && self.context.objects.switch_to_intact_copy(&self.context.keys.segment_object(listed.name)).await
        {
            return self.read_header(listed).await;
        }
        first_attempt
    }

    /// Reads a segment's header from the cache, or else downloads and caches it.
    async fn read_header(&self, listed: &ListedSegment) -> Result<Arc<LoadedSegment>, RepoError> {
        let name = listed.name;
        let cache_name = self.header_cache_name(&name);
        if self.context.damaged_objects.may_use_cached(&name)
            && let Some(bytes) = self.context.cache.get(&cache_name).await
            && let Ok(segment) = self.decrypt_header(listed, &bytes)
        {
            return Ok(Arc::new(LoadedSegment { name, header: segment }));
        }
        let key = self.context.keys.segment_object(name);
        // The header's length is stored in it, so the first read is a guess that is usually long enough.
        let mut bytes = self.read_segment_range(name, 0..FIRST_READ_BYTES).await?;
        let head_end = index::head_end(&bytes).map_err(|error| RepoError::decoding(key, error))?;
        let is_header_longer = bytes.len() as u64 == FIRST_READ_BYTES && FIRST_READ_BYTES < head_end;
        if is_header_longer {
            bytes = self.read_segment_range(name, 0..head_end).await?;
        }
        let end = (head_end as usize).min(bytes.len());
        let segment = self.decrypt_header(listed, &bytes[..end])?;
        self.context.cache.insert(cache_name, Bytes::copy_from_slice(&bytes[..end]));
        let loaded = LoadedSegment { name, header: segment };
        // Some blocks may have come with the header. Each is authenticated when it is used.
        self.cache_blocks::<ChunkRow>(&loaded, &bytes);
        self.cache_blocks::<PackRow>(&loaded, &bytes);
        Ok(Arc::new(loaded))
    }

    /// Decrypts a segment's header, and checks its repository and domain. If a backup reuses one of the client's own
    /// segments, this also checks its author.
    fn decrypt_header(&self, listed: &ListedSegment, bytes: &[u8]) -> Result<IndexObject, RepoError> {
        let keys = &self.context.keys;
        let key = keys.segment_object(listed.name);
        let segment = IndexObject::open(bytes, &keys.secrets.index).map_err(|error| RepoError::decoding(key, error))?;
        let scope = segment.scope();
        if scope.repository != keys.repository || scope.domain != keys.domain.id {
            return Err(RepoError::corrupt(format!("{key} was written for another repository or domain")));
        }
        // Any past orchestrator may have signed a published segment. It is trusted because the ledger lists its name,
        // which contains its hash. A reader checks each chunk instead, because it may hold the keys of a former identity
        // or an earlier kit, which do not know the key that signs the client's segments today.
        let is_reused = listed.origin == SegmentOrigin::Own && !self.segments.may_use_suspects;
        if is_reused && !keys.commit_keys().contains(segment.author()) {
            return Err(RepoError::corrupt(format!("{key} is not signed by this client's key")));
        }
        Ok(segment)
    }

    /// Reads a range of a segment through the spool.
    pub(super) async fn read_segment_range(&self, name: ObjectName, range: Range<u64>) -> Result<Bytes, RepoError> {
        let key = self.context.keys.segment_object(name);
        self.spool.read(name, range, |range| self.context.objects.get(&key, Some(range))).await
    }

    /// Keeps the blocks of a table in the cache.
    pub(super) fn cache_blocks<R: IndexRow>(&self, loaded: &LoadedSegment, bytes: &[u8]) {
        for block_number in 0..loaded.header.block_count::<R>() {
            if let Some(range) = loaded.header.block_range::<R>(block_number)
                && let Some(block) = bytes.get(range.start as usize..range.end as usize)
            {
                // A copy, so that one block does not keep the whole segment in memory.
                self.context
                    .cache
                    .insert(self.block_cache_name::<R>(&loaded.name, block_number), Bytes::copy_from_slice(block));
            }
        }
    }

    pub(super) fn header_cache_name(&self, name: &ObjectName) -> [u8; 32] {
        self.context.keys.cache_name(b"head", &[name.to_string().as_bytes()])
    }

    pub(super) fn block_cache_name<R: IndexRow>(&self, name: &ObjectName, block_number: usize) -> [u8; 32] {
        let position = [u64::from(R::KIND).to_le_bytes(), (block_number as u64).to_le_bytes()].concat();
        self.context.keys.cache_name(b"page", &[name.to_string().as_bytes(), &position])
    }
}
