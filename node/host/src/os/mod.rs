//! The operations on host paths and on this process that differ between Unix and Windows, with one interface.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::{fs::File, io, path::Path};

#[cfg(unix)]
pub use self::unix::*;
#[cfg(windows)]
pub use self::windows::*;

/// The host name, or `client` if it is empty.
pub fn host_name() -> String {
    #[cfg(unix)]
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    #[cfg(windows)]
    let name = node_sys::windows::system::host_name();
    if name.is_empty() { "client".into() } else { name }
}

/// A lock on a file, held until it is dropped or the process ends.
#[derive(Debug)]
pub struct FileLock {
    _file: File,
}

impl ::env::disk::DiskLockGuard for FileLock {}

/// Takes the exclusive lock of a file, which is created if it is missing. Fails with `WouldBlock` if it is taken.
pub fn lock_file(path: &Path) -> io::Result<FileLock> {
    let file = match open_or_create(path) {
        // A failing disk is often mounted read-only for rescue.
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => open_for_reading(path)?,
        opened => opened?,
    };
    try_lock(&file)?;
    Ok(FileLock { _file: file })
}
