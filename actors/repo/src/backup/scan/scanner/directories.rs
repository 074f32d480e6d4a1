//! Opens, enters and leaves the directories of the walk.

use std::{io, sync::Arc};

use env::files::{Directory, Metadata, Names, is_cloud_only};
use protocol::{
    codec::blob::Blob,
    format::{
        manifest::Omissions,
        tree::{Entry, EntryAttributes, EntryContent},
    },
    path::{Path, PathBuf},
    system::System,
};

use super::SourceScanner;
use crate::{
    backup::{
        pipeline::batch::WalkItem,
        scan::{
            describe_io_error,
            directory::{
                CANNOT_BE_OPENED, OpenedSourceDirectory,
                frame::PendingNames,
                locked::{count_locked_files, is_fscrypt_locked},
            },
            exclusions::{OTHER_FILE_SYSTEM, listing::IncludedNames},
            is_directory,
            prefetch::fetch::PrefetchedDetail,
            xattrs_memory_bytes,
        },
        sources::plan::SourceTree,
    },
    paths,
};

const ALL_ENTER: u32 = 0o011;
const ENCRYPTED_AND_LOCKED: &str = "it is encrypted and locked";

impl SourceScanner {
    /// Opens, lists and enters a subdirectory. If it cannot be listed, the snapshot keeps its previous contents. If it
    /// is unexpectedly empty, that is reported, because its disk may not be mounted.
    pub(super) fn visit_directory(
        &mut self,
        current_dir: &dyn Directory,
        path: PathBuf,
        name: Blob,
        source_tree: SourceTree,
        parent_entries: Vec<Entry>,
        prefetched: PrefetchedDetail,
    ) {
        if !self.stack.check_nesting_limits(&path, &mut self.report) {
            return;
        }

        let (open_result, prefetched_names, is_queued) = match prefetched {
            PrefetchedDetail::Directory(listing) => (Ok(listing.opened), Some(listing.names), listing.is_queued),
            _ => {
                let latency = self.prefetch.latency();
                let open_result =
                    paths::to_entry_name(&name).and_then(|name| OpenedSourceDirectory::new(current_dir, name, latency));
                (open_result, None, false)
            }
        };
        let OpenedSourceDirectory { directory, metadata, flags, xattrs } = match open_result {
            Ok(opened) => opened,
            Err(error) => return self.handle_unopenable_directory(path, name, source_tree, parent_entries, &error),
        };

        let is_source = self.rules.innermost_source().is_some_and(|source| source.depth == self.stack.depth() + 1);
        if is_source {
            // Opening triggers an automount but stat does not, so the device may have changed.
            self.rules.set_source_device(metadata.device);
        }

        let system = self.stack.system();
        let is_prefetched = prefetched_names.is_some();
        let listing_result = match self.list_included_names(&path, &*directory, &metadata, prefetched_names) {
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_cloud_only(&error) => {
                return self.handle_unopenable_directory(path, name, source_tree, parent_entries, &error);
            }
            Err(error) => Err(describe_io_error(&error)),
            Ok(IncludedNames { names, has_all_names: true })
                if is_fscrypt_locked(system, &*directory, flags, &names, &parent_entries) =>
            {
                Err(ENCRYPTED_AND_LOCKED.into())
            }
            Ok(listing) => Ok(listing),
        };
        let is_listed = listing_result.is_ok();
        // Only the times from after the listing show a name that has left just before it, or during it.
        let metadata_after = if is_prefetched { None } else { directory.metadata().ok() };
        let IncludedNames { names, has_all_names } = match listing_result {
            Ok(listing) => listing,
            Err(reason) if self.try_keep_previous_directory(&path, &source_tree, &parent_entries, &reason) => return,
            Err(reason) => {
                if reason == ENCRYPTED_AND_LOCKED {
                    count_locked_files(&*directory, &mut self.report, &self.end_part);
                }
                self.report
                    .add_problem(&path, format!("cannot list the directory, so nothing in it is backed up: {reason}"));
                IncludedNames { names: Names::default(), has_all_names: false }
            }
        };
        // A rule hides its contents, which deserves a warning if earlier backups have stored them.
        if is_listed && !has_all_names {
            self.dropped_paths.note_excluded_contents(&path, &parent_entries);
        }
        if has_all_names && (!names.is_empty() || self.coverage.expects_mount_at(&path)) {
            self.coverage.record_if_mount_point(current_dir, &path, &metadata, &self.volumes, &self.rules);
        }

        let attributes = self.stored_attributes_at(&path, &metadata);
        let is_emptied = names.is_empty() && self.is_unexpectedly_empty(&path, &attributes, &parent_entries, is_source);
        if is_emptied {
            // Retention must keep the earlier snapshots that still have its contents.
            self.coverage.record_missing(&path);
        }
        // A directory that cannot be listed has been reported already.
        if is_emptied && is_listed {
            let remedy = if is_source { "remove it from the sources" } else { "run `touch` on it" };
            self.report.add_problem(
                &path,
                format!(
                    "it is empty but was not empty before; check that its disk is mounted. If it is meant to be \
                     empty, {remedy}"
                ),
            );
        }

        let xattrs = self.report.readable_xattrs(&path, xattrs);
        // Windows marks the root of a drive as hidden, which would hide the directory to which it is restored.
        let flags = if system == System::Windows && self.stack.depth() == 1 { 0 } else { flags };
        let entry =
            Entry { name, attributes, unsettled: is_emptied, xattrs, ..Entry::default() }.with_flags(system, flags);
        self.enter_directory(
            path,
            Some(directory),
            entry,
            PendingNames::from_listing(names, source_tree.children),
            parent_entries,
        );
        // `restore --delete` must spare the names that the walk does not see.
        if !has_all_names || is_emptied {
            self.stack.mark_omissions_unknown();
        }
        if has_all_names {
            self.watch_listing(metadata_after.as_ref().unwrap_or(&metadata));
            // The prefetcher would not know which names in one of Nuthatch's own data directories must not be read.
            if !self.stack.recognize_data_dir() {
                self.prefetch.allow_in_current_directory(metadata.device, is_queued, &mut self.stack, &self.rules);
            }
        }
    }

    /// Lists the names to visit in the directory that the walk is about to enter.
    pub(super) fn list_included_names(
        &mut self,
        path: &Path,
        directory: &dyn Directory,
        metadata: &Metadata,
        prefetched_names: Option<Names>,
    ) -> io::Result<IncludedNames> {
        let latency = self.prefetch.latency();
        self.rules.list_included_names(
            path,
            directory,
            metadata,
            prefetched_names,
            &self.stack,
            latency,
            &mut self.report,
        )
    }

    /// Whether an empty directory had names before, and may lack them only because its disk is not mounted.
    fn is_unexpectedly_empty(
        &self,
        path: &Path,
        attributes: &EntryAttributes,
        parent_entries: &[Entry],
        is_source: bool,
    ) -> bool {
        let had_names_before =
            parent_entries.iter().any(had_names) || is_source && self.coverage.was_missing_before(path);
        // A reported directory is stored as `unsettled`. It is reported again until its ctime changes, because one
        // report from an unattended machine is easily missed.
        let is_untouched_since_report = |entry: &Entry| entry.unsettled && entry.attributes.ctime == attributes.ctime;
        had_names_before
            && (is_source
                || self.volumes.has_lost_volume_at(path)
                || parent_entries.iter().any(is_untouched_since_report))
    }

    /// Handles a directory that cannot be opened. Sources at or below it are reported, because a failed automount
    /// appears to exist until it is opened.
    fn handle_unopenable_directory(
        &mut self,
        path: PathBuf,
        name: Blob,
        source_tree: SourceTree,
        parent_entries: Vec<Entry>,
        error: &io::Error,
    ) {
        let sources = source_tree.clone().into_source_paths(path.clone());
        if is_cloud_only(error) && sources.is_empty() {
            return self.visit_cloud_only_directory(path, name, parent_entries);
        }
        if is_cloud_only(error) {
            return self.coverage.report_missing_sources(sources, &error.to_string(), &mut self.report);
        }

        if let Some(reason) = self.reason_if_unreadable(&path, error)
            && self.try_keep_previous_directory(&path, &source_tree, &parent_entries, &reason)
        {
            return;
        }
        if error.kind() == io::ErrorKind::NotFound && !sources.is_empty() {
            return self.coverage.report_missing_sources(sources, CANNOT_BE_OPENED, &mut self.report);
        }
        // Retention must keep the earlier snapshots that still have these sources.
        for source in &sources {
            self.coverage.record_missing(source);
        }
        self.handle_open_error(&path, error);
    }

    /// Keeps and reports the previous contents of an unreadable directory. Returns false if it had none.
    fn try_keep_previous_directory(
        &mut self,
        path: &Path,
        source_tree: &SourceTree,
        parent_entries: &[Entry],
        reason: &str,
    ) -> bool {
        let previous_directory = self.stack.previous_version(parent_entries).filter(is_directory);
        self.try_keep_previous_version(path, previous_directory, source_tree, reason)
    }

    /// Stores an excluded mount point as an empty directory, without opening it.
    pub(super) fn store_excluded_mount_point(
        &mut self,
        path: PathBuf,
        name: Blob,
        metadata: &Metadata,
        parent_entries: &[Entry],
    ) {
        if !self.stack.check_nesting_limits(&path, &mut self.report) {
            return;
        }
        let hides_data = self.dropped_paths.report_if_mount_hides_data(
            &path,
            parent_entries,
            &self.volumes,
            &self.rules,
            &mut self.report,
        );
        self.report.count_excluded(1);
        if let Some(dry_run) = self.report.dry_run() {
            dry_run.list_excluded_contents(&path, None, OTHER_FILE_SYSTEM);
        }
        let attributes = self.stored_attributes_at(&path, metadata);
        // The `unsettled` flag makes later backups repeat the report about hidden data.
        let entry = Entry { name, attributes, unsettled: hides_data, ..Entry::default() };
        self.enter_unlisted_directory(path, entry, SourceTree::default(), Vec::new());
        self.stack.mark_omissions_unknown();
    }

    /// Enters a directory without opening it, so that only the names that lead to sources are looked up in it.
    pub(super) fn enter_unlisted_directory(
        &mut self,
        path: PathBuf,
        entry: Entry,
        source_tree: SourceTree,
        parent_entries: Vec<Entry>,
    ) {
        self.enter_directory(path, None, entry, PendingNames::only_sources(source_tree.children), parent_entries);
    }

    /// Adds a directory's entry to the batch, and makes it the current directory of the walk.
    fn enter_directory(
        &mut self,
        path: PathBuf,
        directory: Option<Arc<dyn Directory>>,
        mut entry: Entry,
        pending_names: PendingNames,
        parent_entries: Vec<Entry>,
    ) {
        let parent_id = self.stack.current().filter(|_| !self.report.is_dry_run()).map(|frame| frame.id);
        let id = parent_id.map(|parent_id| self.revisits.tree.child_or_add(parent_id, &entry.name)).unwrap_or_default();
        if !self.revisits.is_first_round() {
            self.note_stored_in_later_round(&entry);
        }
        let earlier = self.take_earlier_directory(id, &mut entry);

        let is_private = entry.attributes.mode & ALL_ENTER != ALL_ENTER;
        let variable_len = xattrs_memory_bytes(&entry.xattrs);
        self.store_entry(WalkItem::EnterDirectory(entry), variable_len);
        self.stack.descend(path, directory, pending_names, parent_entries);
        if let Some(frame) = self.stack.current_mut() {
            frame.id = id;
            frame.is_private = is_private;
        }
        self.set_earlier_version(earlier);
    }

    /// Closes the current directory, and adds its counts and omitted names to the batch. After the root, the round ends.
    pub(super) fn leave_directory(&mut self) {
        self.report_unfound_names();
        self.end_visit();
        let Some(frame) = self.stack.pop() else { return };
        // Files that look encrypted count only as far as the directory has lost or changed previous entries.
        if let count @ 1.. = frame.displaced_entries() {
            self.batch.add_small_item(WalkItem::DisplacedCount(count));
        }
        // A directory that a round only passes through keeps its entry.
        if frame.earlier.as_ref().is_none_or(|earlier| earlier.is_read_again) {
            if frame.cloud_only_count > 0 {
                self.batch.add_small_item(WalkItem::CloudOnlyCount(frame.cloud_only_count));
            }
            if let Some(omissions) = frame.omitted_names.finish() {
                let variable_len =
                    if let Omissions::Names(digests) = &omissions { size_of_val(&digests[..]) } else { 0 };
                self.batch.add_item(WalkItem::OmittedNames(omissions), variable_len);
            }
        }
        self.rules.leave_closed_directories(&self.stack);

        if self.stack.is_empty() {
            self.end_round();
        } else {
            self.batch.add_small_item(WalkItem::LeaveDirectory);
            self.report.progress().directories.add(u64::from(frame.earlier.is_none()));
        }
    }
}

/// Whether the entry is a directory that was non-empty, or was already reported as emptied (`unsettled`).
fn had_names(entry: &Entry) -> bool {
    matches!(&entry.what, EntryContent::Directory { content } if entry.unsettled || !content.is_empty())
}
