//! Files and directories whose contents are only in the cloud. They are never downloaded.
//!
//! The system frees the space of a file without asking anybody, so the file keeps its previous version while its length
//! and modification time match. The entries of a cloud-only directory cannot be examined. It keeps its previous
//! contents while its own modification time matches, and is reported all the same, as is each directory in it.
//!
//! Invariant: whatever is not known to be current is counted, in the manifest and in the entry of a directory.

use env::files::{Metadata, cloud_only_error};
use protocol::{
    codec::blob::Blob,
    format::{
        manifest::Omissions,
        tree::{Entry, EntryAttributes, EntryContent},
    },
    path::{Path, PathBuf},
};

use super::SourceScanner;
use crate::backup::{
    scan::{directory::frame::KeptDirectoryReason, file::unchanged_files::ReuseReason, is_directory},
    sources::plan::SourceTree,
};

impl SourceScanner {
    /// Handles a file whose content is only in the cloud, without downloading it: keeps its previous version if length
    /// and modification time still match, and otherwise leaves it out.
    pub(super) fn visit_cloud_only_file(&mut self, path: &Path, metadata: &Metadata, parent_entries: Vec<Entry>) {
        let is_unchanged = |entry: &Entry| {
            matches!(entry.what, EntryContent::File { len, .. } if len == metadata.len)
                && entry.attributes.mtime == metadata.mtime
                && entry.is_fully_understood()
        };
        let Some(mut entry) = parent_entries.into_iter().find(is_unchanged) else {
            return self.leave_out_cloud_only(path);
        };
        // With its previous change time, the file is read again once it has been downloaded.
        entry.attributes = EntryAttributes { ctime: entry.attributes.ctime, ..self.stored_attributes(metadata) };
        entry.set_kept_from(None);
        self.current_file.start_reuse_check(entry, ReuseReason::CloudOnly);
    }

    /// Keeps the previous contents of a cloud-only directory, or leaves the directory out.
    pub(super) fn visit_cloud_only_directory(&mut self, path: PathBuf, name: Blob, mut parent_entries: Vec<Entry>) {
        let current_mtime = self.stack.stat(&name).ok().map(|metadata| metadata.mtime);
        parent_entries.retain(|entry| is_directory(entry) && current_mtime == Some(entry.attributes.mtime));
        if parent_entries.is_empty() {
            return self.leave_out_cloud_only(&path);
        }
        self.enter_cloud_only_directory(path, parent_entries);
    }

    /// Counts a cloud-only file that has kept its previous version. An `unsettled` version may have changed while it
    /// was read, so it also counts as not backed up, unless its whole directory is counted that way.
    pub(super) fn count_kept_cloud_file(&mut self, entry: &Entry) {
        self.report.count_kept_cloud_file();
        if entry.unsettled && self.stack.current().is_some_and(|frame| frame.keep_reason.is_none()) {
            self.report.count_excluded(1);
            self.count_cloud_only(1);
        }
    }

    /// Leaves out a cloud-only entry of the current directory.
    pub(super) fn leave_out_cloud_only(&mut self, path: &Path) {
        self.count_cloud_only(1);
        if self.stack.is_in_kept_directory() {
            self.report.count_excluded(1);
        } else {
            self.leave_out_unstorable(path, &cloud_only_error().to_string());
        }
    }

    /// Enters and counts a cloud-only directory that is known only from the parent snapshots.
    pub(super) fn enter_cloud_only_directory(&mut self, path: PathBuf, parent_entries: Vec<Entry>) {
        let cloud_only_count = parent_entries.iter().map(cloud_only_count_if_kept).max().unwrap_or(1);
        self.enter_kept_directory(path, parent_entries, SourceTree::default(), KeptDirectoryReason::CloudOnly);
        self.report.count_excluded(cloud_only_count);
        self.count_cloud_only(cloud_only_count);
    }

    /// Counts entries that are not backed up because they are cloud-only, for the snapshot and for their directory.
    fn count_cloud_only(&mut self, count: u64) {
        self.report.count_cloud_only(count);
        if let Some(frame) = self.stack.current_mut() {
            frame.cloud_only_count += count;
        }
    }
}

/// The number of cloud-only items to report for a directory that is carried over from `parent_entry`: the items that it
/// lacked then, and one for itself.
fn cloud_only_count_if_kept(parent_entry: &Entry) -> u64 {
    // A directory that was not listed was kept then too, and has counted itself. One with too many omitted names looks
    // the same, which makes its large count one too low.
    let was_kept =
        matches!(parent_entry.more.read::<Omissions>("omissions", Omissions::TAG), Ok(Some(Omissions::Unknown)));
    if was_kept { parent_entry.cloud_only_count().max(1) } else { parent_entry.cloud_only_count().saturating_add(1) }
}
