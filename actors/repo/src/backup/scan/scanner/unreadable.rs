//! Entries that exist and cannot be read. Each keeps its previous version, so that retention cannot remove the last
//! one.
//!
//! Invariant: a kept entry has its previous attributes, so every backup tries again and reports the failure. It and
//! everything below it carry the date of the last backup that read them.

use std::io;

use env::files::{Metadata, is_cloud_only};
use protocol::{
    codec::blob::Blob,
    format::tree::{Entry, EntryContent},
    limits,
    path::{Path, PathBuf},
};

use super::{SourceScanner, kept::copy_without_contents};
use crate::{
    backup::{
        scan::{
            describe_io_error,
            directory::{CANNOT_BE_OPENED, frame::KeptDirectoryReason},
            file::{open_file::OpenSourceFile, unchanged_files::ReuseReason},
            is_directory, is_file, is_nonempty_directory,
        },
        sources::plan::SourceTree,
    },
    paths,
};

/// The limit, for each directory, on names that are rechecked because they were listed but not found.
const UNFOUND_MAX: usize = 1000;
/// The problem reported for such a name.
const LISTED_BUT_NOT_FOUND: &str = "its directory lists it, and nothing is found by that name: is the disk damaged, or \
    mounted with another character set than it was written with?";
/// A directory is no longer listed again for each missing name once this many have proved to be deleted.
const DELETED_MAX: usize = 2;
const PRIVATE_MOUNT: &str = "it is a mount that admits only its owner; exclude it, or stay on one file system";

impl SourceScanner {
    /// Handles a listed name that is no source and leads to none, and whose `stat` has failed.
    pub(super) fn handle_stat_error(&mut self, path: &Path, name: Blob, parent_entries: &[Entry], error: &io::Error) {
        match error.kind() {
            io::ErrorKind::NotFound => self.handle_listed_but_not_found(path, name, parent_entries),
            _ if env::files::is_replaced_by_dump(error) => {
                self.report.count_excluded(1);
                // `restore --delete` must also spare the databases that the server gets later.
                self.stack.mark_omissions_unknown();
            }
            // This error stands for an inaccessible mount of file system snapshots, which needs no backup.
            io::ErrorKind::CrossesDevices => self.report.count_excluded(1),
            io::ErrorKind::PermissionDenied if self.stack.is_mount_point(path) => {
                self.report_unreadable(path, self.stack.previous_version(parent_entries), PRIVATE_MOUNT);
            }
            _ => self.report_unreadable(path, self.stack.previous_version(parent_entries), &describe_io_error(error)),
        }
    }

    /// Handles a listed name that was not found. It was deleted, unless a damaged directory goes on listing it.
    fn handle_listed_but_not_found(&mut self, path: &Path, name: Blob, parent_entries: &[Entry]) {
        // Listing the directory again for each name would be slow while many files are being deleted.
        let may_list_again = self.stack.current().is_some_and(|frame| frame.unfound_names.len() < DELETED_MAX);
        if let Some(previous_version) = self.stack.previous_version(parent_entries)
            && may_list_again
            && !self.listed_but_not_found(vec![name.clone()]).is_empty()
        {
            return self.report_unreadable(path, Some(previous_version), LISTED_BUT_NOT_FOUND);
        }
        match self.stack.current_mut() {
            // These are checked against a new listing when the directory is left.
            Some(frame) if frame.unfound_names.len() < UNFOUND_MAX => frame.unfound_names.push(name),
            _ => self.note_vanished(&name),
        }
    }

    /// Those of the names that a damaged directory goes on listing. In a busy one, they may have come and gone again.
    fn listed_but_not_found(&self, unfound_names: Vec<Blob>) -> Vec<Blob> {
        let mut still_listed = self.stack.still_listed(unfound_names);
        let current_metadata = || self.stack.current_dir().and_then(|directory| directory.metadata());
        if !still_listed.is_empty() && current_metadata().is_ok_and(|metadata| self.revisits.is_changing_now(&metadata))
        {
            still_listed.clear();
        }
        still_listed
    }

    /// Describes the error of opening an entry, unless that entry was deleted or is cloud-only.
    pub(super) fn reason_if_unreadable(&self, path: &Path, error: &io::Error) -> Option<String> {
        match error.kind() {
            // An entry can exist and yet not be found when it is opened, as with a failed automount. A lock directory
            // may merely have been created again.
            io::ErrorKind::NotFound => {
                let is_old = |metadata: Metadata| !self.revisits.was_created_during_backup(&metadata);
                self.stack.stat_path(path).is_ok_and(is_old).then(|| CANNOT_BE_OPENED.into())
            }
            _ if is_cloud_only(error) => None,
            _ => Some(describe_io_error(error)),
        }
    }

    /// Reports names that are still listed but cannot be looked up, and counts the rest as vanished.
    pub(super) fn report_unfound_names(&mut self) {
        let unfound_names =
            self.stack.current_mut().map(|frame| std::mem::take(&mut frame.unfound_names)).unwrap_or_default();
        let still_listed = self.listed_but_not_found(unfound_names.clone());
        for name in unfound_names {
            if still_listed.contains(&name) {
                self.report.add_problem(&self.stack.path_of(&name), LISTED_BUT_NOT_FOUND);
            } else {
                self.note_vanished(&name);
            }
        }
    }

    /// Handles a source, or a directory that leads to one, whose `stat` has failed. If it may still exist, the snapshot
    /// keeps its previous version. Otherwise the sources at and below it are reported as missing.
    pub(super) fn handle_source_stat_error(
        &mut self,
        path: PathBuf,
        source_tree: SourceTree,
        parent_entries: &[Entry],
        error: &io::Error,
    ) {
        let is_absent = matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory);
        let reason = if is_absent { crate::problems::FileProblems::ABSENT.into() } else { describe_io_error(error) };
        // In a directory that cannot be listed, such as an encrypted and locked one, "not found" proves nothing.
        let may_exist = !is_absent || self.stack.is_in_kept_directory();
        let can_stand_in = |entry: &Entry| may_exist && (source_tree.is_source || is_directory(entry));
        let previous_version = self.stack.previous_version(parent_entries).filter(can_stand_in);

        let only_leads_to_sources = !source_tree.is_source && !self.rules.is_inside_source();
        if only_leads_to_sources && let Some(previous_directory) = &previous_version {
            // Enter it all the same, so that each source below it meets the error and is reported by its own path.
            let entry = copy_without_contents(previous_directory, self.stack.system());
            return self.enter_unlisted_directory(path, entry, source_tree, vec![previous_directory.clone()]);
        }
        if source_tree.is_source {
            // The exclusions of the source apply to the entries that are kept.
            let unknown_device = 0;
            let is_ignored_above = false;
            self.rules.enter_source(&path, unknown_device, is_ignored_above, &self.stack);
        }
        if !self.try_keep_previous_version(&path, previous_version, &source_tree, &reason) {
            self.coverage.report_missing_sources(source_tree.into_source_paths(path), &reason, &mut self.report);
        }
        self.rules.leave_closed_directories(&self.stack);
    }

    /// Handles the failure to open an entry that existed a moment ago: keeps its previous version if it is unreadable,
    /// and otherwise counts it as cloud-only or deleted.
    pub(super) fn handle_open_error(&mut self, path: &Path, error: &io::Error) {
        let previous_version = self.current_file.take_previous_version();
        let unreadable_reason = self.reason_if_unreadable(path, error);
        if let Some(reason) = &unreadable_reason
            && self.try_keep_previous_version(path, previous_version, &SourceTree::default(), reason)
        {
            return;
        }
        // Retention must keep the earlier snapshots that still have this source.
        if self.rules.is_innermost_source(path) {
            self.coverage.record_missing(path);
        }
        match unreadable_reason {
            Some(reason) => self.report.add_problem(path, reason),
            None if is_cloud_only(error) => self.leave_out_cloud_only(path),
            None => self.note_vanished(&paths::to_blob(path.file_name().unwrap_or_default())),
        }
    }

    /// Keeps the previous version of a file whose data ended early although its size and times stayed the same, as when
    /// a FUSE file system loses its server. Returns false if no version is known to be better.
    pub(super) fn keep_if_cut_short(&mut self, open_file: &OpenSourceFile, metadata_after: Option<&Metadata>) -> bool {
        let before = &open_file.metadata;
        let is_unchanged =
            |after: &Metadata| (after.len, after.mtime, after.ctime) == (before.len, before.mtime, before.ctime);
        if open_file.bytes_read >= before.len || !metadata_after.is_some_and(is_unchanged) {
            return false;
        }
        // A short reading is stored as `unsettled`. A file system that always overstates sizes has only such versions,
        // and its files must still be updated.
        let is_complete = |entry: &mut Entry| {
            !entry.unsettled || matches!(entry.what, EntryContent::File { len, .. } if len == before.len)
        };
        let Some(previous_version) = self.current_file.take_previous_version_if(is_complete) else { return false };

        open_file.discard_from(&mut self.batch);
        let reason = format!("only {} of its {} bytes could be read", open_file.bytes_read, before.len);
        self.report_unreadable(&open_file.path, Some(previous_version), &reason);
        true
    }

    /// Reports an unreadable entry, and keeps its previous version if there is one.
    pub(super) fn report_unreadable(&mut self, path: &Path, previous_version: Option<Entry>, reason: &str) {
        if !self.try_keep_previous_version(path, previous_version, &SourceTree::default(), reason) {
            self.report.add_problem(path, reason);
        }
    }

    /// Carries the previous version of an unreadable entry over into this snapshot, and reports that with `reason`.
    /// Returns false if no version can be carried over; the caller must then report the entry.
    pub(super) fn try_keep_previous_version(
        &mut self,
        path: &Path,
        previous_version: Option<Entry>,
        source_tree: &SourceTree,
        reason: &str,
    ) -> bool {
        if previous_version.is_none() && self.coverage.has_unread_parent() {
            // A parent snapshot that could not be loaded may have it, so retention must keep the earlier snapshots.
            self.coverage.record_missing(path);
        }
        let is_worth_keeping = |entry: &Entry| is_nonempty_directory(entry) || !is_directory(entry);
        let Some(entry) = previous_version.filter(is_worth_keeping) else { return false };
        self.report.count_no_longer_backed_up();
        let may_keep = if is_directory(&entry) {
            self.stack.depth() < limits::TREE_DEPTH_MAX
        } else {
            // An old journal must not end up beside a newer version of its SQLite database.
            entry.is_fully_understood() && !self.stack.is_journal_of_newer_database(&entry.name)
        };
        if may_keep {
            self.keep_unreadable_entry(path.into(), entry, source_tree.clone(), Some(reason.into()));
        }
        may_keep
    }

    /// Stores a parent snapshot's entry in place of one that cannot be read, with the date of the last backup that read
    /// it. `reason` is reported, and is `None` if the problem of its directory or database covers the entry.
    pub(super) fn keep_unreadable_entry(
        &mut self,
        path: PathBuf,
        mut entry: Entry,
        source_tree: SourceTree,
        reason: Option<String>,
    ) {
        entry.set_kept_from(entry.kept_from().or(self.stack.oldest_parent_time()));
        self.volumes.keep_number(entry.attributes.volume);
        // A file is reported later, once its chunks have been checked.
        if let Some(reason) = &reason
            && !is_file(&entry)
        {
            self.report_kept_version(&path, &entry, reason);
            self.coverage.keep_mounts_below(&path);
        }

        if is_directory(&entry) {
            self.enter_kept_directory(path, vec![entry], source_tree, KeptDirectoryReason::Unreadable);
        } else if entry.is_fully_understood() {
            self.store_kept_entry(entry, ReuseReason::Unreadable(reason));
        } else {
            self.report.add_problem(&path, "it cannot be read, and a later release has written its previous version");
        }
    }

    /// Counts an unreadable file whose previous version has proved to be intact. `reason` is reported, and is `None` if
    /// the problem of its directory or database covers the file.
    pub(super) fn count_unreadable_file(&mut self, entry: &Entry, reason: Option<&str>) {
        self.report.count_kept_unreadable_file();
        match reason {
            Some(reason) => {
                self.report_kept_version(&self.stack.path_of(&entry.name), entry, reason);
                self.stack.keep_journals_of(entry);
            }
            None => self.report.count_file_without_own_problem(),
        }
    }

    /// Reports an unreadable file whose previous version may be damaged.
    pub(super) fn report_lost_file(&mut self, path: &Path, reason: Option<&str>) {
        // The damage may yet be repaired, so retention must hold the snapshots that have the file.
        self.coverage.record_missing(path);
        let reason = reason.unwrap_or("it cannot be read");
        self.report.add_problem(path, format!("{reason}; its previous version is damaged, so the snapshot lacks it"));
    }

    fn report_kept_version(&mut self, path: &Path, entry: &Entry, reason: &str) {
        let time = entry.kept_from().unwrap_or_default().utc();
        self.report.add_problem(path, format!("{reason}; the snapshot keeps its version of {time}"));
    }
}
