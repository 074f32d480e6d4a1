//! Tracks hard-linked files that were already read, so that their other names are not read again.
//!
//! Invariant: the assembly also tracks every file tracked here, until as many links were seen as the file first had. A
//! link reuses the content only if the file is unchanged; after a change or inode reuse, it is read again.

use std::collections::BTreeMap;

use env::files::FileTime;
use protocol::{
    format::{
        content::Piece,
        list::INLINE_ITEMS_MAX,
        tree::{Entry, EntryAttributes, EntryContent},
    },
    limits,
};

use crate::backup::scan::xattrs_memory_bytes;

/// The memory for tracking one file here and in the assembly, excluding its pieces.
const LINK_BYTES: usize = 256;

/// The files, by volume and inode.
#[derive(Default)]
pub struct HardLinkTable {
    files_by_inode: BTreeMap<(u32, u64), TrackedLink>,
    memory_bytes: usize,
}

struct TrackedLink {
    version: LinkedFileVersion,
    /// Whether this backup has read the content, rather than reused the parent's.
    is_read: bool,
    names_left: u64,
    memory_bytes: usize,
}

/// The attributes that reveal a change to a file.
#[derive(PartialEq, Eq)]
struct LinkedFileVersion {
    len: u64,
    mtime: FileTime,
    ctime: FileTime,
}

impl HardLinkTable {
    /// Remembers a stored file, so that its other hard links need not be read. Returns false if it has none or the
    /// table is full. Untracked links are read again, but their volume and inode still identify them as hard links.
    pub fn try_track(&mut self, entry: &Entry, piece_count: u64) -> bool {
        let Entry { attributes, xattrs, what: EntryContent::File { len, .. }, .. } = entry else { return false };
        let piece_count =
            usize::try_from(piece_count).map_or(INLINE_ITEMS_MAX, |piece_count| piece_count.min(INLINE_ITEMS_MAX));
        let memory_bytes = LINK_BYTES + piece_count * size_of::<Piece>() + xattrs_memory_bytes(xattrs);
        if attributes.links < 2 || self.memory_bytes + memory_bytes > limits::BACKUP_LINKS_BYTES_MAX {
            return false;
        }
        let version = LinkedFileVersion { len: *len, mtime: attributes.mtime, ctime: attributes.ctime };
        let link = TrackedLink { version, is_read: false, names_left: attributes.links - 1, memory_bytes };
        self.memory_bytes += memory_bytes;
        if let Some(replaced) = self.files_by_inode.insert((attributes.volume, attributes.inode), link) {
            self.memory_bytes -= replaced.memory_bytes;
        }
        true
    }

    /// Records that this backup has read the content of a tracked file.
    pub fn note_read(&mut self, attributes: &EntryAttributes) {
        if let Some(link) = self.files_by_inode.get_mut(&(attributes.volume, attributes.inode)) {
            link.is_read = true;
        }
    }

    /// Whether a file is tracked with content that this backup has read.
    pub fn was_read(&self, attributes: &EntryAttributes) -> bool {
        self.files_by_inode.get(&(attributes.volume, attributes.inode)).is_some_and(|link| link.is_read)
    }

    /// Counts a further name of a file, and returns whether the file is tracked and unchanged, so that its content can
    /// be reused. Tracking ends after the last name or a change.
    pub fn claim_name(&mut self, attributes: &EntryAttributes, len: u64) -> bool {
        let volume_and_inode = (attributes.volume, attributes.inode);
        let Some(link) = self.files_by_inode.get_mut(&volume_and_inode) else { return false };
        let is_unchanged = link.version == LinkedFileVersion { len, mtime: attributes.mtime, ctime: attributes.ctime };
        link.names_left -= 1;
        if link.names_left == 0 || !is_unchanged {
            self.memory_bytes -= link.memory_bytes;
            self.files_by_inode.remove(&volume_and_inode);
        }
        is_unchanged
    }
}

#[cfg(test)]
mod tests {
    use protocol::{codec::blob::Blob, format::tree::Xattr};

    use super::*;

    #[test]
    fn link_table_stays_within_its_memory_limit() {
        let xattr = Xattr { name: Blob(b"user.long".to_vec()), value: Blob(vec![0; 60_000]) };
        let entry = |inode| {
            let attributes = EntryAttributes { inode, links: 2, ..EntryAttributes::default() };
            let what = EntryContent::File { len: 0, content: Vec::new() };
            Entry { xattrs: vec![xattr.clone()], ..Entry::new(Blob::default(), attributes, what) }
        };
        let mut links = HardLinkTable::default();
        let taken = (0..).take_while(|inode| links.try_track(&entry(*inode), INLINE_ITEMS_MAX as u64)).count();
        let one = LINK_BYTES + INLINE_ITEMS_MAX * size_of::<Piece>() + 60_000;
        assert!(taken.abs_diff(limits::BACKUP_LINKS_BYTES_MAX / one) <= 1, "{taken}");
    }
}
