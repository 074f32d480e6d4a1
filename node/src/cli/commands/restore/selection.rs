//! Selects what a restore reads: the snapshots, and the paths in them.

use actors_client::snapshots::read_job_names;
use node_session::{
    error::CliError,
    reader::ReaderSession,
    restore::other_jobs::{self, ResolvedFolders},
    terminal::output::CommandOutput,
};
use protocol::{
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};

use super::{RestoreArgs, report::snapshot_label};

/// Resolves the address with the help of the `--path` values, and prints the snapshots that it means.
pub(super) async fn select_folders(
    session: &ReaderSession,
    args: &RestoreArgs,
    output: CommandOutput,
) -> Result<ResolvedFolders, CliError> {
    let mut resolved = Box::pin(ResolvedFolders::of(session, &args.source, &absolute_paths(args))).await?;
    // The snapshot's exclusions decide what is deleted, and they say nothing about the files of another job.
    if args.delete {
        resolved.state.leave_out_parts(&resolved.snapshot);
        if let Some(error) = resolved.state.error.clone() {
            let id = resolved.snapshot.id.short();
            return Err(CliError::from(error).hint(format!(
                "Nothing was changed, because --delete must spare the files of other jobs, and one of their snapshots \
                 cannot be read. To go by one snapshot alone, name {id} in place of `latest`."
            )));
        }
    }

    announce(session, &resolved.snapshot, output).await?;
    for part in &resolved.state.parts {
        output.status(&other_jobs::supplied_note(part).text);
        warn_of_failed_dumps(session, &part.record).await?;
    }
    Ok(resolved)
}

/// Prints the id and the time of the selected snapshot.
pub(super) async fn announce(
    session: &ReaderSession,
    snapshot: &SnapshotRecord,
    output: CommandOutput,
) -> Result<(), CliError> {
    let names = read_job_names(&mut **session.catalog.lock_reader().await?, std::slice::from_ref(snapshot)).await;
    output.status(&format!("Snapshot {}", snapshot_label(snapshot, &names)));
    warn_of_failed_dumps(session, snapshot).await
}

async fn warn_of_failed_dumps(session: &ReaderSession, snapshot: &SnapshotRecord) -> Result<(), CliError> {
    // The restore itself reports a manifest that cannot be read.
    if let Ok(contents) = session.catalog.lock_reader().await?.show(snapshot).await {
        session.cautions.show_failed_dumps(&contents);
    }
    Ok(())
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
