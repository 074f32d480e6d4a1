//! Relates the target of a deletion to the path that is restored into it. Everything here blocks.

use std::sync::Arc;

use env::{
    Files,
    files::{Directory, Kind},
};
use patterns::below_root;
use protocol::path::{OsStr, Path, PathBuf};

use crate::{error::RepoError, paths};

/// Opens the directory from which the relative path `below` leads to the target, if there is one.
pub fn open_ancestor(files: &dyn Files, target: &Path, below: &Path) -> Option<Arc<dyn Directory>> {
    let target = [target.into(), resolve_links(files, target)].into_iter().find(|target| target.ends_with(below))?;
    files.directory(target.ancestors().nth(below.iter().count())?).ok()
}

/// Refuses a target that is a parent of the restored directory `start`, on this system or on one that is mounted
/// elsewhere. The directory and all its neighbours would be deleted. `is_stored` tests whether `start` has a name.
pub fn refuse_parent(
    files: &dyn Files,
    target: &Path,
    start: &Path,
    is_stored: impl Fn(&OsStr) -> bool,
) -> Result<(), RepoError> {
    let identity_of =
        |path: &Path| files.directory(path).ok()?.metadata().ok().map(|metadata| (metadata.device, metadata.inode));
    let Some(target_identity) = identity_of(target) else { return Ok(()) };

    // A restore of the root has put `/C:/Users` at `C/Users`.
    let restored = Path::new("/").join(paths::with_drive_directory(below_root(start)));
    for start in [start, &resolve_links(files, start), &restored] {
        for parent in start.ancestors().skip(1) {
            let below = paths::relative_to(start, parent);
            let intended_target = target.join(below);
            // An example is /mnt/home for /home/ada, if /mnt/home/ada exists.
            let is_copy_of_parent = target.ends_with(below_root(parent))
                && !target.ends_with(below_root(start))
                && !below.iter().next().is_some_and(&is_stored)
                && identity_of(&intended_target).is_some();
            if is_copy_of_parent || identity_of(parent) == Some(target_identity) {
                return Err(RepoError::invalid(format!(
                    "--delete cannot be used in {}: it is a parent of the restored directory, so everything else in it \
                     would be deleted. Nothing was changed. To restore in place, give {} as the destination",
                    target.display(),
                    intended_target.display()
                )));
            }
        }
    }
    Ok(())
}

/// Refuses a target that leads elsewhere, because a backed-up directory at or above it has become a symbolic link.
pub fn refuse_link(
    files: &dyn Files,
    target: &Path,
    start: &Path,
    is_in_source: impl Fn(&Path) -> bool,
) -> Result<(), RepoError> {
    let pairs = target.ancestors().zip(start.ancestors());
    let mut same = pairs.take_while(|(found, stored)| found.file_name() == stored.file_name() && is_in_source(stored));
    let Some((link, _)) = same.find(|(found, _)| files.stat(found).is_ok_and(|found| found.kind == Kind::Symlink))
    else {
        return Ok(());
    };
    Err(RepoError::invalid(format!(
        "--delete cannot be used in {}, because {} is now a symbolic link. Nothing was changed. To get the directory \
         back, remove the link. To restore and delete in {}, give that as the destination",
        target.display(),
        link.display(),
        resolve_links(files, target).display()
    )))
}

/// The path of a directory without symbolic links.
fn resolve_links(files: &dyn Files, directory: &Path) -> PathBuf {
    // Only parents are resolved, so a dummy name makes the directory one of them.
    let mut resolved = paths::resolve_parents(files, &directory.join("_"));
    resolved.pop();
    resolved
}
