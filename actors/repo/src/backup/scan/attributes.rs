//! Converts an entry's metadata into the attributes that a tree stores.

use std::io;

use env::files::{Metadata, Xattr};
use protocol::{format::tree::Attributes, path::Path, system::System};

use super::{Scanner, describe};

impl Scanner {
    /// The attributes to store for the current directory or one of its entries.
    pub(super) fn attributes(&mut self, metadata: &Metadata) -> Attributes {
        let path = std::mem::take(&mut self.path);
        let attributes = self.attributes_at(&path, metadata);
        self.path = path;
        attributes
    }

    /// The attributes to store for `directory` or one of its entries.
    pub(super) fn attributes_at(&mut self, directory: &Path, metadata: &Metadata) -> Attributes {
        let volume = self.volumes.number(metadata.device, directory);
        Attributes {
            mode: if self.system == System::Windows { metadata.kind.private_mode() } else { metadata.mode },
            uid: metadata.uid,
            gid: metadata.gid,
            mtime: metadata.mtime,
            ctime: metadata.ctime,
            birth: metadata.birth,
            inode: metadata.inode,
            volume: volume.unwrap_or_default(),
            // Without a volume number the inode is ambiguous, so hard links are not recorded.
            links: if volume.is_some() { metadata.links } else { 1 },
        }
    }

    pub(super) fn problem_of_xattrs(&mut self, path: &Path, error: &io::Error) {
        self.problem(path, format!("its extended attributes were not backed up: {}", describe(error)));
    }

    /// Returns the extended attributes. A read error is reported, but the entry is still backed up.
    pub(super) fn xattrs(&mut self, path: &Path, read: io::Result<Vec<Xattr>>) -> Vec<Xattr> {
        read.unwrap_or_else(|error| {
            self.problem_of_xattrs(path, &error);
            Vec::new()
        })
    }
}
