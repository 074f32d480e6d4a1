//! Tests of the recognition of moved files and directories.

use repo::{ChangeKind, MoveFinder, PathChange, SnapshotView};

use crate::support::{World, noise};

/// The files of a snapshot, each with the seed of its content. A seed of 0 makes an empty file.
type Files<'a> = &'a [(&'a str, u64)];

/// Backs up two trees in the place of each other.
async fn world_with(before: Files<'_>, after: Files<'_>) -> World {
    let mut world = World::new();
    for files in [before, after] {
        for path in world.files.seen("/src").keys().rev() {
            world.files.unlink(std::path::Path::new("/src").join(path));
        }
        for (name, seed) in files {
            world.files.write(format!("/src/{name}"), noise(*seed, if *seed == 0 { 0 } else { 10_000 }));
        }
        world.backup(&["/src"]).await;
    }
    world
}

/// One line for each move, and for each change of content that no move explains.
async fn changes(before: Files<'_>, after: Files<'_>) -> Vec<String> {
    let world = world_with(before, after).await;
    let [before, after] = [0, 1].map(|number| world.history[number].commit_facts.object);
    let run = crate::support::reading::DiffRun { before, after, segments: world.segments(), path: "/".into() };
    let mut finder = MoveFinder::default();
    let mut record = |change: &PathChange<'_>| {
        finder.record(change);
        true
    };
    crate::support::reading::diff(&world.context, run.clone(), &mut record).await.unwrap();
    let moves = finder.finish();

    let mut lines = Vec::new();
    let mut visit = |change: &PathChange<'_>| {
        let path = change.path.display();
        match (change.kind, moves.other_end(change)) {
            (ChangeKind::Added, Some(end)) if !end.is_carried => {
                lines.push(format!("{} > {path}", end.other_path.display()));
            }
            (ChangeKind::Added, Some(end)) if end.change == Some(ChangeKind::Modified) => {
                lines.push(format!("M {path}"))
            }
            (ChangeKind::Added, None) => lines.push(format!("+ {path}")),
            (ChangeKind::Removed, None) => lines.push(format!("- {path}")),
            _ => {}
        }
        true
    };
    crate::support::reading::diff(&world.context, run, &mut visit).await.unwrap();
    lines.iter().map(|line| line.replace("/src/", "")).collect()
}

#[tokio::test]
async fn moved_directory_is_one_move_and_hides_no_other_change() {
    let before = [("a/1", 1), ("a/d/2", 2), ("a/d/3", 3), ("a/empty", 0), ("a/edited", 4), ("a/gone", 5), ("z/1", 6)];
    let after = [("n/b/1", 1), ("n/b/d/2", 2), ("n/b/d/3", 3), ("n/b/empty", 0), ("n/b/edited", 7), ("y/1", 6)];
    assert_eq!(changes(&before, &after).await, ["- a/gone", "+ n", "a > n/b", "M n/b/edited", "z > y"]);
}

#[tokio::test]
async fn duplicate_that_has_moved_does_not_hide_a_deletion() {
    let before = [("a/f", 1), ("a/g", 1), ("b/f", 1), ("b/g", 1)];
    assert_eq!(changes(&before, &[("c/f", 1), ("c/g", 1)]).await, ["- b", "- b/f", "- b/g", "a > c"]);
}

#[tokio::test]
async fn files_move_alone_unless_most_of_their_directory_does() {
    let before = [("a/1", 1), ("a/2", 2), ("a/3", 3), ("empty", 0), ("name", 4)];
    let after = [("b/1", 1), ("other", 4), ("void", 0)];
    let expected = ["- a", "- a/2", "- a/3", "+ b", "a/1 > b/1", "- empty", "name > other", "+ void"];
    assert_eq!(changes(&before, &after).await, expected);
}

#[tokio::test]
async fn empty_files_do_not_turn_a_deletion_into_a_move() {
    let before = [("a/1", 0), ("a/2", 0), ("a/data", 1)];
    let after = [("b/1", 0), ("b/2", 0), ("b/data", 2)];
    let expected = ["- a", "- a/1", "- a/2", "- a/data", "+ b", "+ b/1", "+ b/2", "+ b/data"];
    assert_eq!(changes(&before, &after).await, expected);
}

#[tokio::test]
async fn moved_data_is_no_addition() {
    let before = [("photos/1", 1), ("photos/2", 2)];
    let world = world_with(&before, &[("old/photos/1", 1), ("old/photos/2", 2), ("old/new/1", 3)]).await;
    let view = SnapshotView::new(world.context.clone(), world.segments());
    let before = view.open_snapshot(world.history[0].commit_facts.object).await.unwrap();
    let after = view.open_snapshot(world.history[1].commit_facts.object).await.unwrap();
    let added = repo::find_added_data(&view, &before, &after).await.unwrap();

    let patterns: Vec<_> = added.largest.iter().filter_map(|addition| addition.exclude_pattern()).collect();
    assert_eq!(patterns, ["/src/old/new/"]);
    assert_eq!(added.bytes, 10_000);
}
