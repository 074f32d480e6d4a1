//! Packs the chunks of the file that is being read, and builds the list of its pieces.

use protocol::format::{
    content::{Content, Piece},
    split::{SmallChunkRun, SplitDepth},
};

use super::{PackKind, SnapshotAssembler};
use crate::{backup::pipeline::batch::EncryptedChunk, error::RepoError};

impl SnapshotAssembler {
    /// Appends the next plaintext chunk to the current file, which takes one whole chunk or several small ones.
    pub(super) fn append_chunk(
        &mut self,
        chunks: &mut impl Iterator<Item = EncryptedChunk>,
        ciphertext: &[u8],
    ) -> Result<(), RepoError> {
        loop {
            let chunk = chunks.next().ok_or_else(|| RepoError::internal("a batch is missing a chunk"))?;
            let EncryptedChunk { split_depth, is_continued, .. } = chunk;
            let piece = self.pack_chunk(chunk, ciphertext);
            self.append_piece(piece, split_depth)?;
            if !is_continued {
                return Ok(());
            }
        }
    }

    /// Returns the piece for a chunk. Its part of `ciphertext` goes into the data pack only if it is new, and this
    /// backup has not packed it already.
    fn pack_chunk(&mut self, chunk: EncryptedChunk, ciphertext: &[u8]) -> Piece {
        let EncryptedChunk { reference, new_ciphertext, looks_encrypted, .. } = chunk;
        // Only a file's first chunk decides whether it counts as encrypted, which is a sign of ransomware.
        self.file_looks_encrypted.get_or_insert(looks_encrypted);
        self.stats.bytes_read += u64::from(reference.len);
        if let Some(range) = new_ciphertext
            && self.unindexed_chunks.insert(reference.id)
        {
            if !self.data_pack.has_space_for(range.len()) {
                self.close_pack(PackKind::Data);
            }
            self.data_pack.take_buffer_if_empty(&self.buffers);
            self.data_pack.writer.push(reference.id, &ciphertext[range]);
            self.count_new_chunk(&reference);
            if self.data_pack.is_full() {
                self.close_pack(PackKind::Data);
            }
        }
        Piece::Chunk(reference)
    }

    /// Appends a piece to the current file. `split_depth` is its size if it is a small chunk.
    pub(super) fn append_piece(&mut self, piece: Piece, split_depth: Option<SplitDepth>) -> Result<(), RepoError> {
        let split_depth = self.block_depth.or(split_depth);
        if self.small_chunks.as_ref().is_some_and(|run| Some(run.depth) != split_depth || run.is_full()) {
            self.end_small_chunks()?;
        }
        let Some(depth) = split_depth else { return self.push_to_file(piece) };
        self.small_chunks.get_or_insert_with(|| SmallChunkRun { depth, chunks: Vec::new() }).chunks.push(piece);
        Ok(())
    }

    /// Turns the small chunks at the end of the current file into one of its pieces.
    pub(super) fn end_small_chunks(&mut self) -> Result<(), RepoError> {
        let Some(run) = self.small_chunks.take() else { return Ok(()) };
        let piece = run.wrap(&mut |node| self.store_node(node))?;
        self.push_to_file(piece)
    }

    /// Stores the remaining lists of the current file, and returns the pieces for its entry.
    pub(super) fn finish_pieces(&mut self) -> Result<Content, RepoError> {
        self.end_small_chunks()?;
        std::mem::take(&mut self.file_pieces).finish(&mut |node| self.store_node(node))
    }

    fn push_to_file(&mut self, piece: Piece) -> Result<(), RepoError> {
        let mut piece_list = std::mem::take(&mut self.file_pieces);
        piece_list.push(piece, &mut |node| self.store_node(node))?;
        self.file_pieces = piece_list;
        Ok(())
    }
}
