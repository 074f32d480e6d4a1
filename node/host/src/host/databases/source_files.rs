//! The files of an online copy that the walk cannot read as they are.

use std::{ffi::OsString, io, ops::Range, sync::Arc};

use ::env::files::{Directory, Metadata, Name, SourceFile, Xattr};

use super::{postgresql::LOST_WAL, torn_reason};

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
