//! Entries that exist and cannot be read. Each keeps its previous version, so that retention cannot remove the last one.
//!
//! Invariant: a kept entry has its previous attributes, so every backup tries again and reports the failure. It and
//! everything below it carry the date of the last backup that read them.

use std::io;

use env::files::{Metadata, Name, is_cloud_only};
use protocol::{
    codec::blob::Blob,
    format::tree::{Entry, What},
    path::{Path, PathBuf},
};

use super::{
    Scanner, describe,
    frame::Waiting,
    kept::{Unread, has_contents, is_directory, is_file},
    read_file::Open,
    unchanged_files::Reuse,
    walk::{UNFOUND, UNFOUND_MAX, UNREACHABLE},
};
use crate::{backup::plan::Plan, paths};

/// A directory is no longer listed again for each missing name once this many have proved to be deleted.
const DELETED_MAX: usize = 2;
const PRIVATE_MOUNT: &str = "it is a mount that admits only its owner; exclude it, or stay on one file system";

impl Scanner {
    /// The entry that can stand in for the name being visited, among its entries in the parents.
    pub(super) fn previous(&self, before: &[Entry]) -> Option<Entry> {
        self.previous_at?;
        self.stack.last()?.previous(before).cloned()
    }

    /// Handles a listed name that is no source and leads to none, and whose `stat` has failed.
    pub(super) fn unstatted(&mut self, path: &Path, name: Blob, before: &[Entry], error: &io::Error) {
        match error.kind() {
            io::ErrorKind::NotFound => self.unfound(path, name, before),
            // An inaccessible mount of snapshots holds nothing that needs a backup.
            io::ErrorKind::CrossesDevices => self.skipped.excluded += 1,
            io::ErrorKind::PermissionDenied if self.is_mount(path) => {
                self.keep_or_report(path, self.previous(before), PRIVATE_MOUNT);
            }
            _ => self.keep_or_report(path, self.previous(before), &describe(error)),
        }
    }

    fn is_mount(&self, path: &Path) -> bool {
        let differs = || -> io::Result<bool> {
            let here = self.here()?;
            Ok(here.stat_cached(Name::last_of(path)?)?.device != here.metadata()?.device)
        };
        differs().unwrap_or(false)
    }

    /// Handles a listed name that was not found. It was deleted, unless a damaged directory goes on listing it.
    fn unfound(&mut self, path: &Path, name: Blob, before: &[Entry]) {
        let may_list_again = self.stack.last().is_some_and(|frame| frame.unfound.len() < DELETED_MAX);
        if let Some(previous) = self.previous(before).filter(|_| may_list_again)
            && !self.still_listed(vec![name.clone()]).is_empty()
        {
            return self.keep_or_report(path, Some(previous), UNFOUND);
        }
        self.note_vanished(&name, before);
        match self.stack.last_mut() {
            Some(frame) if frame.unfound.len() < UNFOUND_MAX => frame.unfound.push(name),
            _ => self.skipped.vanished += 1,
        }
    }

    /// Handles a source, or a directory that leads to one, whose `stat` has failed.
    pub(super) fn unstatted_source(&mut self, path: PathBuf, plan: Plan, before: &[Entry], error: &io::Error) {
        let is_absent = matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory);
        let reason = if is_absent { "it does not exist".into() } else { describe(error) };
        // A locked directory hides the names of its entries.
        let may_exist = !is_absent || self.stack.last().is_some_and(|frame| frame.kept.is_some());
        let previous = self.previous(before).filter(|was| may_exist && (plan.is_source || is_directory(was)));

        if let Some(was) = previous.as_ref().filter(|_| !plan.is_source && self.within.is_empty()) {
            // It only leads to sources, each of which meets the error in its turn.
            let entry = self.without_contents(was);
            return self.enter(path, None, entry, Waiting::named(plan.names), vec![was.clone()]);
        }
        if plan.is_source {
            self.enter_source(&path, 0, false);
        }
        if !self.keep_previous(&path, previous, &plan, &reason) {
            self.report_missing_sources(plan.sources(path), &reason);
        }
        self.drop_closed_rules();
    }

    /// Handles a read error for an entry that existed a moment ago.
    pub(super) fn unvisited(&mut self, path: &Path, error: &io::Error) {
        let previous = self.previous.take();
        let reason = self.reason_if_unreadable(path, error);
        if reason.as_ref().is_some_and(|reason| self.keep_previous(path, previous, &Plan::default(), reason)) {
            return;
        }
        self.record_if_source(path);
        match reason {
            Some(reason) => self.problem(path, reason),
            None if is_cloud_only(error) => self.leave_out_cloud_only(path),
            None => self.skipped.vanished += 1,
        }
    }

    /// Keeps the previous version of a file whose data ended early although its size and times stayed the same, as when
    /// a FUSE file system loses its server. Returns false if there is no version that is known to be better: a file
    /// system that always overstates sizes has only unsettled ones, and its files must still be updated.
    pub(super) fn keep_if_cut_short(&mut self, open: &Open, after: Option<&Metadata>) -> bool {
        let before = &open.metadata;
        let is_unchanged =
            |after: &Metadata| (after.len, after.mtime, after.ctime) == (before.len, before.mtime, before.ctime);
        if open.read >= before.len || !after.is_some_and(is_unchanged) {
            return false;
        }
        let is_whole =
            |was: &mut Entry| !was.unsettled || matches!(was.what, What::File { len, .. } if len == before.len);
        let Some(previous) = self.previous.take_if(is_whole) else { return false };

        self.forget(open);
        let reason = format!("only {} of its {} bytes could be read", open.read, before.len);
        self.keep_or_report(&open.path, Some(previous), &reason);
        true
    }

    /// Describes the error of an entry, unless that entry was deleted or is cloud-only.
    pub(super) fn reason_if_unreadable(&self, path: &Path, error: &io::Error) -> Option<String> {
        match error.kind() {
            io::ErrorKind::NotFound => self.is_there(path).then(|| UNREACHABLE.into()),
            _ if is_cloud_only(error) => None,
            _ => Some(describe(error)),
        }
    }

    /// Reports an unreadable entry, and keeps its previous version if there is one.
    pub(super) fn keep_or_report(&mut self, path: &Path, previous: Option<Entry>, reason: &str) {
        if !self.keep_previous(path, previous, &Plan::default(), reason) {
            self.problem(path, reason);
        }
    }

    /// Keeps and reports the previous version of an unreadable entry. Returns false, and does neither, if none can stay.
    pub(super) fn keep_previous(&mut self, path: &Path, previous: Option<Entry>, plan: &Plan, reason: &str) -> bool {
        if previous.is_none() && self.disks.has_unread_parent {
            // The parent may have had it, so retention must hold the earlier snapshots.
            self.record_emptied(path);
        }
        let Some(entry) = previous.filter(|was| has_contents(was) || !is_directory(was)) else { return false };
        self.skipped.shortfall.lapsed += 1;
        let may_keep = if is_directory(&entry) {
            self.stack.len() < protocol::limits::TREE_DEPTH_MAX
        } else {
            entry.is_known() && !self.is_journal_of_newer_database(&entry.name)
        };
        if may_keep {
            self.keep_entry(path.into(), entry, plan.clone(), Some(reason.into()));
        }
        may_keep
    }

    /// Stores a parent's entry with its date. `reason` is reported, and is `None` if another problem covers the entry.
    pub(super) fn keep_entry(&mut self, path: PathBuf, mut entry: Entry, plan: Plan, reason: Option<String>) {
        entry.set_kept_from(entry.kept_from().or(self.previous_at));
        self.volumes.keep(entry.attributes.volume);
        if let Some(reason) = reason.as_ref().filter(|_| !is_file(&entry)) {
            self.report_kept(&path, &entry, reason);
            self.keep_mounts(&path);
        }

        if is_directory(&entry) {
            self.enter_kept(path, vec![entry], plan, Unread::Unreadable);
        } else if entry.is_known() {
            self.take_kept(entry, Reuse::Unreadable(reason));
        } else {
            self.problem(&path, "it cannot be read, and a later release has written its previous version");
        }
    }

    /// Counts a file whose previous version has proved to be intact.
    pub(super) fn count_unreadable_file(&mut self, entry: &Entry, reason: Option<&str>) {
        self.skipped.shortfall.kept_files += 1;
        match reason {
            Some(reason) => {
                self.report_kept(&paths::join(&self.path, &entry.name), entry, reason);
                self.keep_journals_of(entry);
            }
            None => self.skipped.shortfall.unnamed_files += 1,
        }
    }

    /// Reports an unreadable file whose previous version may be damaged.
    pub(super) fn report_lost_file(&mut self, path: &Path, reason: Option<&str>) {
        // The damage may yet be repaired, so retention must hold the snapshots that have the file.
        self.record_emptied(path);
        let reason = reason.unwrap_or("it cannot be read");
        self.problem(path, format!("{reason}; its previous version is damaged, so the snapshot lacks it"));
    }

    fn report_kept(&mut self, path: &Path, entry: &Entry, reason: &str) {
        let time = entry.kept_from().unwrap_or_default().utc();
        self.problem(path, format!("{reason}; the snapshot keeps its version of {time}"));
    }
}
