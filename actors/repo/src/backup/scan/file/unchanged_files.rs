//! Recognises an unchanged file, whose entry can be reused from the parent snapshot.
//!
//! Timestamps alone do not show every change on Windows. Programs such as VeraCrypt put them back, which the file's
//! update sequence number (USN) reveals. And while a writer keeps its handle, neither the timestamps nor the USN need
//! follow its later writes. A file that is in use is therefore unsettled.

use env::files::Metadata;
use protocol::format::{
    content::Piece,
    list::ListCursor,
    tree::{Entry, EntryContent},
};

use crate::backup::scan::is_file;

/// A parent snapshot's file whose pieces are being checked before its entry is reused.
pub struct ReuseCheck {
    pub entry: Entry,
    pub pieces: ListCursor<Piece>,
    pub reason: ReuseReason,
}

/// The reason why a file's entry is reused.
pub enum ReuseReason {
    /// The file has not changed, and can be read if the entry is unusable.
    Unchanged,
    /// Its content is only in the cloud.
    CloudOnly,
    /// It cannot be read. The error is absent if the problem of its directory or database covers the file.
    Unreadable(Option<String>),
}

/// Whether a file's size and times match the entry. The device number is ignored, because on many file systems it
/// changes with every boot. An entry without a USN may be stale, so it matches no file that has one.
pub fn has_same_version(entry: &Entry, metadata: &Metadata) -> bool {
    !entry.unsettled && entry.is_fully_understood() && is_file(entry) && has_same_len_and_times(entry, metadata)
}

pub fn has_same_len_and_times(entry: &Entry, metadata: &Metadata) -> bool {
    !matches!(entry.what, EntryContent::File { len, .. } if len != metadata.len)
        && entry.attributes.mtime == metadata.mtime
        && entry.attributes.ctime == metadata.ctime
        && entry.usn() == metadata.usn
}
