//! Keeps the piece lists of an import's files from the first pass, which stores their content, to the second, which
//! gives them names.
//!
//! Invariant: until the import is complete, every part's commit references all of that content, so a prune keeps it.

use protocol::format::{content::Content, list::Item as _};

use super::*;

/// The contents of the files that an import has read.
#[derive(Default)]
pub(super) struct ImportedContents {
    files: Vec<Box<[Piece]>>,
    /// One list of the pieces of the first `referenced_file_count` files. It is built only if the import needs several
    /// parts.
    pub(super) held: ListBuilder<Piece>,
    held_files: usize,
}

impl ImportedContents {
    /// The chunks and nodes through which all of the content is found.
    pub(super) fn references(&self) -> impl Iterator<Item = (&ChunkRef, bool)> {
        let unlisted_pieces = self.files[self.held_files..].iter().flat_map(|pieces| pieces.iter());
        self.held.waiting().chain(unlisted_pieces.filter_map(Piece::reference))
    }
}

impl Assembly {
    /// Ends the file that is being read. `inline_content` is its content if that is too short for a chunk.
    pub(super) fn keep_imported(&mut self, inline_content: Content) -> Result<(), RepoError> {
        let piece_list = std::mem::take(&mut self.file);
        let pieces = piece_list.finish(&mut |node| self.node(node))?;
        self.stats.bytes_read += content::total(&inline_content);
        self.imported.files.push(if pieces.is_empty() { inline_content } else { pieces }.into_boxed_slice());
        Ok(())
    }

    /// Adds a name of a file whose content was kept.
    pub(super) fn name_imported(
        &mut self,
        mut entry: Entry,
        content_index: usize,
        is_first_name: bool,
    ) -> Result<(), RepoError> {
        let pieces = self.imported.files.get(content_index);
        let pieces = pieces.ok_or_else(|| RepoError::internal("an imported file has no content"))?;
        let len = content::total(pieces);
        entry.what = What::File { len, content: pieces.to_vec() };
        self.stats.files += 1;
        self.stats.bytes_source += if is_first_name { len } else { 0 };
        self.entry(entry)
    }

    /// Adds the pieces of the files that were read since the last part to the list through which a partial
    /// commit references them.
    pub(super) fn hold_imported(&mut self) -> Result<(), RepoError> {
        let mut imported_contents = std::mem::take(&mut self.imported);
        for piece in imported_contents.files[imported_contents.held_files..].iter().flat_map(|pieces| pieces.iter()) {
            if piece.reference().is_some() {
                imported_contents.held.push(piece.clone(), &mut |node| self.node(node))?;
            }
        }
        imported_contents.held_files = imported_contents.files.len();
        self.imported = imported_contents;
        Ok(())
    }
}
