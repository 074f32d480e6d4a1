//! Lifts the immutable and append-only flags of existing entries while a restore changes them.
//!
//! Invariant: a lock is lifted only if the snapshot has it on the same entry. Somebody has set any other on purpose
//! since the backup, so the restore leaves that entry alone and reports it.

use std::{io, sync::Arc};

use env::files::{Attributes, Handle, IMMUTABLE_FLAGS, Metadata};

/// The lock that still lets a directory get subdirectories.
pub const APPEND_ONLY: u32 = 0x20;
/// The problem of an entry whose own lock stays.
pub const LOCKED: &str = "it is locked; to let the restore change it, run `chattr -ia` on it as root";
/// The problem of an entry in a directory whose lock stays.
pub const IN_LOCKED_DIRECTORY: &str =
    "its directory is locked; to let the restore change it, run `chattr -ia` on the directory as root";

/// Whether an entry has a lock that the restore may not lift. Only root's `wanted` attributes have locks.
pub fn stays_locked(existing: &Metadata, wanted: &Attributes) -> bool {
    existing.locks != 0 && (existing.kind != wanted.kind || existing.locks & !wanted.flags != 0)
}

/// Whether the restore would give an entry another lock than it has.
pub fn lacks_lock(existing: &Metadata, wanted: &Attributes) -> bool {
    !stays_locked(existing, wanted) && existing.locks != wanted.flags & IMMUTABLE_FLAGS
}

/// The error for a change that a lock forbids.
pub fn locked_error(reason: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, reason)
}

/// Puts a lock back when it is dropped, so that an error or a cancelled restore does too.
pub struct LiftedLock {
    handle: Arc<dyn Handle>,
    locks: u32,
}

impl LiftedLock {
    /// Unlocks an entry. Returns `None` if it has no lock.
    pub fn new(handle: Arc<dyn Handle>) -> io::Result<Option<Self>> {
        let locks = handle.metadata()?.locks;
        if locks == 0 {
            return Ok(None);
        }
        handle.lock(0)?;
        Ok(Some(Self { handle, locks }))
    }
}

impl Drop for LiftedLock {
    fn drop(&mut self) {
        // A replaced file needs its lock only if it still has another name.
        if self.handle.metadata().is_ok_and(|metadata| metadata.links > 0) {
            // The same call has succeeded on this entry before.
            let _ = self.handle.lock(self.locks);
        }
    }
}
