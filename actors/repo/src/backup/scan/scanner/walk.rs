//! Directory traversal: visits each entry, and leaves each directory after its last one.

use std::{io, ops::ControlFlow};

use env::files::{Directory, Kind, Metadata, Xattr};
use patterns::ANY_NAME;
use protocol::{
    codec::blob::Blob,
    format::tree::{Entry, EntryContent},
    path::{Path, PathBuf},
    system::System,
};

use super::SourceScanner;
use crate::{
    backup::{
        parents::cursor::ParentLookup,
        pipeline::batch::WalkItem,
        scan::{
            WalkStep, describe_io_error,
            directory::frame::{NamedSource, PendingNames},
            exclusions::listing::IncludedNames,
            prefetch::fetch::{PrefetchedDetail, PrefetchedEntry},
            revisit::{
                earlier::EarlierVersion,
                visit::{EntryReading, WritePattern},
            },
            xattrs_memory_bytes,
        },
        sources::plan::SourceTree,
    },
    paths,
};

impl SourceScanner {
    /// Opens the root directory for a round. It is listed only if it is a source itself.
    pub(super) fn open_root(&mut self, earlier: Option<EarlierVersion>) {
        let source_tree = self.source_tree.clone();
        let parent_roots = self.parent_roots.clone();
        self.report.set_repeating(earlier.is_some());
        if !source_tree.is_source {
            self.stack.push_unlisted(source_tree, parent_roots);
            return self.set_earlier_version(earlier);
        }

        let path = self.stack.current_path().to_owned();
        let listing_result = self.stack.files().directory(&path).and_then(|directory| {
            let metadata = directory.metadata()?;
            let is_ignored_above = false;
            self.rules.enter_source(&path, metadata.device, is_ignored_above, &self.stack);
            let names = self.list_included_names(&path, &*directory, &metadata, None)?;
            Ok((names, directory.metadata()?, directory))
        });
        let (IncludedNames { names, has_all_names }, metadata, directory) = match listing_result {
            Ok(listing) => listing,
            Err(error) => {
                self.report.add_problem(&path, describe_io_error(&error));
                // Other sources below the root may still be readable.
                self.stack.push_unlisted(source_tree, parent_roots);
                self.set_earlier_version(earlier);
                return self.stack.mark_omissions_unknown();
            }
        };

        let xattrs = self.report.readable_xattrs(&path, directory.xattrs());
        let attributes = self.stored_attributes(&metadata);
        let root = Entry { attributes, xattrs, ..Entry::default() }.with_flags(self.stack.system(), directory.flags());
        if earlier.as_ref().is_none_or(|earlier| earlier.is_read_again) {
            self.batch.add_small_item(WalkItem::RootDirectory(root));
        }
        self.stack.push(Some(directory), PendingNames::from_listing(names, source_tree.children), parent_roots);
        self.set_earlier_version(earlier);
        if has_all_names {
            self.watch_listing(&metadata);
            let is_queued = false;
            self.prefetch.allow_in_current_directory(metadata.device, is_queued, &mut self.stack, &self.rules);
        } else {
            // `restore --delete` must spare the names that the walk does not see.
            self.stack.mark_omissions_unknown();
        }
    }

    /// Visits the next name of the current directory, or leaves the directory. Returns `Some` if the step ends here.
    pub(super) fn visit_next_name(&mut self) -> Option<WalkStep> {
        self.current_file.set_previous_version(None);
        // Trees are sorted, so entries that come from the previous round or the parent snapshots must take their turn.
        if let ControlFlow::Break(step) = self.merge_next_earlier_entry() {
            return step;
        }
        if let ControlFlow::Break(step) = self.keep_next_parent_entry() {
            return step;
        }
        if let ControlFlow::Break(step) = self.keep_next_journal() {
            return step;
        }

        // A later round skips most directories, and must see the others as they are now.
        if self.revisits.is_first_round() {
            self.prefetch.adjust_to_latency(&self.stack, &self.rules);
        }
        let frame = self.stack.current_mut()?;
        let Some(name) = frame.pending_names.peek() else {
            self.leave_directory();
            return None;
        };

        // Do not advance past the name until its parent nodes have been supplied.
        let parent_entries = match frame.parent_cursor.lookup(&name) {
            ParentLookup::Found(entries) => entries,
            ParentLookup::NeedsNode(branch) => return self.stack.request_parent_node(branch),
        };
        frame.retained_entries += u64::from(!parent_entries.is_empty());
        let named_source = frame.pending_names.advance_past(&name);
        frame.omitted_names.begin_visit(&name);
        // In an unlistable directory, this name must not also be carried over from the parent snapshots.
        if frame.keep_reason.is_some() {
            frame.last_parent_name = name.clone();
        }
        if !self.try_skip_name(&name, named_source.is_some(), &parent_entries) {
            self.visit_unless_excluded(name, named_source, parent_entries);
        }
        None
    }

    /// Applies the exclusions to a name of the current directory, and visits it if it passes. `named_source` is present
    /// if it is a source or leads to one, and `parent_entries` has its entries in the parent snapshots.
    fn visit_unless_excluded(&mut self, name: Blob, named_source: Option<NamedSource>, parent_entries: Vec<Entry>) {
        let path = self.stack.path_of(&name);
        self.report.progress().record_access(Some(&path));
        let PrefetchedEntry { metadata: prefetched_metadata, detail } = self.prefetch.take_results(&path);

        let current_dir = self.stack.current_dir();
        // A path that the user has named is never excluded.
        let bypasses_exclusions =
            named_source.as_ref().is_some_and(|named| named.source_tree.is_source || !named.is_listed);
        // Exclusions by name come before `stat`, because an excluded mount may hang.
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
                return self.store_excluded_mount_point(path, name, &metadata, &parent_entries);
            }
        }

        let stat_result = current_dir.and_then(|current_dir| {
            let metadata = self.stat_entry(&*current_dir, &name, prefetched_metadata)?;
            Ok((current_dir, metadata))
        });
        let source_tree = named_source.map(|named| named.source_tree);
        match (stat_result, source_tree) {
            (Ok((current_dir, metadata)), Some(source_tree)) if bypasses_exclusions => {
                self.visit_named_path(&*current_dir, path, name, source_tree, metadata, parent_entries);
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
                        self.visit_named_path(&*current_dir, path, name, source_tree, metadata, parent_entries);
                    }
                    (None, Some(reason)) => self.skip_excluded(&*current_dir, &path, &parent_entries, &reason),
                    (source_tree, None) => {
                        let source_tree = source_tree.unwrap_or_default();
                        self.visit_by_kind(&*current_dir, path, name, source_tree, metadata, parent_entries, detail);
                    }
                }
            }
            (Err(error), Some(source_tree)) => {
                self.handle_source_stat_error(path, source_tree, &parent_entries, &error)
            }
            (Err(error), None) => self.handle_stat_error(&path, name, &parent_entries, &error),
        }
    }

    /// The metadata of the name being visited. A SQLite journal that was captured (pinned) together with its database
    /// appears as it was then, so that the two match.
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
            None => self.prefetch.latency().time_call(|| current_dir.stat(paths::to_entry_name(name)?)),
        }
    }

    /// The reason, if a listed entry is excluded by its name. `was_stored` says whether the previous backup has it.
    fn exclusion_of_listed(&mut self, current_dir: &dyn Directory, path: &Path, was_stored: bool) -> Option<String> {
        let exclusion = self.rules.exclusion_by_name(current_dir, path, self.stack.current()?)?;
        if was_stored && exclusion.default_pattern.is_some() && self.revisits.is_first_round() {
            // Retention must not take what a new default excludes for a loss of data.
            self.coverage.record_default_exclusion(current_dir, path, &self.report, &self.end_part);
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
            if metadata.kind != Kind::Directory {
                return Some(reason);
            }
            if self.revisits.is_first_round() {
                self.coverage.record_default_exclusion(current_dir, path, &self.report, &self.end_part);
            }
            // `restore --delete` must also spare the snapshots that the tool makes later.
            self.stack.mark_omissions_unknown();
            return Some(reason);
        }
        self.rules.exclusion_by_identity_or_size(current_dir, path, metadata)
    }

    /// Counts an entry that the rules exclude, and notes it for a warning if an earlier backup has stored it.
    fn skip_excluded(&mut self, current_dir: &dyn Directory, path: &Path, parent_entries: &[Entry], reason: &str) {
        self.report.count_excluded(1);
        self.dropped_paths.note_excluded(path, parent_entries, reason, self.rules.matcher(), &mut self.report);
        if let Some(dry_run) = self.report.dry_run() {
            dry_run.list_excluded(current_dir, path, reason);
        }
    }

    /// Excludes an entry that no backup stores. This is a problem only if it was named as a source.
    pub(super) fn leave_out_unstorable(&mut self, path: &Path, reason: &str) {
        self.report.count_excluded(1);
        // A source that is deeper than the current directory can only be the entry being visited.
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
    fn visit_named_path(
        &mut self,
        current_dir: &dyn Directory,
        path: PathBuf,
        name: Blob,
        source_tree: SourceTree,
        metadata: Metadata,
        parent_entries: Vec<Entry>,
    ) {
        let is_ancestor_ignored = self.stack.current().is_some_and(|frame| frame.is_ignored);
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
        source_tree: SourceTree,
        metadata: Metadata,
        parent_entries: Vec<Entry>,
        is_ignored: bool,
    ) {
        if let Some(protection) = self.rules.protection_of_source(&path) {
            return self.report.add_problem(&path, protection.reason());
        }
        let is_source = true;
        self.rules.note_if_named_path_is_excluded(current_dir, &path, &metadata, is_source, &self.stack);
        if self.rules.is_device_source(&path) {
            if !self.try_visit_guest_disk(&path, &name, &metadata, &parent_entries) {
                self.start_reading(path, name, parent_entries);
            }
            return;
        }

        // An ignore file with `/name/*` would empty the source, so it is overruled like one that excludes the source.
        let is_dir = true;
        let is_ignored_above = is_ignored || self.rules.ignore_files_exclude(&path.join(ANY_NAME), is_dir);
        if metadata.kind == Kind::Directory && source_tree.children.is_empty() {
            self.rules.warn_if_source_is_emptied(&path);
        }
        self.rules.enter_source(&path, metadata.device, is_ignored_above, &self.stack);
        self.visit_by_kind(current_dir, path, name, source_tree, metadata, parent_entries, PrefetchedDetail::None);
        // If no directory was entered, the source ends here.
        self.rules.leave_closed_directories(&self.stack);
    }

    /// Enters a directory without listing it, to visit only the names in it that lead to sources.
    fn enter_ancestor_of_sources(
        &mut self,
        current_dir: &dyn Directory,
        path: PathBuf,
        name: Blob,
        source_tree: SourceTree,
        metadata: &Metadata,
        parent_entries: Vec<Entry>,
        is_ignored: bool,
    ) {
        if !matches!(metadata.kind, Kind::Directory | Kind::Symlink) {
            return self.coverage.report_missing_sources(
                source_tree.into_source_paths(path),
                crate::problems::FileProblems::ABSENT,
                &mut self.report,
            );
        }
        if !self.stack.check_nesting_limits(&path, &mut self.report) {
            return;
        }
        if metadata.kind == Kind::Directory {
            self.coverage.record_if_mount_point(current_dir, &path, metadata, &self.volumes, &self.rules);
        }
        let is_source = false;
        self.rules.note_if_named_path_is_excluded(current_dir, &path, metadata, is_source, &self.stack);

        let mut attributes = self.stored_attributes_at(&path, metadata);
        let mut xattrs = Vec::new();
        if metadata.kind == Kind::Symlink {
            // Symbolic links above a source are stored as directories.
            attributes.mode = 0o755;
        } else {
            xattrs = self.read_xattrs(current_dir, &name, &path);
        }

        let entry = Entry { name, attributes, xattrs, ..Entry::default() };
        // Below an unlistable directory, the other entries still come from the parent snapshots.
        let keep_reason = self.stack.current().and_then(|frame| frame.keep_reason);
        self.enter_unlisted_directory(path, entry, source_tree, parent_entries);
        if let Some(frame) = self.stack.current_mut() {
            frame.keep_reason = keep_reason;
            frame.is_ignored = is_ignored;
            // The directories to which a link leads are not examined.
            frame.is_private |= metadata.kind == Kind::Symlink;
        }
        // Within a source, record that names were skipped here, so that `restore --delete` spares them.
        if self.rules.is_inside_source() {
            self.stack.mark_omissions_unknown();
        }
    }

    /// Backs up an entry of the current directory that is not excluded, according to its type. `parent_entries` has its
    /// entries in the parent snapshots.
    fn visit_by_kind(
        &mut self,
        current_dir: &dyn Directory,
        path: PathBuf,
        name: Blob,
        source_tree: SourceTree,
        metadata: Metadata,
        parent_entries: Vec<Entry>,
        prefetched: PrefetchedDetail,
    ) {
        if metadata.kind != Kind::Directory && !source_tree.children.is_empty() {
            let sources_below = SourceTree { is_source: false, ..source_tree.clone() }.into_source_paths(path.clone());
            let reason = format!(
                "{} is not a directory, so this path was not backed up; if it is a symbolic link, back up its \
                 target instead",
                path.display()
            );
            for source in &sources_below {
                self.report.add_problem(source, &*reason);
            }
        }

        // The entry of a link that has replaced data is flagged, so that every later backup reports it too.
        let must_report_again = metadata.kind == Kind::Symlink
            && self.dropped_paths.report_if_link_replaces_data(
                &path,
                &metadata,
                &parent_entries,
                &self.rules,
                &mut self.report,
            );
        if metadata.kind == Kind::Symlink
            && let PrefetchedDetail::Symlink { target, xattrs } = prefetched
        {
            return self.store_special_file(
                current_dir,
                name,
                &metadata,
                EntryContent::Symlink { target },
                xattrs,
                must_report_again,
            );
        }

        let entry_kind = match metadata.kind {
            Kind::File => return self.visit_file(path, name, metadata, parent_entries, prefetched),
            Kind::Directory => {
                return self.visit_directory(current_dir, path, name, source_tree, parent_entries, prefetched);
            }
            Kind::Symlink => match paths::to_entry_name(&name).and_then(|name| current_dir.read_link(name)) {
                Ok(target) => EntryContent::Symlink { target: paths::to_blob(&target) },
                Err(error) if self.stack.system() == System::Windows && error.kind() == io::ErrorKind::Unsupported => {
                    return self
                        .leave_out_unstorable(&path, "it is a kind of link that only its own program can create");
                }
                Err(error) => {
                    let previous_version = self.stack.previous_version(&parent_entries);
                    let previous_link =
                        previous_version.filter(|entry| matches!(entry.what, EntryContent::Symlink { .. }));
                    self.current_file.set_previous_version(previous_link);
                    return self.handle_open_error(&path, &error);
                }
            },
            Kind::Fifo => EntryContent::Fifo,
            Kind::Socket => EntryContent::Socket,
            Kind::CharDevice => EntryContent::CharDevice { rdev: metadata.rdev },
            Kind::BlockDevice => EntryContent::BlockDevice { rdev: metadata.rdev },
        };
        let xattrs = self.read_xattrs(current_dir, &name, &path);
        self.store_special_file(current_dir, name, &metadata, entry_kind, xattrs, must_report_again);
    }

    /// Stores an entry that is neither a regular file nor a directory.
    fn store_special_file(
        &mut self,
        current_dir: &dyn Directory,
        name: Blob,
        metadata: &Metadata,
        entry_kind: EntryContent,
        xattrs: Vec<Xattr>,
        must_report_again: bool,
    ) {
        // The times of a pipe or a device follow its use, and are no sign of a change.
        if metadata.kind == Kind::Symlink {
            let reading = EntryReading::new(metadata, WritePattern::Rewritten);
            self.note_entry(&self.stack.path_of(&name), &name, metadata, reading);
        }
        let variable_len = xattrs_memory_bytes(&xattrs);
        let link_kind = paths::to_entry_name(&name).ok().and_then(|name| current_dir.link_kind(name));
        let attributes = self.stored_attributes(metadata);
        let entry = Entry { unsettled: must_report_again, xattrs, ..Entry::new(name, attributes, entry_kind) }
            .with_windows(|windows_metadata| windows_metadata.link = link_kind);
        self.store_entry(WalkItem::CompleteEntry { entry, expects_links: false }, variable_len);
    }

    fn read_xattrs(&mut self, current_dir: &dyn Directory, name: &Blob, path: &Path) -> Vec<Xattr> {
        let handle = paths::to_entry_name(name).and_then(|name| current_dir.open_handle(name));
        self.report.readable_xattrs(path, handle.and_then(|handle| handle.xattrs()))
    }
}
