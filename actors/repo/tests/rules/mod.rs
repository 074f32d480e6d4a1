//! Tests of exclusion rules, and of backups of streams.

mod built_in;
mod delete;
mod wildcards;

use std::collections::BTreeSet;

use repo::{BackupOutcome, BackupRules, BackupStream, RepoErrorKind};

use crate::support::{
    World,
    files::{MemoryFiles, PROC},
    noise,
};

async fn backup(world: &mut World, sources: &[&str], rules: BackupRules) -> BackupOutcome {
    let job = repo::BackupRun { rules, ..world.job(sources) };
    let counted = repo::RunProgress::default();
    repo::estimate_size(world.context.files.clone(), &*world.context.blocking, &job.sources, &job.rules, &counted)
        .await;
    let outcome = world.try_backup(job).await.unwrap();
    if sources.len() == 1 {
        // The count leaves out the tag of a cache, too.
        let counted = counted.bytes_expected().unwrap_or(0);
        let stored = outcome.stats.bytes_source;
        assert!((counted..counted + 100).contains(&stored), "{counted} bytes were counted, and {stored} backed up");
    }
    world.history.push(outcome.clone());
    outcome
}

/// The paths in the newest snapshot, below `/src`.
async fn stored(world: &World) -> BTreeSet<String> {
    let job = crate::support::reading::ListRun {
        snapshot: world.history.last().unwrap().commit_facts.object,
        segments: world.segments(),
        path: "/src".into(),
        recursive: true,
    };
    let mut paths = BTreeSet::new();
    crate::support::reading::ls(&world.context, job, &mut |path, _| {
        paths.insert(path.strip_prefix("/src").unwrap().to_str().unwrap().to_owned());
        true
    })
    .await
    .unwrap();
    paths
}

fn set(paths: &[&str]) -> BTreeSet<String> {
    paths.iter().map(ToString::to_string).collect()
}

fn patterns(patterns: &[&str]) -> BackupRules {
    BackupRules { patterns: patterns.iter().map(ToString::to_string).collect(), ..BackupRules::default() }
}

#[tokio::test]
async fn patterns_leave_out_and_directories_left_out_are_not_walked() {
    let mut world = World::new();
    for path in ["a.o", "keep.o", "build/x", "sub/build/y", "sub/b.o", "node_modules/deep/er"] {
        world.files.write(format!("/src/{path}"), path);
    }
    world.files.deny("/src/node_modules");
    let rules = patterns(&["*.o", "!keep.o", "/build", "node_modules/"]);
    let outcome = backup(&mut world, &["/src"], rules).await;
    assert_eq!(outcome.problems.count, 0, "{:?}", outcome.problems);
    assert_eq!(outcome.stats.excluded, 4);
    assert_eq!(stored(&world).await, set(&["keep.o", "sub", "sub/build", "sub/build/y"]));
    let shown = repo::load_snapshot(&world.context, outcome.commit_facts.object).await.unwrap();
    assert_eq!(shown.manifest.excludes, ["*.o", "!keep.o", "/build", "node_modules/"]);

    // With other rules it is still the same series, and builds on what there is.
    world.clock.advance_ms(60_000);
    backup(&mut world, &["/src"], patterns(&["node_modules"])).await;
    let third = backup(&mut world, &["/src"], patterns(&["node_modules", "*.o"])).await;
    assert_eq!((third.stats.files, third.stats.files_unchanged), (2, 2));
    assert!(world.verify_all_data().await.is_intact());
}

#[tokio::test]
async fn patterns_are_relative_to_each_source_and_never_leave_one_out() {
    let mut world = World::new();
    for path in ["/src/one/tmp/x", "/src/one/in/tmp/x", "/src/two/tmp/x", "/src/tmp"] {
        world.files.write(path, path);
    }
    backup(&mut world, &["/src/one", "/src/two", "/src/tmp"], patterns(&["/tmp"])).await;
    assert_eq!(stored(&world).await, set(&["one", "one/in", "one/in/tmp", "one/in/tmp/x", "tmp", "two"]));
    backup(&mut world, &["/"], patterns(&["/src/one", "tmp"])).await;
    assert_eq!(stored(&world).await, set(&["two"]));
}

#[tokio::test]
async fn ignore_files_apply_to_their_directory_and_below() {
    let mut world = World::new();
    world.files.write("/src/.nuthatchignore", "*.log\r\n/only-here\n\n# a comment\n[\n\\xff");
    world.files.write("/src/sub/.nuthatchignore", "!wanted.log\n*.txt\n");
    for path in ["x.log", "only-here", "x.txt", "sub/only-here", "sub/wanted.log", "sub/x.log", "sub/deep/x.txt"] {
        world.files.write(format!("/src/{path}"), path);
    }
    // This file is visited after the inner ignore files, which must not apply to it.
    world.files.write("/src/then/x.txt", "kept");
    let outcome = backup(&mut world, &["/src"], BackupRules::default()).await;
    let below_sub = ["sub", "sub/.nuthatchignore", "sub/only-here", "sub/wanted.log", "sub/deep"];
    let kept = [&[".nuthatchignore", "x.txt", "then", "then/x.txt"], &below_sub[..]].concat();
    assert_eq!(stored(&world).await, set(&kept));
    assert_eq!(outcome.problems.count, 1, "{:?}", outcome.problems);
    assert!(outcome.problems.listed[0].reason.starts_with("line 5 is ignored"), "{:?}", outcome.problems);
    // The command line takes precedence over the nearest ignore file.
    backup(&mut world, &["/src"], patterns(&["*.log", "deep"])).await;
    assert!(!stored(&world).await.contains("sub/wanted.log") && !stored(&world).await.contains("sub/deep"));
    let all = BackupRules { no_ignore_files: true, ..BackupRules::default() };
    assert_eq!(backup(&mut world, &["/src"], all).await.stats.excluded, 0);
}

#[tokio::test]
async fn caches_are_kept_empty_but_for_their_tag() {
    let mut world = World::new();
    let signature = "Signature: 8a477f597d28d172789f06886806bc55\n# made by a test\n";
    world.files.write("/src/cache/CACHEDIR.TAG", signature);
    world.files.write("/src/cache/deep/junk", noise(1, 10_000));
    world.files.write("/src/false/CACHEDIR.TAG", "Signature: something else");
    world.files.write("/src/false/kept", "x");
    world.files.write("/src/marked/.nobackup", "");
    world.files.write("/src/marked/junk", "x");
    let rules = BackupRules { excludes_caches: true, marker_files: vec![".nobackup".into()], ..BackupRules::default() };
    let outcome = backup(&mut world, &["/src"], rules.clone()).await;
    let kept =
        ["cache", "cache/CACHEDIR.TAG", "false", "false/CACHEDIR.TAG", "false/kept", "marked", "marked/.nobackup"];
    assert_eq!((stored(&world).await, outcome.stats.excluded), (set(&kept), 2));
    let shown = repo::load_snapshot(&world.context, outcome.commit_facts.object).await.unwrap();
    assert_eq!(shown.manifest.excludes, ["--exclude-caches", "--exclude-if-present .nobackup"]);
    assert_eq!(backup(&mut world, &["/src"], BackupRules::default()).await.stats.excluded, 0);
}

#[tokio::test]
async fn a_mount_point_is_an_empty_directory_with_its_attributes() {
    let mut world = World::new();
    world.files.write("/src/mnt/disk/file", "elsewhere");
    // A bound file, or one of an overlay whose layers are on other disks than the overlay says it is.
    world.files.write("/src/bound", "elsewhere");
    world.files.write("/src/here", "here");
    let elsewhere = |files: &MemoryFiles, path: &str| files.change(path, |metadata| metadata.device = 8);
    for path in ["/src/mnt/disk", "/src/mnt/disk/file", "/src/bound"] {
        elsewhere(&world.files, path);
    }
    world.files.change("/src/mnt/disk", |metadata| metadata.mode = 0o1711);
    let rules = BackupRules { one_file_system: true, ..BackupRules::default() };
    let outcome = backup(&mut world, &["/src"], rules.clone()).await;
    assert_eq!((stored(&world).await, outcome.stats.excluded), (set(&["bound", "here", "mnt", "mnt/disk"]), 1));
    world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!(world.files.metadata("/out/mnt/disk".as_ref()).unwrap().mode, 0o1711);
    // Each source has a file system of its own.
    backup(&mut world, &["/src/here", "/src/mnt/disk"], rules).await;
    assert_eq!(stored(&world).await, set(&["here", "mnt", "mnt/disk", "mnt/disk/file"]));
}

#[tokio::test]
async fn a_source_within_another_is_never_left_out() {
    let mut world = World::new();
    for path in ["f", "sub/f", "home/ada/f", "home/bob/f", "cache/junk", "cache/keep/f", "cache/keep/tmp/f"] {
        world.files.write(format!("/src/{path}"), path);
    }
    for path in ["marked/.nobackup", "marked/in/f", "marked/in/junk"] {
        world.files.write(format!("/src/{path}"), path);
    }
    world.files.link("sub", "/src/link");
    for path in ["home", "home/ada", "home/ada/f", "home/bob", "home/bob/f"] {
        world.files.change(format!("/src/{path}"), |metadata| metadata.device = 8);
    }
    let if_present = vec![".nobackup".into()];
    let rules = BackupRules {
        one_file_system: true,
        marker_files: if_present,
        ..patterns(&["/cache", "/tmp", "/home/ada/no"])
    };
    world.files.write("/src/home/ada/no/f", "left out by where it is in the outer source");
    let sources = ["/src/home/ada", "/src", "/src/cache/keep", "/src/marked/in/f", "/src/sub"];
    let outcome = backup(&mut world, &sources, rules.clone()).await;
    let kept = ["f", "link", "sub", "sub/f", "home", "home/ada", "home/ada/f", "cache", "cache/keep", "cache/keep/f"];
    let kept = [&kept[..], &["cache/keep/tmp", "cache/keep/tmp/f"]].concat();
    let marked = ["marked", "marked/.nobackup", "marked/in", "marked/in/f"];
    let kept = [&kept[..], &marked].concat();
    assert_eq!((stored(&world).await, outcome.problems.count), (set(&kept), 0), "{:?}", outcome.problems);
    // A missing or unreachable source is reported, and a symlink is stored as a symlink.
    world.files.write("/src/.nuthatchignore", "*\n!.nuthatchignore\n!f\n!link\n!cache\n");
    let outcome =
        backup(&mut world, &["/src", "/src/sub", "/src/gone", "/src/cache/junk/x", "/src/link/f"], rules).await;
    assert_eq!(stored(&world).await, set(&[".nuthatchignore", "cache", "f", "link", "sub", "sub/f"]));
    assert_eq!(outcome.problems.count, 3, "{:?}", outcome.problems);
}

#[tokio::test]
async fn pattern_that_excludes_a_source_does_not_apply_inside_it() {
    let mut world = World::new();
    for path in ["docker/overlay/junk", "docker/volumes/a/f", "docker/volumes/a/tmp", "f"] {
        world.files.write(format!("/src/{path}"), path);
    }
    let rules = patterns(&["/docker/**", "tmp"]);
    backup(&mut world, &["/src", "/src/docker/volumes"], rules).await;
    let kept = ["docker", "docker/volumes", "docker/volumes/a", "docker/volumes/a/f", "f"];
    assert_eq!(stored(&world).await, set(&kept));
}

#[tokio::test]
async fn a_second_source_leaves_out_nothing_that_one_alone_would_keep() {
    let kept = async |ignore: &str, sources: &[&str], rules: &[&str]| {
        let mut world = World::new();
        for path in ["data", "www/data", "www/.env", "home/dev/f", "home/.cfg/app/.env", "home/.cfg/junk"] {
            world.files.write(format!("/src/{path}"), path);
        }
        world.files.write("/src/.nuthatchignore", ignore);
        backup(&mut world, sources, patterns(rules)).await;
        let directories = ["www", "home", "home/dev", "home/.cfg", "home/.cfg/app", ".nuthatchignore"];
        let mut stored = stored(&world).await;
        stored.retain(|path| !directories.contains(&&**path));
        stored.into_iter().collect::<Vec<_>>().join(" ")
    };
    // `/data` means `/src/data`, and no other's.
    let all = "home/.cfg/app/.env home/.cfg/junk home/dev/f www/.env www/data";
    assert_eq!(kept("", &["/src", "/src/www"], &["/data"]).await, all);
    let home = all.split(" www").next().unwrap();
    assert_eq!(kept("", &["/src", "/src/home"], &["/*", "!/home"]).await, home);
    assert_eq!(kept("", &["/src", "/src/home"], &["/*", "!/home", "/home/*", "!/home/dev"]).await, home);
    assert_eq!(
        kept("", &["/src", "/src/home"], &["/dev", "/home/*", "!/home/dev", "/www"]).await,
        format!("data {home}")
    );
    assert_eq!(kept("", &["/src", "/src/home"], &["/home/*", "/home/*/", "/home/.*", "/www", "/data"]).await, home);
    // An explicit source is stored in full, even if a pattern excludes its content or a parent.
    assert_eq!(kept("/www/*\n/home", &["/src", "/src/www"], &[]).await, "data www/.env www/data");
    assert_eq!(kept("/www/*/\n/home", &["/src", "/src/www"], &[]).await, "data www/.env www/data");
    let way = kept(".*\n/www", &["/src", "/src/home/.cfg/app"], &[]).await;
    assert_eq!(way, "data home/.cfg/app/.env home/dev/f");
}

#[tokio::test]
async fn source_that_vanishes_when_opened_is_reported() {
    let mut world = World::new();
    world.files.write("/src/f", "x");
    world.files.write("/src/nas/data/f", "away");
    world.files.remove_when_opened("/src/nas");
    for (sources, reported) in [(&["/src", "/src/nas"][..], "/src/nas"), (&["/src", "/src/nas/data"], "/src/nas/data")]
    {
        let outcome = backup(&mut world, sources, BackupRules::default()).await;
        let named: Vec<_> = outcome.problems.listed.iter().map(|problem| &*problem.path).collect();
        assert_eq!((named, stored(&world).await), (vec![reported], set(&["f"])), "{:?}", outcome.problems);
    }
}

#[tokio::test]
async fn virtual_file_system_is_excluded_unless_it_is_a_source() {
    let mut world = World::new();
    world.files.write("/src/proc/kcore", "all memory there could be");
    world.files.write("/src/here", "here");
    for path in ["/src/proc", "/src/proc/kcore"] {
        world.files.change(path, |metadata| metadata.device = PROC);
    }
    let outcome = backup(&mut world, &["/src"], BackupRules::default()).await;
    assert_eq!((stored(&world).await, outcome.stats.excluded), (set(&["here", "proc"]), 1));
    backup(&mut world, &["/src/proc"], BackupRules::default()).await;
    assert_eq!(stored(&world).await, set(&["proc", "proc/kcore"]));
}

#[tokio::test]
async fn a_source_that_is_mounted_on_demand_is_not_left_out() {
    let mut world = World::new();
    world.files.write("/src/file", "there only when somebody looks");
    world.files.mount_on_demand("/src");
    backup(&mut world, &["/src"], BackupRules { one_file_system: true, ..BackupRules::default() }).await;
    assert_eq!(stored(&world).await, set(&["file"]));
}

#[tokio::test]
async fn unmounted_disk_below_a_source_is_reported_until_acknowledged() {
    let mut world = World::new();
    let mount = |world: &World, paths: &[&str], device| {
        for path in paths {
            world.files.change(path, |metadata| metadata.device = device);
        }
    };
    world.files.write("/src/disk/file", "x");
    mount(&world, &["/src/disk", "/src/disk/file"], 8);
    assert_eq!(backup(&mut world, &["/src"], BackupRules::default()).await.problems.count, 0);
    world.files.unlink("/src/disk/file");
    mount(&world, &["/src/disk"], 7);
    for _ in 0..3 {
        let unmounted = backup(&mut world, &["/src"], BackupRules::default()).await.problems;
        assert!(unmounted.count == 1 && unmounted.listed[0].reason.contains("run `touch`"), "{unmounted:?}");
    }
    world.files.change("/src/disk", |metadata| metadata.ctime.secs += 1);
    assert_eq!(backup(&mut world, &["/src"], BackupRules::default()).await.problems.count, 0);
}

#[tokio::test]
async fn a_mount_point_that_disappears_is_reported_unless_it_is_transient() {
    // The first two are the matches of a wildcard.
    let cases: [(&str, &[&str], u64); 9] = [
        ("/var/disk", &["/var/keep", "/var/disk"], 1),
        ("/var/disk", &["/var/keep", "/var/disk/file"], 1),
        ("/var/disk", &["/var"], 1),
        ("/var/.snapshots/1", &["/var"], 0),
        ("/var/lib/docker", &["/var"], 1),
        ("/var/lib/docker/volumes", &["/var"], 1),
        ("/var/lib/postgresql/17", &["/var"], 1),
        ("/var/lib/docker/volumes/share/_data", &["/var"], 0),
        ("/var/lib/kubelet/pods/1/volume", &["/var"], 0),
    ];
    for (mount, sources, expected) in cases {
        let mut world = World::new();
        let file = format!("{mount}/file");
        for path in ["/var/keep", &file] {
            world.files.write(path, "x");
        }
        for path in [mount, &file] {
            world.files.change(path, |metadata| metadata.device = 8);
        }
        assert_eq!(backup(&mut world, sources, BackupRules::default()).await.problems.count, 0);
        for path in [&file, mount] {
            world.files.unlink(path);
        }
        let problems = backup(&mut world, &sources[..1], BackupRules::default()).await.problems;
        assert_eq!(problems.count, expected, "{mount}, {sources:?}: {problems:?}");
    }
}

#[tokio::test]
async fn unmounted_source_is_reported_until_it_is_mounted() {
    let mut world = World::new();
    world.files.write("/src/disk/file", "x");
    world.files.write("/src/sub/file", "x");
    assert_eq!(backup(&mut world, &["/src/disk", "/src/sub"], BackupRules::default()).await.problems.count, 0);
    world.files.unlink("/src/disk/file");
    for _ in 0..3 {
        let unmounted = backup(&mut world, &["/src/disk", "/src/sub"], BackupRules::default()).await.problems;
        assert_eq!(unmounted.count, 1, "{unmounted:?}");
        assert!(unmounted.listed[0].reason.contains("its disk is mounted"), "{unmounted:?}");
    }
    world.files.write("/src/disk/other", "x");
    assert_eq!(backup(&mut world, &["/src/disk", "/src/sub"], BackupRules::default()).await.problems.count, 0);
    // Below a source directories come and go.
    world.files.unlink("/src/sub/file");
    assert_eq!(backup(&mut world, &["/src"], BackupRules::default()).await.problems.count, 0);
    // A directory that cannot be listed is reported as unreadable, not as empty.
    world.files.write("/src/sub/file", "x");
    world.files.deny("/src/disk");
    let denied = backup(&mut world, &["/src/disk", "/src/sub"], BackupRules::default()).await.problems;
    assert_eq!(denied.count, 1, "{denied:?}");
}

#[tokio::test]
async fn patterns_that_make_no_sense_stop_a_backup_before_it_starts() {
    let world = World::new();
    world.files.write("/src/file", "x");
    let job = repo::BackupRun { rules: patterns(&["a{b"]), ..world.job(&["/src"]) };
    let error = world.try_backup(job).await.unwrap_err();
    assert_eq!(error.kind, RepoErrorKind::Invalid);
    assert!(error.message.contains("a{b"), "{error:?}");
}

async fn stream(world: &mut World, bytes: Vec<u8>, breaks: bool) -> Result<BackupOutcome, repo::RepoError> {
    let stream = BackupStream::new("db.sql".into(), world.tap(bytes, breaks)).unwrap();
    let job = repo::BackupRun { stream: Some(stream), ..world.job(&["/db.sql"]) };
    let outcome = world.try_backup(job).await?;
    world.history.push(outcome.clone());
    Ok(outcome)
}

#[tokio::test]
async fn a_stream_becomes_a_file() {
    let mut world = World::new();
    world.files.write("/db.sql", "something else of that name");
    let bytes = noise(1, 9 << 20);
    for len in [0, 1, 300_000, 9 << 20] {
        let outcome = stream(&mut world, bytes[..len].to_vec(), false).await.unwrap();
        assert_eq!((outcome.stats.files, outcome.stats.bytes_source, outcome.problems.count), (1, len as u64, 0));
        let target = format!("/out{len}");
        world.restore(None, &target).await.unwrap();
        assert_eq!(world.files.read(format!("{target}/db.sql")), bytes[..len]);
    }
    // The next is read again, and only what is new in it is stored.
    let longer = [&bytes[..], &noise(2, 100_000)].concat();
    let outcome = stream(&mut world, longer, false).await.unwrap();
    assert!(outcome.stats.bytes_new < 300_000, "{:?}", outcome.stats);
    assert!(world.verify_all_data().await.is_intact());
}

#[tokio::test]
async fn a_stream_that_breaks_becomes_no_snapshot() {
    for len in [0, 100, 5 << 20] {
        let mut world = World::new();
        let error = stream(&mut world, noise(1, len), true).await.unwrap_err();
        assert!(error.message.contains("the other end is gone"), "{error:?}");
        assert!(world.objects.paths("/snapshot/").is_empty());
    }
}

#[tokio::test]
async fn a_stream_is_read_once() {
    let mut world = World::new();
    let stream = BackupStream::new("x".into(), world.tap(noise(1, 9 << 20), false)).unwrap();
    let job = repo::BackupRun { stream: Some(stream), ..world.job(&["/x"]) };
    let outcome = world.try_backup(job.clone()).await.unwrap();
    world.history.push(outcome);
    let error = world.try_backup(repo::BackupRun { lease: world.lease(), ..job }).await.unwrap_err();
    assert!(error.message.contains("cannot be read a second time"), "{error:?}");
    for name in ["", ".", "..", "a/b"] {
        assert!(BackupStream::new(name.into(), world.tap(Vec::new(), false)).is_err(), "{name:?}");
    }
}
