//! Records the signs of change that the walk meets in the current directory, from which `revisit` plans more rounds.
//!
//! Invariant: every sign comes from metadata that the walk has anyway, so a quiet file costs no system call.

use env::files::Metadata;
use protocol::{
    codec::blob::Blob,
    format::tree::{Entry, EntryContent},
    path::Path,
};

use super::SourceScanner;
use crate::{
    backup::scan::{
        exclusions::pattern_scope::PatternScope,
        file::{
            open_file::{ChangeDuringRead, OpenSourceFile},
            unchanged_files::has_same_len_and_times,
        },
        revisit::{
            missing::Identity,
            tree::Stamp,
            visit::{EntryReading, Listing, WritePattern},
        },
        sqlite::SqliteRole,
    },
    sqlite_names,
};

impl SourceScanner {
    /// Whether the entries of the current directory can change, in a walk that may go through them again.
    fn watches_current_directory(&self) -> bool {
        !self.report.is_dry_run() && self.stack.current_dir().is_ok_and(|directory| !directory.is_in_snapshot())
    }

    /// Records the metadata that the directory just entered had after its whole listing was made.
    pub(super) fn watch_listing(&mut self, metadata: &Metadata) {
        let Some(frame) = self.stack.current() else { return };
        if self.report.is_dry_run() || frame.earlier.as_ref().is_some_and(|earlier| !earlier.is_read_again) {
            return;
        }
        self.revisits.tree.get_mut(frame.id).stamp = Some(Stamp::of(metadata));

        let is_recent = self.revisits.has_changed_during_backup(metadata);
        if !is_recent || !self.watches_current_directory() || !self.revisits.matters_inside(self.stack.current_path()) {
            return;
        }
        let Some(frame) = self.stack.current_mut() else { return };
        // A directory that is new in a later round is recorded in full at once, so that it needs no further round.
        frame.visit.is_complete |= !self.revisits.is_first_round();
        frame.visit.has_recent_stamp = true;
        frame.visit.has_late_stamp = self.revisits.has_changed_during_round(metadata);
        frame.visit.has_added_name |= frame.earlier.is_none();
    }

    /// Whether a name of the current directory may be a file that SQLite keeps beside a database.
    pub(super) fn belongs_to_database(&self, name: &Blob) -> bool {
        let is_listed = |database| self.stack.current().is_some_and(|frame| frame.pending_names.has_name(database));
        sqlite_names::database_of(&name.0).is_some_and(is_listed)
    }

    /// Whether it matters that a name of the current directory has come or gone. SQLite's files are checked with their
    /// database.
    pub(super) fn name_matters(&self, name: &Blob) -> bool {
        !self.belongs_to_database(name)
            && self.watches_current_directory()
            && self.revisits.matters(&self.stack.path_of(name))
    }

    /// Counts a listed name that is gone.
    pub(super) fn note_vanished(&mut self, name: &Blob) {
        self.report.count_vanished(1);
        if self.name_matters(name)
            && let Some(frame) = self.stack.current_mut()
        {
            frame.visit.has_vanished_name = true;
        } else if let Some(frame) = self.stack.current() {
            self.revisits.note_vanished_if_allowed(frame.id, self.stack.current_path());
        }
    }

    /// Records a file that was read.
    pub(super) fn note_read_file(&mut self, open_file: &OpenSourceFile, change: ChangeDuringRead) {
        self.revisits.schedule.count_read(open_file.bytes_read);
        if open_file.is_stream || self.rules.is_device_source(&open_file.path) {
            return;
        }
        let OpenSourceFile { path, name, metadata, .. } = open_file;
        let is_self_consistent = open_file.is_reflink_copy || !matches!(open_file.sqlite_role, SqliteRole::Ordinary);
        // The previous round is the better comparison, because a busy file has changed since any parent snapshot.
        let previous_version = self.replaced_entry().or(open_file.parent_entry());
        let pattern = match change {
            _ if is_self_consistent => WritePattern::SelfConsistent,
            ChangeDuringRead::Harmless => WritePattern::Appended,
            ChangeDuringRead::None if previous_version.is_some_and(|entry| has_grown(entry, metadata)) => {
                WritePattern::Appended
            }
            ChangeDuringRead::None | ChangeDuringRead::Modified => WritePattern::Rewritten,
        };
        let reading = EntryReading {
            is_late: change != ChangeDuringRead::None,
            is_torn: change == ChangeDuringRead::Modified,
            hash: open_file.hash_for_verification(),
            ..EntryReading::new(metadata, pattern)
        };
        self.note_entry(path, name, metadata, reading);
    }

    /// Records the stored version of an entry that is no directory, if it has changed lately or the visit is complete.
    pub(super) fn note_entry(&mut self, path: &Path, name: &Blob, metadata: &Metadata, mut reading: EntryReading) {
        let is_as_before = self.is_as_in_previous_round(metadata);
        let Some(frame) = self.stack.current() else { return };
        let replaced = self.replaced_entry();
        reading.is_late |= !is_as_before && self.revisits.has_changed_during_round(metadata);
        let is_sign = reading.is_late || reading.hash.is_some() || self.revisits.has_changed_during_backup(metadata);
        if !is_sign && !frame.visit.is_complete {
            return;
        }
        // SQLite rebuilds the `-shm` file.
        let is_wal_index = name.0.ends_with(sqlite_names::WAL_INDEX.as_bytes()) && self.belongs_to_database(name);
        if is_wal_index || !self.watches_current_directory() || !self.revisits.matters(path) {
            return;
        }

        reading.is_new = replaced.is_none() && !self.revisits.is_first_round();
        if reading.is_new && reading.pattern == WritePattern::Rewritten && !reading.is_torn {
            reading.pattern = WritePattern::Appended;
        }
        if self.belongs_to_database(name) {
            reading.pattern = WritePattern::SelfConsistent;
        }
        let is_rewritten =
            !is_as_before && !reading.is_stale && !reading.is_torn && reading.pattern == WritePattern::Rewritten;
        if let Some(frame) = self.stack.current_mut() {
            frame.visit.has_rewritten_file |= is_rewritten && frame.earlier.is_some();
            frame.visit.entries.insert(name.clone(), reading);
        }
    }

    /// Whether the size, times and inode of the name being visited are those that the previous round has stored.
    pub(super) fn is_as_in_previous_round(&mut self, metadata: &Metadata) -> bool {
        let Some(entry) = self.replaced_entry().filter(|entry| has_same_len_and_times(entry, metadata)) else {
            return false;
        };
        // An entry from a parent snapshot may have the number of an earlier mount.
        entry.attributes.inode == metadata.inode || !self.stack.has_stable_inodes(metadata.device)
    }

    /// Records an entry that a later round stores anew, because it may be one that has moved.
    pub(super) fn note_stored_in_later_round(&mut self, entry: &Entry) {
        self.revisits.missing.note_stored(Identity::of_entry(entry));
        if self.replaced_entry().is_none()
            && self.name_matters(&entry.name)
            && let Some(frame) = self.stack.current_mut()
        {
            frame.visit.has_added_name = true;
        }
    }

    /// Hands the visit of the current directory, which is about to be left, to `revisit` if it is active.
    pub(super) fn end_visit(&mut self) {
        let Some(frame) = self.stack.current() else { return };
        if !frame.visit.is_complete && !frame.visit.has_signs() {
            return;
        }
        let directory = self.stack.current_dir().ok();
        let patterns = PatternScope::at_depth(&self.rules, self.stack.depth());
        let Some(frame) = self.stack.current_mut() else { return };
        let mut visit = std::mem::take(&mut frame.visit);
        visit.directory = directory;
        if visit.is_complete && self.revisits.tree.get(frame.id).stamp.is_some() {
            let (names, _) = frame.pending_names.shared_names_and_index();
            visit.listing = Some(Listing { names, patterns });
        }
        let had_lost_name = frame.earlier.as_ref().is_some_and(|earlier| earlier.visit.has_ever_lost_name);
        visit.has_ever_lost_name = had_lost_name || visit.has_dropped_name || visit.has_vanished_name;
        self.revisits.add_active(frame.id, visit);
    }
}

/// Whether a file is a longer version of a stored one.
pub(super) fn has_grown(entry: &Entry, metadata: &Metadata) -> bool {
    entry.attributes.inode == metadata.inode
        && matches!(entry.what, EntryContent::File { len, .. } if len < metadata.len)
}
