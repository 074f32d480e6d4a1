//! A walk that fetches the start of each file before its reader gets there.
//!
//! A backup stores files in the order of the walk, so the chunks of many small files arrive in one request.

use std::{collections::VecDeque, sync::Arc};

use protocol::format::{chunk::ChunkRef, content::Piece, tree::What};

use crate::{
    error::RepoError,
    view::{
        View,
        chunk_cache::{self, BATCH_BYTES, ChunkCache, Share},
        walk::{Event, Walk},
    },
};

/// The first read-ahead window. It grows by what the reader consumes, so a reader that stops early wastes little.
const WINDOW_BYTES_MIN: u64 = 512 << 10;
/// Each queued event takes this much of the window, which bounds the queue in a tree of empty files.
const EVENT_BYTES: u64 = 2 << 10;

/// A [`Walk`] that prefetches file content into a [`ChunkCache`].
pub struct PrefetchingWalk {
    view: Arc<View>,
    cache: ChunkCache,
    share: Share,
    walk: Walk,
    /// Events that were walked and not yet returned, each with the bytes of the window that it takes.
    queue: VecDeque<(Event, u64)>,
    queued_bytes: u64,
    window: u64,
}

impl PrefetchingWalk {
    /// Continues `walk`. Files should be read through the same `cache`.
    pub fn new(view: Arc<View>, cache: ChunkCache, walk: Walk) -> Self {
        let share = cache.share();
        Self { view, cache, share, walk, queue: VecDeque::new(), queued_bytes: 0, window: WINDOW_BYTES_MIN }
    }

    /// Returns the next event, like [`Walk::next`].
    pub async fn next(&mut self) -> Result<Option<Event>, RepoError> {
        self.fill().await?;
        let Some((event, bytes)) = self.queue.pop_front() else { return Ok(None) };
        self.queued_bytes -= bytes;
        self.window = self.window.saturating_add(bytes.saturating_mul(2));
        Ok(Some(event))
    }

    /// Returns the events that have been prefetched, in order.
    pub fn queued(&self) -> impl DoubleEndedIterator<Item = &Event> {
        self.queue.iter().map(|(event, _)| event)
    }

    /// Requests whole batches until the window is covered. [`Self::next`] does this too.
    pub async fn fill(&mut self) -> Result<(), RepoError> {
        self.window = self.window.min(self.share.window_max()).max(WINDOW_BYTES_MIN);
        let mut has_ended = false;
        while !has_ended && self.queued_bytes < self.window {
            let mut batch = Vec::new();
            let end = self.queued_bytes + self.window.min(BATCH_BYTES);
            while self.queued_bytes < end {
                let Some(event) = self.walk.next(&self.view.trees).await? else {
                    has_ended = true;
                    break;
                };
                let bytes = EVENT_BYTES + first_chunks(&event, &mut batch);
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
fn first_chunks(event: &Event, batch: &mut Vec<ChunkRef>) -> u64 {
    let Event::Other(_, entry) = event else { return 0 };
    let What::File { content, .. } = &entry.what else { return 0 };
    let mut bytes: u64 = 0;
    for piece in content {
        match piece {
            Piece::Chunk(chunk) => {
                if bytes < BATCH_BYTES {
                    batch.push(*chunk);
                }
                bytes += chunk_cache::charge(chunk);
            }
            Piece::List(list) => bytes += list.len.min(u32::MAX.into()),
            Piece::Bytes(_) | Piece::Hole(_) => {}
        }
    }
    bytes
}
