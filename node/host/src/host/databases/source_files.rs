//! The files of an online copy that the walk cannot read as they are.

use std::{ffi::OsString, fs::File, io, ops::Range, os::unix::fs::FileExt as _, sync::Arc};

use ::env::files::{Directory, Metadata, Name, SourceFile, Xattr};

use super::{postgresql::LOST_WAL, torn_reason};
use crate::files::stat;

/// A file that a copy adds. It looks like a private file of the server's user, on the disk of its directory.
pub struct AddedFile {
    file: Arc<File>,
    offset: u64,
    pub metadata: Metadata,
}

impl AddedFile {
    pub fn new(file: Arc<File>, directory: &Metadata) -> io::Result<Self> {
        let Metadata { uid, gid, device, .. } = *directory;
        let actual = stat::of(&*file)?;
        let metadata = Metadata { uid, gid, device, mode: 0o600, links: 1, allocated: actual.len, ..actual };
        Ok(Self { file, offset: 0, metadata })
    }
}

impl SourceFile for AddedFile {
    fn metadata(&self) -> io::Result<Metadata> {
        Ok(self.metadata.clone())
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read_at(buffer, self.offset)?;
        self.offset += len as u64;
        Ok(len)
    }

    fn data_after(&self, offset: u64) -> io::Result<Option<Range<u64>>> {
        Ok((offset < self.metadata.len).then_some(offset..self.metadata.len))
    }

    fn seek(&mut self, offset: u64) {
        self.offset = offset;
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        Ok(Vec::new())
    }
}

/// A WAL segment that a restore needs. A server that has lost the backup's slot renames it, and then overwrites it.
pub struct WalSegment {
    pub file: Box<dyn SourceFile>,
    pub directory: Arc<dyn Directory>,
    pub name: OsString,
}

/// Makes the absence of a needed segment a problem. The walk would take it for an ordinary deletion.
pub fn report_lost_segment(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::NotFound { io::Error::other(torn_reason(LOST_WAL)) } else { error }
}

impl SourceFile for WalSegment {
    fn metadata(&self) -> io::Result<Metadata> {
        self.file.metadata()
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read(buffer)?;
        self.directory.stat(Name::new(&self.name)?).map_err(report_lost_segment)?;
        Ok(len)
    }

    fn data_after(&self, offset: u64) -> io::Result<Option<Range<u64>>> {
        self.file.data_after(offset)
    }

    fn seek(&mut self, offset: u64) {
        self.file.seek(offset);
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        self.file.xattrs()
    }
}
