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
    chunk::{V1ChunkRef, V1KeyOrigin},
    commit::V1Snapshot,
    packs::V1ChunkReader,
    tree::{self, V1Content, V1Entry, V1EntryKind},
};

/// The writer of format 1 never descended further.
const TREE_DEPTH_MAX: usize = 4096;

/// Yields the references of a [`V1Content`] in order.
struct V1ChunkCursor(Vec<(u8, vec::IntoIter<V1ChunkRef>)>);

impl V1ChunkCursor {
    fn new(content: &V1Content) -> Self {
        Self(vec![(content.depth, content.refs.clone().into_iter())])
    }

    async fn next(&mut self, chunks: &mut V1ChunkReader) -> Result<Option<V1ChunkRef>, RepoError> {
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
struct V1OpenDirectory {
    path: PathBuf,
    nodes: V1ChunkCursor,
    entries: vec::IntoIter<V1Entry>,
}

impl V1OpenDirectory {
    fn new(path: PathBuf, content: &V1Content) -> Self {
        Self { path, nodes: V1ChunkCursor::new(content), entries: Vec::new().into_iter() }
    }

    async fn next(&mut self, chunks: &mut V1ChunkReader) -> Result<Option<V1Entry>, RepoError> {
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
pub struct V1Walk(Vec<V1OpenDirectory>);

impl V1Walk {
    /// Starts at the root directory, which has no entry of its own.
    pub fn new(snapshot: &V1Snapshot) -> Self {
        Self(vec![V1OpenDirectory::new("/".into(), &snapshot.manifest.root)])
    }

    /// The next entry, with its absolute path.
    pub async fn next(&mut self, chunks: &mut V1ChunkReader) -> Result<Option<(PathBuf, V1Entry)>, RepoError> {
        while let Some(directory) = self.0.last_mut() {
            let entry = directory.next(chunks).await.map_err(|error| error_at_path(&directory.path, &error))?;
            let Some(entry) = entry else {
                self.0.pop();
                continue;
            };
            let path = directory.path.join(OsStr::from_bytes(&entry.name.0));
            if let V1EntryKind::Directory(content) = &entry.kind {
                if self.0.len() > TREE_DEPTH_MAX {
                    return Err(error_at_path(&path, &RepoError::corrupt("the directories are nested too deeply")));
                }
                self.0.push(V1OpenDirectory::new(path.clone(), content));
            }
            return Ok(Some((path, entry)));
        }
        Ok(None)
    }
}

/// Yields the stored bytes of a file, without its holes.
pub struct V1FileReader {
    path: PathBuf,
    cursor: V1ChunkCursor,
}

impl V1FileReader {
    /// Checks that the file's chunks add up to `len` bytes, and also returns its holes. `path` is for error messages.
    pub async fn open(
        chunks: &mut V1ChunkReader,
        path: &Path,
        len: u64,
        content: &V1Content,
    ) -> Result<(Self, Vec<Range<u64>>), RepoError> {
        let mut cursor = V1ChunkCursor::new(content);
        let mut holes = Vec::<Range<u64>>::new();
        let mut offset = 0_u64;
        while let Some(reference) = cursor.next(chunks).await.map_err(|error| error_at_path(path, &error))? {
            let end = offset.saturating_add(reference.len.into());
            match holes.last_mut() {
                _ if reference.keyed_by != V1KeyOrigin::Hole => {}
                // A hole of more than 2 GiB takes several references.
                Some(hole) if hole.end == offset => hole.end = end,
                _ => holes.push(offset..end),
            }
            offset = end;
        }
        if offset != len {
            return Err(error_at_path(path, &RepoError::corrupt("its chunks do not add up to its length")));
        }
        Ok((Self { path: path.into(), cursor: V1ChunkCursor::new(content) }, holes))
    }

    /// The plaintext of the next chunk.
    pub async fn next(&mut self, chunks: &mut V1ChunkReader) -> Result<Option<Vec<u8>>, RepoError> {
        while let Some(reference) = self.cursor.next(chunks).await.map_err(|error| error_at_path(&self.path, &error))? {
            if reference.keyed_by != V1KeyOrigin::Hole {
                return chunks.read(&reference).await.map(Some).map_err(|error| error_at_path(&self.path, &error));
            }
        }
        Ok(None)
    }
}

fn error_at_path(path: &Path, error: &RepoError) -> RepoError {
    RepoError::new(error.kind, format!("cannot read {}: {}", path.display(), error.full_message()))
}
