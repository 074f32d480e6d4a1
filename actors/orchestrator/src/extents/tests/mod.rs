//! Daily backups of realistic data, through the real backup, measurement and rules, in memory.

#[path = "../../../../repo/tests/support/mod.rs"]
mod support;

mod exclusions;
mod harmless;
mod partial;
mod split_chunks;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use control::retention::{MeasuredBackup, SeriesChanges, thresholds::has_halved};
use protocol::{
    failure::Failure,
    format::{
        commit::CommitObject,
        index::PackRow,
        keys::{Generation, IndexKeys, KeeperKey},
        node, pack,
    },
    ids::ChunkId,
    names::ObjectKey,
    record::{Chunker, Domain},
    replicated::TreeSize,
    time::UnixMillis,
};
use repo::{BackupRules, BackupRun, RepoKeys};

use self::support::{World, noise};
use super::{
    MeasuredPredecessor, MeasuredTree, NodeBatch, NodeVisitor, SnapshotMeasurement, TreeSource, WalkReach,
    measure_tree, tree_of,
};
use crate::index::store::IndexLocation;

/// Chunks are 256 times smaller than by default, so a megabyte here stands for a quarter of a gigabyte.
const CHUNKER: Chunker = Chunker { min: 1 << 10, average: 4 << 10, max: 16 << 10 };
const DAYS: u64 = 90;
const NONE: [u64; 0] = [];

struct MemoryTrees {
    keeper: KeeperKey,
    trees: BTreeMap<u64, MeasuredTree>,
    chunks: BTreeMap<ChunkId, Bytes>,
    locations: BTreeMap<ChunkId, IndexLocation>,
    /// The number of index lookups for nodes.
    lookups: AtomicUsize,
}

#[env::boxed]
impl TreeSource for MemoryTrees {
    async fn tree(&self, sequence: u64) -> Result<Option<MeasuredTree>, Failure> {
        Ok(self.trees.get(&sequence).cloned())
    }

    async fn locate_nodes(&self, nodes: &[ChunkId], _: WalkReach) -> Result<Option<Vec<NodeBatch>>, Failure> {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        let homes = nodes.iter().map(|id| (*id, vec![self.locations[id]])).collect();
        Ok(Some(vec![NodeBatch { homes, node_cost: 0 }]))
    }

    async fn visit_references(&self, batch: NodeBatch, on_node: NodeVisitor<'_>) -> Result<bool, Failure> {
        for id in batch.homes.keys() {
            on_node(*id, node::decrypt_needs(&self.keeper, &self.chunks[id]).unwrap())?;
        }
        Ok(true)
    }

    async fn stored_lengths(&self, ids: &[ChunkId]) -> Result<BTreeMap<ChunkId, u32>, Failure> {
        Ok(ids.iter().map(|id| (*id, self.chunks[id].len() as u32)).collect())
    }
}

/// A machine that backs up `/data` once a day. The sequence number of a snapshot is its day, from 1.
struct Machine {
    world: World,
    trees: MemoryTrees,
    indexed_packs: BTreeSet<String>,
    changes: SeriesChanges,
    predecessor: Option<MeasuredPredecessor>,
    ever_held: BTreeSet<u64>,
    sizes: Vec<TreeSize>,
    rules: BackupRules,
    /// The loss of the last backup that no exclusion explains.
    unexplained: TreeSize,
}

fn index_keys() -> IndexKeys {
    IndexKeys::new([6; 32])
}

impl Machine {
    fn new() -> Self {
        Self::with_chunker(CHUNKER)
    }

    fn with_chunker(chunker: Chunker) -> Self {
        let world = World::with_chunker(chunker);
        let keeper = world.context.keys.keeper_key();
        let trees = MemoryTrees {
            keeper,
            trees: BTreeMap::new(),
            chunks: BTreeMap::new(),
            locations: BTreeMap::new(),
            lookups: AtomicUsize::new(0),
        };
        let changes = SeriesChanges::default();
        Self {
            world,
            trees,
            indexed_packs: BTreeSet::new(),
            changes,
            predecessor: None,
            ever_held: BTreeSet::new(),
            sizes: Vec::new(),
            rules: BackupRules::default(),
            unexplained: TreeSize::default(),
        }
    }

    fn write(&self, name: &str, content: Vec<u8>) {
        self.world.files.write(format!("/data/{name}"), content);
    }

    fn remove(&self, name: &str) {
        self.world.files.unlink(format!("/data/{name}"));
    }

    fn write_documents(&self, numbers: Range<u64>) {
        for number in numbers {
            self.write(&format!("documents/{number}"), text(number, 6000));
        }
    }

    fn encrypt_documents(&self, numbers: Range<u64>) {
        for number in numbers {
            self.write(&format!("documents/{number}"), noise(number + 5000, 6000));
        }
    }

    /// Gives the domain its second generation.
    fn rotate(&mut self) {
        let generations = [support::generation(), Generation { number: 1, secret: [8; 32], ..support::generation() }];
        let domain = Domain { generation: 1, ..self.world.context.keys.domain().clone() };
        let author = support::author(self.world.context.keys.client(), 4, 7);
        self.world.context.keys = Arc::new(RepoKeys::new(domain, author, &generations, index_keys()).unwrap());
    }

    /// Backs up, and returns the days whose snapshots are held afterwards.
    async fn back_up(&mut self) -> Vec<u64> {
        let job = BackupRun { rules: self.rules.clone(), ..self.world.job(&["/data"]) };
        let outcome = self.world.try_backup(job).await.unwrap();
        let facts = outcome.commit_facts.clone();
        self.world.history.push(outcome);
        self.world.clock.wall_ms.fetch_add(60_000, Ordering::SeqCst);

        let objects = &self.world.objects;
        for path in objects.paths("/pack/").into_iter().filter(|path| self.indexed_packs.insert(path.clone())) {
            let bytes = objects.whole(&path);
            let (rows, tail) = pack::decrypt_table(&index_keys(), &bytes).unwrap();
            let pack = PackRow { name: path.parse::<ObjectKey>().unwrap().name, len: bytes.len() as u32, tail };
            for row in rows {
                self.trees
                    .locations
                    .insert(row.id, IndexLocation { id: row.id, pack, offset: row.offset, len: row.len });
                self.trees.chunks.insert(row.id, bytes.slice(row.offset as usize..(row.offset + row.len) as usize));
            }
        }
        let keys = &self.world.context.keys;
        let commit = objects.whole(&objects.paths(&facts.object.to_string())[0]);
        let tree = tree_of(&CommitObject::verify(&commit, keys.commit_keys()).unwrap());

        let sequence = facts.sequence;
        let at = UnixMillis::of_day(sequence as u32);
        let measured =
            measure_tree(&self.trees, &tree, at, self.predecessor, (&self.changes, None), keys.domain().generation)
                .await;
        let SnapshotMeasurement { size, comparison, excluded } = measured.unwrap().unwrap();
        let lost = comparison.snapshot_losses().first().map(|loss| loss.size).unwrap_or_default();
        self.unexplained = lost.minus(excluded.as_ref().map(|excluded| excluded.data).unwrap_or_default());
        self.trees.trees.insert(sequence, tree);
        self.predecessor = Some(MeasuredPredecessor { sequence, size });
        self.changes.add(&MeasuredBackup {
            sequence,
            at,
            size,
            comparison: Some(&comparison),
            is_released: false,
            excluded: excluded.as_ref(),
            adopts_new_defaults: false,
            ends_holds_from: None,
        });
        self.sizes.push(size);
        self.ever_held.extend(self.changes.bases_to_hold());
        self.changes.bases_to_hold().into_iter().collect()
    }

    /// Checks that twelve weeks or more have passed without replaced data or a sudden shrinking.
    #[track_caller]
    fn assert_no_alarm(&self) {
        assert!(self.sizes.len() >= 84);
        assert_eq!(self.ever_held, BTreeSet::new());
        for sizes in self.sizes.windows(1 + protocol::limits::SUDDEN_BACKUPS) {
            assert!(!sizes.iter().any(|later| has_halved(sizes[0], *later)), "{sizes:?}");
        }
    }

    /// A machine with 60 documents and three ordinary days behind it.
    async fn with_documents() -> Self {
        let mut machine = Self::new();
        for day in 0..3 {
            machine.write_documents(if day == 0 { 0..60 } else { 60 + day..61 + day });
            assert_eq!(machine.back_up().await, NONE);
        }
        machine
    }
}

/// Bytes that compress to about half.
fn text(seed: u64, len: usize) -> Vec<u8> {
    noise(seed, len).into_iter().map(|byte| b'a' + byte % 16).collect()
}

/// A number below `bound`, the same for the same seed.
fn pick(seed: u64, bound: u64) -> u64 {
    u64::from_le_bytes(noise(seed, 8).try_into().unwrap()) % bound
}

#[tokio::test]
async fn a_wide_level_takes_one_index_lookup() {
    let mut machine = Machine::new();
    for number in 0..4200 {
        machine.write(&format!("{number}/{number}"), Vec::new());
    }
    machine.back_up().await;
    // The root, at most three levels for the entries of `/data`, and its subdirectories.
    let lookups = machine.trees.lookups.load(Ordering::Relaxed);
    assert!(lookups <= 5, "{lookups}");
}

#[tokio::test]
async fn replaced_files_are_held_until_they_are_restored() {
    let mut machine = Machine::with_documents().await;
    machine.encrypt_documents(0..60);
    assert_eq!(machine.back_up().await, [3]);
    assert_eq!(machine.back_up().await, [3]);
    machine.write_documents(0..60);
    assert_eq!(machine.back_up().await, NONE);
}

#[tokio::test]
async fn ransomware_that_runs_across_three_backups_is_held() {
    let mut machine = Machine::with_documents().await;
    machine.encrypt_documents(0..18);
    assert_eq!(machine.back_up().await, NONE);
    machine.encrypt_documents(18..36);
    assert_eq!(machine.back_up().await[0], 3);
    machine.encrypt_documents(36..54);
    assert_eq!(machine.back_up().await[0], 3);
}

#[tokio::test]
async fn moved_and_rewritten_files_are_not_lost() {
    let mut machine = Machine::with_documents().await;
    for number in 0..60 {
        machine.remove(&format!("documents/{number}"));
        machine.write(&format!("archive/{}/old/{number}.txt", number % 7), text(number, 6000));
    }
    assert_eq!(machine.back_up().await, NONE);
}

#[tokio::test]
async fn a_rotation_holds_nothing_and_hides_no_ransomware() {
    let mut machine = Machine::with_documents().await;
    machine.rotate();
    let stored = machine.trees.chunks.len();
    for number in 0..60 {
        machine.remove(&format!("documents/{number}"));
        machine.write(&format!("archive/{number}"), text(number, 6000));
    }
    assert_eq!(machine.back_up().await, NONE);
    assert!(machine.trees.chunks.len() > stored + 60, "the moved documents are stored under new ids");

    let mut machine = Machine::with_documents().await;
    machine.rotate();
    machine.encrypt_documents(0..60);
    assert_eq!(machine.back_up().await, [3]);
}
