//! The warnings and notes around a restore: what it may overwrite, and which files it does not bring back.

use actors_client::{SnapshotReader, snapshots::FolderParts};
use control::snapshots::JobNames;
use node_host::human;
use node_session::{
    reader::ReaderSession, render::run_result::note_never_saved, restore::other_jobs, terminal::output::CommandOutput,
};
use protocol::{path::Path, replicated::SnapshotRecord};
use repo::RestoreOutcome;

use super::{
    RestoreArgs,
    report::snapshot_label,
    selection::{named_folders, restores_other_jobs},
};
use crate::cli::commands::running_system;

/// Warns if the running system's configuration is replaced without the user having selected it.
pub(super) async fn warn_of_running_system(
    reader: &mut dyn SnapshotReader,
    args: &RestoreArgs,
    snapshot: &SnapshotRecord,
    target: &Path,
    output: CommandOutput,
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

/// Warns of the parts that other jobs hold and that were not restored. Returns whether the user has asked for any.
pub(super) fn warn_of_other_jobs(
    session: &ReaderSession,
    args: &RestoreArgs,
    parts: &FolderParts,
    target: &Path,
) -> bool {
    let has_added = restores_other_jobs(session, args);
    let start = args.source.path.as_deref();
    let lacking = parts.found.iter().filter(|part| part.is_on_request || !has_added);
    let mut warnings: Vec<_> =
        lacking.map(|part| other_jobs::lacking_with_command(parts, part, start, target, args.overwrite)).collect();

    let wants_whole = other_jobs::wants_whole_folders(&session.catalog, &args.source, &named_folders(args));
    if wants_whole && let Some(error) = &parts.error {
        warnings.push(other_jobs::unchecked_warning(error));
    }
    // Patterns may have ruled the part out.
    let has_patterns = !args.include.is_empty() || !args.exclude.is_empty();
    let lacks_part = wants_whole && !has_patterns && !warnings.is_empty();
    for warning in warnings {
        session.cautions.show_worded(warning);
    }
    lacks_part
}

/// Says where to look for files that the user may expect and that this snapshot does not have.
pub(super) fn note_absent_files(
    outcome: &RestoreOutcome,
    other_series: &[SnapshotRecord],
    names: &JobNames,
    output: CommandOutput,
) {
    note_never_saved(outcome.backup_problems, output);
    if !other_series.is_empty() {
        let newest: Vec<_> = other_series.iter().map(|other| snapshot_label(other, names)).collect();
        output.note(&format!(
            "Note: this machine also has snapshots of a different set of source paths. The newest are: {}.",
            newest.join(", ")
        ));
    }
}

pub(super) fn note_full_disk(item_count: u64, resume: &str, output: CommandOutput) {
    let items = human::counted(item_count, "item");
    output.note(&format!("There was not enough disk space for {items}. To resume, free some space, then {resume}."));
}
