//! The guards of a rewrite, after which the original is forgotten.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
};

use protocol::{
    codec::blob::Blob,
    format::tree::EntryContent,
    ids::ChunkId,
    names::{ObjectKey, ObjectPrefix},
    replicated::{Lease, SuspectObject},
    time::UnixMillis,
};
use repo::{RepoContext, RepoError, RepoErrorKind, Snapshot};

use super::{replace, world_with};
use crate::{
    rewrite::{commit, restored, rewrite, rewriter, rewriter_matching, show},
    support::{Exchanged, START_MS, World, files::MemoryFiles, noise},
};

const FILES: [&str; 4] = ["a/keep", "a/x", "b/keep", "b/x"];
const REMOVED: [&str; 2] = ["/src/a/x", "/src/b/x"];

/// Whether `candidate` passes as the replacement of the first snapshot without `REMOVED`.
async fn is_accepted(world: &World, candidate: &Snapshot) -> bool {
    let mut checker = rewriter(world, &REMOVED);
    let original = show(world, 0).await;
    let removal = checker.find_removal(&original).await.unwrap();
    checker.is_replacement(&original, &removal, candidate).await.unwrap()
}

#[tokio::test]
async fn check_rejects_each_difference_in_the_commit_or_the_manifest() {
    let mut world = world_with(&FILES);
    world.backup(&["/src"]).await;
    rewrite(&mut world, &[0], &REMOVED, |_| {}).await;
    let right = show(&world, 1).await;
    assert!(is_accepted(&world, &right).await);

    let edits: [fn(&mut Snapshot); 9] = [
        |snapshot| snapshot.commit.complete = false,
        |snapshot| snapshot.commit.held.push(ChunkId([1; 32])),
        |snapshot| snapshot.commit.original_time = None,
        |snapshot| snapshot.commit.coverage.emptied.push(7),
        |snapshot| snapshot.manifest.tags.clear(),
        |snapshot| snapshot.manifest.paths.clear(),
        |snapshot| snapshot.manifest.stats.files += 1,
        |snapshot| snapshot.manifest.root.attributes.mode ^= 1,
        |snapshot| snapshot.manifest.root.what = EntryContent::Fifo,
    ];
    for (number, edit) in edits.into_iter().enumerate() {
        let mut wrong = right.clone();
        edit(&mut wrong);
        assert!(!is_accepted(&world, &wrong).await, "edit {number}");
    }
}

#[tokio::test]
async fn check_rejects_a_difference_in_any_edited_directory() {
    type Case = (fn(&MemoryFiles), &'static [&'static str]);
    let cases: [Case; 9] = [
        (|files| files.write("/src/a/keep", "other"), &REMOVED),
        (|files| files.write("/src/b/keep", "other"), &REMOVED),
        (|files| files.write("/src/b/planted", "x"), &REMOVED),
        (|files| files.unlink("/src/b/keep"), &REMOVED),
        (|files| files.change("/src/b", |metadata| metadata.mode = 0o777), &REMOVED),
        // Without the record of the omission, `restore --delete` would remove the file.
        (|files| files.unlink("/src/b/x"), &["/src/a/x"]),
        (|_| {}, &["/src/a/x"]),
        (|_| {}, &["/src/b/x"]),
        (|_| {}, &["/src/a/x", "/src/b"]),
    ];
    for (number, (change, removed)) in cases.into_iter().enumerate() {
        let mut world = world_with(&FILES);
        world.backup(&["/src"]).await;
        change(&world.files);
        world.backup(&["/src"]).await;
        rewrite(&mut world, &[0], &REMOVED, |_| {}).await;
        rewrite(&mut world, &[1], removed, |_| {}).await;

        let mut disguised = show(&world, 2).await;
        disguised.manifest.root = show(&world, 3).await.manifest.root;
        assert!(!is_accepted(&world, &disguised).await, "case {number}");
    }
}

#[tokio::test]
async fn check_rejects_a_directory_that_only_claims_the_removal() {
    let mut world = world_with(&FILES);
    world.files.write("/other/file", "x");
    world.backup(&["/other", "/src"]).await;
    rewrite(&mut world, &[0], &["/src"], |_| {}).await;
    let original = show(&world, 0).await;
    let mut checker = rewriter(&world, &["/src"]);
    let removal = checker.find_removal(&original).await.unwrap();
    let mut candidate = show(&world, 1).await;
    assert!(checker.is_replacement(&original, &removal, &candidate).await.unwrap());

    candidate.manifest.root.what = original.manifest.root.what.clone();
    assert!(!checker.is_replacement(&original, &removal, &candidate).await.unwrap());
}

#[tokio::test]
async fn replacement_keeps_what_retention_reads_from_its_original() {
    let mut world = world_with(&FILES);
    world.backup(&["/src"]).await;
    let mut original = show(&world, 0).await;
    original.commit.coverage.emptied.push(7);
    let coverage = original.commit.coverage.clone();
    original.commit.requests_pin = true;
    original.commit.original_time = Some(UnixMillis(1));

    let replacement = replace(&mut world, original, &REMOVED).await;
    assert_eq!(replacement.commit.coverage, coverage);
    assert_eq!(replacement.commit.taken_at(), UnixMillis(START_MS - 5));
    assert!(replacement.commit.requests_pin);
    assert!(replacement.is_foreign(), "a rewrite must not turn an import into a backup of this machine");
}

#[tokio::test]
async fn snapshot_is_dispensable_only_if_every_source_is_removed() {
    let mut world = world_with(&FILES);
    for path in ["/src/a/keep", "/src/b/keep"] {
        world.files.deny(path);
    }
    world.backup(&["/src/a", "/src/b"]).await;
    let mut original = show(&world, 0).await;
    for (paths, removes_all) in [
        (&["/src/a"][..], false),
        (&["/src/b"][..], false),
        (&["/src/a", "/src/b/x"][..], false),
        (&["/src/a", "/src/b"][..], true),
        (&["/src"][..], true),
    ] {
        let removal = rewriter(&world, paths).find_removal(&original).await.unwrap();
        assert_eq!(removal.removes_all_sources(&original), removes_all, "{paths:?}");
    }

    let manifest = replace(&mut world, original.clone(), &["/src/a"]).await.manifest;
    assert_eq!(manifest.paths, [Blob(b"/src/b".to_vec())]);
    assert_eq!(Vec::from_iter(manifest.problems.iter().map(|problem| &*problem.path)), ["/src/b/keep"]);
    assert_eq!(manifest.stats.problems, 1);

    let unread = rewriter(&world, &["/src/a/keep"]).find_removal(&original).await.unwrap();
    assert!(unread.is_empty() && unread.removed_before.is_empty(), "no rewrite has removed it");
    original.manifest.paths.clear();
    assert!(!unread.removes_all_sources(&original));
}

/// The next lease, in whose view these objects have become suspect in these epochs.
fn lease_with_suspects(world: &World, suspects: &[(&str, u64)]) -> Lease {
    let mut lease = world.lease();
    for (path, epoch) in suspects {
        let name = path.parse::<ObjectKey>().unwrap().name;
        lease.view.suspects.push(SuspectObject { name, epoch: *epoch, is_segment: false });
        lease.view.epoch = *epoch;
    }
    lease
}

/// The path of the longest pack, which has the newest file data.
fn longest_pack(world: &World) -> String {
    world.objects.paths("/pack/").into_iter().max_by_key(|path| world.objects.whole(path).len()).unwrap()
}

#[tokio::test]
async fn original_that_needs_a_newly_suspect_pack_is_not_replaced() {
    let mut world = world_with(&FILES);
    world.files.write("/src/deep/below/data", noise(1, 20_000));
    world.backup(&["/src"]).await;
    let data_pack = longest_pack(&world);
    let tree_pack = world.objects.paths("/pack/").into_iter().find(|path| *path != data_pack).unwrap();
    world.files.write("/src/later", noise(2, 60_000));
    world.backup(&["/src"]).await;
    let unrelated = longest_pack(&world);

    // One rewriter answers in turn, so that what it remembers is tested too.
    let mut checker = rewriter(&world, &REMOVED);
    let replacement = checker.prepare_replacement(show(&world, 0).await, UnixMillis(START_MS)).await.unwrap();
    for (suspects, original_epoch, is_whole) in [
        (vec![(&*unrelated, 1)], 0, true),
        (vec![(&*unrelated, 1), (&*data_pack, 2)], 1, false),
        (vec![(&*unrelated, 1), (&*data_pack, 2)], 1, false),
        (vec![(&*data_pack, 3)], 3, true),
        (vec![(&*tree_pack, 4)], 3, false),
    ] {
        let lease = lease_with_suspects(&world, &suspects);
        let answer = checker.has_all_original_chunks(&lease, &replacement, original_epoch).await.unwrap();
        assert_eq!(answer, is_whole, "{suspects:?} after epoch {original_epoch}");
    }

    let lease = lease_with_suspects(&world, &[(&*unrelated, 1)]);
    world.cache.pages.lock().unwrap().clear();
    *world.objects.fail_gets.lock().unwrap() = Some(RepoError::new(RepoErrorKind::Denied, "no"));
    assert!(rewriter(&world, &REMOVED).has_all_original_chunks(&lease, &replacement, 0).await.is_err());
    *world.objects.fail_gets.lock().unwrap() = None;
    world.objects.remove(&tree_pack);
    assert!(!rewriter(&world, &REMOVED).has_all_original_chunks(&lease, &replacement, 0).await.unwrap());
}

#[tokio::test]
async fn no_replacement_is_committed_without_its_nodes() {
    let mut world = world_with(&FILES);
    world.backup(&["/src"]).await;
    world.objects.accept_repeats.store(true, Ordering::SeqCst);
    let mut rewriter = rewriter(&world, &REMOVED);
    // The nodes of a batch that has ended are gone, so the next batch must build them again.
    rewriter.prepare_replacement(show(&world, 0).await, UnixMillis(START_MS)).await.unwrap();
    rewriter.end_batch();
    let replacement = rewriter.prepare_replacement(show(&world, 0).await, UnixMillis(START_MS)).await.unwrap();
    let before = world.objects.objects.lock().unwrap().clone();

    // The pack, the segment and the commit fail in turn.
    for successful_puts in 0..3 {
        let from = world.objects.puts.load(Ordering::SeqCst) + successful_puts;
        *world.objects.fail_put_from.lock().unwrap() = Some((from, RepoError::new(RepoErrorKind::Denied, "no")));
        assert!(rewriter.store(&world.context, &world.lease(), &replacement).await.is_err());
        assert_eq!(world.objects.puts.load(Ordering::SeqCst), from + 1, "it goes on after a failure");
    }
    *world.objects.fail_put_from.lock().unwrap() = None;

    let is_segment = |prefix: &ObjectPrefix| matches!(prefix, ObjectPrefix::Index(_));
    let losing_packs = Exchanged(world.objects.clone(), is_segment, |path| !path.contains("/pack/"));
    // The lost pack is stored again under the same name, so the world's readers must not learn of the loss.
    let damaged_objects = Default::default();
    let context = RepoContext { objects: Arc::new(losing_packs), damaged_objects, ..world.context.clone() };
    assert!(rewriter.store(&context, &world.lease(), &replacement).await.is_err());
    assert_eq!(world.objects.paths("client/").len(), 1);

    *world.objects.objects.lock().unwrap() = before;
    let facts = rewriter.store(&world.context, &world.lease(), &replacement).await.unwrap();
    commit(&mut world, facts);
    world.cache.pages.lock().unwrap().clear();
    assert!(restored(&world, 1).await.contains_key(&PathBuf::from("src/b/keep")));
}

#[tokio::test]
async fn unreadable_directory_fails_the_search_for_the_removed_files() {
    let mut world = world_with(&["diary", "private/below/key"]);
    world.backup(&["/src"]).await;
    let first_packs = world.objects.paths("/pack/");
    world.files.write("/src/diary", "later");
    world.backup(&["/src"]).await;
    for pack in &first_packs {
        world.objects.remove(pack);
    }
    world.cache.pages.lock().unwrap().clear();

    let snapshot = show(&world, 1).await;
    assert!(rewriter(&world, &["/src/diary"]).find_removal(&snapshot).await.is_ok());
    for path in ["/src/private", "/src/private/below/key"] {
        assert!(rewriter(&world, &[path]).find_removal(&snapshot).await.is_err(), "{path}");
    }
    assert!(rewriter_matching(&world, &["key"]).find_removal(&snapshot).await.is_err());
}

#[tokio::test]
async fn directories_with_the_same_node_are_matched_and_edited_separately() {
    let mut world = world_with(&["a/x", "a/y"]);
    world.files.dir("/src/b");
    world.files.hard_link("/src/a/x".as_ref(), "/src/b/x".as_ref()).unwrap();
    world.files.hard_link("/src/a/y".as_ref(), "/src/b/y".as_ref()).unwrap();
    world.backup(&["/src"]).await;

    let removal = rewriter_matching(&world, &["/b/x"]).find_removal(&show(&world, 0).await).await.unwrap();
    assert_eq!(removal.matched, [PathBuf::from("/src/b/x")]);
    rewrite(&mut world, &[0], &["/src/a/x", "/src/b/y"], |_| {}).await;
    let kept = ["src", "src/a", "src/a/y", "src/b", "src/b/x"].map(PathBuf::from);
    assert_eq!(Vec::from_iter(restored(&world, 1).await.into_keys()), kept);
}

#[tokio::test]
async fn patterns_are_anchored_at_each_outermost_source_and_paths_keep_their_case() {
    let mut world = world_with(&["a/inner/x", "a/x", "b/x"]);
    world.backup(&["/src/a", "/src/a/inner", "/src/b"]).await;
    let snapshot = show(&world, 0).await;
    let removal = rewriter_matching(&world, &["/x"]).find_removal(&snapshot).await.unwrap();
    assert_eq!(removal.matched, ["/src/a/x", "/src/b/x"].map(PathBuf::from));
    assert!(rewriter(&world, &["/src/a/X", "/src/a/x/below"]).find_removal(&snapshot).await.unwrap().is_empty());
}

#[tokio::test]
async fn removed_directory_is_measured_again_once_it_has_changed() {
    let mut world = world_with(&["private/a"]);
    world.backup(&["/src"]).await;
    world.files.write("/src/private/b", "x");
    world.backup(&["/src"]).await;
    let mut rewriter = rewriter(&world, &["/src/private"]);
    for (index, files) in [(0, 1), (1, 2)] {
        assert_eq!(rewriter.find_removal(&show(&world, index).await).await.unwrap().files(), files);
    }
}
