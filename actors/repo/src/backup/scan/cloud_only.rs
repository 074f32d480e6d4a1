//! Files and directories whose contents are only in the cloud. They are never downloaded.
//!
//! The system frees the space of a file without asking anybody, so the file keeps its previous version while its length
//! and modification time match. The entries of a cloud-only directory cannot be examined. It keeps its previous
//! contents while its own modification time matches, and is reported all the same, as is each directory in it.
//!
//! Invariant: whatever is not known to be current is counted, in the manifest and in the entry of a directory.

use env::files::{Metadata, cloud_only};
use protocol::{
    codec::blob::Blob,
    format::{
        manifest::Omissions,
        tree::{Attributes, Entry, What},
    },
    path::{Path, PathBuf},
};

use super::{
    Scanner,
    kept::{Unread, is_directory},
    unchanged_files::Reuse,
};
use crate::{backup::plan::Plan, paths};

impl Scanner {
    /// Keeps the previous version of a cloud-only file, or leaves the file out.
    pub(super) fn cloud_only_file(&mut self, path: &Path, metadata: &Metadata, before: Vec<Entry>) {
        let is_same = |entry: &Entry| {
            matches!(entry.what, What::File { len, .. } if len == metadata.len)
                && entry.attributes.mtime == metadata.mtime
                && entry.is_known()
        };
        let Some(mut entry) = before.into_iter().find(is_same) else { return self.leave_out_cloud_only(path) };
        // With its previous change time, the file is read again once it has been downloaded.
        entry.attributes = Attributes { ctime: entry.attributes.ctime, ..self.attributes(metadata) };
        entry.set_kept_from(None);
        self.start_taking(entry, Reuse::CloudOnly);
    }

    /// Keeps the previous contents of a cloud-only directory, or leaves the directory out.
    pub(super) fn cloud_only_directory(&mut self, path: PathBuf, name: Blob, mut before: Vec<Entry>) {
        let found = self.here().and_then(|here| here.stat(paths::name(&name)?));
        before.retain(|was| is_directory(was) && found.as_ref().is_ok_and(|now| now.mtime == was.attributes.mtime));
        if before.is_empty() {
            return self.leave_out_cloud_only(&path);
        }
        self.enter_cloud_only(path, before);
    }

    /// Counts a cloud-only file that has kept its previous version. An unsettled version may be torn or out of date, so
    /// it is reported too, unless the report of a kept directory covers it.
    pub(super) fn count_kept_file(&mut self, entry: &Entry) {
        self.skipped.cloud_kept += 1;
        if entry.unsettled && self.stack.last().is_some_and(|frame| frame.kept.is_none()) {
            self.skipped.excluded += 1;
            self.count_cloud_only(1);
        }
    }

    /// Leaves out a cloud-only entry of the directory being walked.
    pub(super) fn leave_out_cloud_only(&mut self, path: &Path) {
        self.count_cloud_only(1);
        if self.stack.last().is_some_and(|frame| frame.kept.is_some()) {
            self.skipped.excluded += 1;
        } else {
            self.leave_out(path, &cloud_only().to_string());
        }
    }

    /// Enters and counts a cloud-only directory that is known only from the parents.
    pub(super) fn enter_cloud_only(&mut self, path: PathBuf, before: Vec<Entry>) {
        let count = before.iter().map(count_when_kept).max().unwrap_or(1);
        self.enter_kept(path, before, Plan::default(), Unread::CloudOnly);
        self.skipped.excluded += count;
        self.count_cloud_only(count);
    }

    fn count_cloud_only(&mut self, count: u64) {
        self.skipped.cloud_only += count;
        if let Some(frame) = self.stack.last_mut() {
            frame.cloud_only += count;
        }
    }
}

/// The count of a directory that keeps the contents of `was`: the items that it lacked then, and one for itself.
fn count_when_kept(was: &Entry) -> u64 {
    // A directory that was not listed was kept then too, and has counted itself. One with too many omitted names looks
    // the same, which makes its large count one too low.
    let was_kept = matches!(was.more.read::<Omissions>("omissions", Omissions::TAG), Ok(Some(Omissions::Unknown)));
    if was_kept { was.cloud_only().max(1) } else { was.cloud_only().saturating_add(1) }
}
