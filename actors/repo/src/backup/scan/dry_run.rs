//! The dry run of a backup. It is the real walk, except that files are opened and not read, and batches are dropped.

use std::sync::Arc;

use protocol::{ids::SeriesId, names::ObjectName, path::PathBuf};
use tokio_util::sync::CancellationToken;

use super::{
    Need, ParentChunks, Step, Supply,
    disks::{Disks, volumes::Volumes},
    output::dry_run::{Dry, DryRunListener, DryRunOutcome},
    scanner::{Scanner, ScannerArguments},
};
use crate::{
    backup::{
        parents::baseline::files_at,
        rules::Rules,
        sources::{self, plan::Plan},
    },
    buffers::Buffers,
    chunker::Cutter,
    context::Context,
    error::{self, RepoError},
    index::Segments,
    problems::Problems,
    progress::Progress,
    view::{
        View,
        snapshot::{self, Snapshot},
    },
};

/// Reports what a backup of `sources` would store and exclude. `parents` has its series and the commits that it would
/// build on, newest first, with their index: only they show that a directory has become empty.
#[env::boxed]
pub async fn dry_run(
    context: Context,
    sources: Vec<PathBuf>,
    rules: Rules,
    parents: Option<(SeriesId, Vec<ObjectName>, Segments)>,
    listener: DryRunListener,
    progress: Arc<Progress>,
    cancel: CancellationToken,
) -> Result<DryRunOutcome, RepoError> {
    let files = context.files.clone();
    let clock = context.clock.clone();
    let blocking = context.blocking.clone();
    let keys = context.keys.clone();
    let buffers = Arc::new(Buffers::new(1));
    let scanner_buffers = buffers.clone();
    let scanner_cancel = cancel.clone();
    let series = parents.as_ref().map(|(series, ..)| *series);
    let (parent_commits, view) =
        parents.map(|(_, commits, segments)| (commits, View::new(context.clone(), segments))).unzip();

    let create_scanner = move |parents: Vec<Snapshot>| {
        let mut disks = Disks::default();
        for parent in parents.iter().filter(|parent| Some(parent.commit.series) == series) {
            disks.expect_from(parent, &keys, &rules);
        }
        sources::check(&*files, &sources, &rules, &progress)?;
        let (matcher, protected) = sources::prepare(&*files, &sources, &rules, &progress)?;
        let listing = Dry::new(listener, scanner_cancel.clone());
        let arguments = ScannerArguments {
            blocking,
            files,
            clock,
            cutter: Cutter::new(&keys.domain.chunker, &keys.secrets.gear)?,
            keys,
            buffers: scanner_buffers,
            progress,
            plan: Plan::new(&sources)?,
            matcher,
            protected,
            parents: parents.iter().map(|parent| parent.manifest.directory()).collect(),
            previous_at: parents.last().map(files_at),
            volumes: Volumes::new(parents.first().map(|newest| newest.manifest.volumes.clone()).unwrap_or_default()),
            disks,
            parent_chunks: ParentChunks { suspects: Arc::default(), known: Arc::default() },
            wind_up: scanner_cancel,
        };
        Ok::<_, RepoError>(Box::new(Scanner::with(arguments, Some(listing))))
    };

    let walk = Box::pin(async {
        let mut parents = Vec::new();
        for commit in parent_commits.unwrap_or_default() {
            parents.extend(unless_damaged(snapshot::show(&context, commit).await)?);
        }

        let mut scanner = context.run(move || create_scanner(parents)).await?;
        let mut problems = Problems::default();
        while !scanner.has_finished() {
            let step;
            (step, scanner) = context.run(move || (scanner.step(), scanner)).await;
            match (step, &view) {
                _ if cancel.is_cancelled() => return Err(RepoError::cancelled()),
                (Step::Batch(batch), _) => {
                    problems.merge(batch.problems);
                    buffers.give(batch.data);
                }
                (Step::Need(request), Some(View { trees, .. })) => scanner.supply(match request {
                    Need::Names(branch) => Supply::Names(unless_damaged(trees.names(&branch).await)?),
                    Need::Pieces(list) => Supply::Pieces(unless_damaged(trees.pieces(&list).await)?),
                }),
                (Step::Need(_), None) => return Err(RepoError::internal("a dry run asked for a parent snapshot")),
                (Step::Failed(error), _) => return Err(error),
            }
        }
        Ok(DryRunOutcome { problems, ..scanner.into_dry_run_outcome() })
    });
    cancel.run_until_cancelled(walk).await.unwrap_or_else(|| Err(RepoError::cancelled()))
}

/// As in a backup, a damaged part of a parent counts as absent.
fn unless_damaged<T>(result: Result<T, RepoError>) -> Result<Option<T>, RepoError> {
    match result {
        Err(error) if matches!(error.kind, error::Kind::Corrupt | error::Kind::NotFound | error::Kind::Invalid) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}
