//! Loads the headers of index segments.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use protocol::{
    format::index::{self, ChunkRow, IndexObject, PackRow, Row},
    names::ObjectName,
};

use super::{
    Index,
    cache::Opened,
    lock,
    segments::{Named, Origin},
};
use crate::error::{Kind, RepoError};

/// The size of the first read of a segment: enough for the header of 90,000 chunks.
const HEAD_GUESS: u64 = 128 << 10;

impl Index {
    /// Loads a segment's header. Returns `None` if the segment is damaged or cannot be decrypted, or if it is suspect
    /// and the job is not read-only.
    pub(super) async fn opened(&self, named: Named) -> Result<Option<Arc<Opened>>, RepoError> {
        let is_shunned = !self.segments.last_resort && self.avoids(&named.name);
        if is_shunned || lock(&self.damaged).contains_key(&named.name) || lock(&self.locked).contains(&named.name) {
            return Ok(None);
        }
        let cell = lock(&self.heads).cell(&named.name);
        match cell.get_or_try_init(|| self.read_intact_head(&named)).await {
            Ok(opened) => Ok(Some(opened.clone())),
            Err(error) => self.tolerate(named.name, error).map(|()| None),
        }
    }

    /// Reads a header, and reads it again if it is unusable and a copy of the storage has the segment intact.
    async fn read_intact_head(&self, named: &Named) -> Result<Arc<Opened>, RepoError> {
        let read = self.read_head(named).await;
        let is_damaged = read.as_ref().is_err_and(|error| matches!(error.kind, Kind::Corrupt | Kind::Invalid));
        if is_damaged {
            self.spool.forget(named.name);
        }
        if is_damaged && self.context.objects.find_intact(&self.context.keys.segment(named.name)).await {
            return self.read_head(named).await;
        }
        read
    }

    async fn read_head(&self, named: &Named) -> Result<Arc<Opened>, RepoError> {
        let name = named.name;
        let cache_name = self.head_name(&name);
        if self.context.damaged.spares_cached(&name)
            && let Some(bytes) = self.context.cache.get(&cache_name).await
            && let Ok(segment) = self.open_head(named, &bytes)
        {
            return Ok(Arc::new(Opened { name, segment }));
        }
        let key = self.context.keys.segment(name);
        let mut bytes = self.read_segment(name, 0..HEAD_GUESS).await?;
        let head_end = index::head_end(&bytes).map_err(|error| RepoError::decoding(key, error))?;
        let is_header_longer = bytes.len() as u64 == HEAD_GUESS && HEAD_GUESS < head_end;
        if is_header_longer {
            bytes = self.read_segment(name, 0..head_end).await?;
        }
        let end = (head_end as usize).min(bytes.len());
        let segment = self.open_head(named, &bytes[..end])?;
        self.context.cache.insert(cache_name, Bytes::copy_from_slice(&bytes[..end]));
        let opened = Opened { name, segment };
        // Some blocks may have come with the header. Each is authenticated when it is used.
        self.keep::<ChunkRow>(&opened, &bytes);
        self.keep::<PackRow>(&opened, &bytes);
        Ok(Arc::new(opened))
    }

    /// Decrypts a segment's header, and checks its repository and domain. If a backup reuses one of the client's own
    /// segments, this also checks its author.
    fn open_head(&self, named: &Named, bytes: &[u8]) -> Result<IndexObject, RepoError> {
        let keys = &self.context.keys;
        let key = keys.segment(named.name);
        let segment = IndexObject::open(bytes, &keys.secrets.index).map_err(|error| RepoError::decoding(key, error))?;
        let scope = segment.scope();
        if scope.repository != keys.repository || scope.domain != keys.domain.id {
            return Err(RepoError::corrupt(format!("{key} was written for another repository or domain")));
        }
        // Any past orchestrator may have signed a published segment. It is trusted because the ledger lists its name,
        // which contains its hash. A reader checks each chunk instead, because it may hold the keys of a former identity
        // or an earlier kit, which do not know the key that signs the client's segments today.
        let is_reused = named.origin == Origin::Own && !self.segments.last_resort;
        if is_reused && !keys.commit_keys().contains(segment.author()) {
            return Err(RepoError::corrupt(format!("{key} is not signed by this client's key")));
        }
        Ok(segment)
    }

    /// Reads a range of a segment through the spool.
    pub(super) async fn read_segment(&self, name: ObjectName, range: Range<u64>) -> Result<Bytes, RepoError> {
        let key = self.context.keys.segment(name);
        self.spool.read(name, range, |range| self.context.objects.get(&key, Some(range))).await
    }

    /// Keeps the blocks of a table in the cache.
    pub(super) fn keep<R: Row>(&self, opened: &Opened, bytes: &[u8]) {
        for number in 0..opened.segment.blocks::<R>() {
            if let Some(range) = opened.segment.block_range::<R>(number)
                && let Some(block) = bytes.get(range.start as usize..range.end as usize)
            {
                // A copy, so that one block does not keep the whole segment in memory.
                self.context.cache.insert(self.block_name::<R>(&opened.name, number), Bytes::copy_from_slice(block));
            }
        }
    }

    pub(super) fn head_name(&self, name: &ObjectName) -> [u8; 32] {
        self.context.keys.cache_name(b"head", &[name.to_string().as_bytes()])
    }

    pub(super) fn block_name<R: Row>(&self, name: &ObjectName, number: usize) -> [u8; 32] {
        let position = [u64::from(R::KIND).to_le_bytes(), (number as u64).to_le_bytes()].concat();
        self.context.keys.cache_name(b"page", &[name.to_string().as_bytes(), &position])
    }
}
