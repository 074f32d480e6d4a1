//! The node's private directories, which are durable and readable only by their owner.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{CWD, FlockOperation, Gid, Mode, OFlags, Uid},
    io::Errno,
};

/// Makes `path` and what is missing above it, each for its owner only, and durably.
/// One that exists keeps its attributes: it may be shared on purpose.
pub fn private_dir(path: &Path) -> io::Result<()> {
    let parent = parent(path);
    match rustix::fs::mkdir(path, Mode::RWXU) {
        Ok(()) => sync_dir(parent),
        Err(Errno::EXIST) if path.is_dir() => Ok(()),
        Err(Errno::NOENT) if parent != path => {
            private_dir(parent)?;
            match rustix::fs::mkdir(path, Mode::RWXU) {
                Err(Errno::EXIST) if path.is_dir() => Ok(()),
                made => made.map_err(io::Error::from).and_then(|()| sync_dir(parent)),
            }
        }
        Err(error) => Err(error.into()),
    }
}

/// Gives a file that root created to the owner of its directory, so that a root command does not lock that user out.
pub fn give_to_owner(path: &Path, made: impl AsFd) -> io::Result<()> {
    const OTHERS_WRITE: u32 = 0o022;
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let (above, found) = (rustix::fs::stat(parent(path))?, rustix::fs::fstat(&made)?);
    // A file with content or other hard links is not new, and may have been planted to gain ownership of it.
    let is_new = found.st_uid == 0 && found.st_size == 0 && found.st_nlink == 1;
    if !is_new || above.st_uid == 0 || above.st_mode & OTHERS_WRITE != 0 {
        return Ok(());
    }
    match rustix::fs::fchown(made, Some(Uid::from_raw(above.st_uid)), Some(Gid::from_raw(above.st_gid))) {
        // If root cannot chown the file, root can still read it.
        Ok(()) | Err(Errno::PERM | Errno::ROFS) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn parent(path: &Path) -> &Path {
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

/// A lock on a file, held until it is dropped, or by a crash.
#[derive(Debug)]
pub struct FileLock {
    // Closing the only descriptor of this opening gives the lock back.
    _file: OwnedFd,
}

impl ::env::disk::Guard for FileLock {}

/// Takes the exclusive lock of the file `path`, made if it does not exist;
/// `WouldBlock` if someone has it.
pub fn lock_file(path: &Path) -> io::Result<FileLock> {
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = match rustix::fs::openat(CWD, path, flags, Mode::RUSR | Mode::WUSR) {
        // A failing disk is often mounted read-only for rescue.
        Err(Errno::ROFS) => {
            rustix::fs::openat(CWD, path, OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?
        }
        opened => opened?,
    };
    give_to_owner(path, &file)?;
    rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
    Ok(FileLock { _file: file })
}

/// `directory/name`, if `name` is one plain path component.
pub fn component(directory: &Path, name: &str) -> io::Result<PathBuf> {
    let plain = !name.is_empty() && name != "." && name != ".." && !name.contains(['/', '\0']);
    if plain {
        Ok(directory.join(name))
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{name:?} is not a plain file name")))
    }
}
