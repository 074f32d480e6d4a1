//! Block devices: one that is read as if it were a regular file, and one that an image is written to.

use std::{
    io,
    ops::Range,
    os::fd::{BorrowedFd, OwnedFd},
    path::Path,
};

use ::env::files::{Kind, Metadata, Name, SourceFile, TargetDevice, TargetFile as _, Xattr};
use rustix::fs::{Mode, OFlags, SeekFrom};

use super::{
    regular::{HostSource, HostTarget},
    stat,
};

fn refusal() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "it is not a block device")
}

/// An open block device.
pub struct BlockDevice {
    source: HostSource,
    /// The attributes at the time it was opened. Those of a device node do not follow its content.
    metadata: Metadata,
}

impl BlockDevice {
    /// Opens the device at a path, following links.
    pub fn open(path: &Path) -> io::Result<Self> {
        // Opening another kind of device can have effects, such as rewinding a tape.
        if stat::kind_of(rustix::fs::stat(path)?.st_mode)? != Kind::BlockDevice {
            return Err(refusal());
        }
        let file = rustix::fs::open(path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
        let node = stat::of(&file)?;
        if node.kind != Kind::BlockDevice {
            return Err(refusal());
        }
        let len = rustix::fs::seek(&file, SeekFrom::End(0))?;
        if len == 0 {
            return Err(io::Error::other("the device is empty or has no medium"));
        }
        let metadata = Metadata { kind: Kind::File, len, allocated: len, links: 1, rdev: 0, ..node };
        Ok(Self { source: HostSource::new(file), metadata })
    }
}

impl SourceFile for BlockDevice {
    fn metadata(&self) -> io::Result<Metadata> {
        Ok(self.metadata.clone())
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.source.read(buffer)
    }

    fn data_after(&self, offset: u64) -> io::Result<Option<Range<u64>>> {
        Ok((offset < self.metadata.len).then_some(offset..self.metadata.len))
    }

    fn seek(&mut self, offset: u64) {
        self.source.seek(offset);
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        Ok(Vec::new())
    }
}

/// A block device that is open for writing.
pub struct HostDevice {
    device: OwnedFd,
    writer: HostTarget,
    size: u64,
}

impl HostDevice {
    /// Opens a device exclusively. Linux refuses that while the device or one of its partitions is mounted, in any
    /// namespace, or is used for swap, RAID, LVM or encryption.
    pub fn open(directory: BorrowedFd<'_>, name: Name<'_>) -> io::Result<Self> {
        let found = stat::at(directory, name.as_os())?;
        if found.kind != Kind::BlockDevice {
            return Err(refusal());
        }

        let flags = OFlags::WRONLY | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::NOCTTY | OFlags::CLOEXEC;
        let device = rustix::fs::openat(directory, name.as_os(), flags, Mode::empty())?;
        let opened = stat::of(&device)?;
        if (opened.kind, opened.rdev) != (found.kind, found.rdev) {
            return Err(refusal());
        }

        let size = rustix::fs::seek(&device, SeekFrom::End(0))?;
        Ok(Self { writer: HostTarget::new(device.try_clone()?), device, size })
    }
}

impl TargetDevice for HostDevice {
    fn size(&self) -> u64 {
        self.size
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.writer.write_at(offset, bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(rustix::fs::fsync(&self.device)?)
    }
}
