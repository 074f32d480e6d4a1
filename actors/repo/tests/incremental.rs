//! Tests that an incremental backup reads, encrypts and stores only the changes.

use std::sync::{Arc, atomic::Ordering};

use protocol::{
    format::{
        keys::{Generation, IndexKeys},
        tree::{Entry, EntryContent},
    },
    names::{ObjectKey, ObjectPrefix},
    record::{Chunker, Codec, Domain},
};

use crate::support::{self, START_MS, World, files::Happening, noise};

const SOURCE: &[&str] = &["/src"];

#[tokio::test]
async fn unchanged_files_are_not_opened_and_little_is_fetched() {
    let mut world = World::new();
    for number in 0..200 {
        world.files.write(format!("/src/d{}/f{number}", number % 7), noise(number, 5000));
    }
    world.backup(SOURCE).await;
    let opens = world.files.opens();
    let puts = world.objects.puts.load(Ordering::SeqCst);
    let gets = world.objects.gets.load(Ordering::SeqCst);
    let second = world.backup(SOURCE).await;
    assert_eq!(world.files.opens(), opens);
    assert_eq!((second.stats.files_unchanged, second.stats.bytes_read, second.stats.chunks_new), (200, 0, 0));
    assert_eq!(world.objects.puts.load(Ordering::SeqCst) - puts, 1, "only the commit is written");
    assert_eq!(world.objects.gets.load(Ordering::SeqCst) - gets, 2, "the parent's commit, and that it is there");
    assert!(world.verify_all_data().await.is_intact());
}

#[tokio::test]
async fn one_change_costs_one_change() {
    let mut world = World::new();
    for number in 0..100 {
        world.files.write(format!("/src/f{number:03}"), noise(number, 20_000));
    }
    let first = world.backup(SOURCE).await;
    let opens = world.files.opens();
    world.files.write("/src/f050", noise(1000, 20_000));
    world.files.unlink("/src/f051");
    let second = world.backup(SOURCE).await;
    assert_eq!(world.files.opens() - opens, 1);
    assert_eq!(second.stats.files_unchanged, 98);
    assert!(second.stats.bytes_stored < first.stats.bytes_stored / 20, "{:?}", second.stats);
    world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!(world.files.seen("/src"), world.files.seen("/out"));
    assert!(world.verify_all_data().await.is_intact());
}

/// A hold counts the chunks whose ids a snapshot lacks, so only changed data may get new ones.
#[tokio::test]
async fn file_that_is_read_again_after_a_rotation_keeps_its_chunks() {
    const LEN: usize = 300_000;
    let mut world = World::new();
    world.files.write("/src/file", noise(1, LEN));
    world.backup(SOURCE).await;

    let keys = &world.context.keys;
    let generations = [support::generation(), Generation { number: 1, secret: [8; 32], ..support::generation() }];
    let domain = Domain { generation: 1, ..keys.domain().clone() };
    let author = support::author(keys.client(), 4, 7);
    world.context.keys = Arc::new(repo::RepoKeys::new(domain, author, &generations, IndexKeys::new([6; 32])).unwrap());

    // The last case shows that the old secret is used for nothing but the parent's own chunks.
    for (name, seed, is_stored) in [("file", 1, false), ("file", 2, true), ("other", 1, true)] {
        world.files.write(format!("/src/{name}"), noise(seed, LEN));
        let stats = world.backup(SOURCE).await.stats;
        assert!(stats.bytes_read >= LEN as u64, "{name} {seed}: {stats:?}");
        assert_eq!(stats.bytes_new >= LEN as u64 / 2, is_stored, "{name} {seed}: {stats:?}");
        world.restore_over(Some("/src"), "/out", repo::OverwritePolicy::Always).await;
        assert_eq!(world.files.seen("/src"), world.files.seen("/out"));
    }
}

#[tokio::test]
async fn without_cache_the_second_backup_is_the_same() {
    let mut world = World::new();
    for number in 0..50 {
        world.files.write(format!("/src/f{number}"), noise(number, 9000));
    }
    world.backup(SOURCE).await;
    world.cache.pages.lock().unwrap().clear();
    let opens = world.files.opens();
    let second = world.backup(SOURCE).await;
    assert_eq!((world.files.opens() - opens, second.stats.chunks_new), (0, 0));
}

#[tokio::test]
async fn a_damaged_cache_changes_nothing() {
    let mut world = World::new();
    let large = noise(1, 6 << 20);
    world.files.write("/src/large", large.clone());
    world.backup(SOURCE).await;
    for page in world.cache.pages.lock().unwrap().values_mut() {
        let mut bytes = page.to_vec();
        bytes[40] ^= 1;
        *page = bytes.into();
    }
    world.files.write("/src/large", [b"x", &large[..]].concat());
    let second = world.backup(SOURCE).await;
    assert!(second.stats.chunks_new < 10, "{:?}", second.stats);
    world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!(world.files.seen("/src"), world.files.seen("/out"));
}

/// No other node can read the segment, so none would notice the loss of its packs.
#[tokio::test]
async fn index_segment_that_survives_only_in_the_cache_is_not_reused() {
    let mut world = World::new();
    world.files.write("/src/f", noise(1, 300_000));
    world.backup(&["/src"]).await;
    for path in world.objects.paths("/domain/") {
        world.objects.remove(&path);
        if let Ok(ObjectKey { prefix: ObjectPrefix::Index(_), name }) = path.parse() {
            world.context.damaged_objects.bypass_cache_for(name);
        }
    }
    world.backup(&["/src"]).await;
    world.cache.pages.lock().unwrap().clear();
    let done = world.restore(None, "/target").await.unwrap();
    assert_eq!(done.problems.count, 0, "{:?}", done.problems);
    assert!(world.files.read("/target/src/f") == noise(1, 300_000));
}

#[tokio::test]
async fn a_large_file_that_changed_is_stored_by_its_changes() {
    let mut world = World::new();
    let mut large = noise(1, 20 << 20);
    world.files.write("/src/large", large.clone());
    let first = world.backup(SOURCE).await;
    large.splice((9 << 20)..(9 << 20), noise(2, 3000));
    world.files.write("/src/large", large);
    let second = world.backup(SOURCE).await;
    assert_eq!(second.stats.bytes_read, (20 << 20) + 3000);
    assert!(second.stats.bytes_new < first.stats.bytes_new / 50, "{:?}", second.stats);
    assert!(world.verify_all_data().await.is_intact());
}

/// The chunks are long enough for their boundaries to be predicted, and the file spans several batches.
#[tokio::test]
async fn boundaries_predicted_from_the_parent_match_those_of_a_scan() {
    let mut world = World::with_chunker(Chunker { min: 64 << 10, average: 128 << 10, max: 512 << 10 });
    let mut large = noise(1, 14 << 20);
    large[(6 << 20)..(8 << 20)].fill(0);
    world.files.write("/src/large", large.clone());
    world.backup(SOURCE).await;

    large.splice((12 << 20)..(12 << 20), noise(2, 600_000));
    large.drain((9 << 20)..(10 << 20));
    large[3 << 20] ^= 1;
    large.insert(0, 7);
    world.files.write("/src/large", large.clone());
    let second = world.backup(SOURCE).await;
    assert!(second.stats.bytes_new < 2 << 20, "{:?}", second.stats);
    world.restore(Some("/src"), "/out").await.unwrap();
    assert!(world.files.read("/out/large") == large);

    world.files.write("/other/copy", large);
    let mut job = world.job(&["/other"]);
    job.lease.parent = None;
    let scanned = world.try_backup(job).await.unwrap();
    assert!(scanned.stats.bytes_new < 64 << 10, "{:?}", scanned.stats);
}

#[tokio::test]
async fn the_same_content_is_stored_once() {
    let mut world = World::new();
    for number in 0..20 {
        world.files.write(format!("/src/copy{number}"), noise(7, 500_000));
    }
    let outcome = world.backup(SOURCE).await;
    assert!(world.objects.bytes("/pack/") < 600_000);
    assert_eq!(outcome.stats.bytes_read, 20 * 500_000);
    // Known to the index alone: another path, no parent.
    world.cache.pages.lock().unwrap().clear();
    world.files.write("/other/copy", noise(7, 500_000));
    let mut job = world.job(&["/other"]);
    job.lease.parent = None;
    let other = world.try_backup(job).await.unwrap();
    // Only the tree is new.
    assert!(other.stats.bytes_new < 5000, "{:?}", other.stats);
}

#[tokio::test]
async fn only_what_the_view_names_is_reused() {
    let mut world = World::new();
    world.files.write("/src/file", noise(7, 500_000));
    world.backup(SOURCE).await;
    let mut job = world.job(SOURCE);
    job.lease.parent = None;
    job.lease.view.own.clear();
    let outcome = world.try_backup(job).await.unwrap();
    assert!(outcome.stats.bytes_new >= 500_000);
}

#[tokio::test]
async fn a_file_that_changed_just_now_is_read_again() {
    let mut world = World::new();
    world.files.write("/src/fresh", "one");
    let now = START_MS as i64 / 1000;
    world.files.change("/src/fresh", |metadata| metadata.ctime.secs = now - 1);
    world.backup(SOURCE).await;
    let opens = world.files.opens();
    world.backup(SOURCE).await;
    assert_eq!(world.files.opens() - opens, 1, "it may have changed again within the same tick");
    world.backup(SOURCE).await;
    assert_eq!(world.files.opens() - opens, 1, "by now it has settled");
}

#[tokio::test]
async fn memory_mapped_file_is_read_again() {
    let mut world = World::new();
    let ago = |secs: i64| START_MS as i64 / 1000 - secs;
    for (name, age) in [("database", 60), ("quiet", 60), ("old", 7200)] {
        let path = format!("/src/{name}");
        world.files.write(&path, "one");
        world.files.change(&path, |metadata| metadata.ctime.secs = ago(age));
    }
    world.files.map("/src/database", true);
    world.files.map("/src/old", true);
    world.backup(SOURCE).await;
    // The timestamps do not change, because the page is still dirty from an earlier write.
    world.files.store("/src/database", 0, b"two");
    world.files.map("/src/database", false);
    let opens = world.files.opens();
    world.backup(SOURCE).await;
    assert_eq!(world.files.opens() - opens, 1);
    world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!(world.files.read("/out/database"), b"two");
    world.backup(SOURCE).await;
    assert_eq!(world.files.opens() - opens, 1, "nobody can store to it any more");
}

#[tokio::test]
async fn files_that_cannot_be_read_are_named_and_no_more() {
    let mut world = World::new();
    for number in 0..10 {
        world.files.write(format!("/src/f{number}"), noise(number, 5000));
    }
    world.files.deny("/src/f3");
    world.files.dir("/src/locked");
    world.files.deny("/src/locked");
    world.files.when_read("/src/f5", u32::MAX, Happening::Touched);
    let outcome = world.backup(&["/src", "/missing"]).await;
    let named: Vec<_> = outcome.problems.listed.iter().map(|problem| problem.path.as_str()).collect();
    // The walk is in order of names.
    assert_eq!(named, ["/missing", "/src/f3", "/src/f5", "/src/locked"]);
    assert_eq!((outcome.problems.count, outcome.stats.problems, outcome.stats.files), (4, 4, 9));
    // A file that changed during the read is read again by the next backup.
    world.files.when_read("/src/f5", 0, Happening::Touched);
    let opens = world.files.opens();
    world.backup(SOURCE).await;
    assert_eq!(world.files.opens() - opens, 2, "the denied one and the one that changed");
}

#[tokio::test]
async fn hard_links_are_read_once_and_linked_again() {
    let mut world = World::new();
    world.files.write("/src/a", noise(1, 100_000));
    world.files.hard_link("/src/a".as_ref(), "/src/b".as_ref()).unwrap();
    world.files.hard_link("/src/a".as_ref(), "/src/c".as_ref()).unwrap();
    let outcome = world.backup(SOURCE).await;
    assert_eq!((world.files.opens(), outcome.stats.bytes_source), (1, 100_000));
    let restored = world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!((restored.files, restored.others, restored.bytes), (1, 2, 100_000));
    assert_eq!(world.files.seen("/src"), world.files.seen("/out"));
    let mut entries: Vec<Entry> = Vec::new();
    let job = crate::support::reading::ListRun {
        snapshot: outcome.commit_facts.object,
        segments: world.segments(),
        path: "/src".into(),
        recursive: false,
    };
    crate::support::reading::ls(&world.context, job, &mut |_, entry| {
        entries.push(entry.clone());
        true
    })
    .await
    .unwrap();
    // Each name has the content, so that each can be restored alone.
    assert!(
        entries
            .iter()
            .all(|entry| matches!(&entry.what, EntryContent::File { len: 100_000, content } if !content.is_empty()))
    );
}

#[tokio::test]
async fn the_same_source_gives_the_same_bytes() {
    let mut objects = Vec::new();
    for _ in 0..2 {
        let mut world = World::new();
        for number in 0..300 {
            world.files.write(format!("/src/d{}/f{number}", number % 9), noise(number % 50, 30_000));
        }
        world.backup(SOURCE).await;
        world.files.write("/src/new", "new");
        world.backup(SOURCE).await;
        objects.push(world.objects.objects.lock().unwrap().clone());
    }
    assert_eq!(objects[0], objects[1]);
}

#[tokio::test]
async fn another_compressor_stores_nothing_again() {
    let chunker = Chunker { min: 4 << 10, average: 16 << 10, max: 64 << 10 };
    let mut world = World::with_chunker(chunker);
    let text = |from: u32| (from..from + 300_000).map(|number| format!("line {number}\n")).collect::<String>();
    // One file has its chunk list inline, and the other has an indirect list.
    world.files.write("/src/short", &text(0)[..200_000]);
    world.files.write("/src/long", text(0));
    world.backup(SOURCE).await;
    world.context.keys = Arc::new(support::keys(Domain { codec: Codec::Zstd(9), ..support::domain(chunker) }));
    world.cache.pages.lock().unwrap().clear();
    // Both are written anew, the long one with something in front.
    world.files.write("/src/short", &text(0)[..200_000]);
    world.files.write("/src/long", format!("in front\n{}", text(0)));
    let second = world.backup(SOURCE).await;
    assert_eq!((second.stats.files_unchanged, second.stats.bytes_read), (0, second.stats.bytes_source));
    // Only the changed chunks and the directory are new.
    assert!(second.stats.bytes_new < 100_000, "{:?}", second.stats);
    world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!(world.files.seen("/src"), world.files.seen("/out"));
}
