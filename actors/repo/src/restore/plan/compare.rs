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
    context::Context,
    encrypt::ChunkEncryptor,
    error::RepoError,
    keys::Keys,
    restore::{
        steps::{PieceAt, PlannedPart, TargetState},
        target::destination::{self, Destination},
    },
};

/// The buffer size for checking that a range contains only zeros.
const ZEROS_BYTES: usize = 256 << 10;

/// Marks the pieces that match the existing files, using all cores.
pub async fn compare(context: &Context, parts: Vec<PlannedPart>) -> Result<Vec<PlannedPart>, RepoError> {
    if !parts.iter().any(|part| part.partial.is_some() || matches!(part.target_state, TargetState::Amend(_))) {
        return Ok(parts);
    }
    let jobs = share(parts, context.cores()).into_iter().map(|mut parts| {
        let keys = context.keys.clone();
        context.run(move || {
            let mut comparer = Comparer { keys, buffer: Vec::new(), encryptor: None };
            for part in parts.iter_mut() {
                comparer.part(part);
            }
            Ok(parts)
        })
    });
    let compared: Result<Vec<Vec<PlannedPart>>, RepoError> =
        futures_util::future::join_all(jobs).await.into_iter().collect();
    Ok(compared?.into_iter().flatten().collect())
}

/// Splits parts into runs of about the same work, in order.
pub fn share(parts: Vec<PlannedPart>, cores: usize) -> Vec<Vec<PlannedPart>> {
    const FILE_COST: u64 = 64 << 10;
    let cost = |placed: &PlannedPart| FILE_COST + placed.part.pieces.iter().map(|at| at.piece.len()).sum::<u64>();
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
pub enum Start {
    /// Each whole piece has the snapshot's bytes, or the zeros that a power failure leaves.
    Same,
    /// It was edited.
    Different,
    /// It is shorter than the first chunk, or cannot be read.
    Unknown,
}

/// Compares a file that is too short with the pieces that it is long enough for. Blocks.
pub fn compare_start(keys: Arc<Keys>, destination: &Destination, found: &Metadata, pieces: &[PieceAt]) -> Start {
    let Some(mut source) = open_as_found(destination, found) else { return Start::Unknown };
    let mut comparer = Comparer { keys, buffer: Vec::new(), encryptor: None };
    let mut start = Start::Unknown;
    for at in pieces.iter().take_while(|at| at.offset < found.len) {
        let mut at = at.clone();
        if let Piece::Bytes(bytes) = &mut at.piece {
            bytes.0.truncate(usize::try_from(found.len - at.offset).unwrap_or(usize::MAX));
        }
        let end = at.offset.saturating_add(at.piece.len());
        if end > found.len {
            break;
        }
        let is_same = comparer.is_same(&mut *source, &at).unwrap_or(false);
        // Zeros are what a power failure leaves, and no sign of an edit.
        if !is_same && !comparer.is_zero(&mut *source, at.offset, end).unwrap_or(false) {
            return Start::Different;
        }
        start = Start::Same;
    }
    start
}

struct Comparer {
    keys: Arc<Keys>,
    buffer: Vec<u8>,
    encryptor: Option<ChunkEncryptor>,
}

impl Comparer {
    /// Marks the pieces of a part that need no download, because an interrupted restore has written them or the
    /// existing file has the same bytes. A file that unauthorized users can write to is not compared.
    fn part(&mut self, placed: &mut PlannedPart) {
        self.resume(placed);
        let TargetState::Amend(found) = &placed.target_state else { return };
        if destination::is_foreign(found, &placed.part.attributes) {
            return;
        }
        let Some(mut source) = open_as_found(&placed.destination, found) else { return };
        for at in placed.part.pieces.iter_mut().filter(|at| !at.is_resumed) {
            let end = at.offset.saturating_add(at.piece.len());
            at.same = end <= found.len && self.is_same(&mut *source, at).unwrap_or(false);
        }
    }

    /// Marks the pieces that an interrupted restore has written, and removes its file if there are none.
    fn resume(&mut self, placed: &mut PlannedPart) {
        let Some(partial) = &placed.partial else { return };
        let part = &mut placed.part;
        partial.verify(&mut part.pieces, |source, at| self.is_same(source, at).unwrap_or(false));
        if part.last {
            partial.close_reader();
        }
        let has_nothing_to_resume = part.first && part.pieces.first().is_some_and(|at| !at.is_resumed);
        if has_nothing_to_resume {
            drop(partial.take_writer());
            placed.partial = None;
            // If it stays, it is replaced when the file is written.
            let _ = placed.destination.temporary().remove();
        }
    }

    /// Whether a local file has a piece's bytes at the piece's offset. A chunk is compared by its key, or by its id if
    /// a guest restores it.
    fn is_same(&mut self, source: &mut dyn SourceFile, at: &PieceAt) -> std::io::Result<bool> {
        let reference = match &at.piece {
            Piece::Chunk(reference) => *reference,
            Piece::Hole(len) => return self.is_zero(source, at.offset, at.offset + len),
            Piece::Bytes(bytes) => {
                source.seek(at.offset);
                resize_zeroed(&mut self.buffer, bytes.0.len());
                return Ok(read_full(source, &mut self.buffer)? && self.buffer == bytes.0);
            }
            Piece::List(_) => return Ok(false),
        };

        // Without the key the chunk can be neither compared nor restored. The fetch reports the error.
        let Ok((cipher, chunk_key)) = self.keys.opening(reference.under) else { return Ok(false) };
        source.seek(at.offset);
        resize_zeroed(&mut self.buffer, reference.len as usize);
        if !read_full(source, &mut self.buffer)? {
            return Ok(false);
        }

        if let Some(chunk_key) = chunk_key {
            return Ok(chunk_key.of(&self.buffer) == reference.key);
        }
        // A guest cannot derive the key, and encrypts the local bytes to compare the id instead.
        if self.encryptor.is_none() {
            self.encryptor = ChunkEncryptor::new(self.keys.domain.codec).ok();
        }
        Ok(self.encryptor.as_mut().is_some_and(|encryptor| encryptor.reproduces(cipher, &reference, &self.buffer)))
    }

    /// Whether the bytes from `at` to `end` are all zero. Holes are not read.
    fn is_zero(&mut self, source: &mut dyn SourceFile, mut at: u64, end: u64) -> std::io::Result<bool> {
        while let Some(data) = source.data_after(at)?.filter(|data| data.start < end) {
            at = data.start;
            while at < data.end.min(end) {
                let len = (data.end.min(end) - at).min(probe::limit(Limit::RestoreBufferBytes, ZEROS_BYTES) as u64);
                resize_zeroed(&mut self.buffer, len as usize);
                source.seek(at);
                if !read_full(source, &mut self.buffer)? || self.buffer.iter().any(|byte| *byte != 0) {
                    return Ok(false);
                }
                at += len;
            }
        }
        Ok(true)
    }
}

/// Opens the existing file. Returns `None` if it is unreadable or no longer matches `found`.
pub fn open_as_found(destination: &Destination, found: &Metadata) -> Option<Box<dyn SourceFile>> {
    let source = destination.open().ok()?;
    source.metadata().is_ok_and(|now| is_unchanged(&now, found)).then_some(source)
}

/// Whether a file's metadata `now` shows no change since it was `found`.
pub fn is_unchanged(now: &Metadata, found: &Metadata) -> bool {
    let stamp = |metadata: &Metadata| {
        let Metadata { device, inode, len, mtime, .. } = *metadata;
        (device, inode, len, mtime)
    };
    // The restore itself changes the ctime when it replaces another hard link to the file.
    stamp(now) == stamp(found) && (now.ctime == found.ctime || now.links < found.links)
}

/// Fills the buffer; false if the file ends before.
pub fn read_full(source: &mut dyn SourceFile, mut buffer: &mut [u8]) -> std::io::Result<bool> {
    while !buffer.is_empty() {
        match source.read(buffer)? {
            0 => return Ok(false),
            len => buffer = &mut buffer[len..],
        }
    }
    Ok(true)
}
