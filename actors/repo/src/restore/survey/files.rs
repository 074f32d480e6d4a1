//! The survey of regular files: decides whether each one is kept, created, replaced or compared.

use std::io;

use env::files::{GuestUse, Kind, Metadata};
use protocol::path::{Path, PathBuf};

use super::{DestinationState, DirectoryState, SurveyFrame, TargetSurvey};
use crate::restore::{
    RestoreAction, has_unfinished_mode,
    plan::compare::{PrefixMatch, compare_prefix},
    steps::{FilePart, PlannedPart, TargetState},
    target::{
        destination::{self, EntryDestination},
        locks,
    },
    write::resumable::ResumableFile,
};

/// A file whose write-back was interrupted often ends at a multiple of this size.
const PAGE_BYTES: u64 = 4096;
const MAY_BE_TRUNCATED: &str = "it is kept, but it is shorter than in the snapshot although it has the same modification time; \
                          if a power failure has cut it, delete it and restore it again";
const USED_BY_GUEST: &str = "a running virtual machine uses it: shut that down, or restore the image elsewhere";

/// The fate of an existing entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ExistingFate {
    Kept,
    /// It is kept, although it may be the cut file of an earlier restore.
    MaybeTruncated,
    Replaced,
}

impl TargetSurvey {
    /// Plans the part of a file that is in this batch. The first part decides for the whole file, and the decision is
    /// kept until the last. Returns `None` if the file is skipped.
    pub(super) fn plan_part(&mut self, path: PathBuf, part: FilePart) -> Option<PlannedPart> {
        if part.is_first {
            if path.ends_with(env::files::DUMP_FILE) && self.stack.last().is_none_or(|frame| !frame.has_server_tables) {
                self.outcome.database_dumps.push(path.clone());
            }
            self.unfinished_file = self.decide_file(&path, &part).unwrap_or_else(|error| {
                self.outcome.record_failure(&path, &error, "");
                None
            });
            self.skips_unfinished_file = self.unfinished_file.is_none() && !part.is_last;
            let is_in_existing_directory =
                matches!(self.stack.last(), Some(SurveyFrame { state: DirectoryState::Existing(_), .. }));
            // Only a directory that existed can have the temporary file of an interrupted restore.
            let may_resume = is_in_existing_directory && self.dry_run.is_none();
            self.resumable = match &self.unfinished_file {
                Some((destination, _)) if may_resume => ResumableFile::take_over(destination, &part, &self.rights),
                _ => None,
            };
        }

        let (destination, target_state) =
            if part.is_last { self.unfinished_file.take()? } else { self.unfinished_file.clone()? };
        let resumable = if part.is_last { self.resumable.take() } else { self.resumable.clone() };
        Some(PlannedPart { destination, target_state, resumable, part })
    }

    /// Returns a file's destination and its state, or `None` if nothing needs to be written.
    fn decide_file(&mut self, path: &Path, part: &FilePart) -> io::Result<Option<(EntryDestination, TargetState)>> {
        let inspection = self.inspect(path, part.link_source.as_deref())?;
        let fate = match &inspection {
            DestinationState::Taken(destination, existing) => self.fate_of_existing(destination, existing, part),
            DestinationState::Free(_) | DestinationState::Blocked => ExistingFate::Replaced,
        };
        // The snapshot's SQLite journal would corrupt a database that is kept.
        if !self.track_journals(&inspection, fate, part) {
            self.record_kept(path, part.file_len);
            return Ok(None);
        }

        match inspection {
            DestinationState::Blocked => Ok(None),
            DestinationState::Taken(destination, existing) => {
                let target_state = self.decide_existing_file(&destination, part, existing, fate)?;
                if target_state.is_none() && !part.is_last && self.dry_run.is_none() {
                    // No later restore would resume or remove the large temporary file of an interrupted one.
                    let _ = destination.temporary().remove();
                }
                Ok(target_state.map(|target_state| (destination, target_state)))
            }
            DestinationState::Free(destination) => {
                self.require_unlocked(None, &part.attributes)?;
                if self.report_if_dry_run(RestoreAction::Made, path) {
                    self.outcome.files += 1;
                    self.outcome.bytes += part.file_len;
                    return Ok(None);
                }
                Ok(destination.map(|destination| (destination, TargetState::New)))
            }
        }
    }

    /// Decides whether an existing entry is kept or replaced. A shorter file with the snapshot's mtime is judged by its
    /// content, because either a power failure or a program that keeps mtimes may have shortened it.
    fn fate_of_existing(&self, destination: &EntryDestination, existing: &Metadata, part: &FilePart) -> ExistingFate {
        if self.overwrite.keeps_file(existing, &part.attributes, part.file_len) {
            return ExistingFate::Kept;
        }
        if self.overwrite.keeps_if_different(existing, &part.attributes) {
            let matches =
                || compare_prefix(self.keys.clone(), destination, existing, &part.pieces) == PrefixMatch::Same;
            let is_same = existing.len == part.file_len && part.is_last && (existing.len == 0 || matches());
            return if is_same { ExistingFate::Replaced } else { ExistingFate::Kept };
        }
        if !self.overwrite.keeps_entry(existing, &part.attributes) {
            return ExistingFate::Replaced;
        }
        // The policy would keep the file, but it is too short.
        match compare_prefix(self.keys.clone(), destination, existing, &part.pieces) {
            PrefixMatch::Same => ExistingFate::Replaced,
            PrefixMatch::Different => ExistingFate::Kept,
            // An interrupted write-back often ends at a page boundary.
            PrefixMatch::Unknown if existing.len.is_multiple_of(PAGE_BYTES) => ExistingFate::Replaced,
            PrefixMatch::Unknown => ExistingFate::MaybeTruncated,
        }
    }

    /// Tracks SQLite databases and their journals, and returns whether the file may be restored. The journal of a
    /// database that is kept may not, because SQLite would apply it to that other version.
    fn track_journals(&mut self, inspection: &DestinationState, fate: ExistingFate, part: &FilePart) -> bool {
        // Only a directory that existed can have a database or a journal of another time.
        let Some(SurveyFrame { state: DirectoryState::Existing(_), journals, .. }) = self.stack.last_mut() else {
            return true;
        };
        match inspection {
            DestinationState::Taken(file, existing) => {
                // A database that an earlier run has restored may be in use, so the journal beside it is its own.
                let is_restored = self.overwrite.keeps_all_existing()
                    && existing.len == part.file_len
                    && !has_unfinished_mode(existing);
                let kept_entry = (is_restored || fate != ExistingFate::Replaced).then_some(existing);
                journals.record_and_allow(file, kept_entry, part)
            }
            DestinationState::Free(Some(file)) => journals.record_and_allow(file, None, part),
            DestinationState::Free(None) | DestinationState::Blocked => true,
        }
    }

    /// Decides how an existing entry is overwritten. Returns `None` if it is kept. Fails if it may be truncated, or is a
    /// device or a non-empty directory.
    fn decide_existing_file(
        &mut self,
        destination: &EntryDestination,
        part: &FilePart,
        existing: Metadata,
        fate: ExistingFate,
    ) -> io::Result<Option<TargetState>> {
        if fate == ExistingFate::MaybeTruncated {
            return Err(io::Error::other(MAY_BE_TRUNCATED));
        }
        if fate == ExistingFate::Kept {
            self.record_kept(&destination.path, part.file_len);
            return Ok(None);
        }
        // The guest would go on with the replaced file, and lose all that it writes. An unchanged backing file is no risk.
        let is_unchanged = (existing.len, existing.mtime) == (part.file_len, part.attributes.mtime);
        match destination.directory.guest_use(destination.name()?, &existing) {
            Some(GuestUse::Reads) if is_unchanged => {}
            Some(_) => return Err(io::Error::new(io::ErrorKind::ResourceBusy, USED_BY_GUEST)),
            None => {}
        }
        // A file that may need no replacement is compared as usual. Only its own lock forbids new attributes.
        if let Err(locked) = self.require_unlocked(Some(&existing), &part.attributes) {
            let has_size = existing.kind == Kind::File && existing.len == part.file_len;
            let may_be_adjusted =
                !locks::stays_locked(&existing, &part.attributes) && existing.mtime == part.attributes.mtime;
            if !has_size
                || !may_be_adjusted && !destination.has_attributes(&self.rights, &existing, &part.attributes)?
            {
                return Err(locked);
            }
            self.locked_paths.push(destination.path.clone());
        }
        if existing.kind != Kind::File {
            destination::check_not_device(&existing, part.is_image)?;
            if existing.kind == Kind::Directory {
                destination.require_empty_directory()?;
            }
            return Ok(Some(TargetState::OtherKind(existing.kind)));
        }
        Ok(Some(TargetState::ExistingFile(Box::new(existing))))
    }
}
