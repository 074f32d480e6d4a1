//! Makes a read-only target directory writable for its owner while a restore runs.

use std::{io, sync::Arc};

use env::files::{Attributes, Directory};

/// The permission bits without which the owner cannot list a directory or create anything in it.
pub const OWNER_BITS: u32 = 0o700;

/// Puts the original mode back when it is dropped, so that an error or a cancelled restore does too.
pub struct TemporarilyWritable {
    directory: Arc<dyn Directory>,
    original_mode: Option<u32>,
}

impl TemporarilyWritable {
    /// Returns None if the directory is writable already, or belongs to somebody else.
    pub fn new(directory: &Arc<dyn Directory>) -> Option<Self> {
        let mode = directory.metadata().ok()?.mode;
        let is_changed = mode & OWNER_BITS != OWNER_BITS && set_mode(&**directory, mode | OWNER_BITS).is_ok();
        is_changed.then(|| Self { directory: directory.clone(), original_mode: Some(mode) })
    }

    /// Leaves the current mode in place, because the directory has received the snapshot's.
    pub fn keep_current_mode(&mut self) {
        self.original_mode = None;
    }
}

impl Drop for TemporarilyWritable {
    fn drop(&mut self) {
        if let Some(mode) = self.original_mode {
            // The same call has succeeded on this directory before.
            let _ = set_mode(&*self.directory, mode);
        }
    }
}

fn set_mode(directory: &dyn Directory, mode: u32) -> io::Result<()> {
    let metadata = directory.metadata()?;
    let xattrs = directory.visible_xattrs()?;
    directory.set_attributes(&Attributes {
        kind: metadata.kind,
        mode,
        owner: None,
        group: None,
        mtime: metadata.mtime,
        xattrs,
        flags: 0,
    })
}
