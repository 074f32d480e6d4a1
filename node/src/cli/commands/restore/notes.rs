//! The warnings and notes around a restore: what it may overwrite, and which files it does not bring back.

use actors_client::{
    SnapshotReader,
    snapshots::{FolderState, newest_with_files},
};
use control::snapshots::in_time_order;
use node_host::{human, text::path_word};
use node_session::{
    reader::ReaderSession,
    selection::{CautionLevel, CautionWording},
    terminal::output::CommandOutput,
};
use protocol::{path::Path, replicated::SnapshotRecord};
use repo::PathRegion;

use super::{RestoreArgs, selection::absolute_paths};
use crate::cli::commands::running_system;

/// Warns if the running system's configuration is replaced without the user having selected it.
pub(super) async fn warn_of_running_system(
    reader: &mut dyn SnapshotReader,
    args: &RestoreArgs,
    state: &FolderState,
    target: &Path,
    output: CommandOutput,
) {
    let is_from_root = args.source.path.as_deref().is_none_or(|path| path == Path::new("/"));
    let is_whole = is_from_root && args.paths.is_empty() && args.include.is_empty();
    // The restore itself reports a snapshot that cannot be read.
    if is_whole
        && running_system::is_at_risk(target, args.overwrite, &args.exclude)
        && let Ok(shown) = reader.show(state.snapshot()).await
    {
        let sources = PathRegion::of(repo::sources(&shown));
        let restored = state.layers[1..].iter().fold(sources, |restored, part| restored.union(&part.region));
        running_system::warn(|file| restored.contains(file), output);
    }
}

/// Names the snapshot that still has files in the folders, after a restore that has written none.
pub(super) async fn warn_of_emptied_folder(session: &ReaderSession, snapshot: &SnapshotRecord, args: &RestoreArgs) {
    let start = args.source.path.as_deref();
    let folders =
        if args.paths.is_empty() { vec![start.unwrap_or(Path::new("/")).into()] } else { absolute_paths(args) };
    let Ok(records) = session.catalog.records().await else { return };
    let Ok(mut reader) = session.catalog.lock_reader().await else { return };
    let records = in_time_order(records.iter().filter(|record| !reader.has_clone() || reader.is_own_snapshot(record)));
    let search = newest_with_files(&mut **reader, &records, snapshot, &folders);
    let Ok(Some(older)) = search.await else { return };
    if session.cautions.larger_snapshots().contains(&older.id) {
        return;
    }

    let id = older.id.short();
    let address = start.map_or_else(|| id.to_string(), |start| format!("{id}:{}", path_word(start)));
    let text = format!(
        "Snapshot {} has no files there. The last one with files is {id} from {}. To get them, repeat this command \
         with {address}.",
        snapshot.id.short(),
        human::time(older.taken_at())
    );
    session.cautions.show_worded(CautionWording {
        kind: "emptied",
        level: CautionLevel::Warning,
        text,
        alternative: None,
    });
}
