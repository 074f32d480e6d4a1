//! Finds out whether a restore brings back the list of accounts.
//!
//! The restored files must then agree with that list, so their owners keep their numbers. Mapping them by the accounts
//! of the running system would give one service's files to another.

use env::files::Kind;
use protocol::{format::tree::EntryContent, path::Path};

use super::privileges::SkippedAttributes;
use crate::{
    context::RepoContext,
    error::{self, RepoError},
    restore::{
        RestoreRun,
        plan::select::RestoreSelector,
        target::{destination, prepare::PreparedTarget},
    },
    view::{SnapshotView, snapshot::Snapshot},
};

/// The file that gives user names their numbers.
pub const PASSWD_PATH: &str = "/etc/passwd";

/// Whether the target will have the snapshot's /etc/passwd after the run. Owners must then keep their stored ids,
/// instead of being mapped by the accounts of the running system.
pub async fn will_restore_passwd(
    context: &RepoContext,
    (view, snapshot): (&SnapshotView, &Snapshot),
    run: &RestoreRun,
    selector: &RestoreSelector,
    prepared: &PreparedTarget,
) -> Result<bool, RepoError> {
    let start = run.path.as_deref().unwrap_or(Path::new("/"));
    let Ok(relative_path) = Path::new(PASSWD_PATH).strip_prefix(start) else { return Ok(false) };
    let entry = match view.require_entry(snapshot, Path::new(PASSWD_PATH)).await {
        Err(error) if matches!(error.kind, error::RepoErrorKind::NotFound | error::RepoErrorKind::Corrupt) => {
            return Ok(false);
        }
        entry => entry?,
    };
    let EntryContent::File { len, .. } = entry.what else { return Ok(false) };
    if !selector.selects_path(relative_path, false) {
        return Ok(false);
    }

    // If the target has no such file, no overwrite policy can keep one.
    let Some(target) = prepared.directory.clone() else { return Ok(true) };
    let Ok(existing) = context.run_blocking(move || destination::stat_below(target, relative_path)).await else {
        return Ok(true);
    };
    let flags = 0;
    let wanted = prepared.rights.settable_attributes(
        Kind::File,
        &entry.attributes,
        flags,
        Vec::new(),
        &mut SkippedAttributes::default(),
    );
    // An interrupted restore may have written it already.
    let is_same = existing.len == len && existing.mtime == wanted.mtime;
    Ok(is_same || !run.options.overwrite.keeps_file(&existing, &wanted, len))
}
