//! Directory traversal: visits each entry, and leaves each directory after its last one.

use std::{io, ops::ControlFlow};

use env::files::{Directory, Kind, Metadata, Xattr};
use patterns::ANY_NAME;
use protocol::{
    codec::blob::Blob,
    format::tree::{self, Entry, What},
    path::{Path, PathBuf},
    system::System,
};

use super::Scanner;
use crate::{
    backup::{
        parents::cursor::Before,
        pipeline::batch::Item,
        scan::{
            Step, describe,
            directory::frame::{NamedSource, Waiting},
            prefetch::fetch::{Detail, Prefetched},
            xattrs_len,
        },
        sources::plan::Plan,
    },
    paths,
};

impl Scanner {
    /// Opens the root directory. It is listed only if it is a source itself.
    pub(super) fn start(&mut self, source_tree: Plan, parent_roots: Vec<tree::Directory>) {
        if !source_tree.is_source {
            return self.stack.push(None, Waiting::named(source_tree.names), parent_roots);
        }

        let path = self.stack.current_path().to_owned();
        let listing_result = self.stack.files().directory(&path).and_then(|directory| {
            let metadata = directory.metadata()?;
            self.rules.enter_source(&path, metadata.device, false, &self.stack);
            Ok((self.list(&path, &*directory, &metadata, None)?, directory, metadata))
        });
        let ((names, has_all_names), directory, metadata) = match listing_result {
            Ok(listing) => listing,
            Err(error) => {
                self.report.add_problem(&path, describe(&error));
                // Other sources below the root may still be readable.
                self.stack.push(None, Waiting::named(source_tree.names), parent_roots);
                return self.stack.mark_omissions_unknown();
            }
        };

        let xattrs = self.report.xattrs_or_problem(&path, directory.xattrs());
        let attributes = self.attributes(&metadata);
        let root = Entry { attributes, xattrs, ..Entry::default() }.with_flags(self.stack.system(), directory.flags());
        self.batch.add_item(Item::Root(root), 0);
        self.stack.push(Some(directory), Waiting::listed(names, source_tree.names), parent_roots);
        if has_all_names {
            self.moves.watch_current_directory(&metadata, &mut self.stack);
            self.prefetch.allow_in_current_directory(metadata.device, false, &mut self.stack, &self.rules);
        } else {
            self.stack.mark_omissions_unknown();
        }
    }

    /// Visits the next name of the current directory, or leaves the directory. Returns `Some` if the step ends here.
    pub(super) fn walk(&mut self) -> Option<Step> {
        self.current_file.set_previous_version(None);
        // Names that only the parent snapshots have come first, if they sort before the next listed one.
        if let ControlFlow::Break(step) = self.keep_next() {
            return step;
        }
        if let ControlFlow::Break(step) = self.keep_next_journal() {
            return step;
        }
        if let Some(branch) = self.moves.note_removed_directories(&mut self.stack, &mut self.prefetch) {
            return self.stack.request_parent_node(branch);
        }

        self.prefetch.adjust_to_latency(&self.stack, &self.rules);
        let frame = self.stack.current_mut()?;
        let Some(name) = frame.waiting.peek() else {
            let has_new_names = self.moves.pick_up_last_moves(&mut self.stack, &self.rules, &mut self.report);
            if !has_new_names {
                self.leave();
            }
            return None;
        };

        // Do not advance past the name until its parent nodes have been supplied.
        let parent_entries = match frame.parents.lookup(&name) {
            Before::Found(entries) => entries,
            Before::Needs(branch) => return self.stack.request_parent_node(branch),
        };
        frame.retained += u64::from(!parent_entries.is_empty());
        let named_source = frame.waiting.pass(&name);
        frame.omitted.visit(&name);
        if frame.kept.is_some() {
            frame.passed = name.clone();
        }
        self.visit_unless_excluded(name, named_source, parent_entries);
        None
    }

    /// Applies the exclusions to a name of the current directory, and visits it if it passes. `named_source` is present
    /// if it is a source or leads to one, and `parent_entries` has its entries in the parent snapshots.
    fn visit_unless_excluded(&mut self, name: Blob, named_source: Option<NamedSource>, parent_entries: Vec<Entry>) {
        let path = self.stack.path_of(&name);
        self.report.progress().access(Some(&path));
        let Prefetched { metadata: prefetched_metadata, detail } = self.prefetch.take_results(&path, &self.stack);

        // Exclusions by name come before `stat`, because an excluded mount may hang.
        let current_dir = self.stack.current_dir();
        let bypasses_exclusions = named_source.as_ref().is_some_and(|named| named.plan.is_source || !named.is_listed);
        let exclusion = match &current_dir {
            Ok(current_dir) if !bypasses_exclusions => {
                self.exclusion_of_listed(&**current_dir, &path, !parent_entries.is_empty())
            }
            _ => None,
        };
        if named_source.is_none()
            && let Ok(current_dir) = &current_dir
        {
            if let Some(reason) = &exclusion {
                return self.skip_excluded(&**current_dir, &path, &parent_entries, reason);
            }
            // The prefetcher never examines an excluded mount point.
            if prefetched_metadata.is_none()
                && let Some(metadata) = self.rules.stat_excluded_mount(&**current_dir, &path, &self.stack)
            {
                return self.mount_point(path, name, &metadata, &parent_entries);
            }
        }

        let stat_result = current_dir.and_then(|current_dir| {
            let metadata = self.stat_entry(&*current_dir, &name, prefetched_metadata)?;
            Ok((current_dir, metadata))
        });
        let source_tree = named_source.map(|named| named.plan);
        match (stat_result, source_tree) {
            (Ok((current_dir, metadata)), Some(source_tree)) if bypasses_exclusions => {
                self.visit_named(&*current_dir, path, name, source_tree, metadata, parent_entries);
            }
            (Ok((current_dir, metadata)), source_tree) => {
                let exclusion = exclusion.or_else(|| self.exclusion_by_metadata(&*current_dir, &path, &metadata));
                match (source_tree, exclusion) {
                    // It leads to a source, which is walked all the same.
                    (Some(source_tree), Some(reason)) => {
                        self.report.count_excluded(1);
                        if let Some(dry_run) = self.report.dry_run() {
                            dry_run.list_excluded_contents(&path, None, &reason);
                        }
                        self.visit_named(&*current_dir, path, name, source_tree, metadata, parent_entries);
                    }
                    (None, Some(reason)) => self.skip_excluded(&*current_dir, &path, &parent_entries, &reason),
                    (source_tree, None) => {
                        let source_tree = source_tree.unwrap_or_default();
                        self.visit(&*current_dir, path, name, source_tree, metadata, parent_entries, detail);
                    }
                }
            }
            (Err(error), Some(source_tree)) => self.unstatted_source(path, source_tree, &parent_entries, &error),
            (Err(error), None) => self.unstatted(&path, name, &parent_entries, &error),
        }
    }

    /// The metadata of the name being visited. A SQLite journal appears as it was when it was pinned.
    fn stat_entry(
        &mut self,
        current_dir: &dyn Directory,
        name: &Blob,
        prefetched: Option<Metadata>,
    ) -> io::Result<Metadata> {
        if let Some(pinned_result) = self.stack.stat_pinned_journal(name) {
            return pinned_result;
        }
        match prefetched {
            Some(metadata) => Ok(metadata),
            None => self.prefetch.latency().time(|| current_dir.stat(paths::name(name)?)),
        }
    }

    /// The reason, if a listed entry is excluded by its name. `was_stored` says whether the previous backup has it.
    fn exclusion_of_listed(&mut self, current_dir: &dyn Directory, path: &Path, was_stored: bool) -> Option<String> {
        let exclusion = self.rules.exclusion_by_name(current_dir, path, self.stack.current()?)?;
        if was_stored && exclusion.default.is_some() {
            // Retention must not take what a new default excludes for a loss of data.
            self.coverage.record_default_exclusion(current_dir, path, &self.report, &self.wind_up);
        }
        Some(exclusion.reason)
    }

    /// The reason, if an entry of the current directory is excluded by its structure, identity or size.
    fn exclusion_by_metadata(
        &mut self,
        current_dir: &dyn Directory,
        path: &Path,
        metadata: &Metadata,
    ) -> Option<String> {
        if let Some(reason) = self.rules.exclusion_as_tool_data(current_dir, path, metadata) {
            self.coverage.record_default_exclusion(current_dir, path, &self.report, &self.wind_up);
            // `restore --delete` must also spare the snapshots that the tool makes later.
            self.stack.mark_omissions_unknown();
            return Some(reason);
        }
        self.rules.exclusion_by_identity_or_size(current_dir, path, metadata)
    }

    /// Counts an entry that the rules exclude, and notes it for a warning if an earlier backup has stored it.
    fn skip_excluded(&mut self, current_dir: &dyn Directory, path: &Path, parent_entries: &[Entry], reason: &str) {
        self.report.count_excluded(1);
        self.lapses.note_excluded(path, parent_entries, reason, self.rules.matcher(), &mut self.report);
        if let Some(dry_run) = self.report.dry_run() {
            dry_run.list_excluded(current_dir, path, reason);
        }
    }

    /// Excludes an entry that no backup stores. This is a problem only if it was named as a source.
    pub(super) fn leave_out(&mut self, path: &Path, reason: &str) {
        self.report.count_excluded(1);
        let is_source = self.rules.innermost_source().is_some_and(|source| source.depth > self.stack.depth());
        if is_source {
            self.report.add_problem(path, reason);
        } else if let Ok(current_dir) = self.stack.current_dir()
            && let Some(dry_run) = self.report.dry_run()
        {
            dry_run.list_excluded(&*current_dir, path, reason);
        }
    }

    /// Visits a source, or a directory that leads to one.
    fn visit_named(
        &mut self,
        current_dir: &dyn Directory,
        path: PathBuf,
        name: Blob,
        source_tree: Plan,
        metadata: Metadata,
        parent_entries: Vec<Entry>,
    ) {
        let is_ancestor_ignored = self.stack.current().is_some_and(|frame| frame.is_left_out);
        let is_ignored =
            is_ancestor_ignored || self.rules.ignore_files_exclude(&path, metadata.kind == Kind::Directory);
        if source_tree.is_source {
            self.visit_source(current_dir, path, name, source_tree, metadata, parent_entries, is_ignored);
        } else {
            self.enter_ancestor_of_sources(current_dir, path, name, source_tree, &metadata, parent_entries, is_ignored);
        }
    }

    /// Backs up a path that was named as a source. `is_ignored` says whether an ignore file would exclude it.
    fn visit_source(
        &mut self,
        current_dir: &dyn Directory,
        path: PathBuf,
        name: Blob,
        source_tree: Plan,
        metadata: Metadata,
        parent_entries: Vec<Entry>,
        is_ignored: bool,
    ) {
        if let Some(protection) = self.rules.protection_of_source(&path) {
            return self.report.add_problem(&path, protection.reason());
        }
        self.rules.note_if_named_path_is_excluded(current_dir, &path, &metadata, true, &self.stack);
        if self.rules.is_device_source(&path) {
            return self.start_reading(path, name, parent_entries);
        }

        // `/name/*` leaves out all of it as well.
        let is_ignored_above = is_ignored || self.rules.ignore_files_exclude(&path.join(ANY_NAME), true);
        if metadata.kind == Kind::Directory && source_tree.names.is_empty() {
            self.rules.warn_if_source_is_emptied(&path);
        }
        self.rules.enter_source(&path, metadata.device, is_ignored_above, &self.stack);
        self.visit(current_dir, path, name, source_tree, metadata, parent_entries, Detail::None);
        // If no directory was entered, the source ends here.
        self.rules.leave_closed_directories(&self.stack);
    }

    /// Enters a directory without listing it, to visit only the names in it that lead to sources.
    fn enter_ancestor_of_sources(
        &mut self,
        current_dir: &dyn Directory,
        path: PathBuf,
        name: Blob,
        source_tree: Plan,
        metadata: &Metadata,
        parent_entries: Vec<Entry>,
        is_ignored: bool,
    ) {
        if !matches!(metadata.kind, Kind::Directory | Kind::Symlink) {
            return self.coverage.report_missing_sources(
                source_tree.sources(path),
                "it does not exist",
                &mut self.report,
            );
        }
        if !self.stack.check_nesting_limits(&path, &mut self.report) {
            return;
        }
        if metadata.kind == Kind::Directory {
            self.coverage.record_if_mount_point(current_dir, &path, metadata, &self.volumes, &self.rules);
        }
        self.rules.note_if_named_path_is_excluded(current_dir, &path, metadata, false, &self.stack);

        let mut attributes = self.attributes_at(&path, metadata);
        let mut xattrs = Vec::new();
        if metadata.kind == Kind::Symlink {
            // Symbolic links above a source are stored as directories.
            attributes.mode = 0o755;
        } else {
            xattrs = self.xattrs_of(current_dir, &name, &path);
        }

        let entry = Entry { name, attributes, xattrs, ..Entry::default() };
        let keep_reason = self.stack.current().and_then(|frame| frame.kept);
        self.enter(path, None, entry, Waiting::named(source_tree.names), parent_entries);
        if let Some(frame) = self.stack.current_mut() {
            frame.kept = keep_reason;
            frame.is_left_out = is_ignored;
        }
        // Outside the sources nothing is expected to be complete.
        if self.rules.is_inside_source() {
            self.stack.mark_omissions_unknown();
        }
    }

    /// Backs up an entry of the current directory that is not excluded, according to its type. `parent_entries` has its
    /// entries in the parent snapshots.
    fn visit(
        &mut self,
        current_dir: &dyn Directory,
        path: PathBuf,
        name: Blob,
        source_tree: Plan,
        metadata: Metadata,
        parent_entries: Vec<Entry>,
        prefetched: Detail,
    ) {
        if metadata.kind != Kind::Directory && !source_tree.names.is_empty() {
            let sources_below = Plan { is_source: false, ..source_tree.clone() }.sources(path.clone());
            let reason = format!(
                "{} is not a directory, so this path was not backed up; if it is a symbolic link, back up its \
                 target instead",
                path.display()
            );
            for source in &sources_below {
                self.report.add_problem(source, &*reason);
            }
        }

        // A link that has replaced data is stored as unsettled, so that every later backup reports it too.
        let is_unsettled = metadata.kind == Kind::Symlink
            && self.lapses.report_if_link_replaces_data(
                &path,
                &metadata,
                &parent_entries,
                &self.rules,
                &mut self.report,
            );
        if metadata.kind == Kind::Symlink
            && let Detail::Link { target, xattrs } = prefetched
        {
            return self.store_special(current_dir, name, &metadata, What::Symlink { target }, xattrs, is_unsettled);
        }

        let entry_kind = match metadata.kind {
            Kind::File => return self.file(path, name, metadata, parent_entries, prefetched),
            Kind::Directory => return self.directory(current_dir, path, name, source_tree, parent_entries, prefetched),
            Kind::Symlink => match paths::name(&name).and_then(|name| current_dir.read_link(name)) {
                Ok(target) => What::Symlink { target: paths::blob(&target) },
                Err(error) if self.stack.system() == System::Windows && error.kind() == io::ErrorKind::Unsupported => {
                    return self.leave_out(&path, "it is a kind of link that only its own program can create");
                }
                Err(error) => {
                    let previous_version = self.stack.previous_version(&parent_entries);
                    let previous_link = previous_version.filter(|entry| matches!(entry.what, What::Symlink { .. }));
                    self.current_file.set_previous_version(previous_link);
                    return self.unvisited(&path, &error);
                }
            },
            Kind::Fifo => What::Fifo,
            Kind::Socket => What::Socket,
            Kind::CharDevice => What::CharDevice { rdev: metadata.rdev },
            Kind::BlockDevice => What::BlockDevice { rdev: metadata.rdev },
        };
        let xattrs = self.xattrs_of(current_dir, &name, &path);
        self.store_special(current_dir, name, &metadata, entry_kind, xattrs, is_unsettled);
    }

    /// Stores an entry that is neither a regular file nor a directory.
    fn store_special(
        &mut self,
        current_dir: &dyn Directory,
        name: Blob,
        metadata: &Metadata,
        entry_kind: What,
        xattrs: Vec<Xattr>,
        is_unsettled: bool,
    ) {
        let variable_len = xattrs_len(&xattrs);
        let link_kind = paths::name(&name).ok().and_then(|name| current_dir.link_kind(name));
        let entry =
            Entry { unsettled: is_unsettled, xattrs, ..Entry::new(name, self.attributes(metadata), entry_kind) }
                .with_windows(|windows_metadata| windows_metadata.link = link_kind);
        self.item(Item::Whole { entry, linked: false }, variable_len);
    }

    fn xattrs_of(&mut self, current_dir: &dyn Directory, name: &Blob, path: &Path) -> Vec<Xattr> {
        let handle = paths::name(name).and_then(|name| current_dir.open_handle(name));
        self.report.xattrs_or_problem(path, handle.and_then(|handle| handle.xattrs()))
    }
}
