//! Tests of backups that outlast a lease: the walk continues under the next one, even within a file or stream, and
//! nothing is read twice.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Cursor, Read as _},
    sync::{Arc, atomic::Ordering},
};

use protocol::{
    format::{keys::IndexKeys, node, pack},
    ids::LeaseId,
    names::ObjectKey,
    record::Chunker,
    replicated::{Lease, SuspectObject},
    time::UnixMillis,
};
use repo::{
    BackupCheckpoint, BackupOutcome, BackupRun, BackupStream, EntrySource, ImportEntry, ImportKind, ImportMetadata,
    ImportOrigin, RepoError, RepoErrorKind,
};

use crate::support::{World, noise};

const SOURCE: &[&str] = &["/src"];
const MIB: usize = 1 << 20;
const HUGE: usize = 24 * MIB;
const CHUNKER: Chunker = Chunker { min: 64 << 10, average: 256 << 10, max: 512 << 10 };

/// A huge file among others, in a directory of many.
fn world() -> World {
    let world = World::with_chunker(CHUNKER);
    world.files.write("/src/a", noise(1, 100_000));
    world.files.write("/src/d/huge", noise(2, HUGE));
    for number in 0..50 {
        world.files.write(format!("/src/d/n{number:02}"), noise(100 + number, 50_000));
    }
    world.files.write("/src/z/last", noise(3, 100_000));
    world
}

/// A backup of a stream, or else of the files.
fn job(world: &World, stream: &Option<BackupStream>) -> BackupRun {
    let sources: &[&str] = if stream.is_some() { &["/dump"] } else { SOURCE };
    BackupRun { stream: stream.clone(), ..world.job(sources) }
}

fn stream(world: &World) -> BackupStream {
    BackupStream::new("dump".into(), world.tap(noise(2, HUGE), false)).unwrap()
}

/// The files of an import, in descending order of their names: a huge one between many short ones.
fn imported_files() -> impl Iterator<Item = (String, Vec<u8>)> + Send {
    let len = |number: u64| if number == 300 { HUGE / 2 } else { number as usize * 70 };
    (0..600).rev().map(move |number| (format!("d{}/{number:03}", number % 3), noise(number, len(number))))
}

struct Entries<I>(I, Cursor<Vec<u8>>);

impl<I: Iterator<Item = (String, Vec<u8>)> + Send> EntrySource for Entries<I> {
    fn next_entry(&mut self) -> io::Result<Option<ImportEntry>> {
        let Some((path, content)) = self.0.next() else { return Ok(None) };
        let kind = ImportKind::File { len: content.len() as u64, holes: Vec::new() };
        self.1 = Cursor::new(content);
        Ok(Some(ImportEntry {
            path: path.into(),
            kind,
            metadata: ImportMetadata { mode: 0o644, ..Default::default() },
        }))
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1.read(buffer)
    }
}

fn import() -> BackupStream {
    let origin = ImportOrigin {
        taken_at: UnixMillis(1000),
        is_dated_by_contents: false,
        name: "a test".into(),
        series: "test".into(),
        is_pinned: false,
    };
    BackupStream::import(origin, Box::new(Entries(imported_files(), Cursor::default())))
}

/// Backs up in parts of so many bytes until it is complete.
async fn in_parts(world: &mut World, stream: Option<BackupStream>, part_bytes: u64) -> Vec<BackupOutcome> {
    let mut checkpoint = None;
    let mut parts = Vec::new();
    while parts.last().is_none_or(|part: &BackupOutcome| !part.commit_facts.complete) {
        let job = BackupRun { part_bytes_max: part_bytes, ..job(world, &stream) };
        let part = world.go_on(job, &mut checkpoint).await.unwrap();
        world.history.push(part.clone());
        parts.push(part);
        assert!(parts.len() < 100, "it gets nowhere");
    }
    parts
}

async fn comes_back(world: &World, is_stream: bool, target: &str) {
    assert_eq!(world.restore(None, target).await.unwrap().problems.count, 0);
    if is_stream {
        assert!(world.files.read(format!("{target}/dump")) == noise(2, HUGE))
    } else {
        assert_eq!(world.files.seen("/src"), world.files.seen(format!("{target}/src")))
    }
    assert!(world.verify_all_data().await.is_intact());
}

#[tokio::test]
async fn a_file_that_takes_many_parts_is_read_once() {
    let mut world = world();
    let files = 53;
    let len = HUGE + 50 * 50_000 + 200_000;
    let parts = in_parts(&mut world, None, 3 << 20).await;
    assert!(parts.len() >= 5, "{} parts", parts.len());
    // The huge file has the length of a database, so its first 16 bytes are checked for SQLite's header.
    assert_eq!((world.files.opens(), world.files.bytes_read()), (files, len + 16));
    let (last, before) = parts.split_last().unwrap();
    assert_eq!((last.stats.files, last.stats.files_unchanged, last.stats.bytes_source), (files as u64, 0, len as u64));
    let read: u64 = parts.iter().map(|part| part.stats.bytes_read).sum();
    let stored: u64 = parts.iter().map(|part| part.stats.bytes_new).sum();
    assert!(read == len as u64 && stored < read + MIB as u64, "{read} bytes read, {stored} new");
    comes_back(&world, false, "/out").await;

    // A part can be restored as far as it goes: the file that it ends in is not in it.
    let whole = world.history.clone();
    world.history.truncate(before.len() - 2);
    world.restore(None, "/part").await.unwrap();
    assert_eq!(world.files.read("/part/src/a"), noise(1, 100_000));
    assert!(world.files.metadata("/part/src/d/huge".as_ref()).is_err());
    assert!(world.verify_all_data().await.is_intact());
    world.history = whole;

    // The next backup finds every file unchanged.
    let again = world.backup(SOURCE).await;
    assert_eq!((world.files.opens(), again.stats.files_unchanged, again.stats.packs), (files, files as u64, 0));
}

/// Pruning must be able to find every needed chunk with only the keeper key.
#[tokio::test]
async fn a_part_of_a_backup_needs_all_that_it_has_read() {
    let mut world = world();
    let parts = in_parts(&mut world, None, 5 << 20).await;
    assert_parts_need_all_chunks(&world, &parts).await;
}

#[tokio::test]
async fn a_part_of_an_import_needs_all_that_it_has_read() {
    let mut world = World::with_chunker(CHUNKER);
    let parts = in_parts(&mut world, Some(import()), 3 << 20).await;
    assert_parts_need_all_chunks(&world, &parts).await;
}

async fn assert_parts_need_all_chunks(world: &World, parts: &[BackupOutcome]) {
    assert!(parts.len() >= 3, "{} parts", parts.len());
    let keeper = world.context.keys.keeper_key();
    let index = IndexKeys::new([6; 32]);
    for (number, part) in parts.iter().enumerate() {
        let mut nodes = BTreeMap::new();
        let mut chunks = BTreeSet::new();
        for path in world.objects.paths("/pack/") {
            let name = path.parse::<ObjectKey>().unwrap().name;
            let bytes = world.objects.whole(&path);
            for row in pack::decrypt_table(&index, &bytes).unwrap().0 {
                let sealed = &bytes[row.offset as usize..(row.offset + row.len) as usize];
                match node::decrypt_needs(&keeper, sealed) {
                    Ok(needs) => _ = nodes.insert(row.id, needs),
                    Err(_) if name.lease <= part.commit_facts.lease => _ = chunks.insert(row.id),
                    Err(_) => {}
                }
            }
        }
        let commit = repo::load_snapshot(&world.context, part.commit_facts.object).await.unwrap().commit;
        let is_last = number + 1 == parts.len();
        assert_eq!(commit.held.is_empty(), is_last);
        let mut waiting = [commit.nodes, commit.held].concat();
        while let Some(node) = waiting.pop() {
            let needs = &nodes[&node];
            waiting.extend(&needs.nodes);
            for id in &needs.chunks {
                chunks.remove(id);
            }
        }
        assert!(chunks.is_empty(), "part {number} needs {} chunks that nothing names", chunks.len());
    }
}

#[tokio::test]
async fn a_stream_may_take_many_parts() {
    let mut world = World::with_chunker(CHUNKER);
    let stream = stream(&world);
    let parts = in_parts(&mut world, Some(stream), 3 << 20).await;
    assert!(parts.len() >= 5, "{} parts", parts.len());
    assert!(parts.iter().rev().skip(1).all(|part| part.stats.files == 0), "what it is so far looks like no file");
    comes_back(&world, true, "/out").await;
}

/// The lease of this number, after others that ended without a commit.
fn lease(world: &World, number: u64, left: &[u64]) -> Lease {
    let id = |number| LeaseId { incarnation: 1, index: 1000 + number };
    let mut lease = world.lease();
    lease.id = id(number);
    lease.view.left = left.iter().copied().map(id).collect();
    lease
}

/// Backs up under this lease until it ends, at the PUT of this number.
async fn lose(world: &World, checkpoint: &mut Option<BackupCheckpoint>, job: BackupRun, put: usize) {
    let puts = world.objects.puts.load(Ordering::SeqCst);
    *world.objects.fail_put_from.lock().unwrap() =
        Some((puts + put, RepoError::new(RepoErrorKind::Fenced, "too late")));
    let error = world.go_on(job, checkpoint).await.unwrap_err();
    assert_eq!(error.kind, RepoErrorKind::Fenced, "{error:?}");
    assert!(checkpoint.is_some());
    *world.objects.fail_put_from.lock().unwrap() = None;
}

#[tokio::test]
async fn an_import_outlasts_its_leases_and_a_second_one_stores_nothing() {
    let mut world = World::with_chunker(CHUNKER);
    let stream = Some(import());
    let mut checkpoint = None;
    lose(&world, &mut checkpoint, BackupRun { lease: lease(&world, 1, &[]), ..job(&world, &stream) }, 0).await;
    for (number, left, part_bytes) in [(2, &[1][..], 1), (3, &[], u64::MAX)] {
        let next = BackupRun { lease: lease(&world, number, left), part_bytes_max: part_bytes, ..job(&world, &stream) };
        let part = world.go_on(next, &mut checkpoint).await.unwrap();
        let is_complete = part.commit_facts.complete;
        world.history.push(part);
        if is_complete {
            break;
        }
    }
    assert_eq!(world.restore(None, "/out").await.unwrap().problems.count, 0);
    for (path, content) in imported_files() {
        assert!(world.files.read(format!("/out/dump/{path}")) == content, "{path}");
    }
    assert!(world.verify_all_data().await.is_intact());
    let again = BackupRun { lease: lease(&world, 4, &[]), ..job(&world, &Some(import())) };
    let stats = world.try_backup(again).await.unwrap().stats;
    assert_eq!((stats.files, stats.packs), (600, 0));
}

#[tokio::test]
async fn a_lease_that_is_lost_in_the_middle_of_a_file_costs_nothing() {
    for is_stream in [false, true] {
        // Before anything was stored, between packs, and when all but the commit was.
        for put in [0, 1, 2, 3, 4] {
            let mut world = world();
            let opens = world.files.opens();
            let stream = is_stream.then(|| stream(&world));
            let mut checkpoint = None;
            lose(&world, &mut checkpoint, BackupRun { lease: lease(&world, 1, &[]), ..job(&world, &stream) }, put)
                .await;
            // It is lost once more, at once, and goes on for a part.
            lose(&world, &mut checkpoint, BackupRun { lease: lease(&world, 2, &[1]), ..job(&world, &stream) }, 0).await;
            let third = BackupRun { lease: lease(&world, 3, &[1, 2]), part_bytes_max: 4 << 20, ..job(&world, &stream) };
            let part = world.go_on(third, &mut checkpoint).await.unwrap();
            world.history.push(part.clone());
            if !part.commit_facts.complete {
                let last = BackupRun { lease: lease(&world, 4, &[]), ..job(&world, &stream) };
                let part = world.go_on(last, &mut checkpoint).await.unwrap();
                assert!(part.commit_facts.complete);
                world.history.push(part);
            }
            assert_eq!(world.files.opens() - opens, if is_stream { 0 } else { 53 }, "lost at {put}");
            assert!(world.objects.bytes("/pack/") < HUGE + 5 * MIB, "nothing is stored twice");
            comes_back(&world, is_stream, "/out").await;
        }
    }
}

#[tokio::test]
async fn commit_that_never_reached_the_ledger_is_repeated() {
    let mut world = world();
    let mut checkpoint = None;
    for (number, left) in [(1, &[][..]), (2, &[1])] {
        let job = BackupRun { lease: lease(&world, number, left), ..world.job(SOURCE) };
        let outcome = world.go_on(job, &mut checkpoint).await.unwrap();
        assert!(outcome.commit_facts.complete);
        if number == 2 {
            assert_eq!((outcome.stats.packs, world.files.opens()), (0, 53));
            world.history.push(outcome);
        }
    }
    comes_back(&world, false, "/out").await;
}

#[tokio::test]
async fn nothing_is_built_upon_what_was_lost_meanwhile() {
    // A pack that a lost lease has stored is gone, or may not be used.
    for is_gone in [true, false] {
        let mut world = world();
        let mut checkpoint = None;
        lose(&world, &mut checkpoint, BackupRun { lease: lease(&world, 1, &[]), ..world.job(SOURCE) }, 1).await;
        if is_gone {
            world.objects.remove(&world.objects.paths("/pack/")[0]);
        }
        let next = lease(&world, 2, if is_gone { &[1] } else { &[] });
        let error = world.go_on(BackupRun { lease: next, ..world.job(SOURCE) }, &mut checkpoint).await.unwrap_err();
        assert_eq!((error.kind, checkpoint.is_none()), (RepoErrorKind::Poisoned, true), "{error:?}");
        let anew = BackupRun { lease: lease(&world, 3, &[1, 2]), ..world.job(SOURCE) };
        let outcome = world.go_on(anew, &mut checkpoint).await.unwrap();
        world.history.push(outcome);
        comes_back(&world, false, "/out").await;
    }
}

/// The chunks of a lost pack are read again, but the lease ends before they are uploaded.
#[tokio::test]
async fn lost_chunks_that_were_read_again_survive_the_end_of_a_lease() {
    let mut world = world();
    world.backup(SOURCE).await;
    for path in world.objects.paths("/pack/") {
        world.objects.remove(&path);
        world.context.damaged_objects.add(path.parse().unwrap());
    }
    let mut checkpoint = None;
    lose(&world, &mut checkpoint, BackupRun { lease: lease(&world, 1, &[]), ..world.job(SOURCE) }, 0).await;
    let next = BackupRun { lease: lease(&world, 2, &[1]), ..world.job(SOURCE) };
    let outcome = world.go_on(next, &mut checkpoint).await.unwrap();
    assert!(outcome.commit_facts.complete);
    world.history.push(outcome);
    world.context.damaged_objects = Arc::default();
    comes_back(&world, false, "/out").await;
}

#[tokio::test]
async fn suspect_pack_affects_only_backups_that_need_it() {
    // Chunks so small that the file's list has whole blocks after one part.
    let chunker = Chunker { min: 64, average: 256, max: 1024 };
    for (is_ours, is_trees, trees_are_gone) in
        [(true, false, false), (true, true, false), (false, false, false), (false, false, true)]
    {
        let mut world = World::with_chunker(chunker);
        world.files.write("/src/huge", noise(2, 6 * MIB));
        world.files.write("/other", noise(9, 10_000));
        world.backup(&["/other"]).await;
        let others = world.objects.paths("/pack/");
        let mut checkpoint = None;
        let part = world.go_on(BackupRun { part_bytes_max: 1, ..world.job(SOURCE) }, &mut checkpoint).await.unwrap();
        assert!(!part.commit_facts.complete);
        world.history.push(part);
        let (_, mut ours): (_, Vec<String>) =
            world.objects.paths("/pack/").into_iter().partition(|path| others.contains(path));
        // Tree packs are the smaller ones.
        ours.sort_by_key(|path| world.objects.bytes(path));
        let candidates = if is_ours { &ours } else { &others };
        let lost = if is_trees { candidates.first() } else { candidates.last() }.unwrap().clone();
        world.objects.remove(&lost);
        let mut next = world.job(SOURCE);
        next.lease.view.epoch = 1;
        next.lease.view.suspects =
            vec![SuspectObject { name: lost.parse::<ObjectKey>().unwrap().name, epoch: 1, is_segment: false }];
        if trees_are_gone {
            // Without the trees, the needed chunks are unknown.
            world.objects.remove(&ours[0]);
            world.cache.pages.lock().unwrap().clear();
        }
        let done = world.go_on(next, &mut checkpoint).await;
        if is_ours || trees_are_gone {
            assert_eq!(done.unwrap_err().kind, RepoErrorKind::Poisoned, "{lost}")
        } else {
            assert!(done.unwrap().commit_facts.complete)
        }
    }
}

#[tokio::test]
async fn unchanged_files_are_reused_in_every_part() {
    let mut world = world();
    world.backup(SOURCE).await;
    world.files.write("/src/d/huge", noise(4, HUGE));
    let opens = world.files.opens();
    let parts = in_parts(&mut world, None, 3 << 20).await;
    assert!(parts.len() >= 4, "{} parts", parts.len());
    assert_eq!((world.files.opens() - opens, parts.last().unwrap().stats.files_unchanged), (1, 52));
    comes_back(&world, false, "/out").await;
}

#[tokio::test]
async fn a_list_of_chunks_that_was_lost_is_made_again_by_a_backup_in_parts() {
    // Chunks so small that the file has many such lists.
    let mut world = World::with_chunker(Chunker { min: 64, average: 256, max: 1024 });
    world.files.write("/src/huge", noise(1, 6 * MIB));
    world.backup(SOURCE).await;
    let trees = world.objects.paths("/pack/").into_iter().min_by_key(|path| world.objects.bytes(path)).unwrap();
    // The cache still has what is in it.
    world.objects.remove(&trees);
    let suspects = SuspectObject { name: trees.parse::<ObjectKey>().unwrap().name, epoch: 1, is_segment: false };
    let mut checkpoint = None;
    let mut parts = 0;
    while parts == 0 || !world.history.last().unwrap().commit_facts.complete {
        let mut next = BackupRun { part_bytes_max: 1, ..world.job(SOURCE) };
        next.lease.view.epoch = 1;
        next.lease.view.suspects = vec![suspects];
        // The first part's parent predates the loss. Later parts build on the previous part.
        next.lease.parent.as_mut().unwrap().epoch = u64::from(parts > 0);
        next.lease.parent_complete = None;
        let part = world.go_on(next, &mut checkpoint).await.unwrap();
        world.history.push(part);
        parts += 1;
    }
    assert!(parts > 2, "{parts} parts");
    world.cache.pages.lock().unwrap().clear();
    assert_eq!(world.restore(Some("/src"), "/out").await.unwrap().problems.count, 0);
    assert_eq!(world.files.seen("/src"), world.files.seen("/out"));
}

/// An unchanged file is not opened, so the backup must read its chunk list to detect corruption there.
#[tokio::test]
async fn a_damaged_list_of_an_unchanged_file_has_it_stored_again() {
    let mut world = World::with_chunker(Chunker { min: 64, average: 256, max: 1024 });
    world.files.write("/src/huge", noise(1, 6 * MIB));
    world.backup(SOURCE).await;
    let trees = world.objects.paths("/pack/").into_iter().min_by_key(|path| world.objects.bytes(path)).unwrap();
    world.objects.damage(&trees, |bytes| bytes[100] ^= 1);
    world.cache.pages.lock().unwrap().clear();
    // The damage is found during this backup, which may already rely on other chunks of the pack.
    assert_eq!(world.try_backup(world.job(SOURCE)).await.unwrap_err().kind, RepoErrorKind::Poisoned);
    world.backup(SOURCE).await;
    world.cache.pages.lock().unwrap().clear();
    world.context.damaged_objects = Arc::default();
    comes_back(&world, false, "/out").await;
}

/// The newest snapshot is a part of an unfinished backup, and its commit object is lost.
#[tokio::test]
async fn a_backup_builds_upon_the_parent_that_is_there() {
    let mut world = world();
    world.backup(SOURCE).await;
    world.files.write("/src/more", noise(5, 6 * MIB));
    let part = world.go_on(BackupRun { part_bytes_max: 1, ..world.job(SOURCE) }, &mut None).await.unwrap();
    assert!(!part.commit_facts.complete);
    let commit =
        world.objects.paths("/snapshot/").into_iter().find(|path| path.contains(&part.commit_facts.object.to_string()));
    world.history.push(part);
    world.files.unlink("/src/more");
    world.objects.remove(&commit.unwrap());
    let again = world.try_backup(world.job(SOURCE)).await.unwrap();
    assert_eq!((again.stats.bytes_read, again.commit_facts.complete), (0, true));
}
