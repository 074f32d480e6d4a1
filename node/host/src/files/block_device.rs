//! A block device that is read as if it were a regular file.

use std::{io, ops::Range, path::Path};

use ::env::files::{Kind, Metadata, SourceFile, Xattr};
use rustix::fs::{Mode, OFlags, SeekFrom};

use super::{regular::HostSource, stat};

/// An open block device.
pub struct BlockDevice {
    source: HostSource,
    /// The attributes at the time it was opened. Those of a device node do not follow its content.
    metadata: Metadata,
}

impl BlockDevice {
    /// Opens the device at a path, following links.
    pub fn open(path: &Path) -> io::Result<Self> {
        let refusal = || io::Error::new(io::ErrorKind::InvalidInput, "it is not a block device");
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
