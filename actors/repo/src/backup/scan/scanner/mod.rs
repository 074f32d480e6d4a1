//! The control flow of the walk: decides what to do with each name, and calls on the parts that have its state.
//!
//! `walk` visits names, and `directories` enters subdirectories. `read_file` reads a file, and `reuse` takes one over
//! from a parent snapshot. `kept`, `unreadable` and `cloud_only` keep the previous version of what cannot be read.
//! `guests` reads the disks of virtual machines. `signs` notes what changes during the walk, and `rounds` goes through that again.

mod cloud_only;
mod directories;
mod guests;
mod kept;
mod read_file;
mod reuse;
mod rounds;
mod signs;
mod unreadable;
mod walk;

use std::sync::Arc;

use env::{
    Blocking, Clock, Files,
    files::{Metadata, SourceFile},
};
use protocol::{
    codec::blob::Blob,
    format::tree::{self, EntryAttributes},
    path::{Path, PathBuf},
    time::UnixMillis,
};
use tokio_util::sync::CancellationToken;

use super::{
    ParentChunks, ParentNode, WalkStep, broken_stream_error,
    directory::{DirectoryStack, frame::ScanFrame},
    disks::{CoverageTracker, ExpectedDisks, volumes::VolumeTable},
    exclusions::{WalkRules, dropped_paths::DroppedPathDetector},
    file::{
        CurrentFile, frozen_times::FrozenTimes, hard_links::HardLinkTable, open_file::OpenSourceFile,
        opener::FileOpener,
    },
    imported::ImportPass,
    output::{
        batch_builder::BatchBuilder,
        dry_run::{DryRunListing, DryRunOutcome},
        report::WalkReport,
    },
    prefetch::{PrefetchControl, latency::LatencyScore},
    revisit::Revisits,
    sqlite::SqliteReader,
};
use crate::{
    backup::{
        import::SharedImport,
        parents::read_ahead::DecodedNodes,
        pipeline::batch::{EntryTotals, PlaintextBatch, WalkItem},
        rules::{matcher::ExclusionMatcher, protected::ProtectedIdentities},
        sources::plan::SourceTree,
    },
    buffers::BufferPool,
    chunker::ChunkCutter,
    error::RepoError,
    keys::RepoKeys,
    progress::RunProgress,
};

/// A batch that ends between two files carries no bytes over to the next.
const NOTHING_CARRIED: usize = 0;

pub struct ScannerArguments {
    pub blocking: Arc<dyn Blocking>,
    pub files: Arc<dyn Files>,
    pub clock: Arc<dyn Clock>,
    pub keys: Arc<RepoKeys>,
    pub cutter: ChunkCutter,
    pub buffers: Arc<BufferPool>,
    pub progress: Arc<RunProgress>,
    pub source_tree: SourceTree,
    /// The exclusion rules.
    pub matcher: ExclusionMatcher,
    /// The directories that are always excluded.
    pub protected_dirs: ProtectedIdentities,
    /// The root directories of the parent snapshots, the newest first.
    pub parent_roots: Vec<tree::Directory>,
    /// The time of the files in the oldest.
    pub oldest_parent_time: Option<UnixMillis>,
    /// The file systems of the newest.
    pub volumes: VolumeTable,
    /// The disks that the walk expects.
    pub disks: ExpectedDisks,
    pub parent_chunks: ParentChunks,
    /// Suspends the walk, so that the part can be committed.
    pub end_part: CancellationToken,
}

/// The walk.
pub struct SourceScanner {
    stack: DirectoryStack,
    rules: WalkRules,
    prefetch: PrefetchControl,
    opener: FileOpener,
    current_file: CurrentFile,
    hard_links: HardLinkTable,
    parent_chunks: ParentChunks,
    frozen_times: FrozenTimes,
    revisits: Revisits,
    /// The sources, and the root directories of the parent snapshots, from which each round starts.
    source_tree: SourceTree,
    parent_roots: Vec<tree::Directory>,
    dropped_paths: DroppedPathDetector,
    volumes: VolumeTable,
    coverage: CoverageTracker,
    batch: BatchBuilder,
    report: WalkReport,
    /// Present if the entries come from an import instead of the file system.
    import_pass: Option<ImportPass>,
    end_part: CancellationToken,
}

impl SourceScanner {
    pub fn new(arguments: ScannerArguments) -> Self {
        Self::with_dry_run(arguments, None)
    }

    /// Creates the scanner and opens the root directory. With a `dry_run`, it opens files but does not read them.
    pub fn with_dry_run(arguments: ScannerArguments, dry_run: Option<DryRunListing>) -> Self {
        let ScannerArguments { files, clock, keys, progress, .. } = arguments;
        let is_dry_run = dry_run.is_some();
        let latency = Arc::new(LatencyScore::new(clock.clone()));
        let rules = WalkRules::new(files.clone(), progress.clone(), arguments.matcher, arguments.protected_dirs);
        let mut scanner = Self {
            stack: DirectoryStack::new(files.clone(), arguments.oldest_parent_time),
            revisits: Revisits::new(files.clone(), clock.clone(), rules.matcher().clone()),
            rules,
            prefetch: PrefetchControl::new(arguments.blocking, clock.clone(), latency.clone(), is_dry_run),
            opener: FileOpener::new(files, clock.clone(), latency, is_dry_run),
            current_file: CurrentFile::default(),
            hard_links: HardLinkTable::default(),
            parent_chunks: arguments.parent_chunks,
            frozen_times: FrozenTimes::new(clock.now()),
            dropped_paths: DroppedPathDetector::new(&arguments.source_tree),
            source_tree: arguments.source_tree,
            parent_roots: arguments.parent_roots,
            volumes: arguments.volumes,
            coverage: CoverageTracker::new(keys.clone(), arguments.disks),
            batch: BatchBuilder::new(keys, arguments.cutter, arguments.buffers),
            report: WalkReport::new(progress, dry_run),
            import_pass: None,
            end_part: arguments.end_part,
        };

        scanner.open_root(None);
        scanner.report.progress().record_access(None);
        scanner
    }

    /// Starts the walk by reading `stream` as a file in the root directory.
    pub fn start_with_stream(&mut self, name: Blob, stream: Box<dyn SourceFile>) -> Result<(), RepoError> {
        let open_file = OpenSourceFile::from_stream(self.stack.path_of(&name), name, stream)
            .map_err(|error| broken_stream_error(&error))?;
        self.current_file.start_reading(open_file, &self.batch);
        Ok(())
    }

    /// Makes the scanner read an import, whose entries were made from these sources.
    pub(in crate::backup) fn start_with_import(&mut self, import: Arc<SharedImport>, sources: Vec<PathBuf>) {
        // All entries are on volume 0.
        self.volumes = VolumeTable::default();
        self.volumes.assign_number(0, Path::new("/"));
        self.import_pass = Some(ImportPass::new(import, sources));
    }

    /// The most file data that one batch can have.
    pub fn batch_len_max(&self) -> usize {
        self.batch.buffer_len()
    }

    pub fn next_batch_number(&self) -> u64 {
        self.batch.number()
    }

    /// Whether the walk has left the root directory for the last time.
    pub fn has_finished(&self) -> bool {
        self.stack.is_empty() && self.revisits.is_idle()
    }

    /// Waits until the next round can begin.
    pub async fn wait_for_next_round(&mut self) -> Result<(), RepoError> {
        self.revisits.wait_for_next_round().await
    }

    /// Supplies the node of the previous round that the last step requested.
    pub fn supply_earlier_node(&mut self, names: tree::Names) {
        if let Some(earlier) = self.stack.current_mut().and_then(|frame| frame.earlier.as_mut()) {
            earlier.supply_node(names);
        }
    }

    pub fn into_dry_run_outcome(self) -> DryRunOutcome {
        self.report.into_dry_run_outcome()
    }

    /// Runs until a batch is full, a parent node is needed, or the walk finishes or is suspended.
    pub fn step(&mut self) -> WalkStep {
        let step = self.run_until_step_ends();
        // The wait for the next step must not count as a hanging file access.
        self.report.progress().record_access(None);
        step
    }

    /// Works until there is a result for the caller. When `end_part` asks for a partial snapshot, a file that is being
    /// reused is finished first, whereas the reading of one can be interrupted.
    fn run_until_step_ends(&mut self) -> WalkStep {
        loop {
            let finished_step = if let Some(check) = self.current_file.take_reuse_check() {
                self.check_and_reuse_entry(check)
            } else if self.end_part.is_cancelled() && !self.has_finished() {
                Some(WalkStep::Batch(self.suspend_walk()))
            } else if let Some(open_file) = self.current_file.take_open_file() {
                self.read_more(open_file)
            } else if let Some(reading) = self.current_file.disk.take() {
                self.read_more_of_disk(reading)
            } else if self.has_finished() || self.batch.is_full() {
                Some(WalkStep::Batch(self.end_batch(NOTHING_CARRIED)))
            } else if let Some(pass) = self.import_pass.take() {
                self.import_next_entry(pass)
            } else if self.stack.is_empty() {
                self.advance_between_rounds()
            } else {
                self.visit_next_name()
            };
            if let Some(step) = finished_step {
                return step;
            }
        }
    }

    /// Takes the next entry of an import. Returns `Some` if the step ends here.
    fn import_next_entry(&mut self, pass: ImportPass) -> Option<WalkStep> {
        match pass.advance(&mut self.stack, &mut self.current_file, &mut self.batch, &mut self.report) {
            Ok((next_pass, node_request)) => {
                self.import_pass = Some(next_pass);
                node_request
            }
            Err(error) => Some(WalkStep::Failed(error)),
        }
    }

    /// Suspends the walk, even in the middle of a file, so that a partial snapshot can be committed. Returns the last
    /// batch of that snapshot. The walk resumes under the next lease.
    fn suspend_walk(&mut self) -> PlaintextBatch {
        // Prefetched results could be very old when the walk resumes.
        self.prefetch.stop();
        let mut batch = match self.current_file.take_open_file() {
            Some(open_file) => self.end_batch_within_file(open_file),
            None => self.end_batch(NOTHING_CARRIED),
        };
        batch.is_last = true;
        // The open directories have not yet reported how many of their previous entries are gone or changed.
        let displaced_counts = self.stack.frames().iter().map(ScanFrame::displaced_entries).collect();
        let is_walk_complete = false;
        let volumes = self.volumes.manifest_paths(is_walk_complete);
        batch.items.push(WalkItem::EndOfPart { volumes, displaced_counts });
        batch
    }

    /// Resumes under a new lease. `parent_versions` has each open directory's versions in that lease's parent
    /// snapshots, from the root down.
    pub fn resume(
        &mut self,
        parent_versions: Vec<Vec<tree::Directory>>,
        parent_chunks: ParentChunks,
        end_part: CancellationToken,
    ) {
        self.parent_roots = parent_versions.first().cloned().unwrap_or_default();
        self.stack.replace_parents(parent_versions);
        // The list of possibly lost chunks refers to the new lease's parents, so look the open file up again in those.
        self.current_file.forget_parent_versions();
        self.parent_chunks = parent_chunks;
        self.end_part = end_part;
    }

    /// Supplies the parent snapshot's nodes that the walk is expected to need next.
    pub fn supply_decoded_nodes(&mut self, decoded_nodes: DecodedNodes) {
        self.stack.set_decoded_nodes(decoded_nodes);
    }

    /// Supplies the parent snapshot's node that the last step requested.
    pub fn supply_parent_node(&mut self, node: ParentNode) {
        match node {
            ParentNode::DirectoryNode(names) => {
                if let Some(frame) = self.stack.current_mut() {
                    frame.parent_cursor.supply_node(names);
                }
            }
            ParentNode::PieceList(pieces) => {
                // An entry whose piece list is unreadable cannot be reused.
                if let Some(failed_check) = self.current_file.supply_pieces(pieces) {
                    self.handle_failed_reuse(failed_check, Vec::new());
                }
            }
        }
    }

    /// Closes the batch, and adds the reports to it. The last `carried_len` bytes of its data go to the next.
    fn end_batch(&mut self, carried_len: usize) -> PlaintextBatch {
        let mut batch = self.batch.finish_batch(carried_len);
        let is_walk_complete = self.has_finished();
        batch.is_last = is_walk_complete;
        if is_walk_complete {
            self.report.report_lost_xattrs();
            let volume_paths = self.volumes.manifest_paths(is_walk_complete);
            batch.items.push(WalkItem::EndOfWalk(volume_paths, self.coverage.to_coverage()));
        }
        self.report.move_into(&mut batch);
        batch
    }

    /// Adds the item that stores the name being visited. `variable_len` estimates the memory of its variable-length
    /// data.
    fn store_entry(&mut self, item: WalkItem, variable_len: usize) {
        if let WalkItem::EnterDirectory(entry)
        | WalkItem::ReadFile { entry, .. }
        | WalkItem::CompleteEntry { entry, .. }
        | WalkItem::HardLink(entry)
        | WalkItem::EarlierEntry(entry) = &item
        {
            if let Some(dry_run) = self.report.dry_run() {
                dry_run.list_stored(self.stack.current_path(), entry, matches!(item, WalkItem::HardLink(_)));
            }
            if let Some(frame) = self.stack.current_mut() {
                // Otherwise the name would be recorded as one that the snapshot omits.
                frame.omitted_names.mark_stored();
                self.revisits.tree.get_mut(frame.id).totals.add(EntryTotals::of_item(&item));
            }
            let is_stored_anew = !matches!(item, WalkItem::EarlierEntry(_) | WalkItem::EnterDirectory(_));
            if is_stored_anew && !self.revisits.is_first_round() {
                self.note_stored_in_later_round(entry);
            }
        }
        self.batch.add_item(item, variable_len);
    }

    /// The attributes to store for the current directory or one of its entries.
    fn stored_attributes(&mut self, metadata: &Metadata) -> EntryAttributes {
        self.volumes.stored_attributes(metadata, self.stack.current_path(), self.stack.system())
    }

    /// The attributes to store for a subdirectory. If it is on a new volume, its path identifies that volume.
    fn stored_attributes_at(&mut self, path: &Path, metadata: &Metadata) -> EntryAttributes {
        self.volumes.stored_attributes(metadata, path, self.stack.system())
    }

    fn sqlite(&mut self) -> SqliteReader<'_> {
        SqliteReader::new(&mut self.stack, &self.rules, &mut self.opener, &mut self.report)
    }
}
