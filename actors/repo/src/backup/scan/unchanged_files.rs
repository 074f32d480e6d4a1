//! Reuses an unchanged file's entry from the parent snapshot.

use env::files::Metadata;
use protocol::format::{
    content::Piece,
    list::{Cursor, Item as _},
    tree::{Entry, What},
};

use super::{Item, Need, Scanner, Step, xattrs_len};
use crate::paths;

/// An unchanged file whose pieces are being checked.
pub(super) struct Taking {
    pub(super) entry: Entry,
    pub(super) cursor: Cursor<Piece>,
}

impl Scanner {
    /// Continues to check and reuse an unchanged file. Returns `Some` if the step ends here.
    pub(super) fn take_over(&mut self) -> Option<Step> {
        let mut taking = self.taking.take()?;
        // Read its piece lists, because damage to them would otherwise go unnoticed until a restore.
        while let Some(piece) = taking.cursor.next() {
            if piece.reference().is_some_and(|(reference, _)| self.suspects.has(&reference.id)) {
                // The chunk may be lost, so read the file to store it again.
                let path = paths::join(&self.path, &taking.entry.name);
                self.start_reading(path, taking.entry.name.clone(), vec![taking.entry]);
                return None;
            }
            if let Piece::List(list) = piece {
                self.taking = Some(taking);
                return Some(Step::Need(Need::Pieces(list)));
            }
        }
        let entry = taking.entry;
        let (mut linked, mut more_len) = (false, xattrs_len(&entry.xattrs));
        if let What::File { len, content } = &entry.what {
            self.progress.bytes.add(*len);
            more_len += content.len() * size_of::<Piece>();
            linked = self.links.remember(&entry, content.len() as u64);
        }
        self.item(Item::Whole { entry, linked }, more_len);
        self.progress.files.add(1);
        self.progress.files_unchanged.add(1);
        None
    }
}

/// Whether a file's metadata matches the parent's entry. The device number is ignored, because on many file systems it
/// changes with every boot.
pub(super) fn unchanged(entry: &Entry, metadata: &Metadata) -> bool {
    let was = &entry.attributes;
    let What::File { len, .. } = entry.what else { return false };
    !entry.unsettled
        && entry.is_known()
        && len == metadata.len
        && was.mtime == metadata.mtime
        && was.ctime == metadata.ctime
        && was.inode == metadata.inode
}
