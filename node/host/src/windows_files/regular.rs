//! Open regular files.

use std::{io, ops::Range, os::windows::fs::FileExt as _};

use ::env::files::{Attributes, Handle as _, Kind, Metadata, Name, SourceFile, TargetFile, Xattr, cloud_only_error};
use node_sys::windows::{
    file::{self, FILE_GENERIC_READ, FILE_GENERIC_WRITE, Mode},
    file_info::{self, Basic},
};

use super::handle::{self, HostHandle};

/// NTFS allocates sparse files in units of this size, so a shorter hole saves nothing.
const HOLE_BYTES_MIN: u64 = 64 << 10;

/// A file being read.
pub struct HostSourceFile {
    handle: HostHandle,
    basic: Basic,
    offset: u64,
}

impl HostSourceFile {
    /// Opens a regular file whose content is on this machine.
    pub fn open(directory: &HostHandle, name: Name<'_>) -> io::Result<Self> {
        // Some cloud providers download a file as soon as it is opened for reading.
        let mut handle = directory.inspect(name)?;
        let basic = handle.basic()?;
        if handle::kind(&basic) != Kind::File {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file"));
        }
        if handle::is_cloud_only(&basic) {
            return Err(cloud_only_error());
        }
        if basic.has(file_info::REPARSE_POINT) {
            // Without its filter, a deduplicated file reads as zeros. It may have become a link in the meantime.
            let filtered = directory.open(name, FILE_GENERIC_READ, Mode::Follow)?;
            let identity = |it: &HostHandle| file_info::id(&it.file).map(|id| (file_info::volume_serial(&it.file), id));
            if identity(&filtered)? != identity(&handle)? {
                return Err(io::Error::other("it was replaced while it was being opened"));
            }
            handle = filtered;
        } else {
            handle.file = file::reopen(&handle.file, FILE_GENERIC_READ)?;
        }
        Ok(Self { handle, basic, offset: 0 })
    }
}

impl SourceFile for HostSourceFile {
    fn metadata(&self) -> io::Result<Metadata> {
        self.handle.metadata()
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.handle.file.seek_read(buffer, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }

    fn data_after(&self, offset: u64) -> io::Result<Option<Range<u64>>> {
        let len = file_info::size(&self.handle.file)?.len;
        if offset >= len {
            return Ok(None);
        }
        if !handle::has_holes(&self.basic) {
            return Ok(Some(offset..len));
        }
        let allocated = file_info::first_allocated(&self.handle.file, offset..len);
        Ok(match allocated.map(|data| data.map(|data| data.start.max(offset)..data.end.min(len))) {
            Ok(data) if !data.as_ref().is_some_and(Range::is_empty) => data,
            // Reading everything is always correct.
            _ => Some(offset..len),
        })
    }

    fn seek(&mut self, offset: u64) {
        self.offset = offset;
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        Ok(Vec::new())
    }

    fn flags(&self) -> u32 {
        self.basic.attributes
    }

    fn has_streams(&self) -> bool {
        file_info::has_streams_besides(&self.handle.file, &["::$DATA", ":Zone.Identifier:$DATA"])
    }
}

/// A file being written.
pub struct HostTargetFile {
    handle: HostHandle,
    len: u64,
    is_sparse: bool,
}

impl HostTargetFile {
    /// Creates an unfinished file, which inherits the access rights of its directory.
    pub fn create(directory: &HostHandle, name: Name<'_>) -> io::Result<Self> {
        let is_private = directory.has_private_entries.load(std::sync::atomic::Ordering::Relaxed);
        let descriptor = if is_private { directory.private_descriptor()? } else { None };
        let handle =
            directory.open(name, FILE_GENERIC_WRITE, Mode::CreateFile(descriptor.as_ref()))?.marked_unfinished();
        Ok(Self { handle, len: 0, is_sparse: false })
    }

    /// Opens an unfinished file.
    pub fn reopen(directory: &HostHandle, name: Name<'_>) -> io::Result<Self> {
        let handle = directory.open(name, FILE_GENERIC_WRITE, Mode::Open)?;
        // Any writer can forge the marker, and a file that was moved here keeps its own access rights.
        if crate::os::acl_of(&handle.file).sole_writer().is_none() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(Self { len: handle.metadata()?.len, handle, is_sparse: false })
    }

    fn allow_hole_before(&mut self, offset: u64) {
        if !self.is_sparse && offset.saturating_sub(self.len) >= HOLE_BYTES_MIN {
            // A file system without sparse files writes zeros instead.
            let _ = file::set_sparse(&self.handle.file);
            self.is_sparse = true;
        }
    }
}

impl TargetFile for HostTargetFile {
    fn metadata(&self) -> io::Result<Metadata> {
        self.handle.metadata()
    }

    fn write_at(&mut self, mut offset: u64, mut bytes: &[u8]) -> io::Result<()> {
        self.allow_hole_before(offset);
        while !bytes.is_empty() {
            let written = self.handle.file.seek_write(bytes, offset)?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            offset += written as u64;
            bytes = &bytes[written..];
            self.len = self.len.max(offset);
        }
        Ok(())
    }

    fn truncate(&mut self, len: u64) -> io::Result<()> {
        self.handle.file.set_len(len)?;
        self.len = len;
        Ok(())
    }

    fn end(&mut self, len: u64) -> io::Result<()> {
        if len != self.len {
            self.allow_hole_before(len);
            self.handle.file.set_len(len)?;
        }
        // Only a handle to the raw volume could flush all files at once.
        file::write_back(&self.handle.file)
    }

    fn set_attributes(&mut self, attributes: &Attributes) -> io::Result<()> {
        // Closing the handle that has written would undo a time that was set through another.
        handle::set_attributes(&self.handle.file, attributes)
    }
}
