//! The warnings and notes around a restore: what it may overwrite, and which files it does not bring back.

use actors_client::Reader;
use control::snapshots::{JobNames, SnapshotRef};
use node_host::human;
use node_session::{
    reader::ReaderSession, render::job_result::note_never_saved, restore::other_jobs, terminal::output::Output,
};
use protocol::{ids::SnapshotId, path::Path, replicated::SnapshotRecord};
use repo::RestoreOutcome;

use super::{Args, absolute_paths, described, resume_options};
use crate::cli::commands::running_system;

/// Warns if the running system's configuration is replaced without the user having selected it.
pub(super) async fn warn_of_running_system(
    reader: &mut dyn Reader,
    args: &Args,
    snapshot: &SnapshotRecord,
    target: &Path,
    output: Output,
) {
    let is_from_root = args.source.path.as_deref().is_none_or(|path| path == Path::new("/"));
    let is_whole = is_from_root && args.paths.is_empty() && args.include.is_empty();
    // The restore itself reports a snapshot that cannot be read.
    if is_whole
        && running_system::is_at_risk(target, args.overwrite, &args.exclude)
        && let Ok(shown) = reader.show(snapshot).await
    {
        running_system::warn(|file| repo::sources(&shown).any(|source| file.starts_with(&source)), output);
    }
}

/// Warns of the parts of a restore of `latest` that other jobs hold. Returns whether the user has asked for any.
pub(super) async fn warn_of_other_jobs(
    session: &ReaderSession,
    args: &Args,
    snapshot: &SnapshotRecord,
    target: &Path,
) -> bool {
    if matches!(args.source.snapshot, SnapshotRef::IdPrefix(_)) {
        return false;
    }
    let mut folders = absolute_paths(args);
    if folders.is_empty() {
        folders.extend(args.source.path.clone());
    }
    let parts = match other_jobs::find(&session.catalog, snapshot, &folders).await {
        Ok(parts) => parts,
        Err(error) => {
            tracing::warn!(error = error.full_message(), "cannot check whether another job holds a part of the files");
            return false;
        }
    };
    for part in &parts {
        session.cautions.show_worded(part.warning(args.source.path.as_deref(), target, args.overwrite));
    }

    // Without a path `latest` means one job, and patterns may have ruled the part out.
    let filter = session.catalog.filter();
    let is_one_job = folders.is_empty() || filter.job.is_some() || filter.needs_manifest();
    let has_patterns = !args.include.is_empty() || !args.exclude.is_empty();
    !(parts.is_empty() || is_one_job || has_patterns)
}

/// Says where to look for files that the user may expect and that this snapshot does not have.
pub(super) fn note_absent_files(
    outcome: &RestoreOutcome,
    other_series: &[SnapshotRecord],
    names: &JobNames,
    output: Output,
) {
    note_never_saved(outcome.never_saved, output);
    if !other_series.is_empty() {
        let newest: Vec<_> = other_series.iter().map(|other| described(other, names)).collect();
        output.note(&format!(
            "Note: this machine also has snapshots of a different set of source paths. The newest are: {}.",
            newest.join(", ")
        ));
    }
}

pub(super) fn note_full_disk(item_count: u64, id: SnapshotId, args: &Args, output: Output) {
    let option = resume_options(args.overwrite.is_some());
    // The advice names the id, because `latest` may be another snapshot by then.
    output.note(&format!(
        "There was not enough disk space for {}. Free some space, then restore {} again with {option} to resume.",
        human::counted(item_count, "item"),
        id.short()
    ));
}
