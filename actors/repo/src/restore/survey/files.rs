//! The survey of regular files: decides whether each one is kept, created, replaced or compared.

use std::io;

use env::files::{Kind, LOCKS, Metadata};
use protocol::path::{Path, PathBuf};

use super::{DirectoryFrame, DirectoryState, Inspection, Survey};
use crate::restore::{
    Overwrite, RestoreAction, is_begun,
    plan::compare::{Start, compare_start},
    steps::{Part, PlannedPart, TargetState},
    target::destination::{self, Destination},
    write::resumable::PartialFile,
};

/// A file whose write-back was interrupted often ends at a multiple of this size.
const PAGE_BYTES: u64 = 4096;
const MAY_BE_CUT: &str = "it is kept, but it is shorter than in the snapshot although it has the same modification time; \
                          if a power failure has cut it, delete it and restore it again";

/// The fate of an existing entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Existing {
    Kept,
    /// It is kept, although it may be the cut file of an earlier restore.
    MaybeTruncated,
    Replaced,
}

impl Survey {
    /// Plans a part of a file. Returns `None` if the file is skipped.
    pub(super) fn plan_part(&mut self, path: PathBuf, part: Part) -> Option<PlannedPart> {
        if part.first {
            self.continuing = self.target_state(&path, &part).unwrap_or_else(|error| {
                self.outcome.failed(&path, &error, "");
                None
            });
            self.rest_skipped = self.continuing.is_none() && !part.last;
            let is_in_existing_directory =
                matches!(self.stack.last(), Some(DirectoryFrame { state: DirectoryState::Found(_), .. }));
            // Only a directory that existed can have the temporary file of an interrupted restore.
            let may_resume = is_in_existing_directory && self.dry_run.is_none();
            self.partial = match &self.continuing {
                Some((destination, _)) if may_resume => PartialFile::take_over(destination, &part, &self.rights),
                _ => None,
            };
        }

        let (destination, target_state) = if part.last { self.continuing.take()? } else { self.continuing.clone()? };
        let resumable = if part.last { self.partial.take() } else { self.partial.clone() };
        Some(PlannedPart { destination, target_state, partial: resumable, part })
    }

    /// Returns a file's destination and its state, or `None` if nothing needs to be written.
    fn target_state(&mut self, path: &Path, part: &Part) -> io::Result<Option<(Destination, TargetState)>> {
        let inspection = self.inspect(path, part.first_name.as_deref())?;
        let fate = match &inspection {
            Inspection::Taken(destination, existing) => self.judge(destination, existing, part),
            Inspection::Free(_) | Inspection::Blocked => Existing::Replaced,
        };
        if !self.admit(&inspection, fate, part) {
            self.keep(path, part.len);
            return Ok(None);
        }

        match inspection {
            Inspection::Blocked => Ok(None),
            Inspection::Taken(destination, existing) => {
                let target_state = self.target_state_of(&destination, part, existing, fate)?;
                if target_state.is_none() && !part.last && self.dry_run.is_none() {
                    // No later restore would resume or remove the large temporary file of an interrupted one.
                    let _ = destination.temporary().remove();
                }
                Ok(target_state.map(|target_state| (destination, target_state)))
            }
            Inspection::Free(destination) => {
                if self.report_if_dry_run(RestoreAction::Made, path) {
                    self.outcome.files += 1;
                    self.outcome.bytes += part.len;
                    return Ok(None);
                }
                Ok(destination.map(|destination| (destination, TargetState::New)))
            }
        }
    }

    /// Decides whether an existing entry is kept or replaced. A shorter file with the snapshot's mtime is judged by its
    /// content, because either a power failure or a program that keeps mtimes may have shortened it.
    fn judge(&self, destination: &Destination, existing: &Metadata, part: &Part) -> Existing {
        if self.overwrite.keeps_file(existing, &part.attributes, part.len) {
            return Existing::Kept;
        }
        if !self.overwrite.keeps(existing, &part.attributes) {
            return Existing::Replaced;
        }
        match compare_start(self.keys.clone(), destination, existing, &part.pieces) {
            Start::Same => Existing::Replaced,
            Start::Different => Existing::Kept,
            // An interrupted write-back often ends at a page boundary.
            Start::Unknown if existing.len.is_multiple_of(PAGE_BYTES) => Existing::Replaced,
            Start::Unknown => Existing::MaybeTruncated,
        }
    }

    /// Tracks databases and their journals. Returns false for a journal that must not be restored.
    fn admit(&mut self, inspection: &Inspection, fate: Existing, part: &Part) -> bool {
        let Some(DirectoryFrame { state: DirectoryState::Found(_), journals, .. }) = self.stack.last_mut() else {
            return true;
        };
        match inspection {
            Inspection::Taken(file, existing) => {
                // A database that an earlier run has restored may be in use, so the journal beside it is its own.
                let is_restored = self.overwrite.keeps_all() && existing.len == part.len && !is_begun(existing);
                let kept_entry = (is_restored || fate != Existing::Replaced).then_some(existing);
                journals.admit(file, kept_entry, part)
            }
            Inspection::Free(Some(file)) => journals.admit(file, None, part),
            Inspection::Free(None) | Inspection::Blocked => true,
        }
    }

    /// Decides how an existing entry is overwritten. Returns `None` if nothing is written, because it is kept or counts
    /// as unchanged. Fails if it may be truncated, or is a device or a non-empty directory.
    fn target_state_of(
        &mut self,
        destination: &Destination,
        part: &Part,
        existing: Metadata,
        fate: Existing,
    ) -> io::Result<Option<TargetState>> {
        let wanted = &part.attributes;
        if fate == Existing::MaybeTruncated {
            return Err(io::Error::other(MAY_BE_CUT));
        }
        if fate == Existing::Kept {
            self.keep(&destination.path, part.len);
            return Ok(None);
        }
        if existing.kind != Kind::File {
            destination::check_not_device(&existing, part.is_image)?;
            if existing.kind == Kind::Directory && !destination.is_empty_directory()? {
                return Err(destination::in_the_way(io::ErrorKind::DirectoryNotEmpty.into()));
            }
            return Ok(Some(TargetState::Replace(existing.kind)));
        }

        // Immutable and append-only flags are set by the write stage, so such files must be compared.
        let seems_same = existing.len == part.len && existing.mtime == wanted.mtime && wanted.flags & LOCKS == 0;
        // A foreign file, or one with unexpected hard links, is replaced rather than modified.
        let is_unsafe_in_place = destination::is_unsafe_in_place(&existing, wanted, part.links);
        if self.overwrite == Overwrite::IfChanged
            && seems_same
            && (!is_unsafe_in_place || destination.has_attributes(&self.rights, &existing, wanted)?)
        {
            self.outcome.unchanged += 1;
            self.progress.files.add(1);
            self.progress.bytes.add(part.len);
            return self.adjust(destination, &existing, wanted, part.first_name.as_deref()).map(|()| None);
        }
        Ok(Some(TargetState::Amend(Box::new(existing))))
    }
}
