//! The file system calls in which macOS differs from Linux. `linux.rs` has the same interface.

use std::{
    ffi::{CString, OsStr},
    io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::ffi::OsStrExt as _,
    },
    sync::Once,
};

pub use ::env::files::MACOS_FLAGS as CHATTR_FLAGS;
use ::env::files::{FileTime, Limitation, Metadata, cloud_only_error};
use node_sys::macos;
pub use rustix::fs::fsync as sync_data;
use rustix::{
    fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat},
    io::Errno,
    process::{Resource, Rlimit, getrlimit, setrlimit},
};

pub use self::at as cached_at;
pub use super::named_handle::NamedHandle as HostHandle;
use super::stat;

/// The longest stretch of a path in one call, in bytes: macOS takes 1,023.
pub const STRETCH_BYTES_MAX: usize = 1000;
/// Opens a directory that may be searched but not listed.
pub const SEARCH_ONLY: OFlags = OFlags::from_bits_retain(macos::O_SEARCH.cast_unsigned());
/// Opens a symbolic link itself, and anything else as usual.
pub const NO_FOLLOW: OFlags = OFlags::from_bits_retain(macos::O_SYMLINK.cast_unsigned());
/// The error for a missing extended attribute.
pub const NO_XATTR: Errno = Errno::NOATTR;
/// Snapshots have the attribute names of Linux, which begin with a namespace.
pub const XATTR_PREFIX: &[u8] = b"user.";
/// The resource fork, which can have any size, and the attributes that only the system may set.
pub const SKIPPED_XATTRS: &[&[u8]] = &[
    b"com.apple.ResourceFork",
    b"com.apple.decmpfs",
    b"com.apple.macl",
    b"com.apple.provenance",
    b"com.apple.rootless",
];

/// The flag of a file or directory whose content is only in the cloud.
const SF_DATALESS: u32 = 0x4000_0000;
/// A file that every Mac has, and that only a process with Full Disk Access can open.
const PRIVACY_DATABASE: &str = "/Library/Application Support/com.apple.TCC/TCC.db";

/// Forbids downloads, and raises the limit of 256 descriptors to the 1,024 that a process has on Linux.
pub fn prepare_process() {
    const DESCRIPTORS_MIN: u64 = 1024;
    if let Err(error) = macos::forbid_downloads() {
        tracing::warn!(%error, "cannot turn off the download of cloud-only files");
    }
    let limit = getrlimit(Resource::Nofile);
    // Under a lower hard limit, fewer directories are kept open.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.current.map(|it| it.max(DESCRIPTORS_MIN)), ..limit });
}

pub fn may_set_owner() -> bool {
    rustix::process::geteuid().is_root()
}

/// Resolves the system's links `/etc`, `/tmp` and `/var`, so that they appear as directories. A policy that names
/// `/etc` would otherwise back up only a link.
fn resolve_alias<'a>(directory: BorrowedFd<'_>, name: &'a OsStr) -> &'a OsStr {
    let target = match name.as_bytes() {
        b"etc" => "private/etc",
        b"tmp" => "private/tmp",
        b"var" => "private/var",
        _ => return name,
    };
    if has_path(directory, "/") { OsStr::new(target) } else { name }
}

fn has_path(directory: BorrowedFd<'_>, path: &str) -> bool {
    rustix::fs::getpath(directory).is_ok_and(|found| found.as_bytes() == path.as_bytes())
}

/// Opens for reading.
pub fn open(at: BorrowedFd<'_>, path: &OsStr, flags: OFlags) -> rustix::io::Result<OwnedFd> {
    rustix::fs::openat(at, resolve_alias(at, path), flags | OFlags::RDONLY, Mode::empty())
}

/// Converts the error of a read access. All denials by the privacy protection get one reason, and one warning.
pub fn read_error(error: Errno) -> io::Error {
    static WARNING: Once = Once::new();
    let probe = || rustix::fs::open(PRIVACY_DATABASE, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty());
    match error {
        Errno::DEADLK => cloud_only_error(),
        Errno::PERM if matches!(probe(), Err(Errno::PERM)) => {
            WARNING.call_once(|| {
                tracing::warn!(
                    "macOS withholds files, because Full Disk Access is missing. In System Settings, open Privacy & \
                     Security, then Full Disk Access. Add {} for the agent, or your terminal application for commands",
                    std::env::current_exe().unwrap_or_else(|_| "nuthatch".into()).display()
                );
            });
            io::Error::other("Full Disk Access is missing; grant it in System Settings, under Privacy & Security")
        }
        _ => error.into(),
    }
}

/// Refuses a file or directory that reading would download.
pub fn prepare_read(_: BorrowedFd<'_>, found: &Stat) -> io::Result<()> {
    if found.st_flags & SF_DATALESS == 0 { Ok(()) } else { Err(cloud_only_error()) }
}

/// Passes each name in a directory, with its listed type, to `add`.
pub fn list(directory: BorrowedFd<'_>, mut add: impl FnMut(&OsStr, FileType) -> io::Result<()>) -> io::Result<()> {
    prepare_read(directory, &rustix::fs::fstat(directory)?)?;
    for entry in Dir::read_from(directory).map_err(read_error)? {
        let entry = entry.map_err(read_error)?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        // Firmlinks such as `/Users` already lead into the data volume, and exclusions are written for their paths.
        if name != "Data" || !has_path(directory, "/System/Volumes") {
            add(name, entry.file_type())?;
        }
    }
    Ok(())
}

pub fn is_virtual(directory: BorrowedFd<'_>) -> io::Result<bool> {
    let kind = rustix::fs::fstatfs(directory)?.f_fstypename.map(i8::cast_unsigned);
    Ok(kind.starts_with(b"devfs\0"))
}

pub fn has_stable_inodes(directory: BorrowedFd<'_>) -> io::Result<bool> {
    const UNSTABLE: [&str; 6] = ["msdos", "exfat", "smbfs", "webdav", "macfuse", "osxfuse"];
    let kind = rustix::fs::fstatfs(directory)?.f_fstypename.map(i8::cast_unsigned);
    Ok(!UNSTABLE.iter().any(|name| kind.starts_with(name.as_bytes())))
}

/// Setting an earlier modification time also moves the birth time. APFS does not reuse inode numbers, however.
pub fn has_stable_birth_time(_: BorrowedFd<'_>) -> bool {
    false
}

/// Whether new files in a directory may get an owner other than this process's user.
pub fn assigns_owner(directory: BorrowedFd<'_>, _uid: u32) -> bool {
    let flags = rustix::fs::fstatfs(directory).map(|volume| volume.f_flags.cast_signed());
    flags.is_ok_and(|flags| flags & macos::MNT_IGNORE_OWNERSHIP != 0 || flags & macos::MNT_LOCAL == 0)
}

/// Gives a new entry the sticky bit of `mode`, which `open` and `mkdir` drop. Not every volume can store it.
pub fn mark_unfinished(created: BorrowedFd<'_>, mode: u32) {
    let _ = rustix::fs::fchmod(created, stat::mode_of(mode));
}

pub fn create_node(at: BorrowedFd<'_>, name: &OsStr, kind: FileType, _rdev: u64) -> io::Result<()> {
    if kind != FileType::Fifo {
        return Err(Limitation::SpecialFile.into());
    }
    macos::create_fifo(at, &CString::new(name.as_bytes())?)
}

pub fn sync_volume(directory: BorrowedFd<'_>) -> io::Result<()> {
    macos::sync_volume(directory)
}

/// The metadata of an open file.
pub fn of(fd: impl AsFd) -> io::Result<Metadata> {
    metadata_of(&rustix::fs::fstat(fd)?)
}

/// The metadata of a directory entry, without following a symlink.
pub fn at(directory: impl AsFd, name: &OsStr) -> io::Result<Metadata> {
    let name = resolve_alias(directory.as_fd(), name);
    metadata_of(&rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW).map_err(read_error)?)
}

fn metadata_of(found: &Stat) -> io::Result<Metadata> {
    let birth = FileTime { secs: found.st_birthtime, nanos: u32::try_from(found.st_birthtime_nsec).unwrap_or(0) };
    let is_cloud_only =
        FileType::from_raw_mode(found.st_mode) == FileType::RegularFile && found.st_flags & SF_DATALESS != 0;
    Ok(Metadata { birth: Some(birth), is_cloud_only, ..stat::metadata_of(found)? })
}

/// The file's BSD flags.
pub fn flags(fd: impl AsFd) -> u32 {
    rustix::fs::fstat(fd).map_or(0, |found| found.st_flags)
}

/// Sets the BSD flags in the mask `which`, unless the volume has none.
pub fn set_flags(fd: impl AsFd, which: u32, wanted: u32) -> rustix::io::Result<()> {
    // A compressed file would lose its content with its flag, so a failure to read the flags must not count as none.
    let others = rustix::fs::fstat(&fd)?.st_flags & !which;
    match macos::set_flags(fd.as_fd(), others | wanted & which).map_err(|error| Errno::from_io_error(&error)) {
        Ok(()) | Err(Some(Errno::NOTSUP | Errno::INVAL)) => Ok(()),
        Err(error) => Err(error.unwrap_or(Errno::IO)),
    }
}

pub fn lock(_: impl AsFd, _wanted: u32) -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "immutable and append-only flags are not restored on macOS"))
}

/// The mounted volumes. macOS hides those of the system and of Time Machine from the Finder.
pub fn mounts() -> Vec<::env::files::Mount> {
    use ::env::files::{Mount, MountKind};
    use node_sys::macos::{MNT_DONTBROWSE, MNT_LOCAL, MNT_RDONLY, MNT_REMOVABLE};

    let describe = |(point, flags): (std::path::PathBuf, u32)| {
        let has = |flag: i32| flags & flag.cast_unsigned() != 0;
        let kind = if !has(MNT_LOCAL) {
            MountKind::Network
        } else if has(MNT_REMOVABLE) {
            MountKind::Removable
        } else if has(MNT_RDONLY | MNT_DONTBROWSE) {
            MountKind::Virtual
        } else {
            MountKind::Local
        };
        let file_system = point.display().to_string();
        Mount { point, kind, file_system, root: Default::default(), is_permanent: true }
    };
    node_sys::macos::mounts().into_iter().map(describe).collect()
}
