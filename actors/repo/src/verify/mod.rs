//! The verification, which checks that the storage has all the data of a snapshot.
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
    ids::ChunkSet,
    report::{DamagedItem, Damages},
    sample::PackSampler,
};
pub use self::{
    report::{Cost, Damage, VerifyReport},
    sample::ReadData,
};
use crate::{
    context::Context,
    damaged_objects::DamagedObjects,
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

/// The number of chunks and paths in a batch, which is checked together and takes about 30 MB. Batches are
/// large because each may have to decrypt most of the index.
const WAVE_ITEMS: usize = 128 << 10;
/// The packs whose ends are read at the same time.
const TABLES_IN_FLIGHT: usize = 16;
/// The limit on damaged chunks whose cause is remembered: 4 MiB.
const DAMAGED_CHUNKS_MAX: usize = 32 << 10;

/// The parameters of a verification.
#[derive(Debug, Clone)]
pub struct VerifyJob {
    /// The commit objects of the client's snapshots, oldest first.
    pub snapshots: Vec<ObjectName>,
    /// The segments in which their chunks are.
    pub segments: Segments,
    /// The amount of file data to read and decrypt.
    pub read: ReadData,
    /// The most memory for data in flight. The run uses less on a small machine, and at least
    /// `limits::MEMORY_BYTES_MIN`.
    pub memory_bytes: usize,
    /// Objects read at the same time, or `None` to find the best number.
    pub downloads: Option<usize>,
    /// Ends the run early.
    pub cancel: CancellationToken,
}

/// A cache that never has an entry, so that every read goes to the storage.
struct EmptyCache(Arc<dyn Cache>);

#[env::boxed]
impl Cache for EmptyCache {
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
#[env::boxed]
pub async fn verify(context: Context, run: VerifyJob, progress: Arc<Progress>) -> Result<VerifyReport, RepoError> {
    let cancel = run.cancel.clone();
    tokio::select! {
        biased;
        () = cancel.cancelled() => Err(RepoError::cancelled()),
        result = verify_all(context, run, progress) => result,
    }
}

async fn verify_all(context: Context, run: VerifyJob, progress: Arc<Progress>) -> Result<VerifyReport, RepoError> {
    let mut verifier = Verifier::new(context, &run, progress);
    verifier.verify_snapshots(&run.snapshots).await?;

    let added_packs = verifier.sampler.choose_more(verifier.report.bytes);
    if !added_packs.is_empty() {
        verifier.verify_again(&run.snapshots).await?;
    }
    for pack in added_packs {
        verifier.report.note_pack_read(verifier.context.keys.pack(pack));
    }

    verifier.record_damaged_segments(&run.segments).await?;
    verifier.report.next_slice = verifier.sampler.next_slice();
    verifier.damages.finish(&mut verifier.report);
    Ok(verifier.report)
}

struct Verifier {
    context: Context,
    index: Arc<Index>,
    trees: TreeReader,
    downloads: Arc<Downloads>,
    sampler: PackSampler,
    read_data: ReadData,
    progress: Arc<Progress>,
    report: VerifyReport,
    damages: Damages,
    /// Damaged objects, for the caller.
    damaged_objects: Arc<DamagedObjects>,
    /// The chunks that have been checked.
    checked: ChunkSet,
    /// The top nodes of the directories that a scheduled check has entered.
    walked: ChunkSet,
    /// The damaged chunks, each with the item under which it is reported.
    damaged_chunks: BTreeMap<ChunkId, DamagedItem>,
    /// Packs that could not be read at all, and why.
    unreadable_packs: BTreeMap<ObjectName, RepoError>,
    /// Packs that are suspect, or have a damaged header or table of contents. Their data is always read.
    suspect_packs: BTreeSet<ObjectName>,
    /// Packs in the share of a check that are archived on purpose.
    archived_packs: BTreeSet<ObjectName>,
    /// The ends of data packs. They are so many that they would displace the index from the run's other spool.
    tables: Arc<Spool<ObjectName>>,
    /// Packs whose header and table were read, at 44 bytes of memory per 16 MiB pack.
    counted_packs: BTreeSet<ObjectName>,
}

impl Verifier {
    fn new(context: Context, run: &VerifyJob, progress: Arc<Progress>) -> Self {
        let damaged_objects = context.damaged.clone();
        // Start with an empty set, so that objects found damaged earlier are checked too.
        let newly_damaged = Arc::new(DamagedObjects::with_listener(damaged_objects.clone()));
        let context = Context { cache: Arc::new(EmptyCache(context.cache)), damaged: newly_damaged, ..context };
        let view = View::new(context.clone(), run.segments.clone());
        Self {
            downloads: Arc::new(Downloads::new(&view, run.downloads, run.memory_bytes)),
            tables: Arc::new(context.spool(DiskLimits::METADATA)),
            trees: view.trees.remembering(),
            sampler: PackSampler::new(run.read, &*context.rng),
            context,
            index: view.index,
            read_data: run.read,
            progress,
            report: VerifyReport::default(),
            damages: Damages::default(),
            damaged_objects,
            checked: ChunkSet::default(),
            walked: ChunkSet::default(),
            damaged_chunks: BTreeMap::new(),
            unreadable_packs: BTreeMap::new(),
            suspect_packs: BTreeSet::new(),
            archived_packs: BTreeSet::new(),
            counted_packs: BTreeSet::new(),
        }
    }

    async fn verify_snapshots(&mut self, snapshots: &[ObjectName]) -> Result<(), RepoError> {
        let mut previous = None;
        for commit_name in snapshots {
            previous = self.verify_snapshot(*commit_name, previous).await?;
        }
        Ok(())
    }

    /// Walks the snapshots a second time, to read the packs that were added to the sample after the first walk.
    async fn verify_again(&mut self, snapshots: &[ObjectName]) -> Result<(), RepoError> {
        let first_report = std::mem::take(&mut self.report);
        self.checked.clear();
        self.walked.clear();
        self.verify_snapshots(snapshots).await?;
        let VerifyReport { bytes_read, packs, .. } = self.report;
        self.report = VerifyReport {
            bytes_read: first_report.bytes_read + bytes_read,
            packs: first_report.packs + packs,
            ..first_report
        };
        Ok(())
    }

    /// Reports the index segments that could not be read.
    async fn record_damaged_segments(&mut self, segments: &Segments) -> Result<(), RepoError> {
        let damaged = self.index.damaged().await?;
        for (name, error) in damaged {
            // The loss of a suspect segment is known, and any affected file is already in the report.
            if !segments.suspects.contains(&name) {
                let item = DamagedItem::Object(self.context.keys.segment(name));
                self.record_damage(&item, &error, Cost::Nothing, None);
            }
        }
        Ok(())
    }

    /// Adds damage to the report, and marks a damaged object as suspect.
    fn record_damage(&mut self, item: &DamagedItem, error: &RepoError, cost: Cost, file: Option<&str>) {
        if let DamagedItem::Object(key) = item {
            self.damaged_objects.add(*key);
            self.sampler.note_damage(&key.name);
        }
        if self.damages.add(item, error, cost, file) {
            self.progress.problems.add(1);
        }
    }

    /// Verifies one snapshot, and returns it if its commit could be read.
    async fn verify_snapshot(
        &mut self,
        commit_name: ObjectName,
        previous: Option<Snapshot>,
    ) -> Result<Option<Snapshot>, RepoError> {
        self.report.snapshots += 1;
        let item = DamagedItem::Object(self.context.keys.commit(commit_name));
        let snapshot = match snapshot::show(&self.context, commit_name).await {
            Ok(snapshot) => snapshot,
            Err(error) if is_damage(&error) => {
                self.record_damage(&item, &error, Cost::Snapshot, None);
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
            self.record_damage(&item, &error, Cost::Nothing, None);
        }
        self.verify_tree(&snapshot).await?;
        Ok(Some(snapshot))
    }

    /// Walks a snapshot's tree, and checks its chunks in batches.
    async fn verify_tree(&mut self, snapshot: &Snapshot) -> Result<(), RepoError> {
        let mut walk = Walk::new("/".into(), snapshot.manifest.directory());
        let mut batch = Wave::default();
        while let Some(event) = walk.next(&self.trees).await? {
            match event {
                Event::Enter(path, entry) => {
                    if !self.should_enter(&entry) {
                        walk.skip();
                    }
                    self.report.entries += 1;
                    self.progress.directories.add(1);
                    self.add_tree_chunks(&mut batch, &path);
                }
                Event::Other(path, entry) => {
                    self.report.entries += 1;
                    self.progress.files.add(1);
                    self.add_tree_chunks(&mut batch, &path);
                    for content in entry.contents() {
                        self.add_file_chunks(&path, content, &mut batch).await?;
                    }
                }
                Event::Leave(path) | Event::Withheld(path) => self.add_tree_chunks(&mut batch, &path),
                Event::Damaged(path, error) => {
                    let file = path.to_string_lossy();
                    let item = DamagedItem::Other(format!("tree of {file}"));
                    self.record_damage(&item, &error, Cost::Files, Some(&file));
                    self.add_tree_chunks(&mut batch, &path);
                }
            }
            self.check_if_full(&mut batch).await?;
        }
        self.add_tree_chunks(&mut batch, Path::new("/"));
        self.check(batch).await
    }

    /// A scheduled check walks a directory that snapshots share only once, so that a long history costs only its changes.
    fn should_enter(&mut self, entry: &Entry) -> bool {
        if !self.read_data.is_scheduled_check() {
            return true;
        }
        let What::Directory { content } = &entry.what else { return true };
        let mut has_new_node = false;
        for branch in content {
            has_new_node |= self.walked.insert(&branch.node.id);
        }
        has_new_node
    }

    /// Checks a batch when it is full.
    async fn check_if_full(&mut self, batch: &mut Wave) -> Result<(), RepoError> {
        if batch.data.len() + batch.trees.len() + batch.files.len() >= probe::limit(Limit::PlanItems, WAVE_ITEMS) {
            self.check(std::mem::take(batch)).await?;
        }
        Ok(())
    }

    /// Adds the tree chunks that were read since the last call to the batch. Damage to them is reported under `path`.
    fn add_tree_chunks(&mut self, batch: &mut Wave, path: &Path) {
        let read_ids = self.trees.take_read();
        if read_ids.is_empty() {
            return;
        }
        self.report.trees += read_ids.len() as u64;
        let path_position = batch.files.len();
        batch.files.push(path.to_string_lossy().into_owned());
        batch.trees.extend(read_ids.into_iter().map(|id| (id, path_position)));
    }

    /// Adds the chunks of a file's content to the batch. A large file may fill several batches.
    async fn add_file_chunks(&mut self, path: &Path, content: &Content, batch: &mut Wave) -> Result<(), RepoError> {
        let file = path.to_string_lossy().into_owned();
        let mut cursor = Cursor::new(content.clone());
        batch.files.push(file.clone());
        loop {
            match self.trees.next_piece(&mut cursor).await {
                Ok(Some(piece)) => {
                    let Piece::Chunk(reference) = piece else { continue };
                    self.check_if_full(batch).await?;
                    // A full batch has just been checked, so the new one lacks this path.
                    if batch.files.is_empty() {
                        batch.files.push(file.clone());
                    }
                    batch.data.push((reference, batch.files.len() - 1));
                }
                Ok(None) => break,
                Err(error) if is_damage(&error) => {
                    let item = DamagedItem::Other(format!("chunk list of {file}"));
                    self.record_damage(&item, &error, Cost::Files, Some(&file));
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        self.add_tree_chunks(batch, path);
        Ok(())
    }
}

/// Whether an error concerns one object and not the whole store. An unknown version counts as damage, since a corrupt
/// byte looks the same.
fn is_damage(error: &RepoError) -> bool {
    matches!(error.kind, Kind::Corrupt | Kind::NotFound | Kind::Invalid)
}
