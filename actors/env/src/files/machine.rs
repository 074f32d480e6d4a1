//! The file systems of a whole machine, from which a backup or a restore opens its starting points.

use std::{collections::BTreeSet, io, sync::Arc};

use protocol::{
    format::reading::Reading,
    path::{OsStr, OsString, Path, PathBuf},
    system::System,
    time::UnixMillis,
};

use super::{Directory, GuestDisk, Metadata, Mount, Name, SourceFile};

/// The work that is left to a walk when the online copies have ended.
#[derive(Debug, Default)]
pub struct OnlineCopyEnd {
    /// The directories that must be listed once more. The walk adds their new names, and keeps the others as they
    /// were read, because a later version might be newer than the program's log.
    pub revisit: Vec<PathBuf>,
    /// The paths whose copy is not consistent, each with the reason of its problem.
    pub problems: Vec<(PathBuf, String)>,
}

/// The file systems of the machine.
pub trait Files: Send + Sync {
    /// Opens the directory at a user-supplied path, following symbolic links.
    fn directory(&self, path: &Path) -> io::Result<Arc<dyn Directory>>;
    /// The operating system, whose rules for names and flags apply.
    fn system(&self) -> System {
        System::Linux
    }
    /// Whether this process may set any owner.
    fn may_set_owner(&self) -> bool;
    /// The inode numbers, without devices, of files that visible processes have memory-mapped for writing. `None` if
    /// there are too many to examine, or if the processes that use these files are hidden.
    fn mapped(&self) -> Option<BTreeSet<u64>>;

    /// The mounts, oldest first, found without an access to any of them. `None` if these files are not those of a whole
    /// machine.
    fn mounts(&self) -> Option<Vec<Mount>> {
        None
    }

    /// Opens the block device at a path that somebody named, following links. It appears as a regular file with the
    /// size of the device. Anything else is refused.
    fn block_device(&self, _path: &Path) -> io::Result<Box<dyn SourceFile>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The time just before the file system snapshots were taken. `None` if none were asked for.
    fn snapshot_time(&self) -> Option<UnixMillis> {
        None
    }
    /// Returns how the sources have been read. Fails, with a message for the user, if a file system snapshot has become
    /// invalid or a required one is missing.
    fn confirm_readings(&self) -> Result<Vec<Reading>, String> {
        Ok(Vec::new())
    }

    /// Whether a path is part of an online copy: its program repairs whatever changes during the walk, as a database
    /// does from its log. Such changes are no problem, and cause no second reading.
    fn is_in_online_copy(&self, _path: &Path) -> bool {
        false
    }
    /// Ends the online copies. A walk calls this once, when it has read everything for the first time.
    fn end_online_copies(&self) -> OnlineCopyEnd {
        OnlineCopyEnd::default()
    }

    /// The sources of a walk of these files: `sources`, and the directory of each guest that they cover.
    fn sources_with_guests(&self, sources: &[PathBuf]) -> Vec<PathBuf> {
        sources.to_vec()
    }
    /// Whether a path stands for the disk of a guest, which a walk must read through [`Self::guest_disk`].
    fn is_guest_disk(&self, _path: &Path) -> bool {
        false
    }
    /// Opens such a disk, once in each walk. `previous_moment` names the version that the walk builds on.
    fn guest_disk(&self, _path: &Path, _previous_moment: Option<&str>) -> io::Result<Box<dyn GuestDisk>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The user that this process runs as, if that is known.
    fn own_user(&self) -> Option<u32> {
        None
    }
    /// The groups that this process belongs to. The last is its primary group.
    fn own_groups(&self) -> &'static [u32] {
        &[]
    }
    /// Looks up a user's name by id.
    fn user(&self, _: u32) -> Option<OsString> {
        None
    }
    /// Looks up a group's name by id.
    fn group(&self, _: u32) -> Option<OsString> {
        None
    }
    /// Looks up a user's id by name.
    fn user_id(&self, _: &OsStr) -> Option<u32> {
        None
    }
    /// Looks up a group's id by name.
    fn group_id(&self, _: &OsStr) -> Option<u32> {
        None
    }

    /// Returns the metadata of a user-supplied path, without following a final symbolic link.
    fn stat(&self, path: &Path) -> io::Result<Metadata> {
        if path.file_name().is_none() {
            return self.directory(path)?.metadata();
        }
        let (directory, name) = self.open_parent(path)?;
        directory.stat(name)
    }

    /// Opens the parent of a path, following symbolic links, and returns it with the unresolved last component.
    fn open_parent<'a>(&self, path: &'a Path) -> io::Result<(Arc<dyn Directory>, Name<'a>)> {
        let name = Name::last_of(path)?;
        Ok((self.directory(path.parent().unwrap_or(path))?, name))
    }
}
