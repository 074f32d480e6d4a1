//! Tests of rewritten snapshots: their contents, their cost, and the check of a replacement.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use protocol::{
    format::{commit::CommitFacts, keys::IndexKeys, node, pack},
    ids::SnapshotId,
    replicated::Lease,
    time::UnixMillis,
};
use repo::{BackupOutcome, OtherNameSearch, RunProgress, Snapshot, SnapshotRewriter};

use crate::support::{START_MS, World, files::Seen, noise};

const REMOVED: [&str; 5] = ["/src/inline", "/src/many/f1500", "/src/private", "/src/private/key", "/src/one-name"];

pub fn rewriter(world: &World, paths: &[&str]) -> SnapshotRewriter {
    let paths: Vec<PathBuf> = paths.iter().map(Into::into).collect();
    SnapshotRewriter::new(world.context.clone(), world.segments(), &paths, &[]).unwrap()
}

pub fn rewriter_matching(world: &World, patterns: &[&str]) -> SnapshotRewriter {
    let patterns: Vec<String> = patterns.iter().map(|pattern| (*pattern).into()).collect();
    SnapshotRewriter::new(world.context.clone(), world.segments(), &[], &patterns).unwrap()
}

/// Every read of a tree node asks the cache.
fn take_node_reads(world: &World) -> usize {
    world.cache.gets.swap(0, Ordering::SeqCst)
}

pub async fn show(world: &World, index: usize) -> Snapshot {
    repo::load_snapshot(&world.context, world.history[index].commit_facts.object).await.unwrap()
}

pub fn commit(world: &mut World, facts: CommitFacts) {
    let snapshot = SnapshotId(facts.object.hash.0);
    world.history.push(BackupOutcome { commit_facts: facts, snapshot_id: snapshot, ..world.history[0].clone() });
}

/// Commits the replacements of these snapshots as one batch.
pub async fn rewrite(world: &mut World, originals: &[usize], paths: &[&str], adapt: fn(&mut Lease)) {
    let mut rewriter = rewriter(world, paths);
    let mut batch = Vec::new();
    for index in originals {
        batch.push(rewriter.prepare_replacement(show(world, *index).await, UnixMillis(START_MS)).await.unwrap());
    }
    for replacement in batch {
        let mut lease = world.lease();
        adapt(&mut lease);
        let facts = rewriter.store(&world.context, &lease, &replacement).await.unwrap();
        commit(world, facts);
    }
}

pub async fn restored(world: &World, index: usize) -> BTreeMap<PathBuf, Seen> {
    let target = format!("/restored{index}");
    let mut job = world.restore_job(None, &target);
    job.snapshot = world.history[index].commit_facts.object;
    let outcome = repo::restore(world.context.clone(), job, Arc::new(RunProgress::default())).await.unwrap();
    assert_eq!(outcome.problems.count, 0);
    world.files.seen(target)
}

/// Takes the packs of file data out of the storage.
fn take_data_packs(world: &World) -> Vec<(String, Bytes)> {
    let is_data = |(path, bytes): &(String, Bytes)| {
        let row = pack::decrypt_table(&IndexKeys::new([6; 32]), bytes).unwrap().0[0];
        let sealed = &bytes[row.offset as usize..][..row.len as usize];
        let is_data = node::decrypt_needs(&world.context.keys.keeper_key(), sealed).is_err();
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
    let segments: Vec<usize> = world.history[3..].iter().map(|outcome| outcome.commit_facts.segments.len()).collect();
    assert_eq!(segments, [1, 0, 0], "the first commit brings the nodes of all");
    let added = world.objects.bytes("/pack/") - stored_before;
    assert!(added < stored_before * 2 / 3, "{added} of {stored_before}: the large directory was written again");

    let mut checker = rewriter(&world, &REMOVED);
    for index in 0..3 {
        let original = show(&world, index).await;
        let replacement = show(&world, index + 3).await;
        let removal = checker.find_removal(&original).await.unwrap();
        assert_eq!((removal.files(), removal.bytes()), (4, 14 + 400 + 50_000 + 20_000));
        assert!(checker.is_replacement(&original, &removal, &replacement).await.unwrap());

        let stats = |snapshot: &Snapshot| {
            let stats = snapshot.manifest.stats;
            [stats.files, stats.directories, stats.bytes_source]
        };
        let [files, directories, bytes] = stats(&original);
        assert_eq!(stats(&replacement), [files - 4, directories - 1, bytes - 50_414]);
        assert!(!replacement.is_foreign() && replacement.commit.taken_at() == UnixMillis(START_MS));
        assert_eq!(checker.find_removal(&replacement).await.unwrap().removed_before.len(), REMOVED.len());
    }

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
    assert!(world.verify_all_data().await.is_intact());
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
    let removal = checker.find_removal(&original).await.unwrap();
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
    assert!(world.history[2..].iter().all(|outcome| outcome.commit_facts.segments.len() == 1));
}

#[tokio::test]
async fn other_names_are_found_in_snapshots_that_lack_the_removed_paths() {
    let mut world = World::new();
    let files = world.files.clone();
    files.write("/src/earlier-name", noise(1, 50_000));
    files.write("/src/before-rotation", noise(2, 9000));
    files.write("/src/copy-of-inline", "a short secret");
    files.write("/src/also-empty", "");
    files.write("/src/edited", noise(1, 49_000));
    world.backup(&["/src"]).await;

    files.unlink("/src/earlier-name");
    files.unlink("/src/copy-of-inline");
    files.write("/src/private/large", noise(1, 50_000));
    files.write("/src/private/twin", noise(1, 50_000));
    files.write("/src/private/inline", "a short secret");
    files.write("/src/private/empty", "");
    files.write("/src/linked", noise(3, 20_000));
    files.hard_link("/src/linked".as_ref(), "/src/other-link".as_ref()).unwrap();
    // Other bytes give other references, as new keys do. The neighbour shares only the length and the time.
    let mtime = files.metadata("/src/before-rotation".as_ref()).unwrap().mtime;
    files.rename("/src/before-rotation".as_ref(), "/src/private/rotated".as_ref()).unwrap();
    for (seed, path) in [(4, "/src/private/rotated"), (5, "/src/neighbour")] {
        files.write(path, noise(seed, 9000));
        files.change(path, |metadata| metadata.mtime = mtime);
    }
    world.backup(&["/src"]).await;

    let snapshots = [show(&world, 0).await, show(&world, 1).await];
    let mut rewriters = [rewriter(&world, &["/src/private", "/src/linked"])];
    assert!(rewriters[0].find_removal(&snapshots[0]).await.unwrap().is_empty());
    rewriters[0].find_removal(&snapshots[1]).await.unwrap();
    let mut search = OtherNameSearch::new(&mut rewriters).unwrap();
    for snapshot in &snapshots {
        search.search_snapshot(&rewriters[0], snapshot).await.unwrap();
    }
    let names = search.finish();
    assert_eq!(
        Vec::from_iter(names.iter().map(|name| (name.path.to_str().unwrap(), name.is_hard_link))),
        [
            ("/src/before-rotation", false),
            ("/src/copy-of-inline", false),
            ("/src/earlier-name", false),
            ("/src/other-link", true)
        ]
    );
}

#[tokio::test]
async fn patterns_remove_what_a_backup_would_exclude() {
    let mut world = World::new();
    for name in [
        "a.iso",
        "keep.iso",
        "B.ISO",
        "app/node_modules/x/y.iso",
        "app/b.iso",
        "app/tmp/x",
        "app/src",
        "doc/node_modules",
        "doc/old",
        "tmp/x",
        "plain/below/x",
    ] {
        world.files.write(format!("/src/{name}"), name);
    }
    world.backup(&["/src"]).await;
    let patterns = ["*.iso", "!keep.iso", "node_modules/", "/tmp", "/src/doc/old", "*.none"];
    let mut job = world.job(&["/src"]);
    job.rules.patterns = patterns.map(String::from).to_vec();
    let excluding = world.try_backup(job).await.unwrap();
    world.history.push(excluding);

    let original = show(&world, 0).await;
    let mut rewriter = rewriter_matching(&world, &patterns);
    take_node_reads(&world);
    let removal = rewriter.find_removal(&original).await.unwrap();
    let matched = ["/src/a.iso", "/src/app/b.iso", "/src/app/node_modules", "/src/doc/old", "/src/tmp"];
    assert_eq!(removal.matched, matched.map(PathBuf::from));
    assert_eq!(rewriter.used_patterns().len(), patterns.len() - 1);
    take_node_reads(&world);
    assert_eq!(rewriter.find_removal(&original).await.unwrap().matched, removal.matched);
    assert_eq!(take_node_reads(&world), 4, "only /, /src, app and doc lead to a match");

    let replacement = rewriter.prepare_replacement(original.clone(), UnixMillis(START_MS)).await.unwrap();
    let facts = rewriter.store(&world.context, &world.lease(), &replacement).await.unwrap();
    commit(&mut world, facts);
    assert!(rewriter.is_replacement(&original, &removal, &show(&world, 2).await).await.unwrap());
    assert!(restored(&world, 2).await.keys().eq(restored(&world, 1).await.keys()));

    let source_itself = rewriter_matching(&world, &["src"]).find_removal(&original).await.unwrap();
    assert_eq!(source_itself.matched, [PathBuf::from("/src/app/src")]);
}

#[tokio::test]
async fn paths_and_patterns_of_windows_ignore_case() {
    let mut world = World::new();
    for name in ["Ann/Secret.txt", "Ann/Exact", "Disk.ISO"] {
        world.files.write(format!("/C:/Users/{name}"), name);
    }
    world.backup(&["/C:/Users"]).await;

    let snapshot = show(&world, 0).await;
    let typed = ["/C:/users/ann/SECRET.TXT", "/C:/users/ann/Exact", "/C:/users/ann/absent"];
    assert_eq!(rewriter(&world, &typed).find_removal(&snapshot).await.unwrap().files(), 2);
    assert_eq!(rewriter_matching(&world, &["*.iso"]).find_removal(&snapshot).await.unwrap().files(), 1);
}

#[tokio::test]
async fn more_paths_in_a_directory_read_no_more_nodes() {
    let mut world = World::new();
    let all: Vec<String> = (1000..1800).map(|number| format!("/src/many/f{number}")).collect();
    for (seed, path) in (0..).zip(&all) {
        world.files.write(path, noise(seed, 400));
    }
    world.backup(&["/src"]).await;
    let original = show(&world, 0).await;

    let mut reads = Vec::new();
    for step in [16, 2] {
        let paths: Vec<&str> = all.iter().step_by(step).map(String::as_str).collect();
        take_node_reads(&world);
        rewrite(&mut world, &[0], &paths, |_| {}).await;
        let replacement = show(&world, world.history.len() - 1).await;
        let mut checker = rewriter(&world, &paths);
        let removal = checker.find_removal(&original).await.unwrap();
        assert!(checker.is_replacement(&original, &removal, &replacement).await.unwrap());
        assert_eq!(checker.find_removal(&replacement).await.unwrap().removed_before.len(), paths.len());
        reads.push(take_node_reads(&world));
    }
    assert!(reads[1] < 2 * reads[0], "eight times the paths: {reads:?}");
}
