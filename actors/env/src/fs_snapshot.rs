//! File system snapshots: what a backup asks of the host, and what it gets.

use std::collections::{BTreeMap, BTreeSet};

use protocol::path::{Path, PathBuf};

/// The directory whose entries lead to the open directories of this process, also to those in a detached mount.
pub const PROC_SELF_FD: &str = "/proc/self/fd";

/// The paths that a backup will read.
#[derive(Clone, Copy)]
pub struct FsSnapshotScope<'a> {
    /// The sources, without symbolic links among their parents.
    pub sources: &'a BTreeSet<PathBuf>,
    /// Whether the walk of a source enters another file system at this path.
    pub enters: &'a dyn Fn(&Path) -> bool,
    /// Whether the backup fails without snapshots. Otherwise the host takes none that would get in the machine's way.
    pub is_required: bool,
}

/// The state of the files at a mount point or subvolume, down to the next one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VolumeState {
    /// They are in a snapshot.
    Snapshot {
        /// The kind of snapshot, such as `btrfs`.
        method: &'static str,
        /// The path at which the snapshot has them. Its only symbolic link may be an entry of [`PROC_SELF_FD`].
        location: PathBuf,
    },
    /// The backup does not read them.
    Unneeded,
    /// They need no snapshot, for this reason.
    Exempt(&'static str),
    /// They cannot have a snapshot, for a reason that lasts. It causes no warning.
    Unsupported(String),
    /// They get no snapshot, because it would do harm or lacks space. It causes a warning only if a program stays
    /// paused.
    Declined(String),
    /// Taking the snapshot has failed with this error.
    Failed(String),
}

/// A volume that has no files of its own, and only leads to others.
pub const ONLY_MOUNT_POINTS: VolumeState = VolumeState::Exempt("it holds only mount points");

/// The snapshots of one backup.
#[derive(Default)]
pub struct Snapshots {
    /// The machine's volumes by path. Those without a snapshot are included, because no snapshot shows their files.
    pub volumes: BTreeMap<PathBuf, VolumeState>,
    /// Protects the snapshots from removal.
    pub guard: Option<Box<dyn SnapshotGuard>>,
}

/// Marks snapshots as in use until it is dropped.
pub trait SnapshotGuard: Send + Sync {
    /// Fails, with a message for the user, if a snapshot has become invalid or must be given up. Blocks.
    fn check(&self) -> Result<(), String>;
}

/// The entry of a table of volumes that contains `path`.
pub fn volume_containing<'a, T>(volumes: &'a BTreeMap<PathBuf, T>, path: &Path) -> Option<(&'a PathBuf, &'a T)> {
    path.ancestors().find_map(|above| volumes.get_key_value(above))
}
