//! Handles a target that is full or not writable. A failed write reveals the limit, and files that cannot fit either
//! are then not downloaded.
//!
//! Invariant: a file is skipped only if it needs at least as much space as one that was refused while nothing else was
//! being written and, for a full disk, the reported free space confirms it. Quotas cannot be confirmed. Read-only
//! errors and quotas that bind root may be specific to a directory, so they are applied only there.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::{Mutex, MutexGuard, PoisonError},
};

use env::files::Metadata;
use protocol::path::{Path, PathBuf};

use super::file_in_progress::not_restored_message;
use crate::restore::{
    steps::{FilePart, PlannedPart, RestoreBatch, TargetState},
    target::destination::EntryDestination,
};

/// The abandoned files that are remembered: far more than the batches that are loaded or written, which add one each.
const ABANDONED_FILES_MAX: usize = 64;

/// The limits of the target that failed writes have revealed.
pub struct WriteFailures {
    state: Mutex<WriteFailureState>,
    /// Root is exempt from user quotas.
    is_root: bool,
}

#[derive(Default)]
struct WriteFailureState {
    /// The smallest refused write in each scope.
    refusals: BTreeMap<RefusalScope, WriteRefusal>,
    /// The last abandoned files, whose remaining parts must not be written.
    abandoned_files: VecDeque<PathBuf>,
}

/// The device to which a refusal applies, with an inode if it applies to only one directory.
type RefusalScope = (u64, Option<u64>);

/// A write that failed because the target is full or read-only.
#[derive(Debug, Clone, Copy)]
pub struct WriteRefusal {
    /// A lower bound on the space that the file needed.
    needed_bytes: u64,
    pub reason: io::ErrorKind,
}

impl WriteRefusal {
    /// Returns `None` if the error does not affect other files.
    pub fn of(error: &io::Error, bytes: u64) -> Option<Self> {
        let reason = error.kind();
        let is_refused = is_out_of_space(reason) || reason == io::ErrorKind::ReadOnlyFilesystem;
        is_refused.then_some(Self { needed_bytes: bytes, reason })
    }
}

/// Whether the disk or the quota is full.
pub fn is_out_of_space(reason: io::ErrorKind) -> bool {
    matches!(reason, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether nothing more can be written to a file.
pub fn ends_file_write(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::FileTooLarge || WriteRefusal::of(error, 0).is_some()
}

impl WriteFailures {
    pub fn new(is_root: bool) -> Self {
        Self { state: Mutex::default(), is_root }
    }

    /// Decides whether a refusal applies to the whole device or only to the directory in which it occurred.
    fn scope_of(&self, refusal: WriteRefusal, directory: &Metadata) -> RefusalScope {
        // Root is exempt from user quotas, so its quota error may be specific to the directory, like a read-only one.
        let is_everywhere = match refusal.reason {
            io::ErrorKind::QuotaExceeded => !self.is_root,
            reason => reason == io::ErrorKind::StorageFull,
        };
        (directory.device, (!is_everywhere).then_some(directory.inode))
    }

    fn state(&self) -> MutexGuard<'_, WriteFailureState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a refused write.
    pub fn record_refusal(&self, destination: &EntryDestination, refusal: WriteRefusal) {
        // If stat fails, writes to the directory will report their own errors.
        let Ok(directory) = destination.directory.metadata() else { return };
        let mut state = self.state();
        let smallest = state.refusals.entry(self.scope_of(refusal, &directory)).or_insert(refusal);
        if refusal.needed_bytes < smallest.needed_bytes {
            *smallest = refusal;
        }
    }

    /// Forgets quota refusals after a file was replaced, because the remaining quota is then unknown.
    pub fn forget_quota_refusals(&self) {
        self.state().refusals.retain(|_, refusal| refusal.reason != io::ErrorKind::QuotaExceeded);
    }

    /// Whether any refusal is recorded.
    pub fn has_refusals(&self) -> bool {
        !self.state().refusals.is_empty()
    }

    /// Marks an unfinished file as abandoned.
    pub fn abandon_file(&self, path: &Path) {
        let abandoned = &mut self.state().abandoned_files;
        abandoned.push_front(path.into());
        abandoned.truncate(ABANDONED_FILES_MAX);
    }

    pub fn is_abandoned(&self, path: &Path) -> bool {
        self.state().abandoned_files.iter().any(|abandoned| abandoned == path)
    }

    /// Removes the rest of an abandoned file from a batch that was planned before the failure.
    pub fn drop_abandoned_parts(&self, batch: &mut RestoreBatch) {
        batch.parts.retain(|planned| planned.part.is_first || !self.is_abandoned(&planned.destination.path));
    }

    /// Removes the files that start in this batch and that earlier failed writes show cannot fit, so that they are not
    /// downloaded. Each is reported as refused.
    pub fn drop_files_without_space(&self, batch: &mut RestoreBatch) {
        let outcome = &mut batch.outcome;
        batch.parts.retain(|PlannedPart { destination, target_state, part, .. }| {
            let needed_bytes = if part.is_first { min_space_needed(part) } else { 0 };
            let refused = if needed_bytes > 0 { self.predicted_error(destination, needed_bytes) } else { None };
            if let Some(reason) = refused {
                if !part.is_last {
                    self.abandon_file(&destination.path);
                }
                outcome.record_refusal(
                    &destination.path,
                    not_restored_message(matches!(target_state, TargetState::New), &reason.to_string()),
                    reason,
                );
            }
            refused.is_none()
        });
    }

    /// The error that writing `needed_bytes` bytes is known to cause, if any.
    fn predicted_error(&self, destination: &EntryDestination, needed_bytes: u64) -> Option<io::ErrorKind> {
        // If stat fails, writes to the directory will report their own errors.
        let directory = destination.directory.metadata().ok()?;
        // A refusal is recorded either for the whole device or for one directory.
        let refusals =
            [None, Some(directory.inode)].map(|inode| self.state().refusals.get(&(directory.device, inode)).copied());
        let mut refusals = refusals.into_iter().flatten().filter(|refusal| needed_bytes >= refusal.needed_bytes);
        let has_space = || destination.directory.free_space().is_ok_and(|free| needed_bytes <= free);
        // A disk that was full may have free space again. The other refusals cannot be checked.
        refusals
            .find(|refusal| refusal.reason != io::ErrorKind::StorageFull || !has_space())
            .map(|refusal| refusal.reason)
    }
}

/// A lower bound on the space that a file needs, given its first part. Later parts may be holes.
fn min_space_needed(part: &FilePart) -> u64 {
    // An unchanged file may need no write, and the zeros of an image become holes.
    if part.pieces.iter().all(|piece| piece.is_unchanged) || part.is_image {
        return 0;
    }
    part.pieces
        .iter()
        .filter(|file_piece| !file_piece.is_hole() && !file_piece.is_resumed)
        .map(|file_piece| file_piece.piece.len())
        .sum()
}
