//! The immutable and append-only flags, which are set last because they forbid every later change.

use std::{io, sync::Arc};

use env::files::{AttributeKind, Directory, Handle};
use protocol::path::PathBuf;

use crate::restore::{
    RestoreOutcome,
    target::destination::{EntryDestination, InodeIdentity},
};

/// Immutable or append-only flags to set on a restored entry.
pub struct InodeLock {
    pub entry: LockedEntry,
    /// The path for error messages.
    pub path: PathBuf,
    /// A subset of `IMMUTABLE_FLAGS`.
    pub flags: u32,
}

impl InodeLock {
    pub fn apply(self, outcome: &mut RestoreOutcome) {
        let lock = |handle: &dyn Handle| -> io::Result<()> {
            // Another lock was set on purpose after the backup.
            if handle.metadata()?.locks & !self.flags != 0 {
                return Ok(());
            }
            handle.lock(self.flags).map_err(|error| AttributeKind::Flags.failure(error).into())
        };
        let locked = match self.entry {
            LockedEntry::Directory(directory) => lock(&*directory),
            LockedEntry::File(destination, identity) => {
                destination.open_verified(identity).and_then(|handle| lock(&*handle))
            }
        };
        if let Err(error) = locked {
            outcome.record_failure(&self.path, &error, "its immutable or append-only flag could not be restored: ");
        }
    }
}

/// The entry to lock.
pub enum LockedEntry {
    Directory(Arc<dyn Directory>),
    /// A file, with the identity that it must still have.
    File(EntryDestination, InodeIdentity),
}
