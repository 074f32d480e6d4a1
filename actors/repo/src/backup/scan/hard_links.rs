//! Tracks hard-linked files that were already read, so that their other names are not read again.
//!
//! Invariant: what it knows, the assembly knows: a file is remembered from its first
//! name until its last, by the number of names that it had when it was first seen. A
//! further name has the content of the first only if the file is what it was then: one that
//! changed in between, or whose inode is another file by now, is read for this name anew.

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

/// What remembering a file costs beside its pieces: here and in the assembly.
const LINK_BYTES: usize = 256;

/// The files, by volume and inode.
#[derive(Default)]
pub struct Links {
    seen: BTreeMap<(u32, u64), Link>,
    bytes: usize,
}

struct Link {
    was: Version,
    names_left: u64,
    bytes: usize,
}

/// What moves when a file changes.
#[derive(PartialEq, Eq)]
struct Version {
    len: u64,
    mtime: FileTime,
    ctime: FileTime,
}

impl Links {
    /// Remembers a file whose first name this is, with about so many pieces; false if it
    /// has no other or there is no more room. Its other names are then read as well, and
    /// still are hard links: their volume and inode say so.
    pub fn remember(&mut self, entry: &Entry, pieces: u64) -> bool {
        let Entry { attributes, xattrs, what: What::File { len, .. }, .. } = entry else { return false };
        let pieces = usize::try_from(pieces).map_or(SHORT_MAX, |pieces| pieces.min(SHORT_MAX));
        let bytes = LINK_BYTES + pieces * size_of::<Piece>() + super::xattrs_len(xattrs);
        if attributes.links < 2 || self.bytes + bytes > limits::BACKUP_LINKS_BYTES_MAX {
            return false;
        }
        let was = Version { len: *len, mtime: attributes.mtime, ctime: attributes.ctime };
        let link = Link { was, names_left: attributes.links - 1, bytes };
        self.bytes += bytes;
        if let Some(before) = self.seen.insert((attributes.volume, attributes.inode), link) {
            self.bytes -= before.bytes;
        }
        true
    }

    /// Whether this is a further name of a file that is remembered, and has not changed since.
    pub fn take(&mut self, attributes: &Attributes, len: u64) -> bool {
        let key = (attributes.volume, attributes.inode);
        let Some(link) = self.seen.get_mut(&key) else { return false };
        let is_same = link.was == Version { len, mtime: attributes.mtime, ctime: attributes.ctime };
        link.names_left -= 1;
        if link.names_left == 0 || !is_same {
            self.bytes -= link.bytes;
            self.seen.remove(&key);
        }
        is_same
    }
}

#[cfg(test)]
mod tests {
    use protocol::{codec::blob::Blob, format::tree::Xattr};

    use super::*;

    #[test]
    fn what_is_remembered_stays_within_the_bound() {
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
