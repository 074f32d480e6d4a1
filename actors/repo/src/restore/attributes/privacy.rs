//! Keeps restored files as private as the directories above their originals did.
//!
//! A home of mode 700 protects a folder of mode 755 inside it. Where no directory of the destination does the same, the
//! target loses the permissions of its group and of all others. If it keeps its attributes, all restored entries do.

use env::{
    Files,
    files::{Attributes, Kind, Metadata},
};
use protocol::{
    format::tree::{Entry, EntryAttributes, EntryContent},
    path::{Path, PathBuf},
};

use super::owners::OwnerMapping;
use crate::{
    error::RepoError,
    paths,
    restore::RestoreRun,
    view::{SnapshotView, snapshot::Snapshot},
};

const GROUP_ENTERS: u32 = 0o010;
const OTHERS_ENTER: u32 = 0o001;

/// The stored directories whose protection the destination lacks.
#[derive(Default)]
pub struct Exposure {
    /// False where the rule does not apply: in place, or without the permissions of Unix.
    pub is_checked: bool,
    /// One that matters if the target gets the attributes of the restored directory.
    pub of_target: Option<PathBuf>,
    /// One that matters for the target's entries, if the target has attributes of its own.
    pub of_entries: Option<PathBuf>,
}

impl Exposure {
    /// Compares the directories at and above the restored path with those at and above the target.
    #[env::boxed]
    pub async fn find(
        view: &SnapshotView,
        snapshot: &Snapshot,
        run: &RestoreRun,
        owners: &OwnerMapping,
        own_uid: u32,
    ) -> Result<Self, RepoError> {
        let start = run.path.as_deref().unwrap_or(Path::new("/"));
        let (files, target) = (view.context.files.clone(), run.target.clone());
        let mut exposure = Self { is_checked: true, ..Self::default() };
        let directories = view.context.run_blocking(move || directories_up_from(&*files, &target)).await;
        for path in start.ancestors().filter(|path| path.parent().is_some()) {
            let mut stored = view.require_entry(snapshot, path).await?;
            if !matches!(stored.what, EntryContent::Directory { .. }) || stored.attributes.mode & OTHERS_ENTER != 0 {
                continue;
            }
            owners.map_to_local(&mut stored);
            let mut protects = directories
                .iter()
                .map(|found| found.as_ref().is_some_and(|found| is_as_private(found, &stored.attributes, own_uid)));
            let is_protected_by_target = protects.next() == Some(true);
            if !protects.any(|protects| protects) {
                exposure.of_target = (path != start).then(|| path.into()).or(exposure.of_target);
                exposure.of_entries = (!is_protected_by_target).then(|| path.into()).or(exposure.of_entries);
            }
        }
        Ok(exposure)
    }
}

/// The metadata of a directory and of each real parent, as far as they exist. Blocks.
fn directories_up_from(files: &dyn Files, directory: &Path) -> Vec<Option<Metadata>> {
    let real = paths::resolve_parents(files, &directory.join("_"));
    real.ancestors().skip(1).map(|path| files.stat(path).ok()).collect()
}

/// Whether a directory admits nobody whom the stored one kept out, except root and the user who restores.
fn is_as_private(found: &Metadata, stored: &EntryAttributes, own_uid: u32) -> bool {
    let has_same_group = stored.mode & GROUP_ENTERS != 0 && stored.gid == found.gid;
    found.mode & OTHERS_ENTER == 0
        && (found.mode & GROUP_ENTERS == 0 || has_same_group)
        && [0, own_uid, stored.uid].contains(&found.uid)
}

/// Leaves an entry to its owner alone.
pub fn make_private(entry: &mut Entry) {
    if !matches!(entry.what, EntryContent::Symlink { .. }) {
        entry.attributes.mode &= !0o077;
        entry.xattrs.retain(|xattr| xattr.name.0 != b"system.posix_acl_access");
    }
}

/// The same for the attributes that an entry is to get.
pub fn narrow(attributes: &mut Attributes) {
    if attributes.kind != Kind::Symlink {
        attributes.mode &= !0o077;
        attributes.xattrs.retain(|xattr| xattr.name.0 != b"system.posix_acl_access");
    }
}

/// Says why entries were left to their owners.
pub fn warning(directory: &Path) -> String {
    format!(
        "{} was private and the destination is not, so only their owners can reach the restored files.",
        directory.display()
    )
}

/// Whether a stored path is in a user's profile on Windows, or above one. Snapshots do not have the rights of Windows.
pub fn may_have_profile(path: &Path) -> bool {
    let mut below_drive = path.iter().skip(2).map(|name| name.to_string_lossy().to_lowercase());
    below_drive.next().is_none_or(|name| name == "users") && below_drive.next().is_none_or(|name| name != "public")
}
