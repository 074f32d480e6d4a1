//! A file's chunks in the parent snapshots. Most of a modified file is usually unchanged, and those chunks are
//! recognized by the keys derived from their plaintext.

use env::files::Metadata;
use protocol::format::{
    content::{Piece, PieceList},
    list::ListCursor,
    split,
    tree::{Entry, EntryContent},
};

use super::previous_lengths::{Likeness, PreviousLengths};
use crate::backup::{parents::known_chunks::KnownChunks, pipeline::batch::SplitRule};

/// The look-ahead in the parents' chunk lists, in average chunks. Deletions shift later chunks to earlier offsets.
const LOOK_AHEAD_CHUNKS: u64 = 256;
/// The offset of a cursor that has no more chunks. It lies beyond every look-ahead.
const EXHAUSTED: u64 = u64::MAX;
/// A file keeps changing if its previous version is younger than this, which allows for monthly backups.
const RECENT_VERSION_SECS: i64 = 35 * 24 * 3600;

/// The chunks that a file had.
#[derive(Default)]
pub struct PreviousChunks {
    /// The file's entries, the newest parent's first.
    parent_entries: Vec<Entry>,
    /// For each parent, a cursor and the offset that it has reached.
    cursors: Vec<(ListCursor<Piece>, u64)>,
    /// The index of the cursor that awaits a piece list.
    waiting_cursor: usize,
    /// The lengths of the chunks in the first parent.
    pub lengths: PreviousLengths,
    /// The end of the last list of small chunks that the first parent's cursor has entered.
    small_chunks_end: u64,
}

impl PreviousChunks {
    /// Starts from the file's entries in the parents.
    pub fn new(parent_entries: Vec<Entry>) -> Self {
        let cursor_of = |entry: &Entry| match &entry.what {
            EntryContent::File { content, .. } => Some((ListCursor::new(content.clone()), 0)),
            _ => None,
        };
        Self { cursors: parent_entries.iter().filter_map(cursor_of).collect(), parent_entries, ..Self::default() }
    }

    /// The file's entry in the newest parent that has it.
    pub fn parent_entry(&self) -> Option<&Entry> {
        self.parent_entries.first()
    }

    /// The same chunks, from the start of the file.
    pub fn rewound(&self) -> Self {
        Self::new(self.parent_entries.clone())
    }

    /// Moves past a chunk that was cut from the file with this `metadata`, and says when to split it if it is new.
    pub fn advance(&mut self, len: usize, is_content_defined: bool, metadata: &Metadata) -> SplitRule {
        let likeness = self.lengths.advance(len, is_content_defined);
        let Some(Entry { attributes: previous, .. }) = self.parent_entries.first() else {
            return SplitRule::IfStoredSplit;
        };
        let keeps_changing = metadata.ctime.secs.saturating_sub(previous.ctime.secs) <= RECENT_VERSION_SECS;
        match likeness {
            // A restore must lead back to the chunks of its snapshot, or the hold after an attack would not end.
            Likeness::Split => SplitRule::IfParentHasParts { is_newer: metadata.mtime > previous.mtime },
            Likeness::Whole if keeps_changing => SplitRule::UnlessStoredWhole,
            Likeness::Whole | Likeness::Unrelated => SplitRule::IfStoredSplit,
        }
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
        let look_ahead_bytes = LOOK_AHEAD_CHUNKS * average_chunk_len as u64;
        let look_ahead_end = read_offset.saturating_add(look_ahead_bytes);
        for (parent_index, (cursor, offset)) in self.cursors.iter_mut().enumerate() {
            while *offset < look_ahead_end {
                match cursor.next() {
                    // A backup that resumes in the middle of the file does not need the lists far behind it.
                    Some(Piece::List(list)) if *offset + list.len + look_ahead_bytes < read_offset => {
                        *offset += list.len;
                    }
                    Some(Piece::List(list)) => {
                        self.waiting_cursor = parent_index;
                        return Some(list);
                    }
                    Some(piece) => {
                        *offset += piece.len();
                        let Piece::Chunk(reference) = piece else { continue };
                        if parent_index == 0 && *offset > self.small_chunks_end {
                            self.lengths.push_whole(reference.len as usize);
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
        let Some((cursor, offset)) = self.cursors.get_mut(self.waiting_cursor) else { return };
        let Some(pieces) = pieces else {
            *offset = EXHAUSTED;
            return;
        };
        if self.waiting_cursor == 0 && *offset >= self.small_chunks_end && split::is_wrapper(&pieces) {
            let len = pieces[0].len();
            self.small_chunks_end = *offset + len;
            self.lengths.push_split(usize::try_from(len).unwrap_or(usize::MAX));
        }
        cursor.enter(pieces);
    }
}
