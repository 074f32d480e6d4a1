//! Private files and directories on Unix, which are durable and readable only by their owner.

pub(crate) use std::fs::remove_file;
use std::{
    fs::{self, File, Permissions},
    io,
    os::{
        fd::AsFd,
        unix::fs::{MetadataExt as _, PermissionsExt as _},
    },
    path::Path,
};

use rustix::{
    fs::{FlockOperation, Gid, Mode, OFlags, Uid},
    io::Errno,
};

/// Creates a directory and its missing parents durably, with access for the owner only. A directory that exists keeps
/// its attributes, because it may be shared on purpose.
pub fn private_dir(path: &Path) -> io::Result<()> {
    let parent = parent_or_current(path);
    match rustix::fs::mkdir(path, Mode::RWXU) {
        Ok(()) => sync_dir(parent),
        Err(Errno::EXIST) if path.is_dir() => Ok(()),
        Err(Errno::NOENT) if parent != path => {
            private_dir(parent)?;
            match rustix::fs::mkdir(path, Mode::RWXU) {
                Err(Errno::EXIST) if path.is_dir() => Ok(()),
                created => created.map_err(io::Error::from).and_then(|()| sync_dir(parent)),
            }
        }
        Err(error) => Err(error.into()),
    }
}

/// Gives a file that root created to the owner of its directory, so that a root command does not lock that user out.
fn give_to_directory_owner(path: &Path, file: impl AsFd) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let directory = rustix::fs::stat(parent_or_current(path))?;
    let metadata = rustix::fs::fstat(&file)?;
    // A file with content or other hard links is not new, and may have been planted to gain ownership of it.
    let is_new = metadata.st_uid == 0 && metadata.st_size == 0 && metadata.st_nlink == 1;
    if !is_new || directory.st_uid == 0 || Mode::from_raw_mode(directory.st_mode).intersects(Mode::WGRP | Mode::WOTH) {
        return Ok(());
    }
    match rustix::fs::fchown(file, Some(Uid::from_raw(directory.st_uid)), Some(Gid::from_raw(directory.st_gid))) {
        // If root cannot chown the file, root can still read it.
        Ok(()) | Err(Errno::PERM | Errno::ROFS) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn parent_or_current(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Makes the names in a directory durable.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    let directory = rustix::fs::open(path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    Ok(rustix::fs::fsync(directory)?)
}

fn open_no_follow(path: &Path, flags: OFlags) -> io::Result<File> {
    Ok(rustix::fs::open(path, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR)?.into())
}

/// Creates a new file that no other user can read.
pub fn create_private_file(path: &Path) -> io::Result<File> {
    let file = open_no_follow(path, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
    give_to_directory_owner(path, &file)?;
    Ok(file)
}

/// Closes an existing directory to other users.
pub fn make_dir_private(path: &Path) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(0o700))
}

/// Lets all users read a temporary file.
pub fn make_readable(file: &File) -> io::Result<()> {
    file.set_permissions(Permissions::from_mode(0o644))
}

/// Whether only root and the owner have access.
pub fn is_private(path: &Path) -> io::Result<bool> {
    Ok(path.metadata()?.mode() & 0o077 == 0)
}

/// The command with which the user can make a file private.
pub fn make_private_command(shown_path: &str) -> String {
    format!("chmod 600 {shown_path}")
}

/// Fails if anyone but root and this user can change a canonical path, or replace a directory above it.
pub fn check_trusted(path: &Path) -> io::Result<()> {
    const STICKY: u32 = 0o1000;
    for checked in path.ancestors() {
        let metadata = checked.metadata()?;
        let is_own = metadata.uid() == 0 || metadata.uid() == rustix::process::geteuid().as_raw();
        // In a sticky directory like /tmp, others can create entries but cannot replace ours.
        let is_closed = metadata.mode() & 0o022 == 0 || checked != path && metadata.mode() & STICKY != 0;
        if !is_own || !is_closed {
            return Err(io::Error::other(format!(
                "users other than root can change {}: run chown root and chmod go-w on it",
                checked.display()
            )));
        }
    }
    Ok(())
}

/// Opens a private file for reading and writing, and creates it if it is missing. A link is not followed.
pub(crate) fn open_or_create(path: &Path) -> io::Result<File> {
    let file = open_no_follow(path, OFlags::RDWR | OFlags::CREATE)?;
    give_to_directory_owner(path, &file)?;
    Ok(file)
}

/// Takes an exclusive lock until the file is closed, or fails with `WouldBlock`.
pub(crate) fn try_lock(file: &File) -> io::Result<()> {
    Ok(rustix::fs::flock(file, FlockOperation::NonBlockingLockExclusive)?)
}

/// Opens a file for writing, or returns `None` unless it is a regular file with a single link.
pub(crate) fn open_plain_file(path: &Path, create: bool) -> io::Result<Option<File>> {
    let file =
        open_no_follow(path, OFlags::RDWR | OFlags::NONBLOCK | if create { OFlags::CREATE } else { OFlags::empty() })?;
    let metadata = file.metadata()?;
    Ok((metadata.is_file() && metadata.nlink() == 1).then_some(file))
}

/// Whether a path is a regular file with a single link that belongs to the owner of its directory.
pub(crate) fn is_own_file(path: &Path) -> io::Result<bool> {
    let metadata = path.symlink_metadata()?;
    Ok(metadata.is_file() && metadata.nlink() == 1 && metadata.uid() == parent_or_current(path).metadata()?.uid())
}

/// Writes and flushes a new private file at `temporary`, and renames it over `target`.
pub(crate) fn replace(target: &Path, temporary: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = open_no_follow(temporary, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
    keep_owner(target, &file)?;
    io::Write::write_all(&mut file, bytes)?;
    file.sync_all()?;
    fs::rename(temporary, target)
}

/// Preserves the owner when root replaces a file, so that a root command does not lock the service out.
fn keep_owner(old: &Path, new: &File) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    match rustix::fs::lstat(old) {
        Ok(old) if old.st_uid != 0 => {
            match rustix::fs::fchown(new, Some(Uid::from_raw(old.st_uid)), Some(Gid::from_raw(old.st_gid))) {
                // If root cannot chown the file, root can still read it.
                Ok(()) | Err(Errno::PERM) => Ok(()),
                Err(error) => Err(error.into()),
            }
        }
        Ok(_) => Ok(()),
        Err(Errno::NOENT) => give_to_directory_owner(old, new),
        Err(error) => Err(error.into()),
    }
}
