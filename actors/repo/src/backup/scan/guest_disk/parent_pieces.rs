//! Finds the pieces that a disk had in the parent snapshot, from its start to its end.

use std::ops::Range;

use protocol::format::{
    content::{Content, Piece, PieceList},
    list::ListCursor,
};

pub struct ParentPieces {
    cursor: ListCursor<Piece>,
    /// The piece that the last search has stopped at.
    current: Option<Piece>,
    /// The offset of `current`, or else of the cursor's next piece.
    offset: u64,
    /// The length of the list that was requested last.
    requested_len: u64,
}

impl ParentPieces {
    pub fn new(content: Content) -> Self {
        Self { cursor: ListCursor::new(content), current: None, offset: 0, requested_len: 0 }
    }

    /// The piece that stands for exactly this range, if there is one. It is a list only if `accepts_list`. The error is a
    /// list that the caller must supply before it asks again. Ranges must not go backwards.
    pub fn find(&mut self, range: &Range<u64>, accepts_list: bool) -> Result<Option<Piece>, PieceList> {
        while let Some(piece) = self.current.take().or_else(|| self.cursor.next()) {
            let end = self.offset.saturating_add(piece.len());
            if end <= range.start {
                self.offset = end;
                continue;
            }

            let is_exact = (self.offset..end) == *range;
            let found = match piece {
                Piece::List(list) if !(accepts_list && is_exact) => {
                    self.requested_len = list.len;
                    return Err(list);
                }
                Piece::Hole(_) if self.offset <= range.start && range.end <= end => {
                    Some(Piece::Hole(range.end - range.start))
                }
                Piece::Chunk(_) | Piece::List(_) if is_exact => Some(piece.clone()),
                _ => None,
            };
            self.current = Some(piece);
            return Ok(found);
        }
        Ok(None)
    }

    /// Supplies the requested list. If it is unreadable (`None`), nothing is found in its range.
    pub fn supply(&mut self, pieces: Option<Vec<Piece>>) {
        match pieces {
            Some(pieces) => self.cursor.enter(pieces),
            None => self.offset = self.offset.saturating_add(self.requested_len),
        }
    }
}
