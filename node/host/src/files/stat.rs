//! Conversions between the kernel's `stat` data and the metadata types of `env`.

use std::{ffi::OsStr, io, os::fd::AsFd};

use ::env::files::{Attributes, FileTime, Kind, LOCKS, Metadata};
use rustix::{
    fs::{
        AtFlags, FileType, IFlags, Stat, Statx, StatxFlags, StatxTimestamp, Timespec, Timestamps, UTIME_OMIT, makedev,
    },
    io::Errno,
    path::Arg,
};

/// The unit of `st_blocks`, whatever the file system's own blocks are.
const BLOCK_BYTES: u64 = 512;

pub fn kind_of(raw_mode: u32) -> io::Result<Kind> {
    Ok(match FileType::from_raw_mode(raw_mode) {
        FileType::RegularFile => Kind::File,
        FileType::Directory => Kind::Directory,
        FileType::Symlink => Kind::Symlink,
        FileType::Fifo => Kind::Fifo,
        FileType::Socket => Kind::Socket,
        FileType::CharacterDevice => Kind::CharDevice,
        FileType::BlockDevice => Kind::BlockDevice,
        FileType::Unknown => {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                format!("its file type is unknown (mode {raw_mode:o})"),
            ));
        }
    })
}

pub fn times_of(attributes: &Attributes) -> Timestamps {
    let FileTime { secs, nanos } = attributes.mtime;
    Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        last_modification: Timespec { tv_sec: secs, tv_nsec: i64::from(nanos) },
    }
}

/// The metadata of an open file.
pub fn of(fd: impl AsFd) -> io::Result<Metadata> {
    look(fd, c"", AtFlags::EMPTY_PATH)
}

/// The metadata of a directory entry, without following a symlink.
pub fn at(directory: impl AsFd, name: &OsStr) -> io::Result<Metadata> {
    look(directory, name, AtFlags::SYMLINK_NOFOLLOW)
}

/// As [`at`], without asking the server of a network or FUSE file system, and without triggering an automount.
pub fn cached_at(directory: impl AsFd, name: &OsStr) -> io::Result<Metadata> {
    look(directory, name, AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC)
}

fn look(at: impl AsFd, name: impl Arg + Copy, flags: AtFlags) -> io::Result<Metadata> {
    match rustix::fs::statx(&at, name, flags, StatxFlags::BASIC_STATS | StatxFlags::BTIME) {
        // Old kernels lack `statx`, and old containers forbid it.
        Err(Errno::NOSYS | Errno::PERM) => {
            metadata_of(&rustix::fs::statat(at, name, flags - AtFlags::STATX_DONT_SYNC)?)
        }
        found => metadata_of_more(&found?),
    }
}

/// The file's `chattr` flags.
pub fn flags(fd: impl AsFd) -> u32 {
    // Many file systems have none.
    rustix::fs::ioctl_getflags(fd).map_or(0, |flags| flags.bits())
}

/// Sets the `chattr` flags in the mask `which`, skipping unsupported ones.
pub fn set_flags(fd: impl AsFd, which: u32, wanted: u32) -> rustix::io::Result<()> {
    let Ok(found) = rustix::fs::ioctl_getflags(&fd) else { return Ok(()) };
    let others = found.bits() & !which;
    match rustix::fs::ioctl_setflags(&fd, IFlags::from_bits_retain(others | wanted & which)) {
        Err(Errno::OPNOTSUPP | Errno::INVAL) => {}
        done => return done,
    }
    // The file system may support only some, so try each.
    let each = (0..u32::BITS).map(|bit| 1 << bit).filter(|flag| wanted & which & flag != 0);
    let set = each.fold(others, |set, flag| {
        let more = IFlags::from_bits_retain(set | flag);
        if rustix::fs::ioctl_setflags(&fd, more).is_ok() { set | flag } else { set }
    });
    rustix::fs::ioctl_setflags(fd, IFlags::from_bits_retain(set)).or(Ok(()))
}

/// Sets the immutable and append-only flags, and fails if they do not take effect.
pub fn lock(fd: impl AsFd, wanted: u32) -> io::Result<()> {
    set_flags(&fd, LOCKS, wanted)?;
    match flags(fd) & LOCKS == wanted & LOCKS {
        true => Ok(()),
        false => Err(io::Error::new(io::ErrorKind::Unsupported, "the file system does not support this")),
    }
}

fn metadata_of_more(found: &Statx) -> io::Result<Metadata> {
    let time = |time: StatxTimestamp| FileTime { secs: time.tv_sec, nanos: time.tv_nsec };
    let is_born = found.stx_mask & StatxFlags::BTIME.bits() != 0;
    Ok(Metadata {
        kind: kind_of(found.stx_mode.into())?,
        len: found.stx_size,
        allocated: found.stx_blocks.saturating_mul(BLOCK_BYTES),
        mode: u32::from(found.stx_mode) & 0o7777,
        uid: found.stx_uid,
        gid: found.stx_gid,
        mtime: time(found.stx_mtime),
        ctime: time(found.stx_ctime),
        birth: is_born.then(|| time(found.stx_btime)),
        inode: found.stx_ino,
        device: makedev(found.stx_dev_major, found.stx_dev_minor),
        links: found.stx_nlink.into(),
        rdev: makedev(found.stx_rdev_major, found.stx_rdev_minor),
    })
}

#[expect(clippy::useless_conversion, reason = "the widths of these fields differ between architectures")]
fn metadata_of(stat: &Stat) -> io::Result<Metadata> {
    let time = |secs: i64, nanos: u64| FileTime { secs, nanos: u32::try_from(nanos).unwrap_or(0) };
    Ok(Metadata {
        kind: kind_of(stat.st_mode)?,
        len: u64::try_from(stat.st_size).unwrap_or(0),
        allocated: u64::try_from(stat.st_blocks).unwrap_or(0).saturating_mul(BLOCK_BYTES),
        mode: stat.st_mode & 0o7777,
        uid: stat.st_uid,
        gid: stat.st_gid,
        mtime: time(stat.st_mtime.into(), stat.st_mtime_nsec.into()),
        ctime: time(stat.st_ctime.into(), stat.st_ctime_nsec.into()),
        birth: None,
        inode: stat.st_ino.into(),
        device: stat.st_dev.into(),
        links: stat.st_nlink.into(),
        rdev: stat.st_rdev.into(),
    })
}
