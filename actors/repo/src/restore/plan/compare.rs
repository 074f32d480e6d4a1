//! Compares existing files with the snapshot without downloading data: the key derived from the local bytes must match
//! the key in the snapshot's tree. A guest cannot derive keys, and encrypts the bytes to compare the chunk's id instead.
//!
//! Invariant: a piece is reused only if its local bytes were read and yield that key or id, and no unauthorized user
//! can write to the file. Unreadable pieces are fetched.

use std::sync::Arc;

use env::files::{Metadata, SourceFile};
use probe::Limit;
use protocol::{format::content::Piece, kernels::resize_zeroed};

use crate::{
    context::RepoContext,
    encrypt::ChunkEncryptor,
    error::RepoError,
    keys::RepoKeys,
    restore::{
        steps::{FilePiece, PlannedPart, TargetState},
        target::destination::{self, EntryDestination},
    },
};

/// The buffer size for checking that a range contains only zeros.
const ZEROS_BYTES: usize = 256 << 10;

/// Marks the pieces that match the existing files, using all cores.
pub async fn mark_reusable_pieces(
    context: &RepoContext,
    parts: Vec<PlannedPart>,
) -> Result<Vec<PlannedPart>, RepoError> {
    if !parts.iter().any(|part| part.resumable.is_some() || matches!(part.target_state, TargetState::ExistingFile(_))) {
        return Ok(parts);
    }
    let tasks = split_among_cores(parts, context.cores()).into_iter().map(|mut parts| {
        let keys = context.keys.clone();
        context.run_blocking(move || {
            let mut comparer = PieceComparer { keys, buffer: Vec::new(), encryptor: None };
            for part in parts.iter_mut() {
                comparer.mark_part(part);
            }
            Ok(parts)
        })
    });
    let compared: Result<Vec<Vec<PlannedPart>>, RepoError> =
        futures_util::future::join_all(tasks).await.into_iter().collect();
    Ok(compared?.into_iter().flatten().collect())
}

/// Splits parts into shares of about the same work, in order.
pub fn split_among_cores(parts: Vec<PlannedPart>, cores: usize) -> Vec<Vec<PlannedPart>> {
    // Each file counts as this many more bytes, so that small files are spread over the cores too.
    const FILE_COST: u64 = 64 << 10;
    let cost = |planned: &PlannedPart| {
        FILE_COST + planned.part.pieces.iter().map(|file_piece| file_piece.piece.len()).sum::<u64>()
    };
    let cost_per_share = parts.iter().map(cost).sum::<u64>() / cores as u64 + 1;
    let mut shares: Vec<Vec<PlannedPart>> = Vec::new();
    let mut current_cost = cost_per_share;
    for part in parts {
        if current_cost >= cost_per_share {
            shares.push(Vec::new());
            current_cost = 0;
        }
        current_cost += cost(&part);
        if let Some(share) = shares.last_mut() {
            share.push(part);
        }
    }
    shares
}

/// How a file that is too short compares with the start of the snapshot's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PrefixMatch {
    /// Each whole piece has the snapshot's bytes, or the zeros that a power failure leaves.
    Same,
    /// It was edited.
    Different,
    /// It is shorter than the first chunk, or cannot be read.
    Unknown,
}

/// Compares an existing file that is too short with the start of the snapshot's, to tell a file that a power failure
/// has cut from one that was edited. Blocks.
pub fn compare_prefix(
    keys: Arc<RepoKeys>,
    destination: &EntryDestination,
    existing: &Metadata,
    pieces: &[FilePiece],
) -> PrefixMatch {
    let Some(mut source) = open_if_unchanged(destination, existing) else { return PrefixMatch::Unknown };
    let mut comparer = PieceComparer { keys, buffer: Vec::new(), encryptor: None };
    let mut prefix_match = PrefixMatch::Unknown;
    for file_piece in pieces.iter().take_while(|file_piece| file_piece.offset < existing.len) {
        let mut file_piece = file_piece.clone();
        // Inline bytes can be compared in part. A chunk is known only by its hash, and must be there in full.
        if let Piece::Bytes(bytes) = &mut file_piece.piece {
            bytes.0.truncate(usize::try_from(existing.len - file_piece.offset).unwrap_or(usize::MAX));
        }
        let end = file_piece.offset.saturating_add(file_piece.piece.len());
        if end > existing.len {
            break;
        }
        let is_same = comparer.matches_piece(&mut *source, &file_piece).unwrap_or(false);
        // Zeros are what a power failure leaves, and no sign of an edit.
        if !is_same && !comparer.is_range_zero(&mut *source, file_piece.offset, end).unwrap_or(false) {
            return PrefixMatch::Different;
        }
        prefix_match = PrefixMatch::Same;
    }
    prefix_match
}

struct PieceComparer {
    keys: Arc<RepoKeys>,
    buffer: Vec<u8>,
    encryptor: Option<ChunkEncryptor>,
}

impl PieceComparer {
    /// Marks the pieces of a part that need no download, because an interrupted restore has written them or the
    /// existing file has the same bytes. A file that unauthorized users can write to is not compared.
    fn mark_part(&mut self, planned: &mut PlannedPart) {
        self.mark_resumed_pieces(planned);
        let TargetState::ExistingFile(existing) = &planned.target_state else { return };
        // Such a user could change the bytes after they have been compared.
        if destination::is_writable_by_outsiders(existing, &planned.part.attributes) {
            return;
        }
        let Some(mut source) = open_if_unchanged(&planned.destination, existing) else { return };
        for file_piece in planned.part.pieces.iter_mut().filter(|file_piece| !file_piece.is_resumed) {
            let end = file_piece.offset.saturating_add(file_piece.piece.len());
            file_piece.is_unchanged =
                end <= existing.len && self.matches_piece(&mut *source, file_piece).unwrap_or(false);
        }
    }

    /// Marks the pieces that the temporary file of an interrupted restore already has, so that they are not downloaded
    /// again. Removes that file if even its first piece differs.
    fn mark_resumed_pieces(&mut self, planned: &mut PlannedPart) {
        let Some(resumable) = &planned.resumable else { return };
        let part = &mut planned.part;
        resumable.mark_matching_prefix(&mut part.pieces, |source, file_piece| {
            self.matches_piece(source, file_piece).unwrap_or(false)
        });
        // Some systems rename only closed files.
        if part.is_last {
            resumable.close_reader();
        }
        let has_nothing_to_resume =
            part.is_first && part.pieces.first().is_some_and(|file_piece| !file_piece.is_resumed);
        if has_nothing_to_resume {
            drop(resumable.take_writer());
            planned.resumable = None;
            // If it stays, it is replaced when the file is written.
            let _ = planned.destination.temporary().remove();
        }
    }

    /// Whether a local file has a piece's bytes at the piece's offset. A chunk is compared by its key, or by its id if
    /// a guest restores it.
    fn matches_piece(&mut self, source: &mut dyn SourceFile, file_piece: &FilePiece) -> std::io::Result<bool> {
        let reference = match &file_piece.piece {
            Piece::Chunk(reference) => *reference,
            Piece::Hole(len) => return self.is_range_zero(source, file_piece.offset, file_piece.offset + len),
            Piece::Bytes(bytes) => {
                source.seek(file_piece.offset);
                resize_zeroed(&mut self.buffer, bytes.0.len());
                return Ok(read_full(source, &mut self.buffer)? && self.buffer == bytes.0);
            }
            Piece::List(_) => return Ok(false),
        };

        // Without the key the chunk can be neither compared nor restored. The fetch reports the error.
        let Ok((cipher, chunk_key)) = self.keys.cipher_and_chunk_key(reference.under) else { return Ok(false) };
        source.seek(file_piece.offset);
        resize_zeroed(&mut self.buffer, reference.len as usize);
        if !read_full(source, &mut self.buffer)? {
            return Ok(false);
        }

        if let Some(chunk_key) = chunk_key {
            return Ok(chunk_key.message_key(&self.buffer) == reference.key);
        }
        // A guest cannot derive the key, and encrypts the local bytes to compare the id instead.
        if self.encryptor.is_none() {
            self.encryptor = ChunkEncryptor::new(self.keys.domain.codec).ok();
        }
        Ok(self
            .encryptor
            .as_mut()
            .is_some_and(|encryptor| encryptor.encrypts_to_chunk(cipher, &reference, &self.buffer)))
    }

    /// Whether the bytes from `offset` to `end` are all zero. Holes are not read.
    fn is_range_zero(&mut self, source: &mut dyn SourceFile, mut offset: u64, end: u64) -> std::io::Result<bool> {
        while let Some(data) = source.data_after(offset)?.filter(|data| data.start < end) {
            offset = data.start;
            while offset < data.end.min(end) {
                let len = (data.end.min(end) - offset).min(probe::limit(Limit::RestoreBufferBytes, ZEROS_BYTES) as u64);
                resize_zeroed(&mut self.buffer, len as usize);
                source.seek(offset);
                if !read_full(source, &mut self.buffer)? || self.buffer.iter().any(|byte| *byte != 0) {
                    return Ok(false);
                }
                offset += len;
            }
        }
        Ok(true)
    }
}

/// Opens the existing file. Returns `None` if it is unreadable or no longer matches `existing`.
pub fn open_if_unchanged(destination: &EntryDestination, existing: &Metadata) -> Option<Box<dyn SourceFile>> {
    let source = destination.open().ok()?;
    source.metadata().is_ok_and(|current| is_unchanged(&current, existing)).then_some(source)
}

/// Whether a file's metadata `current` shows no change since it was `earlier`.
pub fn is_unchanged(current: &Metadata, earlier: &Metadata) -> bool {
    let stamp = |metadata: &Metadata| {
        let Metadata { device, inode, len, mtime, .. } = *metadata;
        (device, inode, len, mtime)
    };
    // The restore itself changes the ctime when it replaces another hard link to the file.
    stamp(current) == stamp(earlier) && (current.ctime == earlier.ctime || current.links < earlier.links)
}

/// Fills the buffer, and returns whether the file had enough bytes for it.
pub fn read_full(source: &mut dyn SourceFile, mut buffer: &mut [u8]) -> std::io::Result<bool> {
    while !buffer.is_empty() {
        match source.read(buffer)? {
            0 => return Ok(false),
            len => buffer = &mut buffer[len..],
        }
    }
    Ok(true)
}
