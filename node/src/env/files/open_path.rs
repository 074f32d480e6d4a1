//! Resolution of a source or target path of any length.
//!
//! Invariant: the kernel is only ever given a path it takes; the directories on the way
//! of a longer one are opened one stretch after the other, and mean what they would in it.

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

/// The longest stretch of a path in one call, in bytes: Linux takes 4,095.
const STRETCH_BYTES_MAX: usize = 4000;
/// How long another program may take to end its lease on a file.
const LEASE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long all of them together may keep this process waiting: anybody may hold leases on all
/// files that are his.
const LEASES_TIMEOUT_MS: u64 = 30 * 60 * 1000;

/// How long they did so far.
static WAITED_MS: AtomicU64 = AtomicU64::new(0);

/// Opens the directory at a path, and says whether the descriptor only points to it.
pub fn start(path: &Path) -> rustix::io::Result<(OwnedFd, bool)> {
    let mut way: Option<OwnedFd> = None;
    let mut rest = path.as_os_str().as_bytes();
    loop {
        let at = way.as_ref().map_or(CWD, |way| way.as_fd());
        if rest.len() <= STRETCH_BYTES_MAX {
            // Nothing is left of a path that ends in slashes.
            let rest = if rest.is_empty() { b"." } else { rest };
            return open(at, OsStr::from_bytes(rest), OFlags::empty());
        }
        let end = rest[..STRETCH_BYTES_MAX].iter().rposition(|byte| *byte == b'/').filter(|end| *end > 0);
        let (stretch, more) = rest.split_at(end.ok_or(Errno::NAMETOOLONG)?);
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        way = Some(rustix::fs::openat(at, OsStr::from_bytes(stretch), flags, Mode::empty())?);
        rest = &more[more.iter().take_while(|byte| **byte == b'/').count()..];
    }
}

/// Opens a directory, and says whether the descriptor only points to it: one that may not be
/// read may still be entered.
pub fn open(at: BorrowedFd<'_>, path: &OsStr, extra: OFlags) -> rustix::io::Result<(OwnedFd, bool)> {
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC | extra;
    match quietly(at, path, flags) {
        Err(Errno::ACCESS) => Ok((rustix::fs::openat(at, path, flags | OFlags::PATH, Mode::empty())?, true)),
        opened => Ok((opened?, false)),
    }
}

/// Opens a file that another program may hold a lease on: a file server does, for a client that
/// has it open. To ask for the file makes it let go, which takes it a moment.
pub fn patiently(open: impl Fn() -> rustix::io::Result<OwnedFd>) -> rustix::io::Result<OwnedFd> {
    let mut waited = Duration::ZERO;
    loop {
        match open() {
            Err(Errno::AGAIN) if waited < LEASE_TIMEOUT && WAITED_MS.load(Relaxed) < LEASES_TIMEOUT_MS => {}
            opened => return opened,
        }
        let pause = (waited / 4).max(Duration::from_millis(1));
        #[expect(clippy::disallowed_methods, reason = "this is the machine itself, and the caller may block")]
        std::thread::sleep(pause);
        waited += pause;
        WAITED_MS.fetch_add(pause.as_millis() as u64, Relaxed);
    }
}

/// Opens for reading, without leaving a new access time behind where that is allowed.
pub fn quietly(at: BorrowedFd<'_>, path: &OsStr, flags: OFlags) -> rustix::io::Result<OwnedFd> {
    match rustix::fs::openat(at, path, flags | OFlags::RDONLY | OFlags::NOATIME, Mode::empty()) {
        // Only the owner may ask for that.
        Err(Errno::PERM) => rustix::fs::openat(at, path, flags | OFlags::RDONLY, Mode::empty()),
        opened => opened,
    }
}
