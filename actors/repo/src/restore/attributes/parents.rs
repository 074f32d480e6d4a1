//! Sets the owner and permissions of the directories that a restore creates above the restored path.
//!
//! Invariant: only directories that this restore has created are changed, through their open handles, and before any
//! file is written. An interrupted restore therefore leaves none that its owner cannot enter.

use env::files::{Attributes, Directory, Kind};
use patterns::below_root;
use protocol::path::Path;

use super::owners::Owners;
use crate::{
    context::Context,
    error::RepoError,
    restore::{RestoreJob, RestoreOutcome, SETGID, target::prepare::Prepared, toctou_guard::EntrySwapRisk},
    view::{View, snapshot::Snapshot},
};

/// Gives each created directory the attributes of the stored parent with whose path its own path ends. The target is
/// such a parent only if a single file is restored into it.
pub async fn restore(
    context: &Context,
    (view, snapshot): (&View, &Snapshot),
    job: &RestoreJob,
    owners: &Owners,
    prepared: &mut Prepared,
    is_single_file: bool,
) -> Result<RestoreOutcome, RepoError> {
    let start = job.path.as_deref().unwrap_or(Path::new("/"));
    let rights = prepared.rights;
    // The last created directory is the target, so pair them with their paths from the inside out.
    let created: Vec<_> = std::mem::take(&mut prepared.created).into_iter().rev().zip(job.target.ancestors()).collect();
    let mut outcome = RestoreOutcome::default();

    for (directory, path) in created.into_iter().rev() {
        let is_target = path == job.target;
        let candidates_max = if is_target { usize::from(is_single_file) } else { usize::MAX };
        let mut parents = start.ancestors().skip(1).take(candidates_max);
        let Some(parent) = parents.find(|parent| parent.parent().is_some() && path.ends_with(below_root(parent)))
        else {
            if !is_target {
                context.run(move || open_to_all(&*directory)).await;
            }
            continue;
        };

        let mut entry = view.lookup(snapshot, parent).await?;
        owners.adapt(&mut entry);
        let mut wanted = rights.attributes(Kind::Directory, &entry.attributes, 0, entry.xattrs, &mut outcome.left);
        if rights.all {
            // Other users may be able to rename the target from now on.
            prepared.within = EntrySwapRisk::SEVERAL;
        } else {
            // The restore has yet to write below it.
            wanted.mode |= 0o700;
        }
        let set = context.run(move || directory.set_attributes(&wanted)).await;
        outcome.attributes_set(path, set);
    }
    Ok(outcome)
}

/// Lets the owners of the restored files pass through a directory. Some file systems have no modes.
fn open_to_all(made: &dyn Directory) {
    if let (Ok(found), Ok(xattrs)) = (made.metadata(), made.xattrs()) {
        let kind = found.kind;
        let mode = 0o755 | found.mode & SETGID;
        let mtime = found.mtime;
        let _ = made.set_attributes(&Attributes { kind, mode, owner: None, group: None, mtime, xattrs, flags: 0 });
    }
}
