//! A node's own data directory: a few small files, and databases.
//!
//! Names are single path components chosen by Nuthatch, never by a peer.

use std::{fmt, io};

/// The node's data directory. Calls block; make them on `Blocking`, or at start.
pub trait Disk: Send + Sync {
    /// Opens a file that is read and written in place, a redb database above all, creating
    /// it empty. The caller is its only user until the backend is dropped; a second opener
    /// gets `WouldBlock`.
    fn file(&self, name: &str) -> io::Result<Box<dyn redb::StorageBackend>>;
    /// Whether there is a file of this name.
    fn exists(&self, name: &str) -> io::Result<bool>;
    /// Reads a whole small file. `NotFound` if it does not exist.
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;
    /// Replaces a whole small file so that, after any crash, it holds either the
    /// old or the new bytes, and the new ones once this has returned. Readable by
    /// its owner only.
    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()>;
    /// Removes a file, durably. It is no error if it does not exist.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Takes the lock of this name until the guard is dropped; `WouldBlock` if
    /// another process or part of this one has it. Released by a crash.
    fn lock(&self, name: &str) -> io::Result<Box<dyn DiskLockGuard>>;
    /// The fingerprint that distinguishes a small file from its copies. `NotFound` if it does not exist.
    fn marker(&self, name: &str) -> io::Result<CopyFingerprint>;
    /// The free and total space of the data directory's file system.
    fn space(&self) -> io::Result<DiskSpace>;
    /// The location of the data directory, for messages.
    fn location(&self) -> String;
    /// The directory of the data, if it can be reached through `Files`.
    fn path(&self) -> Option<&protocol::path::Path> {
        None
    }
}

/// The free and total space of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes available to this node.
    pub free: u64,
    /// The capacity in bytes.
    pub total: u64,
}

/// A fingerprint for detecting copied files and rolled-back machines. Reads and reboots do not change it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyFingerprint {
    /// The inode number. A copy has a different one, unless the number was reused.
    pub inode: u64,
    /// The creation time in nanoseconds since 1970, if the file system records it. A copy has a later one.
    pub born_ns: Option<i128>,
    /// The ctime in nanoseconds since 1970. Programs cannot set it, so overwriting the file with a copy changes it.
    pub changed_ns: i128,
    /// The VM generation id, if available. The hypervisor changes it when it clones or reverts the machine.
    pub machine: Option<Vec<u8>>,
}

/// Holds a lock until it is dropped.
pub trait DiskLockGuard: fmt::Debug + Send + Sync {}
