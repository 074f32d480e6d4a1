//! Tests of the sizes of directories, and of the largest additions of a snapshot.

use std::path::Path;

use protocol::format::tree::Entry;
use repo::{AddedData, BackupRules, BackupRun, DirectorySize, DirectorySizer, SnapshotView};

use crate::support::{World, noise};

/// The directories below `path` in the newest snapshot, each with its size.
async fn measured(world: &World, path: &str, mut sizes: DirectorySizer) -> Vec<(String, Option<DirectorySize>)> {
    let snapshot = world.history.last().unwrap().commit_facts.object;
    let view = SnapshotView::new(world.context.clone(), world.segments());
    let snapshot = view.open_snapshot(snapshot).await.unwrap();
    let mut found = Vec::new();
    let mut visit = |path: &Path, entry: &Entry, size| {
        if entry.contents().next().is_none() {
            found.push((path.display().to_string(), size));
        }
        true
    };
    repo::ls_with_sizes(&view, &snapshot, Path::new(path), true, &mut sizes, &mut visit).await.unwrap();
    found
}

async fn additions(world: &World) -> AddedData {
    let [.., before, after] = &world.history[..] else { unreachable!("two backups were made") };
    let view = SnapshotView::new(world.context.clone(), world.segments());
    let before = view.open_snapshot(before.commit_facts.object).await.unwrap();
    let after = view.open_snapshot(after.commit_facts.object).await.unwrap();
    repo::find_added_data(&view, &before, &after).await.unwrap()
}

#[tokio::test]
async fn directory_has_the_size_of_all_files_below_it() {
    let mut world = World::new();
    world.files.write("/src/a/file", noise(1, 3000));
    world.files.write("/src/a/deep/er/file", noise(2, 70_000));
    world.files.dir("/src/empty");
    for number in 0..1500 {
        world.files.write(format!("/src/many/{number}"), noise(number, 400));
    }
    world.backup(&["/src"]).await;

    let expected = [
        ("/src", 1502, 673_000),
        ("/src/a", 2, 73_000),
        ("/src/a/deep", 1, 70_000),
        ("/src/a/deep/er", 1, 70_000),
        ("/src/empty", 0, 0),
        ("/src/many", 1500, 600_000),
    ];
    let expected = expected.map(|(path, files, bytes)| (path.to_owned(), Some(DirectorySize { files, bytes })));
    assert_eq!(measured(&world, "/", DirectorySizer::default()).await, expected);

    // Beyond the budget, a size is absent and never too small.
    let partial = measured(&world, "/", DirectorySizer::with_budget(1)).await;
    assert_eq!(partial[0].1, None);
    assert!(partial.iter().zip(&expected).all(|(found, exact)| found.1.is_none() || found == exact), "{partial:?}");
}

#[tokio::test]
async fn largest_additions_are_named_with_patterns_that_exclude_them() {
    let mut world = World::new();
    let files = world.files.clone();
    files.write("/src/unchanged", noise(1, 500_000));
    files.write("/src/log", "short");
    for number in 0..50 {
        files.dir(format!("/src/cache/{number}"));
    }
    world.backup(&["/src"]).await;
    files.write("/src/new [1]/a/one", noise(2, 250_000));
    files.write("/src/new [1]/b/two", noise(3, 150_000));
    files.write("/src/film*.iso", noise(4, 300_000));
    files.write("/src/log", noise(5, 200_000));
    for number in 0..50 {
        files.write(format!("/src/cache/{number}/entry"), noise(10 + number, 2000));
    }
    files.write("/src/film-notes.iso", noise(6, 1000));
    world.backup(&["/src"]).await;

    let added = additions(&world).await;
    assert_eq!(added.bytes, 1_001_000);
    let named: Vec<_> = added.largest.iter().map(|it| (it.exclude_pattern().unwrap(), it.bytes, it.is_new)).collect();
    let expected = [
        (r"/src/new\ \[1\]/", 400_000, true),
        (r"/src/film\*.iso", 300_000, true),
        ("/src/log", 200_000, false),
        ("/src/cache/", 100_000, false),
    ];
    assert_eq!(named, expected.map(|(pattern, bytes, is_new)| (pattern.to_owned(), bytes, is_new)));

    let rules =
        BackupRules { patterns: named.into_iter().map(|(pattern, ..)| pattern).collect(), ..BackupRules::default() };
    let excluded = world.try_backup(BackupRun { rules, ..world.job(&["/src"]) }).await.unwrap();
    assert_eq!((excluded.stats.files, excluded.stats.bytes_source), (2, 501_000));
}

#[tokio::test]
async fn source_is_never_offered_for_exclusion() {
    let mut world = World::new();
    world.files.dir("/src");
    world.backup(&["/src"]).await;
    for number in 0..50 {
        world.files.write(format!("/src/{number}"), noise(number, 1000));
    }
    world.files.write("/new/source/film", noise(99, 50_000));
    world.backup(&["/new/source", "/src"]).await;

    let added = additions(&world).await;
    let named: Vec<_> = added.largest.iter().filter_map(|addition| addition.exclude_pattern()).collect();
    assert_eq!((added.bytes, named), (100_000, vec!["/new/source/film".to_owned()]));
}

#[tokio::test]
async fn size_of_a_restore_counts_only_what_it_selects() {
    let mut world = World::new();
    for (path, len) in [("/src/a/1.jpg", 1), ("/src/a/2.txt", 20), ("/src/b/3.jpg", 300), ("/src/4.txt", 4000)] {
        world.files.write(path, "x".repeat(len));
    }
    let outcome = world.try_backup(world.job(&["/src"])).await.unwrap();
    world.history.push(outcome);

    let cases = [
        (None, &[][..], &[][..], 4321),
        (Some("/src/a"), &[], &[], 21),
        (Some("/src/4.txt"), &[], &[], 4000),
        (None, &["*.jpg"], &[], 301),
        (Some("/src"), &["a/"], &[], 21),
        (Some("/src"), &[], &["a/"], 4300),
    ];
    for (path, include, exclude, bytes) in cases {
        let mut job = world.restore_job(path, "/out");
        job.options.selection.include = include.iter().map(|pattern: &&str| pattern.to_string()).collect();
        job.options.selection.exclude = exclude.iter().map(|pattern: &&str| pattern.to_string()).collect();
        let size = repo::restore_size(repo::SnapshotView::new(world.context.clone(), job.segments.clone()), job)
            .await
            .unwrap();
        assert_eq!(size, bytes, "{path:?} {include:?} {exclude:?}");
    }
}
