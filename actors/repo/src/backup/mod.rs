//! A backup: walks the sources, and turns their files into encrypted chunks, packs and trees.
//!
//! `scan` walks the `sources` under the exclusion `rules`, and compares them with the `parents`, which are the earlier
//! snapshots that the backup builds on. The actors of `pipeline` encrypt and upload what it reads, and `assembly` makes
//! packs and trees of it. `fs_snapshot`, `online_copies` and `import` supply other files than the live ones.
//!
//! A part is the work of one lease, which may be committed as a partial snapshot. `resume` carries the walk and its
//! open file to the next.

mod assembly;
mod fs_snapshot;
mod import;
mod online_copies;
mod parents;
mod pipeline;
mod resume;
mod rules;
mod scan;
mod shortfall;
mod sources;
mod torn_paths;

use std::{collections::BTreeSet, fmt, sync::Arc};

use protocol::{
    codec::blob::Blob,
    format::{
        commit::CommitFacts, manifest::BackupStats, platform::NotStoredCounts, reading::Reading, tree::Directory,
    },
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
    assembly::{AssemblyArguments, SnapshotAssembler},
    parents::{baseline::ParentSnapshots, known_chunks::KnownChunks, newly_excluded::LastCompleteSnapshot},
    pipeline::{
        memory::PipelineMemory,
        reader::{PartLimits, ReaderArguments},
        supervisor::{BackupSupervisor, BackupSupervisorArguments},
        writer::WriterArguments,
    },
    resume::{adopt_packs, checkpoint},
    scan::{ExpectedDisks, ParentChunks, ScannerArguments, SourceScanner, VolumeTable},
    sources::plan::SourceTree,
};
pub use self::{
    fs_snapshot::{FsSnapshotFiles, FsSnapshotPlan},
    import::{EntrySource, ImportEntry, ImportKind, ImportMetadata, ImportOrigin},
    online_copies::{add_guests, begin_online_copies},
    resume::{
        checkpoint::BackupCheckpoint,
        journal::{NoPackJournal, PackJournal, StoredPack},
    },
    rules::{
        BackupRules,
        built_in::{DefaultExclusions, SkeletonShape},
        protected::ProtectedDirs,
        rule_files::from_kopia_pattern,
        tool_data::{SET_ASIDE_SUFFIX, is_unnamed_snapshot},
    },
    scan::{DryRunEntry, DryRunListener, DryRunOutcome, dry_run},
    shortfall::UnreadDataCounts,
    sources::{
        size_estimate::{SuspendedSizeEstimate, estimate_size, measure_size},
        stream::BackupStream,
    },
};
use crate::{
    chunker::ChunkCutter,
    context::RepoContext,
    error::{RepoError, RepoErrorKind},
    index::{ChunkIndex, IndexSegments},
    problems::FileProblems,
    progress::RunProgress,
    view::trees::TreeReader,
};

/// The sources and settings of a backup.
#[derive(Clone)]
pub struct BackupRun {
    /// Absolute paths. They are stored under these paths.
    pub sources: Vec<PathBuf>,
    /// The exclusion rules.
    pub rules: BackupRules,
    /// A stream or an import that is stored in their place. The sources then only name its content.
    pub stream: Option<BackupStream>,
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
    pub started_at: UnixMillis,
    /// The most memory for data in flight. The backup uses less on a small machine, and at least
    /// `limits::MEMORY_BYTES_MIN`.
    pub memory_bytes: usize,
    /// Objects uploaded at the same time, or `None` to find the best number. A slow link gets fewer.
    pub parallel_uploads: Option<usize>,
    /// Uncommitted packs of earlier leases. They are reused if the lease's view allows it.
    pub uncommitted_packs: Vec<StoredPack>,
    /// Records the packs uploaded under this lease.
    pub journal: Arc<dyn PackJournal>,
    /// Suspends the walk and commits the data read so far as a part. The backup triggers it itself when its commit is
    /// nearly full.
    pub end_part: CancellationToken,
    /// The number of file bytes read after which the part ends.
    pub part_bytes_max: u64,
    /// Ends the backup without a commit.
    pub cancel: CancellationToken,
}

impl fmt::Debug for BackupRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sources, lease, .. } = self;
        f.debug_struct("BackupJob").field("sources", sources).field("lease", &lease.id).finish_non_exhaustive()
    }
}

/// The result of a backup. It becomes a snapshot only when its commit is added to the ledger.
#[derive(Debug, Clone)]
pub struct BackupOutcome {
    /// The commit to propose to the orchestrators.
    pub commit_facts: CommitFacts,
    /// The id the snapshot will have.
    pub snapshot_id: SnapshotId,
    /// The paths that an import was stored under. They differ from its named sources if its entries fit none.
    pub imported_paths: Vec<PathBuf>,
    /// The totals.
    pub stats: BackupStats,
    /// The cloud-only files and alternate data streams that were left out.
    pub not_stored: NotStoredCounts,
    /// The paths that could not be read.
    pub problems: FileProblems,
    /// The files behind those problems.
    pub shortfall: UnreadDataCounts,
    /// The way in which each source was read. It is empty if no file system snapshots were asked for.
    pub read_methods: Vec<Reading>,
}

/// Ends the actors of a backup when its caller goes away.
struct KillActorsOnDrop(ActorCell);

impl Drop for KillActorsOnDrop {
    fn drop(&mut self) {
        self.0.kill();
    }
}

/// Runs a backup up to and including the upload of the commit object. It resumes from `checkpoint`, if set, and leaves
/// a new one for the next lease. If the lease ends early, it fails with `Fenced` but still leaves a checkpoint.
#[env::boxed]
pub async fn backup(
    context: RepoContext,
    run: BackupRun,
    checkpoint: &mut Option<BackupCheckpoint>,
    progress: Arc<RunProgress>,
) -> Result<BackupOutcome, RepoError> {
    let cancel = run.cancel.clone();
    let result = tokio::select! {
        biased;
        () = cancel.cancelled() => Err(RepoError::cancelled()),
        result = Box::pin(run_part(context, run, checkpoint, progress)) => result,
    };
    if matches!(&result, Err(error) if error.kind == RepoErrorKind::Poisoned) {
        // The checkpoint's trees refer to lost data, so the next lease must start the walk again.
        *checkpoint = None;
    }
    result
}

/// Runs one part: loads the parents, adopts the packs of interrupted leases, starts or resumes the walk, and waits for
/// the actors. It then leaves the state for the next lease in `checkpoint`.
async fn run_part(
    context: RepoContext,
    run: BackupRun,
    checkpoint: &mut Option<BackupCheckpoint>,
    progress: Arc<RunProgress>,
) -> Result<BackupOutcome, RepoError> {
    check_lease_and_sources(&context, &run, checkpoint.is_some(), &progress).await?;
    let index = Arc::new(ChunkIndex::new(context.clone(), IndexSegments::of_view(&run.lease.view)));
    let baseline = ParentSnapshots::load(
        &context,
        &run,
        &index,
        checkpoint.as_ref().and_then(BackupCheckpoint::last_part_snapshot),
    )
    .await?;
    progress.set_previous_snapshot_bytes(baseline.expected_bytes);

    let required_packs = checkpoint.as_ref().map_or(&[][..], |checkpoint| checkpoint.packs_to_adopt(&run.lease));
    let adopted = adopt_packs::adopt_uncommitted_packs(&context, &run, required_packs, &index).await?;
    if adopted.segments.len() >= limits::PARTIAL_COMMIT_SEGMENTS {
        // A commit can name only so many index segments, and the adopted packs have filled this one already.
        run.end_part.cancel();
    }

    let known_chunks = Arc::new(KnownChunks::default());
    let known_trees = Arc::new(KnownChunks::default());
    let assembly_arguments = AssemblyArguments {
        keys: context.keys.clone(),
        cache: context.cache.clone(),
        known_tree_nodes: known_trees.clone(),
        adopted_tree_nodes: adopted.tree_nodes.clone(),
    };

    let tree_reader = TreeReader::new(context.clone(), index.clone());
    let suspects = baseline.suspect_chunks;
    let parent_commit = baseline.newest_commit;
    let predecessor = LastCompleteSnapshot::new(baseline.predecessor, &run.rules);
    let cloud_counts = baseline.cloud_counts;
    let warning_progress = progress.clone();
    let is_resumed = checkpoint.is_some();
    let damaged_objects = context.damaged_objects.clone();
    let damaged_at_start: BTreeSet<ObjectName> = damaged_objects.keys().into_iter().map(|key| key.name).collect();
    let lease = run.lease.clone();
    let last_complete_lease = lease.parent_complete.or(lease.parent).map(|parent| parent.object.lease);
    let run = Arc::new(run);

    let parent_chunks = ParentChunks { suspects: suspects.clone(), known: known_chunks.clone() };
    if let Some(checkpoint) = checkpoint {
        // Data that the earlier parts rely on may have been lost between the leases.
        checkpoint.dependencies().check_not_lost(&context, &index, &tree_reader, &lease).await?;
        let parent_versions =
            checkpoint::versions_along_path(&tree_reader, baseline.roots, &checkpoint.assembly.open_directory_names())
                .await?;
        checkpoint.resume(&run, parent_versions, parent_chunks, assembly_arguments);
    } else {
        let from_parents = (baseline.roots, baseline.oldest_parent_time, baseline.volumes, baseline.disks);
        let mut initial_checkpoint =
            first_checkpoint(&context, &run, from_parents, parent_chunks, assembly_arguments, &progress).await?;
        initial_checkpoint.assembly.continue_interrupted(baseline.encrypted_files, baseline.disk_doubts);
        *checkpoint = Some(initial_checkpoint);
    }
    let start_state =
        checkpoint.take().ok_or_else(|| RepoError::internal("the state of the directory walk is missing"))?;
    let BackupCheckpoint { scanner, assembly, memory, unstored_objects, .. } = start_state;

    let part_limits = PartLimits { bytes_left: run.part_bytes_max, end_part: run.end_part.clone() };
    let (result_sender, result) = oneshot::channel();
    let writer_context = context.clone();
    let writer_index = index.clone();
    let first_batch_number = scanner.next_batch_number();
    let writer_memory = memory.clone();
    let reader_memory = memory.clone();
    let arguments = BackupSupervisorArguments {
        writer: Box::new(move |supervisor| WriterArguments {
            context: writer_context,
            run,
            index: writer_index,
            memory: writer_memory,
            assembly,
            first_batch_number,
            unstored_objects,
            adopted,
            parent_commit,
            predecessor,
            progress,
            supervisor,
        }),
        reader: Box::new(move |supervisor, writer| ReaderArguments {
            tree_reader,
            suspects,
            context,
            scanner,
            index,
            known_chunks,
            known_tree_nodes: known_trees,
            last_complete_lease,
            memory: reader_memory,
            part_limits,
            writer,
            supervisor,
        }),
        result_sender,
    };

    let (supervisor, _) = Actor::spawn(None, BackupSupervisor, arguments)
        .await
        .map_err(|error| RepoError::internal(format!("the backup could not start: {error}")))?;
    let _guard = KillActorsOnDrop(supervisor.get_cell());
    let no_result = |_| Err(RepoError::internal("the backup ended without a result"));
    let (scanner, part_result) = result.await.unwrap_or_else(no_result)?;

    let result = part_result.result.clone();
    let has_new_damage = || damaged_objects.keys().iter().any(|key| !damaged_at_start.contains(&key.name));
    if result.is_ok() && is_resumed && has_new_damage() {
        // Damage was found after the dependencies of earlier leases were checked, and may affect them.
        return Err(checkpoint::lost_data_error());
    }
    if let (Some(previous_counts), Ok(outcome)) = (cloud_counts, &result) {
        previous_counts.warn_of_dropped_files(outcome, &warning_progress);
    }
    *checkpoint = Some(BackupCheckpoint::after_part(scanner, part_result, memory, &lease, damaged_at_start));
    result
}

/// Builds the scanner, the assembler and the memory budget of a backup that starts from the beginning.
async fn first_checkpoint(
    context: &RepoContext,
    run: &Arc<BackupRun>,
    (parent_roots, oldest_parent_time, volumes, mut disks): (
        Vec<Directory>,
        Option<UnixMillis>,
        Vec<Blob>,
        ExpectedDisks,
    ),
    parent_chunks: ParentChunks,
    assembly_arguments: AssemblyArguments,
    progress: &Arc<RunProgress>,
) -> Result<BackupCheckpoint, RepoError> {
    // The sources of a stream only name its content, so nothing on disk is walked.
    let source_tree = match run.stream {
        Some(_) => SourceTree::default(),
        None => SourceTree::new(&run.sources)?,
    };
    let keys = context.keys.clone();
    disks.link_targets = run.rules.aliases.iter().map(|(target, _)| target.clone()).collect();
    let memory = PipelineMemory::new(context.memory_budget(run.memory_bytes), context.host.memory_bytes());

    let files = context.files.clone();
    let rules = run.rules.clone();
    let walk_progress = progress.clone();
    let walked_sources = if run.stream.is_some() { Vec::new() } else { run.sources.clone() };
    let (matcher, protected_dirs) =
        context.run_blocking(move || sources::prepare_rules(&*files, &walked_sources, &rules, &walk_progress)).await?;

    let scanner_arguments = ScannerArguments {
        blocking: context.blocking.clone(),
        files: context.files.clone(),
        clock: context.clock.clone(),
        cutter: ChunkCutter::new(&keys.domain.chunker, &keys.secrets.gear_table)?,
        keys,
        buffers: memory.buffers.clone(),
        progress: progress.clone(),
        source_tree,
        matcher,
        protected_dirs,
        parent_roots,
        oldest_parent_time,
        volumes: VolumeTable::new(volumes),
        disks,
        parent_chunks,
        end_part: run.end_part.clone(),
    };

    let stream = run.stream.clone();
    let sources = run.sources.clone();
    // Creating the scanner lists a directory, which blocks.
    let scanner = context
        .run_blocking(move || {
            let mut scanner = SourceScanner::new(scanner_arguments);
            if let Some(stream) = stream {
                stream.hand_to_scanner(&mut scanner, sources)?;
            }
            Ok::<_, RepoError>(scanner)
        })
        .await?;

    let assembly = SnapshotAssembler::new(assembly_arguments, memory.buffers.clone(), memory.pack_bytes)?;
    Ok(BackupCheckpoint::at_start(scanner, assembly, memory))
}

/// Rejects a mismatched lease or unusable sources.
async fn check_lease_and_sources(
    context: &RepoContext,
    run: &BackupRun,
    is_resumed: bool,
    progress: &Arc<RunProgress>,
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
    context.run_blocking(move || sources::check_any_usable(&*files, &run.sources, &run.rules, &progress)).await
}
