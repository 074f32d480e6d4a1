//! The verify job, which checks that the storage has all the data of a snapshot.
//!
//! It checks each commit's signature and predecessor, and reads its manifest and tree, bypassing the cache. Every chunk
//! is looked up in the index and compared with its pack's table of contents, which a scheduled check does only for its
//! share of the packs. File data is decrypted on request, and if only a suspect pack has it.
//!
//! Invariant: damage goes into the report. An error means that the verification did not finish.

mod chunks;
mod ids;
mod packs;
mod report;
mod sample;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use async_trait::async_trait;
use bytes::Bytes;
use env::{Cache, cache::TemporaryFile};
use probe::Limit;
use protocol::{
    format::{
        content::{Content, Piece},
        list::Cursor,
        tree::{Entry, What},
    },
    ids::{ChunkId, SnapshotId},
    names::ObjectName,
    path::Path,
};
use tokio_util::sync::CancellationToken;

use self::{
    chunks::Wave,
    ids::Checked,
    report::{Damages, Thing},
    sample::Chooser,
};
pub use self::{
    report::{Cost, Damage, VerifyReport},
    sample::ReadData,
};
use crate::{
    context::Context,
    damage::DamagedObjects,
    error::{Kind, RepoError},
    index::{Index, Segments},
    progress::Progress,
    spool::{DiskLimits, Spool},
    view::{
        View,
        downloads::Downloads,
        snapshot::{self, Snapshot},
        trees::TreeReader,
        walk::{Event, Walk},
    },
};

/// Chunks and paths that are checked together, in about 30 MB. Each wave may have to decrypt most of the index.
const WAVE_ITEMS: usize = 128 << 10;
/// The packs whose ends are read at the same time.
const TABLES_IN_FLIGHT: usize = 16;
/// The limit on damaged chunks whose cause is remembered: 4 MiB.
const BAD_MAX: usize = 32 << 10;

/// The parameters of a verification.
#[derive(Debug, Clone)]
pub struct VerifyJob {
    /// The commit objects of the client's snapshots, oldest first.
    pub snapshots: Vec<ObjectName>,
    /// The segments in which their chunks are.
    pub segments: Segments,
    /// The amount of file data to read and decrypt.
    pub read: ReadData,
    /// The most memory for data in flight. The job uses less on a small machine, and at least `limits::MEMORY_BYTES_MIN`.
    pub memory_bytes: usize,
    /// Objects read at the same time, or `None` to find the best number.
    pub downloads: Option<usize>,
    /// Ends the job early.
    pub cancel: CancellationToken,
}

/// A cache that has nothing: the store itself is to be verified.
struct Bypass(Arc<dyn Cache>);

#[async_trait]
impl Cache for Bypass {
    async fn get(&self, _: &[u8; 32]) -> Option<Bytes> {
        None
    }
    fn insert(&self, _: [u8; 32], _: Bytes) {}
    fn temporary_file(&self) -> io::Result<Arc<dyn TemporaryFile>> {
        self.0.temporary_file()
    }
}

/// Verifies snapshots. Missing and damaged objects are added to the context's `DamagedObjects` as soon as they are
/// found, so that no later backup reuses them.
pub async fn verify(context: Context, job: VerifyJob, progress: Arc<Progress>) -> Result<VerifyReport, RepoError> {
    let cancel = job.cancel.clone();
    tokio::select! {
        biased;
        () = cancel.cancelled() => Err(RepoError::cancelled()),
        result = run(context, job, progress) => result,
    }
}

async fn run(context: Context, job: VerifyJob, progress: Arc<Progress>) -> Result<VerifyReport, RepoError> {
    let found = context.damaged.clone();
    // Start with an empty set, so that objects found damaged earlier are checked too.
    let distrust = Arc::new(DamagedObjects::with_listener(found.clone()));
    let context = Context { cache: Arc::new(Bypass(context.cache)), damaged: distrust, ..context };
    let view = View::new(context.clone(), job.segments.clone());
    let mut verifier = Verifier {
        downloads: Arc::new(Downloads::new(&view, job.downloads, job.memory_bytes)),
        tables: Arc::new(context.spool(DiskLimits::METADATA)),
        trees: view.trees.remembering(),
        chooser: Chooser::new(job.read, &*context.rng),
        context,
        index: view.index,
        read_data: job.read,
        progress,
        report: VerifyReport::default(),
        damages: Damages::default(),
        found,
        checked: Checked::default(),
        walked: Checked::default(),
        bad: BTreeMap::new(),
        unread: BTreeMap::new(),
        odd: BTreeSet::new(),
        archived: BTreeSet::new(),
        met: BTreeSet::new(),
    };
    verifier.all(&job.snapshots).await?;
    let more = verifier.chooser.choose_more(verifier.report.bytes);
    if !more.is_empty() {
        verifier.again(&job.snapshots).await?;
    }
    for pack in more {
        verifier.report.reads(verifier.context.keys.pack(pack));
    }
    // Skip suspect segments: their loss is known, and any affected file is already in the report.
    let damaged = verifier.index.damaged().await?.into_iter();
    for (name, error) in damaged.filter(|(name, _)| !job.segments.suspects.contains(name)) {
        let thing = Thing::Object(verifier.context.keys.segment(name));
        verifier.damage(&thing, &error, Cost::Nothing, None);
    }
    verifier.report.next_slice = verifier.chooser.next_slice();
    verifier.damages.finish(&mut verifier.report);
    Ok(verifier.report)
}

struct Verifier {
    context: Context,
    index: Arc<Index>,
    trees: TreeReader,
    downloads: Arc<Downloads>,
    chooser: Chooser,
    read_data: ReadData,
    progress: Arc<Progress>,
    report: VerifyReport,
    damages: Damages,
    /// Damaged objects, for the caller.
    found: Arc<DamagedObjects>,
    checked: Checked,
    /// The top nodes of the directories that a scheduled check has entered.
    walked: Checked,
    /// Damaged chunks, and what is to blame.
    bad: BTreeMap<ChunkId, Thing>,
    /// Packs that could not be read at all, and why.
    unread: BTreeMap<ObjectName, RepoError>,
    /// Packs that are suspect, or have a damaged header or table of contents. Their data is always read.
    odd: BTreeSet<ObjectName>,
    /// Packs in the share of a check that are archived on purpose.
    archived: BTreeSet<ObjectName>,
    /// The ends of data packs. They are so many that they would displace the index from the job's other spool.
    tables: Arc<Spool<ObjectName>>,
    /// Packs whose header and table were read, at 44 bytes of memory per 16 MiB pack.
    met: BTreeSet<ObjectName>,
}

impl Verifier {
    async fn all(&mut self, snapshots: &[ObjectName]) -> Result<(), RepoError> {
        let mut previous = None;
        for object in snapshots {
            previous = self.snapshot(*object, previous).await?;
        }
        Ok(())
    }

    /// Goes through everything once more, for the data of the packs that were chosen late.
    async fn again(&mut self, snapshots: &[ObjectName]) -> Result<(), RepoError> {
        let first = std::mem::take(&mut self.report);
        self.checked.clear();
        self.walked.clear();
        self.all(snapshots).await?;
        let VerifyReport { bytes_read, packs, .. } = self.report;
        self.report = VerifyReport { bytes_read: first.bytes_read + bytes_read, packs: first.packs + packs, ..first };
        Ok(())
    }

    fn damage(&mut self, thing: &Thing, error: &RepoError, cost: Cost, file: Option<&str>) {
        if let Thing::Object(key) = thing {
            self.found.add(*key);
            self.chooser.note_damage(&key.name);
        }
        if self.damages.add(thing, error, cost, file) {
            self.progress.problems.add(1);
        }
    }

    /// Verifies one snapshot; returns it if it could be read.
    async fn snapshot(
        &mut self,
        object: ObjectName,
        previous: Option<Snapshot>,
    ) -> Result<Option<Snapshot>, RepoError> {
        self.report.snapshots += 1;
        let thing = Thing::Object(self.context.keys.commit(object));
        let snapshot = match snapshot::show(&self.context, object).await {
            Ok(snapshot) => snapshot,
            Err(error) if local(&error) => {
                self.damage(&thing, &error, Cost::Snapshot, None);
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        if let Some(previous) = &previous
            && snapshot.commit.sequence == previous.commit.sequence + 1
            && snapshot.commit.previous != Some(previous.id)
        {
            let error = RepoError::corrupt(format!(
                "it does not name snapshot {} as its predecessor, although its sequence number follows it",
                SnapshotId(previous.object.hash.0).short()
            ));
            self.damage(&thing, &error, Cost::Nothing, None);
        }
        self.tree(&snapshot).await?;
        Ok(Some(snapshot))
    }

    async fn tree(&mut self, snapshot: &Snapshot) -> Result<(), RepoError> {
        let mut walk = Walk::new("/".into(), snapshot.manifest.directory());
        let mut wave = Wave::default();
        while let Some(event) = walk.next(&self.trees).await? {
            match event {
                Event::Enter(path, entry) => {
                    if !self.should_enter(&entry) {
                        walk.skip();
                    }
                    self.report.entries += 1;
                    self.progress.directories.add(1);
                    self.take_trees(&mut wave, &path);
                }
                Event::Other(path, entry) => {
                    self.report.entries += 1;
                    self.progress.files.add(1);
                    self.take_trees(&mut wave, &path);
                    for content in entry.contents() {
                        self.file(&path, content, &mut wave).await?;
                    }
                }
                Event::Leave(path) | Event::Withheld(path) => self.take_trees(&mut wave, &path),
                Event::Damaged(path, error) => {
                    let file = path.to_string_lossy();
                    let thing = Thing::Other(format!("tree of {file}"));
                    self.damage(&thing, &error, Cost::Files, Some(&file));
                    self.take_trees(&mut wave, &path);
                }
            }
            self.flush(&mut wave).await?;
        }
        self.take_trees(&mut wave, Path::new("/"));
        self.check(wave).await
    }

    /// A scheduled check walks a directory that snapshots share only once, so that a long history costs only its changes.
    fn should_enter(&mut self, entry: &Entry) -> bool {
        let (ReadData::Slice { .. }, What::Directory { content }) = (self.read_data, &entry.what) else { return true };
        let mut has_new_node = false;
        for branch in content {
            has_new_node |= self.walked.insert(&branch.node.id);
        }
        has_new_node
    }

    /// Checks a wave when it is full.
    async fn flush(&mut self, wave: &mut Wave) -> Result<(), RepoError> {
        if wave.data.len() + wave.trees.len() + wave.files.len() >= probe::limit(Limit::PlanItems, WAVE_ITEMS) {
            self.check(std::mem::take(wave)).await?;
        }
        Ok(())
    }

    /// Notes the chunks of trees that were read on the way to a path.
    fn take_trees(&mut self, wave: &mut Wave, path: &Path) {
        let read = self.trees.take_read();
        if read.is_empty() {
            return;
        }
        self.report.trees += read.len() as u64;
        let number = wave.files.len();
        wave.files.push(path.to_string_lossy().into_owned());
        wave.trees.extend(read.into_iter().map(|id| (id, number)));
    }

    async fn file(&mut self, path: &Path, content: &Content, wave: &mut Wave) -> Result<(), RepoError> {
        let file = path.to_string_lossy().into_owned();
        let mut cursor = Cursor::new(content.clone());
        wave.files.push(file.clone());
        loop {
            match self.trees.next_piece(&mut cursor).await {
                Ok(Some(piece)) => {
                    let Piece::Chunk(reference) = piece else { continue };
                    self.flush(wave).await?;
                    if wave.files.is_empty() {
                        wave.files.push(file.clone());
                    }
                    wave.data.push((reference, wave.files.len() - 1));
                }
                Ok(None) => break,
                Err(error) if local(&error) => {
                    let thing = Thing::Other(format!("chunk list of {file}"));
                    self.damage(&thing, &error, Cost::Files, Some(&file));
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        self.take_trees(wave, path);
        Ok(())
    }
}

/// Whether an error concerns one object and not the whole store. An unknown version counts as damage, since a corrupt
/// byte looks the same.
fn local(error: &RepoError) -> bool {
    matches!(error.kind, Kind::Corrupt | Kind::NotFound | Kind::Invalid)
}
