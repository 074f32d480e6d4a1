use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use control::prune::IndexedFor;
use env::Disk as _;
use protocol::{
    format::{
        chunk::{self, PayloadCodec},
        keys::IndexKeys,
        node::{Node, NodeKeys, NodeKind, NodeNeeds},
        pack::PackWriter,
    },
    ids::{LeaseId, Sha256},
};
use redb::StorageBackend as _;
use testkit::{Memory, MemoryDisk};

use super::{scratch::ScratchSpace, spool::RecordSpool, *};

const AMPLE: usize = 64 << 20;
const CACHE: &str = "tables";
const PACKS: u32 = 40;

fn chunk_id(number: u32) -> ChunkId {
    chunk::id_of(&number.to_le_bytes())
}

fn push_node(keys: &NodeKeys, writer: &mut PackWriter, needs: NodeNeeds) -> ChunkId {
    let node = Node { needs, body: vec![NodeKind::Entries as u8] };
    let sealed = keys.encrypt(&keys.message_key(&node), &node.needs, (PayloadCodec::Raw, &node.body));
    writer.push(chunk::id_of(&sealed), &sealed);
    chunk::id_of(&sealed)
}

/// Three clients, and packs of ten chunks. The tree nodes are in the last pack.
struct Domain {
    index: IndexKeys,
    keys: NodeKeys,
    packs: BTreeMap<ObjectName, Bytes>,
    trees: Vec<Vec<Option<SnapshotRoots>>>,
    requests: AtomicUsize,
    downloaded: AtomicUsize,
}

#[env::boxed]
impl PackSource for Domain {
    async fn read_range(&self, pack: ObjectName, range: Range<u64>) -> Result<Option<Bytes>, Failure> {
        let bytes = self.packs[&pack].slice(range.start as usize..range.end as usize);
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.downloaded.fetch_add(bytes.len(), Ordering::Relaxed);
        Ok(Some(bytes))
    }
}

#[derive(Debug, PartialEq)]
struct Outcome {
    found: Vec<Vec<WalkResult>>,
    plan: PrunePlan,
    sources: Vec<(PackRow, Vec<u32>)>,
}

impl Domain {
    fn new() -> Self {
        let keys = NodeKeys::new(&[7; 32]);
        let mut writers: Vec<PackWriter> = (0..=PACKS).map(|_| PackWriter::new(0)).collect();
        for number in 0..PACKS * 10 {
            writers[number as usize / 10].push(chunk_id(number), &number.to_le_bytes());
        }
        let mut node = |nodes: Vec<ChunkId>, chunks: Range<u32>| {
            let needs = NodeNeeds { nodes, chunks: chunks.map(chunk_id).collect() };
            push_node(&keys, &mut writers[PACKS as usize], needs)
        };
        let tree = |root, is_kept| Some(SnapshotRoots { nodes: vec![root], is_kept });
        let shared = node(vec![], 0..300);
        let incomplete = node(vec![], 390..401);
        let trees = vec![
            vec![tree(node(vec![shared], 310..320), false), tree(node(vec![shared], 300..303), true)],
            vec![None, tree(node(vec![shared, incomplete], 0..200), true)],
            vec![tree(node(vec![chunk_id(999)], 0..1), true), tree(shared, true)],
        ];
        Self::of(keys, writers, trees)
    }

    /// One client with 2,048 directories in 256 groups. Each of its later snapshots changes a directory in every group.
    fn aged(snapshots: u32) -> Self {
        let keys = NodeKeys::new(&[7; 32]);
        let mut directories = [chunk_id(0); 2048];
        let mut writers = Vec::new();
        let mut trees = Vec::new();
        for snapshot in 0..snapshots {
            let mut writer = PackWriter::new(0);
            let mut node = |nodes, chunks| push_node(&keys, &mut writer, NodeNeeds { nodes, chunks });
            let mut groups = Vec::new();
            for (group, members) in (0..).zip(directories.chunks_mut(8)) {
                for (member, id) in (0..).zip(&mut *members) {
                    if snapshot == 0 || member == snapshot % 8 {
                        *id = node(Vec::new(), vec![chunk_id(snapshot << 16 | group << 8 | member)]);
                    }
                }
                groups.push(node(members.to_vec(), Vec::new()));
            }
            trees.push(Some(SnapshotRoots { nodes: vec![node(groups, Vec::new())], is_kept: true }));
            writers.push(writer);
        }
        Self::of(keys, writers, vec![trees])
    }

    fn of(keys: NodeKeys, writers: Vec<PackWriter>, trees: Vec<Vec<Option<SnapshotRoots>>>) -> Self {
        let index = IndexKeys::new([6; 32]);
        let packs = (0..).zip(writers).map(|(number, writer)| {
            let bytes = writer.finish(&index).bytes;
            let lease = LeaseId { incarnation: 1, index: number };
            (ObjectName { lease, hash: Sha256::of(&bytes) }, Bytes::from(bytes))
        });
        let packs = packs.collect();
        Self { index, keys, packs, trees, requests: AtomicUsize::new(0), downloaded: AtomicUsize::new(0) }
    }

    /// Returns the outcome, and the number of requests for tables. The counters then have only the walk's traffic.
    async fn mark(&self, disk: &Arc<MemoryDisk>, memory_bytes: usize, cache: Option<&str>) -> (Outcome, usize) {
        let mut listing = MarkListing::with_memory(&testkit::env(disk.clone()), memory_bytes);
        for (name, bytes) in self.packs.iter().rev() {
            listing.push(*name, bytes.len() as u64);
        }
        let mark = listing.into_mark().await.unwrap();
        self.requests.store(0, Ordering::Relaxed);
        mark.load_tables(self, &self.index, cache.map(String::from), &PruneActivity::default()).await.unwrap();
        let table_reads = self.requests.swap(0, Ordering::Relaxed);
        self.downloaded.store(0, Ordering::Relaxed);
        mark.update_all_packs(|_, pack| pack.indexed_for = IndexedFor::AllMembers).await.unwrap();
        let mut walk = MarkWalk::new(&mark);
        for trees in &self.trees {
            walk.walk_client(self, std::slice::from_ref(self.keys.keeper()), trees).await.unwrap();
        }
        let found = walk.finish().await.unwrap();
        let plan = mark.plan(RepackRules { max_unused: 0, spares_mostly_needed: false }, usize::MAX).await.unwrap();
        let sources = mark.select_packs(plan.packs_to_repack.clone(), ChunkSelection::Useful).await.unwrap();
        let sources = sources.into_iter().map(|pack| (pack.row, pack.offsets)).collect();
        (Outcome { found, plan, sources }, table_reads)
    }
}

#[tokio::test]
async fn the_result_does_not_depend_on_memory_or_on_a_usable_disk() {
    let domain = Domain::new();
    let disk = Arc::new(MemoryDisk::default());
    let (expected, _) = domain.mark(&disk, AMPLE, None).await;
    assert!(disk.names().is_empty());
    assert_eq!(expected.plan.dead_packs, (32..39).collect::<Vec<u32>>());
    assert_eq!((&expected.plan.packs_to_repack[..], expected.sources[0].1.len()), (&[30][..], 3));
    let flaws: Vec<_> = expected.found.concat().iter().map(|it| (it.is_broken, it.is_missing_data)).collect();
    assert_eq!(flaws, [(false, false), (false, false), (true, true), (false, true), (true, true), (false, false)]);
    for memory_bytes in [1, 50, 5000] {
        assert_eq!(domain.mark(&disk, memory_bytes, None).await.0, expected, "{memory_bytes} bytes");
        assert!(disk.read("mark-scratch-0").unwrap().is_empty());
    }
    let _busy: Vec<_> = (0..16).map(|number| disk.file(&format!("mark-scratch-{number}")).unwrap()).collect();
    assert_eq!(domain.mark(&disk, 1, None).await.0, expected);
}

#[tokio::test]
async fn a_walk_downloads_each_tree_pack_of_a_history_once() {
    let domain = Domain::aged(8);
    let (outcome, _) = domain.mark(&Arc::default(), AMPLE, None).await;
    assert!(outcome.found[0].iter().all(|found| !found.is_broken));
    let stored: usize = domain.packs.values().map(Bytes::len).sum();
    let requests = domain.requests.load(Ordering::Relaxed);
    let downloaded = domain.downloaded.load(Ordering::Relaxed);
    assert!(requests <= 16 && downloaded <= stored * 11 / 10, "{requests} requests, {downloaded} of {stored} bytes");
}

#[test]
fn a_damaged_temporary_file_stops_the_mark() {
    let file = Memory::default();
    let mut scratch = ScratchSpace::new(&testkit::env(Arc::default()), 0);
    scratch.file = Some(Box::new(file.clone()));
    let mut spool = RecordSpool::default();
    let row = ChunkCopy { id_prefix: 1, pack: 2, offset: 3, len: 4, need_bits: 1 };
    spool.replace(&mut scratch, &[row]).unwrap();
    assert_eq!(spool.read_block(&scratch, 0).unwrap(), [row]);
    file.write(20, &[0]).unwrap();
    assert!(spool.for_each(&scratch, drop).unwrap_err().message.contains("Check that disk"));
}

#[tokio::test]
async fn a_damaged_or_foreign_cache_costs_only_requests() {
    let domain = Domain::new();
    let disk = Arc::new(MemoryDisk::default());
    let (expected, all) = domain.mark(&disk, AMPLE, Some(CACHE)).await;
    domain.mark(&disk, AMPLE, Some("foreign")).await;
    let intact = disk.read(CACHE).unwrap();
    let mut variants = vec![disk.read("foreign").unwrap()];
    for position in [0, 3, 8, 50, 100, intact.len() / 2, intact.len() - 1] {
        let mut flipped = intact.clone();
        flipped[position] ^= 0x10;
        variants.extend([flipped, intact[..position].to_vec()]);
    }
    for (number, variant) in variants.iter().enumerate() {
        disk.set(CACHE, variant);
        let (outcome, requests) = domain.mark(&disk, AMPLE, Some(CACHE)).await;
        assert_eq!(outcome, expected, "variant {number}");
        assert!((1..=all).contains(&requests) && disk.read(CACHE).unwrap() == intact, "variant {number}");
    }
    assert_eq!(domain.mark(&disk, AMPLE, Some(CACHE)).await, (expected, 0));
}

#[tokio::test]
async fn the_cache_drops_packs_that_the_listing_does_not_confirm() {
    let mut domain = Domain::new();
    let disk = Arc::new(MemoryDisk::default());
    domain.mark(&disk, AMPLE, Some(CACHE)).await;
    let full_len = disk.read(CACHE).unwrap().len();
    domain.packs.retain(|name, _| name.lease.index != 20);
    domain.packs.values_mut().nth(10).unwrap().truncate(100);
    for _ in 0..2 {
        let (expected, _) = domain.mark(&disk, AMPLE, None).await;
        assert!(expected.found[0][0].is_missing_data);
        assert_eq!(domain.mark(&disk, AMPLE, Some(CACHE)).await, (expected, 1));
        assert!(disk.read(CACHE).unwrap().len() < full_len);
    }
}
