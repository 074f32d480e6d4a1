//! Refuses to share a client's data directory, which snapshots of release 0.1.0 may contain with its keys.
//!
//! A data directory is recognized by the files in it as well as by its path, because the snapshot may come from a
//! machine that kept it elsewhere, or contain that of another user.

use env::client_files::{COMPANIONS, KEYS};
use protocol::{
    format::tree::{Entry, What},
    path::Path,
};

use crate::{
    error::RepoError,
    paths,
    view::{
        View,
        snapshot::Snapshot,
        walk::{Event, Walk},
    },
};

/// The number of companion files that identifies a data directory. One alone may be a coincidence.
const COMPANIONS_MIN: usize = 2;

/// Fails if `shared` is a data directory of the snapshot, contains one or lies inside one.
pub async fn check(view: &View, snapshot: &Snapshot, shared: &Path, own: &Path) -> Result<(), RepoError> {
    let refusal = |directory: &Path| {
        RepoError::invalid(format!(
            "cannot share {} of snapshot {}: that would expose {}, a client's data directory with its keys. Share \
             another path, or a snapshot without that directory",
            shared.display(),
            snapshot.id.short(),
            directory.display()
        ))
    };
    for parent in shared.ancestors().skip(1) {
        if is_data_dir(view, snapshot, parent, own).await? {
            return Err(refusal(parent));
        }
    }
    let content = match view.entry(snapshot, shared).await? {
        None => snapshot.manifest.directory(),
        Some(Entry { what: What::Directory { content }, .. }) => content,
        Some(_) => return Ok(()),
    };
    let mut walk = Walk::new(shared.into(), content);
    while let Some(event) = walk.next(&view.trees).await? {
        match event {
            Event::Other(mut path, entry) if entry.name.0 == KEYS.as_bytes() => {
                path.pop();
                if is_data_dir(view, snapshot, &path, own).await? {
                    return Err(refusal(&path));
                }
            }
            Event::Damaged(path, error) => {
                let message = format!("a part of {} cannot be read, so it cannot be shared", path.display());
                return Err(RepoError::corrupt(message).because(error));
            }
            _ => {}
        }
    }
    Ok(())
}

async fn is_data_dir(view: &View, snapshot: &Snapshot, directory: &Path, own: &Path) -> Result<bool, RepoError> {
    if !has_file(view, snapshot, &directory.join(KEYS)).await? {
        return Ok(false);
    }
    let mut companions = 0;
    for name in COMPANIONS {
        companions += usize::from(has_file(view, snapshot, &directory.join(name)).await?);
    }
    Ok(directory == own || companions >= COMPANIONS_MIN)
}

async fn has_file(view: &View, snapshot: &Snapshot, path: &Path) -> Result<bool, RepoError> {
    let found = view.trees.find(snapshot.manifest.directory(), &paths::components(path)?).await?;
    Ok(found.is_some_and(|entry| matches!(entry.what, What::File { .. })))
}
