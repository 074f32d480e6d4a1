//! Open regular files.

use std::{
    io,
    ops::Range,
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
};

use ::env::files::{Attributes, Metadata, Name, SourceFile, TargetFile, Xattr};
use rustix::{
    fs::{FileType, FlockOperation, Mode, OFlags, SeekFrom},
    io::Errno,
    process::{Flock, FlockType},
};

use super::{
    attributes::InodeFd,
    limitations, open_path, stat,
    system::{self, CHATTR_FLAGS},
};

/// Write-back of a large file starts each time that so many bytes were written to it.
const WRITE_BACK_BYTES: u64 = 8 << 20;

/// A hole that the file system refuses is filled with writes of this length.
const ZEROS_BYTES: usize = 1 << 20;

/// Opens a regular file for reading, and refuses anything else without blocking on it.
pub fn open(directory: BorrowedFd<'_>, name: Name<'_>) -> io::Result<OwnedFd> {
    let flags = OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = match open_path::retry_while_leased(|| system::open(directory, name.as_os(), flags)) {
        // The errors for a symlink and for a socket.
        Err(Errno::LOOP | Errno::NXIO) => return Err(not_regular()),
        opened => opened.map_err(system::read_error)?,
    };
    let stat = rustix::fs::fstat(&file)?;
    if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
        return Err(not_regular());
    }
    system::prepare_read(file.as_fd(), &stat)?;
    Ok(file)
}

fn not_regular() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file")
}

/// A file being read.
pub struct HostSourceFile {
    file: OwnedFd,
    offset: u64,
}

impl HostSourceFile {
    /// Reads the file from its start.
    pub fn new(file: OwnedFd) -> Self {
        Self { file, offset: 0 }
    }
}

impl SourceFile for HostSourceFile {
    fn metadata(&self) -> io::Result<Metadata> {
        stat::of(&self.file)
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = retry_on_interrupt(|| rustix::io::pread(&self.file, &mut *buffer, self.offset))?;
        self.offset += read as u64;
        Ok(read)
    }

    #[cfg(target_os = "linux")]
    fn start_fetching(&self, len: u64) -> bool {
        system::start_fetching(self.file.as_fd(), len)
    }

    fn data_after(&self, offset: u64) -> io::Result<Option<Range<u64>>> {
        // A compressed file on macOS keeps its content outside its data fork, and must not be taken for a hole.
        let data_start = if cfg!(target_os = "macos") {
            Err(Errno::NOTSUP)
        } else {
            rustix::fs::seek(&self.file, SeekFrom::Data(offset))
        };
        let start = match data_start {
            Err(Errno::NXIO) => return Ok(None),
            // The file system does not report holes.
            Err(Errno::INVAL | Errno::SPIPE | Errno::NOTSUP) => {
                let len = self.metadata()?.len;
                return Ok(if offset < len { Some(offset..len) } else { None });
            }
            start => start?,
        };
        match rustix::fs::seek(&self.file, SeekFrom::Hole(start)) {
            // The file was truncated between the two calls.
            Err(Errno::NXIO) => Ok(None),
            end => match end? {
                end if start >= offset && end > start => Ok(Some(start..end)),
                // Some network file systems return invalid offsets, which would cause an endless loop.
                _ => Ok(Some(offset..self.metadata()?.len.max(offset + 1))),
            },
        }
    }

    fn is_write_locked(&self, range: Range<u64>) -> bool {
        let wanted = Flock { start: range.start, length: range.end - range.start, ..FlockType::ReadLock.into() };
        rustix::process::fcntl_getlk(&self.file, &wanted).is_ok_and(|conflict| conflict.is_some())
    }

    fn seek(&mut self, offset: u64) {
        self.offset = offset;
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        InodeFd::Open(self.file.as_fd()).xattrs()
    }

    fn flags(&self) -> u32 {
        stat::flags(&self.file)
    }
}

/// A file being written.
pub struct HostTargetFile {
    file: OwnedFd,
    /// The offset after the last written byte, which is the file's current length.
    end: u64,
    /// Bytes that were written since write-back was last started.
    dirty_bytes: u64,
}

impl HostTargetFile {
    /// A file that is empty.
    pub fn new(file: OwnedFd) -> Self {
        Self { file, end: 0, dirty_bytes: 0 }
    }

    /// Opens an existing file for writing, and locks it. Fails if another process holds the lock that `claim` takes.
    pub fn reopen(directory: BorrowedFd<'_>, name: Name<'_>) -> io::Result<Self> {
        let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::NOCTTY | OFlags::CLOEXEC;
        let file = rustix::fs::openat(directory, name.as_os(), flags, Mode::empty())?;
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Self { end: stat::of(&file)?.len, file, dirty_bytes: 0 })
    }

    /// Writes zeros up to `offset` if `error` means that the file system has refused to leave a hole there.
    fn fill_hole(&mut self, offset: u64, error: Errno) -> io::Result<()> {
        let fd = self.file.as_fd();
        let is_refused =
            limitations::is_unsupported(fd, error) || (error == Errno::INVAL && limitations::is_non_posix(fd));
        if offset <= self.end || !is_refused {
            return Err(error.into());
        }
        let zeros = vec![0; ZEROS_BYTES];
        while self.end < offset {
            let len = (offset - self.end).min(ZEROS_BYTES as u64) as usize;
            self.write_at(self.end, &zeros[..len])?;
        }
        Ok(())
    }
}

impl TargetFile for HostTargetFile {
    fn begin(&mut self, flags: u32) {
        // A failure is reported later, when `set_attributes` sets the flags again.
        let _ = stat::set_flags(&self.file, CHATTR_FLAGS, flags);
    }

    fn metadata(&self) -> io::Result<Metadata> {
        stat::of(&self.file)
    }

    fn write_at(&mut self, mut offset: u64, mut bytes: &[u8]) -> io::Result<()> {
        self.dirty_bytes += bytes.len() as u64;
        while !bytes.is_empty() {
            let written = match retry_on_interrupt(|| rustix::io::pwrite(&self.file, bytes, offset)) {
                Ok(written) => written,
                Err(error) => {
                    self.fill_hole(offset, error)?;
                    continue;
                }
            };
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            offset += written as u64;
            bytes = &bytes[written..];
            self.end = self.end.max(offset);
        }
        if self.dirty_bytes >= WRITE_BACK_BYTES {
            #[cfg(target_os = "linux")]
            system::start_write_back(self.file.as_fd(), self.end);
            self.dirty_bytes = 0;
        }
        Ok(())
    }

    fn claim(&mut self) {
        // A file system without locks refuses them to `reopen` too.
        let _ = rustix::fs::flock(&self.file, FlockOperation::NonBlockingLockExclusive);
    }

    fn truncate(&mut self, len: u64) -> io::Result<()> {
        rustix::fs::ftruncate(&self.file, len)?;
        self.end = len;
        Ok(())
    }

    #[cfg(target_os = "linux")]
    fn clone_range(&mut self, source: &dyn SourceFile, range: Range<u64>) -> u64 {
        let source: &dyn std::any::Any = source;
        let Some(source) = source.downcast_ref::<HostSourceFile>() else { return 0 };
        let mut from = range.start;
        let mut to = range.start;
        while to < range.end {
            let len = (range.end - to).min(1 << 30) as usize;
            // The caller's own copy meets and reports any real error.
            let copied = rustix::fs::copy_file_range(&source.file, Some(&mut from), &self.file, Some(&mut to), len);
            let Ok(1..) = copied else { break };
            self.end = self.end.max(to);
        }
        to - range.start
    }

    fn end(&mut self, len: u64) -> io::Result<()> {
        if len != self.end {
            if self.end > 0 {
                // The new length can reach the disk before the data, so a power loss would leave zeros in a file that
                // looks finished.
                system::sync_data(&self.file)?;
            }
            rustix::fs::ftruncate(&self.file, len).or_else(|error| self.fill_hole(len, error))?;
        }
        // NFS and others buffer writes, and report a full server only when a descriptor is closed.
        let attempt = retry_on_interrupt(|| match self.file.try_clone() {
            Ok(copy) => nix::unistd::close(copy).map_err(|error| Errno::from_raw_os_error(error as i32)),
            // No descriptor is left for the duplicate.
            Err(_) => system::sync_data(&self.file),
        });
        Ok(attempt?)
    }

    fn set_attributes(&mut self, attributes: &Attributes) -> io::Result<()> {
        InodeFd::Open(self.file.as_fd()).set_attributes(attributes)
    }
}

pub(super) fn retry_on_interrupt<T>(mut call: impl FnMut() -> rustix::io::Result<T>) -> rustix::io::Result<T> {
    loop {
        match call() {
            Err(Errno::INTR) => {}
            done => return done,
        }
    }
}
