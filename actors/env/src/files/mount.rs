//! The mounted file systems of a machine, as far as its default sources depend on them.

use protocol::path::PathBuf;

/// The medium behind a mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountKind {
    /// A disk that belongs to the machine.
    Local,
    /// A disk that can be unplugged, but that the machine mounts at each start.
    Attached,
    /// A medium that comes and goes.
    Removable,
    /// A file system that a server or a program provides. Any access to it may hang.
    Network,
    /// A file system in memory, a read-only image, or a view of other file systems.
    Virtual,
}

/// A mounted file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    /// The mount point.
    pub point: PathBuf,
    /// The medium.
    pub kind: MountKind,
    /// A name that all mounts of one file system share.
    pub file_system: String,
    /// The mounted directory, relative to the top of its file system.
    pub root: PathBuf,
    /// Whether the machine's configuration has the mount, so that it outlasts a restart.
    pub is_permanent: bool,
}
