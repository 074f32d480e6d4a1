//! Adds up the size of the files that a restore selects, for the progress display.
//!
//! Invariant: nothing depends on the result. It reads only tree nodes that the restore reads too.

use std::{convert::Infallible, sync::Arc, time::Duration};

use protocol::{
    format::tree::What,
    path::{Path, PathBuf},
};

use super::select::{Chooser, Selection, Verdict};
use crate::{
    error::RepoError,
    progress::Progress,
    restore::{RestoreJob, plan},
    view::{
        View,
        walk::{Event, Walk},
    },
};

/// The delay before the total size is measured. Shorter restores need no total.
const MEASURE_AFTER: Duration = Duration::from_secs(2);

/// Gives `progress` the total of a long restore. The restore itself reports any error.
pub(in crate::restore) async fn report(view: View, run: RestoreJob, progress: Arc<Progress>) -> Infallible {
    // The restore of another snapshot may have used the same counters.
    let done_before = progress.bytes.get();
    view.context.clock.sleep(MEASURE_AFTER).await;
    if let Ok(size) = restore_size(view, run).await {
        progress.expect(done_before + size);
    }
    std::future::pending().await
}

/// The total length of the files that the run restores. Hard links may count once for each name.
pub async fn restore_size(view: View, mut run: RestoreJob) -> Result<u64, RepoError> {
    let ignores_case = view.context.files.system().ignores_case();
    let snapshot = view.snapshot(run.snapshot).await?;
    if run.path.is_none() && run.options.selection == Selection::default() {
        return Ok(snapshot.manifest.stats.bytes_source);
    }

    Box::pin(plan::respell(&view, &snapshot, &mut run)).await?;
    let selector = Chooser::new(&run.options.selection, run.path.as_deref(), &run.target, ignores_case)?;
    let content = match view.lookup(&snapshot, run.path.as_deref().unwrap_or(Path::new("/"))).await?.what {
        What::Directory { content } => content,
        What::File { len, .. } => return Ok(len),
        _ => return Ok(0),
    };

    let root = PathBuf::from("/");
    let mut walk = Walk::new(root.clone(), content);
    // For each open directory, whether the patterns include it.
    let mut included = Vec::new();
    let mut total = 0_u64;
    while let Some(event) = walk.next(&view.trees).await? {
        let is_parent_included = included.last() == Some(&true);
        let evaluate = |path: &Path, is_dir: bool| {
            selector.evaluate(path.strip_prefix(&root).unwrap_or(path), is_dir, is_parent_included)
        };
        match event {
            Event::Enter(path, _) => {
                let (verdict, is_included) = evaluate(&path, true);
                included.push(is_included);
                if verdict == Verdict::Out {
                    walk.skip();
                }
                // Cached nodes are read without waiting, and the restore shares this task.
                tokio::task::yield_now().await;
            }
            Event::Leave(_) => _ = included.pop(),
            Event::Other(path, entry) => {
                if let What::File { len, .. } = entry.what
                    && evaluate(&path, false).0 == Verdict::In
                {
                    total = total.saturating_add(len);
                }
            }
            Event::Damaged(..) | Event::Withheld(_) => {}
        }
    }
    Ok(total)
}
