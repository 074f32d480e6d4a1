//! Adds up the size of the files that a restore selects, for the progress display.
//!
//! Invariant: nothing depends on the result. It reads only tree nodes that the restore reads too.

use std::{convert::Infallible, sync::Arc, time::Duration};

use protocol::{
    format::tree::EntryContent,
    path::{Path, PathBuf},
};

use super::select::{RestoreSelection, RestoreSelector, SelectionVerdict};
use crate::{
    error::RepoError,
    progress::RunProgress,
    restore::{RestoreRun, plan},
    view::{
        SnapshotView,
        walk::{SnapshotWalk, WalkEvent},
    },
};

/// The delay before the total size is measured. Shorter restores need no total.
const MEASURE_AFTER: Duration = Duration::from_secs(2);

/// Gives `progress` the total of a long restore. It never returns, so that only the restore ends the caller's
/// `select!`. The restore itself reports any error.
pub(in crate::restore) async fn report_total(
    view: SnapshotView,
    run: RestoreRun,
    progress: Arc<RunProgress>,
) -> Infallible {
    // The restore of another snapshot may have used the same counters.
    let done_before = progress.bytes.get();
    view.context.clock.sleep(MEASURE_AFTER).await;
    if let Ok(size) = restore_size(view, run).await {
        progress.set_estimated_bytes(done_before + size);
    }
    std::future::pending().await
}

/// The total length of the files that the run restores. Hard links may count once for each name.
pub async fn restore_size(view: SnapshotView, mut run: RestoreRun) -> Result<u64, RepoError> {
    let ignores_case = view.context.files.system().ignores_case();
    let snapshot = view.open_snapshot(run.snapshot).await?;
    // The manifest has the total of the whole snapshot, which saves the walk.
    if run.path.is_none() && run.options.selection == RestoreSelection::default() {
        return Ok(snapshot.manifest.stats.bytes_source);
    }

    Box::pin(plan::respell_paths(&view, &snapshot, &mut run)).await?;
    let selector = RestoreSelector::new(&run.options.selection, run.path.as_deref(), &run.target, ignores_case)?;
    let content = match view.require_entry(&snapshot, run.path.as_deref().unwrap_or(Path::new("/"))).await?.what {
        EntryContent::Directory { content } => content,
        EntryContent::File { len, .. } => return Ok(len),
        _ => return Ok(0),
    };

    let root = PathBuf::from("/");
    let mut walk = SnapshotWalk::new(root.clone(), content);
    // For each open directory, whether the patterns include it.
    let mut included = Vec::new();
    let mut total = 0_u64;
    while let Some(event) = walk.next(&view.trees).await? {
        let is_parent_included = included.last() == Some(&true);
        let evaluate = |path: &Path, is_dir: bool| {
            selector.evaluate(path.strip_prefix(&root).unwrap_or(path), is_dir, is_parent_included)
        };
        match event {
            WalkEvent::Enter(path, _) => {
                let (verdict, is_included) = evaluate(&path, true);
                included.push(is_included);
                if verdict == SelectionVerdict::Excluded {
                    walk.skip_directory();
                }
                // Cached nodes are read without waiting, and the restore shares this task.
                tokio::task::yield_now().await;
            }
            WalkEvent::Leave(_) => _ = included.pop(),
            WalkEvent::NonDirectory(path, entry) => {
                if let EntryContent::File { len, .. } = entry.what
                    && evaluate(&path, false).0 == SelectionVerdict::Selected
                {
                    total = total.saturating_add(len);
                }
            }
            WalkEvent::Damaged(..) | WalkEvent::Withheld(_) => {}
        }
    }
    Ok(total)
}
