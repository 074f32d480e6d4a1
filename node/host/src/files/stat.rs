//! Conversions between the kernel's `stat` data and the metadata types of `env`.

use std::io;

use ::env::files::{Attributes, FileTime, Kind, Metadata};
use rustix::fs::{FileType, Mode, RawMode, Stat, Timespec, Timestamps};

pub use super::system::{at, cached_at, flags, lock, of, set_flags};

/// The unit of `st_blocks`, whatever the file system's own blocks are.
pub const BLOCK_BYTES: u64 = 512;

pub fn kind_of(raw_mode: RawMode) -> io::Result<Kind> {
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

pub fn mode_of(permissions: u32) -> Mode {
    Mode::from_raw_mode(permissions as RawMode)
}

/// The times to set on an entry that is as `current`. Its access time is passed back instead of being omitted, because
/// many FUSE file systems ignore a call that sets only one time.
#[allow(clippy::useless_conversion, reason = "these types differ between systems")]
pub fn times_of(attributes: &Attributes, current: &Stat) -> Timestamps {
    let FileTime { secs, nanos } = attributes.mtime;
    let access_nanos = u32::try_from(current.st_atime_nsec).unwrap_or(0);
    Timestamps {
        last_access: Timespec { tv_sec: current.st_atime.into(), tv_nsec: i64::from(access_nanos) },
        last_modification: Timespec { tv_sec: secs, tv_nsec: i64::from(nanos) },
    }
}

#[allow(clippy::useless_conversion, clippy::unnecessary_cast, reason = "these types differ between systems")]
pub fn metadata_of(stat: &Stat) -> io::Result<Metadata> {
    let time = |secs: i64, nanos: u64| FileTime { secs, nanos: u32::try_from(nanos).unwrap_or(0) };
    Ok(Metadata {
        kind: kind_of(stat.st_mode)?,
        len: u64::try_from(stat.st_size).unwrap_or(0),
        allocated: u64::try_from(stat.st_blocks).unwrap_or(0).saturating_mul(BLOCK_BYTES),
        mode: u32::from(stat.st_mode) & 0o7777,
        uid: stat.st_uid,
        gid: stat.st_gid,
        mtime: time(stat.st_mtime.into(), stat.st_mtime_nsec as u64),
        ctime: time(stat.st_ctime.into(), stat.st_ctime_nsec as u64),
        birth: None,
        inode: stat.st_ino.into(),
        device: stat.st_dev as u64,
        links: stat.st_nlink.into(),
        rdev: stat.st_rdev as u64,
        usn: 0,
        is_cloud_only: false,
        locks: 0,
    })
}
