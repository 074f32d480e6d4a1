//! Selects what a restore reads: the snapshot, the paths in it, and the parts of them that other jobs back up.

use actors_client::snapshots::{FolderParts, read_job_names};
use control::snapshots::SnapshotRef;
use node_session::{
    error::CliError,
    reader::ReaderSession,
    restore::{other_jobs, target::OverwriteMode},
    terminal::output::CommandOutput,
};
use protocol::{
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};

use super::{RestoreArgs, report::snapshot_label};

/// Resolves the snapshot with the help of the `--path` values, and prints its id and time.
pub(super) async fn select_snapshot(
    session: &ReaderSession,
    args: &RestoreArgs,
    output: CommandOutput,
) -> Result<SnapshotRecord, CliError> {
    let snapshot = session.resolve(&args.source, &absolute_paths(args)).await?;

    let names = read_job_names(&mut **session.catalog.lock_reader().await?, std::slice::from_ref(&snapshot)).await;
    output.status(&format!("Snapshot {}", snapshot_label(&snapshot, &names)));
    // The restore itself reports a manifest that cannot be read.
    if let Ok(contents) = session.catalog.lock_reader().await?.show(&snapshot).await {
        session.cautions.show_failed_dumps(&contents);
    }
    Ok(snapshot)
}

/// The values of --path as absolute paths in the snapshot.
fn absolute_paths(args: &RestoreArgs) -> Vec<PathBuf> {
    let start = args.source.path.as_deref().unwrap_or(Path::new("/"));
    args.paths.iter().map(|path| start.join(below_start(path)).components().collect()).collect()
}

/// A value of --path, relative to the snapshot's root or to the path after the colon.
pub(super) fn below_start(path: &Path) -> &Path {
    path.strip_prefix("/").unwrap_or(path)
}

/// The paths that the user has named, as absolute paths in the snapshot.
pub(super) fn named_folders(args: &RestoreArgs) -> Vec<PathBuf> {
    if args.paths.is_empty() { Vec::from_iter(args.source.path.clone()) } else { absolute_paths(args) }
}

/// Finds what other jobs hold of the named folders, or else of the snapshot's sources. An id means one snapshot.
pub(super) async fn find_parts_of_other_jobs(
    session: &ReaderSession,
    args: &RestoreArgs,
    snapshot: &SnapshotRecord,
) -> Result<FolderParts, CliError> {
    if matches!(args.source.snapshot, SnapshotRef::IdPrefix(_)) {
        return Ok(FolderParts::default());
    }
    let named = named_folders(args);
    let is_bare = named.is_empty();
    let folders = if is_bare { vec!["/".into()] } else { named };
    Ok(other_jobs::find(&session.catalog, snapshot, &folders, is_bare).await?)
}

/// Whether the parts of other jobs are restored too.
pub(super) fn restores_other_jobs(session: &ReaderSession, args: &RestoreArgs) -> bool {
    other_jobs::wants_whole_folders(&session.catalog, &args.source, &named_folders(args)) && allows_other_jobs(args)
}

/// Whether the options allow the parts of other jobs. They never replace live files, such as a database that `main`
/// leaves to its own job. An --include would have to match in each snapshot.
pub(super) fn allows_other_jobs(args: &RestoreArgs) -> bool {
    let keeps_files = !args.delete && args.overwrite.is_none_or(|mode| mode == OverwriteMode::Never);
    keeps_files && args.include.is_empty()
}
