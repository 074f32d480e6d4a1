//! Sets the owner and permissions of the directories that a restore creates above the restored path.
//!
//! Invariant: only directories that this restore has created are changed, through their open handles, and before any
//! file is written. An interrupted restore therefore leaves none that its owner cannot enter.

use env::files::{Attributes, Directory, Kind};
use patterns::below_root;
use protocol::path::Path;

use super::owners::OwnerMapping;
use crate::{
    context::RepoContext,
    error::RepoError,
    restore::{RestoreOutcome, RestoreRun, SETGID, target::prepare::PreparedTarget, toctou_guard::EntrySwapRisk},
    view::{SnapshotView, snapshot::Snapshot},
};

/// Gives the missing parents that the restore has created the attributes of their originals, so that a deleted
/// /home/ada/taxes belongs to Ada again. A directory matches a stored parent if its path ends with that parent's.
pub async fn restore_created_parents(
    context: &RepoContext,
    (view, snapshot): (&SnapshotView, &Snapshot),
    run: &RestoreRun,
    owners: &OwnerMapping,
    prepared: &mut PreparedTarget,
    is_single_file: bool,
) -> Result<RestoreOutcome, RepoError> {
    let start = run.path.as_deref().unwrap_or(Path::new("/"));
    let rights = prepared.rights;
    // The last created directory is the target, so pair them with their paths from the inside out.
    let created: Vec<_> =
        std::mem::take(&mut prepared.created_directories).into_iter().rev().zip(run.target.ancestors()).collect();
    let mut outcome = RestoreOutcome::default();

    for (directory, path) in created.into_iter().rev() {
        let is_target = path == run.target;
        // The target stands for a parent only if a single file is restored into it, and then for the nearest.
        let candidates_max = if is_target { usize::from(is_single_file) } else { usize::MAX };
        let mut stored_parents = start.ancestors().skip(1).take(candidates_max);
        let Some(stored_parent) = stored_parents
            .find(|stored_parent| stored_parent.parent().is_some() && path.ends_with(below_root(stored_parent)))
        else {
            if !is_target {
                context.run_blocking(move || make_traversable(&*directory)).await;
            }
            continue;
        };

        let mut entry = view.require_entry(snapshot, stored_parent).await?;
        owners.map_to_local(&mut entry);
        let flags = 0;
        let mut wanted = rights.settable_attributes(
            Kind::Directory,
            &entry.attributes,
            flags,
            entry.xattrs,
            &mut outcome.skipped_attributes,
        );
        if rights.is_root {
            // Other users may be able to rename the target from now on.
            prepared.entry_swap_risk = EntrySwapRisk::SEVERAL;
        } else {
            // The restore has yet to write below it.
            wanted.mode |= 0o700;
        }
        let attributes_result = context.run_blocking(move || directory.set_attributes(&wanted)).await;
        outcome.record_attributes_result(path, attributes_result);
    }
    Ok(outcome)
}

/// Lets the owners of the restored files pass through a directory. Some file systems have no modes.
fn make_traversable(directory: &dyn Directory) {
    if let (Ok(metadata), Ok(xattrs)) = (directory.metadata(), directory.visible_xattrs()) {
        let kind = metadata.kind;
        let mode = 0o755 | metadata.mode & SETGID;
        let mtime = metadata.mtime;
        let _ = directory.set_attributes(&Attributes { kind, mode, owner: None, group: None, mtime, xattrs, flags: 0 });
    }
}
