//! Keeps a restore out of the data directories that are in use.
//!
//! Old snapshots may contain the client's data directory, and restoring it would replace live keys with revoked ones.
//! Directories are recognized by device and inode, so symbolic links and bind mounts that lead to them are covered.

use env::{Files, files::Metadata};
use protocol::path::{Path, PathBuf};

use super::destination::Identity;
use crate::error::RepoError;

/// More directories than any path that the kernel accepts can lead through.
const DEPTH_MAX: usize = 2048;

/// The directories that a restore must not change.
#[derive(Debug, Clone, Default)]
pub struct DataDirGuard(Vec<(Identity, PathBuf)>);

impl DataDirGuard {
    /// Looks up the directories; those that do not exist are ignored. Blocks.
    pub fn new(files: &dyn Files, paths: &[PathBuf]) -> Self {
        let mut all = Vec::new();
        for path in paths {
            // If the path is a symbolic link, replacing the link would lose the directory as well.
            let found = [directory_at(files, path), files.stat(path).ok()];
            all.extend(found.iter().flatten().map(|found| (Identity::of(found), path.clone())));
        }
        Self(all)
    }

    /// The path of the protected directory that `found` is, if it is one.
    pub(super) fn find(&self, found: &Metadata) -> Option<&Path> {
        self.0.iter().find(|(identity, _)| *identity == Identity::of(found)).map(|(_, path)| &**path)
    }

    /// Refuses a target that is a protected directory or lies inside one. Blocks.
    pub fn check_target(&self, files: &dyn Files, target: &Path) -> Result<(), RepoError> {
        if self.0.is_empty() {
            return Ok(());
        }

        // The target may not exist yet, and its real parents differ from those in its path if that has symbolic links.
        let existing = target.ancestors().find(|path| directory_at(files, path).is_some());
        let mut path = existing.unwrap_or(target).to_path_buf();
        let mut previous = None;
        let mut parents: Vec<_> = target.ancestors().filter_map(|path| directory_at(files, path)).collect();
        for _ in 0..DEPTH_MAX {
            path.push("..");
            let Some(parent) = directory_at(files, &path).filter(|found| previous != Some(Identity::of(found))) else {
                break;
            };
            previous = Some(Identity::of(&parent));
            parents.push(parent);
        }

        match parents.iter().find_map(|found| self.find(found)) {
            None => Ok(()),
            Some(data_dir) => Err(RepoError::invalid(format!(
                "cannot restore to {}: {} is the data directory in use, and a restore never writes into it. Restore to \
                 another directory",
                target.display(),
                data_dir.display()
            ))),
        }
    }
}

fn directory_at(files: &dyn Files, path: &Path) -> Option<Metadata> {
    files.directory(path).and_then(|directory| directory.metadata()).ok()
}
