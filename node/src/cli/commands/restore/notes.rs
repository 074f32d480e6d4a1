//! The warnings and notes around a restore: what it may overwrite, and which files it does not bring back.

use actors_client::{SnapshotReader, snapshots::newest_with_files};
use control::snapshots::{JobNames, in_time_order};
use node_host::{human, text::path_word};
use node_session::{
    reader::ReaderSession,
    render::run_result::note_never_saved,
    restore::{
        other_jobs::{RepeatedRestore, ResolvedFolders},
        target::OverwriteMode,
    },
    selection::{CautionLevel, CautionWording},
    terminal::output::CommandOutput,
};
use protocol::{path::Path, replicated::SnapshotRecord};
use repo::{PathRegion, RestoreOutcome};

use super::{RestoreArgs, report::snapshot_label};
use crate::cli::commands::running_system;

/// Warns if the running system's configuration is replaced without the user having selected it.
pub(super) async fn warn_of_running_system(
    reader: &mut dyn SnapshotReader,
    args: &RestoreArgs,
    resolved: &ResolvedFolders,
    target: &Path,
    output: CommandOutput,
) {
    let is_from_root = args.source.path.as_deref().is_none_or(|path| path == Path::new("/"));
    let is_whole = is_from_root && args.paths.is_empty() && args.include.is_empty();
    // The restore itself reports a snapshot that cannot be read.
    if is_whole
        && running_system::is_at_risk(target, args.overwrite, &args.exclude)
        && let Ok(shown) = reader.show(&resolved.snapshot).await
    {
        let sources = PathRegion::of(repo::sources(&shown));
        let restored = resolved.state.parts.iter().fold(sources, |restored, part| restored.union(&part.region));
        running_system::warn(|file| restored.contains(file), output);
    }
}

/// Warns of the parts that other jobs hold and that were not restored. Returns whether the user has asked for any.
pub(super) fn warn_of_other_jobs(
    session: &ReaderSession,
    args: &RestoreArgs,
    resolved: &ResolvedFolders,
    target: &Path,
) -> bool {
    let start = args.source.path.as_deref();
    resolved.warn(session, start, &args.paths);
    // This restore may have written an older version of a part.
    let overwrite = args.overwrite.unwrap_or(OverwriteMode::IfNewer);
    let repeated = RepeatedRestore {
        start,
        target,
        overwrite,
        deletes: args.delete,
        include: &args.include,
        exclude: &args.exclude,
    };
    for (state, part) in resolved.left_out() {
        repeated.warn_of(session, state, part);
    }
    // Patterns may have ruled out a part, but they say nothing about a snapshot that cannot be read.
    let has_patterns = !args.include.is_empty() || !args.exclude.is_empty();
    resolved.state.error.is_some() || !resolved.state.left_out.is_empty() && !has_patterns
}

/// Names the snapshot that still has files in the folders, after a restore that has written none.
pub(super) async fn warn_of_emptied_folder(session: &ReaderSession, resolved: &ResolvedFolders, start: Option<&Path>) {
    let Ok(records) = session.catalog.records().await else { return };
    let Ok(mut reader) = session.catalog.lock_reader().await else { return };
    let records = in_time_order(records.iter().filter(|record| !reader.has_clone() || reader.is_own_snapshot(record)));
    let search = newest_with_files(&mut **reader, &records, &resolved.snapshot, &resolved.folders);
    let Ok(Some(older)) = search.await else { return };
    if session.cautions.larger_snapshots().contains(&older.id) {
        return;
    }

    let id = older.id.short();
    let address = start.map_or_else(|| id.to_string(), |start| format!("{id}:{}", path_word(start)));
    let text = format!(
        "Snapshot {} has no files there. The last one with files is {id} from {}. To get them, repeat this command \
         with {address}.",
        resolved.snapshot.id.short(),
        human::time(older.taken_at())
    );
    session.cautions.show_worded(CautionWording {
        kind: "emptied",
        level: CautionLevel::Warning,
        text,
        alternative: None,
    });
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
