//! Finds the piece of a file at an offset, reading only the chunk lists that lead to it.

use std::{collections::VecDeque, sync::Arc};

use protocol::format::content::{Content, Piece, PieceList};

use crate::{error::RepoError, view::trees::TreeReader};

/// Decoded chunk lists that are kept: those that lead to the read position and to the end of the read-ahead.
const LISTS_KEPT: usize = 8;

/// A list of pieces, with the offset at which each ends.
struct Level {
    pieces: Vec<Piece>,
    ends: Vec<u64>,
}

impl Level {
    fn new(pieces: Vec<Piece>) -> Arc<Self> {
        let ends = pieces.iter().scan(0, |end: &mut u64, piece| {
            *end = end.saturating_add(piece.len());
            Some(*end)
        });
        Arc::new(Self { ends: ends.collect(), pieces })
    }
}

/// The pieces of one file, by offset.
pub(super) struct Extents {
    top: Arc<Level>,
    lists: VecDeque<(PieceList, Arc<Level>)>,
}

impl Extents {
    pub fn new(content: Content) -> Self {
        Self { top: Level::new(content), lists: VecDeque::new() }
    }

    pub fn size(&self) -> u64 {
        self.top.ends.last().copied().unwrap_or(0)
    }

    /// Returns the piece that holds `offset`, which is never a list, and the offset at which it starts.
    pub async fn at(&mut self, trees: &TreeReader, offset: u64) -> Result<Option<(u64, Piece)>, RepoError> {
        let mut level = self.top.clone();
        let mut start = 0;
        loop {
            let index = level.ends.partition_point(|end| *end <= offset - start);
            let Some(piece) = level.pieces.get(index).cloned() else { return Ok(None) };
            start += index.checked_sub(1).map_or(0, |before| level.ends[before]);
            match piece {
                Piece::List(list) => level = self.list(trees, list).await?,
                piece => return Ok(Some((start, piece))),
            }
        }
    }

    /// Returns a decoded chunk list, from the most recently used ones if possible.
    async fn list(&mut self, trees: &TreeReader, list: PieceList) -> Result<Arc<Level>, RepoError> {
        let index = self.lists.iter().position(|(recent, _)| *recent == list);
        let level = match index.and_then(|index| self.lists.remove(index)) {
            Some((_, level)) => level,
            None => Level::new(trees.pieces(&list).await?),
        };
        self.lists.push_front((list, level.clone()));
        self.lists.truncate(LISTS_KEPT);
        Ok(level)
    }
}
