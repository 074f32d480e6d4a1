//! Walks a directory that cannot be listed, by taking its entries from the parent snapshots.
//!
//! `cloud_only` and `unreadable` decide whether a directory is kept, and count what is in it. Today's exclusions apply
//! to the kept entries, and a source below such a directory is still read if it can be.

use std::ops::ControlFlow;

use protocol::{format::tree::Entry, path::PathBuf, system::System};

use super::Scanner;
use crate::{
    backup::{
        parents::cursor::{Before, Next},
        pipeline::batch::Item,
        scan::{
            Step,
            directory::frame::{Unread, Waiting},
            file::unchanged_files::Reuse,
            is_directory, is_file, xattrs_len,
        },
        sources::plan::Plan,
    },
    paths,
};

const NEWER: &str = "it is left out, because it would not match the older version of its database";

impl Scanner {
    /// Takes the next entry from the parent snapshots, if the current directory cannot be listed. Continues if it can,
    /// or if the next name leads to a source. Otherwise breaks, with `Some` if the step ends here.
    pub(super) fn keep_next(&mut self) -> ControlFlow<Option<Step>> {
        let Some((frame, current_path)) = self.stack.current_with_path_mut() else { return ControlFlow::Continue(()) };
        let Some(keep_reason) = frame.kept else { return ControlFlow::Continue(()) };
        let next_source_name = frame.waiting.peek();
        let name = match frame.parents.next_after(&frame.passed) {
            Next::Name(name) if next_source_name.as_ref().is_none_or(|source_name| name < *source_name) => name,
            Next::Needs(branch) => return ControlFlow::Break(self.stack.request_parent_node(branch)),
            Next::Name(_) | Next::End => return ControlFlow::Continue(()),
        };
        let parent_entries = match frame.parents.lookup(&name) {
            Before::Found(entries) => entries,
            Before::Needs(branch) => return ControlFlow::Break(self.stack.request_parent_node(branch)),
        };
        let path = paths::join(current_path, &name);
        frame.passed = name;

        let kept_entry = match keep_reason {
            Unread::CloudOnly => parent_entries.first().cloned(),
            Unread::Unreadable => self.stack.previous_version(&parent_entries),
        };
        match kept_entry {
            Some(entry) if self.rules.excludes_kept_entry(&path, &entry) => self.report.count_excluded(1),
            Some(entry) if is_directory(&entry) && !self.stack.check_nesting_limits(&path, &mut self.report) => {}
            Some(entry) if keep_reason == Unread::Unreadable => self.keep_entry(path, entry, Plan::default(), None),
            Some(entry) if is_directory(&entry) => self.enter_cloud_only(path, parent_entries),
            // A later release has written the entry, so this one cannot store it again.
            Some(entry) if !entry.is_known() => self.leave_out_cloud_only(&path),
            Some(entry) => self.take_kept(entry, Reuse::CloudOnly),
            None => {}
        }
        ControlFlow::Break(None)
    }

    /// Takes the journal of a kept SQLite database from the same earlier backup, if its name comes next. It then
    /// breaks, with `Some` if the step ends here.
    pub(super) fn keep_next_journal(&mut self) -> ControlFlow<Option<Step>> {
        let Some(frame) = self.stack.current_mut() else { return ControlFlow::Continue(()) };
        let Some(name) = frame.databases.next_kept_journal().cloned() else { return ControlFlow::Continue(()) };
        let next_listed_name = frame.waiting.peek();
        if next_listed_name.as_ref().is_some_and(|listed_name| *listed_name < name) {
            return ControlFlow::Continue(());
        }
        let parent_entries = match frame.parents.lookup(&name) {
            Before::Found(entries) => entries,
            Before::Needs(branch) => return ControlFlow::Break(self.stack.request_parent_node(branch)),
        };

        frame.databases.remove_kept_journal(&name);
        let is_listed = next_listed_name.is_some_and(|listed_name| listed_name == name);
        let mut is_source = false;
        if is_listed {
            is_source = frame.waiting.pass(&name).is_some();
            frame.omitted.visit(&name);
        }
        if frame.kept.is_some() {
            frame.passed = name.clone();
        }

        let path = self.stack.path_of(&name);
        let is_excluded = || {
            self.stack
                .current_dir()
                .is_ok_and(|directory| self.rules.exclusion_by_pattern(&*directory, &path).is_some())
        };
        match self.stack.previous_version(&parent_entries).filter(is_file) {
            Some(entry) if is_source || !is_excluded() => self.keep_entry(path, entry, Plan::default(), None),
            None if is_listed && (is_source || !is_excluded()) => self.report.add_problem(&path, NEWER),
            _ => self.report.count_excluded(u64::from(is_listed)),
        }
        ControlFlow::Break(None)
    }

    /// Stores a parent snapshot's entry that is not a directory.
    pub(super) fn take_kept(&mut self, entry: Entry, reason: Reuse) {
        if is_file(&entry) {
            return self.current_file.start_reuse_check(entry, reason);
        }
        let variable_len = xattrs_len(&entry.xattrs);
        self.item(Item::Whole { entry, linked: false }, variable_len);
    }

    /// Enters a directory that is known only from the parent snapshots. It gets the attributes of the newest of them.
    pub(super) fn enter_kept(
        &mut self,
        path: PathBuf,
        parent_entries: Vec<Entry>,
        source_tree: Plan,
        keep_reason: Unread,
    ) {
        let Some(newest_entry) = parent_entries.first() else { return };
        let entry = copy_without_contents(newest_entry, self.stack.system());
        self.enter(path, None, entry, Waiting::named(source_tree.names), parent_entries);
        if let Some(frame) = self.stack.current_mut() {
            frame.kept = Some(keep_reason);
            frame.omitted.set_unknown();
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
