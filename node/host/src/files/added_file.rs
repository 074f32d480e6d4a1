//! A file that a backup shows to its walk at a path where it does not exist.

use std::{fs::File, io, ops::Range, os::unix::fs::FileExt as _, sync::Arc};

use ::env::files::{Metadata, SourceFile, Xattr};

use super::stat;

/// A file that a copy adds. It looks like a private file with the owner and the disk of another entry.
pub struct AddedFile {
    file: Arc<File>,
    offset: u64,
    pub metadata: Metadata,
}

impl AddedFile {
    pub fn new(file: Arc<File>, model: &Metadata) -> io::Result<Self> {
        let Metadata { uid, gid, device, .. } = *model;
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
