//! Traversal of a snapshot of format 1, without recursion and with one node or block in memory for each level.

use std::{
    ffi::OsStr,
    ops::Range,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    vec,
};

use repo::RepoError;

use super::{
    chunk::{ChunkRef, KeyedBy},
    commit::Snapshot,
    packs::Chunks,
    tree::{self, Content, Entry, Kind},
};

/// The writer of format 1 never descended further.
const TREE_DEPTH_MAX: usize = 4096;

/// Yields the references of a [`Content`] in order.
struct Cursor(Vec<(u8, vec::IntoIter<ChunkRef>)>);

impl Cursor {
    fn new(content: &Content) -> Self {
        Self(vec![(content.depth, content.refs.clone().into_iter())])
    }

    async fn next(&mut self, chunks: &mut Chunks) -> Result<Option<ChunkRef>, RepoError> {
        while let Some((depth, refs)) = self.0.last_mut() {
            match (refs.next(), *depth) {
                (Some(chunk), 0) => return Ok(Some(chunk)),
                (Some(block), depth) => {
                    let block = tree::decode_block(&chunks.read(&block).await?);
                    self.0.push((depth - 1, block.map_err(|error| RepoError::corrupt(error.to_string()))?.into_iter()));
                }
                (None, _) => drop(self.0.pop()),
            }
        }
        Ok(None)
    }
}

/// A directory that is being listed.
struct Directory {
    path: PathBuf,
    nodes: Cursor,
    entries: vec::IntoIter<Entry>,
}

impl Directory {
    fn new(path: PathBuf, content: &Content) -> Self {
        Self { path, nodes: Cursor::new(content), entries: Vec::new().into_iter() }
    }

    async fn next(&mut self, chunks: &mut Chunks) -> Result<Option<Entry>, RepoError> {
        loop {
            if let Some(entry) = self.entries.next() {
                return Ok(Some(entry));
            }
            let Some(node) = self.nodes.next(chunks).await? else { return Ok(None) };
            let entries = tree::decode_node(&chunks.read(&node).await?);
            self.entries = entries.map_err(|error| RepoError::corrupt(error.to_string()))?.into_iter();
        }
    }
}

/// Yields all entries of a snapshot, each directory before its contents.
pub struct Walk(Vec<Directory>);

impl Walk {
    /// Starts at the root directory, which has no entry of its own.
    pub fn new(snapshot: &Snapshot) -> Self {
        Self(vec![Directory::new("/".into(), &snapshot.manifest.root)])
    }

    /// The next entry, with its absolute path.
    pub async fn next(&mut self, chunks: &mut Chunks) -> Result<Option<(PathBuf, Entry)>, RepoError> {
        while let Some(directory) = self.0.last_mut() {
            let entry = directory.next(chunks).await.map_err(|error| about(&directory.path, &error))?;
            let Some(entry) = entry else {
                self.0.pop();
                continue;
            };
            let path = directory.path.join(OsStr::from_bytes(&entry.name.0));
            if let Kind::Directory(content) = &entry.kind {
                if self.0.len() > TREE_DEPTH_MAX {
                    return Err(about(&path, &RepoError::corrupt("the directories are nested too deeply")));
                }
                self.0.push(Directory::new(path.clone(), content));
            }
            return Ok(Some((path, entry)));
        }
        Ok(None)
    }
}

/// Yields the stored bytes of a file, without its holes.
pub struct FileReader {
    path: PathBuf,
    cursor: Cursor,
}

impl FileReader {
    /// Checks that the file's chunks add up to `len` bytes, and also returns its holes. `path` is for error messages.
    pub async fn open(
        chunks: &mut Chunks,
        path: &Path,
        len: u64,
        content: &Content,
    ) -> Result<(Self, Vec<Range<u64>>), RepoError> {
        let mut cursor = Cursor::new(content);
        let mut holes = Vec::<Range<u64>>::new();
        let mut offset = 0_u64;
        while let Some(reference) = cursor.next(chunks).await.map_err(|error| about(path, &error))? {
            let end = offset.saturating_add(reference.len.into());
            match holes.last_mut() {
                _ if reference.keyed_by != KeyedBy::Hole => {}
                // A hole of more than 2 GiB takes several references.
                Some(hole) if hole.end == offset => hole.end = end,
                _ => holes.push(offset..end),
            }
            offset = end;
        }
        if offset != len {
            return Err(about(path, &RepoError::corrupt("its chunks do not add up to its length")));
        }
        Ok((Self { path: path.into(), cursor: Cursor::new(content) }, holes))
    }

    /// The plaintext of the next chunk.
    pub async fn next(&mut self, chunks: &mut Chunks) -> Result<Option<Vec<u8>>, RepoError> {
        while let Some(reference) = self.cursor.next(chunks).await.map_err(|error| about(&self.path, &error))? {
            if reference.keyed_by != KeyedBy::Hole {
                return chunks.read(&reference).await.map(Some).map_err(|error| about(&self.path, &error));
            }
        }
        Ok(None)
    }
}

fn about(path: &Path, error: &RepoError) -> RepoError {
    RepoError::new(error.kind, format!("cannot read {}: {}", path.display(), error.full_message()))
}
