//! The backup job, a pipeline of actors.
//!
//! `reader` drives the walk (`scan`) and fills batches. One `encrypt_worker` for each core compresses and encrypts
//! them. `writer` orders them, builds packs and trees (`assembly`), and passes objects to the `upload` actors. All run
//! under `supervisor` for one lease; a `checkpoint` carries the walk and its open file to the next.
//!
//! A part is the work of one lease, which may be committed as a partial snapshot. Parents are the earlier snapshots
//! that a backup builds on.
//!
//! Invariant: every batch and pack in flight holds memory credit, acquired before its data is read and released after
//! the upload. Nothing else bounds the mailboxes.

mod adopt_packs;
mod assembly;
mod baseline;
mod batch;
mod built_in;
mod checkpoint;
mod encrypt_worker;
mod file_type;
mod fs_snapshot;
mod import;
mod journal;
mod known_chunks;
mod matcher;
mod memory;
mod newly_excluded;
mod parent;
mod pending_objects;
mod plan;
mod protected;
mod reach;
mod read_ahead;
mod reader;
mod review;
mod rule_files;
mod rule_record;
pub(crate) mod rule_replay;
mod rules;
mod scan;
pub(crate) mod segments;
mod shortfall;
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
    baseline::Baseline,
    known_chunks::KnownChunks,
    memory::Memory,
    newly_excluded::Predecessor,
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
    rule_files::from_kopia_pattern,
    rules::Rules,
    scan::{DryRunEntry, DryRunListener, DryRunOutcome, dry_run},
    shortfall::Shortfall,
    size_estimate::{PausedCount, count},
    stream::Stream,
    tool_data::is_unnamed_snapshot,
    uplink::{Transfer, UploadMeter},
};
use crate::{
    chunker::Cutter,
    context::Context,
    error::{Kind, RepoError},
    index::{Index, Segments, Suspects},
    problems::Problems,
    progress::Progress,
    view::trees::TreeReader,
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
    /// The files behind those problems.
    pub shortfall: Shortfall,
    /// The way in which each source was read. It is empty if no file system snapshots were asked for.
    pub readings: Vec<Reading>,
}

/// Ends the actors of a backup when its caller goes away.
struct KillOnDrop(ActorCell);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.kill();
    }
}

/// Runs a backup up to and including the upload of the commit object. It resumes from `checkpoint`, if set, and leaves
/// a new one for the next lease. If the lease ends early, it fails with `Fenced` but still leaves a checkpoint.
#[env::boxed]
pub async fn backup(
    context: Context,
    job: BackupJob,
    checkpoint: &mut Option<Checkpoint>,
    progress: Arc<Progress>,
) -> Result<Outcome, RepoError> {
    let cancel = job.cancel.clone();
    let result = tokio::select! {
        biased;
        () = cancel.cancelled() => Err(RepoError::cancelled()),
        result = Box::pin(run(context, job, checkpoint, progress)) => result,
    };
    if matches!(&result, Err(error) if error.kind == Kind::Poisoned) {
        // The checkpoint's trees refer to lost data, so the next lease must start the walk again.
        *checkpoint = None;
    }
    result
}

/// Runs one part: loads the parents, adopts the packs of interrupted leases, starts or resumes the walk, and waits for
/// the actors. It then leaves the state for the next lease in `checkpoint`.
async fn run(
    context: Context,
    job: BackupJob,
    checkpoint: &mut Option<Checkpoint>,
    progress: Arc<Progress>,
) -> Result<Outcome, RepoError> {
    check_job(&context, &job, checkpoint.is_some(), &progress).await?;
    let index = Arc::new(Index::new(context.clone(), Segments::of_view(&job.lease.view)));
    let baseline = Baseline::load(&context, &job, &index, checkpoint.as_ref().and_then(Checkpoint::commit)).await?;
    progress.expect_as_before(baseline.bytes);

    let needed = checkpoint.as_ref().map_or(&[][..], |checkpoint| checkpoint.left(&job.lease));
    let recovered = adopt_packs::recover(&context, &job, needed, &index).await?;
    if recovered.segments.len() >= limits::SEGMENTS_WIND_UP {
        // The commit is full already.
        job.wind_up.cancel();
    }

    let known = Arc::new(KnownChunks::default());
    let known_trees = Arc::new(KnownChunks::default());
    let assembly_arguments = AssemblyArguments {
        keys: context.keys.clone(),
        cache: context.cache.clone(),
        known_trees: known_trees.clone(),
        left_trees: recovered.trees.clone(),
    };

    let trees = TreeReader::new(context.clone(), index.clone());
    let suspects = baseline.suspects;
    let parent_commit = baseline.newest;
    let predecessor = Predecessor::new(baseline.predecessor, &job.rules);
    let cloud_counts = baseline.cloud_counts;
    let warnings = progress.clone();
    let is_resumed = checkpoint.is_some();
    let damaged = context.damaged.clone();
    let damaged_at_start: BTreeSet<ObjectName> = damaged.keys().into_iter().map(|key| key.name).collect();
    let lease = job.lease.clone();
    let last_complete = lease.parent_complete.or(lease.parent).map(|parent| parent.object.lease);
    let job = Arc::new(job);

    if let Some(checkpoint) = checkpoint {
        checkpoint.reliance().check(&context, &index, &trees, &lease).await?;
        let parents = checkpoint::along(&trees, baseline.roots, &checkpoint.assembly.path()).await?;
        checkpoint.resume(&job, parents, (suspects.clone(), known.clone()), assembly_arguments);
    } else {
        let from_parents = (baseline.roots, baseline.oldest_at, baseline.volumes, baseline.disks);
        let chunks = (suspects.clone(), known.clone());
        let mut first = first_checkpoint(&context, &job, from_parents, chunks, assembly_arguments, &progress).await?;
        first.assembly.continue_count(baseline.encrypted_files);
        *checkpoint = Some(first);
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
            predecessor,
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
            last_complete,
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
    let _guard = KillOnDrop(root.get_cell());
    let no_result = |_| Err(RepoError::internal("the backup ended without a result"));
    let (scanner, ended) = result.await.unwrap_or_else(no_result)?;

    let result = ended.result.clone();
    if result.is_ok() && is_resumed && damaged.keys().iter().any(|key| !damaged_at_start.contains(&key.name)) {
        // Damage was found after the dependencies of earlier leases were checked, and may affect them.
        return Err(checkpoint::lost());
    }
    if let (Some(before), Ok(outcome)) = (cloud_counts, &result) {
        before.warn_of_dropped_files(outcome, &warnings);
    }
    *checkpoint = Some(Checkpoint::new(scanner, ended, memory, &lease, damaged_at_start));
    result
}

/// Creates the initial checkpoint.
async fn first_checkpoint(
    context: &Context,
    job: &Arc<BackupJob>,
    (parents, previous_at, volumes, mut disks): (Vec<Directory>, Option<UnixMillis>, Vec<Blob>, Disks),
    (suspects, known): (Arc<Suspects>, Arc<KnownChunks>),
    assembly_arguments: AssemblyArguments,
    progress: &Arc<Progress>,
) -> Result<Checkpoint, RepoError> {
    let plan = match job.stream {
        Some(_) => Plan::default(),
        None => Plan::new(&job.sources)?,
    };
    let keys = context.keys.clone();
    disks.linked = job.rules.aliases.iter().map(|(target, _)| target.clone()).collect();
    let memory = Memory::new(context.memory_budget(job.memory_bytes), context.host.memory_bytes());

    let files = context.files.clone();
    let rules = job.rules.clone();
    let walk_progress = progress.clone();
    let walked_sources = if job.stream.is_some() { Vec::new() } else { job.sources.clone() };
    let (matcher, protected) =
        context.run(move || sources::prepare(&*files, &walked_sources, &rules, &walk_progress)).await?;

    let scanner_arguments = ScannerArguments {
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
        previous_at,
        volumes: Volumes::new(volumes),
        disks,
        suspects,
        known,
        wind_up: job.wind_up.clone(),
    };

    let stream = job.stream.clone();
    let sources = job.sources.clone();
    // Creating the scanner lists a directory, which blocks.
    let scanner = context
        .run(move || {
            let mut scanner = Scanner::new(scanner_arguments);
            if let Some(stream) = stream {
                stream.start(&mut scanner, sources)?;
            }
            Ok::<_, RepoError>(scanner)
        })
        .await?;

    let assembly = Assembly::new(assembly_arguments, memory.encrypted_buffers.clone(), memory.pack_bytes)?;
    Ok(Checkpoint::at_start(scanner, assembly, memory))
}

/// Rejects a mismatched lease or unusable sources.
async fn check_job(
    context: &Context,
    job: &BackupJob,
    is_resumed: bool,
    progress: &Arc<Progress>,
) -> Result<(), RepoError> {
    if job.lease.repository != context.keys.repository || job.lease.domain != context.keys.domain.id {
        return Err(RepoError::invalid("the lease is for another repository or domain"));
    }
    if job.stream.is_some() || is_resumed {
        return Ok(());
    }
    let files = context.files.clone();
    let job = job.clone();
    let progress = progress.clone();
    context.run(move || sources::check(&*files, &job.sources, &job.rules, &progress)).await
}
