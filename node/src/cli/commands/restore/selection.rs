//! Selects what a restore reads: the snapshots, and the paths in them.

use actors_client::snapshots::{FolderState, read_job_names};
use node_host::human;
use node_session::{error::CliError, reader::ReaderSession, restore::layers, terminal::output::CommandOutput};
use protocol::{
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};

use super::RestoreArgs;

/// Resolves the address with the help of the `--path` values, and prints the snapshots that it means.
pub(super) async fn select_state(
    session: &ReaderSession,
    args: &RestoreArgs,
    output: CommandOutput,
) -> Result<FolderState, CliError> {
    let state = session.resolve_to_restore(&args.source, &absolute_paths(args)).await?;
    let first = state.snapshot();
    if args.delete && session.cautions.is_incomplete() {
        return Err(CliError::invalid(
            "nothing was changed, because --delete must spare the files of a snapshot that cannot be read",
        )
        .hint(format!("To go by one snapshot alone, name {} in place of `latest`.", first.id.short())));
    }

    let names = read_job_names(&mut **session.catalog.lock_reader().await?, std::slice::from_ref(first)).await;
    let job = names.name(first).filter(|job| !job.is_main()).map(|job| format!(" (job {job})")).unwrap_or_default();
    output.status(&format!("Snapshot {} from {}{job}", first.id.short(), human::time(first.taken_at())));
    warn_of_failed_dumps(session, first).await?;
    for layer in &state.layers[usize::from(!state.layers[0].only_adds)..] {
        output.status(&layers::supplied_note(layer));
        warn_of_failed_dumps(session, &layer.record).await?;
    }
    Ok(state)
}

async fn warn_of_failed_dumps(session: &ReaderSession, snapshot: &SnapshotRecord) -> Result<(), CliError> {
    // The restore itself reports a manifest that cannot be read.
    if let Ok(contents) = session.catalog.lock_reader().await?.show(snapshot).await {
        session.cautions.show_failed_dumps(&contents);
    }
    Ok(())
}

/// The values of --path as absolute paths in the snapshot.
pub(super) fn absolute_paths(args: &RestoreArgs) -> Vec<PathBuf> {
    let start = args.source.path.as_deref().unwrap_or(Path::new("/"));
    args.paths.iter().map(|path| start.join(below_start(path)).components().collect()).collect()
}

/// A value of --path, relative to the snapshot's root or to the path after the colon.
pub(super) fn below_start(path: &Path) -> &Path {
    path.strip_prefix("/").unwrap_or(path)
}
