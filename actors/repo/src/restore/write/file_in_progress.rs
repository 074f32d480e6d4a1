//! The state of a file that is being restored, which may last for several batches.

use std::{io, ops::Range};

use env::files::{Limitation, SourceFile, TargetFile, UnsupportedMetadata};

use super::write_failures::WriteRefusal;
use crate::restore::{
    steps::{PlannedPart, TargetState},
    target::destination::EntryDestination,
};

/// A file being restored.
pub struct FileInProgress {
    pub destination: EntryDestination,
    /// Whether the destination did not exist.
    pub is_new: bool,
    /// `None` until the first write is needed, and after a failure.
    pub handle: Option<Box<dyn TargetFile>>,
    /// The temporary file, unless the file is written in place.
    pub temporary: Option<EntryDestination>,
    /// The existing file, opened when data is first copied from it.
    pub existing_file: Option<Box<dyn SourceFile>>,
    /// The range that has yet to be copied from it.
    pub range_to_copy: Option<Range<u64>>,
    /// The verified length of a resumed file, until the bytes after it have been cut off.
    pub resumed_len: Option<u64>,
    /// The reason why the file was abandoned.
    pub failure: Option<FileWriteFailure>,
    pub bytes_written: u64,
    /// The number of bytes that could not be restored. `first_error` holds the first error.
    pub bytes_lost: u64,
    /// Whether stored data of the file could not be read.
    pub has_damage: bool,
    pub first_error: Option<String>,
}

pub struct FileWriteFailure {
    pub reason: String,
    pub refusal: Option<WriteRefusal>,
    pub limitation: Option<Limitation>,
    pub is_reported: bool,
}

impl FileInProgress {
    pub fn new(planned: &PlannedPart) -> Self {
        Self {
            destination: planned.destination.clone(),
            is_new: matches!(planned.target_state, TargetState::New),
            handle: None,
            temporary: None,
            existing_file: None,
            range_to_copy: None,
            resumed_len: None,
            failure: None,
            bytes_written: 0,
            bytes_lost: 0,
            has_damage: false,
            first_error: None,
        }
    }

    /// Abandons the file after a write of `failed_write_bytes` bytes failed, and removes it to free its space.
    pub fn abandon(&mut self, error: &io::Error, failed_write_bytes: u64) {
        if self.handle.take().is_some() {
            let created = self.temporary.take().or_else(|| self.is_new.then(|| self.destination.clone()));
            // The next restore replaces a leftover temporary file.
            if let Some(created) = created {
                let _ = created.remove();
            }
        }
        let reason = self.not_restored_message(&error.to_string());
        let refusal = WriteRefusal::of(error, self.bytes_written + failed_write_bytes);
        let limitation =
            UnsupportedMetadata::of(error).and_then(|unsupported| unsupported.limitations.first().copied());
        self.failure = Some(FileWriteFailure { reason, refusal, limitation, is_reported: false });
    }

    /// The refusal, if the file failed because the target is full or read-only.
    pub fn refusal(&self) -> Option<WriteRefusal> {
        self.failure.as_ref()?.refusal
    }

    pub fn not_restored_message(&self, reason: &str) -> String {
        not_restored_message(self.is_new, reason)
    }
}

/// The message for a file that was not restored at all.
pub fn not_restored_message(is_new: bool, reason: &str) -> String {
    let kept = if is_new { "" } else { ", and the existing file was kept" };
    format!("it could not be restored{kept}: {reason}")
}
