//! Keeps the piece lists of an import's files from the first pass, which stores their content, to the second, which
//! gives them names.
//!
//! Invariant: until the import is complete, every part's commit references all of that content, so a prune keeps it.

use protocol::format::{content::Content, list::Item as _};

use super::*;

/// The contents of the files that an import has read.
#[derive(Default)]
pub(super) struct ImportedContents {
    file_pieces: Vec<Box<[Piece]>>,
    /// One list of the pieces of the first `referenced_file_count` files. It is built only if the import needs several
    /// parts.
    pub(super) referenced_pieces: ListBuilder<Piece>,
    referenced_file_count: usize,
}

impl ImportedContents {
    /// The references through which all of the content is found, each with whether it points to a node.
    pub(super) fn references(&self) -> impl Iterator<Item = (&ChunkRef, bool)> {
        let unlisted_pieces = self.file_pieces[self.referenced_file_count..].iter().flat_map(|pieces| pieces.iter());
        self.referenced_pieces.pending_references().chain(unlisted_pieces.filter_map(Piece::reference))
    }
}

impl SnapshotAssembler {
    /// Ends the file that is being read. `inline_content` is its content if that is too short for a chunk.
    pub(super) fn finish_imported_file(&mut self, inline_content: Content) -> Result<(), RepoError> {
        let pieces = self.finish_pieces()?;
        self.stats.bytes_read += content::total_len(&inline_content);
        self.imported.file_pieces.push(if pieces.is_empty() { inline_content } else { pieces }.into_boxed_slice());
        Ok(())
    }

    /// Adds a file to the current directory, with the content that the import's first pass stored at `content_index`.
    pub(super) fn add_imported_name(
        &mut self,
        mut entry: Entry,
        content_index: usize,
        is_first_name: bool,
    ) -> Result<(), RepoError> {
        let pieces = self.imported.file_pieces.get(content_index);
        let pieces = pieces.ok_or_else(|| RepoError::internal("an imported file has no content"))?;
        let len = content::total_len(pieces);
        entry.what = EntryContent::File { len, content: pieces.to_vec() };
        self.stats.files += 1;
        // Hard links share their content, so its size counts only once.
        self.stats.bytes_source += if is_first_name { len } else { 0 };
        self.add_to_directory(entry)
    }

    /// Adds the pieces of the files that were read since the last part to the list through which a partial
    /// commit references them.
    pub(super) fn reference_imported_files(&mut self) -> Result<(), RepoError> {
        let mut imported_contents = std::mem::take(&mut self.imported);
        for piece in imported_contents.file_pieces[imported_contents.referenced_file_count..]
            .iter()
            .flat_map(|pieces| pieces.iter())
        {
            // Holes and inline bytes have no chunk that a prune could delete.
            if piece.reference().is_some() {
                imported_contents.referenced_pieces.push(piece.clone(), &mut |node| self.store_node(node))?;
            }
        }
        imported_contents.referenced_file_count = imported_contents.file_pieces.len();
        self.imported = imported_contents;
        Ok(())
    }
}
