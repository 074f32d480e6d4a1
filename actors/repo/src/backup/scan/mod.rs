//! The directory walk: reads directories and files, splits files into chunks, and fills batches.
//!
//! It blocks, so it runs one step at a time on `Blocking`, and keeps its state between steps and leases. When it needs
//! a node of the parent snapshot, it returns a request and resumes once that is supplied.
//!
//! The walk's parents are the earlier snapshots that it builds on. An entry is unsettled if it may be incomplete, or
//! may change without its timestamps showing it. The next backup reads such a file again.
//!
//! Invariant: a read error affects only its path. Only a stream, which cannot be read again, fails the whole backup.

mod appended;
mod attributes;
mod cloud_only;
mod correction;
mod directories;
mod disks;
mod dry_run;
mod excluded_sources;
mod exclusions;
mod file_copy;
mod frame;
mod hard_links;
mod imported;
mod journals;
mod kept;
mod kept_databases;
mod lapses;
mod locked;
mod mapped_files;
mod moved_directories;
mod omissions;
mod prefetch;
mod previous_chunks;
mod previous_lengths;
mod read_file;
mod skeletons;
mod sqlite;
mod unchanged_files;
mod unreadable;
mod volumes;
mod walk;

use std::{collections::BTreeSet, io, sync::Arc};

use env::{
    Blocking, Clock, Files,
    files::{SourceFile, Xattr},
};
use probe::Limit;
use protocol::{
    codec::blob::Blob,
    format::{
        content::{Piece, PieceList},
        tree::{Branch, Directory, Entry, Names},
    },
    kernels::resize_zeroed,
    limits,
    path::{Path, PathBuf},
    system::System,
    time::UnixMillis,
};
use tokio_util::sync::CancellationToken;

pub use self::{
    disks::{Disks, digest as coverage_digest},
    dry_run::{DryRunEntry, DryRunListener, DryRunOutcome, dry_run},
    volumes::Volumes,
};
use self::{
    dry_run::Dry,
    excluded_sources::ExcludedSources,
    frame::{Frame, Within},
    hard_links::Links,
    imported::Importing,
    lapses::Lapses,
    mapped_files::Settling,
    moved_directories::Moves,
    prefetch::{Latency, Prefetcher},
    read_file::Open,
    unchanged_files::Taking,
};
use crate::{
    backup::{
        batch::{Batch, Item, Skipped},
        known_chunks::KnownChunks,
        matcher::{Matcher, Source},
        parent::Parents,
        plan::Plan,
        protected::Identities,
        read_ahead::Window,
        review::OptionsReview,
        rule_files::IgnoreFile,
    },
    buffers::Buffers,
    chunker::Cutter,
    error::RepoError,
    index::Suspects,
    keys::Keys,
    problems::Problems,
    progress::Progress,
};

/// The estimated memory of an item, excluding its variable-length data.
const ITEM_LEN: usize = 256;

/// The result of one step of the walk.
#[derive(Debug)]
pub enum Step {
    /// A batch is full, or the walk has finished or paused.
    Batch(Batch),
    /// Something must be supplied before the next step.
    Need(Need),
    /// Reading a stream failed, which ends the backup.
    Failed(RepoError),
}

/// A node of a parent snapshot that the reader must fetch for the walk.
#[derive(Debug, Clone)]
pub enum Need {
    /// A directory node.
    Names(Branch),
    /// A file's piece list.
    Pieces(PieceList),
}

/// The answer to a [`Need`]; None if it cannot be read.
#[derive(Debug)]
pub enum Supply {
    Names(Option<Names>),
    Pieces(Option<Vec<Piece>>),
}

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
    pub parents: Vec<Directory>,
    /// The time of the files in the oldest.
    pub previous_at: Option<UnixMillis>,
    /// The file systems of the newest.
    pub volumes: Volumes,
    /// The disks that the walk expects.
    pub disks: Disks,
    /// Chunks of the parents that were lost since.
    pub suspects: Arc<Suspects>,
    /// Receives the parents' chunks of files that are read again.
    pub known: Arc<KnownChunks>,
    /// Pauses the walk.
    pub wind_up: CancellationToken,
}

/// The walk.
pub struct Scanner {
    system: System,
    files: Arc<dyn Files>,
    clock: Arc<dyn Clock>,
    keys: Arc<Keys>,
    cutter: Cutter,
    buffers: Arc<Buffers>,
    progress: Arc<Progress>,
    matcher: Arc<Matcher>,
    protected: Arc<Identities>,
    blocking: Arc<dyn Blocking>,
    latency: Arc<Latency>,
    /// Present while the file system is slow.
    prefetcher: Option<Prefetcher>,
    /// The directory being walked.
    path: PathBuf,
    stack: Vec<Frame>,
    /// Directories of the parent snapshot that were decoded before the walk needed them.
    ahead: Window,
    /// The sources that contain the current directory, outermost first.
    within: Vec<Within>,
    /// The same sources, as the matcher needs them.
    sources: Vec<Source>,
    /// The ignore files of the open directories, deepest last, each with the number of frames at its directory.
    ignore_files: Vec<(usize, Arc<IgnoreFile>)>,
    excluded_sources: ExcludedSources,
    review: OptionsReview,
    lapses: Lapses,
    /// The time of the entries that stand in for unreadable ones.
    previous_at: Option<UnixMillis>,
    /// The entry that stands in for the file being read, if the reading fails.
    previous: Option<Entry>,
    skeleton: Option<skeletons::OpenSkeleton>,
    open: Option<Open>,
    importing: Option<Importing>,
    taking: Option<Taking>,
    links: Links,
    /// The device that was last asked whether its inode numbers are stable, and the answer.
    inode_stability: Option<(u64, bool)>,
    volumes: Volumes,
    disks: Disks,
    settling: Settling,
    moves: Moves,
    suspects: Arc<Suspects>,
    known: Arc<KnownChunks>,
    skipped: Skipped,
    filling: Batch,
    filled: usize,
    ended: bool,
    dry: Option<Dry>,
    wind_up: CancellationToken,
}

impl Scanner {
    pub fn new(arguments: ScannerArguments) -> Self {
        Self::with(arguments, None)
    }

    fn with(arguments: ScannerArguments, dry: Option<Dry>) -> Self {
        let ScannerArguments { files, clock, keys, cutter, buffers, progress, plan, parents, .. } = arguments;
        let mut scanner = Self {
            system: files.system(),
            moves: Moves::new(clock.now()),
            latency: Arc::new(Latency::new(clock.clone())),
            blocking: arguments.blocking,
            prefetcher: None,
            files,
            clock,
            keys,
            cutter,
            buffers,
            progress,
            review: OptionsReview::new(&arguments.matcher),
            lapses: Lapses::new(&plan),
            previous_at: arguments.previous_at,
            previous: None,
            matcher: Arc::new(arguments.matcher),
            protected: Arc::new(arguments.protected),
            path: PathBuf::from("/"),
            stack: Vec::new(),
            ahead: Window::default(),
            within: Vec::new(),
            sources: Vec::new(),
            ignore_files: Vec::new(),
            excluded_sources: ExcludedSources::default(),
            skeleton: None,
            open: None,
            importing: None,
            taking: None,
            links: Links::default(),
            inode_stability: None,
            volumes: arguments.volumes,
            disks: arguments.disks,
            settling: Settling::default(),
            suspects: arguments.suspects,
            known: arguments.known,
            skipped: Skipped::default(),
            filling: empty_batch(0),
            filled: 0,
            ended: false,
            dry,
            wind_up: arguments.wind_up,
        };

        scanner.start(plan, parents);
        scanner.progress.access(None);
        scanner
    }

    /// Starts the walk by reading `stream` as a file in the root directory.
    pub fn read_first(&mut self, name: Blob, stream: Box<dyn SourceFile>) -> Result<(), RepoError> {
        let path = crate::paths::join(&self.path, &name);
        let open = Open::stream(path, name, stream);
        self.begin(open.map_err(|error| broken_stream(&error))?);
        Ok(())
    }

    /// The length of a batch's buffer. The longest chunk fits into an empty one, and a file that is stored in its
    /// directory entry fits into any batch that is not yet full.
    pub fn batch_len_max(&self) -> usize {
        probe::limit(Limit::BatchBytes, limits::BATCH_BYTES).max(self.cutter.max()) + limits::INLINE_BYTES_MAX
    }

    /// Runs until a batch is full, a parent node is needed, or the walk finishes or pauses.
    pub fn step(&mut self) -> Step {
        let step = self.advance();
        self.progress.access(None);
        step
    }

    /// Runs the walk until a step ends. The reuse of a file is finished before a pause, whereas the reading of one can
    /// be interrupted.
    fn advance(&mut self) -> Step {
        loop {
            if self.taking.is_some() {
                if let Some(step) = self.take_over() {
                    return step;
                }
            } else if self.wind_up.is_cancelled() && !self.ended {
                return Step::Batch(self.pause());
            } else if let Some(open) = self.open.take() {
                if let Some(step) = self.read(open) {
                    return step;
                }
            } else if self.ended || self.is_batch_full() {
                return Step::Batch(self.end_batch(0));
            } else if self.importing.is_some() {
                if let Some(step) = self.import_next() {
                    return step;
                }
            } else if let Some(step) = self.walk() {
                return step;
            }
        }
    }

    fn is_batch_full(&self) -> bool {
        self.filled >= probe::limit(Limit::BatchBytes, limits::BATCH_BYTES)
            || self.filling.items.len() >= probe::limit(Limit::BatchItems, limits::BATCH_ITEMS_MAX)
    }

    /// Pauses the walk, even in the middle of a file, and returns the part's last batch.
    fn pause(&mut self) -> Batch {
        // Its results could be very old when the walk resumes.
        self.prefetcher = None;
        let mut batch = match self.open.take() {
            Some(open) => self.break_off(open),
            None => self.end_batch(0),
        };
        batch.last = true;
        let displaced = self.stack.iter().map(Frame::displaced).collect();
        batch.items.push(Item::Pause { volumes: self.volumes.paths(false), displaced });
        batch
    }

    /// Resumes under a new lease. `parents` holds each open directory's versions in that lease's parent snapshots, from
    /// the root down.
    pub fn resume(
        &mut self,
        parents: Vec<Vec<Directory>>,
        (suspects, known): (Arc<Suspects>, Arc<KnownChunks>),
        wind_up: CancellationToken,
    ) {
        for (frame, directories) in self.stack.iter_mut().zip(parents) {
            frame.parents = Parents::new(directories);
        }
        if let Some(open) = &mut self.open {
            // The suspects refer to the new lease's parents, so look the file up again in those.
            open.former = None;
            self.previous = None;
        }
        self.ahead = Window::default();
        self.suspects = suspects;
        self.known = known;
        self.wind_up = wind_up;
    }

    /// The number of the batch that comes next.
    pub fn next_batch(&self) -> u64 {
        self.filling.number
    }

    /// Supplies the nodes that the walk is expected to need next.
    pub fn supply_ahead(&mut self, window: Window) {
        self.ahead = window;
    }

    /// Supplies what the last step needed.
    pub fn supply(&mut self, supply: Supply) {
        match supply {
            Supply::Names(names) => {
                if let Some(frame) = self.stack.last_mut() {
                    frame.parents.supply(names);
                }
            }
            Supply::Pieces(pieces) => match (&mut self.taking, pieces) {
                (Some(taking), Some(pieces)) => taking.cursor.enter(pieces),
                // The parent's piece list is unreadable, so read the file again.
                (Some(_), None) => {
                    if let Some(taking) = self.taking.take() {
                        self.read_instead(taking, Vec::new());
                    }
                }
                (None, pieces) => {
                    if let Some(Open { former: Some(former), .. }) = &mut self.open {
                        former.supply(pieces);
                    }
                }
            },
        }
    }

    /// Gives the batch its buffer. A batch of unchanged files needs none.
    fn start_batch(&mut self) {
        let mut data = self.buffers.take();
        let len = self.batch_len_max();
        if data.len() != len {
            resize_zeroed(&mut data, len);
        }
        self.filling.data = data;
        self.filled = 0;
    }

    /// Closes the batch; `carry` bytes at its end go to the next.
    fn end_batch(&mut self, carry: usize) -> Batch {
        let mut batch = std::mem::replace(&mut self.filling, empty_batch(0));
        self.filling.number = batch.number + 1;
        let kept = self.filled - carry;
        let filled = self.filled;
        if carry > 0 {
            self.start_batch();
            self.filling.data[..carry].copy_from_slice(&batch.data[kept..filled]);
        }
        self.filled = carry;
        batch.last = self.ended;
        if self.ended {
            batch.items.push(Item::End(self.volumes.paths(true), self.disks.coverage.clone()));
        }
        if self.skipped != Skipped::default() {
            batch.items.push(Item::Skipped(std::mem::take(&mut self.skipped)));
        }
        batch
    }

    /// Adds an item to the batch. `more_len` estimates the memory of its variable-length data.
    fn item(&mut self, item: Item, more_len: usize) {
        if let Item::Enter(entry) | Item::Read { entry, .. } | Item::Whole { entry, .. } | Item::Link(entry) = &item {
            self.report_stored(entry, matches!(item, Item::Link(_)));
            if let Some(frame) = self.stack.last_mut() {
                frame.omitted.stored();
            }
        }
        self.filling.items.push(item);
        self.filling.items_len += ITEM_LEN + more_len;
    }

    fn problem(&mut self, path: &Path, reason: impl Into<String>) {
        self.filling.problems.add(path, reason);
        self.progress.problems.add(1);
    }
}

fn empty_batch(number: u64) -> Batch {
    Batch {
        number,
        last: false,
        data: Vec::new(),
        chunks: Vec::new(),
        private: BTreeSet::new(),
        items: Vec::new(),
        items_len: 0,
        problems: Problems::default(),
    }
}

pub(super) fn describe(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "it does not exist".into(),
        io::ErrorKind::PermissionDenied => "permission denied".into(),
        _ => error.to_string(),
    }
}

fn broken_stream(error: &io::Error) -> RepoError {
    RepoError::invalid(format!("reading the stream failed, so no snapshot was created: {error}"))
}

/// The estimated memory of extended attributes.
fn xattrs_len(xattrs: &[Xattr]) -> usize {
    xattrs.iter().map(|xattr| size_of::<Xattr>() + xattr.len()).sum()
}
