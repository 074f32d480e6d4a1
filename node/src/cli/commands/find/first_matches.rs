//! Shows the first matches of a long search while it runs.
//!
//! They go to stderr, because a row of the result counts the snapshots of a version, which is known only at the end.

use std::{pin::pin, time::Duration};

use actors_client::{
    snapshots,
    snapshots::{SearchResults, SnapshotCatalog},
};
use node_host::{human, text::safe_path};
use node_session::terminal::output::CommandOutput;
use protocol::{format::tree::Entry, ids::SnapshotId, path::Path};
use repo::{CancellationToken, NamePattern, RepoError};
use tokio::sync::mpsc;

/// A search that ends within this time prints only its result.
const QUIET_TIME: Duration = Duration::from_millis(200);
/// The number of matches that are shown early, which fits on a screen.
const SHOWN_MAX: usize = 20;

/// Searches the snapshots. If that takes longer than `QUIET_TIME`, it prints the first matches while it runs.
pub async fn find(
    catalog: &SnapshotCatalog,
    pattern: NamePattern,
    under: &Path,
    limit: usize,
    output: CommandOutput,
) -> Result<SearchResults, RepoError> {
    let (sender, mut matches) = mpsc::channel(SHOWN_MAX);
    let mut on_match = |snapshot: SnapshotId, path: &Path, _: &Entry| {
        if let Ok(slot) = sender.try_reserve() {
            slot.send(format!("  {}:{}", snapshot.short(), safe_path(path)));
        }
    };
    let never_cancelled = CancellationToken::new();
    let mut search = pin!(snapshots::find(catalog, pattern, under, limit, &mut on_match, &never_cancelled));
    if let Ok(results) = tokio::time::timeout(QUIET_TIME, &mut search).await {
        return results;
    }
    for shown in 0..SHOWN_MAX {
        let line = tokio::select! {
            results = &mut search => return results,
            Some(line) = matches.recv() => line,
        };
        if shown == 0 {
            let snapshots = human::counted(catalog.snapshots().len() as u64, "snapshot");
            output.status(&format!("Still searching {snapshots}. The first matches are:"));
        }
        output.status(&line);
    }
    search.await
}
