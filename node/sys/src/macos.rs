//! The file system calls of macOS that rustix lacks.

use std::{
    ffi::{CStr, OsString, c_int},
    io,
    os::{
        fd::{AsRawFd as _, BorrowedFd},
        unix::ffi::OsStringExt as _,
    },
    path::PathBuf,
};

pub use libc::{MNT_DONTBROWSE, MNT_IGNORE_OWNERSHIP, MNT_LOCAL, MNT_RDONLY, O_SEARCH, O_SYMLINK};

/// The flag of <sys/mount.h> for a volume that can be unplugged or ejected.
pub const MNT_REMOVABLE: c_int = 0x200;

// SAFETY: These are the declarations of <sys/resource.h> and <unistd.h>. Both functions take only integers.
unsafe extern "C" {
    safe fn setiopolicy_np(kind: c_int, scope: c_int, policy: c_int) -> c_int;
    safe fn fsync_volume_np(fd: c_int, flags: c_int) -> c_int;
}

fn check(result: c_int) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Makes each access of this process to a dataless file fail with `EDEADLK`, instead of downloading the file.
pub fn forbid_downloads() -> io::Result<()> {
    const IOPOL_TYPE_VFS_MATERIALIZE_DATALESS_FILES: c_int = 3;
    const IOPOL_SCOPE_PROCESS: c_int = 0;
    const OFF: c_int = 1;
    check(setiopolicy_np(IOPOL_TYPE_VFS_MATERIALIZE_DATALESS_FILES, IOPOL_SCOPE_PROCESS, OFF))
}

/// Flushes the volume of a descriptor, and the cache of its disk.
pub fn sync_volume(fd: BorrowedFd<'_>) -> io::Result<()> {
    const SYNC_VOLUME_FULLSYNC: c_int = 1;
    const SYNC_VOLUME_WAIT: c_int = 2;
    // This function returns its error number and leaves `errno` unchanged.
    match fsync_volume_np(fd.as_raw_fd(), SYNC_VOLUME_FULLSYNC | SYNC_VOLUME_WAIT) {
        0 => Ok(()),
        number => Err(io::Error::from_raw_os_error(number)),
    }
}

/// Replaces the BSD flags of an open file.
pub fn set_flags(fd: BorrowedFd<'_>, flags: u32) -> io::Result<()> {
    // SAFETY: The descriptor is open, and no pointer is passed.
    check(unsafe { libc::fchflags(fd.as_raw_fd(), flags) })
}

/// Creates a named pipe that only its owner can use.
pub fn create_fifo(directory: BorrowedFd<'_>, name: &CStr) -> io::Result<()> {
    // SAFETY: The descriptor is open, and the name ends with NUL.
    check(unsafe { libc::mkfifoat(directory.as_raw_fd(), name.as_ptr(), 0o600) })
}

/// The mount points with their flags, from the kernel's cache, so that a server that hangs does not block.
pub fn mounts() -> Vec<(PathBuf, u32)> {
    const MOUNTS_MAX: usize = 1024;
    let mut table = Vec::<libc::statfs>::with_capacity(MOUNTS_MAX);
    let bytes = (MOUNTS_MAX * size_of::<libc::statfs>()) as c_int;
    // SAFETY: The call writes at most `bytes`, and returns the number of entries that it has filled.
    unsafe {
        let count = libc::getfsstat(table.as_mut_ptr(), bytes, libc::MNT_NOWAIT);
        table.set_len(usize::try_from(count).unwrap_or(0).min(MOUNTS_MAX));
    }
    let point = |entry: &libc::statfs| {
        let name = entry.f_mntonname.iter().take_while(|byte| **byte != 0).map(|byte| byte.cast_unsigned());
        PathBuf::from(OsString::from_vec(name.collect()))
    };
    table.iter().map(|entry| (point(entry), entry.f_flags)).collect()
}
