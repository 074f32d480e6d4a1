//! Writes restored files.
//!
//! The files of a batch are fetched and written together. A part is the portion of one file in a batch.
//!
//! Invariant: an existing file stays until its replacement is complete. A power failure during the restore can still
//! lose both, which the next restore repairs. A file that spans batches or replaces an entry is written under a
//! temporary name and renamed; the next restore resumes it. A new file that is only partly recoverable gets the suffix
//! `.nuthatch-damaged`; one that the target refuses is removed. A small new file is written in place with the mode
//! `UNFINISHED_FILE_MODE`, so that any later restore rewrites it if this one is killed.

use std::{io, ops::Range, sync::Arc};

use env::files::{CHATTR_FLAGS, IMMUTABLE_FLAGS, Kind, Limitation, Metadata, TargetFile};
use protocol::{format::content::Piece, path::Path};

use super::{
    copy,
    file_in_progress::FileInProgress,
    locks::{InodeLock, LockedEntry},
    write_failures::{self, WriteFailures},
};
use crate::{
    progress::RunProgress,
    restore::{
        OverwritePolicy, RestoreOutcome,
        attributes::privileges::RestoreRights,
        plan::compare,
        steps::{FilePiece, PlannedPart, TargetState},
        target::destination::{self, EntryDestination, InodeIdentity},
    },
    view::fetch::FetchedChunks,
};

/// Unchanged pieces are copied together, so that a clone has few extents, but no more than this, so that progress shows.
const UNCHANGED_BYTES_MAX: u64 = 256 << 20;
/// Holes that add up to less than this are not worth a note if the target fills them.
const HOLES_NOTED_BYTES_MIN: u64 = 1 << 20;

/// Writes one worker's share of a batch.
pub struct PartWriter {
    pub rights: RestoreRights,
    pub overwrite: OverwritePolicy,
    pub fetched: Arc<FetchedChunks>,
    pub progress: Arc<RunProgress>,
    /// The unfinished file of the previous part.
    pub unfinished_file: Option<FileInProgress>,
    pub outcome: RestoreOutcome,
    pub write_failures: Arc<WriteFailures>,
    /// Files that the target refused during parallel writes. They are retried one at a time afterwards.
    pub refused_files: Vec<(PlannedPart, FileInProgress)>,
    /// Locks that must wait until all hard links exist.
    pub deferred_locks: Vec<InodeLock>,
    /// Whether this is a retry, whose bytes the progress has counted already.
    pub is_retry: bool,
}

/// Sets the inode flags that a new file needs before the first write.
fn with_initial_flags(mut handle: Box<dyn TargetFile>, planned: &PlannedPart) -> Box<dyn TargetFile> {
    let flags = planned.part.attributes.flags & CHATTR_FLAGS;
    if flags != 0 {
        handle.begin(flags);
    }
    handle
}

fn has_long_holes(planned: &PlannedPart, file: &FileInProgress) -> bool {
    planned.part.file_len.saturating_sub(file.bytes_written) >= HOLES_NOTED_BYTES_MIN
}

/// Whether a written file must be found again by its identity, or checked for holes. Most small files need neither.
fn needs_final_metadata(planned: &PlannedPart, file: &FileInProgress) -> bool {
    let is_locked = planned.part.attributes.flags & IMMUTABLE_FLAGS != 0;
    file.temporary.is_some() || planned.part.link_source.is_some() || is_locked || has_long_holes(planned, file)
}

fn is_zeros(bytes: &[u8]) -> bool {
    const ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|block| ZEROS.starts_with(block))
}

impl PartWriter {
    /// Writes one part of a file, and finishes the file if it is the last. The parts of a file must come in order.
    pub fn write_part(&mut self, planned: PlannedPart) {
        let continued = if planned.part.is_first { None } else { self.unfinished_file.take() };
        let mut file = continued.unwrap_or_else(|| self.begin_file(&planned));

        for file_piece in &planned.part.pieces {
            if !self.is_retry {
                self.progress.bytes.add(file_piece.piece.len());
            }
            if file.failure.is_none() {
                self.write_piece(&planned, &mut file, file_piece);
            }
        }
        if let Some(error) = &planned.part.read_error {
            // The rest of the chunk list is unreadable, so the file is incomplete even if no piece has failed.
            file.bytes_lost = file.bytes_lost.max(1);
            file.has_damage = true;
            file.first_error.get_or_insert_with(|| error.full_message());
        }

        if planned.part.is_last {
            self.apply_deferred_work(&planned, &mut file);
        }
        if planned.part.is_last && file.failure.is_none() {
            self.finish_file(&planned, &mut file);
        }

        // Retry later: a larger file written in parallel may have used up the space, and frees it if it fails.
        if planned.part.is_first && planned.resumable.is_none() && file.refusal().is_some() {
            self.refused_files.push((planned, file));
        } else {
            self.report_and_carry_over(file, planned.part.is_last);
        }
    }

    /// Keeps an unfinished file for its next part, and reports its failure at most once.
    pub fn report_and_carry_over(&mut self, mut file: FileInProgress, is_last: bool) {
        let path = &file.destination.path;
        if let Some(failure) = file.failure.as_mut().filter(|failure| !failure.is_reported) {
            failure.is_reported = true;
            match (failure.refusal, failure.limitation) {
                (None, None) => self.outcome.problems.add(path, &*failure.reason),
                (None, Some(limitation)) => self.outcome.limitations.add(limitation, path, &failure.reason),
                (Some(refusal), _) => {
                    self.outcome.record_refusal(path, &*failure.reason, refusal.reason);
                    self.write_failures.record_refusal(&file.destination, refusal);
                }
            }
            // This stops the download of the file's remaining parts.
            if !is_last {
                self.write_failures.abandon_file(path);
            }
        }
        if !is_last {
            self.unfinished_file = Some(file);
        }
    }

    /// Starts a file: resumes an earlier temporary file, writes a new file of one part in place, or creates a temporary
    /// file. For an existing regular file, nothing is created yet.
    fn begin_file(&self, planned: &PlannedPart) -> FileInProgress {
        let mut file = FileInProgress::new(planned);
        if let Some(resumable) = &planned.resumable {
            file.handle = resumable.take_writer();
            file.temporary = Some(planned.destination.temporary());
            // Each verified piece raises this length, and the rest of the old file is cut off.
            file.resumed_len = Some(0);
            return file;
        }
        match planned.target_state {
            // The mode marks a file as unfinished, so writing in place is safe only where modes are stored.
            TargetState::New if planned.part.is_last && self.rights.target_stores_modes => {
                match planned.destination.create_file() {
                    Ok(handle) => file.handle = Some(with_initial_flags(handle, planned)),
                    Err(error) => file.abandon(&error, 0),
                }
            }
            TargetState::New | TargetState::OtherKind(_) => self.create_temporary(planned, &mut file, 0),
            // The temporary file is created at the first difference.
            TargetState::ExistingFile(_) => {}
        }
        file
    }

    /// Creates the temporary file and copies the first `unchanged_prefix_len` bytes of the existing file into it.
    fn create_temporary(&self, planned: &PlannedPart, file: &mut FileInProgress, unchanged_prefix_len: u64) {
        let temporary = planned.destination.temporary();
        match temporary.remove_if_present().and_then(|()| temporary.create_file()) {
            Ok(mut handle) => {
                // This keeps a concurrent restore from resuming the file while it is open.
                handle.claim();
                file.handle = Some(with_initial_flags(handle, planned));
                file.temporary = Some(temporary);
            }
            Err(error) => file.abandon(&error, 0),
        }
        if unchanged_prefix_len > 0 && file.failure.is_none() {
            self.copy_from_existing(planned, file, 0..unchanged_prefix_len);
        }
    }

    /// Writes one piece, unless it is resumed, unchanged or a hole. Unchanged pieces are collected, and later copied
    /// from the existing file. A piece that cannot be fetched or written counts as lost.
    fn write_piece(&self, planned: &PlannedPart, file: &mut FileInProgress, file_piece: &FilePiece) {
        let FilePiece { offset, ref piece, is_unchanged, is_resumed } = *file_piece;
        let end = offset + piece.len();
        if is_resumed {
            file.resumed_len = Some(end);
            file.bytes_written += if file_piece.is_hole() { 0 } else { piece.len() };
            return;
        }

        // Nothing is created until a piece differs from the existing file.
        if file.handle.is_none() {
            if is_unchanged {
                return;
            }
            self.create_temporary(planned, file, offset);
        }
        if is_unchanged {
            let start = file.range_to_copy.take().map_or(offset, |earlier| earlier.start);
            file.range_to_copy = Some(start..end);
            // A long run is copied in steps, so that the progress display moves.
            if end - start >= UNCHANGED_BYTES_MAX {
                self.apply_deferred_work(planned, file);
            }
            return;
        }

        self.apply_deferred_work(planned, file);
        // Without a handle the file has been abandoned, and its failure is recorded.
        let Some(handle) = &mut file.handle else { return };
        let plain = match piece {
            Piece::Hole(_) => return,
            Piece::Bytes(bytes) => Some(Ok(&bytes.0[..])),
            Piece::Chunk(reference) => self.fetched.chunks.get(&reference.id).map(|chunk| chunk.as_deref()),
            Piece::List(_) => None,
        };
        let reason = match plain {
            // The zeros of a device image become holes.
            Some(Ok(plain)) if planned.part.is_image && is_zeros(plain) => return,
            Some(Ok(plain)) => match handle.write_at(offset, plain) {
                Ok(()) => {
                    file.bytes_written += plain.len() as u64;
                    return;
                }
                Err(error) if write_failures::ends_file_write(&error) => {
                    return file.abandon(&error, plain.len() as u64);
                }
                Err(error) => error.to_string(),
            },
            Some(Err(error)) => {
                file.has_damage = true;
                error.full_message()
            }
            None => "a chunk was not fetched".into(),
        };

        file.bytes_lost += piece.len();
        file.first_error.get_or_insert(reason);
    }

    /// Completes the file up to the next piece. It cuts off the unverified rest of an interrupted restore's file, and
    /// copies the collected range of unchanged bytes from the existing file.
    fn apply_deferred_work(&self, planned: &PlannedPart, file: &mut FileInProgress) {
        if let Some((len, handle)) = file.resumed_len.take().zip(file.handle.as_mut())
            && let Err(error) = handle.truncate(len)
        {
            file.abandon(&error, 0);
        }
        if let Some(range) = file.range_to_copy.take()
            && file.failure.is_none()
        {
            self.copy_from_existing(planned, file, range);
        }
    }

    /// Copies a range of the existing file, skipping holes. An error that rules out further writes, such as a full
    /// disk, abandons the file. After any other, the range counts as lost.
    fn copy_from_existing(&self, planned: &PlannedPart, file: &mut FileInProgress, range: Range<u64>) {
        if let Err(error) = self.try_copy_from_existing(planned, file, range.clone()) {
            if write_failures::ends_file_write(&error) {
                return file.abandon(&error, copy::BUFFER_BYTES as u64);
            }
            file.bytes_lost += range.end - range.start;
            file.first_error.get_or_insert_with(|| format!("the existing file cannot be copied: {error}"));
        }
    }

    /// Copies a range of the existing file into the new one. Fails if it has changed since it was compared.
    fn try_copy_from_existing(
        &self,
        planned: &PlannedPart,
        file: &mut FileInProgress,
        range: Range<u64>,
    ) -> io::Result<()> {
        let TargetState::ExistingFile(existing) = &planned.target_state else { return Ok(()) };
        if file.existing_file.is_none() {
            file.existing_file = compare::open_if_unchanged(&planned.destination, existing);
        }
        let (Some(source), Some(handle)) = (&mut file.existing_file, &mut file.handle) else {
            return Err(io::Error::other("it changed during the restore"));
        };
        copy::copy_range(&mut **source, &mut **handle, range, &mut file.bytes_written)
    }

    /// Completes a file after its last piece. If every piece matched the existing file, that usually only gets its
    /// attributes. Otherwise the new file gets its length, attributes and name, or is reported as damaged.
    fn finish_file(&mut self, planned: &PlannedPart, file: &mut FileInProgress) {
        // Without a handle, no piece has differed from the existing file.
        if let (None, TargetState::ExistingFile(existing)) = (&file.handle, &planned.target_state) {
            if let Some(reason) = file.first_error.take() {
                return self.finish_damaged(planned, file, &reason);
            }
            match self.adjust_in_place(planned, existing) {
                Ok(true) => {
                    self.outcome.unchanged += 1;
                    self.progress.files.add(1);
                    return;
                }
                // The file cannot stay in place, so its matching content is copied into a new one.
                Ok(false) => self.create_temporary(planned, file, planned.part.file_len.min(existing.len)),
                Err(error) => return self.add_problem(&planned.destination.path, error.to_string()),
            }
        }

        if let Err(error) = file.handle.as_mut().map_or(Ok(()), |handle| handle.end(planned.part.file_len)) {
            if write_failures::ends_file_write(&error) {
                return file.abandon(&error, 0);
            }
            file.first_error.get_or_insert_with(|| error.to_string());
        }
        let Some(mut handle) = file.handle.take() else { return };
        if let (Some(source), TargetState::ExistingFile(existing)) = (file.existing_file.take(), &planned.target_state)
            && !source.metadata().is_ok_and(|current| compare::is_unchanged(&current, existing))
        {
            file.first_error.get_or_insert_with(|| "the existing file changed while it was being copied".into());
        }

        let attributes_result = handle.set_attributes(&planned.part.attributes);
        let metadata = needs_final_metadata(planned, file).then(|| handle.metadata());
        // An open handle prevents reuse of the inode number, but Windows file systems rename only closed files.
        let _open_handle = self.rights.target_stores_modes.then_some(handle);
        match file.first_error.take() {
            None => self.finish_complete(planned, file, metadata, attributes_result),
            Some(reason) => self.finish_damaged(planned, file, &reason),
        }
    }

    /// Restores the immutable and append-only flags. They forbid new hard links, so a file that has several names gets
    /// them at the end of the restore.
    fn set_or_defer_lock(&mut self, planned: &PlannedPart, identity: InodeIdentity) {
        let flags = planned.part.attributes.flags & IMMUTABLE_FLAGS;
        if flags == 0 {
            return;
        }
        let lock = InodeLock {
            entry: LockedEntry::File(planned.destination.clone(), identity),
            path: planned.destination.path.clone(),
            flags,
        };
        if planned.part.link_count > 1 { self.deferred_locks.push(lock) } else { lock.apply(&mut self.outcome) }
    }

    /// Sets the attributes of a file whose pieces all match. Returns false if it must be rewritten instead.
    fn adjust_in_place(&mut self, planned: &PlannedPart, existing: &Metadata) -> io::Result<bool> {
        let wanted = &planned.part.attributes;
        let links = planned.part.link_count;
        let has_attributes = || planned.destination.has_attributes(&self.rights, existing, wanted).unwrap_or(false);
        if existing.len != planned.part.file_len
            || self.overwrite.separates_links(existing, wanted, links, has_attributes)
        {
            return Ok(false);
        }
        let handle = planned.destination.open_unchanged(existing)?;
        let attributes_result = if destination::has_attributes(&*handle, &self.rights, existing, wanted) {
            Ok(())
        } else if destination::is_unsafe_in_place(existing, wanted, links) {
            // A foreign file is replaced rather than modified.
            return Ok(false);
        } else {
            let _unlocked = planned.destination.unlock(existing, wanted)?;
            handle.set_attributes(wanted)
        };

        let identity = InodeIdentity::of(&handle.metadata()?);
        if let Some(link_source) = &planned.part.link_source {
            link_source.record_restored(&planned.destination, identity);
        }
        self.set_or_defer_lock(planned, identity);
        self.outcome.record_attributes_result(&planned.destination.path, attributes_result);
        Ok(true)
    }

    /// Gives a completely written file its final name and its locks, and counts it in the outcome.
    fn finish_complete(
        &mut self,
        planned: &PlannedPart,
        file: &FileInProgress,
        metadata: Option<io::Result<Metadata>>,
        attributes_result: io::Result<()>,
    ) {
        // A sparse file that takes its full length on disk shows that the target cannot store holes.
        let has_filled_holes =
            has_long_holes(planned, file) && matches!(&metadata, Some(Ok(written)) if written.allocated >= written.len);
        let identity = metadata.map(|metadata| metadata.map(|metadata| InodeIdentity::of(&metadata)));
        if let (Some(temporary), Some(identity)) = (&file.temporary, &identity) {
            // A concurrent restore to the same target may have replaced the temporary file.
            let expected = identity.as_ref().map_err(|error| io::Error::new(error.kind(), error.to_string()));
            if let Err(error) = expected.and_then(|identity| temporary.open_verified(*identity)) {
                let message_prefix = "it was skipped because another restore is writing it: ";
                return self.outcome.record_failure(&planned.destination.path, &error, message_prefix);
            }
            if let Err(error) = self.move_into_place(temporary, planned) {
                let _ = temporary.remove();
                return self.outcome.record_failure(&planned.destination.path, &error, "");
            }
        }

        if let Some(Ok(identity)) = identity {
            if let Some(link_source) = &planned.part.link_source {
                link_source.record_restored(&planned.destination, identity);
            }
            self.set_or_defer_lock(planned, identity);
        }

        if !file.is_new {
            // Replacing a file may have freed some of the quota.
            self.write_failures.forget_quota_refusals();
        }
        if has_filled_holes {
            self.outcome.record_failure(&planned.destination.path, &Limitation::Holes.into(), "");
        }
        self.outcome.files += 1;
        self.outcome.bytes += file.bytes_written;
        self.progress.files.add(1);
        self.outcome.record_attributes_result(&planned.destination.path, attributes_result);
    }

    fn move_into_place(&self, temporary: &EntryDestination, planned: &PlannedPart) -> io::Result<()> {
        // A rename cannot put a file in place of a directory.
        if let TargetState::OtherKind(Kind::Directory) = planned.target_state {
            planned.destination.remove().map_err(destination::explain_non_empty_directory)?;
        }
        match &planned.target_state {
            // An entry that has appeared since the survey must not be overwritten.
            TargetState::New => temporary.rename_if_free(&planned.destination),
            TargetState::OtherKind(_) => temporary.rename(&planned.destination),
            TargetState::ExistingFile(existing) => {
                let _unlocked = planned.destination.unlock(existing, &planned.part.attributes)?;
                temporary.rename(&planned.destination)
            }
        }
    }

    /// Reports a file that could be restored only in part. The partial copy is kept under another name, so that nobody
    /// takes it for the whole file. It is discarded if it has no data, or if the destination existed before.
    fn finish_damaged(&mut self, planned: &PlannedPart, file: &FileInProgress, reason: &str) {
        self.outcome.has_damage |= file.has_damage;
        let incomplete = match &file.temporary {
            Some(temporary) => temporary,
            None if file.is_new => &planned.destination,
            None => return self.add_problem(&planned.destination.path, file.not_restored_message(reason)),
        };
        if !file.is_new || file.bytes_written == 0 {
            // The next restore replaces a leftover temporary file.
            let _ = incomplete.remove();
            return self.add_problem(&planned.destination.path, file.not_restored_message(reason));
        }

        let damaged_copy = planned.destination.for_damaged_copy();
        let renamed = incomplete.rename_if_free(&damaged_copy);
        if renamed.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists) {
            // The earlier partial copy may be more complete, or may have been edited.
            let _ = incomplete.remove();
            let earlier_copy = damaged_copy.path.display();
            let message = format!(
                "it cannot be restored completely, and the earlier partial copy {earlier_copy} was kept; remove that \
                     copy to get a new one: {reason}"
            );
            return self.add_problem(&planned.destination.path, message);
        }

        self.add_problem(
            &planned.destination.path,
            match renamed {
                Ok(()) => format!(
                    "it was only partly restored, as {}: {} missing bytes were filled with zeros: {reason}",
                    damaged_copy.path.display(),
                    file.bytes_lost
                ),
                Err(error) => {
                    format!(
                        "it was only partly restored, and remains at {}: {reason} ({error})",
                        incomplete.path.display()
                    )
                }
            },
        );
    }

    fn add_problem(&mut self, path: &Path, reason: impl Into<String>) {
        self.outcome.problems.add(path, reason);
    }
}
