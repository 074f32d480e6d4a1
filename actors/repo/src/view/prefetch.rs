//! A walk that fetches the start of each file before its reader gets there.
//!
//! A backup stores files in the order of the walk, so the chunks of many small files arrive in one request.

use std::{collections::VecDeque, sync::Arc};

use protocol::format::{chunk::ChunkRef, content::Piece, tree::EntryContent};

use crate::{
    error::RepoError,
    view::{
        SnapshotView,
        chunk_cache::{self, BATCH_BYTES, ChunkCache, ReadAheadShare},
        walk::{SnapshotWalk, WalkEvent},
    },
};

/// The first read-ahead window. It grows by what the reader consumes, so a reader that stops early wastes little.
const WINDOW_BYTES_MIN: u64 = 512 << 10;
/// Each queued event takes this much of the window, which bounds the queue in a tree of empty files.
const EVENT_BYTES: u64 = 2 << 10;

/// A [`SnapshotWalk`] that prefetches file content into a [`ChunkCache`].
pub struct PrefetchingWalk {
    view: Arc<SnapshotView>,
    cache: ChunkCache,
    read_ahead_share: ReadAheadShare,
    walk: SnapshotWalk,
    /// Events that were walked and not yet returned, each with the bytes of the window that it takes.
    queue: VecDeque<(WalkEvent, u64)>,
    queued_bytes: u64,
    window_bytes: u64,
}

impl PrefetchingWalk {
    /// Continues `walk`. Files should be read through the same `cache`.
    pub fn new(view: Arc<SnapshotView>, cache: ChunkCache, walk: SnapshotWalk) -> Self {
        let share = cache.claim_read_ahead_share();
        Self {
            view,
            cache,
            read_ahead_share: share,
            walk,
            queue: VecDeque::new(),
            queued_bytes: 0,
            window_bytes: WINDOW_BYTES_MIN,
        }
    }

    /// Returns the next event, like [`SnapshotWalk::next`].
    pub async fn next(&mut self) -> Result<Option<WalkEvent>, RepoError> {
        self.fill_window().await?;
        let Some((event, bytes)) = self.queue.pop_front() else { return Ok(None) };
        self.queued_bytes -= bytes;
        // The window grows with what the reader consumes, so one that stops early wastes few downloads.
        self.window_bytes = self.window_bytes.saturating_add(bytes.saturating_mul(2));
        Ok(Some(event))
    }

    /// Returns the events that have been prefetched, in order.
    pub fn queued(&self) -> impl DoubleEndedIterator<Item = &WalkEvent> {
        self.queue.iter().map(|(event, _)| event)
    }

    /// Walks ahead of the reader until the read-ahead window is full, and prefetches the start of each file on the way.
    /// [`Self::next`] does this too.
    pub async fn fill_window(&mut self) -> Result<(), RepoError> {
        self.window_bytes = self.window_bytes.min(self.read_ahead_share.window_max()).max(WINDOW_BYTES_MIN);
        let mut has_ended = false;
        while !has_ended && self.queued_bytes < self.window_bytes {
            let mut batch = Vec::new();
            let end = self.queued_bytes + self.window_bytes.min(BATCH_BYTES);
            while self.queued_bytes < end {
                let Some(event) = self.walk.next(&self.view.trees).await? else {
                    has_ended = true;
                    break;
                };
                // Every event takes some of the window, which bounds the queue in a tree of empty files.
                let bytes = EVENT_BYTES + collect_first_chunks(&event, &mut batch);
                self.queued_bytes += bytes;
                self.queue.push_back((event, bytes));
            }
            self.cache.prefetch(&self.view, batch);
        }
        Ok(())
    }
}

/// Adds the first chunks of a file to `batch`, and returns how much of the window the file takes.
///
/// That is its whole length: chunks that are fetched beyond a large file would be evicted before they are needed.
fn collect_first_chunks(event: &WalkEvent, batch: &mut Vec<ChunkRef>) -> u64 {
    let WalkEvent::NonDirectory(_, entry) = event else { return 0 };
    let EntryContent::File { content, .. } = &entry.what else { return 0 };
    let mut bytes: u64 = 0;
    for piece in content {
        match piece {
            Piece::Chunk(chunk) => {
                if bytes < BATCH_BYTES {
                    batch.push(*chunk);
                }
                bytes += chunk_cache::cached_size(chunk);
            }
            Piece::List(list) => bytes += list.len.min(u32::MAX.into()),
            Piece::Bytes(_) | Piece::Hole(_) => {}
        }
    }
    bytes
}
