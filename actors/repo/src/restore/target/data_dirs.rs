//! Keeps a restore out of the data directories that are in use.
//!
//! Old snapshots may contain the client's data directory, and restoring it would replace live keys with revoked ones.
//! Directories are recognized by device and inode, so symbolic links and bind mounts that lead to them are covered.
//! Those of other roles and clients are recognized by their contents.

use std::sync::Arc;

use env::{
    Files,
    files::{Directory, Kind, Metadata},
};
use protocol::path::{Path, PathBuf};

use super::destination::{EntryDestination, InodeIdentity};
use crate::{
    data_dirs::{DataDir, SCRATCH_DIRECTORIES},
    error::RepoError,
    restore::has_unfinished_mode,
};

/// More directories than any path that the kernel accepts can lead through.
const DEPTH_MAX: usize = 2048;

/// The directories that a restore must not change.
#[derive(Debug, Clone, Default)]
pub struct DataDirGuard(Vec<(InodeIdentity, PathBuf)>);

impl DataDirGuard {
    /// Looks up the directories; those that do not exist are ignored. Blocks.
    pub fn new(files: &dyn Files, paths: &[PathBuf]) -> Self {
        let mut protected = Vec::new();
        for path in paths {
            // If the path is a symbolic link, replacing the link would lose the directory as well.
            let metadata = [OpenAncestor::open(files, path).map(|opened| opened.metadata), files.stat(path).ok()];
            protected.extend(metadata.iter().flatten().map(|metadata| (InodeIdentity::of(metadata), path.clone())));
        }
        Self(protected)
    }

    /// The path of the protected directory that `existing` is, if it is one.
    pub(in crate::restore) fn protected_path_of(&self, existing: &Metadata) -> Option<&Path> {
        self.0.iter().find(|(identity, _)| *identity == InodeIdentity::of(existing)).map(|(_, path)| &**path)
    }

    /// Whether the entry `existing` at a destination is a data directory, or a key in one. Blocks.
    pub(in crate::restore) fn protects(&self, destination: &EntryDestination, existing: &Metadata) -> bool {
        let Ok(name) = destination.name() else { return false };
        let parent = &*destination.directory;
        let is_data_dir = || parent.directory(name).is_ok_and(|directory| is_whole_data_dir(&*directory, existing));
        let is_key = || {
            DataDir::is_irreplaceable_entry(parent, name.as_os())
                && !parent.metadata().is_ok_and(|parent_metadata| has_unfinished_mode(&parent_metadata))
        };
        self.protected_path_of(existing).is_some() || existing.kind == Kind::Directory && is_data_dir() || is_key()
    }

    /// Refuses a target at or below one of Nuthatch's data directories, where a restore could replace live keys with
    /// revoked ones. Blocks.
    pub fn check_target(&self, files: &dyn Files, target: &Path) -> Result<(), RepoError> {
        // The target may not exist yet, and its real parents differ from those in its path if that has symbolic links.
        let mut ancestors: Vec<_> = target.ancestors().filter_map(|path| OpenAncestor::open(files, path)).collect();
        let mut path = ancestors.first().map_or(target, |existing| &existing.path).to_path_buf();
        let mut previous_identity = None;
        for _ in 0..DEPTH_MAX {
            path.push("..");
            let Some(parent) = OpenAncestor::open(files, &path) else { break };
            // The root is its own parent.
            if previous_identity == Some(InodeIdentity::of(&parent.metadata)) {
                break;
            }
            previous_identity = Some(InodeIdentity::of(&parent.metadata));
            ancestors.push(parent);
        }

        // Checks and the self-test restore into these subdirectories, which hold no keys.
        let is_in_scratch_directory =
            |data_dir: &Path| SCRATCH_DIRECTORIES.iter().any(|name| target.starts_with(data_dir.join(name)));
        let nearest_data_dir =
            || ancestors.iter().find(|ancestor| is_whole_data_dir(&*ancestor.directory, &ancestor.metadata));
        let by_content =
            || nearest_data_dir().map(|ancestor| &*ancestor.path).filter(|data_dir| !is_in_scratch_directory(data_dir));
        match ancestors.iter().find_map(|parent| self.protected_path_of(&parent.metadata)).or_else(by_content) {
            None => Ok(()),
            Some(data_dir) => Err(RepoError::invalid(format!(
                "cannot restore to {}: {} is a data directory in use, and a restore never writes into it. Restore to \
                 another directory",
                target.display(),
                data_dir.display()
            ))),
        }
    }
}

/// Whether all entries of a directory belong to one of Nuthatch's roles. An unfinished copy does not count, because it
/// is not in use and an interrupted restore must be able to complete it.
fn is_whole_data_dir(directory: &dyn Directory, existing: &Metadata) -> bool {
    !has_unfinished_mode(existing)
        && DataDir::recognize(directory, None).is_some_and(|data_dir| data_dir.owns_all_entries)
}

/// An open directory at or above a target.
struct OpenAncestor {
    path: PathBuf,
    directory: Arc<dyn Directory>,
    metadata: Metadata,
}

impl OpenAncestor {
    fn open(files: &dyn Files, path: &Path) -> Option<Self> {
        let directory = files.directory(path).ok()?;
        Some(Self { path: path.into(), metadata: directory.metadata().ok()?, directory })
    }
}
