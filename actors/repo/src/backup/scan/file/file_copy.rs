//! A copy of a file in memory.
//!
//! The pipeline reads a file only as fast as its chunks are uploaded. A copy is made at the speed of the disk, and one
//! that turns out to be inconsistent is dropped before any of it is uploaded.

use std::{io, ops::Range};

use env::files::{AttributeFailure, Metadata, PartialXattrs, SourceFile, Xattr};

use crate::backup::scan::xattrs_memory_bytes;

/// The number of bytes that are compared at a time.
const COMPARED_BYTES: usize = 256 << 10;

/// The content and attributes that a file had. It does not keep the file open.
pub struct FileCopy {
    bytes: Vec<u8>,
    position: usize,
    metadata: Metadata,
    xattrs: Vec<Xattr>,
    xattrs_failure: Option<AttributeFailure>,
    flags: u32,
    has_streams: bool,
}

impl FileCopy {
    /// Gives `bytes` the attributes of the file from which they were read. `metadata` precedes that reading.
    pub fn new(bytes: Vec<u8>, file: &dyn SourceFile, metadata: &Metadata) -> Self {
        let metadata = Metadata { len: bytes.len() as u64, ..metadata.clone() };
        let (xattrs, xattrs_failure) = PartialXattrs::split(file.xattrs());
        Self {
            bytes,
            position: 0,
            metadata,
            xattrs,
            xattrs_failure,
            flags: file.flags(),
            has_streams: file.has_streams(),
        }
    }

    /// The estimated memory of its content and extended attributes.
    pub fn memory_bytes(&self) -> usize {
        self.bytes.len() + xattrs_memory_bytes(&self.xattrs)
    }
}

impl SourceFile for FileCopy {
    fn metadata(&self) -> io::Result<Metadata> {
        Ok(self.metadata.clone())
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = io::Read::read(&mut self.bytes.get(self.position..).unwrap_or_default(), buffer)?;
        self.position += len;
        Ok(len)
    }

    fn data_after(&self, offset: u64) -> io::Result<Option<Range<u64>>> {
        Ok((offset < self.metadata.len).then_some(offset..self.metadata.len))
    }

    fn seek(&mut self, offset: u64) {
        self.position = usize::try_from(offset).unwrap_or(usize::MAX);
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        PartialXattrs::join(self.xattrs.clone(), self.xattrs_failure)
    }

    fn has_streams(&self) -> bool {
        self.has_streams
    }

    fn flags(&self) -> u32 {
        self.flags
    }
}

/// Reads the first `len` bytes of a file, or all of a shorter one, and rewinds it.
pub fn read_start_and_rewind(file: &mut dyn SourceFile, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
    file.seek(0);
    let filled = read_until_full(file, &mut bytes);
    file.seek(0);
    bytes.truncate(filled?);
    Ok(bytes)
}

/// Whether a file still starts with these bytes.
pub fn file_starts_with(file: &mut dyn SourceFile, bytes: &[u8]) -> io::Result<bool> {
    let mut buffer = vec![0; bytes.len().min(COMPARED_BYTES)];
    file.seek(0);
    for expected in bytes.chunks(COMPARED_BYTES) {
        let filled = read_until_full(file, &mut buffer[..expected.len()])?;
        if buffer[..filled] != *expected {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Reads until the buffer is full or the file ends, and returns the number of bytes read.
fn read_until_full(file: &mut dyn SourceFile, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(len) => filled += len,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}
