//! The immutable and append-only flags, which are set last because they forbid every later change.

use std::sync::Arc;

use env::files::Directory;
use protocol::path::PathBuf;

use crate::restore::{
    RestoreOutcome,
    target::destination::{Destination, Identity},
};

/// Immutable or append-only flags to set on a restored entry.
pub struct Lock {
    pub what: Locked,
    /// The path for error messages.
    pub path: PathBuf,
    /// A subset of `LOCKS`.
    pub flags: u32,
}

impl Lock {
    pub fn set(self, outcome: &mut RestoreOutcome) {
        let locked = match self.what {
            Locked::Directory(directory) => directory.lock(self.flags),
            Locked::File(destination, identity) => {
                destination.hold(identity).and_then(|handle| handle.lock(self.flags))
            }
        };
        if let Err(error) = locked {
            outcome.failed(&self.path, &error, "its immutable or append-only flag could not be restored: ");
        }
    }
}

/// The entry to lock.
pub enum Locked {
    Directory(Arc<dyn Directory>),
    /// A file, with the identity that it must still have.
    File(Destination, Identity),
}
