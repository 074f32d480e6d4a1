//! Presents the content of an imported entry as an open file, so that it is chunked exactly like a file on disk.

use std::{collections::VecDeque, io, ops::Range, sync::Arc};

use env::files::{FileTime, Kind, Metadata, SourceFile, Xattr};
use protocol::limits;

use super::SharedImport;

/// The file that an import's source is positioned at.
pub struct ImportedFile {
    import: Arc<SharedImport>,
    len: u64,
    /// The number of bytes outside of holes.
    allocated: u64,
    /// The holes that end after `position`. None is empty, and no two touch.
    holes: VecDeque<Range<u64>>,
    position: u64,
}

impl ImportedFile {
    /// Validates the length and the ascending holes of a sparse file, and merges the holes that touch. The error is a
    /// phrase that says what is wrong with the entry.
    pub(in crate::backup) fn new(
        import: Arc<SharedImport>,
        len: u64,
        holes: &[Range<u64>],
    ) -> Result<Self, &'static str> {
        if len > limits::FILE_BYTES_MAX {
            return Err("exceeds the maximum file size");
        }
        let mut merged: VecDeque<Range<u64>> = VecDeque::new();
        for hole in holes.iter().filter(|hole| !hole.is_empty()) {
            if hole.end > len || merged.back().is_some_and(|last| last.end > hole.start) {
                return Err("has an invalid map of holes");
            }
            match merged.back_mut() {
                Some(last) if last.end == hole.start => last.end = hole.end,
                _ => merged.push_back(hole.clone()),
            }
        }
        let allocated = len - merged.iter().map(|hole| hole.end - hole.start).sum::<u64>();
        Ok(Self { import, len, allocated, holes: merged, position: 0 })
    }
}

impl SourceFile for ImportedFile {
    /// Only the length and the allocated bytes are used. The attributes are in the import's tree.
    fn metadata(&self) -> io::Result<Metadata> {
        Ok(Metadata {
            kind: Kind::File,
            len: self.len,
            allocated: self.allocated,
            mode: 0,
            uid: 0,
            gid: 0,
            mtime: FileTime::default(),
            ctime: FileTime::default(),
            birth: None,
            inode: 0,
            device: 0,
            links: 1,
            rdev: 0,
            usn: 0,
            is_cloud_only: false,
            locks: 0,
        })
    }

    /// Reads up to the next edge of a hole. The source omits the bytes of holes, so those are filled with zeros here.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (is_hole, end) = match self.holes.front() {
            Some(hole) if hole.start <= self.position => (true, hole.end),
            Some(hole) => (false, hole.start),
            None => (false, self.len),
        };
        let read_len = usize::try_from(end - self.position).unwrap_or(usize::MAX).min(buffer.len());
        let buffer = &mut buffer[..read_len];
        let read = if is_hole || read_len == 0 {
            buffer.fill(0);
            read_len
        } else {
            match self.import.lock_entries().read(buffer)? {
                0 => return Err(io::Error::other("the data ends in the middle of a file")),
                read => read,
            }
        };
        self.seek(self.position + read as u64);
        Ok(read)
    }

    /// Returns the first range from `offset` on that is not a hole, or `None` if the file has no more data.
    fn data_after(&self, offset: u64) -> io::Result<Option<Range<u64>>> {
        let mut holes = self.holes.iter().skip_while(|hole| hole.end <= offset).peekable();
        let start = holes.next_if(|hole| hole.start <= offset).map_or(offset, |hole| hole.end);
        let end = holes.next().map_or(self.len, |hole| hole.start);
        Ok((start < self.len).then_some(start..end))
    }

    /// The scanner seeks only to the end of the hole that it is in, so no data is skipped.
    fn seek(&mut self, offset: u64) {
        self.position = offset;
        while self.holes.front().is_some_and(|hole| hole.end <= offset) {
            self.holes.pop_front();
        }
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        Ok(Vec::new())
    }
}
