//! The backup job, a pipeline of actors.
//!
//! `reader` drives the walk (`scan`) and fills batches. One `encrypt_worker` for each core compresses and encrypts
//! them. `writer` orders them, builds packs and trees (`assembly`), and passes objects to the `upload` actors. All run
//! under `supervisor` for one lease; a `checkpoint` carries the walk and its open file to the next.
//!
//! Invariant: every batch and pack in flight holds memory credit, acquired before its data is read and released after
//! the upload. Nothing else bounds the mailboxes.

mod adopt_packs;
mod assembly;
mod batch;
mod built_in;
mod checkpoint;
mod encrypt_worker;
mod fs_snapshot;
mod import;
mod journal;
mod known_chunks;
mod matcher;
mod memory;
mod parent;
mod pending_objects;
mod plan;
mod protected;
mod read_ahead;
mod reader;
mod rule_files;
mod rule_record;
pub(crate) mod rule_replay;
mod rules;
mod scan;
mod segments;
mod size_estimate;
mod sources;
mod stream;
mod supervisor;
mod tool_data;
mod uplink;
mod upload;
mod worker_pool;
mod writer;

use std::{collections::BTreeSet, fmt, sync::Arc};

use protocol::{
    codec::blob::Blob,
    format::{commit::CommitFacts, manifest::Stats, platform::NotStored, reading::Reading, tree::Directory},
    ids::SnapshotId,
    limits,
    names::ObjectName,
    path::PathBuf,
    replicated::Lease,
    time::UnixMillis,
};
use ractor::{Actor, ActorCell};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use self::{
    assembly::{Assembly, AssemblyArguments},
    known_chunks::KnownChunks,
    memory::Memory,
    plan::Plan,
    reader::{Part, ReaderArguments},
    scan::{Disks, Scanner, ScannerArguments, Volumes},
    supervisor::{Root, RootArguments},
    writer::WriterArguments,
};
pub use self::{
    built_in::{BuiltIn, Skeleton},
    checkpoint::Checkpoint,
    fs_snapshot::{SnapshotFiles, SnapshotPlan},
    import::{EntrySource, ImportEntry, ImportKind, ImportMetadata, ImportOrigin},
    journal::{Journal, NoJournal, StoredPack},
    protected::ProtectedDirs,
    rules::Rules,
    scan::{DryRunEntry, DryRunListener, DryRunOutcome, dry_run},
    size_estimate::count,
    stream::Stream,
    tool_data::is_unnamed_snapshot,
    uplink::{Transfer, UploadMeter},
};
use crate::{
    chunker::Cutter,
    context::Context,
    damage::DamagedObjects,
    error::{Kind, RepoError},
    index::{Index, Segments, Suspects},
    problems::Problems,
    progress::Progress,
    view::{snapshot, trees::TreeReader},
};

/// The sources and settings of a backup.
#[derive(Clone)]
pub struct BackupJob {
    /// Absolute paths. They are stored under these paths.
    pub sources: Vec<PathBuf>,
    /// The exclusion rules.
    pub rules: Rules,
    /// A stream or an import that is stored in their place. The sources then only name its content.
    pub stream: Option<Stream>,
    /// The right to write, what may be reused, and the parent snapshot.
    pub lease: Lease,
    /// The machine's name.
    pub host: String,
    /// The snapshot's description.
    pub description: String,
    /// The snapshot's tags, for users and policies.
    pub tags: Vec<String>,
    /// The program and version that writes.
    pub program: String,
    /// The start time of the backup.
    pub started: UnixMillis,
    /// The most memory for data in flight. The job uses less on a small machine, and at least `limits::MEMORY_BYTES_MIN`.
    pub memory_bytes: usize,
    /// Objects uploaded at the same time, or `None` to find the best number. A slow link gets fewer.
    pub uploads: Option<usize>,
    /// Uncommitted packs of earlier leases. They are reused if the lease's view allows it.
    pub left: Vec<StoredPack>,
    /// Records the packs uploaded under this lease.
    pub journal: Arc<dyn Journal>,
    /// Pauses the walk and commits the data read so far as a part. The job triggers it itself when its commit is nearly
    /// full.
    pub wind_up: CancellationToken,
    /// The number of file bytes read after which `wind_up` is triggered.
    pub part_bytes: u64,
    /// Ends the job without a commit.
    pub cancel: CancellationToken,
}

impl fmt::Debug for BackupJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sources, lease, .. } = self;
        f.debug_struct("BackupJob").field("sources", sources).field("lease", &lease.id).finish_non_exhaustive()
    }
}

/// The result of a backup. It becomes a snapshot only when `facts` is committed to the ledger.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// The commit to propose to the orchestrators.
    pub facts: CommitFacts,
    /// The id the snapshot will have.
    pub snapshot: SnapshotId,
    /// The totals.
    pub stats: Stats,
    /// The cloud-only files and alternate data streams that were left out.
    pub not_stored: NotStored,
    /// The paths that could not be read.
    pub problems: Problems,
    /// The way in which each source was read. It is empty if no file system snapshots were asked for.
    pub readings: Vec<Reading>,
}

/// Ends the actors of a backup when its caller goes away.
struct Guard(ActorCell);

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.kill();
    }
}

/// Runs a backup up to and including the upload of the commit object. It resumes from `checkpoint`, if set, and leaves
/// a new one for the next lease. If the lease ends early, it fails with `Fenced` but still leaves a checkpoint.
pub async fn backup(
    context: Context,
    job: BackupJob,
    checkpoint: &mut Option<Checkpoint>,
    progress: Arc<Progress>,
) -> Result<Outcome, RepoError> {
    let cancel = job.cancel.clone();
    let done = tokio::select! {
        biased;
        () = cancel.cancelled() => Err(RepoError::cancelled()),
        result = Box::pin(run(context, job, checkpoint, progress)) => result,
    };
    if matches!(&done, Err(error) if error.kind == Kind::Poisoned) {
        // Something that the trees name is lost.
        *checkpoint = None;
    }
    done
}

async fn run(
    context: Context,
    job: BackupJob,
    checkpoint: &mut Option<Checkpoint>,
    progress: Arc<Progress>,
) -> Result<Outcome, RepoError> {
    check(&context, &job, checkpoint.is_some(), &progress).await?;
    let index = Arc::new(Index::new(context.clone(), Segments::of_view(&job.lease.view)));
    let parent = Parent::load(&context, &job, &index, checkpoint.as_ref().and_then(Checkpoint::commit)).await?;
    progress.expect(parent.bytes);
    let needed = checkpoint.as_ref().map_or(&[][..], |checkpoint| checkpoint.left(&job.lease));
    let recovered = adopt_packs::recover(&context, &job, needed, &index).await?;
    if recovered.segments.len() >= limits::SEGMENTS_WIND_UP {
        // The commit is full already.
        job.wind_up.cancel();
    }
    let known = Arc::new(KnownChunks::default());
    let known_trees = Arc::new(KnownChunks::default());
    let assembling = AssemblyArguments {
        keys: context.keys.clone(),
        cache: context.cache.clone(),
        known_trees: known_trees.clone(),
        left_trees: recovered.trees.clone(),
    };
    let trees = TreeReader::new(context.clone(), index.clone());
    let suspects = parent.suspects;
    let parent_commit = parent.newest;
    let cloud_counts = parent.cloud_counts;
    let warnings = progress.clone();
    let goes_on = checkpoint.is_some();
    let distrust = context.damaged.clone();
    let distrusted: BTreeSet<ObjectName> = distrust.keys().into_iter().map(|key| key.name).collect();
    let lease = job.lease.clone();
    let job = Arc::new(job);
    if let Some(checkpoint) = checkpoint {
        checkpoint.reliance().check(&context, &index, &trees, &lease).await?;
        let parents = checkpoint::along(&trees, parent.roots, &checkpoint.assembly.path()).await?;
        checkpoint.go_on(&job, parents, (suspects.clone(), known.clone()), assembling);
    } else {
        *checkpoint = Some(
            begin(
                &context,
                &job,
                (parent.roots, parent.volumes, parent.disks),
                (suspects.clone(), known.clone()),
                assembling,
                &progress,
            )
            .await?,
        );
    }
    let start = checkpoint.take().ok_or_else(|| RepoError::internal("the state of the directory walk is missing"))?;
    let Checkpoint { scanner, assembly, memory, unstored, .. } = start;

    let part = Part { bytes: job.part_bytes, wind_up: job.wind_up.clone() };
    let (report, result) = oneshot::channel();
    let writer_context = context.clone();
    let writer_index = index.clone();
    let next = scanner.next_batch();
    let credit = memory.credit.clone();
    let reader_memory = memory.clone();
    let arguments = RootArguments {
        writer: Box::new(move |root| WriterArguments {
            context: writer_context,
            job,
            index: writer_index,
            credit,
            assembly,
            next,
            unstored,
            recovered,
            parent: parent_commit,
            progress,
            root,
        }),
        reader: Box::new(move |root, writer| ReaderArguments {
            trees,
            suspects,
            context,
            scanner,
            index,
            known,
            known_trees,
            memory: reader_memory,
            part,
            writer,
            root,
        }),
        result: report,
    };
    let (root, _) = Actor::spawn(None, Root, arguments)
        .await
        .map_err(|error| RepoError::internal(format!("the backup could not start: {error}")))?;
    let _guard = Guard(root.get_cell());
    let lost = |_| Err(RepoError::internal("the backup ended without a result"));
    let (scanner, ended) = result.await.unwrap_or_else(lost)?;
    let result = ended.result.clone();
    if result.is_ok() && goes_on && distrust.keys().iter().any(|key| !distrusted.contains(&key.name)) {
        // Damage was found after the dependencies of earlier leases were checked, and may affect them.
        return Err(checkpoint::lost());
    }
    if let (Some(before), Ok(outcome)) = (cloud_counts, &result) {
        before.warn_of_dropped_files(outcome, &warnings);
    }
    *checkpoint = Some(Checkpoint::new(scanner, ended, memory, &lease, distrusted));
    result
}

/// Creates the initial checkpoint.
async fn begin(
    context: &Context,
    job: &Arc<BackupJob>,
    (parents, volumes, mut disks): (Vec<Directory>, Vec<Blob>, Disks),
    (suspects, known): (Arc<Suspects>, Arc<KnownChunks>),
    assembling: AssemblyArguments,
    progress: &Arc<Progress>,
) -> Result<Checkpoint, RepoError> {
    let plan = match job.stream {
        Some(_) => Plan::default(),
        None => Plan::new(&job.sources)?,
    };
    let keys = context.keys.clone();
    disks.linked = job.rules.aliases.iter().map(|(target, _)| target.clone()).collect();
    let memory = Memory::new(context.memory_budget(job.memory_bytes));
    let files = context.files.clone();
    let rules = job.rules.clone();
    let watched = progress.clone();
    let walked = if job.stream.is_some() { Vec::new() } else { job.sources.clone() };
    let (matcher, protected) = context.run(move || sources::prepare(&*files, &walked, &rules, &watched)).await?;
    let scanning = ScannerArguments {
        blocking: context.blocking.clone(),
        files: context.files.clone(),
        clock: context.clock.clone(),
        cutter: Cutter::new(&keys.domain.chunker, &keys.secrets.gear)?,
        keys,
        buffers: memory.buffers.clone(),
        progress: progress.clone(),
        plan,
        matcher,
        protected,
        parents,
        volumes: Volumes::new(volumes),
        disks,
        suspects,
        known,
        wind_up: job.wind_up.clone(),
    };
    let stream = job.stream.clone();
    let sources = job.sources.clone();
    // Even its start lists a directory, so it is made on a thread.
    let scanner = context
        .run(move || {
            let mut scanner = Scanner::new(scanning);
            if let Some(stream) = stream {
                stream.start(&mut scanner, sources)?;
            }
            Ok::<_, RepoError>(scanner)
        })
        .await?;
    let assembly = Assembly::new(assembling, memory.encrypted_buffers.clone())?;
    Ok(Checkpoint::at_start(scanner, assembly, memory))
}

/// Rejects a mismatched lease or unusable sources.
async fn check(context: &Context, job: &BackupJob, goes_on: bool, progress: &Arc<Progress>) -> Result<(), RepoError> {
    if job.lease.repository != context.keys.repository || job.lease.domain != context.keys.domain.id {
        return Err(RepoError::invalid("the lease is for another repository or domain"));
    }
    if job.stream.is_some() || goes_on {
        return Ok(());
    }
    let files = context.files.clone();
    let job = job.clone();
    let progress = progress.clone();
    context.run(move || sources::check(&*files, &job.sources, &job.rules, &progress)).await
}

/// The counts of cloud-only items in a parent snapshot.
#[derive(Clone, Copy)]
struct CloudCounts {
    snapshot: SnapshotId,
    not_stored: NotStored,
}

impl CloudCounts {
    /// Warns if files that the parent has kept seem to be left out now, because no later backup brings them back.
    fn warn_of_dropped_files(self, outcome: &Outcome, progress: &Progress) {
        let before = self.not_stored;
        let now = outcome.not_stored;
        if outcome.facts.complete && now.cloud_kept < before.cloud_kept && now.cloud_only > before.cloud_only {
            progress.warn(format!(
                "This backup keeps fewer cloud-only files than snapshot {}, and leaves out more. That snapshot may be \
                 the last one that has them. To back them up again, make them available offline.",
                self.snapshot.short()
            ));
        }
    }
}

/// The data taken from the parent snapshots.
#[derive(Default)]
struct Parent {
    /// The root directories, the newest snapshot's first.
    roots: Vec<Directory>,
    /// The mount points of the newest snapshot's volumes.
    volumes: Vec<Blob>,
    /// The mount points of the complete one, if it has the same sources and exclusions.
    disks: Disks,
    /// Bytes of the files of the complete one.
    bytes: u64,
    /// The counts of the complete one, if it has the same sources.
    cloud_counts: Option<CloudCounts>,
    /// The newest commit that is built upon.
    newest: Option<ObjectName>,
    /// Chunks that may have been lost since. Files that need them are read and stored again.
    suspects: Arc<Suspects>,
}

impl Parent {
    /// Loads the pinned parents, except this walk's own last part, which has no entries ahead of the walk. A damaged or
    /// missing parent is skipped, and its files are read again.
    async fn load(
        context: &Context,
        job: &BackupJob,
        index: &Index,
        own: Option<SnapshotId>,
    ) -> Result<Self, RepoError> {
        let suspects = match holes(&job.lease, &context.damaged) {
            Some(holes) => index.suspects(&holes).await?,
            None => None,
        };
        let Some(suspects) = suspects else {
            tracing::warn!("cannot determine which chunks the storage has lost; reading every file again");
            let mut none = Self::default();
            none.disks.has_unread_parent = job.lease.parent.is_some();
            return Ok(none);
        };
        let mut all = Self { suspects: Arc::new(suspects), ..Self::default() };
        let parents = [job.lease.parent, job.lease.parent_complete].into_iter().flatten();
        for parent in parents {
            if Some(parent.id) == own {
                all.newest.get_or_insert(parent.object);
                continue;
            }
            match snapshot::show(context, parent.object).await {
                Ok(snapshot) => {
                    all.newest.get_or_insert(parent.object);
                    if all.roots.is_empty() {
                        all.volumes.clone_from(&snapshot.manifest.volumes);
                    }
                    if snapshot.commit.complete {
                        all.bytes = snapshot.manifest.stats.bytes_source;
                    }
                    if snapshot.commit.series == job.lease.series {
                        all.disks.expect_from(&snapshot, &context.keys, &job.rules);
                        if snapshot.commit.complete {
                            let not_stored = snapshot.manifest.not_stored();
                            all.cloud_counts = Some(CloudCounts { snapshot: parent.id, not_stored });
                        }
                    }
                    all.roots.push(snapshot.manifest.directory());
                }
                Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound) => {
                    tracing::warn!(%error, "cannot read a parent snapshot; reading its files again");
                    all.disks.has_unread_parent = true;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(all)
    }
}

/// The objects that became suspect after the parents were made, and that the parents may therefore reference.
fn holes(lease: &Lease, distrust: &DamagedObjects) -> Option<BTreeSet<ObjectName>> {
    let parents = [lease.parent, lease.parent_complete].into_iter().flatten();
    parents.map(|parent| parent.epoch).min().map_or(Some(BTreeSet::new()), |known| holes_since(known, lease, distrust))
}

/// The objects that became suspect after the epoch `known`, plus those that this backup found damaged. `None` if an
/// index segment is suspect, because the affected chunks are then unknown.
fn holes_since(known: u64, lease: &Lease, distrust: &DamagedObjects) -> Option<BTreeSet<ObjectName>> {
    let holes = lease.view.suspects.iter().filter(|suspect| suspect.epoch > known);
    let found = distrust.keys().into_iter().map(|key| Some(key.name));
    holes.map(|suspect| (!suspect.is_segment).then_some(suspect.name)).chain(found).collect()
}
