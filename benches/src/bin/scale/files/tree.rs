//! A read-only file system that takes no memory: every name, attribute and byte is computed from a file's number.

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    io::{self, Cursor, Read as _},
    ops::Range,
    path::Path,
    sync::Arc,
};

use env::files::{
    Attributes, Directory, FileTime, Files, Handle, Kind, Metadata, Name, Names, SourceFile, TargetFile, Xattr,
};
use protocol::limits;

use crate::mix;

/// The files at or below one entry of a directory, by the depth of that directory.
const SPANS: [u64; 3] = [100_000, 1000, 1];
/// The length of a file that is stored in the tree, and of one that has a chunk.
const INLINE_LEN: u64 = 32;
const CHUNKED_LEN: u64 = 2 * limits::INLINE_BYTES_MAX as u64;

/// A directory or a file. It stands for the files with the numbers from `first` to before `end`.
#[derive(Debug, Clone, Copy)]
pub struct Generated {
    first: u64,
    end: u64,
    depth: usize,
    chunked_percent: u64,
}

impl Generated {
    /// The root directory of so many files.
    pub const fn root(files: u64, chunked_percent: u64) -> Self {
        Self { first: 0, end: files, depth: 0, chunked_percent }
    }

    fn span(&self) -> io::Result<u64> {
        SPANS.get(self.depth).copied().ok_or_else(|| io::ErrorKind::NotADirectory.into())
    }

    /// An entry is named after the number of its first file.
    fn entry(&self, name: &OsStr) -> io::Result<Self> {
        let span = self.span()?;
        let first = name.to_str().and_then(|name| name.parse::<u64>().ok());
        let first = first.filter(|first| (self.first..self.end).contains(first)).ok_or(io::ErrorKind::NotFound)?;
        Ok(Self { first, end: self.end.min(first + span), depth: self.depth + 1, ..*self })
    }

    fn open_directory(self) -> io::Result<Arc<dyn Directory>> {
        self.span()?;
        Ok(Arc::new(self))
    }

    fn to_metadata(self) -> Metadata {
        let (kind, len, mode) = match self.depth == SPANS.len() {
            true if self.first % 100 < self.chunked_percent => (Kind::File, CHUNKED_LEN, 0o644),
            true => (Kind::File, INLINE_LEN, 0o644),
            false => (Kind::Directory, 4096, 0o755),
        };
        let time = FileTime { secs: 1_700_000_000, nanos: (mix(self.first) % 1_000_000_000) as u32 };
        Metadata {
            kind,
            len,
            allocated: 4096,
            mode,
            uid: 0,
            gid: 0,
            mtime: time,
            ctime: time,
            birth: None,
            inode: 1 + self.first * (SPANS.len() as u64 + 1) + self.depth as u64,
            device: 1,
            links: 1,
            rdev: 0,
            usn: 0,
            is_cloud_only: false,
            locks: 0,
        }
    }
}

fn unsupported<T>() -> io::Result<T> {
    Err(io::ErrorKind::Unsupported.into())
}

impl Files for Generated {
    fn directory(&self, path: &Path) -> io::Result<Arc<dyn Directory>> {
        // The first component is the root.
        path.iter().skip(1).try_fold(*self, |directory, name| directory.entry(name))?.open_directory()
    }
    fn may_set_owner(&self) -> bool {
        false
    }
    fn mapped(&self) -> Option<BTreeSet<u64>> {
        Some(BTreeSet::new())
    }
}

impl Handle for Generated {
    fn metadata(&self) -> io::Result<Metadata> {
        Ok(self.to_metadata())
    }
    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        Ok(Vec::new())
    }
    fn set_attributes(&self, _: &Attributes) -> io::Result<()> {
        unsupported()
    }
}

impl Directory for Generated {
    fn names(&self) -> io::Result<Names> {
        Ok((self.first..self.end).step_by(self.span()? as usize).map(|first| format!("{first:011}")).collect())
    }
    fn stat(&self, name: Name<'_>) -> io::Result<Metadata> {
        Ok(self.entry(name.as_os())?.to_metadata())
    }
    fn open_handle(&self, name: Name<'_>) -> io::Result<Box<dyn Handle>> {
        Ok(Box::new(self.entry(name.as_os())?))
    }
    fn directory(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        self.entry(name.as_os())?.open_directory()
    }
    fn file(&self, name: Name<'_>) -> io::Result<Box<dyn SourceFile>> {
        let file = self.entry(name.as_os())?;
        let metadata = file.to_metadata();
        if metadata.kind != Kind::File {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        let words = (0..metadata.len / 8).map(|word| mix(file.first * CHUNKED_LEN + word));
        let content = Cursor::new(words.flat_map(u64::to_le_bytes).collect());
        Ok(Box::new(OpenFile { metadata, content }))
    }
    fn read_link(&self, _: Name<'_>) -> io::Result<OsString> {
        unsupported()
    }
    fn create_dir(&self, _: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        unsupported()
    }
    fn create_file(&self, _: Name<'_>) -> io::Result<Box<dyn TargetFile>> {
        unsupported()
    }
    fn create_node(&self, _: Name<'_>, _: Kind, _: u64) -> io::Result<Box<dyn Handle>> {
        unsupported()
    }
    fn symlink(&self, _: Name<'_>, _: &OsStr) -> io::Result<Box<dyn Handle>> {
        unsupported()
    }
    fn hard_link(&self, _: Name<'_>, _: &dyn Handle) -> io::Result<()> {
        unsupported()
    }
    fn rename(&self, _: Name<'_>, _: Name<'_>) -> io::Result<()> {
        unsupported()
    }
    fn rename_new(&self, _: Name<'_>, _: Name<'_>) -> io::Result<()> {
        unsupported()
    }
    fn remove(&self, _: Name<'_>) -> io::Result<()> {
        unsupported()
    }
}

struct OpenFile {
    metadata: Metadata,
    content: Cursor<Vec<u8>>,
}

impl SourceFile for OpenFile {
    fn metadata(&self) -> io::Result<Metadata> {
        Ok(self.metadata.clone())
    }
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.content.read(buffer)
    }
    fn data_after(&self, offset: u64) -> io::Result<Option<Range<u64>>> {
        Ok((offset < self.metadata.len).then_some(offset..self.metadata.len))
    }
    fn seek(&mut self, offset: u64) {
        self.content.set_position(offset);
    }
    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        Ok(Vec::new())
    }
}
