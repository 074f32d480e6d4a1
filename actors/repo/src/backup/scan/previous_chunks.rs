//! A file's chunks in the parent snapshots. Most of a modified file is usually unchanged, and those chunks are
//! recognized by the keys derived from their plaintext.

use protocol::format::{
    content::{Piece, PieceList},
    list::Cursor,
    tree::{Entry, What},
};

use crate::backup::known_chunks::KnownChunks;

/// How far ahead of what is read the parents' chunks are learned, in chunks of average length: what is
/// deleted pulls them forward.
const AHEAD: u64 = 256;

/// The chunks that a file had.
#[derive(Default)]
pub(super) struct PreviousChunks {
    /// In each parent, up to which offset they were learned.
    lists: Vec<(Cursor<Piece>, u64)>,
    /// The one that waits for a list.
    waiting: usize,
}

impl PreviousChunks {
    /// Of a file that was these in the parents.
    pub fn new(before: Vec<Entry>) -> Self {
        let content = |entry: Entry| match entry.what {
            What::File { content, .. } => Some((Cursor::new(content), 0)),
            _ => None,
        };
        Self { lists: before.into_iter().filter_map(content).collect(), waiting: 0 }
    }

    /// Learns what is needed when reading has come to this offset. Some: this list must be supplied
    /// first.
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
                        if let Piece::Chunk(reference) = piece
                            && known.get(&reference.key).is_none()
                        {
                            known.insert(reference, true);
                        }
                    }
                    None => *at = u64::MAX,
                }
            }
        }
        None
    }

    /// Hands over that list. None if it cannot be read: the rest is not known.
    pub fn supply(&mut self, pieces: Option<Vec<Piece>>) {
        if let Some((cursor, at)) = self.lists.get_mut(self.waiting) {
            match pieces {
                Some(pieces) => cursor.enter(pieces),
                None => *at = u64::MAX,
            }
        }
    }
}
