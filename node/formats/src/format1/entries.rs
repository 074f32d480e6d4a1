//! A snapshot of format 1 as a source of entries for the importer.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io::{self, Read as _},
    os::unix::ffi::OsStringExt as _,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
};

use protocol::{format::tree::Xattr, time::FileTime};
use repo::{EntrySource, ImportEntry, ImportKind, ImportMetadata, RepoError};
use tokio::runtime::Handle;

use super::{
    commit::Snapshot,
    packs::Chunks,
    tree::{Entry, Kind},
    walk::{FileReader, Walk},
};

/// The entries of one snapshot. Its methods block, so they must not be called on a thread of the runtime.
pub struct Entries {
    runtime: Handle,
    /// All snapshots of an import share the tables of the packs.
    chunks: Arc<Mutex<Chunks>>,
    walk: Walk,
    /// The first name of each file that has several, by [`identity`]. The importer holds all names in memory anyway.
    first_names: BTreeMap<[u8; 32], PathBuf>,
    file: Option<FileReader>,
    chunk: io::Cursor<Vec<u8>>,
}

impl Entries {
    /// Starts at the snapshot's root. Requests to the storage run on `runtime`.
    pub fn new(snapshot: &Snapshot, chunks: Arc<Mutex<Chunks>>, runtime: Handle) -> Self {
        Self {
            runtime,
            chunks,
            walk: Walk::new(snapshot),
            first_names: BTreeMap::new(),
            file: None,
            chunk: io::Cursor::default(),
        }
    }

    /// Returns the next entry, and prepares a file's content for `read`. Later names of a file become hard links.
    async fn next(&mut self, chunks: &mut Chunks) -> Result<Option<ImportEntry>, RepoError> {
        self.file = None;
        self.chunk = io::Cursor::default();
        let Some((path, entry)) = self.walk.next(chunks).await? else { return Ok(None) };
        let first_name =
            identity(&entry).map(|file| self.first_names.entry(file).or_insert_with(|| path.clone()).clone());
        let kind = match (first_name, entry.kind) {
            (Some(first), _) if first != path => ImportKind::HardLink(first),
            (_, Kind::File(len, content)) => {
                let (file, holes) = FileReader::open(chunks, &path, len, &content).await?;
                self.file = Some(file);
                ImportKind::File { len, holes }
            }
            (_, Kind::Directory(_)) => ImportKind::Directory,
            (_, Kind::Symlink(target)) => ImportKind::Symlink(OsString::from_vec(target.0)),
            (_, Kind::Fifo) => ImportKind::Fifo,
            (_, Kind::Socket) => ImportKind::Socket,
            (_, Kind::CharDevice(number)) => ImportKind::CharDevice(number),
            (_, Kind::BlockDevice(number)) => ImportKind::BlockDevice(number),
        };
        let metadata = ImportMetadata {
            mode: entry.mode,
            uid: entry.uid,
            gid: entry.gid,
            mtime: FileTime { secs: entry.mtime.0, nanos: entry.mtime.1 },
            xattrs: entry.xattrs.into_iter().map(|(name, value)| Xattr { name, value }).collect(),
            ..ImportMetadata::default()
        };
        Ok(Some(ImportEntry { path, kind, metadata }))
    }
}

impl EntrySource for Entries {
    fn next_entry(&mut self) -> io::Result<Option<ImportEntry>> {
        let runtime = self.runtime.clone();
        let chunks = self.chunks.clone();
        let mut chunks = chunks.lock().unwrap_or_else(PoisonError::into_inner);
        runtime.block_on(self.next(&mut chunks)).map_err(io::Error::other)
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.position() == self.chunk.get_ref().len() as u64 {
            let Some(file) = &mut self.file else { return Ok(0) };
            let mut chunks = self.chunks.lock().unwrap_or_else(PoisonError::into_inner);
            match self.runtime.block_on(file.next(&mut chunks)).map_err(io::Error::other)? {
                Some(chunk) => self.chunk = io::Cursor::new(chunk),
                None => return Ok(0),
            }
        }
        self.chunk.read(buffer)
    }
}

/// A hash that is equal for the hard links of one file, or `None` if the entry has no other name.
///
/// It covers the content too, because a file can change, and an inode can be reused, between two of its names.
fn identity(entry: &Entry) -> Option<[u8; 32]> {
    if entry.links < 2 {
        return None;
    }
    let mut hasher = blake3::Hasher::new();
    hasher.update(&entry.device.to_le_bytes()).update(&entry.inode.to_le_bytes());
    match &entry.kind {
        Kind::Directory(_) => return None,
        Kind::File(_, content) => content.refs.iter().fold(hasher.update(b"f"), |hasher, reference| {
            hasher.update(&reference.id).update(&reference.len.to_le_bytes())
        }),
        Kind::Symlink(target) => hasher.update(b"l").update(&target.0),
        Kind::Fifo => hasher.update(b"p"),
        Kind::Socket => hasher.update(b"s"),
        Kind::CharDevice(number) => hasher.update(b"c").update(&number.to_le_bytes()),
        Kind::BlockDevice(number) => hasher.update(b"b").update(&number.to_le_bytes()),
    };
    Some(*hasher.finalize().as_bytes())
}
