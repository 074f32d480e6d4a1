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

use super::destination::{Destination, Identity};
use crate::{
    data_dirs::{DataDir, TEMPORARY},
    error::RepoError,
    restore::is_begun,
};

/// More directories than any path that the kernel accepts can lead through.
const DEPTH_MAX: usize = 2048;

/// The directories that a restore must not change.
#[derive(Debug, Clone, Default)]
pub struct DataDirGuard(Vec<(Identity, PathBuf)>);

impl DataDirGuard {
    /// Looks up the directories; those that do not exist are ignored. Blocks.
    pub fn new(files: &dyn Files, paths: &[PathBuf]) -> Self {
        let mut protected = Vec::new();
        for path in paths {
            // If the path is a symbolic link, replacing the link would lose the directory as well.
            let metadata = [Opened::at(files, path).map(|opened| opened.found), files.stat(path).ok()];
            protected.extend(metadata.iter().flatten().map(|metadata| (Identity::of(metadata), path.clone())));
        }
        Self(protected)
    }

    /// The path of the protected directory that `existing` is, if it is one.
    pub(in crate::restore) fn find(&self, existing: &Metadata) -> Option<&Path> {
        self.0.iter().find(|(identity, _)| *identity == Identity::of(existing)).map(|(_, path)| &**path)
    }

    /// Whether the entry `existing` at a destination is a data directory, or a key in one. Blocks.
    pub(in crate::restore) fn protects(&self, destination: &Destination, existing: &Metadata) -> bool {
        let Ok(name) = destination.name() else { return false };
        let parent = &*destination.directory;
        let is_data_dir = || parent.directory(name).is_ok_and(|directory| is_whole_data_dir(&*directory, existing));
        let is_key = || {
            DataDir::has_key(parent, name.as_os())
                && !parent.metadata().is_ok_and(|parent_metadata| is_begun(&parent_metadata))
        };
        self.find(existing).is_some() || existing.kind == Kind::Directory && is_data_dir() || is_key()
    }

    /// Refuses a target that is a protected directory or lies inside one. Blocks.
    pub fn check_target(&self, files: &dyn Files, target: &Path) -> Result<(), RepoError> {
        // The target may not exist yet, and its real parents differ from those in its path if that has symbolic links.
        let mut ancestors: Vec<_> = target.ancestors().filter_map(|path| Opened::at(files, path)).collect();
        let mut path = ancestors.first().map_or(target, |existing| &existing.path).to_path_buf();
        let mut previous_identity = None;
        for _ in 0..DEPTH_MAX {
            path.push("..");
            let Some(parent) = Opened::at(files, &path) else { break };
            // The root is its own parent.
            if previous_identity == Some(Identity::of(&parent.found)) {
                break;
            }
            previous_identity = Some(Identity::of(&parent.found));
            ancestors.push(parent);
        }

        let is_in_scratch_directory =
            |data_dir: &Path| TEMPORARY.iter().any(|name| target.starts_with(data_dir.join(name)));
        let nearest_data_dir =
            || ancestors.iter().find(|ancestor| is_whole_data_dir(&*ancestor.directory, &ancestor.found));
        let by_content =
            || nearest_data_dir().map(|ancestor| &*ancestor.path).filter(|data_dir| !is_in_scratch_directory(data_dir));
        match ancestors.iter().find_map(|parent| self.find(&parent.found)).or_else(by_content) {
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
    !is_begun(existing) && DataDir::recognize(directory, None).is_some_and(|data_dir| data_dir.is_whole)
}

/// An open directory at or above a target.
struct Opened {
    path: PathBuf,
    directory: Arc<dyn Directory>,
    found: Metadata,
}

impl Opened {
    fn at(files: &dyn Files, path: &Path) -> Option<Self> {
        let directory = files.directory(path).ok()?;
        Some(Self { path: path.into(), found: directory.metadata().ok()?, directory })
    }
}
