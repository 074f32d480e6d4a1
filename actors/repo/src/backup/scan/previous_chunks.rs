//! A file's chunks in the parent snapshots. Most of a modified file is usually unchanged, and those chunks are
//! recognized by the keys derived from their plaintext.

use protocol::format::{
    content::{Piece, PieceList},
    list::Cursor,
    tree::{Entry, What},
};

use super::previous_lengths::PreviousLengths;
use crate::backup::known_chunks::KnownChunks;

/// The look-ahead in the parents' chunk lists, in average chunks. Deletions shift later chunks to earlier offsets.
const AHEAD: u64 = 256;

/// The chunks that a file had.
#[derive(Default)]
pub(super) struct PreviousChunks {
    /// For each parent, a cursor and the offset that it has reached.
    lists: Vec<(Cursor<Piece>, u64)>,
    /// The index of the cursor that awaits a piece list.
    waiting: usize,
    /// The lengths of the chunks in the first parent.
    pub lengths: PreviousLengths,
}

impl PreviousChunks {
    /// Starts from the file's entries in the parents.
    pub fn new(before: Vec<Entry>) -> Self {
        let content = |entry: Entry| match entry.what {
            What::File { content, .. } => Some((Cursor::new(content), 0)),
            _ => None,
        };
        Self { lists: before.into_iter().filter_map(content).collect(), ..Self::default() }
    }

    /// Adds the chunks up to `read` plus the look-ahead to `known`. Returns a list if that must be supplied first.
    pub fn learn(&mut self, read: u64, average: usize, known: &KnownChunks) -> Option<PieceList> {
        let end = read.saturating_add(AHEAD * average as u64);
        for (number, (cursor, at)) in self.lists.iter_mut().enumerate() {
            while *at < end {
                match cursor.next() {
                    Some(Piece::List(list)) => {
                        self.waiting = number;
                        return Some(list);
                    }
                    Some(piece) => {
                        *at += piece.len();
                        let Piece::Chunk(reference) = piece else { continue };
                        if number == 0 {
                            self.lengths.push(reference.len as usize);
                        }
                        if known.get(&reference.key).is_none() {
                            known.note_secret(reference.under);
                            known.insert(reference, true);
                        }
                    }
                    None => *at = u64::MAX,
                }
            }
        }
        None
    }

    /// Supplies the requested list. If it is unreadable (`None`), the rest of that parent's chunks are skipped.
    pub fn supply(&mut self, pieces: Option<Vec<Piece>>) {
        if let Some((cursor, at)) = self.lists.get_mut(self.waiting) {
            match pieces {
                Some(pieces) => cursor.enter(pieces),
                None => *at = u64::MAX,
            }
        }
    }
}
