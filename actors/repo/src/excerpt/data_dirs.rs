//! Refuses to share a data directory, which snapshots of earlier releases may contain with its keys.
//!
//! A data directory is recognized by the files in it as well as by its path, because the snapshot may come from a
//! machine that kept it elsewhere, or contain that of another user.

use protocol::{
    format::tree::{Entry, EntryContent},
    path::Path,
};

use crate::{
    data_dirs::{COMPANIONS_MIN, ROLE_LAYOUTS, RoleLayout, is_of_expected_type},
    error::RepoError,
    paths,
    view::{
        SnapshotView,
        snapshot::Snapshot,
        walk::{SnapshotWalk, WalkEvent},
    },
};

/// Fails if `shared_path` is a data directory of the snapshot, contains one or lies inside one.
pub async fn refuse_data_dirs(
    view: &SnapshotView,
    snapshot: &Snapshot,
    shared_path: &Path,
    own_data_dir: &Path,
) -> Result<(), RepoError> {
    let refusal = |directory: &Path, role: &RoleLayout| {
        RepoError::invalid(format!(
            "cannot share {} of snapshot {}: that would expose {}, {} with its keys. Share \
             another path, or a snapshot without that directory",
            shared_path.display(),
            snapshot.id.short(),
            directory.display(),
            role.title
        ))
    };
    // First look for a data directory above the shared path.
    for (inner, parent) in shared_path.ancestors().zip(shared_path.ancestors().skip(1)) {
        if let Some(role) = role_of_directory(view, snapshot, parent, own_data_dir).await?
            && (role.owns_all_entries || role.key_files.iter().any(|key| inner.ends_with(key)))
        {
            return Err(refusal(parent, role));
        }
    }
    // Then look for one at or below it.
    let content = match view.entry_unless_root(snapshot, shared_path).await? {
        None => snapshot.manifest.root_directory(),
        Some(Entry { what: EntryContent::Directory { content }, .. }) => content,
        Some(_) => return Ok(()),
    };
    let mut walk = SnapshotWalk::new(shared_path.into(), content);
    while let Some(event) = walk.next(&view.trees).await? {
        match event {
            WalkEvent::NonDirectory(mut path, entry)
                if ROLE_LAYOUTS.iter().any(|role| entry.name.0 == role.anchor_file.as_bytes()) =>
            {
                path.pop();
                if let Some(role) = role_of_directory(view, snapshot, &path, own_data_dir).await? {
                    return Err(refusal(&path, role));
                }
            }
            WalkEvent::Damaged(path, error) => {
                // The unreadable part might hide a data directory.
                let message = format!("a part of {} cannot be read, so it cannot be shared", path.display());
                return Err(RepoError::corrupt(message).because(error));
            }
            _ => {}
        }
    }
    Ok(())
}

/// The Nuthatch role, such as client or orchestrator, whose keys a directory of the snapshot has. A false match only
/// refuses a share, so the names of its files are enough.
async fn role_of_directory(
    view: &SnapshotView,
    snapshot: &Snapshot,
    directory: &Path,
    own_data_dir: &Path,
) -> Result<Option<&'static RoleLayout>, RepoError> {
    for role in ROLE_LAYOUTS {
        // Every such directory has the anchor file. The companions are other typical files that rule out a coincidence.
        if count_present_names(view, snapshot, directory, &[role.anchor_file]).await? > 0
            && count_present_names(view, snapshot, directory, role.key_files).await? > 0
            && (directory == own_data_dir
                || count_present_names(view, snapshot, directory, role.companions).await? >= COMPANIONS_MIN)
        {
            return Ok(Some(role));
        }
    }
    Ok(None)
}

/// The number of `names` that a directory has.
async fn count_present_names(
    view: &SnapshotView,
    snapshot: &Snapshot,
    directory: &Path,
    names: &[&str],
) -> Result<usize, RepoError> {
    let mut count = 0;
    for name in names {
        let stored = view
            .trees
            .find_path(snapshot.manifest.root_directory(), &paths::components(&directory.join(name))?)
            .await?;
        if let Some(entry) = stored
            && is_of_expected_type(name, matches!(entry.what, EntryContent::File { .. }))
        {
            count += 1;
        }
    }
    Ok(count)
}
