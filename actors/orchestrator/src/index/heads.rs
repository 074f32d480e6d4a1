//! Opens the heads of index segments, and keeps them for repeated lookups.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicU64},
};

use bytes::Bytes;
use protocol::{
    failure::Failure,
    format::index::{self, IndexObject},
    ids::RepositoryId,
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
};

use super::store::DomainStore;
use crate::reads::{CachedPart, ClientReads, LoadedValue};

/// The size of the first read of a segment.
pub(super) const HEAD_LEN_GUESS: u64 = 64 << 10;
/// The memory that an open head takes apart from its filter and its list of blocks.
const OPENED_BYTES: u64 = 1024;

/// A segment whose head was read.
#[derive(Clone)]
pub(super) struct OpenedSegment {
    pub head: Arc<IndexObject>,
    /// All of it, if it is so short that it came with the head. Its blocks are not verified yet.
    whole: Option<Bytes>,
}

impl OpenedSegment {
    fn new(store: &DomainStore, bytes: &[u8]) -> Option<Self> {
        let head = Arc::new(IndexObject::open(bytes, &store.index_keys).ok()?);
        // A copy does not keep a larger buffer of the connection alive.
        let whole = ((bytes.len() as u64) < HEAD_LEN_GUESS).then(|| Bytes::copy_from_slice(bytes));
        Some(Self { head, whole })
    }

    /// A range of the segment, if it came with the head.
    pub fn range_in_memory(&self, range: &Range<u64>) -> Option<Bytes> {
        slice_of(self.whole.as_ref()?, range)
    }

    fn memory_bytes(&self) -> u64 {
        OPENED_BYTES + self.head.head_end() + self.whole.as_ref().map_or(0, |whole| whole.len() as u64)
    }
}

#[derive(Default)]
struct KeptHeads {
    segments: BTreeMap<(RepositoryId, ObjectKey), OpenedSegment>,
    bytes: u64,
}

/// The heads that a series of lookups has opened, up to `INDEX_HEADS_BYTES_MAX`.
pub struct SegmentHeads {
    kept: Mutex<KeptHeads>,
    pub(super) reads: ClientReads,
    /// The bytes that the backup which the lookups check has stored, or zero. They justify reading ahead.
    pub backup_bytes: AtomicU64,
}

impl Default for SegmentHeads {
    fn default() -> Self {
        Self::new(ClientReads::direct())
    }
}

impl SegmentHeads {
    pub fn new(reads: ClientReads) -> Self {
        Self { kept: Mutex::default(), reads, backup_bytes: AtomicU64::new(0) }
    }

    /// Drops the heads of a domain's segments that are suspect or no longer published.
    pub(super) fn retain_published(&self, store: &DomainStore) {
        let mut sound: BTreeSet<ObjectName> =
            store.published_segments(|_| true).into_iter().map(|(name, _)| name).collect();
        for suspect in store.suspects() {
            sound.remove(&suspect.key.name);
        }
        let mut kept = self.kept();
        kept.segments.retain(|(repository, key), _| {
            let is_of_domain = *repository == store.repository && key.prefix == ObjectPrefix::Index(store.domain);
            !is_of_domain || sound.contains(&key.name)
        });
        kept.bytes = kept.segments.values().map(OpenedSegment::memory_bytes).sum();
    }

    /// Returns a segment's head from this set, the read cache or the storage. Returns `None` if it cannot be read.
    #[env::boxed]
    pub(super) async fn get(&self, store: &DomainStore, name: ObjectName) -> Result<Option<OpenedSegment>, Failure> {
        let key = store.segment_key(name);
        let kept_head = self.kept().segments.get(&(store.repository, key)).cloned();
        if kept_head.is_some() {
            return Ok(kept_head);
        }
        let cached = self.reads.cached(store.cache_key(key, CachedPart::Head), peek_head(store, key)).await;
        let opened = match cached {
            Some(cached) => Some(OpenedSegment::clone(&cached)),
            None => open_segment(store, name).await?,
        };
        // Work with a share relies on the cache instead, because there are many of its kind.
        if !self.reads.has_memory_share()
            && let Some(opened) = &opened
        {
            self.keep((store.repository, key), opened.clone());
        }
        Ok(opened)
    }

    /// Keeps a head if there is room. Lookups pass over all heads in turn, so replacing old ones would gain nothing.
    fn keep(&self, key: (RepositoryId, ObjectKey), mut opened: OpenedSegment) {
        let mut kept = self.kept();
        // Leave half of the room to the filters, which save the most requests.
        if kept.bytes > limits::INDEX_HEADS_BYTES_MAX / 2 {
            opened.whole = None;
        }
        if kept.bytes + opened.memory_bytes() <= limits::INDEX_HEADS_BYTES_MAX && !kept.segments.contains_key(&key) {
            kept.bytes += opened.memory_bytes();
            kept.segments.insert(key, opened);
        }
    }

    fn kept(&self) -> MutexGuard<'_, KeptHeads> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads a segment's head from the storage. None if it cannot be read.
pub(super) async fn open_segment(store: &DomainStore, name: ObjectName) -> Result<Option<OpenedSegment>, Failure> {
    let Some(mut bytes) = read_segment_range(store, name, 0..HEAD_LEN_GUESS).await? else { return Ok(None) };
    let Ok(end) = index::head_end(&bytes) else { return Ok(None) };
    if (bytes.len() as u64) < end {
        match read_segment_range(store, name, 0..end).await? {
            Some(more) => bytes = more,
            None => return Ok(None),
        }
    }
    Ok(OpenedSegment::new(store, &bytes))
}

/// The same as [`open_segment`], but without side effects: any failure gives None, and marks nothing as suspect.
async fn peek_head(store: &DomainStore, key: ObjectKey) -> Option<LoadedValue<OpenedSegment>> {
    let mut bytes = store.peek_range(key, 0..HEAD_LEN_GUESS).await?;
    let end = index::head_end(&bytes).ok()?;
    if (bytes.len() as u64) < end {
        bytes = store.peek_range(key, 0..end).await?;
    }
    let opened = OpenedSegment::new(store, &bytes)?;
    Some(LoadedValue { bytes: opened.memory_bytes() as usize, value: opened })
}

/// Reads a range of a segment from the storage. None if it cannot be read.
pub(super) async fn read_segment_range(
    store: &DomainStore,
    name: ObjectName,
    range: Range<u64>,
) -> Result<Option<Bytes>, Failure> {
    // A damaged segment's rows are republished from other sources.
    let key = store.segment_key(name);
    if store.is_damaged(&key) {
        return Ok(None);
    }
    store.read_range_or_scrub(key, range).await
}

pub(super) fn slice_of(whole: &Bytes, range: &Range<u64>) -> Option<Bytes> {
    let start = usize::try_from(range.start).ok()?;
    let end = usize::try_from(range.end).ok()?;
    whole.get(start..end).map(|part| whole.slice_ref(part))
}
