//! Reads any range of a file in a snapshot, with read-ahead.
//!
//! The read-ahead window grows while reads are sequential and collapses after a seek, so a preview or a random read
//! fetches little more than it needs. A damaged chunk fails only the reads that touch it.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use protocol::format::{
    chunk::ChunkRef,
    content::{Content, Piece},
};

use crate::{
    error::{RepoError, RepoErrorKind},
    view::{
        SnapshotView,
        chunk_cache::{self, BATCH_BYTES, ChunkCache, ReadAheadShare},
        extents::FileExtents,
    },
};

/// A read that starts this close to the end of the last one is sequential. The kernel reorders its own read-ahead.
const REORDER_BYTES_MAX: u64 = 2 << 20;
/// The read-ahead window is this many times what has been read sequentially.
const WINDOW_GROWTH: u64 = 4;
/// Holes are returned in slices of this length.
const ZEROS_BYTES: usize = 128 << 10;
static ZEROS: [u8; ZEROS_BYTES] = [0; ZEROS_BYTES];

/// An open file of a snapshot.
pub struct SnapshotFileReader {
    view: Arc<SnapshotView>,
    cache: ChunkCache,
    extents: FileExtents,
    /// The last chunk, which serves small reads even if other readers evict it from the cache.
    current_chunk: Option<(ChunkRef, Result<Bytes, RepoError>)>,
    /// The offset at which the last read ended.
    position: u64,
    /// Bytes read since the last seek.
    sequential_bytes: u64,
    /// The offset up to which chunks have been requested.
    requested_until: u64,
    read_ahead_share: Option<ReadAheadShare>,
}

impl SnapshotFileReader {
    /// Opens the content of a file. Nothing is fetched before the first read.
    pub fn new(view: Arc<SnapshotView>, cache: ChunkCache, content: Content) -> Self {
        let extents = FileExtents::new(content);
        Self {
            view,
            cache,
            extents,
            current_chunk: None,
            position: 0,
            sequential_bytes: 0,
            requested_until: 0,
            read_ahead_share: None,
        }
    }

    /// Returns the length of the file in bytes.
    pub fn size(&self) -> u64 {
        self.extents.size()
    }

    /// Returns the bytes that follow the last read, at most one chunk of them, or `None` at the end of the file.
    pub async fn next(&mut self) -> Result<Option<Bytes>, RepoError> {
        let bytes = self.read_piece(self.position, usize::MAX).await?;
        Ok((!bytes.is_empty()).then_some(bytes))
    }

    /// Returns `len` bytes from `offset`, or fewer if the file ends first.
    #[env::boxed]
    pub async fn read_at(&mut self, offset: u64, len: usize) -> Result<Bytes, RepoError> {
        let len = usize::try_from(self.size().saturating_sub(offset)).map_or(len, |remaining| remaining.min(len));
        let first = self.read_piece(offset, len).await?;
        if first.len() == len {
            return Ok(first);
        }
        let mut joined = BytesMut::with_capacity(len);
        joined.extend_from_slice(&first);
        while joined.len() < len {
            let next_bytes = self.read_piece(offset + joined.len() as u64, len - joined.len()).await?;
            if next_bytes.is_empty() {
                break;
            }
            joined.extend_from_slice(&next_bytes);
        }
        Ok(joined.freeze())
    }

    /// Returns the first offset from `offset` on that is not in a hole, like `SEEK_DATA`.
    #[env::boxed]
    pub async fn next_data(&mut self, offset: u64) -> Result<Option<u64>, RepoError> {
        let wants_hole = false;
        self.find_hole_or_data(offset, wants_hole).await
    }

    /// Returns the first offset from `offset` on that is in a hole, or else the end of the file, like `SEEK_HOLE`.
    #[env::boxed]
    pub async fn next_hole(&mut self, offset: u64) -> Result<u64, RepoError> {
        let wants_hole = true;
        Ok(self.find_hole_or_data(offset, wants_hole).await?.unwrap_or(self.size()))
    }

    /// Returns the bytes of the file that are not in holes. It reads the file's chunk lists, but no data.
    #[env::boxed]
    pub async fn allocated_bytes(&mut self) -> Result<u64, RepoError> {
        let mut allocated = 0;
        let mut offset = 0;
        while let Some(start) = self.next_data(offset).await? {
            offset = self.next_hole(start).await?;
            allocated += offset - start;
        }
        Ok(allocated)
    }

    /// Returns the first offset from `offset` on that is in a hole if `wants_hole`, and in data otherwise. `None` if
    /// the file ends first.
    async fn find_hole_or_data(&mut self, mut offset: u64, wants_hole: bool) -> Result<Option<u64>, RepoError> {
        while let Some((start, piece)) = self.extents.piece_at(&self.view.trees, offset).await? {
            if matches!(piece, Piece::Hole(_)) == wants_hole {
                return Ok(Some(offset));
            }
            offset = start.saturating_add(piece.len());
        }
        Ok(None)
    }

    /// Reads up to `len` bytes from the piece that holds `offset`, without copying a chunk. The result is empty at the
    /// end of the file.
    async fn read_piece(&mut self, offset: u64, len: usize) -> Result<Bytes, RepoError> {
        let Some((start, piece)) = self.extents.piece_at(&self.view.trees, offset).await? else {
            return Ok(Bytes::new());
        };
        let offset_in_piece = offset - start;
        let len = usize::try_from(piece.len() - offset_in_piece).map_or(len, |remaining| remaining.min(len));
        // A hole is served from a static buffer of zeros, so a long one takes several reads.
        let len = if matches!(piece, Piece::Hole(_)) { len.min(ZEROS_BYTES) } else { len };
        // After a seek, the read-ahead starts again with a small window.
        if offset.abs_diff(self.position) > REORDER_BYTES_MAX {
            self.sequential_bytes = 0;
            self.requested_until = 0;
            self.read_ahead_share = None;
        }
        self.sequential_bytes += len as u64;
        self.read_ahead(offset).await;
        let bytes = match piece {
            Piece::Bytes(inline) => {
                Bytes::from(inline.0).slice(offset_in_piece as usize..offset_in_piece as usize + len)
            }
            Piece::Chunk(chunk) => {
                self.load_chunk(chunk).await?.slice(offset_in_piece as usize..offset_in_piece as usize + len)
            }
            Piece::Hole(_) => Bytes::from_static(&ZEROS[..len]),
            Piece::List(_) => return Err(RepoError::internal("a chunk list was not expanded")),
        };
        self.position = offset + len as u64;
        Ok(bytes)
    }

    async fn load_chunk(&mut self, chunk: ChunkRef) -> Result<Bytes, RepoError> {
        if let Some((current, plain)) = &self.current_chunk
            && *current == chunk
        {
            return plain.clone();
        }
        let plain = self.cache.get(&self.view, &chunk).await;
        // The kernel retries a failed read page by page, so damage is remembered. An outage is not.
        let should_remember = plain.as_ref().err().is_none_or(|error| error.kind == RepoErrorKind::Corrupt);
        self.current_chunk = should_remember.then(|| (chunk, plain.clone()));
        plain
    }

    /// Prefetches the chunks after `offset` into the cache, in batches. The distance grows with sequential reading.
    async fn read_ahead(&mut self, offset: u64) {
        let mut window = self.sequential_bytes.saturating_mul(WINDOW_GROWTH);
        // A large window is limited to this reader's share of the cache, or it would evict the chunks of the others.
        if window > BATCH_BYTES {
            window = window
                .min(self.read_ahead_share.get_or_insert_with(|| self.cache.claim_read_ahead_share()).window_max());
        }
        self.requested_until = self.requested_until.max(offset);
        while self.requested_until < offset.saturating_add(window).min(self.size()) {
            let mut batch = Vec::new();
            let mut bytes = 0;
            while bytes < window.min(BATCH_BYTES) {
                // A chunk list that cannot be read is reported by the read that needs it.
                let Ok(Some((start, piece))) = self.extents.piece_at(&self.view.trees, self.requested_until).await
                else {
                    // This ends the read-ahead until the next seek.
                    self.requested_until = u64::MAX;
                    break;
                };
                self.requested_until = start.saturating_add(piece.len());
                match piece {
                    Piece::Chunk(chunk) => {
                        bytes += chunk_cache::cached_size(&chunk);
                        batch.push(chunk);
                    }
                    other => bytes = other.len().saturating_add(bytes),
                }
            }
            self.cache.prefetch(&self.view, batch);
        }
    }
}
