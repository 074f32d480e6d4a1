//! The spool, which keeps the ranges of stored objects that a run has downloaded, so that none is requested twice.
//!
//! It holds the first ranges in memory, and the rest in a temporary file. Without a writable disk it keeps only the
//! newest ones, and the run downloads the others again. Readers that need the same bytes share one request.
//!
//! Invariant: the bytes are encrypted, as the storage sent them, and are not verified here. A reader that finds them
//! damaged asks the storage itself before it draws any conclusion.

mod ranges;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    io,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use env::{Blocking, Cache, cache::TemporaryFile, run_blocking};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use probe::Limit;
use protocol::kernels::resize_zeroed;
use tokio::sync::Notify;

use self::ranges::{SpoolBacking, SpoolPart, SpooledRanges};
use crate::buffers::PooledBuffer;

/// The memory that a spool fills before it creates a file. Most runs need no more.
const MEMORY_BYTES: usize = 8 << 20;
/// The memory of a spool that cannot write to a file.
const MEMORY_BYTES_WITHOUT_FILE: usize = 32 << 20;
/// The requests of one read at the same time, if parts of its range are already in the spool.
const GAPS_IN_FLIGHT: usize = 16;
/// Up to this many pieces below this length are written to the file with one call.
const JOINED_PIECES_MAX: usize = 16;
const JOINED_BYTES_MAX: usize = 16 << 10;

/// The use that a spool may make of the disk.
#[derive(Debug, Clone, Copy)]
pub struct SpoolDiskLimits {
    /// The length of the file at which the spool forgets everything and starts again.
    pub file_bytes_max: u64,
    /// The free space that the spool leaves to others, such as the files that are being restored.
    pub reserved_bytes: u64,
}

impl SpoolDiskLimits {
    /// The limits for trees and index segments. They cover an index of 300 million chunks.
    pub const METADATA: Self = Self { file_bytes_max: 16 << 30, reserved_bytes: 256 << 20 };
}

/// Downloaded ranges of the objects that `K` names.
pub struct Spool<K> {
    cache: Arc<dyn Cache>,
    blocking: Arc<dyn Blocking>,
    limits: SpoolDiskLimits,
    /// The memory that it fills before it creates a file.
    memory_bytes: usize,
    state: Mutex<SpoolState<K>>,
    file: Arc<Mutex<SpoolFile>>,
    request_ended: Notify,
}

struct SpoolState<K> {
    ranges: SpooledRanges<K>,
    /// The end of each range that is being requested, by its object and start. They never overlap.
    requests_in_flight: BTreeMap<(K, u64), u64>,
    /// Whether a write has failed, after which none is tried.
    is_disk_unusable: bool,
}

#[derive(Default)]
struct SpoolFile {
    file: Option<Arc<dyn TemporaryFile>>,
    len: u64,
}

/// The right to request the gaps of a range. Other readers of those bytes wait until it is dropped.
struct GapClaim<'a, K: Copy + Ord> {
    spool: &'a Spool<K>,
    object: K,
    starts: Vec<u64>,
}

impl<K: Copy + Ord> Drop for GapClaim<'_, K> {
    fn drop(&mut self) {
        let mut state = self.spool.state();
        for start in &self.starts {
            state.requests_in_flight.remove(&(self.object, *start));
        }
        drop(state);
        if !self.starts.is_empty() {
            self.spool.request_ended.notify_waiters();
        }
    }
}

impl<K: Copy + Ord> Spool<K> {
    /// Creates an empty spool. It takes only its temporary file from `cache`.
    pub fn new(cache: Arc<dyn Cache>, blocking: Arc<dyn Blocking>, limits: SpoolDiskLimits) -> Self {
        let state = Mutex::new(SpoolState {
            ranges: SpooledRanges::default(),
            requests_in_flight: BTreeMap::new(),
            is_disk_unusable: false,
        });
        Self {
            cache,
            blocking,
            limits,
            memory_bytes: MEMORY_BYTES,
            state,
            file: Arc::default(),
            request_ended: Notify::new(),
        }
    }

    /// Creates its file once it has `memory_bytes` in memory.
    pub(crate) fn with_memory(self, memory_bytes: usize) -> Self {
        Self { memory_bytes, ..self }
    }

    /// Returns a range, and calls `fetch` for the parts of it that are not here. The result is shorter than the range
    /// only if a response was.
    pub async fn read<E, F>(&self, object: K, range: Range<u64>, fetch: impl Fn(Range<u64>) -> F) -> Result<Bytes, E>
    where
        F: Future<Output = Result<Bytes, E>>,
    {
        let (parts, _claim) = loop {
            // Subscribe before the attempt, or the end of another reader's request could be missed.
            let request_ended = self.request_ended.notified();
            match self.claim_gaps(object, range.clone()) {
                Some(claimed) => break claimed,
                None => request_ended.await,
            }
        };

        let reads: Vec<_> = parts.into_iter().map(|part| self.read_part(object, part, &fetch)).collect();
        let mut pieces: Vec<(Bytes, bool)> = stream::iter(reads).buffered(GAPS_IN_FLIGHT).try_collect().await?;
        // The bytes after a short response would be at the wrong offset.
        if let Some(first_short) = pieces.iter().position(|(_, is_complete)| !is_complete) {
            pieces.truncate(first_short + 1);
        }
        Ok(concat_pieces(pieces.into_iter().map(|(bytes, _)| bytes).collect()))
    }

    /// Loads a part from the spool, or else fetches and keeps it. Also returns whether the bytes have its full length.
    async fn read_part<E, F>(
        &self,
        object: K,
        part: SpoolPart,
        fetch: &impl Fn(Range<u64>) -> F,
    ) -> Result<(Bytes, bool), E>
    where
        F: Future<Output = Result<Bytes, E>>,
    {
        if let Some(bytes) = part.load() {
            let is_complete = true;
            return Ok((bytes, is_complete));
        }
        let bytes = fetch(part.range.clone()).await?;
        self.insert(object, vec![(part.range.start, bytes.clone())]).await;
        let is_complete = bytes.len() == part.len();
        Ok((bytes, is_complete))
    }

    /// Divides a range into parts, and claims the right to request the missing ones. Returns `None` if another reader
    /// is already requesting some of those bytes.
    fn claim_gaps(&self, object: K, range: Range<u64>) -> Option<(Vec<SpoolPart>, GapClaim<'_, K>)> {
        let mut state = self.state();
        let parts = state.ranges.split_into_parts(object, range);
        let gaps = || parts.iter().filter(|part| part.backing.is_none()).map(|part| &part.range);
        let is_requested = |gap: &Range<u64>| {
            let last_before = state.requests_in_flight.range((object, 0)..(object, gap.end)).next_back();
            last_before.is_some_and(|(_, end)| *end > gap.start)
        };
        if gaps().any(is_requested) {
            return None;
        }
        state.requests_in_flight.extend(gaps().map(|gap| ((object, gap.start), gap.end)));
        let claim = GapClaim { spool: self, object, starts: gaps().map(|gap| gap.start).collect() };
        Some((parts, claim))
    }

    /// Returns a range if all of it is here. It reads the file on this thread, because the kernel usually still has
    /// these bytes in memory, and a change of threads would cost more than the read.
    pub fn get(&self, object: K, range: Range<u64>) -> Option<Bytes> {
        self.get_with_buffer(object, range, PooledBuffer::default())
    }

    /// Like [`Spool::get`]. A range that is in the file in one piece is read into `buffer`.
    pub(crate) fn get_with_buffer(&self, object: K, range: Range<u64>, mut buffer: PooledBuffer) -> Option<Bytes> {
        let parts = self.state().ranges.split_into_parts(object, range);
        if let [part @ SpoolPart { backing: Some(SpoolBacking::File(file, position)), .. }] = &parts[..] {
            resize_zeroed(&mut buffer, part.len());
            file.read_at(*position, &mut buffer).ok()?;
            return Some(buffer.into_bytes());
        }
        parts.iter().map(SpoolPart::load).collect::<Option<_>>().map(concat_pieces)
    }

    /// Whether all of a range is here.
    pub fn contains(&self, object: K, range: Range<u64>) -> bool {
        self.state().ranges.split_into_parts(object, range).iter().all(|part| part.backing.is_some())
    }

    /// Keeps copies of pieces of an object, each given with its offset.
    pub async fn insert(&self, object: K, pieces: Vec<(u64, Bytes)>) {
        let len: usize = pieces.iter().map(|(_, bytes)| bytes.len()).sum();
        let needs_file = {
            let state = self.state();
            !state.is_disk_unusable
                && state.ranges.memory_bytes() + len > probe::limit(Limit::SpoolBytes, self.memory_bytes)
        };
        if needs_file {
            // If the write fails, the pieces go into memory instead.
            let Err(error) = self.append_to_file(object, &pieces).await else { return };
            tracing::debug!(%error, "cannot use a temporary file; some data may be downloaded more than once");
            self.state().is_disk_unusable = true;
        }

        let mut state = self.state();
        for (offset, bytes) in pieces {
            // A copy does not keep a larger buffer alive.
            let backing = SpoolBacking::Memory(Bytes::copy_from_slice(&bytes));
            state.ranges.insert(object, offset..offset + bytes.len() as u64, backing);
        }
        state.ranges.evict_from_memory(probe::limit(Limit::SpoolBytes, MEMORY_BYTES_WITHOUT_FILE));
    }

    /// Appends pieces to the temporary file, and records their positions. If the file was full, all earlier ranges are
    /// forgotten.
    async fn append_to_file(&self, object: K, pieces: &[(u64, Bytes)]) -> io::Result<()> {
        let spool_file = self.file.clone();
        let cache = self.cache.clone();
        let limits = self.limits;
        let contents: Vec<Bytes> = pieces.iter().map(|(_, bytes)| bytes.clone()).collect();
        let append = move || {
            let mut spool_file = spool_file.lock().unwrap_or_else(PoisonError::into_inner);
            spool_file.append(&*cache, limits, &contents)
        };
        let AppendedBytes { file, mut position, has_restarted } = run_blocking(&*self.blocking, append).await?;

        let mut state = self.state();
        if has_restarted {
            state.ranges = SpooledRanges::default();
        }
        for (offset, bytes) in pieces {
            let len = bytes.len() as u64;
            state.ranges.insert(object, *offset..offset + len, SpoolBacking::File(file.clone(), position));
            position += len;
        }
        Ok(())
    }

    /// Gives up the temporary file if its disk might not have space for `bytes` more, which a restore needs for its
    /// files. The spool then forgets its ranges, and uses only memory.
    pub async fn release_file_if_needed(&self, bytes: u64) {
        let spool_file = self.file.clone();
        let needed_bytes = self.limits.reserved_bytes.saturating_add(bytes);
        let release = move || {
            let file = &mut spool_file.lock().unwrap_or_else(PoisonError::into_inner).file;
            file.take_if(|file| !file.free_space().is_ok_and(|free| free >= needed_bytes)).is_some()
        };
        if run_blocking(&*self.blocking, release).await {
            let mut state = self.state();
            state.is_disk_unusable = true;
            state.ranges = SpooledRanges::default();
        }
    }

    /// Drops the bytes of an object, because they have failed a check.
    pub fn forget(&self, object: K) {
        self.state().ranges.remove(object, 0..u64::MAX);
    }

    /// Whether it has dropped ranges for lack of a disk. Reading far ahead is then a waste.
    pub fn is_overflowing(&self) -> bool {
        self.state().ranges.has_evicted
    }

    fn state(&self) -> MutexGuard<'_, SpoolState<K>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct AppendedBytes {
    file: Arc<dyn TemporaryFile>,
    position: u64,
    /// Whether the file has replaced a full one.
    has_restarted: bool,
}

impl SpoolFile {
    /// Appends to the temporary file, which is created on first use and replaced once it has reached its size limit.
    fn append(&mut self, cache: &dyn Cache, limits: SpoolDiskLimits, pieces: &[Bytes]) -> io::Result<AppendedBytes> {
        let has_restarted = self.len >= limits.file_bytes_max;
        if has_restarted {
            *self = Self::default();
        }
        let file = match &self.file {
            Some(file) => file.clone(),
            None => self.file.insert(cache.temporary_file()?).clone(),
        };
        // The spool only saves downloads, so it must not take the space that others, such as a restore, need.
        let len: usize = pieces.iter().map(Bytes::len).sum();
        if file.free_space()? < limits.reserved_bytes.saturating_add(len as u64) {
            return Err(io::ErrorKind::StorageFull.into());
        }

        let position = self.len;
        // Joining all pieces would take as much memory again as their response.
        for neighbours in pieces.chunk_by(|one, next| one.len().max(next.len()) < JOINED_BYTES_MAX) {
            for group in neighbours.chunks(JOINED_PIECES_MAX) {
                let bytes = concat_pieces(group.to_vec());
                file.write_at(self.len, &bytes)?;
                self.len += bytes.len() as u64;
            }
        }
        Ok(AppendedBytes { file, position, has_restarted })
    }
}

fn concat_pieces(mut pieces: Vec<Bytes>) -> Bytes {
    if pieces.len() == 1 { pieces.remove(0) } else { pieces.concat().into() }
}
