//! The virtual machines (guests) of a host: the search for them, and copies that start from a backup.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use protocol::{
    path::{Path, PathBuf},
    time::UnixMillis,
};

use crate::files::Files;

/// The place of a backup among those of its machine.
pub struct GuestSeries {
    /// Distinguishes its series from the others, each of which tracks its own changes.
    pub label: String,
    /// The sources of all jobs in the machine's policy.
    pub sources_of_jobs: Vec<PathBuf>,
}

/// The part of a machine in which a walk looks for guests.
pub struct GuestScope<'a> {
    /// The files that the walk would read otherwise.
    pub files: &'a Arc<dyn Files>,
    /// The sources, which may name guests.
    pub sources: &'a [PathBuf],
    /// The series of the backup.
    pub series: &'a GuestSeries,
    /// The paths under which the walk reads a path without symbolic links, unless an ignore file excludes it.
    pub walked_paths: &'a dyn Fn(&Path) -> Vec<PathBuf>,
    /// Whether a pattern excludes the directory of a guest, or a path in it.
    pub is_excluded: &'a dyn Fn(&Path) -> bool,
    /// Takes a warning for the user.
    pub warn: &'a dyn Fn(String),
}

/// A file in a snapshot.
#[env::boxed]
pub trait StoredFile: Send {
    /// Its length in bytes.
    fn size(&self) -> u64;
    /// Returns `len` bytes from `offset`, or fewer if the file ends first.
    async fn read_at(&mut self, offset: u64, len: usize) -> io::Result<Bytes>;
}

/// A guest in a snapshot.
pub struct StoredGuest {
    /// Its name.
    pub name: String,
    /// Its definition for libvirt.
    pub definition: String,
    /// The time of an earlier backup from which its disks were kept, because this one could not read them.
    pub kept_from: Option<UnixMillis>,
    /// Its disks, which show one moment.
    pub disks: Vec<StoredDisk>,
    /// Its other files, such as firmware variables, by their paths in its directory.
    pub files: Vec<(PathBuf, Box<dyn StoredFile>)>,
}

/// A disk of a guest in a snapshot.
pub struct StoredDisk {
    /// Its name in the definition, such as `vda`.
    pub target: String,
    /// The format of its image.
    pub format: String,
    /// The path of the image in the snapshot.
    pub path: PathBuf,
    /// The image.
    pub image: Box<dyn StoredFile>,
}

/// The result of starting a throwaway copy of a guest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BootOutcome {
    /// Its agent has answered after this time.
    Booted(Duration),
    /// It has not come up, for this reason.
    Failed(String),
    /// This host has not tried to start it, for this reason.
    NotStarted(String),
}
