//! Finds out whether a restore brings back the list of accounts.
//!
//! The restored files must then agree with that list, so their owners keep their numbers. Mapping them by the accounts
//! of the running system would give one service's files to another.

use env::files::Kind;
use protocol::{format::tree::What, path::Path};

use super::privileges::Left;
use crate::{
    context::Context,
    error::{self, RepoError},
    restore::{
        RestoreJob,
        outcome::torn_files::is_selected,
        plan::select::Chooser,
        target::{destination, prepare::Prepared},
    },
    view::{View, snapshot::Snapshot},
};

/// The file that gives user names their numbers.
pub const ACCOUNTS: &str = "/etc/passwd";

/// Whether the target will have the snapshot's list of accounts after the run.
pub async fn are_restored(
    context: &Context,
    (view, snapshot): (&View, &Snapshot),
    run: &RestoreJob,
    selector: &Chooser,
    prepared: &Prepared,
) -> Result<bool, RepoError> {
    let start = run.path.as_deref().unwrap_or(Path::new("/"));
    let Ok(relative_path) = Path::new(ACCOUNTS).strip_prefix(start) else { return Ok(false) };
    let entry = match view.lookup(snapshot, Path::new(ACCOUNTS)).await {
        Err(error) if matches!(error.kind, error::Kind::NotFound | error::Kind::Corrupt) => return Ok(false),
        entry => entry?,
    };
    let What::File { len, .. } = entry.what else { return Ok(false) };
    if !is_selected(relative_path, selector) {
        return Ok(false);
    }

    // If the target has no such file, no overwrite policy can keep one.
    let Some(target) = prepared.directory.clone() else { return Ok(true) };
    let Ok(existing) = context.run(move || destination::stat_below(target, relative_path)).await else {
        return Ok(true);
    };
    let wanted = prepared.rights.attributes(Kind::File, &entry.attributes, 0, Vec::new(), &mut Left::default());
    // An interrupted restore may have written it already.
    let is_same = existing.len == len && existing.mtime == wanted.mtime;
    Ok(is_same || !run.options.overwrite.keeps_file(&existing, &wanted, len))
}
