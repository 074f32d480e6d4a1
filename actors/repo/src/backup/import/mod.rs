//! Imports: snapshots made from a stream of entries, such as a tar archive, instead of from a file system.
//!
//! An import runs in two passes through the ordinary pipeline. The first reads the entries in the order in which they
//! come, stores each file's content, and collects the names and attributes in a [`ImportTree`]. The second walks that tree in
//! the order of names and writes the directories. File content is therefore never buffered, but the metadata of all
//! entries is in memory until the snapshot is committed.
//!
//! Invariant: the entries are read once, up to their end. If that fails, no complete snapshot is committed.

mod content;
#[cfg(test)]
mod tests;
mod tree;
mod walk;

use std::{
    io,
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
};

use env::files::Files;
use protocol::{
    codec::blob::Blob,
    format::{manifest::Owner, tree::Xattr},
    path::{OsString, Path, PathBuf},
    time::{FileTime, UnixMillis},
};

pub(super) use self::{
    content::ImportedFile,
    tree::ImportTree,
    walk::{ImportStep, ImportWalk},
};
use super::assembly::OwnerIds;

/// The entries of a snapshot that is imported. Its methods may block.
pub trait EntrySource: Send {
    /// The next entry, or `None` once the source is known to be complete. An error ends the import.
    fn next_entry(&mut self) -> io::Result<Option<ImportEntry>>;

    /// Reads content of the file that [`Self::next_entry`] returned last: its bytes in order, without those of its
    /// holes. The importer reads all of these bytes, and never asks for more.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize>;

    /// Whether the import fails if the entries do not fit its sources. Otherwise they keep their own paths.
    fn must_fit_sources(&self) -> bool {
        false
    }

    /// The name that the original machine gave to a user id, if it is known.
    fn user_name(&self, _uid: u32) -> Option<Blob> {
        None
    }

    /// The name that the original machine gave to a group id, if it is known.
    fn group_name(&self, _gid: u32) -> Option<Blob> {
        None
    }
}

/// One name in an imported snapshot.
///
/// Entries may come in any order. Missing parent directories are created, and a later entry replaces an earlier one of
/// the same path. A directory that replaces a directory keeps its children.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportEntry {
    /// The path from the root, with or without a leading `/`. A path that contains `..` fails the import.
    pub path: PathBuf,
    /// The type of the entry.
    pub kind: ImportKind,
    /// Its attributes. Hard links and problems have none of their own.
    pub metadata: ImportMetadata,
}

/// The type of an imported entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImportKind {
    /// A regular file, whose content comes from [`EntrySource::read`].
    File {
        /// The length in bytes, holes included.
        len: u64,
        /// The holes, in ascending order.
        holes: Vec<Range<u64>>,
    },
    /// A directory.
    Directory,
    /// A symbolic link with this target.
    Symlink(OsString),
    /// A further name of the entry at this path, which may also come later.
    HardLink(PathBuf),
    /// A named pipe.
    Fifo,
    /// A Unix socket.
    Socket,
    /// A character device with this `st_rdev`.
    CharDevice(u64),
    /// A block device with this `st_rdev`.
    BlockDevice(u64),
    /// Not an entry: the snapshot records this file error for the path, and the import continues.
    Problem(String),
}

/// The attributes of an imported entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImportMetadata {
    /// The permission bits. Only the low 12 bits are used.
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The modification time.
    pub mtime: FileTime,
    /// The flags that `chattr` sets.
    pub flags: u32,
    /// Extended attributes in any order, with POSIX ACLs in Linux's binary form.
    pub xattrs: Vec<Xattr>,
}

impl ImportMetadata {
    /// The owners, mode and extended attributes of this machine's directory at a path, if there is one.
    pub(super) fn of_local_directory(files: &dyn Files, path: &Path) -> Option<Self> {
        let directory = files.directory(path).ok()?;
        let metadata = directory.metadata().ok()?;
        let xattrs = directory.xattrs().unwrap_or_default();
        Some(Self { mode: metadata.mode, uid: metadata.uid, gid: metadata.gid, xattrs, ..Self::default() })
    }
}

/// The provenance of an imported snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportOrigin {
    /// The time at which the original snapshot was taken.
    pub taken_at: UnixMillis,
    /// Whether that time is only an upper bound, and the newest entry dates the snapshot.
    pub is_dated_by_contents: bool,
    /// Identifies the original, as in `restic snapshot 4f1c…`. The manifest records it.
    pub name: String,
    /// Imports with the same value here, the same host and the same sources form a series. No backup shares it.
    pub series: String,
    /// Whether the original is pinned. The commit then asks for a pin, which an admin grants by accepting the import.
    pub is_pinned: bool,
}

/// Separates the writing program from the origin's name in a manifest's `program`.
const IMPORTED_FROM: &str = ", imported from ";

impl ImportOrigin {
    /// The origin's name that a manifest's `program` records, if the snapshot is an import.
    pub fn name_in_program(program: &str) -> Option<&str> {
        program.split_once(IMPORTED_FROM).map(|(_, name)| name)
    }

    /// The value for a manifest's `program`.
    pub(super) fn manifest_program(&self, writer: &str) -> String {
        format!("{writer}{IMPORTED_FROM}{}", self.name)
    }
}

/// The state of an import that the reader and the writer share.
pub(super) struct SharedImport {
    pub(super) origin: ImportOrigin,
    entries: Mutex<Box<dyn EntrySource>>,
    /// The snapshot's sources, once all entries are known.
    pub(super) sources: OnceLock<Vec<PathBuf>>,
    /// The latest modification time of the entries so far, in seconds.
    pub(super) newest_mtime: AtomicI64,
}

impl SharedImport {
    pub(super) fn new(origin: ImportOrigin, entries: Box<dyn EntrySource>) -> Arc<Self> {
        Arc::new(Self {
            origin,
            entries: Mutex::new(entries),
            sources: OnceLock::new(),
            newest_mtime: AtomicI64::new(1),
        })
    }

    /// The time of the snapshot, once all entries are known.
    pub(super) fn taken_at(&self) -> UnixMillis {
        let newest = UnixMillis(self.newest_mtime.load(Relaxed).cast_unsigned().saturating_mul(1000));
        if self.origin.is_dated_by_contents { newest.min(self.origin.taken_at) } else { self.origin.taken_at }
    }

    pub(super) fn lock_entries(&self) -> MutexGuard<'_, Box<dyn EntrySource>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The names of these users and groups on the original machine.
    pub(super) fn owner_names(&self, owners: &OwnerIds) -> (Vec<Owner>, Vec<Owner>) {
        let entries = self.lock_entries();
        let users = owners.users.iter().filter_map(|&id| Some(Owner { id, name: entries.user_name(id)? }));
        let groups = owners.groups.iter().filter_map(|&id| Some(Owner { id, name: entries.group_name(id)? }));
        (users.collect(), groups.collect())
    }
}
