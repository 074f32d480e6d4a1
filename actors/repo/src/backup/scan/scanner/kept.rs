//! Walks a directory that cannot be listed, by taking its entries from the parent snapshots.
//!
//! `cloud_only` and `unreadable` decide whether a directory is kept, and count what is in it. Today's exclusions apply
//! to the kept entries, and a source below such a directory is still read if it can be.

use std::ops::ControlFlow;

use protocol::{format::tree::Entry, path::PathBuf, system::System};

use super::SourceScanner;
use crate::{
    backup::{
        parents::cursor::{NextParentName, ParentLookup},
        pipeline::batch::WalkItem,
        scan::{
            WalkStep, directory::frame::KeptDirectoryReason, file::unchanged_files::ReuseReason, is_directory, is_file,
            xattrs_memory_bytes,
        },
        sources::plan::SourceTree,
    },
    paths,
};

const JOURNAL_NEWER_THAN_DATABASE: &str =
    "it is left out, because it would not match the older version of its database";

impl SourceScanner {
    /// Carries the next entry over from the parent snapshots, if the current directory is unreadable or cloud-only.
    /// Returns `Continue` if the caller must visit the next name itself, because the directory was listed or that name
    /// leads to a source. Returns `Break(None)` if an entry was handled, and `Break(Some(_))` to request a tree node.
    pub(super) fn keep_next_parent_entry(&mut self) -> ControlFlow<Option<WalkStep>> {
        let Some((frame, current_path)) = self.stack.current_with_path_mut() else { return ControlFlow::Continue(()) };
        let Some(keep_reason) = frame.keep_reason else { return ControlFlow::Continue(()) };
        let next_source_name = frame.pending_names.peek();
        let name = match frame.parent_cursor.next_name_after(&frame.last_parent_name) {
            NextParentName::Name(name) if next_source_name.as_ref().is_none_or(|source_name| name < *source_name) => {
                name
            }
            NextParentName::NeedsNode(branch) => return ControlFlow::Break(self.stack.request_parent_node(branch)),
            NextParentName::Name(_) | NextParentName::End => return ControlFlow::Continue(()),
        };
        let parent_entries = match frame.parent_cursor.lookup(&name) {
            ParentLookup::Found(entries) => entries,
            ParentLookup::NeedsNode(branch) => return ControlFlow::Break(self.stack.request_parent_node(branch)),
        };
        let path = paths::join(current_path, &name);
        frame.last_parent_name = name;

        let kept_entry = match keep_reason {
            KeptDirectoryReason::CloudOnly => parent_entries.first().cloned(),
            KeptDirectoryReason::Unreadable => self.stack.previous_version(&parent_entries),
        };
        match kept_entry {
            Some(entry) if self.rules.excludes_kept_entry(&path, &entry) => self.report.count_excluded(1),
            Some(entry) if is_directory(&entry) && !self.stack.check_nesting_limits(&path, &mut self.report) => {}
            Some(entry) if keep_reason == KeptDirectoryReason::Unreadable => {
                // The problem of the directory covers its entries, so they need no reason of their own.
                self.keep_unreadable_entry(path, entry, SourceTree::default(), None)
            }
            Some(entry) if is_directory(&entry) => self.enter_cloud_only_directory(path, parent_entries),
            // A later release has written the entry, so this one cannot store it again.
            Some(entry) if !entry.is_fully_understood() => self.leave_out_cloud_only(&path),
            Some(entry) => self.store_kept_entry(entry, ReuseReason::CloudOnly),
            None => {}
        }
        ControlFlow::Break(None)
    }

    /// After an unreadable SQLite database was carried over from an earlier backup, takes its journal from that backup
    /// too, because the one on the disk would not match it. Returns `Continue` if no such journal comes next in sorted
    /// order, `Break(None)` if one was handled, and `Break(Some(_))` to request a tree node.
    pub(super) fn keep_next_journal(&mut self) -> ControlFlow<Option<WalkStep>> {
        let Some(frame) = self.stack.current_mut() else { return ControlFlow::Continue(()) };
        let Some(name) = frame.databases.next_kept_journal().cloned() else { return ControlFlow::Continue(()) };
        let next_listed_name = frame.pending_names.peek();
        if next_listed_name.as_ref().is_some_and(|listed_name| *listed_name < name) {
            return ControlFlow::Continue(());
        }
        let parent_entries = match frame.parent_cursor.lookup(&name) {
            ParentLookup::Found(entries) => entries,
            ParentLookup::NeedsNode(branch) => return ControlFlow::Break(self.stack.request_parent_node(branch)),
        };

        frame.databases.remove_kept_journal(&name);
        let is_listed = next_listed_name.is_some_and(|listed_name| listed_name == name);
        let mut is_source = false;
        if is_listed {
            // Skip the journal on the disk, so that the walk does not read it as well.
            is_source = frame.pending_names.advance_past(&name).is_some();
            frame.omitted_names.begin_visit(&name);
        }
        if frame.keep_reason.is_some() {
            frame.last_parent_name = name.clone();
        }

        let path = self.stack.path_of(&name);
        let is_excluded = || {
            self.stack
                .current_dir()
                .is_ok_and(|directory| self.rules.exclusion_by_pattern(&*directory, &path).is_some())
        };
        match self.stack.previous_version(&parent_entries).filter(is_file) {
            Some(entry) if is_source || !is_excluded() => {
                self.keep_unreadable_entry(path, entry, SourceTree::default(), None)
            }
            None if is_listed && (is_source || !is_excluded()) => {
                self.report.add_problem(&path, JOURNAL_NEWER_THAN_DATABASE)
            }
            _ => self.report.count_excluded(u64::from(is_listed)),
        }
        ControlFlow::Break(None)
    }

    /// Stores a parent snapshot's entry that is not a directory.
    pub(super) fn store_kept_entry(&mut self, entry: Entry, reason: ReuseReason) {
        if is_file(&entry) {
            return self.current_file.start_reuse_check(entry, reason);
        }
        let variable_len = xattrs_memory_bytes(&entry.xattrs);
        self.store_entry(WalkItem::CompleteEntry { entry, expects_links: false }, variable_len);
    }

    /// Enters a directory that is known only from the parent snapshots. It gets the attributes of the newest of them.
    pub(super) fn enter_kept_directory(
        &mut self,
        path: PathBuf,
        parent_entries: Vec<Entry>,
        source_tree: SourceTree,
        keep_reason: KeptDirectoryReason,
    ) {
        let Some(newest_entry) = parent_entries.first() else { return };
        // Nothing of what a previous round has stored is merged with the parent snapshots.
        self.retract_replaced_entry();
        let entry = copy_without_contents(newest_entry, self.stack.system());
        self.enter_unlisted_directory(path, entry, source_tree, parent_entries);
        if let Some(frame) = self.stack.current_mut() {
            frame.keep_reason = Some(keep_reason);
            frame.omitted_names.set_unknown();
        }
    }
}

/// A new entry for a parent snapshot's directory, with its attributes and the date of the backup that last read it.
pub(super) fn copy_without_contents(directory: &Entry, system: System) -> Entry {
    let name = directory.name.clone();
    let mut entry =
        Entry { name, attributes: directory.attributes, xattrs: directory.xattrs.clone(), ..Entry::default() }
            .with_flags(system, directory.flags_on(system));
    entry.set_kept_from(directory.kept_from());
    entry
}
