//! Directories that are renamed, moved or deleted while the walk reads `/src/m/file`.

use std::sync::{Arc, atomic::Ordering};

use env::files::FileTime;
use repo::{BackupOutcome, RunProgress};

use crate::support::{World, files::Happening};

const TRIGGER: &str = "/src/m/file";

fn world() -> World {
    let world = World::new();
    for path in ["/src/a/file", TRIGGER, "/src/photos/2024/one", "/src/x/inner/two", "/src/x/stays"] {
        world.files.write(path, path);
    }
    world
}

fn now(world: &World) -> FileTime {
    FileTime { secs: (world.clock.wall_ms.load(Ordering::SeqCst) / 1000).cast_signed(), nanos: 0 }
}

/// Backs up while something happens, and returns the warnings too.
async fn back_up(world: &mut World, happening: Happening) -> (BackupOutcome, String) {
    world.files.write(TRIGGER, "changed");
    world.files.when_read(TRIGGER, 1, happening);
    let progress = Arc::new(RunProgress::default());
    let outcome = repo::backup(world.context.clone(), world.job(&["/src"]), &mut None, progress.clone()).await.unwrap();
    world.history.push(outcome.clone());
    (outcome, progress.warnings().join("\n"))
}

fn problem_paths(outcome: &BackupOutcome) -> Vec<&str> {
    outcome.problems.listed.iter().map(|problem| &*problem.path).collect()
}

#[tokio::test]
async fn directory_with_a_new_name_that_is_still_ahead_is_picked_up() {
    for new_path in ["/src/pictures", "/src/zoo", "/src/x/photos"] {
        let mut world = world();
        world.backup(&["/src"]).await;
        let (outcome, warnings) = back_up(&mut world, Happening::Moves("/src/photos", new_path)).await;
        assert_eq!((outcome.problems.count, &*warnings), (0, ""));
        world.restore(Some("/src"), "/out").await.unwrap();
        assert_eq!(world.files.seen("/out"), world.files.seen("/src"), "{new_path}");
    }
}

#[tokio::test]
async fn directory_with_a_new_name_that_was_passed_is_a_problem() {
    let (outcome, _) = back_up(&mut world(), Happening::Moves("/src/photos", "/src/images")).await;
    assert_eq!(problem_paths(&outcome), ["/src/images"]);
}

#[tokio::test]
async fn renamed_directory_that_a_first_backup_picks_up_causes_no_warning() {
    let (outcome, warnings) = back_up(&mut world(), Happening::Moves("/src/photos", "/src/zoo")).await;
    assert_eq!((outcome.stats.files, outcome.problems.count, &*warnings), (5, 0, ""));
}

#[tokio::test]
async fn directory_without_a_birth_time_is_a_problem_only_if_its_old_name_is_known() {
    for has_parent in [false, true] {
        let mut world = world();
        world.files.change("/src/photos", |metadata| metadata.birth = None);
        if has_parent {
            world.backup(&["/src"]).await;
        }
        let (outcome, warnings) = back_up(&mut world, Happening::Moves("/src/photos", "/src/images")).await;
        assert_eq!(outcome.problems.count, u64::from(has_parent));
        assert_eq!(warnings.contains("/src/images"), !has_parent, "{warnings}");
    }
}

#[tokio::test]
async fn directory_that_was_deleted_before_its_parent_was_listed_needs_no_new_backup() {
    let mut world = world();
    world.backup(&["/src"]).await;
    let now = now(&world);
    world.files.change("/src/x", |metadata| metadata.mtime = now);
    let (_, warnings) = back_up(&mut world, Happening::Deletes("/src/x/inner")).await;
    assert!(warnings.contains("since the previous backup: /src/x/inner") && !warnings.contains("again"), "{warnings}");
}

#[tokio::test]
async fn young_directory_that_gets_its_final_name_is_only_a_warning() {
    let mut world = world();
    let created = FileTime { secs: now(&world).secs - 1, nanos: 0 };
    world.files.change("/src/photos", |metadata| metadata.birth = Some(created));
    let (outcome, warnings) = back_up(&mut world, Happening::Moves("/src/photos", "/src/images")).await;
    assert!(outcome.problems.count == 0 && warnings.contains("/src/images"), "{warnings}");
}

#[tokio::test]
async fn directory_that_is_deleted_or_moved_into_a_visited_one_is_named_in_a_warning() {
    for happening in [Happening::Deletes("/src/photos"), Happening::Moves("/src/photos", "/src/a/photos")] {
        let (outcome, warnings) = back_up(&mut world(), happening).await;
        assert!(outcome.problems.count == 0 && warnings.contains("/src/photos"), "{happening:?}: {warnings}");
    }
}

#[tokio::test]
async fn directory_that_leaves_before_its_parent_is_listed_is_picked_up_or_named() {
    for (new_path, files, problems, is_warned) in
        [("/src/zoo", 5, &[][..], false), ("/src/b", 4, &["/src/b"], true), ("/src/a/inner", 4, &[], true)]
    {
        let mut world = world();
        world.backup(&["/src"]).await;
        let now = now(&world);
        world.files.change("/src/x", |metadata| metadata.mtime = now);
        let (outcome, warnings) = back_up(&mut world, Happening::Moves("/src/x/inner", new_path)).await;
        assert_eq!((outcome.stats.files, &*problem_paths(&outcome)), (files, problems), "{new_path}");
        assert_eq!(warnings.contains("/src/x/inner"), is_warned, "{new_path}: {warnings}");
    }
}

#[tokio::test]
async fn directory_that_is_renamed_after_its_visit_is_stored_once() {
    for new_path in ["/src/b", "/src/zoo"] {
        let mut world = world();
        let now = now(&world);
        world.files.change("/src/x", |metadata| metadata.mtime = now);
        let (outcome, warnings) = back_up(&mut world, Happening::Moves("/src/a", new_path)).await;
        assert_eq!((outcome.stats.files, outcome.problems.count, &*warnings), (5, 0, ""));
    }
}

#[tokio::test]
async fn unchanged_directories_are_listed_once() {
    let mut world = world();
    world.backup(&["/src"]).await;
    let before = world.files.listings();
    world.backup(&["/src"]).await;
    // The check of the sources lists `/src` too.
    assert_eq!(world.files.listings() - before, 7 + 1);
}
