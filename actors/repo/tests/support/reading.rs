//! Lists and compares snapshots by their commit objects.

use protocol::{
    format::tree::Entry,
    names::ObjectName,
    path::{Path, PathBuf},
};
use repo::{DiffSummary, DirectorySizer, IndexSegments, PathChange, RepoContext, RepoError, SnapshotView};

pub struct ListRun {
    pub snapshot: ObjectName,
    pub segments: IndexSegments,
    pub path: PathBuf,
    pub recursive: bool,
}

pub async fn ls(
    context: &RepoContext,
    run: ListRun,
    visit: &mut (dyn FnMut(&Path, &Entry) -> bool + Send),
) -> Result<(), RepoError> {
    let view = SnapshotView::new(context.clone(), run.segments);
    let snapshot = view.open_snapshot(run.snapshot).await?;
    let sizes = &mut DirectorySizer::with_budget(0);
    repo::ls_with_sizes(&view, &snapshot, &run.path, run.recursive, sizes, &mut |path, entry, _| visit(path, entry))
        .await
}

#[derive(Clone)]
pub struct DiffRun {
    pub before: ObjectName,
    pub after: ObjectName,
    pub segments: IndexSegments,
    pub path: PathBuf,
}

pub async fn diff(
    context: &RepoContext,
    run: DiffRun,
    visit: &mut (dyn FnMut(&PathChange<'_>) -> bool + Send),
) -> Result<DiffSummary, RepoError> {
    let view = SnapshotView::new(context.clone(), run.segments);
    let (before, after) = (view.open_snapshot(run.before).await?, view.open_snapshot(run.after).await?);
    repo::compare_snapshots(&view, &before, &after, &run.path, visit).await
}
