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
        list::ListCursor,
        tree::{Entry, EntryContent},
    },
    ids::{ChunkId, SnapshotId},
    names::ObjectName,
    path::Path,
};
use tokio_util::sync::CancellationToken;

use self::{
    chunks::VerifyBatch,
    ids::SeenChunks,
    report::{DamageLog, DamagedItem},
    sample::PackSampler,
};
pub use self::{
    report::{DamageImpact, ReportedDamage, VerifyReport},
    sample::ReadData,
};
use crate::{
    context::RepoContext,
    damaged_objects::DamagedObjects,
    error::{RepoError, RepoErrorKind},
    index::{ChunkIndex, IndexSegments},
    progress::RunProgress,
    spool::{Spool, SpoolDiskLimits},
    view::{
        SnapshotView,
        downloads::PlannedDownloads,
        snapshot::{self, Snapshot},
        trees::TreeReader,
        walk::{SnapshotWalk, WalkEvent},
    },
};

/// The number of chunks and paths in a batch, which is checked together and takes about 30 MB. Batches are
/// large because each may have to decrypt most of the index.
const BATCH_ITEMS: usize = 128 << 10;
/// The packs whose ends are read at the same time.
const TABLES_IN_FLIGHT: usize = 16;
/// The limit on damaged chunks whose cause is remembered: 4 MiB.
const DAMAGED_CHUNKS_MAX: usize = 32 << 10;

/// The parameters of a verification.
#[derive(Debug, Clone)]
pub struct VerifyRun {
    /// The commit objects of the client's snapshots, oldest first.
    pub snapshots: Vec<ObjectName>,
    /// The segments in which their chunks are.
    pub segments: IndexSegments,
    /// The amount of file data to read and decrypt.
    pub read_data: ReadData,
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
pub async fn verify(
    context: RepoContext,
    run: VerifyRun,
    progress: Arc<RunProgress>,
) -> Result<VerifyReport, RepoError> {
    let cancel = run.cancel.clone();
    tokio::select! {
        biased;
        () = cancel.cancelled() => Err(RepoError::cancelled()),
        result = verify_all(context, run, progress) => result,
    }
}

/// Verifies all snapshots of a run, and builds the report.
async fn verify_all(
    context: RepoContext,
    run: VerifyRun,
    progress: Arc<RunProgress>,
) -> Result<VerifyReport, RepoError> {
    let mut verifier = SnapshotVerifier::new(context, &run, progress);
    verifier.verify_snapshots(&run.snapshots).await?;

    // Only the first walk shows how much data there is, and so whether the sample was too small.
    let added_packs = verifier.sampler.enlarge_sample(verifier.report.bytes, &*verifier.context.rng);
    if !added_packs.is_empty() {
        verifier.verify_added_packs(&run.snapshots).await?;
    }
    for pack in added_packs {
        verifier.report.note_pack_read(verifier.context.keys.pack_object(pack));
    }

    verifier.record_damaged_segments(&run.segments).await?;
    verifier.report.next_slice = verifier.sampler.next_slice();
    verifier.damage_log.move_into_report(&mut verifier.report);
    Ok(verifier.report)
}

struct SnapshotVerifier {
    context: RepoContext,
    index: Arc<ChunkIndex>,
    trees: TreeReader,
    downloads: Arc<PlannedDownloads>,
    sampler: PackSampler,
    read_data: ReadData,
    progress: Arc<RunProgress>,
    report: VerifyReport,
    damage_log: DamageLog,
    /// Damaged objects, for the caller.
    damaged_objects: Arc<DamagedObjects>,
    checked_chunks: SeenChunks,
    /// The top nodes of the directories that a scheduled check has entered.
    walked_directories: SeenChunks,
    /// The damaged chunks, each with the item under which it is reported.
    damaged_chunks: BTreeMap<ChunkId, DamagedItem>,
    /// Packs that could not be read at all, and why.
    unreadable_packs: BTreeMap<ObjectName, RepoError>,
    /// Packs that are suspect, or have a damaged header or table of contents. Their data is always read.
    suspect_packs: BTreeSet<ObjectName>,
    /// Packs in the share of a check that are archived on purpose.
    archived_packs: BTreeSet<ObjectName>,
    /// The ends of data packs. They are so many that they would displace the index from the run's other spool.
    data_pack_spool: Arc<Spool<ObjectName>>,
    /// Packs whose header and table were read, at 44 bytes of memory per 16 MiB pack.
    counted_packs: BTreeSet<ObjectName>,
}

impl SnapshotVerifier {
    fn new(context: RepoContext, run: &VerifyRun, progress: Arc<RunProgress>) -> Self {
        let damaged_objects = context.damaged_objects.clone();
        // Start with an empty set, so that objects found damaged earlier are checked too.
        let newly_damaged = Arc::new(DamagedObjects::with_listener(damaged_objects.clone()));
        let context =
            RepoContext { cache: Arc::new(EmptyCache(context.cache)), damaged_objects: newly_damaged, ..context };
        let view = SnapshotView::new(context.clone(), run.segments.clone());
        Self {
            downloads: Arc::new(PlannedDownloads::new(&view, run.downloads, run.memory_bytes)),
            data_pack_spool: Arc::new(context.new_spool(SpoolDiskLimits::METADATA)),
            trees: view.trees.with_read_log(),
            sampler: PackSampler::new(run.read_data, &*context.rng),
            context,
            index: view.index,
            read_data: run.read_data,
            progress,
            report: VerifyReport::default(),
            damage_log: DamageLog::default(),
            damaged_objects,
            checked_chunks: SeenChunks::default(),
            walked_directories: SeenChunks::default(),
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
    async fn verify_added_packs(&mut self, snapshots: &[ObjectName]) -> Result<(), RepoError> {
        let first_report = std::mem::take(&mut self.report);
        self.checked_chunks.clear();
        self.walked_directories.clear();
        self.verify_snapshots(snapshots).await?;
        // The second walk has counted the same snapshots, entries and chunks again, so only its reads are added.
        let VerifyReport { bytes_read, packs, .. } = self.report;
        self.report = VerifyReport {
            bytes_read: first_report.bytes_read + bytes_read,
            packs: first_report.packs + packs,
            ..first_report
        };
        Ok(())
    }

    /// Reports the index segments that could not be read.
    async fn record_damaged_segments(&mut self, segments: &IndexSegments) -> Result<(), RepoError> {
        let damaged = self.index.find_damaged_segments().await?;
        for (name, error) in damaged {
            // The loss of a suspect segment is known, and any affected file is already in the report.
            if !segments.suspects.contains(&name) {
                let item = DamagedItem::Object(self.context.keys.segment_object(name));
                self.record_damage(&item, &error, DamageImpact::Nothing, None);
            }
        }
        Ok(())
    }

    /// Adds damage to the report, with the affected `file` if one is known. A damaged object is also marked as suspect,
    /// so that no later backup deduplicates against it.
    fn record_damage(&mut self, item: &DamagedItem, error: &RepoError, impact: DamageImpact, file: Option<&str>) {
        if let DamagedItem::Object(key) = item {
            self.damaged_objects.add(*key);
            self.sampler.note_damage(&key.name);
        }
        if self.damage_log.add(item, error, impact, file) {
            self.progress.problems.add(1);
        }
    }

    /// Verifies one snapshot, and returns it as the `previous` of the next call. Returns `None` if its commit is
    /// damaged, which goes into the report.
    async fn verify_snapshot(
        &mut self,
        commit_name: ObjectName,
        previous: Option<Snapshot>,
    ) -> Result<Option<Snapshot>, RepoError> {
        self.report.snapshots += 1;
        let item = DamagedItem::Object(self.context.keys.commit_object(commit_name));
        let snapshot = match snapshot::load_snapshot(&self.context, commit_name).await {
            Ok(snapshot) => snapshot,
            Err(error) if is_damage(&error) => {
                self.record_damage(&item, &error, DamageImpact::Snapshot, None);
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        // Commits form a chain. A link can be checked only if no sequence number lies between the two.
        if let Some(previous) = &previous
            && snapshot.commit.sequence == previous.commit.sequence + 1
            && snapshot.commit.previous != Some(previous.id)
        {
            let error = RepoError::corrupt(format!(
                "it does not name snapshot {} as its predecessor, although its sequence number follows it",
                SnapshotId(previous.object.hash.0).short()
            ));
            self.record_damage(&item, &error, DamageImpact::Nothing, None);
        }
        self.verify_tree(&snapshot).await?;
        Ok(Some(snapshot))
    }

    /// Walks a snapshot's tree, and checks its chunks in batches.
    async fn verify_tree(&mut self, snapshot: &Snapshot) -> Result<(), RepoError> {
        let mut walk = SnapshotWalk::new("/".into(), snapshot.manifest.root_directory());
        let mut batch = VerifyBatch::default();
        while let Some(event) = walk.next(&self.trees).await? {
            match event {
                WalkEvent::Enter(path, entry) => {
                    if !self.should_enter(&entry) {
                        walk.skip_directory();
                    }
                    self.report.entries += 1;
                    self.progress.directories.add(1);
                    self.add_tree_chunks(&mut batch, &path);
                }
                WalkEvent::NonDirectory(path, entry) => {
                    self.report.entries += 1;
                    self.progress.files.add(1);
                    self.add_tree_chunks(&mut batch, &path);
                    for content in entry.contents() {
                        self.add_file_chunks(&path, content, &mut batch).await?;
                    }
                }
                WalkEvent::Leave(path) | WalkEvent::Withheld(path) => self.add_tree_chunks(&mut batch, &path),
                WalkEvent::Damaged(path, error) => {
                    let file = path.to_string_lossy();
                    let item = DamagedItem::Other(format!("tree of {file}"));
                    self.record_damage(&item, &error, DamageImpact::Files, Some(&file));
                    self.add_tree_chunks(&mut batch, &path);
                }
            }
            self.check_batch_if_full(&mut batch).await?;
        }
        // The root has no event of its own, so the nodes that were read last are added here.
        self.add_tree_chunks(&mut batch, Path::new("/"));
        self.check_batch(batch).await
    }

    /// Whether to walk a directory. A scheduled check walks one that snapshots share only once, so that a long history
    /// costs only its changes.
    fn should_enter(&mut self, entry: &Entry) -> bool {
        if !self.read_data.is_scheduled_check() {
            return true;
        }
        let EntryContent::Directory { content } = &entry.what else { return true };
        let mut has_new_node = false;
        for branch in content {
            has_new_node |= self.walked_directories.insert(&branch.node.id);
        }
        has_new_node
    }

    async fn check_batch_if_full(&mut self, batch: &mut VerifyBatch) -> Result<(), RepoError> {
        if batch.data_chunks.len() + batch.tree_chunks.len() + batch.paths.len()
            >= probe::limit(Limit::PlanItems, BATCH_ITEMS)
        {
            self.check_batch(std::mem::take(batch)).await?;
        }
        Ok(())
    }

    /// Adds the tree chunks that were read since the last call to the batch. Damage to them is reported under `path`.
    fn add_tree_chunks(&mut self, batch: &mut VerifyBatch, path: &Path) {
        let read_ids = self.trees.take_read_log();
        if read_ids.is_empty() {
            return;
        }
        self.report.trees += read_ids.len() as u64;
        let path_position = batch.paths.len();
        batch.paths.push(path.to_string_lossy().into_owned());
        batch.tree_chunks.extend(read_ids.into_iter().map(|id| (id, path_position)));
    }

    /// Adds the chunks of a file's content to the batch. A large file may fill several batches.
    async fn add_file_chunks(
        &mut self,
        path: &Path,
        content: &Content,
        batch: &mut VerifyBatch,
    ) -> Result<(), RepoError> {
        let file = path.to_string_lossy().into_owned();
        let mut cursor = ListCursor::new(content.clone());
        batch.paths.push(file.clone());
        loop {
            match self.trees.next_piece(&mut cursor).await {
                Ok(Some(piece)) => {
                    let Piece::Chunk(reference) = piece else { continue };
                    self.check_batch_if_full(batch).await?;
                    // A full batch has just been checked, so the new one lacks this path.
                    if batch.paths.is_empty() {
                        batch.paths.push(file.clone());
                    }
                    batch.data_chunks.push((reference, batch.paths.len() - 1));
                }
                Ok(None) => break,
                Err(error) if is_damage(&error) => {
                    let item = DamagedItem::Other(format!("chunk list of {file}"));
                    self.record_damage(&item, &error, DamageImpact::Files, Some(&file));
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
    matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound | RepoErrorKind::Invalid)
}
