//! The control flow of the walk: decides what to do with each name, and calls on the parts that have its state.
//!
//! `walk` visits names, and `directories` enters subdirectories. `read_file` reads a file, and `reuse` takes one over
//! from a parent snapshot. `kept`, `unreadable` and `cloud_only` keep the previous version of what cannot be read.

mod cloud_only;
mod directories;
mod kept;
mod read_file;
mod reuse;
mod unreadable;
mod walk;

use std::sync::Arc;

use env::{
    Blocking, Clock, Files,
    files::{Metadata, SourceFile},
};
use protocol::{
    codec::blob::Blob,
    format::tree::{self, Attributes},
    path::{Path, PathBuf},
    time::UnixMillis,
};
use tokio_util::sync::CancellationToken;

use super::{
    ParentChunks, Step, Supply, broken_stream,
    directory::{DirectoryStack, frame::Frame, moved_directories::Moves},
    disks::{CoverageTracker, Disks, volumes::Volumes},
    exclusions::{WalkRules, lapses::Lapses},
    file::{CurrentFile, hard_links::Links, open_file::Open, opener::FileOpener},
    imported::Importing,
    output::{
        batch_builder::BatchBuilder,
        dry_run::{Dry, DryRunOutcome},
        report::WalkReport,
    },
    prefetch::{PrefetchControl, latency::Latency},
    sqlite::SqliteReader,
};
use crate::{
    backup::{
        import::Import,
        parents::read_ahead::Window,
        pipeline::batch::{Batch, Item},
        rules::{matcher::Matcher, protected::Identities},
        sources::plan::Plan,
    },
    buffers::Buffers,
    chunker::Cutter,
    error::RepoError,
    keys::Keys,
    progress::Progress,
};

pub struct ScannerArguments {
    pub blocking: Arc<dyn Blocking>,
    pub files: Arc<dyn Files>,
    pub clock: Arc<dyn Clock>,
    pub keys: Arc<Keys>,
    pub cutter: Cutter,
    pub buffers: Arc<Buffers>,
    pub progress: Arc<Progress>,
    pub plan: Plan,
    /// The exclusion rules.
    pub matcher: Matcher,
    /// The directories that are always excluded.
    pub protected: Identities,
    /// The root directories of the parent snapshots, the newest first.
    pub parents: Vec<tree::Directory>,
    /// The time of the files in the oldest.
    pub previous_at: Option<UnixMillis>,
    /// The file systems of the newest.
    pub volumes: Volumes,
    /// The disks that the walk expects.
    pub disks: Disks,
    pub parent_chunks: ParentChunks,
    /// Suspends the walk, so that the part can be committed.
    pub wind_up: CancellationToken,
}

/// The walk.
pub struct Scanner {
    stack: DirectoryStack,
    rules: WalkRules,
    prefetch: PrefetchControl,
    opener: FileOpener,
    current_file: CurrentFile,
    links: Links,
    parent_chunks: ParentChunks,
    moves: Moves,
    lapses: Lapses,
    volumes: Volumes,
    coverage: CoverageTracker,
    batch: BatchBuilder,
    report: WalkReport,
    /// Present if the entries come from an import instead of the file system.
    importing: Option<Importing>,
    wind_up: CancellationToken,
}

impl Scanner {
    pub fn new(arguments: ScannerArguments) -> Self {
        Self::with(arguments, None)
    }

    /// Creates the scanner and opens the root directory. With a `dry_run`, it opens files but does not read them.
    pub fn with(arguments: ScannerArguments, dry_run: Option<Dry>) -> Self {
        let ScannerArguments { files, clock, keys, progress, .. } = arguments;
        let is_dry_run = dry_run.is_some();
        let latency = Arc::new(Latency::new(clock.clone()));
        let mut scanner = Self {
            stack: DirectoryStack::new(files.clone(), arguments.previous_at),
            rules: WalkRules::new(files.clone(), progress.clone(), arguments.matcher, arguments.protected),
            prefetch: PrefetchControl::new(arguments.blocking, clock.clone(), latency.clone(), is_dry_run),
            opener: FileOpener::new(files, clock.clone(), latency, is_dry_run),
            current_file: CurrentFile::default(),
            links: Links::default(),
            parent_chunks: arguments.parent_chunks,
            moves: Moves::new(clock),
            lapses: Lapses::new(&arguments.plan),
            volumes: arguments.volumes,
            coverage: CoverageTracker::new(keys.clone(), arguments.disks),
            batch: BatchBuilder::new(keys, arguments.cutter, arguments.buffers),
            report: WalkReport::new(progress, dry_run),
            importing: None,
            wind_up: arguments.wind_up,
        };

        scanner.start(arguments.plan, arguments.parents);
        scanner.report.progress().access(None);
        scanner
    }

    /// Starts the walk by reading `stream` as a file in the root directory.
    pub fn read_first(&mut self, name: Blob, stream: Box<dyn SourceFile>) -> Result<(), RepoError> {
        let open_file = Open::stream(self.stack.path_of(&name), name, stream).map_err(|error| broken_stream(&error))?;
        self.current_file.start_reading(open_file, &self.batch);
        Ok(())
    }

    /// Makes the scanner read an import, whose entries were made from these sources.
    pub(in crate::backup) fn import(&mut self, import: Arc<Import>, sources: Vec<PathBuf>) {
        // All entries are on volume 0.
        self.volumes = Volumes::default();
        self.volumes.number(0, Path::new("/"));
        self.importing = Some(Importing::new(import, sources));
    }

    /// The most file data that one batch can have.
    pub fn batch_len_max(&self) -> usize {
        self.batch.buffer_len()
    }

    pub fn next_batch(&self) -> u64 {
        self.batch.number()
    }

    /// Whether the walk has left the root directory.
    pub fn has_finished(&self) -> bool {
        self.stack.is_empty()
    }

    pub fn into_dry_run_outcome(self) -> DryRunOutcome {
        self.report.into_dry_run_outcome()
    }

    /// Runs until a batch is full, a parent node is needed, or the walk finishes or is suspended.
    pub fn step(&mut self) -> Step {
        let step = self.advance();
        self.report.progress().access(None);
        step
    }

    /// Runs the walk until a step ends. The reuse of a file is finished before the part ends, whereas the reading of
    /// one can be interrupted.
    fn advance(&mut self) -> Step {
        loop {
            let finished_step = if let Some(check) = self.current_file.take_reuse_check() {
                self.take_over(check)
            } else if self.wind_up.is_cancelled() && !self.has_finished() {
                Some(Step::Batch(self.pause()))
            } else if let Some(open_file) = self.current_file.take_open_file() {
                self.read(open_file)
            } else if self.has_finished() || self.batch.is_full() {
                Some(Step::Batch(self.end_batch(0)))
            } else if let Some(pass) = self.importing.take() {
                self.import_next(pass)
            } else {
                self.walk()
            };
            if let Some(step) = finished_step {
                return step;
            }
        }
    }

    /// Takes the next entry of an import. Returns `Some` if the step ends here.
    fn import_next(&mut self, pass: Importing) -> Option<Step> {
        match pass.advance(&mut self.stack, &mut self.current_file, &mut self.batch, &mut self.report) {
            Ok((next_pass, node_request)) => {
                self.importing = Some(next_pass);
                node_request
            }
            Err(error) => Some(Step::Failed(error)),
        }
    }

    /// Suspends the walk until the next lease, even in the middle of a file, and returns the part's last batch.
    fn pause(&mut self) -> Batch {
        // Prefetched results could be very old when the walk resumes.
        self.prefetch.stop();
        let mut batch = match self.current_file.take_open_file() {
            Some(open_file) => self.break_off(open_file),
            None => self.end_batch(0),
        };
        batch.last = true;
        let displaced_counts = self.stack.frames().iter().map(Frame::displaced).collect();
        batch.items.push(Item::Pause { volumes: self.volumes.paths(false), displaced: displaced_counts });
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
        self.stack.replace_parents(parent_versions);
        // The suspects refer to the new lease's parents, so look the open file up again in those.
        self.current_file.forget_parent_versions();
        self.parent_chunks = parent_chunks;
        self.wind_up = end_part;
    }

    /// Supplies the parent snapshot's nodes that the walk is expected to need next.
    pub fn supply_ahead(&mut self, decoded_nodes: Window) {
        self.stack.set_decoded_nodes(decoded_nodes);
    }

    /// Supplies the parent snapshot's node that the last step requested.
    pub fn supply(&mut self, node: Supply) {
        match node {
            Supply::Names(names) => {
                if let Some(frame) = self.stack.current_mut() {
                    frame.parents.supply(names);
                }
            }
            Supply::Pieces(pieces) => {
                // An entry whose piece list is unreadable cannot be reused.
                if let Some(failed_check) = self.current_file.supply_pieces(pieces) {
                    self.read_instead(failed_check, Vec::new());
                }
            }
        }
    }

    /// Closes the batch, and adds the reports to it. The last `carried_len` bytes of its data go to the next.
    fn end_batch(&mut self, carried_len: usize) -> Batch {
        let mut batch = self.batch.finish_batch(carried_len);
        batch.last = self.has_finished();
        if batch.last {
            batch.items.push(Item::End(self.volumes.paths(true), self.coverage.to_coverage()));
        }
        self.report.move_into(&mut batch);
        batch
    }

    /// Adds the item that stores the name being visited. `variable_len` estimates the memory of its variable-length
    /// data.
    fn item(&mut self, item: Item, variable_len: usize) {
        if let Item::Enter(entry) | Item::Read { entry, .. } | Item::Whole { entry, .. } | Item::Link(entry) = &item {
            if let Some(dry_run) = self.report.dry_run() {
                dry_run.list_stored(self.stack.current_path(), entry, matches!(item, Item::Link(_)));
            }
            if let Some(frame) = self.stack.current_mut() {
                frame.omitted.stored();
            }
        }
        self.batch.add_item(item, variable_len);
    }

    /// The attributes to store for the current directory or one of its entries.
    fn attributes(&mut self, metadata: &Metadata) -> Attributes {
        self.volumes.stored_attributes(metadata, self.stack.current_path(), self.stack.system())
    }

    /// The attributes to store for a subdirectory. If it is on a new volume, its path identifies that volume.
    fn attributes_at(&mut self, path: &Path, metadata: &Metadata) -> Attributes {
        self.volumes.stored_attributes(metadata, path, self.stack.system())
    }

    fn sqlite(&mut self) -> SqliteReader<'_> {
        SqliteReader::new(&mut self.stack, &self.rules, &mut self.opener, &mut self.report)
    }
}
