//! Data that leaves the backups without having been deleted.

use std::sync::Arc;

use repo::{BackupOutcome, BackupRules, BackupRun, RunProgress};

use crate::support::World;

async fn back_up(world: &mut World, sources: &[&str], rules: &BackupRules) -> (BackupOutcome, String) {
    let progress = Arc::new(RunProgress::default());
    let job = BackupRun { rules: rules.clone(), ..world.job(sources) };
    let outcome = repo::backup(world.context.clone(), job, &mut None, progress.clone()).await.unwrap();
    world.history.push(outcome.clone());
    (outcome, progress.warnings().join("\n"))
}

async fn lapsed(world: &mut World, sources: &[&str], rules: &BackupRules) -> Vec<String> {
    let (outcome, _) = back_up(world, sources, rules).await;
    assert_eq!(outcome.shortfall.lapsed_paths, outcome.problems.count);
    outcome.problems.listed.into_iter().map(|problem| problem.path).collect()
}

fn patterns(patterns: &[&str]) -> BackupRules {
    BackupRules { patterns: patterns.iter().map(ToString::to_string).collect(), ..BackupRules::default() }
}

fn world_with(paths: &[&str]) -> World {
    let world = World::new();
    for path in paths {
        world.files.write(path, "content");
    }
    world
}

#[tokio::test]
async fn link_in_place_of_stored_data_is_reported_until_somebody_decides() {
    let mut world = world_with(&["/src/config", "/src/inside/f", "/src/mail", "/src/music/f", "/src/photos/f"]);
    let rules = BackupRules::default();
    back_up(&mut world, &["/src"], &rules).await;
    for path in ["/disk/mail", "/disk/music/f", "/disk/photos/f", "/src/new/f"] {
        world.files.write(path, "content");
    }
    world.files.write("/usr/share/config", "content");
    for (name, target) in [
        ("config", "/usr/share/config"),
        ("inside", "new"),
        ("mail", "/disk/mail"),
        ("music", "/disk/music"),
        ("photos", "../disk/photos"),
    ] {
        let _ = world.files.remove(format!("/src/{name}/f").as_ref());
        world.files.link(target, format!("/src/{name}"));
    }
    for _ in 0..2 {
        assert_eq!(lapsed(&mut world, &["/src"], &rules).await, ["/src/mail", "/src/music", "/src/photos"]);
    }

    // Each piece of advice ends the report.
    world.files.link("/disk/mail", "/src/mail");
    assert_eq!(lapsed(&mut world, &["/src", "/disk/photos"], &patterns(&["/music"])).await, [""; 0]);
}

#[tokio::test]
async fn directory_that_becomes_an_excluded_mount_is_reported() {
    let mut world = world_with(&["/src/mounted/f", "/src/photos/f"]);
    world.files.change("/src/mounted", |found| found.device = 8);
    back_up(&mut world, &["/src"], &BackupRules::default()).await;
    world.files.change("/src/photos", |found| found.device = 9);
    let rules = BackupRules { one_file_system: true, ..BackupRules::default() };
    for is_first in [true, false] {
        let (outcome, warnings) = back_up(&mut world, &["/src"], &rules).await;
        assert_eq!((outcome.problems.count, &*outcome.problems.listed[0].path), (1, "/src/photos"));
        assert_eq!(warnings.contains("now excluded: /src/mounted."), is_first, "{warnings}");
    }
    assert_eq!(lapsed(&mut world, &["/src", "/src/photos"], &rules).await, [""; 0]);
}

#[tokio::test]
async fn file_that_outgrows_the_limit_and_new_exclusions_are_reported_once() {
    let mut world = world_with(&["/src/a.iso", "/src/mailbox", "/src/marked/f"]);
    let limit =
        BackupRules { largest_file: Some(10), marker_files: vec![".nobackup".into()], ..BackupRules::default() };
    back_up(&mut world, &["/src"], &limit).await;
    world.files.write("/src/mailbox", "more than ten bytes");
    for path in ["/src/marked/.nobackup", "/src/never.iso"] {
        world.files.write(path, "");
    }

    let rules = BackupRules { patterns: vec!["*.iso".into()], ..limit };
    let (outcome, warnings) = back_up(&mut world, &["/src"], &rules).await;
    assert_eq!((outcome.shortfall.lapsed_paths, &*outcome.problems.listed[0].path), (1, "/src/mailbox"));
    assert!(warnings.contains("now excluded: /src/a.iso, /src/marked."), "{warnings}");
    let (outcome, warnings) = back_up(&mut world, &["/src"], &rules).await;
    assert_eq!((outcome.problems.count, &*warnings), (0, ""));
}

#[tokio::test]
async fn anchored_pattern_that_would_match_deeper_gets_a_warning_and_excludes_nothing() {
    let mut world = world_with(&["/src/ada/.cache/pip/f", "/src/top/level", "/src/sub/top/level"]);
    let (outcome, warnings) = back_up(&mut world, &["/src"], &patterns(&[".cache/pip", "top/level", "/pip"])).await;
    assert_eq!(outcome.stats.files, 2);
    assert!(warnings.contains("To exclude /src/ada/.cache/pip, write '**/.cache/pip'."), "{warnings}");
    assert_eq!(warnings.matches("To exclude").count(), 1, "{warnings}");
    assert_eq!(back_up(&mut world, &["/src"], &patterns(&["**/.cache/pip"])).await.0.stats.files, 2);
}

#[tokio::test]
async fn system_pattern_that_hits_a_source_is_named_with_an_exception_that_works() {
    let files = ["/src/dev/f", "/src/media/f", "/src/build/f", "/src/tmp/f", "/src/data/f", "/data/f", "/src/sys"];
    let mut world = world_with(&files);
    let list = ["/dev", "/media/*", "/build", "/tmp", "tmp", "/data", "/sys"];
    let (outcome, warnings) = back_up(&mut world, &["/src"], &patterns(&list)).await;
    let exceptions: Vec<&str> = warnings.lines().filter_map(|line| line.split('\'').nth(3)).collect();
    assert_eq!((outcome.stats.files, &exceptions[..]), (0, &["!/src/data", "!/src/dev", "!/src/media/*"][..]));

    let (outcome, warnings) = back_up(&mut world, &["/src"], &patterns(&[&list[..], &exceptions].concat())).await;
    assert_eq!((outcome.stats.files, &*warnings), (3, ""));
}

#[tokio::test]
async fn options_and_ignore_files_get_the_same_review() {
    let mut world = world_with(&["/src/video/family/f", "/other/f"]);
    world.files.write("/src/.nuthatchignore", "/video\n!/video/family\n");
    let (_, warnings) = back_up(&mut world, &["/src", "/other"], &patterns(&["#recycle", "/other/*"])).await;
    for words in ["'/video/*', '!/video/family'", "'#recycle' is dropped", "leaves nothing of /other."] {
        assert!(warnings.contains(words), "{warnings}");
    }
}
