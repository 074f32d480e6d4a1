//! Finds the piece of a file at an offset, reading only the chunk lists that lead to it.

use std::{collections::VecDeque, sync::Arc};

use protocol::format::content::{Content, Piece, PieceList};

use crate::{error::RepoError, view::trees::TreeReader};

/// Decoded chunk lists that are kept: those that lead to the read position and to the end of the read-ahead.
const LISTS_KEPT: usize = 8;

/// A list of pieces, with the offset at which each ends.
struct IndexedPieces {
    pieces: Vec<Piece>,
    end_offsets: Vec<u64>,
}

impl IndexedPieces {
    fn new(pieces: Vec<Piece>) -> Arc<Self> {
        let ends = pieces.iter().scan(0, |end: &mut u64, piece| {
            *end = end.saturating_add(piece.len());
            Some(*end)
        });
        Arc::new(Self { end_offsets: ends.collect(), pieces })
    }
}

/// The pieces of one file, by offset.
pub(super) struct FileExtents {
    top: Arc<IndexedPieces>,
    recent_lists: VecDeque<(PieceList, Arc<IndexedPieces>)>,
}

impl FileExtents {
    pub fn new(content: Content) -> Self {
        Self { top: IndexedPieces::new(content), recent_lists: VecDeque::new() }
    }

    pub fn size(&self) -> u64 {
        self.top.end_offsets.last().copied().unwrap_or(0)
    }

    /// Returns the piece that holds `offset`, which is never a list, and the offset at which it starts.
    pub async fn piece_at(&mut self, trees: &TreeReader, offset: u64) -> Result<Option<(u64, Piece)>, RepoError> {
        let mut level = self.top.clone();
        let mut start = 0;
        loop {
            let index = level.end_offsets.partition_point(|end| *end <= offset - start);
            let Some(piece) = level.pieces.get(index).cloned() else { return Ok(None) };
            start += index.checked_sub(1).map_or(0, |before| level.end_offsets[before]);
            match piece {
                Piece::List(list) => level = self.load_list(trees, list).await?,
                piece => return Ok(Some((start, piece))),
            }
        }
    }

    /// Returns a decoded chunk list, from the most recently used ones if possible.
    async fn load_list(&mut self, trees: &TreeReader, list: PieceList) -> Result<Arc<IndexedPieces>, RepoError> {
        let index = self.recent_lists.iter().position(|(recent, _)| *recent == list);
        let level = match index.and_then(|index| self.recent_lists.remove(index)) {
            Some((_, level)) => level,
            None => IndexedPieces::new(trees.read_piece_list(&list).await?),
        };
        self.recent_lists.push_front((list, level.clone()));
        self.recent_lists.truncate(LISTS_KEPT);
        Ok(level)
    }
}
