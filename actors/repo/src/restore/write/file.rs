//! Writes restored files.
//!
//! The files of a batch are fetched and written together. A part is the portion of one file in a batch.
//!
//! Invariant: an existing file stays until its replacement is complete. A power failure during the restore can still
//! lose both, which the next restore repairs. A file that spans waves or replaces an entry is written under a temporary
//! name and renamed; the next restore resumes it.
//! A new file that is only partly recoverable gets the suffix `.nuthatch-damaged`; one that the
//! target refuses is removed. A small new file is written in place with the mode `UNFINISHED_FILE_MODE`, so that any later restore
//! rewrites it if this one is killed.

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

/// Writes one worker's share of a wave.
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
        let mut writing = continued.unwrap_or_else(|| self.begin(&planned));

        for at in &planned.part.pieces {
            if !self.is_retry {
                self.progress.bytes.add(at.piece.len());
            }
            if writing.failed.is_none() {
                self.write_piece(&planned, &mut writing, at);
            }
        }
        if let Some(error) = &planned.part.damaged {
            writing.lost = writing.lost.max(1);
            writing.has_damage = true;
            writing.reason.get_or_insert_with(|| error.full_message());
        }

        if planned.part.last {
            self.catch_up(&planned, &mut writing);
        }
        if planned.part.last && writing.failed.is_none() {
            self.finish(&planned, &mut writing);
        }

        // Retry later: a larger file written in parallel may have used up the space, and frees it if it fails.
        if planned.part.first && planned.partial.is_none() && writing.refusal().is_some() {
            self.retries.push((planned, writing));
        } else {
            self.put_aside(writing, planned.part.last);
        }
    }

    /// Keeps an unfinished file for its next part, and reports its failure at most once.
    pub fn put_aside(&mut self, mut writing: Writing, is_last: bool) {
        let path = &writing.destination.path;
        if let Some(failed) = writing.failed.as_mut().filter(|failed| !failed.is_reported) {
            failed.is_reported = true;
            match (failed.refusal, failed.limitation) {
                (None, None) => self.outcome.problems.add(path, &*failed.reason),
                (None, Some(limitation)) => self.outcome.limitations.add(limitation, path, &failed.reason),
                (Some(lack), _) => {
                    self.outcome.refused(path, &*failed.reason, lack.reason);
                    self.write_failures.record_refusal(&writing.destination, lack);
                }
            }
            if !is_last {
                self.write_failures.give_up(path);
            }
        }
        if !is_last {
            self.open = Some(writing);
        }
    }

    /// Starts a file: resumes an earlier temporary file, writes a new file of one part in place, or creates a temporary
    /// file. For an existing regular file, nothing is created yet.
    fn begin(&self, planned: &PlannedPart) -> Writing {
        let mut writing = Writing::new(planned);
        if let Some(partial) = &planned.partial {
            writing.handle = partial.take_writer();
            writing.temporary = Some(planned.destination.temporary());
            writing.resumed_len = Some(0);
            return writing;
        }
        match planned.target_state {
            // The mode marks a file as unfinished, so writing in place is safe only where modes are stored.
            TargetState::New if planned.part.last && self.rights.modes => match planned.destination.create_file() {
                Ok(handle) => writing.handle = Some(begun(handle, planned)),
                Err(error) => writing.give_up(&error, 0),
            },
            TargetState::New | TargetState::Replace(_) => self.create_temporary(planned, &mut writing, 0),
            // The temporary file is created at the first difference.
            TargetState::Amend(_) => {}
        }
        writing
    }

    /// Creates the temporary file and copies the first `same` bytes of the existing file into it.
    fn create_temporary(&self, planned: &PlannedPart, writing: &mut Writing, same: u64) {
        let temporary = planned.destination.temporary();
        match temporary.clear().and_then(|()| temporary.create_file()) {
            Ok(mut handle) => {
                handle.claim();
                writing.handle = Some(begun(handle, planned));
                writing.temporary = Some(temporary);
            }
            Err(error) => writing.give_up(&error, 0),
        }
        if same > 0 && writing.failed.is_none() {
            self.copy(planned, writing, 0..same);
        }
    }

    /// Writes one piece, unless it is resumed, unchanged or a hole. Unchanged pieces are collected, and later copied
    /// from the existing file. A piece that cannot be fetched or written counts as lost.
    fn write_piece(&self, planned: &PlannedPart, writing: &mut Writing, at: &PieceAt) {
        let PieceAt { offset, ref piece, same, is_resumed } = *at;
        let end = offset + piece.len();
        if is_resumed {
            writing.resumed_len = Some(end);
            writing.written += if at.is_hole() { 0 } else { piece.len() };
            return;
        }

        // Nothing is created until a piece differs from the existing file.
        if writing.handle.is_none() {
            if same {
                return;
            }
            self.create_temporary(planned, writing, offset);
        }
        if same {
            let start = writing.unchanged.take().map_or(offset, |earlier| earlier.start);
            writing.unchanged = Some(start..end);
            if end - start >= UNCHANGED_BYTES_MAX {
                self.catch_up(planned, writing);
            }
            return;
        }

        self.catch_up(planned, writing);
        let Some(handle) = &mut writing.handle else { return };
        let plain = match piece {
            Piece::Hole(_) => return,
            Piece::Bytes(bytes) => Some(Ok(&bytes.0[..])),
            Piece::Chunk(reference) => self.fetched.chunks.get(&reference.id).map(|got| got.as_deref()),
            Piece::List(_) => None,
        };
        let reason = match plain {
            // The zeros of a device image become holes.
            Some(Ok(plain)) if planned.part.is_image && is_zeros(plain) => return,
            Some(Ok(plain)) => match handle.write_at(offset, plain) {
                Ok(()) => {
                    writing.written += plain.len() as u64;
                    return;
                }
                Err(error) if write_failures::is_final(&error) => return writing.give_up(&error, plain.len() as u64),
                Err(error) => error.to_string(),
            },
            Some(Err(error)) => {
                writing.has_damage = true;
                error.full_message()
            }
            None => "a chunk was not fetched".into(),
        };

        writing.lost += piece.len();
        writing.reason.get_or_insert(reason);
    }

    /// Completes the file up to the next piece: cuts off unverified bytes, and copies the unchanged ones.
    fn catch_up(&self, planned: &PlannedPart, writing: &mut Writing) {
        if let Some((len, handle)) = writing.resumed_len.take().zip(writing.handle.as_mut())
            && let Err(error) = handle.truncate(len)
        {
            writing.give_up(&error, 0);
        }
        if let Some(range) = writing.unchanged.take()
            && writing.failed.is_none()
        {
            self.copy(planned, writing, range);
        }
    }

    /// Copies a range of the existing file, skipping holes.
    fn copy(&self, planned: &PlannedPart, writing: &mut Writing, range: Range<u64>) {
        if let Err(error) = self.try_copy(planned, writing, range.clone()) {
            if write_failures::is_final(&error) {
                return writing.give_up(&error, copy::BUFFER_BYTES as u64);
            }
            writing.lost += range.end - range.start;
            writing.reason.get_or_insert_with(|| format!("the existing file cannot be copied: {error}"));
        }
    }

    fn try_copy(&self, planned: &PlannedPart, writing: &mut Writing, range: Range<u64>) -> io::Result<()> {
        let TargetState::Amend(found) = &planned.target_state else { return Ok(()) };
        if writing.source.is_none() {
            writing.source = compare::open_as_found(&planned.destination, found);
        }
        let (Some(source), Some(handle)) = (&mut writing.source, &mut writing.handle) else {
            return Err(io::Error::other("it changed during the restore"));
        };
        copy::copy_range(&mut **source, &mut **handle, range, &mut writing.written)
    }

    /// Completes a file after its last piece. If every piece matched the existing file, that usually only gets its
    /// attributes. Otherwise the new file gets its length, attributes and name, or is reported as damaged.
    fn finish(&mut self, planned: &PlannedPart, writing: &mut Writing) {
        // Without a handle, no piece has differed from the existing file.
        if let (None, TargetState::Amend(found)) = (&writing.handle, &planned.target_state) {
            if let Some(reason) = writing.reason.take() {
                return self.finish_damaged(planned, writing, &reason);
            }
            match self.adjust_in_place(planned, found) {
                Ok(true) => {
                    self.outcome.unchanged += 1;
                    self.progress.files.add(1);
                    return;
                }
                Ok(false) => self.create_temporary(planned, writing, planned.part.len.min(found.len)),
                Err(error) => return self.problem(&planned.destination.path, error.to_string()),
            }
        }

        if let Err(error) = writing.handle.as_mut().map_or(Ok(()), |handle| handle.end(planned.part.len)) {
            if write_failures::is_final(&error) {
                return writing.give_up(&error, 0);
            }
            writing.reason.get_or_insert_with(|| error.to_string());
        }
        let Some(mut handle) = writing.handle.take() else { return };
        if let (Some(source), TargetState::Amend(found)) = (writing.source.take(), &planned.target_state)
            && !source.metadata().is_ok_and(|now| compare::is_unchanged(&now, found))
        {
            writing.reason.get_or_insert_with(|| "the existing file changed while it was being copied".into());
        }

        let attributes_result = handle.set_attributes(&planned.part.attributes);
        let metadata = handle.metadata();
        // An open handle prevents reuse of the inode number, but Windows file systems rename only closed files.
        let _held = self.rights.modes.then_some(handle);
        match writing.reason.take() {
            None => self.finish_complete(planned, writing, metadata, attributes_result),
            Some(reason) => self.finish_damaged(planned, writing, &reason),
        }
    }

    /// Restores the immutable and append-only flags. This is deferred if hard links may follow.
    fn lock(&mut self, planned: &PlannedPart, metadata: Identity) {
        let flags = planned.part.attributes.flags & LOCKS;
        if flags == 0 {
            return;
        }
        let lock = Lock {
            what: Locked::File(planned.destination.clone(), metadata),
            path: planned.destination.path.clone(),
            flags,
        };
        if planned.part.links > 1 { self.locks.push(lock) } else { lock.set(&mut self.outcome) }
    }

    /// Sets the attributes of a file whose pieces all match. Returns false if it must be rewritten instead.
    fn adjust_in_place(&mut self, planned: &PlannedPart, found: &Metadata) -> io::Result<bool> {
        if found.len != planned.part.len {
            return Ok(false);
        }
        let held = planned.destination.hold_found(found)?;
        let wanted = &planned.part.attributes;
        let adjusted = if destination::has_attributes(&*held, &self.rights, found, wanted)? {
            Ok(())
        } else if destination::is_unsafe_in_place(found, wanted, planned.part.links) {
            // A foreign file, or one with unexpected hard links, is replaced rather than modified.
            return Ok(false);
        } else {
            held.set_attributes(wanted)
        };

        let identity = Identity::of(&held.metadata()?);
        if let Some(first) = &planned.part.first_name {
            first.is(&planned.destination, identity);
        }
        self.lock(planned, identity);
        self.outcome.attributes_set(&planned.destination.path, adjusted);
        Ok(true)
    }

    /// Gives a completely written file its final name and its locks, and counts it in the outcome.
    fn finish_complete(
        &mut self,
        planned: &PlannedPart,
        writing: &Writing,
        metadata: io::Result<Metadata>,
        attributes_result: io::Result<()>,
    ) {
        let has_holes = planned.part.len.saturating_sub(writing.written) >= HOLES_NOTED_BYTES_MIN;
        let has_filled_holes = has_holes && metadata.as_ref().is_ok_and(|made| made.allocated >= made.len);
        let identity = metadata.map(|metadata| Identity::of(&metadata));
        if let Some(temporary) = &writing.temporary {
            // A concurrent restore to the same target may have replaced the temporary file.
            let held = identity.as_ref().map_err(|error| io::Error::new(error.kind(), error.to_string()));
            if let Err(error) = held.and_then(|identity| temporary.hold(*identity)) {
                let what = "it was skipped because another restore is writing it: ";
                return self.outcome.failed(&planned.destination.path, &error, what);
            }
            if let Err(error) = self.rename(temporary, planned) {
                let _ = temporary.remove();
                return self.outcome.failed(&planned.destination.path, &error, "");
            }
        }

        if let Ok(identity) = identity {
            if let Some(first) = &planned.part.first_name {
                first.is(&planned.destination, identity);
            }
            self.lock(planned, identity);
        }

        if !writing.is_new {
            // Replacing a file may have freed some of the quota.
            self.write_failures.freed();
        }
        if has_filled_holes {
            self.outcome.failed(&planned.destination.path, &Limitation::Holes.into(), "");
        }
        self.outcome.files += 1;
        self.outcome.bytes += writing.written;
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
    fn finish_damaged(&mut self, planned: &PlannedPart, writing: &Writing, reason: &str) {
        self.outcome.has_damage |= writing.has_damage;
        let partial = match &writing.temporary {
            Some(temporary) => temporary,
            None if writing.is_new => &planned.destination,
            None => return self.problem(&planned.destination.path, writing.not_restored_message(reason)),
        };
        if !writing.is_new || writing.written == 0 {
            // The next restore replaces a leftover temporary file.
            let _ = partial.remove();
            return self.problem(&planned.destination.path, writing.not_restored_message(reason));
        }

        let damaged = planned.destination.damaged();
        let kept = partial.rename_new(&damaged);
        if kept.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists) {
            // The earlier partial copy may be more complete, or may have been edited.
            let _ = partial.remove();
            let earlier_copy = damaged.path.display();
            let message = format!(
                "it cannot be restored completely, and the earlier partial copy {earlier_copy} was kept; remove that \
                     copy to get a new one: {reason}"
            );
            return self.problem(&planned.destination.path, message);
        }

        self.problem(
            &planned.destination.path,
            match kept {
                Ok(()) => format!(
                    "it was only partly restored, as {}: {} missing bytes were filled with zeros: {reason}",
                    damaged.path.display(),
                    writing.lost
                ),
                Err(error) => {
                    format!(
                        "it was only partly restored, and remains at {}: {reason} ({error})",
                        partial.path.display()
                    )
                }
            },
        );
    }

    fn problem(&mut self, path: &Path, reason: impl Into<String>) {
        self.outcome.problems.add(path, reason);
    }
}
