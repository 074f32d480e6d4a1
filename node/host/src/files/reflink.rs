//! Reflink copies of files that are being written.
//!
//! The kernel blocks writers while it clones a file, so the copy shows one moment. The copy has no name and cannot be
//! given one, so it disappears when it is closed, also after a crash.

use std::{
    io,
    ops::Range,
    os::fd::{BorrowedFd, OwnedFd},
};

use ::env::files::{Metadata, Name, SourceFile, Xattr};
use rustix::fs::{IFlags, Mode, OFlags};

use super::{
    regular::{self, HostSourceFile},
    stat,
};

const SQLITE_HEADER: &[u8; 16] = b"SQLite format 3\0";
/// The ends of the names of SQLite's journals, and of the tables of InnoDB, MyISAM and MongoDB.
const DATABASE_SUFFIXES: [&str; 6] = ["-wal", "-journal", ".ibd", ".MYD", ".MYI", ".wt"];

/// Whether a file is recognisably one of several that form a database. A clone would not match the others, and would
/// only keep the backup from reporting that.
fn is_database_part(directory: BorrowedFd<'_>, name: Name<'_>, file: &OwnedFd) -> bool {
    let name = name.as_os().to_string_lossy();
    let has_database_suffix = DATABASE_SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
    let exists = |marker: &&str| stat::at(directory, marker.as_ref()).is_ok();
    let is_in_database_directory = || ["PG_VERSION", "../PG_VERSION", "ibdata1"].iter().any(exists);
    let is_sqlite = || {
        let mut header = [0_u8; 16];
        rustix::io::pread(file, &mut header[..], 0).is_ok() && header == *SQLITE_HEADER
    };
    has_database_suffix || is_in_database_directory() || is_sqlite()
}

/// The content of a copy, with the attributes of its original.
pub struct ReflinkCopy {
    copy: HostSourceFile,
    original: HostSourceFile,
    metadata: Metadata,
}

impl ReflinkCopy {
    /// Clones a file of `directory`. Fails if the file system has no reflinks, or the directory is not writable.
    pub fn new(directory: BorrowedFd<'_>, name: Name<'_>) -> io::Result<Self> {
        let original = regular::open(directory, name)?;
        if is_database_part(directory, name, &original) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let flags = OFlags::TMPFILE | OFlags::EXCL | OFlags::RDWR | OFlags::CLOEXEC;
        let copy = rustix::fs::openat(directory, ".", flags, Mode::RUSR | Mode::WUSR)?;
        // Btrfs clones only between files that agree in this flag, which databases and disk images often have.
        let _ = stat::set_flags(&copy, IFlags::NOCOW.bits(), stat::flags(&original));
        let before = stat::of(&original)?;
        rustix::fs::ioctl_ficlone(&copy, &original)?;
        let Metadata { len, allocated, .. } = stat::of(&copy)?;
        let metadata = Metadata { len, allocated, ..before };
        Ok(Self { copy: HostSourceFile::new(copy), original: HostSourceFile::new(original), metadata })
    }
}

impl SourceFile for ReflinkCopy {
    fn metadata(&self) -> io::Result<Metadata> {
        Ok(self.metadata.clone())
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.copy.read(buffer)
    }

    fn data_after(&self, offset: u64) -> io::Result<Option<Range<u64>>> {
        self.copy.data_after(offset)
    }

    fn seek(&mut self, offset: u64) {
        self.copy.seek(offset);
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        self.original.xattrs()
    }

    fn flags(&self) -> u32 {
        self.original.flags()
    }
}
