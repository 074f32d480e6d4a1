//! The dry run of a backup. It is the real walk, except that files are opened and not read, and batches are dropped.

use std::sync::Arc;

use env::files::{Directory, Kind, Metadata, Name, Names};
use protocol::{
    codec::blob::Blob,
    format::tree::{Entry, What},
    ids::SeriesId,
    names::ObjectName,
    path::{OsStr, Path, PathBuf},
};
use tokio_util::sync::CancellationToken;

use super::{Disks, Need, Scanner, ScannerArguments, Step, Supply, Volumes};
use crate::{
    backup::{baseline::files_at, batch::Item, plan::Plan, rules::Rules, sources},
    buffers::Buffers,
    chunker::Cutter,
    context::Context,
    error::{self, RepoError},
    index::Segments,
    paths,
    problems::Problems,
    progress::Progress,
    view::{View, snapshot::Snapshot},
};

/// The size of an excluded directory leaves out deeper levels, because each level takes a stack frame.
const MEASURED_DEPTH_MAX: usize = 64;

/// A path that a backup would store or exclude.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DryRunEntry {
    /// The absolute path.
    pub path: PathBuf,
    /// Whether it is a directory.
    pub is_directory: bool,
    /// The size of a file, or of the files in an excluded directory. Excluded file systems are not measured.
    pub bytes: Option<u64>,
    /// The reason why it is excluded, as a clause. `None` if it would be stored.
    pub excluded: Option<String>,
}

/// Receives the findings of a dry run in the order of the walk, on any thread.
pub type DryRunListener = Arc<dyn Fn(&DryRunEntry) + Send + Sync>;

/// The totals of a dry run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DryRunOutcome {
    /// Regular files.
    pub files: u64,
    /// Directories, including those that lead to the sources.
    pub directories: u64,
    /// Symbolic links, pipes, sockets and devices.
    pub others: u64,
    /// The length of all files, with hard links counted once.
    pub bytes: u64,
    /// Exclusions. A directory counts as one.
    pub excluded: u64,
    /// The length of the excluded files, as far as they were measured.
    pub bytes_excluded: u64,
    /// The paths that could not be backed up.
    pub problems: Problems,
}

/// The state of a scanner that makes a dry run.
pub(super) struct Dry {
    listener: DryRunListener,
    outcome: DryRunOutcome,
}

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
    let wind_up = cancel.clone();
    let series = parents.as_ref().map(|(series, ..)| *series);
    let (commits, view) = parents.map(|(_, commits, segments)| (commits, View::new(context.clone(), segments))).unzip();

    let start = move |parents: Vec<Snapshot>| {
        let mut disks = Disks::default();
        let of_series = parents.iter().filter(|parent| Some(parent.commit.series) == series);
        for parent in of_series {
            disks.expect_from(parent, &keys, &rules);
        }
        sources::check(&*files, &sources, &rules, &progress)?;
        let (matcher, protected) = sources::prepare(&*files, &sources, &rules, &progress)?;
        let arguments = ScannerArguments {
            blocking,
            files,
            clock,
            cutter: Cutter::new(&keys.domain.chunker, &keys.secrets.gear)?,
            keys,
            buffers: Arc::new(Buffers::new(1)),
            progress,
            plan: Plan::new(&sources)?,
            matcher,
            protected,
            parents: parents.iter().map(|parent| parent.manifest.directory()).collect(),
            previous_at: parents.last().map(files_at),
            volumes: Volumes::new(parents.first().map(|newest| newest.manifest.volumes.clone()).unwrap_or_default()),
            disks,
            suspects: Arc::default(),
            known: Arc::default(),
            wind_up,
        };
        Ok::<_, RepoError>(Box::new(Scanner::with(
            arguments,
            Some(Dry { listener, outcome: DryRunOutcome::default() }),
        )))
    };

    let walk = Box::pin(async {
        let mut parents = Vec::new();
        for commit in commits.unwrap_or_default() {
            parents.extend(unless_damaged(crate::show(&context, commit).await)?);
        }

        let mut scanner = context.run(move || start(parents)).await?;
        let mut problems = Problems::default();
        while !scanner.ended {
            let step;
            (step, scanner) = context.run(move || (scanner.step(), scanner)).await;
            match (step, &view) {
                _ if cancel.is_cancelled() => return Err(RepoError::cancelled()),
                (Step::Batch(batch), _) => {
                    problems.merge(batch.problems);
                    scanner.buffers.give(batch.data);
                }
                (Step::Need(need), Some(View { trees, .. })) => scanner.supply(match need {
                    Need::Names(branch) => Supply::Names(unless_damaged(trees.names(&branch).await)?),
                    Need::Pieces(list) => Supply::Pieces(unless_damaged(trees.pieces(&list).await)?),
                }),
                (Step::Need(_), None) => return Err(RepoError::internal("a dry run asked for a parent snapshot")),
                (Step::Failed(error), _) => return Err(error),
            }
        }
        Ok(DryRunOutcome { problems, ..scanner.dry.map(|dry| dry.outcome).unwrap_or_default() })
    });
    cancel.run_until_cancelled(walk).await.unwrap_or_else(|| Err(RepoError::cancelled()))
}

/// As in a backup, a damaged part of a parent counts as absent.
fn unless_damaged<T>(read: Result<T, RepoError>) -> Result<Option<T>, RepoError> {
    match read {
        Err(error) if matches!(error.kind, error::Kind::Corrupt | error::Kind::NotFound | error::Kind::Invalid) => {
            Ok(None)
        }
        read => read.map(Some),
    }
}

impl Scanner {
    /// Takes a file that could be opened as if it had been read.
    pub(super) fn pretend_read(&mut self, name: Blob, metadata: &Metadata) {
        let what = What::File { len: metadata.len, content: Vec::new() };
        let entry = Entry::new(name, self.attributes(metadata), what);
        let linked = self.links.remember(&entry, 1);
        self.item(Item::Whole { entry, linked }, 0);
        self.progress.files.add(1);
        self.progress.bytes.add(metadata.len);
    }

    /// Reports an entry of the directory being walked.
    pub(super) fn report_stored(&mut self, entry: &Entry, is_hard_link: bool) {
        let Some(Dry { listener, outcome }) = &mut self.dry else { return };
        let (count, bytes) = match entry.what {
            What::File { len, .. } => (&mut outcome.files, Some(len)),
            What::Directory { .. } => (&mut outcome.directories, None),
            _ => (&mut outcome.others, None),
        };
        *count += 1;
        outcome.bytes = outcome.bytes.saturating_add(bytes.filter(|_| !is_hard_link).unwrap_or(0));
        let is_directory = matches!(entry.what, What::Directory { .. });
        listener(&DryRunEntry { path: paths::join(&self.path, &entry.name), is_directory, bytes, excluded: None });
    }

    /// Reports an excluded entry of the directory `here`.
    pub(super) fn report_excluded(&mut self, here: &dyn Directory, path: &Path, reason: &str) {
        if self.dry.is_none() {
            return;
        }
        let Ok(name) = Name::last_of(path) else { return };
        let Ok(parent) = here.metadata() else { return };
        let is_directory = here.stat_cached(name).is_ok_and(|found| found.kind == Kind::Directory);
        let bytes = self.measure(here, name, parent.device, 0);
        self.report(DryRunEntry { path: path.into(), is_directory, bytes, excluded: Some(reason.into()) });
    }

    /// Reports a directory that is stored without its contents. `names` are those of them that can be measured.
    pub(super) fn report_emptied(&mut self, path: &Path, names: Option<(&dyn Directory, &Names)>, reason: &str) {
        if self.dry.is_none() {
            return;
        }
        let bytes = names.and_then(|(directory, names)| {
            let device = directory.metadata().ok()?.device;
            let sizes = names.iter().filter_map(|name| self.measure(directory, Name::new(name).ok()?, device, 0));
            Some(sizes.fold(0, u64::saturating_add))
        });
        let excluded = Some(format!("its contents are excluded, because {reason}"));
        self.report(DryRunEntry { path: path.into(), is_directory: true, bytes, excluded });
    }

    fn report(&mut self, entry: DryRunEntry) {
        let Some(Dry { listener, outcome }) = &mut self.dry else { return };
        outcome.excluded += 1;
        outcome.bytes_excluded = outcome.bytes_excluded.saturating_add(entry.bytes.unwrap_or(0));
        listener(&entry);
    }

    /// The length of the files at and below a name. As in the walk, another file system is never asked.
    fn measure(&self, here: &dyn Directory, name: Name<'_>, device: u64, depth: usize) -> Option<u64> {
        let found = here.stat_cached(name).ok()?;
        match found.kind {
            Kind::File => Some(found.len),
            Kind::Directory if found.device == device && depth < MEASURED_DEPTH_MAX && !self.wind_up.is_cancelled() => {
                let directory = here.directory(name).ok()?;
                let names = directory.names().ok()?;
                let measure = |name: &OsStr| self.measure(&*directory, Name::new(name).ok()?, device, depth + 1);
                Some(names.iter().filter_map(measure).fold(0, u64::saturating_add))
            }
            _ => None,
        }
    }
}
