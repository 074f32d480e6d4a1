//! A backup: walks the sources, and turns their files into encrypted chunks, packs and trees.
//!
//! `scan` walks the `sources` under the exclusion `rules`, and compares them with the `parents`, which are the earlier
//! snapshots that the backup builds on. The actors of `pipeline` encrypt and upload what it reads, and `assembly` makes
//! packs and trees of it. `fs_snapshot` and `import` supply other files than the live ones.
//!
//! A part is the work of one lease, which may be committed as a partial snapshot. `resume` carries the walk and its
//! open file to the next.

mod assembly;
mod fs_snapshot;
mod import;
mod parents;
mod pipeline;
mod resume;
mod rules;
mod scan;
mod shortfall;
mod sources;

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

pub(crate) use self::{assembly::segments, rules::rule_replay};
use self::{
    assembly::{Assembly, AssemblyArguments},
    parents::{baseline::Baseline, known_chunks::KnownChunks, newly_excluded::Predecessor},
    pipeline::{
        memory::Memory,
        reader::{Part, ReaderArguments},
        supervisor::{Root, RootArguments},
        writer::WriterArguments,
    },
    resume::{adopt_packs, checkpoint},
    scan::{Disks, ParentChunks, Scanner, ScannerArguments, Volumes},
    sources::plan::Plan,
};
pub use self::{
    fs_snapshot::{SnapshotFiles, SnapshotPlan},
    import::{EntrySource, ImportEntry, ImportKind, ImportMetadata, ImportOrigin},
    resume::{
        checkpoint::Checkpoint,
        journal::{Journal, NoJournal, StoredPack},
    },
    rules::{
        Rules,
        built_in::{BuiltIn, Skeleton},
        protected::ProtectedDirs,
        rule_files::from_kopia_pattern,
        tool_data::is_unnamed_snapshot,
    },
    scan::{DryRunEntry, DryRunListener, DryRunOutcome, dry_run},
    shortfall::Shortfall,
    sources::{
        size_estimate::{PausedCount, count},
        stream::Stream,
    },
};
use crate::{
    chunker::Cutter,
    context::Context,
    error::{Kind, RepoError},
    index::{Index, Segments},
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
    /// The most memory for data in flight. The backup uses less on a small machine, and at least
    /// `limits::MEMORY_BYTES_MIN`.
    pub memory_bytes: usize,
    /// Objects uploaded at the same time, or `None` to find the best number. A slow link gets fewer.
    pub uploads: Option<usize>,
    /// Uncommitted packs of earlier leases. They are reused if the lease's view allows it.
    pub left: Vec<StoredPack>,
    /// Records the packs uploaded under this lease.
    pub journal: Arc<dyn Journal>,
    /// Suspends the walk and commits the data read so far as a part. The backup triggers it itself when its commit is
    /// nearly full.
    pub wind_up: CancellationToken,
    /// The number of file bytes read after which the part ends.
    pub part_bytes: u64,
    /// Ends the backup without a commit.
    pub cancel: CancellationToken,
}

impl fmt::Debug for BackupJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sources, lease, .. } = self;
        f.debug_struct("BackupJob").field("sources", sources).field("lease", &lease.id).finish_non_exhaustive()
    }
}

/// The result of a backup. It becomes a snapshot only when its commit is added to the ledger.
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
    run: BackupJob,
    checkpoint: &mut Option<Checkpoint>,
    progress: Arc<Progress>,
) -> Result<Outcome, RepoError> {
    let cancel = run.cancel.clone();
    let result = tokio::select! {
        biased;
        () = cancel.cancelled() => Err(RepoError::cancelled()),
        result = Box::pin(run_part(context, run, checkpoint, progress)) => result,
    };
    if matches!(&result, Err(error) if error.kind == Kind::Poisoned) {
        // The checkpoint's trees refer to lost data, so the next lease must start the walk again.
        *checkpoint = None;
    }
    result
}

/// Runs one part: loads the parents, adopts the packs of interrupted leases, starts or resumes the walk, and waits for
/// the actors. It then leaves the state for the next lease in `checkpoint`.
async fn run_part(
    context: Context,
    run: BackupJob,
    checkpoint: &mut Option<Checkpoint>,
    progress: Arc<Progress>,
) -> Result<Outcome, RepoError> {
    check_job(&context, &run, checkpoint.is_some(), &progress).await?;
    let index = Arc::new(Index::new(context.clone(), Segments::of_view(&run.lease.view)));
    let baseline = Baseline::load(&context, &run, &index, checkpoint.as_ref().and_then(Checkpoint::commit)).await?;
    progress.expect_as_before(baseline.bytes);

    let required_packs = checkpoint.as_ref().map_or(&[][..], |checkpoint| checkpoint.left(&run.lease));
    let adopted = adopt_packs::recover(&context, &run, required_packs, &index).await?;
    if adopted.segments.len() >= limits::SEGMENTS_WIND_UP {
        // The commit is full already.
        run.wind_up.cancel();
    }

    let known_chunks = Arc::new(KnownChunks::default());
    let known_trees = Arc::new(KnownChunks::default());
    let assembly_arguments = AssemblyArguments {
        keys: context.keys.clone(),
        cache: context.cache.clone(),
        known_trees: known_trees.clone(),
        left_trees: adopted.trees.clone(),
    };

    let tree_reader = TreeReader::new(context.clone(), index.clone());
    let suspects = baseline.suspects;
    let parent_commit = baseline.newest;
    let predecessor = Predecessor::new(baseline.predecessor, &run.rules);
    let cloud_counts = baseline.cloud_counts;
    let warning_progress = progress.clone();
    let is_resumed = checkpoint.is_some();
    let damaged_objects = context.damaged.clone();
    let damaged_at_start: BTreeSet<ObjectName> = damaged_objects.keys().into_iter().map(|key| key.name).collect();
    let lease = run.lease.clone();
    let last_complete_lease = lease.parent_complete.or(lease.parent).map(|parent| parent.object.lease);
    let run = Arc::new(run);

    let parent_chunks = ParentChunks { suspects: suspects.clone(), known: known_chunks.clone() };
    if let Some(checkpoint) = checkpoint {
        // Data that the earlier parts rely on may have been lost between the leases.
        checkpoint.reliance().check(&context, &index, &tree_reader, &lease).await?;
        let parent_versions = checkpoint::along(&tree_reader, baseline.roots, &checkpoint.assembly.path()).await?;
        checkpoint.resume(&run, parent_versions, parent_chunks, assembly_arguments);
    } else {
        let from_parents = (baseline.roots, baseline.oldest_at, baseline.volumes, baseline.disks);
        let mut initial_checkpoint =
            first_checkpoint(&context, &run, from_parents, parent_chunks, assembly_arguments, &progress).await?;
        initial_checkpoint.assembly.continue_count(baseline.encrypted_files);
        *checkpoint = Some(initial_checkpoint);
    }
    let start_state =
        checkpoint.take().ok_or_else(|| RepoError::internal("the state of the directory walk is missing"))?;
    let Checkpoint { scanner, assembly, memory, unstored: unstored_objects, .. } = start_state;

    let part_limits = Part { bytes: run.part_bytes, wind_up: run.wind_up.clone() };
    let (result_sender, result) = oneshot::channel();
    let writer_context = context.clone();
    let writer_index = index.clone();
    let first_batch_number = scanner.next_batch();
    let credit = memory.credit.clone();
    let reader_memory = memory.clone();
    let arguments = RootArguments {
        writer: Box::new(move |supervisor| WriterArguments {
            context: writer_context,
            job: run,
            index: writer_index,
            credit,
            assembly,
            next: first_batch_number,
            unstored: unstored_objects,
            recovered: adopted,
            parent: parent_commit,
            predecessor,
            progress,
            root: supervisor,
        }),
        reader: Box::new(move |supervisor, writer| ReaderArguments {
            trees: tree_reader,
            suspects,
            context,
            scanner,
            index,
            known: known_chunks,
            known_trees,
            last_complete: last_complete_lease,
            memory: reader_memory,
            part: part_limits,
            writer,
            root: supervisor,
        }),
        result: result_sender,
    };

    let (supervisor, _) = Actor::spawn(None, Root, arguments)
        .await
        .map_err(|error| RepoError::internal(format!("the backup could not start: {error}")))?;
    let _guard = KillOnDrop(supervisor.get_cell());
    let no_result = |_| Err(RepoError::internal("the backup ended without a result"));
    let (scanner, part_result) = result.await.unwrap_or_else(no_result)?;

    let result = part_result.result.clone();
    let has_new_damage = || damaged_objects.keys().iter().any(|key| !damaged_at_start.contains(&key.name));
    if result.is_ok() && is_resumed && has_new_damage() {
        // Damage was found after the dependencies of earlier leases were checked, and may affect them.
        return Err(checkpoint::lost());
    }
    if let (Some(previous_counts), Ok(outcome)) = (cloud_counts, &result) {
        previous_counts.warn_of_dropped_files(outcome, &warning_progress);
    }
    *checkpoint = Some(Checkpoint::new(scanner, part_result, memory, &lease, damaged_at_start));
    result
}

/// Creates the initial checkpoint.
async fn first_checkpoint(
    context: &Context,
    run: &Arc<BackupJob>,
    (parent_roots, oldest_parent_time, volumes, mut disks): (Vec<Directory>, Option<UnixMillis>, Vec<Blob>, Disks),
    parent_chunks: ParentChunks,
    assembly_arguments: AssemblyArguments,
    progress: &Arc<Progress>,
) -> Result<Checkpoint, RepoError> {
    let source_tree = match run.stream {
        Some(_) => Plan::default(),
        None => Plan::new(&run.sources)?,
    };
    let keys = context.keys.clone();
    disks.linked = run.rules.aliases.iter().map(|(target, _)| target.clone()).collect();
    let memory = Memory::new(context.memory_budget(run.memory_bytes), context.host.memory_bytes());

    let files = context.files.clone();
    let rules = run.rules.clone();
    let walk_progress = progress.clone();
    let walked_sources = if run.stream.is_some() { Vec::new() } else { run.sources.clone() };
    let (matcher, protected_dirs) =
        context.run(move || sources::prepare(&*files, &walked_sources, &rules, &walk_progress)).await?;

    let scanner_arguments = ScannerArguments {
        blocking: context.blocking.clone(),
        files: context.files.clone(),
        clock: context.clock.clone(),
        cutter: Cutter::new(&keys.domain.chunker, &keys.secrets.gear)?,
        keys,
        buffers: memory.buffers.clone(),
        progress: progress.clone(),
        plan: source_tree,
        matcher,
        protected: protected_dirs,
        parents: parent_roots,
        previous_at: oldest_parent_time,
        volumes: Volumes::new(volumes),
        disks,
        parent_chunks,
        wind_up: run.wind_up.clone(),
    };

    let stream = run.stream.clone();
    let sources = run.sources.clone();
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
    run: &BackupJob,
    is_resumed: bool,
    progress: &Arc<Progress>,
) -> Result<(), RepoError> {
    if run.lease.repository != context.keys.repository || run.lease.domain != context.keys.domain.id {
        return Err(RepoError::invalid("the lease is for another repository or domain"));
    }
    // A stream has no sources on disk, and the first part has checked those of a resumed backup.
    if run.stream.is_some() || is_resumed {
        return Ok(());
    }
    let files = context.files.clone();
    let run = run.clone();
    let progress = progress.clone();
    context.run(move || sources::check(&*files, &run.sources, &run.rules, &progress)).await
}
