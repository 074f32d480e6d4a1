//! A depth-first walk of a snapshot's tree, in the order of names.
//!
//! Invariant: the walk does not recurse, and holds one node for each open directory. An unreadable node loses only its
//! own subtree.

use protocol::{
    format::tree::{Directory, Entry, EntryContent},
    limits,
    path::{Path, PathBuf},
};

use crate::{
    error::{RepoError, RepoErrorKind},
    paths,
    view::trees::{DirectoryStream, TreeReader},
};

/// An event of the walk.
#[derive(Debug)]
pub enum WalkEvent {
    /// A directory begins.
    Enter(PathBuf, Entry),
    /// A directory ends.
    Leave(PathBuf),
    /// Something else than a directory.
    NonDirectory(PathBuf, Entry),
    /// A part of this directory cannot be read.
    Damaged(PathBuf, RepoError),
    /// This directory has further entries, which the agent withholds because they belong to other accounts.
    Withheld(PathBuf),
}

/// The walk.
pub struct SnapshotWalk {
    stack: Vec<WalkFrame>,
}

struct WalkFrame {
    path: PathBuf,
    stream: Option<DirectoryStream>,
}

impl SnapshotWalk {
    /// Starts inside a directory, which gets no events of its own.
    pub fn new(path: PathBuf, content: Directory) -> Self {
        Self { stack: vec![WalkFrame { path, stream: Some(DirectoryStream::new(content)) }] }
    }

    /// Starts in the root directory of a snapshot, at the entry that follows the absolute `path` and all below it.
    #[env::boxed]
    pub async fn after(trees: &TreeReader, root: Directory, path: &Path) -> Result<Self, RepoError> {
        let mut stack = Vec::new();
        let mut directory = root;
        let mut parent = PathBuf::from("/");
        for name in paths::components(path)? {
            let stream = Some(DirectoryStream::after(directory.clone(), Some(name.clone())));
            stack.push(WalkFrame { path: parent.clone(), stream });
            parent = paths::join(&parent, &name);
            // The walk continues after `path`, so it must not enter it.
            if parent == path {
                break;
            }
            let child = trees.find_path(directory, std::slice::from_ref(&name)).await?;
            let Some(Entry { what: EntryContent::Directory { content }, .. }) = child else { break };
            directory = content;
        }
        Ok(Self { stack })
    }

    /// Returns the next event, or `None` at the end.
    pub async fn next(&mut self, trees: &TreeReader) -> Result<Option<WalkEvent>, RepoError> {
        let depth = self.stack.len();
        let Some(frame) = self.stack.last_mut() else { return Ok(None) };
        let next = match &mut frame.stream {
            Some(stream) => stream.next(trees).await,
            None => Ok(None),
        };
        match next {
            Ok(Some(entry)) => {
                let path = paths::join(&frame.path, &entry.name);
                let EntryContent::Directory { content } = &entry.what else {
                    return Ok(Some(WalkEvent::NonDirectory(path, entry)));
                };
                if depth >= limits::TREE_DEPTH_MAX {
                    let error = RepoError::corrupt("directories are nested deeper than the format allows");
                    return Ok(Some(WalkEvent::Damaged(path, error)));
                }
                let stream = Some(DirectoryStream::new(content.clone()));
                self.stack.push(WalkFrame { path: path.clone(), stream });
                Ok(Some(WalkEvent::Enter(path, entry)))
            }
            Ok(None) => {
                // Taking the stream makes the next call end the directory, so `Withheld` is reported only once.
                if frame.stream.take().is_some_and(|stream| stream.has_withheld) {
                    return Ok(Some(WalkEvent::Withheld(frame.path.clone())));
                }
                let ended = self.stack.pop();
                // The starting directory had no `Enter`, so it gets no `Leave`.
                if self.stack.is_empty() {
                    return Ok(None);
                }
                Ok(ended.map(|frame| WalkEvent::Leave(frame.path)))
            }
            Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {
                Ok(Some(WalkEvent::Damaged(frame.path.clone(), error)))
            }
            Err(error) => Err(error),
        }
    }

    /// Does not go into the directory that was entered last.
    pub fn skip_directory(&mut self) {
        if let Some(frame) = self.stack.last_mut() {
            frame.stream = None;
        }
    }
}
