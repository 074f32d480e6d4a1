//! The dry run of a backup. It is the real walk, except that files are opened and not read, and batches are dropped.

use std::sync::Arc;

use protocol::{ids::SeriesId, limits, names::ObjectName, path::PathBuf};
use tokio_util::sync::CancellationToken;

use super::{
    ParentChunks, ParentNode, ParentNodeRequest, WalkStep,
    disks::{ExpectedDisks, volumes::VolumeTable},
    output::dry_run::{DryRunListener, DryRunListing, DryRunOutcome},
    scanner::{ScannerArguments, SourceScanner},
};
use crate::{
    backup::{
        parents::baseline::time_of_files,
        rules::BackupRules,
        sources::{self, plan::SourceTree},
    },
    buffers::BufferPool,
    chunker::ChunkCutter,
    context::RepoContext,
    error::{self, RepoError},
    index::IndexSegments,
    problems::FileProblems,
    progress::RunProgress,
    view::{
        SnapshotView,
        snapshot::{self, Snapshot},
    },
};

/// Reports what a backup of `sources` would store and exclude. `parents` has its series and the commits that it would
/// build on, newest first, with their index: only they show that a directory has become empty.
#[env::boxed]
pub async fn dry_run(
    context: RepoContext,
    sources: Vec<PathBuf>,
    rules: BackupRules,
    parents: Option<(SeriesId, Vec<ObjectName>, IndexSegments)>,
    listener: DryRunListener,
    progress: Arc<RunProgress>,
    cancel: CancellationToken,
) -> Result<DryRunOutcome, RepoError> {
    let files = context.files.clone();
    let clock = context.clock.clone();
    let blocking = context.blocking.clone();
    let keys = context.keys.clone();
    let scanner_cancel = cancel.clone();
    let series = parents.as_ref().map(|(series, ..)| *series);
    let (parent_commits, view) =
        parents.map(|(_, commits, segments)| (commits, SnapshotView::new(context.clone(), segments))).unzip();

    let create_scanner = move |parents: Vec<Snapshot>| {
        let mut disks = ExpectedDisks::default();
        for parent in parents.iter().filter(|parent| Some(parent.commit.series) == series) {
            disks.expect_from(parent, &keys, &rules);
        }
        sources::check_any_usable(&*files, &sources, &rules, &progress)?;
        let (matcher, protected) = sources::prepare_rules(&*files, &sources, &rules, &progress)?;
        let listing = DryRunListing::new(listener, scanner_cancel.clone());
        let arguments = ScannerArguments {
            blocking,
            files,
            clock,
            cutter: ChunkCutter::new(&keys.domain.chunker, &keys.secrets.gear_table)?,
            keys,
            buffers: BufferPool::new(limits::MEMORY_BYTES_MIN),
            progress,
            source_tree: SourceTree::new(&sources)?,
            matcher,
            protected_dirs: protected,
            parent_roots: parents.iter().map(|parent| parent.manifest.root_directory()).collect(),
            oldest_parent_time: parents.last().map(time_of_files),
            volumes: VolumeTable::new(
                parents.first().map(|newest| newest.manifest.volumes.clone()).unwrap_or_default(),
            ),
            disks,
            parent_chunks: ParentChunks { suspects: Arc::default(), known: Arc::default() },
            end_part: scanner_cancel,
        };
        Ok::<_, RepoError>(Box::new(SourceScanner::with_dry_run(arguments, Some(listing))))
    };

    let walk = Box::pin(async {
        let mut parents = Vec::new();
        for commit in parent_commits.unwrap_or_default() {
            parents.extend(unless_damaged(snapshot::load_snapshot(&context, commit).await)?);
        }

        let mut scanner = context.run_blocking(move || create_scanner(parents)).await?;
        let mut problems = FileProblems::default();
        while !scanner.has_finished() {
            let step;
            (step, scanner) = context.run_blocking(move || (scanner.step(), scanner)).await;
            match (step, &view) {
                _ if cancel.is_cancelled() => return Err(RepoError::cancelled()),
                (WalkStep::Batch(batch), _) => problems.merge(batch.problems),
                (WalkStep::NeedsParentNode(request), Some(SnapshotView { trees, .. })) => {
                    scanner.supply_parent_node(match request {
                        ParentNodeRequest::DirectoryNode(branch) => {
                            ParentNode::DirectoryNode(unless_damaged(trees.node_names(&branch).await)?)
                        }
                        ParentNodeRequest::PieceList(list) => {
                            ParentNode::PieceList(unless_damaged(trees.read_piece_list(&list).await)?)
                        }
                    })
                }
                (WalkStep::NeedsParentNode(_) | WalkStep::NeedsEarlierNode(_) | WalkStep::AwaitsNextRound, _) => {
                    return Err(RepoError::internal("a dry run asked for a tree that it lacks"));
                }
                (WalkStep::Failed(error), _) => return Err(error),
            }
        }
        Ok(DryRunOutcome { problems, ..scanner.into_dry_run_outcome() })
    });
    cancel.run_until_cancelled(walk).await.unwrap_or_else(|| Err(RepoError::cancelled()))
}

/// As in a backup, a damaged part of a parent counts as absent.
fn unless_damaged<T>(result: Result<T, RepoError>) -> Result<Option<T>, RepoError> {
    match result {
        Err(error)
            if matches!(
                error.kind,
                error::RepoErrorKind::Corrupt | error::RepoErrorKind::NotFound | error::RepoErrorKind::Invalid
            ) =>
        {
            Ok(None)
        }
        result => result.map(Some),
    }
}
