//! The regular file that the walk is at: opening it, reading it into chunks, or reusing its entry from a parent
//! snapshot, and the tests for whether it has changed.

pub(super) mod appended;
pub(super) mod file_copy;
pub(super) mod frozen_times;
pub(super) mod hard_links;
pub(super) mod mapped_files;
pub(super) mod open_file;
pub(super) mod opener;
pub(super) mod previous_chunks;
mod previous_lengths;
pub(super) mod unchanged_files;

use env::files::Metadata;
use protocol::format::{
    content::Piece,
    list::ListCursor,
    tree::{Entry, EntryContent},
};

use self::{
    open_file::OpenSourceFile,
    unchanged_files::{ReuseCheck, ReuseReason},
};
use super::{guest_disk::DiskReading, output::batch_builder::BatchBuilder};

/// The file that the walk must finish before it visits the next name, if there is one.
#[derive(Default)]
pub struct CurrentFile {
    reading: Option<OpenSourceFile>,
    /// The disk of a guest that is being read.
    pub disk: Option<Box<DiskReading>>,
    reuse_check: Option<ReuseCheck>,
    /// The entry that stands in for the file, if reading it fails.
    previous_version: Option<Entry>,
}

impl CurrentFile {
    /// Has the next steps read this file from its start.
    pub fn start_reading(&mut self, mut open_file: OpenSourceFile, batch: &BatchBuilder) {
        open_file.start_in(batch);
        self.reading = Some(open_file);
    }

    /// Has the next step continue with a file that [`Self::take_open_file`] returned.
    pub fn continue_reading(&mut self, open_file: OpenSourceFile) {
        self.reading = Some(open_file);
    }

    pub fn take_open_file(&mut self) -> Option<OpenSourceFile> {
        self.reading.take()
    }

    /// Starts to reuse a file's entry from a parent snapshot; the next steps check that its chunks are still stored.
    pub fn start_reuse_check(&mut self, entry: Entry, reason: ReuseReason) {
        if let EntryContent::File { content, .. } = &entry.what {
            let cursor = ListCursor::new(content.clone());
            self.reuse_check = Some(ReuseCheck { entry, pieces: cursor, reason });
        }
    }

    /// Has the next step continue with a check that [`Self::take_reuse_check`] returned.
    pub fn continue_reuse_check(&mut self, check: ReuseCheck) {
        self.reuse_check = Some(check);
    }

    pub fn take_reuse_check(&mut self) -> Option<ReuseCheck> {
        self.reuse_check.take()
    }

    pub fn set_previous_version(&mut self, entry: Option<Entry>) {
        self.previous_version = entry;
    }

    pub fn take_previous_version(&mut self) -> Option<Entry> {
        self.previous_version.take()
    }

    pub fn take_previous_version_if(&mut self, is_usable: impl FnOnce(&mut Entry) -> bool) -> Option<Entry> {
        self.previous_version.take_if(is_usable)
    }

    /// Forgets what the parent snapshots have of the file being read, so that it is looked up again.
    pub fn forget_parent_versions(&mut self) {
        if let Some(open_file) = &mut self.reading {
            open_file.previous_chunks = None;
            self.previous_version = None;
        }
        if let Some(disk) = &mut self.disk {
            disk.must_find_parent = true;
        }
    }

    /// Passes a parent snapshot's piece list to the reuse check or the reading that asked for it. `pieces` is `None` if
    /// the list is unreadable. A reuse check has then failed, and is returned to the caller.
    pub fn supply_pieces(&mut self, pieces: Option<Vec<Piece>>) -> Option<ReuseCheck> {
        match (&mut self.reuse_check, pieces) {
            (Some(check), Some(pieces)) => check.pieces.enter(pieces),
            (Some(_), None) => return self.reuse_check.take(),
            (None, pieces) => {
                if let Some(OpenSourceFile { previous_chunks: Some(previous_chunks), .. }) = &mut self.reading {
                    previous_chunks.supply_pieces(pieces);
                } else if let Some(disk) = &mut self.disk {
                    disk.supply_pieces(pieces);
                }
            }
        }
        None
    }
}

/// Whether two results of `stat` show the same file without a change.
pub fn is_same_version(a: &Metadata, b: &Metadata) -> bool {
    (a.inode, a.len, a.mtime, a.ctime) == (b.inode, b.len, b.mtime, b.ctime) && !usn_differs(a, b)
}

/// Whether the update sequence numbers show a change. A number of 0 shows nothing, because a failed query gives that.
pub fn usn_differs(a: &Metadata, b: &Metadata) -> bool {
    a.usn != 0 && b.usn != 0 && a.usn != b.usn
}
