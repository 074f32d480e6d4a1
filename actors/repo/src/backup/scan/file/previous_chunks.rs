//! A file's chunks in the parent snapshots. Most of a modified file is usually unchanged, and those chunks are
//! recognized by the keys derived from their plaintext.

use protocol::format::{
    content::{Piece, PieceList},
    list::ListCursor,
    tree::{Entry, EntryContent},
};

use super::previous_lengths::PreviousLengths;
use crate::backup::parents::known_chunks::KnownChunks;

/// The look-ahead in the parents' chunk lists, in average chunks. Deletions shift later chunks to earlier offsets.
const LOOK_AHEAD_CHUNKS: u64 = 256;
/// The offset of a cursor that has no more chunks. It lies beyond every look-ahead.
const EXHAUSTED: u64 = u64::MAX;

/// The chunks that a file had.
#[derive(Default)]
pub struct PreviousChunks {
    /// For each parent, a cursor and the offset that it has reached.
    cursors: Vec<(ListCursor<Piece>, u64)>,
    /// The index of the cursor that awaits a piece list.
    waiting_cursor: usize,
    /// The lengths of the chunks in the first parent.
    pub lengths: PreviousLengths,
}

impl PreviousChunks {
    /// Starts from the file's entries in the parents.
    pub fn new(parent_entries: Vec<Entry>) -> Self {
        let cursor_of = |entry: Entry| match entry.what {
            EntryContent::File { content, .. } => Some((ListCursor::new(content), 0)),
            _ => None,
        };
        Self { cursors: parent_entries.into_iter().filter_map(cursor_of).collect(), ..Self::default() }
    }

    /// Adds the chunks that the file had in the parent snapshots, up to a little beyond `read_offset`, to
    /// `known_chunks`, so that unchanged ones are not encrypted again. Returns a piece list if the caller must fetch
    /// that first.
    pub fn add_to_known_chunks(
        &mut self,
        read_offset: u64,
        average_chunk_len: usize,
        known_chunks: &KnownChunks,
    ) -> Option<PieceList> {
        let look_ahead_end = read_offset.saturating_add(LOOK_AHEAD_CHUNKS * average_chunk_len as u64);
        for (parent_index, (cursor, offset)) in self.cursors.iter_mut().enumerate() {
            while *offset < look_ahead_end {
                match cursor.next() {
                    Some(Piece::List(list)) => {
                        self.waiting_cursor = parent_index;
                        return Some(list);
                    }
                    Some(piece) => {
                        *offset += piece.len();
                        let Piece::Chunk(reference) = piece else { continue };
                        if parent_index == 0 {
                            self.lengths.push(reference.len as usize);
                        }
                        if known_chunks.get(&reference.key).is_none() {
                            known_chunks.note_parent_secret(reference.under);
                            let is_unconfirmed = true;
                            known_chunks.insert(reference, is_unconfirmed);
                        }
                    }
                    None => *offset = EXHAUSTED,
                }
            }
        }
        None
    }

    /// Supplies the requested list. If it is unreadable (`None`), the rest of that parent's chunks are skipped.
    pub fn supply_pieces(&mut self, pieces: Option<Vec<Piece>>) {
        if let Some((cursor, offset)) = self.cursors.get_mut(self.waiting_cursor) {
            match pieces {
                Some(pieces) => cursor.enter(pieces),
                None => *offset = EXHAUSTED,
            }
        }
    }
}
