//! Resolution of a source or target path of any length.
//!
//! Invariant: no system call gets a path beyond `PATH_MAX`. A longer one is opened in pieces, with the same result.

use std::{
    ffi::OsStr,
    os::{
        fd::{AsFd as _, BorrowedFd, OwnedFd},
        unix::ffi::OsStrExt as _,
    },
    path::Path,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use rustix::{
    fs::{CWD, Mode, OFlags},
    io::Errno,
};

use super::system::{self, SEARCH_ONLY, STRETCH_BYTES_MAX};

/// The timeout for another process to release its lease on a file.
const LEASE_TIMEOUT: Duration = Duration::from_secs(3);
/// The limit on the total wait for leases, because any user can hold leases on all of their files.
const LEASES_TIMEOUT_MS: u64 = 30 * 60 * 1000;

/// The total wait so far.
static LEASES_WAITED_MS: AtomicU64 = AtomicU64::new(0);

/// Opens the directory at a path, in pieces of at most `STRETCH_BYTES_MAX` bytes. The flag is true for an `O_PATH`
/// descriptor.
pub fn open_in_stretches(path: &Path) -> rustix::io::Result<(OwnedFd, bool)> {
    let mut reached: Option<OwnedFd> = None;
    let mut rest = path.as_os_str().as_bytes();
    loop {
        let parent = reached.as_ref().map_or(CWD, |reached| reached.as_fd());
        if rest.len() <= STRETCH_BYTES_MAX {
            // Nothing is left of a path that ends in slashes.
            let rest = if rest.is_empty() { b"." } else { rest };
            return open_directory(parent, OsStr::from_bytes(rest), OFlags::empty());
        }
        let end = rest[..STRETCH_BYTES_MAX].iter().rposition(|byte| *byte == b'/').filter(|end| *end > 0);
        let (stretch, after_stretch) = rest.split_at(end.ok_or(Errno::NAMETOOLONG)?);
        let flags = SEARCH_ONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        reached = Some(rustix::fs::openat(parent, OsStr::from_bytes(stretch), flags, Mode::empty())?);
        rest = &after_stretch[after_stretch.iter().take_while(|byte| **byte == b'/').count()..];
    }
}

/// Opens a directory. One that is searchable but not readable is opened with `O_PATH`, and the flag is then true.
pub fn open_directory(
    parent: BorrowedFd<'_>,
    path: &OsStr,
    extra_flags: OFlags,
) -> rustix::io::Result<(OwnedFd, bool)> {
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC | extra_flags;
    match system::open(parent, path, flags) {
        Err(Errno::ACCESS) => Ok((rustix::fs::openat(parent, path, flags | SEARCH_ONLY, Mode::empty())?, true)),
        opened => Ok((opened?, false)),
    }
}

/// Retries an open while another process, such as a file server, holds a lease. The attempt starts a lease break.
pub fn retry_while_leased(open: impl Fn() -> rustix::io::Result<OwnedFd>) -> rustix::io::Result<OwnedFd> {
    let mut waited = Duration::ZERO;
    loop {
        match open() {
            Err(Errno::AGAIN) if waited < LEASE_TIMEOUT && LEASES_WAITED_MS.load(Relaxed) < LEASES_TIMEOUT_MS => {}
            opened => return opened,
        }
        let delay = (waited / 4).max(Duration::from_millis(1));
        #[expect(clippy::disallowed_methods, reason = "this is the machine itself, and the caller may block")]
        std::thread::sleep(delay);
        waited += delay;
        LEASES_WAITED_MS.fetch_add(delay.as_millis() as u64, Relaxed);
    }
}
