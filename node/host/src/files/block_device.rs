//! Block devices: one that is read as if it were a regular file, and one that an image is written to.
//!
//! Invariant: reads bypass the page cache. A mounted file system or a virtual machine writes past the device's cached
//! pages, which would then give an image the blocks of an earlier backup.

use std::{
    io,
    ops::Range,
    os::{
        fd::{BorrowedFd, OwnedFd},
        unix::fs::{FileTypeExt as _, MetadataExt as _},
    },
    path::Path,
};

use ::env::files::{Kind, Metadata, Name, SourceFile, TargetDevice, TargetFile as _, Xattr};
use rustix::{
    fs::{FlockOperation, Mode, OFlags, SeekFrom},
    io::Errno,
};

use super::{
    regular::{HostTargetFile, retry_on_interrupt},
    stat,
};

/// The alignment of direct reads, in memory and on the device. No device has larger sectors.
const ALIGNMENT: usize = 64 << 10;
/// The length of one read. The kernel does not read ahead of direct reads, so they must be long.
const READ_BYTES: usize = 4 << 20;

fn not_block_device() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "it is not a block device")
}

/// The sectors that the kernel has counted for a device.
struct Traffic {
    read: u64,
    /// Those written or discarded.
    changed: u64,
}

impl Traffic {
    /// The counts after the device's cached writes have reached it.
    fn of(device: &OwnedFd) -> Option<Self> {
        let _ = rustix::fs::fsync(device);
        let number = rustix::fs::fstat(device).ok()?.st_rdev;
        let path = format!("/sys/dev/block/{}:{}/stat", rustix::fs::major(number), rustix::fs::minor(number));
        let line = String::from_utf8(crate::fs_snapshot::linux::read_kernel_file(path).ok()?).ok()?;
        let field = |index: usize| line.split_whitespace().nth(index)?.parse::<u64>().ok();
        Some(Self { read: field(2)?, changed: field(6)?.wrapping_add(field(13).unwrap_or(0)) })
    }
}

/// The sectors that this machine has written to a device or discarded, if the kernel counts them.
pub fn changed_sectors(path: &Path) -> Option<u64> {
    let device = rustix::fs::open(path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()).ok()?;
    Some(Traffic::of(&device)?.changed)
}

/// Whether a visible process has a device open for writing. Locks miss the guests of libvirt, which gives each its own
/// nodes in `/dev`.
fn has_writer(number: u64) -> bool {
    let is_writing = |descriptor: &Path| {
        // The link comes first, because the status of a file on a dead server would hang.
        descriptor.read_link().is_ok_and(|target| target.starts_with("/dev"))
            && descriptor.symlink_metadata().is_ok_and(|link| !link.permissions().readonly())
            && descriptor.metadata().is_ok_and(|file| file.file_type().is_block_device() && file.rdev() == number)
    };
    let entries = |directory: &Path| directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    entries(Path::new("/proc")).flat_map(|process| entries(&process.join("fd"))).any(|link| is_writing(&link))
}

/// An open block device.
pub struct SourceBlockDevice {
    file: OwnedFd,
    /// The position of the next read.
    offset: u64,
    /// Has an aligned part of `READ_BYTES`.
    buffer: Vec<u8>,
    /// The bytes of `buffer` that the device has at `offset`.
    unread: Range<usize>,
    /// The attributes at the time it was opened. Those of a device node do not follow its content.
    metadata: Metadata,
    traffic_at_start: Option<Traffic>,
}

impl SourceBlockDevice {
    /// Opens the device at a path, following links.
    pub fn open(path: &Path) -> io::Result<Self> {
        // Opening another kind of device can have effects, such as rewinding a tape.
        if stat::kind_of(rustix::fs::stat(path)?.st_mode)? != Kind::BlockDevice {
            return Err(not_block_device());
        }
        let flags = OFlags::RDONLY | OFlags::DIRECT | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = rustix::fs::open(path, flags, Mode::empty())?;
        let node = stat::of(&file)?;
        if node.kind != Kind::BlockDevice {
            return Err(not_block_device());
        }
        let len = rustix::fs::seek(&file, SeekFrom::End(0))?;
        if len == 0 {
            return Err(io::Error::other("the device is empty or has no medium"));
        }
        let metadata = Metadata { kind: Kind::File, len, allocated: len, links: 1, rdev: 0, ..node };
        // The flag only kept the opening from waiting for a medium.
        rustix::fs::fcntl_setfl(&file, OFlags::DIRECT)?;
        let traffic_at_start = Traffic::of(&file);
        Ok(Self { file, offset: 0, buffer: vec![0; READ_BYTES + ALIGNMENT], unread: 0..0, metadata, traffic_at_start })
    }

    /// Whether it may have been written to since it was opened. A device that has not even counted our own reads keeps
    /// no statistics, so a process that may write to it is assumed to have done so.
    fn may_have_changed(&self) -> bool {
        match (&self.traffic_at_start, Traffic::of(&self.file)) {
            (Some(start), Some(now)) if now.read != start.read => now.changed != start.changed,
            _ => rustix::fs::fstat(&self.file).is_ok_and(|node| has_writer(node.st_rdev)),
        }
    }

    /// Reads the sectors at `offset` into the buffer. At the end of the device, nothing is unread afterwards.
    fn fill_buffer(&mut self) -> io::Result<()> {
        // A direct read must be aligned both in the buffer (`start`) and on the device (`offset - skipped`).
        let start = self.buffer.as_ptr().addr().wrapping_neg() % ALIGNMENT;
        let skipped = self.offset % ALIGNMENT as u64;
        let aligned = &mut self.buffer[start..start + READ_BYTES];
        let len = retry_on_interrupt(|| rustix::io::pread(&self.file, &mut *aligned, self.offset - skipped))?;
        self.unread = start + len.min(skipped as usize)..start + len;
        Ok(())
    }
}

impl SourceFile for SourceBlockDevice {
    /// Its change time shows a write during the reading, as that of a regular file does.
    fn metadata(&self) -> io::Result<Metadata> {
        let mut metadata = self.metadata.clone();
        metadata.ctime.secs += i64::from(self.offset > 0 && self.may_have_changed());
        Ok(metadata)
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() {
            self.fill_buffer()?;
        }
        let len = self.unread.len().min(buffer.len());
        buffer[..len].copy_from_slice(&self.buffer[self.unread.start..][..len]);
        self.unread.start += len;
        self.offset += len as u64;
        Ok(len)
    }

    fn data_after(&self, offset: u64) -> io::Result<Option<Range<u64>>> {
        Ok((offset < self.metadata.len).then_some(offset..self.metadata.len))
    }

    fn seek(&mut self, offset: u64) {
        if offset != self.offset {
            self.offset = offset;
            self.unread = 0..0;
        }
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        Ok(Vec::new())
    }
}

/// A block device that is open for writing.
pub struct TargetBlockDevice {
    device: OwnedFd,
    writer: HostTargetFile,
    size: u64,
}

impl TargetBlockDevice {
    /// Opens a device exclusively. Linux refuses that while the device or one of its partitions is mounted, in any
    /// namespace, or is used for swap, RAID, LVM or encryption. QEMU takes no such claim, but respects a lock.
    pub fn open(directory: BorrowedFd<'_>, name: Name<'_>) -> io::Result<Self> {
        let before_open = stat::at(directory, name.as_os())?;
        if before_open.kind != Kind::BlockDevice {
            return Err(not_block_device());
        }

        if has_writer(before_open.rdev) {
            return Err(io::ErrorKind::ResourceBusy.into());
        }

        let flags = OFlags::WRONLY | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::NOCTTY | OFlags::CLOEXEC;
        let device = rustix::fs::openat(directory, name.as_os(), flags, Mode::empty())?;
        let after_open = stat::of(&device)?;
        if (after_open.kind, after_open.rdev) != (before_open.kind, before_open.rdev) {
            return Err(not_block_device());
        }

        if rustix::fs::fcntl_lock(&device, FlockOperation::NonBlockingLockExclusive) == Err(Errno::AGAIN) {
            return Err(io::ErrorKind::ResourceBusy.into());
        }

        let size = rustix::fs::seek(&device, SeekFrom::End(0))?;
        Ok(Self { writer: HostTargetFile::new(device.try_clone()?), device, size })
    }
}

impl TargetDevice for TargetBlockDevice {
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
