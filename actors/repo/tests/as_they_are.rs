//! Tests of file fidelity: holes, extended attributes, hard links, and files that change while they are read.

use std::{os::unix::ffi::OsStrExt as _, path::Path};

use env::files::Kind;
use proptest::prelude::*;
use protocol::{
    codec::blob::Blob,
    format::{
        content::Piece,
        manifest::Owner,
        tree::{Entry, EntryContent},
    },
    record::Chunker,
};
use repo::OverwritePolicy;

use crate::support::{self, World, files::Happening, noise};

const SOURCE: &[&str] = &["/src"];

async fn entry(world: &World, path: &str) -> Entry {
    let job = crate::support::reading::ListRun {
        snapshot: world.history.last().unwrap().commit_facts.object,
        segments: world.segments(),
        path: path.into(),
        recursive: false,
    };
    let mut found = None;
    crate::support::reading::ls(&world.context, job, &mut |_, entry| {
        found = Some(entry.clone());
        true
    })
    .await
    .unwrap();
    found.unwrap()
}

async fn assert_comes_back(world: &World, target: &str) {
    let restored = world.restore(Some("/src"), target).await.unwrap();
    assert_eq!(restored.problems.count, 0, "{:?}", restored.problems);
    assert_eq!(world.files.seen("/src"), world.files.seen(target));
    assert!(world.verify_all_data().await.is_intact());
}

#[tokio::test]
async fn extended_attributes_come_back_on_everything_that_has_them() {
    let mut world = World::new();
    world.files.write("/src/dir/file", noise(1, 300_000));
    world.files.hard_link("/src/dir/file".as_ref(), "/src/dir/same".as_ref()).unwrap();
    world.files.link("file", "/src/dir/link");
    world.files.special("/src/pipe", Kind::Fifo);
    for path in ["/src", "/src/dir", "/src/dir/file", "/src/dir/link", "/src/pipe"] {
        world.files.label(path, "user.name", path);
        world.files.label(path, "system.posix_acl_access", [2, 0, 0, 0]);
    }
    world.backup(SOURCE).await;
    assert_comes_back(&world, "/out").await;
    assert_eq!(entry(&world, "/src/dir/same").await.xattrs.len(), 2, "all names of a file have them");

    // An unchanged file keeps its attributes without being opened. A changed attribute is picked up.
    world.files.label("/src/dir/file", "user.more", "new");
    let second = world.backup(SOURCE).await;
    assert_eq!((second.stats.files_unchanged, second.stats.bytes_new < 5000), (0, true));
    world.backup(SOURCE).await;
    assert_comes_back(&world, "/again").await;
}

#[tokio::test]
async fn short_files_need_no_chunks() {
    let mut world = World::new();
    for number in 0..3000 {
        world.files.write(format!("/src/note-{number}"), format!("the words of note {number}"));
    }
    world.files.write("/src/longest", noise(1, 512));
    world.files.write("/src/longer", noise(2, 513));
    world.files.write("/src/empty", "");
    let first = world.backup(SOURCE).await;
    assert!(first.stats.chunks_new < 12, "{:?}", first.stats);
    assert_comes_back(&world, "/out").await;
    let opens = world.files.opens();
    let second = world.backup(SOURCE).await;
    assert_eq!((world.files.opens() - opens, second.stats.files_unchanged), (0, 3003));
    world.files.write("/out/note-7", "the words of note !");
    world.restore_over(Some("/src"), "/out", OverwritePolicy::Always).await;
    assert_eq!(world.files.seen("/src"), world.files.seen("/out"));
}

/// Linux numbers many file systems anew at each start.
#[tokio::test]
async fn new_device_numbers_after_reboot_change_no_tree() {
    let mut world = World::new();
    for number in 0..300 {
        world.files.write(format!("/src/{}/{number}", number % 9), noise(number, 1000));
    }
    world.files.hard_link("/src/1/1".as_ref(), "/src/2/same".as_ref()).unwrap();
    let renumber = |world: &World, device| {
        let all: Vec<_> = world.files.seen("/src").into_keys().map(|path| Path::new("/src").join(path)).collect();
        for path in &all {
            world.files.change(path, |metadata| metadata.device = device);
        }
    };
    renumber(&world, 70);
    world.backup(SOURCE).await;
    renumber(&world, 71);
    let second = world.backup(SOURCE).await;
    assert_eq!((second.stats.files_unchanged, second.stats.chunks_new), (300, 0));
    assert_comes_back(&world, "/out").await;
}

#[tokio::test]
async fn snapshot_records_file_owners_and_omissions() {
    let mut world = World::new();
    world.files.write("/src/hers", noise(1, 1000));
    world.files.write("/src/locked", noise(2, 1000));
    world.files.deny("/src/locked");
    let outcome = world.backup(&["/"]).await;
    let snapshot = repo::load_snapshot(&world.context, outcome.commit_facts.object).await.unwrap();
    let manifest = snapshot.manifest;
    assert_eq!(manifest.users, [Owner { id: 1000, name: Blob(b"user-1000".to_vec()) }]);
    assert_eq!(manifest.groups, [Owner { id: 1000, name: Blob(b"group-1000".to_vec()) }]);
    assert_eq!(manifest.problems, outcome.problems.listed);
    assert_eq!((manifest.problems.len(), &*manifest.problems[0].path), (1, "/src/locked"));
    assert_eq!((manifest.root.attributes.mode, manifest.root.attributes.uid), (0o755, 1000));
    assert_eq!(manifest.volumes, [Blob(b"/".to_vec())]);
}

#[tokio::test]
async fn the_holes_of_a_huge_file_cost_nothing() {
    const TIB: u64 = 1 << 40;
    let chunker = Chunker { min: 256 << 10, average: 1 << 20, max: 4 << 20 };
    let mut world = World::with_chunker(chunker);
    let pieces = [(0, noise(1, 100_000)), (5 << 30, noise(2, 3 << 20)), (TIB - (300 << 10), noise(3, 300 << 10))];
    world.files.write_sparse("/src/disk", TIB, &pieces);
    world.files.write_sparse("/src/hollow", TIB, &[]);
    let first = world.backup(SOURCE).await;
    assert_eq!((first.stats.bytes_source, first.problems.count), (2 * TIB, 0));
    assert!(first.stats.bytes_read < 4 << 20, "{:?}", first.stats);
    let EntryContent::File { len: TIB, content } = entry(&world, "/src/hollow").await.what else { unreachable!() };
    assert_eq!(content, [Piece::Hole(TIB)]);
    assert_comes_back(&world, "/out").await;
    let out = world.files.metadata("/out/disk".as_ref()).unwrap();
    assert!(out.allocated < 4 << 20, "{out:?}");

    let opens = world.files.opens();
    let second = world.backup(SOURCE).await;
    assert_eq!((world.files.opens() - opens, second.stats.files_unchanged), (0, 2));
    assert!(world.verify_metadata().await.is_intact());

    // Change only the end. The rest is deduplicated or still a hole.
    let pieces = [(0, noise(1, 100_000)), (5 << 30, noise(2, 3 << 20)), (TIB - 4096, noise(4, 4096))];
    world.files.write_sparse("/src/disk", TIB, &pieces);
    let third = world.backup(SOURCE).await;
    assert!(third.stats.bytes_read > 3 << 20 && third.stats.bytes_new < 100_000, "{:?}", third.stats);
    assert_comes_back(&world, "/again").await;
}

#[tokio::test]
async fn file_with_many_holes_has_a_bounded_list() {
    let mut world = World::with_chunker(Chunker { min: 64, average: 256, max: 1024 });
    let pieces: Vec<_> = (0..6000).map(|number| (number * (96 << 10), noise(number, 100))).collect();
    world.files.write_sparse("/src/sieve", 6000 * (96 << 10), &pieces);
    world.backup(SOURCE).await;
    let EntryContent::File { content, .. } = entry(&world, "/src/sieve").await.what else { unreachable!() };
    assert!(content.len() < 64 && content.iter().all(|piece| matches!(piece, Piece::List(_))), "{content:?}");
    assert_comes_back(&world, "/out").await;
    let second = world.backup(SOURCE).await;
    assert_eq!((second.stats.files_unchanged, second.stats.packs), (1, 0));
}

#[tokio::test]
async fn file_that_changes_during_a_read_is_read_again() {
    // One file shares a batch with others, and one spans several batches.
    for (len, times, happening) in [
        (50_000, 2, Happening::Grows(5000)),
        (50_000, 2, Happening::Shrinks(3000)),
        (50_000, 1, Happening::Touched),
        (5 << 20, 2, Happening::Touched),
    ] {
        let mut world = World::new();
        world.files.write("/src/a", noise(1, 70_000));
        world.files.write("/src/log", noise(2, len));
        world.files.write("/src/z", noise(3, 70_000));
        world.files.when_read("/src/log", times, happening);
        let outcome = world.backup(SOURCE).await;
        assert_eq!(outcome.problems.count, 0, "{happening:?}: {:?}", outcome.problems);
        assert_comes_back(&world, "/out").await;
    }
}

#[tokio::test]
async fn file_that_keeps_changing_is_reported() {
    let mut world = World::new();
    world.files.write("/src/log", noise(2, 50_000));
    world.files.write_sparse("/src/sparse", 1 << 20, &[(0, noise(1, 100_000))]);
    world.files.write_sparse("/src/huge", 65 << 20, &[(0, noise(3, 100))]);
    for path in ["/src/log", "/src/sparse", "/src/huge"] {
        world.files.when_read(path, u32::MAX, Happening::Touched);
    }
    let outcome = world.backup(SOURCE).await;
    let named: Vec<_> = outcome.problems.listed.iter().map(|problem| problem.path.as_str()).collect();
    assert_eq!((named, outcome.stats.files), (vec!["/src/huge", "/src/log", "/src/sparse"], 3));
    let restored = world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!(restored.problems.count, 0);
    assert_eq!(world.files.read("/out/log"), noise(2, 50_000));

    // The file shrinks on every read. The backup keeps its final content and length.
    world.files.write_sparse("/src/sparse", 1 << 20, &[(0, noise(1, 100_000))]);
    world.files.when_read("/src/sparse", u32::MAX, Happening::Shrinks(200_000));
    world.files.when_read("/src/log", 9, Happening::Grows(100));
    let outcome = world.backup(&["/src/sparse", "/src/log"]).await;
    assert!(outcome.problems.count >= 1, "{:?}", outcome.problems);
    world.restore(None, "/out2").await.unwrap();
    assert_eq!(world.files.metadata("/out2/src/sparse".as_ref()).unwrap().len, 200_000);
    assert_eq!(world.files.read("/out2/src/log")[..50_000], noise(2, 50_000));
}

#[tokio::test]
async fn vanished_files_are_counted_and_read_errors_are_reported() {
    let mut world = World::new();
    for number in 0..5 {
        world.files.write(format!("/src/f{number}"), noise(number, 100_000));
    }
    world.files.dir("/src/sub");
    world.files.haunt("/src/sub/ghost", 1);
    // The name appears in every listing.
    world.files.haunt("/src/na\u{fffd}ve", u32::MAX);
    world.files.dir("/src/nas");
    world.files.remove_when_opened("/src/nas");
    world.files.write("/src/made-when-read", "x");
    world.files.change("/src/made-when-read", |metadata| metadata.len = 0);
    world.files.when_read("/src/f1", 1, Happening::Vanishes);
    world.files.when_read("/src/f3", 9, Happening::Breaks);
    let outcome = world.backup(SOURCE).await;
    assert_eq!((outcome.stats.vanished, outcome.stats.files), (2, 3));
    let named = |part: &str| outcome.problems.listed.iter().find(|problem| problem.reason.contains(part));
    let named = ["the disk is broken", "lists it", "is online", "size of 0"].map(|part| &*named(part).unwrap().path);
    assert_eq!(named, ["/src/f3", "/src/na\u{fffd}ve", "/src/nas", "/src/made-when-read"]);
    assert_eq!(outcome.problems.count, 4, "{:?}", outcome.problems);
    world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!(world.files.read("/out/f4"), noise(4, 100_000));
    assert!(world.files.metadata("/out/f1".as_ref()).is_err());
}

#[tokio::test]
async fn forbidden_source_is_distinguished_from_a_missing_one() {
    let mut world = World::new();
    world.files.write("/src/file", "x");
    world.files.dir("/locked");
    world.files.deny("/locked");
    let outcome = world.backup(&["/src", "/locked", "/src/file/below"]).await;
    assert_eq!(outcome.problems.count, 2, "{:?}", outcome.problems);
    assert!(outcome.problems.listed[0].reason.contains("permission denied"), "{:?}", outcome.problems);
    assert!(outcome.problems.listed[1].reason.contains("is not a directory"), "{:?}", outcome.problems);
    world.files.write("/other", "y");
    let outcome = world.backup(&["/src/file/below", "/locked", "/other"]).await;
    let named: Vec<_> = outcome.problems.listed.iter().map(|problem| (&*problem.path, &*problem.reason)).collect();
    assert_eq!(named[1], ("/src/file/below", "it does not exist"));
    // Otherwise the newest snapshot would be an empty directory.
    let error = world.try_backup(world.job(&["/locked"])).await.unwrap_err();
    assert!(error.kind == repo::RepoErrorKind::Invalid && error.message.contains("permission denied"), "{error:?}");
}

#[tokio::test]
async fn a_file_of_many_names_is_forgotten_when_all_were_seen() {
    let mut world = World::new();
    for number in 0..300 {
        let first = format!("/src/{number:03}-0");
        world.files.write(&first, noise(number, 20_000));
        for more in 1..4 {
            world.files.hard_link(first.as_ref(), format!("/src/{number:03}-{more}").as_ref()).unwrap();
        }
    }
    // One hard link is outside the source.
    world.files.hard_link("/src/007-0".as_ref(), "/elsewhere".as_ref()).unwrap();
    world.files.link("target", "/src/link");
    world.files.hard_link("/src/link".as_ref(), "/src/link-too".as_ref()).unwrap();
    let outcome = world.backup(SOURCE).await;
    assert_eq!((world.files.opens(), outcome.stats.files, outcome.stats.bytes_source), (300, 1200, 300 * 20_000));
    world.files.unlink("/elsewhere");
    assert_comes_back(&world, "/out").await;
}

#[tokio::test]
async fn a_file_that_changes_between_its_names_is_read_again() {
    let before = noise(1, 100_000);
    let after = noise(1, 100_000).iter().map(|byte| !byte).collect::<Vec<_>>();
    // The first hard link is either read or reused from the parent snapshot.
    for is_known in [false, true] {
        let mut world = World::new();
        world.files.write("/src/a", before.clone());
        for name in ["/src/m", "/src/z", "/src/zz"] {
            world.files.hard_link("/src/a".as_ref(), name.as_ref()).unwrap();
        }
        if is_known {
            world.backup(SOURCE).await;
        }
        world.files.write("/src/b", "between");
        world.files.when_read("/src/b", 1, Happening::Rewrites("/src/a"));
        let opens = world.files.opens();
        world.backup(SOURCE).await;
        let first = usize::from(!is_known);
        assert_eq!(world.files.opens() - opens, first + 2, "the first name, the file between, and the second name");
        // Links visited after the change must not pair the new metadata with the old content.
        world.restore(Some("/src"), "/out").await.unwrap();
        for (name, content) in [("a", &before), ("m", &after), ("z", &after), ("zz", &after)] {
            assert_eq!(world.files.read(format!("/out/{name}")), *content, "{name}, known before: {is_known}");
        }
        assert_eq!(world.files.metadata("/out/z".as_ref()).unwrap().links, 3, "those that are the same are one file");
        world.backup(&["/src/z"]).await;
        world.restore(Some("/src/z"), "/alone").await.unwrap();
        assert_eq!(world.files.read("/alone/z"), after);
        world.backup(SOURCE).await;
        assert_comes_back(&world, "/again").await;
    }
}

#[tokio::test]
async fn all_hard_links_of_a_recently_changed_file_are_read_again() {
    let mut world = World::new();
    world.files.write("/src/a", noise(1, 50_000));
    world.files.hard_link("/src/a".as_ref(), "/src/z".as_ref()).unwrap();
    let just_now = support::START_MS as i64 / 1000 - 1;
    world.files.change("/src/a", |metadata| metadata.ctime.secs = just_now);
    world.backup(SOURCE).await;
    assert!(entry(&world, "/src/a").await.unsettled && entry(&world, "/src/z").await.unsettled);
}

#[tokio::test]
async fn recently_changed_sparse_file_is_read_again() {
    let mut world = World::new();
    for (path, seconds_ago) in [("/src/new", 30), ("/src/old", 90)] {
        world.files.write(path, noise(1, 500_000));
        let changed = support::START_MS as i64 / 1000 - seconds_ago;
        world.files.change(path, |metadata| (metadata.allocated, metadata.ctime.secs) = (4096, changed));
    }
    world.backup(SOURCE).await;
    assert!(entry(&world, "/src/new").await.unsettled && !entry(&world, "/src/old").await.unsettled);
}

#[tokio::test]
async fn paths_may_be_long() {
    let mut world = World::new();
    let mut deep = std::path::PathBuf::from("/src");
    while deep.as_os_str().as_bytes().len() < 12_000 {
        deep.push("d".repeat(100));
    }
    world.files.write(deep.join("file"), "deep");
    let outcome = world.backup(SOURCE).await;
    assert_eq!((outcome.stats.files, outcome.problems.count), (1, 0));
    assert_comes_back(&world, "/out").await;
}

#[derive(Debug, Clone)]
struct Stretch {
    hole: u64,
    seed: u64,
    len: usize,
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn any_sparse_file_comes_back(
        pieces in proptest::collection::vec(
            (prop_oneof![0u64..5000, 60_000u64..70_000, 0u64..3 << 30], 0u64..3, prop_oneof![1usize..20_000, 1usize..300_000])
                .prop_map(|(hole, seed, len)| Stretch { hole, seed, len }),
            0..6,
        ),
        tail in prop_oneof![Just(0u64), 0u64..100_000, 0u64..9 << 30],
        label in proptest::collection::vec(any::<u8>(), 0..2000),
    ) {
        let mut world = World::new();
        let mut at = 0;
        let mut written = Vec::new();
        for Stretch { hole, seed, len } in pieces {
            at += hole;
            written.push((at, noise(seed, len)));
            at += len as u64;
        }
        world.files.write_sparse("/src/file", at + tail, &written);
        world.files.label("/src/file", "user.label", label);
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let outcome = world.backup(SOURCE).await;
            prop_assert_eq!((outcome.problems.count, outcome.stats.bytes_source), (0, at + tail));
            // The first backup reads the file, and the second reuses it.
            for target in ["/out", "/again"] {
                let restored = world.restore(Some("/src"), target).await.unwrap();
                prop_assert_eq!(restored.problems.count, 0);
                prop_assert_eq!(world.files.seen("/src"), world.files.seen(target));
                prop_assert!(world.verify_all_data().await.is_intact());
                world.backup(SOURCE).await;
            }
            Ok(())
        })?;
    }
}
