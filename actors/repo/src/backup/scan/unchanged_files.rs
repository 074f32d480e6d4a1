//! Reuses an unchanged file's entry from the parent snapshot.
//!
//! Timestamps alone do not show every change on Windows. Programs such as VeraCrypt put them back, which the file's
//! update sequence number (USN) reveals. And while a writer keeps its handle, neither the timestamps nor the USN need
//! follow its later writes. A file that is in use is therefore unsettled.

use env::files::{Metadata, SourceFile};
use protocol::{
    codec::blob::Blob,
    format::{
        content::Piece,
        list::{Cursor, Item as _},
        tree::{Entry, What},
    },
    system::System,
};

use super::{Item, Need, Scanner, Step, xattrs_len};
use crate::paths;

/// An unchanged file whose pieces are being checked.
pub(super) struct Taking {
    pub(super) entry: Entry,
    pub(super) cursor: Cursor<Piece>,
    reuse: Reuse,
}

/// The reason why a file's entry is reused.
pub(super) enum Reuse {
    /// The file has not changed, and can be read if the entry is unusable.
    Unchanged,
    /// Its content is only in the cloud.
    CloudOnly,
    /// It cannot be read. The error is absent if the problem of its directory or database covers the file.
    Unreadable(Option<String>),
}

impl Scanner {
    /// Whether a file of the current directory matches a parent's entry.
    pub(super) fn is_unchanged(&mut self, entry: &Entry, metadata: &Metadata) -> bool {
        has_same_version(entry, metadata)
            && (entry.attributes.inode == metadata.inode || !self.has_stable_inodes(metadata.device))
    }

    /// Whether the device of a file in the current directory keeps its inode numbers when it is mounted again.
    fn has_stable_inodes(&mut self, device: u64) -> bool {
        if let Some((_, is_stable)) = self.inode_stability.filter(|(asked, _)| *asked == device) {
            return is_stable;
        }
        let Ok(here) = self.here() else { return true };
        // The file may be a mount point itself.
        if !here.metadata().is_ok_and(|directory| directory.device == device) {
            return true;
        }
        let is_stable = here.has_stable_inodes();
        self.inode_stability = Some((device, is_stable));
        is_stable
    }

    /// Starts to reuse a file's entry; the next steps check its pieces.
    pub(super) fn start_taking(&mut self, entry: Entry, reuse: Reuse) {
        if let What::File { content, .. } = &entry.what {
            let cursor = Cursor::new(content.clone());
            self.taking = Some(Taking { entry, cursor, reuse });
        }
    }

    /// Reads a file whose entry turns out to be unusable.
    pub(super) fn read_instead(&mut self, taking: Taking, before: Vec<Entry>) {
        let path = paths::join(&self.path, &taking.entry.name);
        match taking.reuse {
            Reuse::Unchanged => self.start_reading(path, taking.entry.name, before),
            Reuse::CloudOnly => self.leave_out_cloud_only(&path),
            Reuse::Unreadable(reason) => self.report_lost_file(&path, reason.as_deref()),
        }
    }

    /// Whether a program may have written to a file whose metadata is unchanged. A USN would show its first write.
    pub(super) fn may_hide_writes(&self, name: &Blob, metadata: &Metadata) -> bool {
        metadata.usn == 0 && self.is_in_use(name)
    }

    /// Completes the entry of a file that was read. The file is closed first, so that it does not count as in use.
    pub(super) fn with_change_tracking(&self, mut entry: Entry, file: Box<dyn SourceFile>, opened: &Metadata) -> Entry {
        drop(file);
        entry.unsettled = entry.unsettled || self.is_in_use(&entry.name);
        entry.with_usn(opened.usn)
    }

    /// Whether a program on Windows has a file of the current directory open. It is always false on other systems.
    fn is_in_use(&self, name: &Blob) -> bool {
        self.system == System::Windows
            && self.here().is_ok_and(|here| paths::name(name).is_ok_and(|name| here.is_in_use(name)))
    }

    /// Continues to check and reuse an unchanged file. Returns `Some` if the step ends here.
    pub(super) fn take_over(&mut self) -> Option<Step> {
        let mut taking = self.taking.take()?;
        // Read its piece lists, because damage to them would otherwise go unnoticed until a restore.
        while let Some(piece) = taking.cursor.next() {
            if piece.reference().is_some_and(|(reference, _)| self.suspects.has(&reference.id)) {
                // The chunk may be lost, so read the file to store it again.
                let before = vec![taking.entry.clone()];
                self.read_instead(taking, before);
                return None;
            }
            if let Piece::List(list) = piece {
                self.taking = Some(taking);
                return Some(Step::Need(Need::Pieces(list)));
            }
        }

        let entry = taking.entry;
        match &taking.reuse {
            Reuse::Unchanged => {}
            Reuse::CloudOnly => self.count_kept_file(&entry),
            Reuse::Unreadable(reason) => self.count_unreadable_file(&entry, reason.as_deref()),
        }
        let mut linked = false;
        let mut more_len = xattrs_len(&entry.xattrs);
        if let What::File { len, content } = &entry.what {
            self.progress.bytes.add(*len);
            more_len += content.len() * size_of::<Piece>();
            // Another name of a kept file may be readable, and must not inherit its date.
            linked = !matches!(taking.reuse, Reuse::Unreadable(_)) && self.links.remember(&entry, content.len() as u64);
        }

        self.item(Item::Whole { entry, linked }, more_len);
        self.progress.files.add(1);
        self.progress.files_unchanged.add(1);
        None
    }
}

/// Whether a file's size and times match the entry. The device number is ignored, because on many file systems it
/// changes with every boot. An entry from before 0.4.0 has no USN and may be stale, so it matches no file that has one.
fn has_same_version(entry: &Entry, metadata: &Metadata) -> bool {
    let was = &entry.attributes;
    let What::File { len, .. } = entry.what else { return false };
    !entry.unsettled
        && entry.is_known()
        && len == metadata.len
        && was.mtime == metadata.mtime
        && was.ctime == metadata.ctime
        && entry.usn() == metadata.usn
}
