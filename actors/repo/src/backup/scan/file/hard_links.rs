//! Tracks hard-linked files that were already read, so that their other names are not read again.
//!
//! Invariant: the assembly also tracks every file tracked here, until as many links were seen as the file first had. A
//! link reuses the content only if the file is unchanged; after a change or inode reuse, it is read again.

use std::collections::BTreeMap;

use env::files::FileTime;
use protocol::{
    format::{
        content::Piece,
        list::SHORT_MAX,
        tree::{Attributes, Entry, What},
    },
    limits,
};

use crate::backup::scan::xattrs_len;

/// The memory for tracking one file here and in the assembly, excluding its pieces.
const LINK_BYTES: usize = 256;

/// The files, by volume and inode.
#[derive(Default)]
pub struct Links {
    seen: BTreeMap<(u32, u64), Link>,
    bytes: usize,
}

struct Link {
    was: Version,
    /// Whether this backup has read the content, rather than reused the parent's.
    is_read: bool,
    names_left: u64,
    bytes: usize,
}

/// The attributes that reveal a change to a file.
#[derive(PartialEq, Eq)]
struct Version {
    len: u64,
    mtime: FileTime,
    ctime: FileTime,
}

impl Links {
    /// Tracks a file of about `piece_count` pieces. Returns false if it has no other links or the table is full.
    /// Untracked links are read again, but their volume and inode still identify them as hard links.
    pub fn remember(&mut self, entry: &Entry, piece_count: u64) -> bool {
        let Entry { attributes, xattrs, what: What::File { len, .. }, .. } = entry else { return false };
        let piece_count = usize::try_from(piece_count).map_or(SHORT_MAX, |piece_count| piece_count.min(SHORT_MAX));
        let memory_bytes = LINK_BYTES + piece_count * size_of::<Piece>() + xattrs_len(xattrs);
        if attributes.links < 2 || self.bytes + memory_bytes > limits::BACKUP_LINKS_BYTES_MAX {
            return false;
        }
        let version = Version { len: *len, mtime: attributes.mtime, ctime: attributes.ctime };
        let link = Link { was: version, is_read: false, names_left: attributes.links - 1, bytes: memory_bytes };
        self.bytes += memory_bytes;
        if let Some(replaced) = self.seen.insert((attributes.volume, attributes.inode), link) {
            self.bytes -= replaced.bytes;
        }
        true
    }

    /// Records that this backup has read the content of a tracked file.
    pub fn note_read(&mut self, attributes: &Attributes) {
        if let Some(link) = self.seen.get_mut(&(attributes.volume, attributes.inode)) {
            link.is_read = true;
        }
    }

    /// Whether a file is tracked with content that this backup has read.
    pub fn was_read(&self, attributes: &Attributes) -> bool {
        self.seen.get(&(attributes.volume, attributes.inode)).is_some_and(|link| link.is_read)
    }

    /// Counts a further name of a file, and returns whether the file is tracked and unchanged, so that its content can
    /// be reused. Tracking ends after the last name or a change.
    pub fn take(&mut self, attributes: &Attributes, len: u64) -> bool {
        let volume_and_inode = (attributes.volume, attributes.inode);
        let Some(link) = self.seen.get_mut(&volume_and_inode) else { return false };
        let is_unchanged = link.was == Version { len, mtime: attributes.mtime, ctime: attributes.ctime };
        link.names_left -= 1;
        if link.names_left == 0 || !is_unchanged {
            self.bytes -= link.bytes;
            self.seen.remove(&volume_and_inode);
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
            let attributes = Attributes { inode, links: 2, ..Attributes::default() };
            let what = What::File { len: 0, content: Vec::new() };
            Entry { xattrs: vec![xattr.clone()], ..Entry::new(Blob::default(), attributes, what) }
        };
        let mut links = Links::default();
        let taken = (0..).take_while(|inode| links.remember(&entry(*inode), SHORT_MAX as u64)).count();
        let one = LINK_BYTES + SHORT_MAX * size_of::<Piece>() + 60_000;
        assert!(taken.abs_diff(limits::BACKUP_LINKS_BYTES_MAX / one) <= 1, "{taken}");
    }
}
