//! Tests of rewritten snapshots: their contents, their cost, and the check of a replacement.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use bytes::Bytes;
use protocol::{
    format::{commit::CommitFacts, keys::IndexKeys, node, pack},
    ids::SnapshotId,
    replicated::Lease,
    time::UnixMillis,
};
use repo::{Outcome, Progress, Rewriter, Snapshot};

use crate::support::{START_MS, World, files::Seen, noise};

const REMOVED: [&str; 5] = ["/src/inline", "/src/many/f1500", "/src/private", "/src/private/key", "/src/one-name"];

fn rewriter(world: &World, paths: &[&str]) -> Rewriter {
    let paths: Vec<PathBuf> = paths.iter().map(Into::into).collect();
    Rewriter::new(world.context.clone(), world.segments(), &paths).unwrap()
}

async fn show(world: &World, index: usize) -> Snapshot {
    repo::show(&world.context, world.history[index].facts.object).await.unwrap()
}

fn commit(world: &mut World, facts: CommitFacts) {
    let snapshot = SnapshotId(facts.object.hash.0);
    world.history.push(Outcome { facts, snapshot, ..world.history[0].clone() });
}

/// Commits the replacements of these snapshots as one batch.
async fn rewrite(world: &mut World, originals: &[usize], paths: &[&str], adapt: fn(&mut Lease)) {
    let mut rewriter = rewriter(world, paths);
    let mut batch = Vec::new();
    for index in originals {
        batch.push(rewriter.prepare(show(world, *index).await, UnixMillis(START_MS)).await.unwrap());
    }
    for replacement in batch {
        let mut lease = world.lease();
        adapt(&mut lease);
        let facts = rewriter.store(&world.context, &lease, &replacement).await.unwrap();
        commit(world, facts);
    }
}

async fn restored(world: &World, index: usize) -> BTreeMap<PathBuf, Seen> {
    let target = format!("/restored{index}");
    let mut job = world.restore_job(None, &target);
    job.snapshot = world.history[index].facts.object;
    let outcome = repo::restore(world.context.clone(), job, Arc::new(Progress::default())).await.unwrap();
    assert_eq!(outcome.problems.count, 0);
    world.files.seen(target)
}

/// Takes the packs of file data out of the storage.
fn take_data_packs(world: &World) -> Vec<(String, Bytes)> {
    let is_data = |(path, bytes): &(String, Bytes)| {
        let row = pack::open(&IndexKeys::new([6; 32]), bytes).unwrap().0[0];
        let sealed = &bytes[row.offset as usize..][..row.len as usize];
        let is_data = node::needs(&world.context.keys.keeper(), sealed).is_err();
        if is_data {
            world.objects.remove(path);
        }
        is_data
    };
    let packs = world.objects.paths("/pack/").into_iter().map(|path| (path.clone(), world.objects.whole(&path)));
    packs.filter(is_data).collect()
}

#[tokio::test]
async fn replacements_equal_their_originals_without_the_paths_and_need_no_file_data() {
    let mut world = World::new();
    let files = world.files.clone();
    files.write("/src/inline", "a short secret");
    files.write("/src/note", "a short file that stays");
    files.write("/src/private/key", noise(1, 50_000));
    files.write("/src/one-name", noise(2, 20_000));
    files.write("/src/pair/a", noise(3, 20_000));
    files.hard_link("/src/one-name".as_ref(), "/src/pair/other-name".as_ref()).unwrap();
    files.hard_link("/src/pair/a".as_ref(), "/src/pair/b".as_ref()).unwrap();
    files.write_sparse("/src/sparse", 1 << 20, &[(500_000, noise(4, 70_000))]);
    files.label("/src/note", "user.x", "y");
    files.link("inline", "/src/symlink");
    for number in 1000..3000 {
        files.write(format!("/src/many/f{number}"), noise(number, 400));
    }
    for version in 0..3 {
        files.write("/src/diary", noise(10 + version, 10_000));
        world.backup(&["/src"]).await;
    }

    world.cache.pages.lock().unwrap().clear();
    let data_packs = take_data_packs(&world);
    assert!(!data_packs.is_empty());
    let stored_before = world.objects.bytes("/pack/");
    rewrite(&mut world, &[0, 1, 2], &REMOVED, |_| {}).await;
    let segments: Vec<usize> = world.history[3..].iter().map(|outcome| outcome.facts.segments.len()).collect();
    assert_eq!(segments, [1, 0, 0], "the first commit brings the nodes of all");
    let added = world.objects.bytes("/pack/") - stored_before;
    assert!(added < stored_before * 2 / 3, "{added} of {stored_before}: the large directory was written again");

    let mut checker = rewriter(&world, &REMOVED);
    let mut other_links = Vec::new();
    for index in 0..3 {
        let original = show(&world, index).await;
        let replacement = show(&world, index + 3).await;
        let removal = checker.examine(&original).await.unwrap();
        assert_eq!((removal.files(), removal.bytes()), (4, 14 + 400 + 50_000 + 20_000));
        assert!(checker.is_replacement(&original, &removal, &replacement).await.unwrap());
        other_links.extend(checker.other_links(&original, &removal).await.unwrap());

        let stats = |snapshot: &Snapshot| {
            let stats = snapshot.manifest.stats;
            [stats.files, stats.directories, stats.bytes_source]
        };
        let [files, directories, bytes] = stats(&original);
        assert_eq!(stats(&replacement), [files - 4, directories - 1, bytes - 50_414]);
        assert!(!replacement.is_foreign() && replacement.commit.taken_at() == UnixMillis(START_MS));
        assert_eq!(checker.examine(&replacement).await.unwrap().removed_before.len(), REMOVED.len());
    }
    other_links.dedup();
    assert_eq!(other_links, [PathBuf::from("/src/pair/other-name")]);

    world.objects.objects.lock().unwrap().extend(data_packs);
    world.cache.pages.lock().unwrap().clear();
    for index in 0..3 {
        let mut expected = restored(&world, index).await;
        expected.retain(|path, _| !REMOVED.iter().any(|removed| path.starts_with(&removed[1..])));
        expected.get_mut(&PathBuf::from("src/pair/other-name")).unwrap().links = 1;
        // A directory has a link for each subdirectory.
        let found = restored(&world, index + 3).await;
        expected.get_mut(&PathBuf::from("src")).unwrap().links = found[&PathBuf::from("src")].links;
        assert!(found == expected, "replacement {index} differs");
    }
    assert!(world.verify_all_data().await.is_sound());
}

#[tokio::test]
async fn check_rejects_a_replacement_that_lacks_more_or_less_or_is_of_another_snapshot() {
    let mut world = World::new();
    for name in ["a", "dir/b", "dir/c"] {
        world.files.write(format!("/src/{name}"), name);
    }
    world.backup(&["/src"]).await;
    world.files.write("/src/a", "A");
    world.backup(&["/src"]).await;
    rewrite(&mut world, &[0], &["/src/dir/b"], |_| {}).await;
    rewrite(&mut world, &[0], &["/src/dir/c"], |_| {}).await;
    rewrite(&mut world, &[0], &["/src/dir/b", "/src/a"], |_| {}).await;
    rewrite(&mut world, &[0], &["/src/dir/b"], |lease| lease.series.0[0] ^= 1).await;
    rewrite(&mut world, &[1], &["/src/dir/b"], |_| {}).await;

    let mut checker = rewriter(&world, &["/src/dir/b"]);
    let original = show(&world, 0).await;
    let removal = checker.examine(&original).await.unwrap();
    let right = show(&world, 2).await;
    assert!(checker.is_replacement(&original, &removal, &right).await.unwrap());
    for index in [0, 1, 3, 4, 5, 6] {
        let wrong = show(&world, index).await;
        assert!(!checker.is_replacement(&original, &removal, &wrong).await.unwrap(), "{index}");

        // Malware would give its trees the right manifest.
        let mut disguised = right.clone();
        disguised.manifest.root = wrong.manifest.root;
        assert_eq!(checker.is_replacement(&original, &removal, &disguised).await.unwrap(), index == 5, "{index}");
    }
}

#[tokio::test]
async fn nodes_that_a_lease_does_not_list_are_uploaded_again() {
    let mut world = World::new();
    world.files.write("/src/secret", "secret");
    for version in ["1", "22"] {
        world.files.write("/src/diary", version);
        world.backup(&["/src"]).await;
    }
    rewrite(&mut world, &[0, 1], &["/src/secret"], |lease| lease.view.own.truncate(2)).await;
    assert!(world.history[2..].iter().all(|outcome| outcome.facts.segments.len() == 1));
}
