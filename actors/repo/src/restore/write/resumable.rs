//! Resumes the temporary file that an interrupted restore has left.
//!
//! Invariant: only a prefix whose every byte has been compared with the snapshot is kept, and the rest is cut off. The
//! file must be one that nobody but this account can have written, and that no other restore has open.

use std::sync::{Arc, Mutex, PoisonError};

use env::files::{Kind, Metadata, SourceFile, TargetFile};

use crate::restore::{
    attributes::privileges::RestoreRights,
    has_unfinished_mode,
    steps::{FilePart, FilePiece},
    target::destination::{EntryDestination, InodeIdentity},
};

/// A temporary file of an earlier restore. The comparison reads it ahead of the write stage.
pub struct ResumableFile {
    len: u64,
    /// `None` once a piece has differed.
    reader: Mutex<Option<Box<dyn SourceFile>>>,
    /// `None` once the write stage has taken it.
    writer: Mutex<Option<Box<dyn TargetFile>>>,
}

impl ResumableFile {
    /// Opens the temporary file of a destination, given the file's first part. One that cannot be resumed is removed,
    /// because this restore may never overwrite it, and may need the space.
    pub fn take_over(
        destination: &EntryDestination,
        first_part: &FilePart,
        rights: &RestoreRights,
    ) -> Option<Arc<Self>> {
        let temporary = destination.temporary();
        // Only a file that spans several batches is resumed.
        let resumable = if first_part.is_last { None } else { Self::open(&temporary, rights) };
        if resumable.is_none() {
            // A leftover temporary file is harmless.
            let _ = temporary.remove();
        }
        resumable
    }

    /// Opens a temporary file for reading and for writing. Returns `None` if it cannot be resumed, or if it was
    /// replaced between the calls.
    fn open(temporary: &EntryDestination, rights: &RestoreRights) -> Option<Arc<Self>> {
        temporary.stat().ok()?.filter(|existing| is_resumable(existing, rights))?;
        let writer = temporary.directory.reopen_file(temporary.name().ok()?).ok()?;
        // Check again through the handle, because the name may lead to another file by now.
        let existing = writer.metadata().ok().filter(|existing| is_resumable(existing, rights))?;
        let reader = temporary.open().ok()?;
        if InodeIdentity::of(&reader.metadata().ok()?) != InodeIdentity::of(&existing) {
            return None;
        }
        Some(Arc::new(Self { len: existing.len, reader: Mutex::new(Some(reader)), writer: Mutex::new(Some(writer)) }))
    }

    /// Marks the file's next pieces as resumed, up to the first for which `is_same` fails.
    pub fn mark_matching_prefix(
        &self,
        pieces: &mut [FilePiece],
        mut is_same: impl FnMut(&mut dyn SourceFile, &FilePiece) -> bool,
    ) {
        let mut reader = self.reader.lock().unwrap_or_else(PoisonError::into_inner);
        for file_piece in pieces {
            let Some(source) = reader.as_mut() else { return };
            file_piece.is_resumed = file_piece.offset.saturating_add(file_piece.piece.len()) <= self.len
                && is_same(&mut **source, file_piece);
            if !file_piece.is_resumed {
                *reader = None;
            }
        }
    }

    /// Ends the comparison. Some systems rename only closed files.
    pub fn close_reader(&self) {
        *self.reader.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    pub fn take_writer(&self) -> Option<Box<dyn TargetFile>> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

fn is_resumable(existing: &Metadata, rights: &RestoreRights) -> bool {
    // On a file system without modes, a new file would be no more private than this one.
    let is_private = existing.uid == rights.own_ids.0 && (has_unfinished_mode(existing) || !rights.target_stores_modes);
    existing.kind == Kind::File && existing.links == 1 && existing.len > 0 && is_private
}
