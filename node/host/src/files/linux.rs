//! The file system calls in which Linux differs from macOS. `macos.rs` has the same interface.

use std::{
    ffi::OsStr,
    io,
    mem::MaybeUninit,
    num::NonZero,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::ffi::OsStrExt as _,
    },
};

pub use ::env::files::CHATTR_FLAGS;
use ::env::files::{FileTime, IMMUTABLE_FLAGS, Metadata};
pub use rustix::fs::fdatasync as sync_data;
use rustix::{
    fs::{
        Advice, AtFlags, FileType, IFlags, Mode, OFlags, RawDir, SeekFrom, Stat, Statx, StatxFlags, StatxTimestamp,
        makedev,
    },
    io::{Errno, ReadWriteFlags},
    path::Arg,
    thread::CapabilitySet,
};

pub use super::handle::HostHandle;
use super::{
    snapshot_mounts,
    stat::{BLOCK_BYTES, kind_of, metadata_of},
};

/// The longest stretch of a path in one call, in bytes: Linux takes 4,095.
pub const STRETCH_BYTES_MAX: usize = 4000;
/// Opens a directory that may be searched but not listed.
pub const SEARCH_ONLY: OFlags = OFlags::PATH;
/// Lets the tests run the handles of macOS.
#[cfg(test)]
pub const NO_FOLLOW: OFlags = OFlags::NOFOLLOW;
/// The error for a missing extended attribute.
pub const NO_XATTR: Errno = Errno::NODATA;
/// Snapshots have all extended attributes, under their own names.
pub const XATTR_PREFIX: &[u8] = b"";
pub const SKIPPED_XATTRS: &[&[u8]] = &[];

/// Files at least this long are read ahead further: they are read to the end.
const READ_AHEAD_BYTES_MIN: u64 = 1 << 20;
/// Written pages are released within this distance of the last write, which is more than a disk has in its queue.
const RELEASE_BYTES: u64 = 128 << 20;
/// Bytes of directory entries fetched by one system call.
const LISTING_BUFFER_BYTES: usize = 32 << 10;
/// The `statfs` types of the kernel's virtual file systems: procfs, sysfs, cgroup, cgroup2, debugfs, tracefs,
/// securityfs, configfs, bpf, pstore, efivarfs and rpc_pipefs.
const VIRTUAL_TYPES: [u64; 12] = [
    0x9fa0,
    0x6265_6572,
    0x0027_e0eb,
    0x6367_7270,
    0x6462_6720,
    0x7472_6163,
    0x7363_6673,
    0x6265_6570,
    0xcafe_4a11,
    0x6165_676c,
    0xde5e_81e4,
    0x6759_6969,
];

/// The `statfs` type of all FUSE file systems.
const FUSE_TYPE: u64 = 0x6573_5546;
/// The `statfs` types of the file systems that may invent inode numbers for each mount: FUSE, FAT, exFAT, CIFS, SMB2
/// and the shared folders of VirtualBox.
const UNSTABLE_INODE_TYPES: [u64; 6] = [FUSE_TYPE, 0x4d44, 0x2011_bab0, 0xff53_4d42, 0xfe53_4d42, 0x786f_4256];
/// The `statfs` type of overlayfs, where a copy-up changes a directory's birth time.
const OVERLAY_TYPE: rustix::fs::FsWord = 0x794c_7630;

pub fn may_set_owner() -> bool {
    match rustix::thread::capabilities(None) {
        Ok(sets) => sets.effective.contains(CapabilitySet::CHOWN),
        Err(_) => rustix::process::geteuid().is_root(),
    }
}

/// Opens for reading, without leaving a new access time behind where that is allowed.
pub fn open(parent: BorrowedFd<'_>, path: &OsStr, flags: OFlags) -> rustix::io::Result<OwnedFd> {
    match rustix::fs::openat(parent, path, flags | OFlags::RDONLY | OFlags::NOATIME, Mode::empty()) {
        // Only the owner may ask for that.
        Err(Errno::PERM) => rustix::fs::openat(parent, path, flags | OFlags::RDONLY, Mode::empty()),
        opened => opened,
    }
}

/// Converts the error of a read access.
pub fn read_error(error: Errno) -> io::Error {
    error.into()
}

/// Announces that a file will be read to its end.
pub fn prepare_read(file: BorrowedFd<'_>, stat: &Stat) -> io::Result<()> {
    if u64::try_from(stat.st_size).is_ok_and(|len| len >= READ_AHEAD_BYTES_MIN) {
        // Advice only: a file system that knows none reads as before.
        let _ = rustix::fs::fadvise(file, 0, None, Advice::Sequential);
    }
    Ok(())
}

/// The bytes that the kernel reads ahead at least when a file is read from its start.
const FIRST_READ_AHEAD_BYTES: u64 = 16 << 10;

/// Starts to read the first bytes of a file into the page cache. Returns whether its first page was absent.
pub fn start_fetching(file: BorrowedFd<'_>, len: u64) -> bool {
    // A read that may not wait starts the kernel's read-ahead, which covers a short file.
    let probe = rustix::io::preadv2(file, &mut [io::IoSliceMut::new(&mut [0])], 0, ReadWriteFlags::NOWAIT);
    let is_absent = probe == Err(Errno::AGAIN);
    if probe.is_err() && (len > FIRST_READ_AHEAD_BYTES || !is_absent) {
        // This is only advice. The read that follows reports errors.
        let _ = rustix::fs::fadvise(file, 0, NonZero::new(len), Advice::WillNeed);
    }
    is_absent
}

/// Starts to write the file's cached pages to disk, and releases those that have been written. The disk then works
/// while the file is still arriving, and a large restore does not displace everything else from the page cache.
pub fn start_write_back(file: BorrowedFd<'_>, end: u64) {
    let start = end.saturating_sub(RELEASE_BYTES);
    // This is only advice. The flush at the end of a restore reports write errors.
    let _ = rustix::fs::fadvise(file, start, NonZero::new(end - start), Advice::DontNeed);
}

/// Passes each name in a directory, with its listed type, to `add`. This moves the descriptor's position.
pub fn list(directory: BorrowedFd<'_>, mut add: impl FnMut(&OsStr, FileType) -> io::Result<()>) -> io::Result<()> {
    rustix::fs::seek(directory, SeekFrom::Start(0))?;
    let mut buffer = [MaybeUninit::uninit(); LISTING_BUFFER_BYTES];
    let mut entries = RawDir::new(directory, &mut buffer);
    while let Some(entry) = entries.next() {
        let entry = entry?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        if !snapshot_mounts::holds_fs_snapshots(directory, name) {
            add(name, entry.file_type())?;
        }
    }
    Ok(())
}

fn file_system_type(directory: BorrowedFd<'_>) -> io::Result<u64> {
    Ok(rustix::fs::fstatfs(directory)?.f_type as u64 & u64::from(u32::MAX))
}

/// A number that all subvolumes of a Btrfs file system share, although each has its own device number.
pub fn shared_pool(directory: BorrowedFd<'_>) -> Option<u64> {
    const BTRFS_TYPE: u64 = 0x9123_683e;
    if file_system_type(directory).ok()? != BTRFS_TYPE {
        return None;
    }
    // The upper half of the id depends on the subvolume. No device number has all those bits set.
    Some(rustix::fs::fstatvfs(directory).ok()?.f_fsid | u64::MAX << 32)
}

pub fn has_stable_inodes(directory: BorrowedFd<'_>) -> io::Result<bool> {
    Ok(!UNSTABLE_INODE_TYPES.contains(&file_system_type(directory)?))
}

pub fn is_virtual(directory: BorrowedFd<'_>) -> io::Result<bool> {
    let kind = file_system_type(directory)?;
    Ok(VIRTUAL_TYPES.contains(&kind)
        || kind == FUSE_TYPE && snapshot_mounts::is_on_snapshot_mount(directory, "".as_ref()))
}

pub fn has_stable_birth_time(directory: BorrowedFd<'_>) -> bool {
    rustix::fs::fstatfs(directory).is_ok_and(|file_system| file_system.f_type != OVERLAY_TYPE)
}

/// Whether the file system gives this process's new files in a directory to `uid`. It tests that with an unnamed file,
/// and assumes it of a file system that cannot create one.
pub fn assigns_owner(directory: BorrowedFd<'_>, uid: u32) -> bool {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    match rustix::fs::openat(directory, ".", flags, Mode::RUSR | Mode::WUSR) {
        Ok(file) => rustix::fs::fstat(file).is_ok_and(|created| created.st_uid == uid),
        // The file systems that assign owners are among those without `O_TMPFILE`.
        Err(error) => matches!(error, Errno::OPNOTSUPP | Errno::ISDIR | Errno::INVAL),
    }
}

pub fn create_node(parent: BorrowedFd<'_>, name: &OsStr, kind: FileType, rdev: u64) -> io::Result<()> {
    Ok(rustix::fs::mknodat(parent, name, kind, Mode::RUSR | Mode::WUSR, rdev)?)
}

pub fn sync_volume(directory: BorrowedFd<'_>) -> io::Result<()> {
    Ok(rustix::fs::syncfs(directory)?)
}

/// The metadata of an open file.
pub fn of(fd: impl AsFd) -> io::Result<Metadata> {
    stat_entry(fd, c"", AtFlags::EMPTY_PATH)
}

/// The metadata of a directory entry, without following a symlink.
pub fn at(directory: impl AsFd, name: &OsStr) -> io::Result<Metadata> {
    stat_entry(directory, name, AtFlags::SYMLINK_NOFOLLOW)
}

/// As [`at`], without asking the server of a network or FUSE file system, and without triggering an automount.
pub fn cached_at(directory: impl AsFd, name: &OsStr) -> io::Result<Metadata> {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
    stat_entry(&directory, name, flags)
        .or_else(|error| stat_private_fuse_mount(directory.as_fd(), name, flags).ok_or(error))
}

/// Describes another user's FUSE mount, of which even root learns only the device, and only by asking for nothing else.
/// It gets the owner of its parent directory.
fn stat_private_fuse_mount(directory: BorrowedFd<'_>, name: &OsStr, flags: AtFlags) -> Option<Metadata> {
    let statx = rustix::fs::statx(directory, name, flags, StatxFlags::empty())
        .ok()
        .filter(|statx| statx.stx_mask & StatxFlags::TYPE.bits() == 0)?;
    let device = makedev(statx.stx_dev_major, statx.stx_dev_minor);
    Some(Metadata { device, inode: 0, mode: 0o700, ..of(directory).ok()? })
}

fn stat_entry(parent: impl AsFd, name: impl Arg + Copy, flags: AtFlags) -> io::Result<Metadata> {
    match rustix::fs::statx(&parent, name, flags, StatxFlags::BASIC_STATS | StatxFlags::BTIME) {
        // Old kernels lack `statx`, and old containers forbid it.
        Err(Errno::NOSYS | Errno::PERM) => {
            metadata_of(&rustix::fs::statat(parent, name, flags - AtFlags::STATX_DONT_SYNC)?)
        }
        statx => metadata_of_statx(&statx?),
    }
}

/// The file's `chattr` flags.
pub fn flags(fd: impl AsFd) -> u32 {
    // Many file systems have none.
    rustix::fs::ioctl_getflags(fd).map_or(0, |flags| flags.bits())
}

/// Sets the `chattr` flags in the mask `mask`, skipping unsupported ones.
pub fn set_flags(fd: impl AsFd, mask: u32, wanted: u32) -> rustix::io::Result<()> {
    let Ok(current_flags) = rustix::fs::ioctl_getflags(&fd) else { return Ok(()) };
    let unmasked_flags = current_flags.bits() & !mask;
    match rustix::fs::ioctl_setflags(&fd, IFlags::from_bits_retain(unmasked_flags | wanted & mask)) {
        Err(Errno::OPNOTSUPP | Errno::INVAL | Errno::NOTTY) => {}
        done => return done,
    }
    // The file system may support only some, so try each.
    let mut accepted_flags = unmasked_flags;
    for flag in (0..u32::BITS).map(|bit| 1 << bit).filter(|flag| wanted & mask & flag != 0) {
        if rustix::fs::ioctl_setflags(&fd, IFlags::from_bits_retain(accepted_flags | flag)).is_ok() {
            accepted_flags |= flag;
        }
    }
    rustix::fs::ioctl_setflags(fd, IFlags::from_bits_retain(accepted_flags)).or(Ok(()))
}

/// Sets the immutable and append-only flags, and fails if they do not take effect.
pub fn lock(fd: impl AsFd, wanted: u32) -> io::Result<()> {
    set_flags(&fd, IMMUTABLE_FLAGS, wanted)?;
    if flags(fd) & IMMUTABLE_FLAGS == wanted & IMMUTABLE_FLAGS {
        Ok(())
    } else {
        Err(io::Error::new(io::ErrorKind::Unsupported, "the file system does not support this"))
    }
}

/// Converts the result of `statx`, which unlike `stat` may include the birth time.
fn metadata_of_statx(statx: &Statx) -> io::Result<Metadata> {
    let time = |time: StatxTimestamp| FileTime { secs: time.tv_sec, nanos: time.tv_nsec };
    let has_birth_time = statx.stx_mask & StatxFlags::BTIME.bits() != 0;
    Ok(Metadata {
        kind: kind_of(statx.stx_mode.into())?,
        len: statx.stx_size,
        allocated: statx.stx_blocks.saturating_mul(BLOCK_BYTES),
        mode: u32::from(statx.stx_mode) & 0o7777,
        uid: statx.stx_uid,
        gid: statx.stx_gid,
        mtime: time(statx.stx_mtime),
        ctime: time(statx.stx_ctime),
        birth: has_birth_time.then(|| time(statx.stx_btime)),
        inode: statx.stx_ino,
        device: makedev(statx.stx_dev_major, statx.stx_dev_minor),
        links: statx.stx_nlink.into(),
        rdev: makedev(statx.stx_rdev_major, statx.stx_rdev_minor),
        usn: 0,
        is_cloud_only: false,
        // `statx` has the same bits for them as `chattr`.
        locks: statx.stx_attributes.bits() as u32 & IMMUTABLE_FLAGS,
    })
}
