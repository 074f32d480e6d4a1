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
    commit::V1Snapshot,
    packs::V1ChunkReader,
    tree::{V1Entry, V1EntryKind},
    walk::{V1FileReader, V1Walk},
};

/// The entries of one snapshot. Its methods block, so they must not be called on a thread of the runtime.
pub struct V1EntrySource {
    runtime: Handle,
    /// All snapshots of an import share the tables of the packs.
    chunks: Arc<Mutex<V1ChunkReader>>,
    walk: V1Walk,
    /// The first name of each file that has several, by [`hard_link_identity`]. The importer holds all names in memory anyway.
    first_names: BTreeMap<[u8; 32], PathBuf>,
    file: Option<V1FileReader>,
    chunk: io::Cursor<Vec<u8>>,
}

impl V1EntrySource {
    /// Starts at the snapshot's root. Requests to the storage run on `runtime`.
    pub fn new(snapshot: &V1Snapshot, chunks: Arc<Mutex<V1ChunkReader>>, runtime: Handle) -> Self {
        Self {
            runtime,
            chunks,
            walk: V1Walk::new(snapshot),
            first_names: BTreeMap::new(),
            file: None,
            chunk: io::Cursor::default(),
        }
    }

    /// Returns the next entry, and prepares a file's content for `read`. Later names of a file become hard links.
    async fn next(&mut self, chunks: &mut V1ChunkReader) -> Result<Option<ImportEntry>, RepoError> {
        self.file = None;
        self.chunk = io::Cursor::default();
        let Some((path, entry)) = self.walk.next(chunks).await? else { return Ok(None) };
        let first_name =
            hard_link_identity(&entry).map(|file| self.first_names.entry(file).or_insert_with(|| path.clone()).clone());
        let kind = match (first_name, entry.kind) {
            (Some(first), _) if first != path => ImportKind::HardLink(first),
            (_, V1EntryKind::File(len, content)) => {
                let (file, holes) = V1FileReader::open(chunks, &path, len, &content).await?;
                self.file = Some(file);
                ImportKind::File { len, holes }
            }
            (_, V1EntryKind::Directory(_)) => ImportKind::Directory,
            (_, V1EntryKind::Symlink(target)) => ImportKind::Symlink(OsString::from_vec(target.0)),
            (_, V1EntryKind::Fifo) => ImportKind::Fifo,
            (_, V1EntryKind::Socket) => ImportKind::Socket,
            (_, V1EntryKind::CharDevice(number)) => ImportKind::CharDevice(number),
            (_, V1EntryKind::BlockDevice(number)) => ImportKind::BlockDevice(number),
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

impl EntrySource for V1EntrySource {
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
fn hard_link_identity(entry: &V1Entry) -> Option<[u8; 32]> {
    if entry.links < 2 {
        return None;
    }
    let mut hasher = blake3::Hasher::new();
    hasher.update(&entry.device.to_le_bytes()).update(&entry.inode.to_le_bytes());
    match &entry.kind {
        V1EntryKind::Directory(_) => return None,
        V1EntryKind::File(_, content) => content.refs.iter().fold(hasher.update(b"f"), |hasher, reference| {
            hasher.update(&reference.id).update(&reference.len.to_le_bytes())
        }),
        V1EntryKind::Symlink(target) => hasher.update(b"l").update(&target.0),
        V1EntryKind::Fifo => hasher.update(b"p"),
        V1EntryKind::Socket => hasher.update(b"s"),
        V1EntryKind::CharDevice(number) => hasher.update(b"c").update(&number.to_le_bytes()),
        V1EntryKind::BlockDevice(number) => hasher.update(b"b").update(&number.to_le_bytes()),
    };
    Some(*hasher.finalize().as_bytes())
}
