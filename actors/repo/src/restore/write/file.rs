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

use env::files::{FLAGS, Kind, LOCKS, Limitation, Metadata, TargetFile};
use protocol::{format::content::Piece, path::Path};

use super::{
    copy,
    file_in_progress::Writing,
    locks::{Lock, Locked},
    write_failures::{self, WriteFailures},
};
use crate::{
    progress::Progress,
    restore::{
        RestoreOutcome,
        attributes::privileges::Rights,
        plan::compare,
        steps::{PieceAt, PlannedPart, TargetState},
        target::destination::{self, Destination, Identity},
    },
    view::fetch::Fetched,
};

/// Unchanged pieces are copied together, so that a clone has few extents, but no more than this, so that progress shows.
const UNCHANGED_BYTES_MAX: u64 = 256 << 20;
/// Holes that add up to less than this are not worth a note if the target fills them.
const HOLES_NOTED_BYTES_MIN: u64 = 1 << 20;

/// Writes one worker's share of a batch.
pub struct PartWriter {
    pub rights: Rights,
    pub fetched: Arc<Fetched>,
    pub progress: Arc<Progress>,
    /// The unfinished file of the previous part.
    pub open: Option<Writing>,
    pub outcome: RestoreOutcome,
    pub write_failures: Arc<WriteFailures>,
    /// Files that the target refused during parallel writes. They are retried one at a time afterwards.
    pub retries: Vec<(PlannedPart, Writing)>,
    /// Locks that must wait until all hard links exist.
    pub locks: Vec<Lock>,
    /// Whether this is a retry, whose bytes the progress has counted already.
    pub is_retry: bool,
}

/// Sets the inode flags that a new file needs before the first write.
fn begun(mut handle: Box<dyn TargetFile>, planned: &PlannedPart) -> Box<dyn TargetFile> {
    let flags = planned.part.attributes.flags & FLAGS;
    if flags != 0 {
        handle.begin(flags);
    }
    handle
}

fn is_zeros(bytes: &[u8]) -> bool {
    const ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|block| ZEROS.starts_with(block))
}

impl PartWriter {
    /// Writes one part of a file, and finishes the file if it is the last. The parts of a file must come in order.
    pub fn part(&mut self, planned: PlannedPart) {
        let continued = if planned.part.first { None } else { self.open.take() };
        let mut file = continued.unwrap_or_else(|| self.begin(&planned));

        for file_piece in &planned.part.pieces {
            if !self.is_retry {
                self.progress.bytes.add(file_piece.piece.len());
            }
            if file.failed.is_none() {
                self.write_piece(&planned, &mut file, file_piece);
            }
        }
        if let Some(error) = &planned.part.damaged {
            file.lost = file.lost.max(1);
            file.has_damage = true;
            file.reason.get_or_insert_with(|| error.full_message());
        }

        if planned.part.last {
            self.catch_up(&planned, &mut file);
        }
        if planned.part.last && file.failed.is_none() {
            self.finish(&planned, &mut file);
        }

        // Retry later: a larger file written in parallel may have used up the space, and frees it if it fails.
        if planned.part.first && planned.partial.is_none() && file.refusal().is_some() {
            self.retries.push((planned, file));
        } else {
            self.put_aside(file, planned.part.last);
        }
    }

    /// Keeps an unfinished file for its next part, and reports its failure at most once.
    pub fn put_aside(&mut self, mut file: Writing, is_last: bool) {
        let path = &file.destination.path;
        if let Some(failure) = file.failed.as_mut().filter(|failure| !failure.is_reported) {
            failure.is_reported = true;
            match (failure.refusal, failure.limitation) {
                (None, None) => self.outcome.problems.add(path, &*failure.reason),
                (None, Some(limitation)) => self.outcome.limitations.add(limitation, path, &failure.reason),
                (Some(refusal), _) => {
                    self.outcome.refused(path, &*failure.reason, refusal.reason);
                    self.write_failures.record_refusal(&file.destination, refusal);
                }
            }
            if !is_last {
                self.write_failures.give_up(path);
            }
        }
        if !is_last {
            self.open = Some(file);
        }
    }

    /// Starts a file: resumes an earlier temporary file, writes a new file of one part in place, or creates a temporary
    /// file. For an existing regular file, nothing is created yet.
    fn begin(&self, planned: &PlannedPart) -> Writing {
        let mut file = Writing::new(planned);
        if let Some(resumable) = &planned.partial {
            file.handle = resumable.take_writer();
            file.temporary = Some(planned.destination.temporary());
            file.resumed_len = Some(0);
            return file;
        }
        match planned.target_state {
            // The mode marks a file as unfinished, so writing in place is safe only where modes are stored.
            TargetState::New if planned.part.last && self.rights.modes => match planned.destination.create_file() {
                Ok(handle) => file.handle = Some(begun(handle, planned)),
                Err(error) => file.give_up(&error, 0),
            },
            TargetState::New | TargetState::Replace(_) => self.create_temporary(planned, &mut file, 0),
            // The temporary file is created at the first difference.
            TargetState::Amend(_) => {}
        }
        file
    }

    /// Creates the temporary file and copies the first `unchanged_prefix_len` bytes of the existing file into it.
    fn create_temporary(&self, planned: &PlannedPart, file: &mut Writing, unchanged_prefix_len: u64) {
        let temporary = planned.destination.temporary();
        match temporary.clear().and_then(|()| temporary.create_file()) {
            Ok(mut handle) => {
                handle.claim();
                file.handle = Some(begun(handle, planned));
                file.temporary = Some(temporary);
            }
            Err(error) => file.give_up(&error, 0),
        }
        if unchanged_prefix_len > 0 && file.failed.is_none() {
            self.copy(planned, file, 0..unchanged_prefix_len);
        }
    }

    /// Writes one piece, unless it is resumed, unchanged or a hole. Unchanged pieces are collected, and later copied
    /// from the existing file. A piece that cannot be fetched or written counts as lost.
    fn write_piece(&self, planned: &PlannedPart, file: &mut Writing, file_piece: &PieceAt) {
        let PieceAt { offset, ref piece, same: is_unchanged, is_resumed } = *file_piece;
        let end = offset + piece.len();
        if is_resumed {
            file.resumed_len = Some(end);
            file.written += if file_piece.is_hole() { 0 } else { piece.len() };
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
            let start = file.unchanged.take().map_or(offset, |earlier| earlier.start);
            file.unchanged = Some(start..end);
            if end - start >= UNCHANGED_BYTES_MAX {
                self.catch_up(planned, file);
            }
            return;
        }

        self.catch_up(planned, file);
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
                    file.written += plain.len() as u64;
                    return;
                }
                Err(error) if write_failures::is_final(&error) => return file.give_up(&error, plain.len() as u64),
                Err(error) => error.to_string(),
            },
            Some(Err(error)) => {
                file.has_damage = true;
                error.full_message()
            }
            None => "a chunk was not fetched".into(),
        };

        file.lost += piece.len();
        file.reason.get_or_insert(reason);
    }

    /// Completes the file up to the next piece: cuts off unverified bytes, and copies the unchanged ones.
    fn catch_up(&self, planned: &PlannedPart, file: &mut Writing) {
        if let Some((len, handle)) = file.resumed_len.take().zip(file.handle.as_mut())
            && let Err(error) = handle.truncate(len)
        {
            file.give_up(&error, 0);
        }
        if let Some(range) = file.unchanged.take()
            && file.failed.is_none()
        {
            self.copy(planned, file, range);
        }
    }

    /// Copies a range of the existing file, skipping holes.
    fn copy(&self, planned: &PlannedPart, file: &mut Writing, range: Range<u64>) {
        if let Err(error) = self.try_copy(planned, file, range.clone()) {
            if write_failures::is_final(&error) {
                return file.give_up(&error, copy::BUFFER_BYTES as u64);
            }
            file.lost += range.end - range.start;
            file.reason.get_or_insert_with(|| format!("the existing file cannot be copied: {error}"));
        }
    }

    fn try_copy(&self, planned: &PlannedPart, file: &mut Writing, range: Range<u64>) -> io::Result<()> {
        let TargetState::Amend(existing) = &planned.target_state else { return Ok(()) };
        if file.source.is_none() {
            file.source = compare::open_as_found(&planned.destination, existing);
        }
        let (Some(source), Some(handle)) = (&mut file.source, &mut file.handle) else {
            return Err(io::Error::other("it changed during the restore"));
        };
        copy::copy_range(&mut **source, &mut **handle, range, &mut file.written)
    }

    /// Completes a file after its last piece. If every piece matched the existing file, that usually only gets its
    /// attributes. Otherwise the new file gets its length, attributes and name, or is reported as damaged.
    fn finish(&mut self, planned: &PlannedPart, file: &mut Writing) {
        // Without a handle, no piece has differed from the existing file.
        if let (None, TargetState::Amend(existing)) = (&file.handle, &planned.target_state) {
            if let Some(reason) = file.reason.take() {
                return self.finish_damaged(planned, file, &reason);
            }
            match self.adjust_in_place(planned, existing) {
                Ok(true) => {
                    self.outcome.unchanged += 1;
                    self.progress.files.add(1);
                    return;
                }
                Ok(false) => self.create_temporary(planned, file, planned.part.len.min(existing.len)),
                Err(error) => return self.problem(&planned.destination.path, error.to_string()),
            }
        }

        if let Err(error) = file.handle.as_mut().map_or(Ok(()), |handle| handle.end(planned.part.len)) {
            if write_failures::is_final(&error) {
                return file.give_up(&error, 0);
            }
            file.reason.get_or_insert_with(|| error.to_string());
        }
        let Some(mut handle) = file.handle.take() else { return };
        if let (Some(source), TargetState::Amend(existing)) = (file.source.take(), &planned.target_state)
            && !source.metadata().is_ok_and(|current| compare::is_unchanged(&current, existing))
        {
            file.reason.get_or_insert_with(|| "the existing file changed while it was being copied".into());
        }

        let attributes_result = handle.set_attributes(&planned.part.attributes);
        let metadata = handle.metadata();
        // An open handle prevents reuse of the inode number, but Windows file systems rename only closed files.
        let _open_handle = self.rights.modes.then_some(handle);
        match file.reason.take() {
            None => self.finish_complete(planned, file, metadata, attributes_result),
            Some(reason) => self.finish_damaged(planned, file, &reason),
        }
    }

    /// Restores the immutable and append-only flags. This is deferred if hard links may follow.
    fn lock(&mut self, planned: &PlannedPart, identity: Identity) {
        let flags = planned.part.attributes.flags & LOCKS;
        if flags == 0 {
            return;
        }
        let lock = Lock {
            what: Locked::File(planned.destination.clone(), identity),
            path: planned.destination.path.clone(),
            flags,
        };
        if planned.part.links > 1 { self.locks.push(lock) } else { lock.set(&mut self.outcome) }
    }

    /// Sets the attributes of a file whose pieces all match. Returns false if it must be rewritten instead.
    fn adjust_in_place(&mut self, planned: &PlannedPart, existing: &Metadata) -> io::Result<bool> {
        if existing.len != planned.part.len {
            return Ok(false);
        }
        let handle = planned.destination.hold_found(existing)?;
        let wanted = &planned.part.attributes;
        let attributes_result = if destination::has_attributes(&*handle, &self.rights, existing, wanted)? {
            Ok(())
        } else if destination::is_unsafe_in_place(existing, wanted, planned.part.links) {
            // A foreign file, or one with unexpected hard links, is replaced rather than modified.
            return Ok(false);
        } else {
            handle.set_attributes(wanted)
        };

        let identity = Identity::of(&handle.metadata()?);
        if let Some(link_source) = &planned.part.first_name {
            link_source.is(&planned.destination, identity);
        }
        self.lock(planned, identity);
        self.outcome.attributes_set(&planned.destination.path, attributes_result);
        Ok(true)
    }

    /// Gives a completely written file its final name and its locks, and counts it in the outcome.
    fn finish_complete(
        &mut self,
        planned: &PlannedPart,
        file: &Writing,
        metadata: io::Result<Metadata>,
        attributes_result: io::Result<()>,
    ) {
        let has_holes = planned.part.len.saturating_sub(file.written) >= HOLES_NOTED_BYTES_MIN;
        let has_filled_holes = has_holes && metadata.as_ref().is_ok_and(|written| written.allocated >= written.len);
        let identity = metadata.map(|metadata| Identity::of(&metadata));
        if let Some(temporary) = &file.temporary {
            // A concurrent restore to the same target may have replaced the temporary file.
            let expected = identity.as_ref().map_err(|error| io::Error::new(error.kind(), error.to_string()));
            if let Err(error) = expected.and_then(|identity| temporary.hold(*identity)) {
                let message_prefix = "it was skipped because another restore is writing it: ";
                return self.outcome.failed(&planned.destination.path, &error, message_prefix);
            }
            if let Err(error) = self.rename(temporary, planned) {
                let _ = temporary.remove();
                return self.outcome.failed(&planned.destination.path, &error, "");
            }
        }

        if let Ok(identity) = identity {
            if let Some(link_source) = &planned.part.first_name {
                link_source.is(&planned.destination, identity);
            }
            self.lock(planned, identity);
        }

        if !file.is_new {
            // Replacing a file may have freed some of the quota.
            self.write_failures.freed();
        }
        if has_filled_holes {
            self.outcome.failed(&planned.destination.path, &Limitation::Holes.into(), "");
        }
        self.outcome.files += 1;
        self.outcome.bytes += file.written;
        self.progress.files.add(1);
        self.outcome.attributes_set(&planned.destination.path, attributes_result);
    }

    fn rename(&self, temporary: &Destination, planned: &PlannedPart) -> io::Result<()> {
        if let TargetState::Replace(Kind::Directory) = planned.target_state {
            planned.destination.remove().map_err(destination::in_the_way)?;
        }
        match planned.target_state {
            TargetState::New => temporary.rename_new(&planned.destination),
            TargetState::Amend(_) | TargetState::Replace(_) => temporary.rename(&planned.destination),
        }
    }

    /// Keeps a partly restored file under another name, or discards it if the destination existed before.
    fn finish_damaged(&mut self, planned: &PlannedPart, file: &Writing, reason: &str) {
        self.outcome.has_damage |= file.has_damage;
        let incomplete = match &file.temporary {
            Some(temporary) => temporary,
            None if file.is_new => &planned.destination,
            None => return self.problem(&planned.destination.path, file.not_restored_message(reason)),
        };
        if !file.is_new || file.written == 0 {
            // The next restore replaces a leftover temporary file.
            let _ = incomplete.remove();
            return self.problem(&planned.destination.path, file.not_restored_message(reason));
        }

        let damaged_copy = planned.destination.damaged();
        let renamed = incomplete.rename_new(&damaged_copy);
        if renamed.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists) {
            // The earlier partial copy may be more complete, or may have been edited.
            let _ = incomplete.remove();
            let earlier_copy = damaged_copy.path.display();
            let message = format!(
                "it cannot be restored completely, and the earlier partial copy {earlier_copy} was kept; remove that \
                     copy to get a new one: {reason}"
            );
            return self.problem(&planned.destination.path, message);
        }

        self.problem(
            &planned.destination.path,
            match renamed {
                Ok(()) => format!(
                    "it was only partly restored, as {}: {} missing bytes were filled with zeros: {reason}",
                    damaged_copy.path.display(),
                    file.lost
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

    fn problem(&mut self, path: &Path, reason: impl Into<String>) {
        self.outcome.problems.add(path, reason);
    }
}
