//! Tests of deduplication through published index segments, including data that other clients lost or forged.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use protocol::{
    crypto::sign::Signer,
    format::{
        index::{self, ChunkRow, IndexScope, PackRow},
        keys::IndexKeys,
        pack::{self, PackTail, PackWriter},
    },
    ids::{ChunkId, ClientId, DomainId, Hash, LeaseId, PublicKey, RepositoryId, SeriesId, Sha256},
    names::{ObjectKey, ObjectName, ObjectPrefix},
    record::{Chunker, Trust},
    replicated::{SharedSegment, SuspectObject},
};
use repo::{
    BackupOutcome, BackupRun, IndexSegments, RepoContext, RepoError, RepoErrorKind, RepoKeys, RestoreRun, RunProgress,
};

use crate::support::{self, World, domain, noise};

const CHUNKER: Chunker = Chunker { min: 64 << 10, average: 256 << 10, max: 512 << 10 };
const SOURCE: &[&str] = &["/src"];
const DOMAIN: DomainId = DomainId([2; 16]);

/// A world with 3 MiB in three files that are old enough to be reused without reading.
fn world() -> World {
    let world = World::with_chunker(CHUNKER);
    for number in 0..3 {
        world.files.write(format!("/src/f{number}"), noise(number, 1 << 20));
    }
    world
}

fn index_keys() -> IndexKeys {
    IndexKeys::new([6; 32])
}

/// Another client on the same machine, with its own keys and an empty cache.
fn other(world: &World, trust: Trust) -> World {
    let client = ClientId::of_key(&PublicKey([33; 32]));
    let domain = protocol::record::Domain { trust, ..domain(CHUNKER) };
    let keys = RepoKeys::new(domain, support::author(client, 44, 77), &[support::generation()], index_keys()).unwrap();
    let cache = Arc::new(support::MemoryCache::default());
    let context = RepoContext {
        cache: cache.clone(),
        keys: Arc::new(keys),
        damaged_objects: Arc::default(),
        ..world.context.clone()
    };
    World {
        files: world.files.clone(),
        objects: world.objects.clone(),
        clock: Arc::new(testkit::FakeClock::at(support::START_MS + 1_000_000)),
        cache,
        context,
        history: Vec::new(),
    }
}

/// The table of contents of each pack in the store.
fn packs(world: &World) -> Vec<(PackRow, Vec<pack::PackedChunk>)> {
    let objects = world.objects.objects.lock().unwrap();
    let of = |(path, bytes): (&String, &Bytes)| {
        let key: ObjectKey = path.parse().unwrap();
        let (rows, tail) = pack::decrypt_end(&index_keys(), bytes, bytes.len() as u64).unwrap().into_table().unwrap();
        (PackRow { name: key.name, len: bytes.len() as u32, tail }, rows)
    };
    objects.iter().filter(|(path, _)| path.contains("/pack/")).map(of).collect()
}

/// Publishes these packs' rows in one segment, as a publisher does.
fn publish(world: &World, packs: &[(PackRow, Vec<pack::PackedChunk>)]) -> SharedSegment {
    let by_name: BTreeMap<ObjectName, &(PackRow, Vec<pack::PackedChunk>)> =
        packs.iter().map(|one| (one.0.name, one)).collect();
    let mut rows = Vec::new();
    for (number, (_, table)) in by_name.values().enumerate() {
        rows.extend(table.iter().map(|row| ChunkRow {
            id: row.id,
            pack: number as u32,
            offset: row.offset,
            len: row.len,
        }));
    }
    rows.sort();
    let table: Vec<PackRow> = by_name.values().map(|(pack, _)| *pack).collect();
    put_segment(world, &table, &rows)
}

fn put_segment(world: &World, table: &[PackRow], rows: &[ChunkRow]) -> SharedSegment {
    static EDITION: AtomicU64 = AtomicU64::new(0);
    let edition = EDITION.fetch_add(1, Ordering::SeqCst);
    let scope = IndexScope { repository: RepositoryId([1; 16]), domain: DOMAIN, edition };
    let bytes = index::encode_segment(scope, rows, table, &index_keys(), &Signer::from_seed(&[55; 32]));
    let hash = Sha256::of(&bytes);
    let name = ObjectName { lease: LeaseId { incarnation: 1, index: 9_000 }, hash };
    world.objects.objects.lock().unwrap().insert(ObjectPrefix::Index(DOMAIN).object(name).to_string(), bytes.into());
    let leading = |id: &ChunkId| u32::from_be_bytes(id.0[..4].try_into().unwrap());
    SharedSegment { name, first: leading(&rows[0].id), last: leading(&rows[rows.len() - 1].id), private: false }
}

/// A first backup that may reuse these segments, under a lease of its own.
fn job(world: &World, lease: u64, shared: &[SharedSegment]) -> BackupRun {
    let mut job = world.job(SOURCE);
    job.lease.id = LeaseId { incarnation: 1, index: lease };
    job.lease.series = SeriesId([8; 16]);
    job.lease.view.shared = shared.to_vec();
    job
}

async fn restores(world: &World, outcome: &BackupOutcome, segments: IndexSegments, target: &str) {
    let options = world_options();
    let job = RestoreRun {
        snapshot: outcome.commit_facts.object,
        segments,
        path: None,
        target: target.into(),
        options,
        memory_bytes: 96 << 20,
        downloads: Some(4),
        cancel: repo::CancellationToken::new(),
    };
    let done = repo::restore(world.context.clone(), job, Arc::new(RunProgress::default())).await.unwrap();
    assert_eq!(done.problems.count, 0, "{:?}", done.problems);
    for number in 0..3 {
        let restored = world.files.read(format!("{target}/src/f{number}"));
        assert!(restored == noise(number, 1 << 20), "f{number} is another");
    }
}

fn world_options() -> repo::RestoreOptions {
    repo::RestoreOptions::default()
}

/// The index for reading: the client's own segments and the published ones.
fn reading(outcome: &BackupOutcome, shared: &[SharedSegment]) -> IndexSegments {
    IndexSegments { own: outcome.commit_facts.segments.clone(), shared: shared.to_vec(), ..IndexSegments::default() }
}

#[tokio::test]
async fn chunks_of_another_member_are_deduplicated() {
    let mut first = world();
    first.backup(SOURCE).await;
    let shared = [publish(&first, &packs(&first))];
    let second = other(&first, Trust::Trusting);
    let outcome = second.try_backup(job(&second, 500, &shared)).await.unwrap();
    assert_eq!(outcome.stats.bytes_read, 3 << 20);
    assert!(outcome.stats.bytes_stored < 30_000, "{:?}", outcome.stats);
    restores(&second, &outcome, reading(&outcome, &shared), "/target").await;
}

#[tokio::test]
async fn a_member_that_lies_is_noticed_before_the_commit() {
    let mut honest = world();
    honest.backup(SOURCE).await;
    // A liar claims the same chunks, and has garbage in their place.
    let true_packs = packs(&honest);
    let mut writer = PackWriter::new(0);
    let ids = true_packs.iter().flat_map(|(_, rows)| rows).map(|row| row.id);
    for (number, id) in ids.enumerate() {
        writer.push(id, &noise(100 + number as u64, 5_000));
    }
    let lie = writer.finish(&index_keys());
    let name = ObjectName { lease: LeaseId { incarnation: 1, index: 666 }, hash: Sha256::of(&lie.bytes) };
    let row = PackRow { name, len: lie.bytes.len() as u32, tail: lie.tail };
    let key = ObjectPrefix::Pack(DOMAIN).object(name);
    honest.objects.objects.lock().unwrap().insert(key.to_string(), lie.bytes.into());
    let shared = [publish(&honest, &[(row, lie.rows)])];

    let victim = other(&honest, Trust::Trusting);
    let error = victim.try_backup(job(&victim, 500, &shared)).await.unwrap_err();
    assert_eq!(error.kind, RepoErrorKind::Poisoned, "{error:?}");
    assert!(error.message.contains(&key.to_string()), "the pack is named: {error:?}");
    assert_eq!(victim.context.damaged_objects.keys(), [key]);
    assert!(honest.objects.paths("client/").iter().filter(|path| path.contains("snapshot")).count() == 1, "no commit");
    // Again, without it: all is stored.
    let outcome = victim.try_backup(job(&victim, 501, &shared)).await.unwrap();
    assert!(outcome.stats.bytes_new >= 3 << 20, "{:?}", outcome.stats);
    restores(&victim, &outcome, reading(&outcome, &shared), "/target").await;
}

#[tokio::test]
async fn chunk_is_read_from_any_surviving_pack() {
    let mut first = world();
    first.backup(SOURCE).await;
    let one = packs(&first);
    let second = other(&first, Trust::Trusting);
    let outcome = second.try_backup(job(&second, 500, &[])).await.unwrap();
    let both = packs(&first);
    assert!(both.len() > one.len());
    // Both copies are listed in one published segment, and then in two.
    let whole = publish(&first, &both);
    let reading = |shared: &[SharedSegment]| IndexSegments { shared: shared.to_vec(), ..IndexSegments::default() };
    for (pack, _) in &one {
        first.objects.remove(&ObjectPrefix::Pack(DOMAIN).object(pack.name).to_string());
    }
    restores(&second, &outcome, reading(&[whole]), "/whole").await;
    let older = publish(&first, &one);
    let newer = publish(&first, &both[..]);
    restores(&second, &outcome, reading(&[newer, older]), "/apart").await;
}

#[tokio::test]
async fn chunk_is_found_despite_a_wrong_offset_in_the_index() {
    let mut first = world();
    let outcome = first.backup(SOURCE).await;
    let mut reported = packs(&first);
    let truth = publish(&first, &reported);
    for row in reported.iter_mut().flat_map(|(_, rows)| rows) {
        row.offset += 1;
    }
    let lie = publish(&first, &reported);
    for shared in [[truth, lie], [lie, truth]] {
        let reading = IndexSegments { shared: shared.to_vec(), ..IndexSegments::default() };
        restores(&first, &outcome, reading, &format!("/{}", lie.name == shared[0].name)).await;
        assert_eq!(first.context.damaged_objects.keys(), [], "the pack is as it should be");
    }
}

#[tokio::test]
async fn lost_chunks_of_unchanged_files_are_stored_again() {
    let mut world = world();
    let first = world.backup(SOURCE).await;
    let unchanged = world.backup(SOURCE).await;
    assert_eq!(unchanged.stats.bytes_read, 0, "taken over: {:?}", unchanged.stats);
    let largest = packs(&world).into_iter().max_by_key(|(pack, _)| pack.len).unwrap().0;
    world.objects.remove(&ObjectPrefix::Pack(DOMAIN).object(largest.name).to_string());
    let suspects = |epoch| vec![SuspectObject { name: largest.name, epoch, is_segment: false }];

    // A snapshot that was made when the loss was known does not need it.
    let mut known = world.job(SOURCE);
    known.lease.view.suspects = suspects(0);
    known.lease.id.index = 700;
    assert_eq!(world.try_backup(known).await.unwrap().stats.bytes_read, 0);

    let mut job = world.job(SOURCE);
    job.lease.view.suspects = suspects(1);
    let repaired = world.try_backup(job).await.unwrap();
    assert_eq!(repaired.stats.bytes_read, 3 << 20, "{:?}", repaired.stats);
    assert!(repaired.stats.bytes_new >= 2 << 20, "{:?}", repaired.stats);
    let segments = IndexSegments {
        own: [first.commit_facts.segments, repaired.commit_facts.segments.clone()].concat(),
        suspects: [largest.name].into(),
        may_use_suspects: true,
        ..IndexSegments::default()
    };
    restores(&world, &repaired, segments.clone(), "/target").await;
    let job = repo::VerifyRun {
        snapshots: vec![repaired.commit_facts.object],
        segments,
        read_data: repo::ReadData::All,
        memory_bytes: 96 << 20,
        downloads: Some(4),
        cancel: repo::CancellationToken::new(),
    };
    let report = repo::verify(world.context.clone(), job, Arc::new(RunProgress::default())).await.unwrap();
    assert!(report.is_intact(), "{:?}", report.damages);
}

#[tokio::test]
async fn strangers_keep_short_files_to_themselves() {
    let plain = world();
    plain.files.write("/src/short", b"what anyone could guess ".repeat(100));
    let mut first = other(&plain, Trust::Untrusting);
    let keys = |secret: u8| {
        let domain = protocol::record::Domain { trust: Trust::Untrusting, ..domain(CHUNKER) };
        let client = ClientId::of_key(&PublicKey([secret; 32]));
        RepoKeys::new(domain, support::author(client, secret, secret), &[support::generation()], index_keys()).unwrap()
    };
    first.context.keys = Arc::new(keys(1));
    first.try_backup(job(&first, 500, &[])).await.unwrap();
    let shared = [publish(&first, &packs(&first))];
    let second = World {
        context: RepoContext { keys: Arc::new(keys(2)), ..first.context.clone() },
        ..other(&plain, Trust::Untrusting)
    };
    let outcome = second.try_backup(job(&second, 501, &shared)).await.unwrap();
    // The three long files are shared; the short one and the trees are not.
    assert!(outcome.stats.bytes_new > 2_000 && outcome.stats.bytes_new < 20_000, "{:?}", outcome.stats);
    restores(&second, &outcome, reading(&outcome, &shared), "/target").await;
}

#[derive(Debug)]
struct Names(Vec<ObjectName>);

#[env::boxed]
impl repo::FallbackIndex for Names {
    async fn replaced_segments(&self) -> Result<Vec<ObjectName>, RepoError> {
        Ok(self.0.clone())
    }

    async fn newly_published(&self, _: bool) -> Result<Vec<SharedSegment>, RepoError> {
        Ok(Vec::new())
    }
}

/// An index source that starts empty and publishes its segments in turn when a reader waits.
#[derive(Debug)]
struct Press {
    waiting: Mutex<Vec<SharedSegment>>,
    awaited: AtomicUsize,
}

#[env::boxed]
impl repo::FallbackIndex for Press {
    async fn replaced_segments(&self) -> Result<Vec<ObjectName>, RepoError> {
        Ok(Vec::new())
    }

    async fn newly_published(&self, wait: bool) -> Result<Vec<SharedSegment>, RepoError> {
        if self.awaited.fetch_add(usize::from(wait), Ordering::SeqCst) == 0 && !wait {
            return Ok(Vec::new());
        }
        Ok(self.waiting.lock().unwrap().pop().into_iter().collect())
    }
}

impl Press {
    fn new(waiting: Vec<SharedSegment>) -> Arc<Self> {
        Arc::new(Self { waiting: Mutex::new(waiting), awaited: AtomicUsize::default() })
    }

    fn awaited(&self) -> usize {
        self.awaited.load(Ordering::SeqCst)
    }
}

#[tokio::test]
async fn a_chunk_that_is_in_no_segment_yet_is_waited_for() {
    let mut world = world();
    let outcome = world.backup(SOURCE).await;
    // Two segments of every other row.
    let part = |odd: usize| {
        let every_other = |rows: Vec<pack::PackedChunk>| rows.into_iter().skip(odd).step_by(2).collect();
        let packs: Vec<_> = packs(&world).into_iter().map(|(pack, rows)| (pack, every_other(rows))).collect();
        publish(&world, &packs)
    };
    let press = Press::new(vec![part(0), part(1)]);
    restores(&world, &outcome, IndexSegments::default().with_read_fallbacks(press.clone()), "/target").await;
    assert_eq!(press.awaited(), 2);

    // One that never comes is lost, and is waited for once.
    let press = Press::new(vec![part(0)]);
    let job = repo::VerifyRun {
        snapshots: vec![outcome.commit_facts.object],
        segments: IndexSegments::default().with_read_fallbacks(press.clone()),
        read_data: repo::ReadData::All,
        memory_bytes: 96 << 20,
        downloads: Some(4),
        cancel: repo::CancellationToken::new(),
    };
    let report = repo::verify(world.context.clone(), job, Arc::new(RunProgress::default())).await.unwrap();
    assert!(!report.is_intact());
    assert_eq!(press.awaited(), 2);
}

#[tokio::test]
async fn own_segments_stand_in_for_a_published_one_that_is_lost() {
    let mut world = world();
    let outcome = world.backup(SOURCE).await;
    let published = publish(&world, &packs(&world));
    let view = protocol::replicated::View { shared: vec![published], ..Default::default() };
    let fallback_index = || Arc::new(Names(outcome.commit_facts.segments.clone()));
    restores(&world, &outcome, IndexSegments::of_view(&view).with_read_fallbacks(fallback_index()), "/before").await;
    world.objects.remove(&ObjectPrefix::Index(DOMAIN).object(published.name).to_string());
    world.cache.pages.lock().unwrap().clear();
    restores(&world, &outcome, IndexSegments::of_view(&view).with_read_fallbacks(fallback_index()), "/after").await;
    assert_eq!(
        world.context.damaged_objects.keys(),
        [ObjectPrefix::Index(DOMAIN).object(published.name)],
        "it is told of"
    );
}

/// Runs a backup, and returns the number of GET requests with the outcome.
async fn asked(world: &World, job: BackupRun) -> (usize, BackupOutcome) {
    let before = world.objects.gets.load(Ordering::SeqCst);
    let outcome = world.try_backup(job).await.unwrap();
    (world.objects.gets.load(Ordering::SeqCst) - before, outcome)
}

/// The whole index of a domain that holds much: a thousand segments, each of a part of
/// the ids, as a merge leaves them.
fn thousand(world: &World) -> Vec<SharedSegment> {
    let pack = PackRow {
        name: ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256([1; 32]) },
        len: 9,
        tail: PackTail { len: 9, hash: Hash([9; 32]) },
    };
    let segment = |number: u32| {
        let id = |at: u32| {
            let mut id = *blake3::hash(&number.to_le_bytes()).as_bytes();
            id[..4].copy_from_slice(&(number * (u32::MAX / 1000) + at).to_be_bytes());
            ChunkId(id)
        };
        let rows = [0, u32::MAX / 1000 - 1].map(|at| ChunkRow { id: id(at), pack: 0, offset: 16, len: 100 });
        put_segment(world, &[pack], &rows)
    };
    (0..1000).map(segment).collect()
}

#[tokio::test]
async fn starting_costs_the_same_whatever_the_domain_holds() {
    let mut world = world();
    world.backup(SOURCE).await;
    world.backup(SOURCE).await;
    let held = thousand(&world);
    let with = |world: &World, lease, shared: &[SharedSegment]| {
        let mut job = world.job(SOURCE);
        job.lease.id.index = lease;
        job.lease.view.shared = shared.to_vec();
        job
    };
    let (alone, outcome) = asked(&world, with(&world, 801, &[])).await;
    assert_eq!(outcome.stats.bytes_read, 0);
    let (among_many, _) = asked(&world, with(&world, 802, &held)).await;
    assert_eq!(alone, among_many, "an unchanged backup looks nothing up");

    world.files.write("/src/new", noise(50, 1 << 20));
    let (alone, _) = asked(&world, with(&world, 803, &[])).await;
    world.files.write("/src/new", noise(51, 1 << 20));
    let (among_many, outcome) = asked(&world, with(&world, 804, &held)).await;
    let chunks = outcome.stats.chunks_new as usize;
    assert!(chunks < 20, "{:?}", outcome.stats);
    // Each chunk is in the range of one segment: its head, and at worst a block for nothing.
    assert!(among_many <= alone + 2 * chunks, "{among_many} requests, {alone} without them");
}

#[tokio::test]
async fn a_former_identity_finds_no_damage_in_the_unpublished_segments_of_its_successor() {
    let mut former = world();
    let first = former.backup(SOURCE).await;
    let successor = other(&former, Trust::Trusting);
    let second = successor.try_backup(job(&successor, 500, &[])).await.unwrap();

    let own = [first.commit_facts.segments.clone(), second.commit_facts.segments].concat();
    let job = repo::VerifyRun {
        snapshots: vec![first.commit_facts.object],
        segments: IndexSegments { own, ..IndexSegments::default() }.with_read_fallbacks(Arc::new(Names(Vec::new()))),
        read_data: repo::ReadData::All,
        memory_bytes: 96 << 20,
        downloads: Some(4),
        cancel: repo::CancellationToken::new(),
    };
    let report = repo::verify(former.context.clone(), job, Arc::default()).await.unwrap();
    assert!(report.is_intact(), "{report:?}");
}
