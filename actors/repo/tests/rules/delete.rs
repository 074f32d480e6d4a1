//! Tests of `restore --delete`, and of the dry run of a backup, which both apply a backup's rules.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use env::files::Kind;
use proptest::{collection::vec, prelude::*, sample::select};
use repo::{
    BackupRules, BackupRun, CancellationToken, DeletionOutcome, DeletionPlan, DryRunEntry, OverwritePolicy, RepoError,
    RestoreRun, RestoreSelection,
};

use super::{backup, patterns, set, stored};
use crate::support::World;

const CACHE_TAG: &str = "Signature: 8a477f597d28d172789f06886806bc55";

fn write(world: &World, paths: &[&str]) {
    for path in paths {
        world.files.write(format!("/src/{path}"), "x");
    }
}

fn job(world: &World, path: &str, target: &str) -> RestoreRun {
    let mut job = world.restore_job(Some(path), target);
    job.options.overwrite = OverwritePolicy::IfChanged;
    job
}

async fn plan(world: &World, job: &RestoreRun) -> Result<DeletionPlan, RepoError> {
    repo::plan_deletion(world.context.clone(), job.clone(), BTreeSet::new()).await
}

async fn execute(world: &World, job: RestoreRun, plan: DeletionPlan) -> Option<DeletionOutcome> {
    let restored = repo::restore(world.context.clone(), job, Arc::default()).await.unwrap();
    plan.execute(&world.context, &restored, CancellationToken::new()).await.unwrap()
}

fn relative(path: &Path) -> String {
    path.strip_prefix("/src").unwrap_or(path).to_str().unwrap().into()
}

/// Restores and deletes. Returns the paths that have gone from anywhere, which must be those of the preview.
async fn mirror(world: &World, job: RestoreRun) -> BTreeSet<String> {
    let before = world.files.seen("/");
    let plan = plan(world, &job).await.unwrap();
    let mut previewed = BTreeSet::new();
    let expected = plan.preview(|path, _| _ = previewed.insert(relative(path)));
    assert!(world.files.seen("/") == before, "planning has changed something");
    assert_eq!(execute(world, job, plan).await, Some(expected));
    let after = world.files.seen("/");
    let gone = before.keys().filter(|path| !after.contains_key(*path));
    assert_eq!(gone.map(|path| relative(&Path::new("/").join(path))).collect::<BTreeSet<_>>(), previewed);
    previewed
}

async fn in_place(world: &World) -> BTreeSet<String> {
    mirror(world, job(world, "/src", "/src")).await
}

#[tokio::test]
async fn new_paths_are_deleted_and_links_are_not_followed() {
    let mut world = World::new();
    write(&world, &["kept", "dir/kept", "was-dir/kept"]);
    for path in ["/outside/precious", "/outside/kept"] {
        world.files.write(path, "x");
    }
    backup(&mut world, &["/src"], BackupRules::default()).await;
    let original = world.files.seen("/src");
    write(&world, &["new", "dir/new", "tree/a/b"]);
    world.files.link("/outside", "/src/tree/link");
    for path in ["/src/was-dir/kept", "/src/was-dir"] {
        world.files.unlink(path);
    }
    world.files.link("/outside", "/src/was-dir");
    // The restore reports the link in a directory's place as an error, so nothing is deleted.
    let before = world.files.seen("/");
    let blocked = job(&world, "/src", "/src");
    let planned = plan(&world, &blocked).await.unwrap();
    assert_eq!(execute(&world, blocked, planned).await, None);
    let after = world.files.seen("/");
    assert!(before.keys().all(|path| after.contains_key(path)));
    world.files.unlink("/src/was-dir");
    assert_eq!(in_place(&world).await, set(&["new", "dir/new", "tree", "tree/a", "tree/a/b", "tree/link"]));
    assert!(world.files.seen("/src") == original);
}

#[tokio::test]
async fn excluded_paths_are_spared_whether_old_or_new() {
    let mut world = World::new();
    write(&world, &["kept", "old.tmp", "OLD.ISO", "build/old", "marked/.nobackup", "marked/old", "cache/old"]);
    world.files.write("/src/cache/CACHEDIR.TAG", CACHE_TAG);
    world.files.write("/src/shrunk", vec![0; 200]);
    let rules = BackupRules {
        caseless_patterns: vec!["*.iso".into()],
        excludes_caches: true,
        marker_files: vec![".nobackup".into()],
        path_rules: vec![("/".into(), BackupRules { largest_file: Some(100), ..patterns(&["/src/private"]) })],
        ..patterns(&["*.tmp", "build/"])
    };
    backup(&mut world, &["/src"], rules).await;
    for path in ["/src/marked/.nobackup", "/src/cache/CACHEDIR.TAG"] {
        world.files.unlink(path);
    }
    write(&world, &["shrunk", "new.tmp", "New.Iso", "private/new", "marked/new", "cache/new", "new"]);
    write(&world, &["mixed/new", "mixed/build/new", "later/.nobackup", "later/new", "later-cache/CACHEDIR.TAG"]);
    world.files.write("/src/large", vec![0; 200]);
    assert_eq!(in_place(&world).await, set(&["new", "mixed/new"]));
}

#[tokio::test]
async fn ignore_files_count_as_stored_and_as_present() {
    let mut world = World::new();
    write(&world, &["hidden/old", "a/b/kept"]);
    world.files.write("/src/hidden/.nuthatchignore", "*");
    world.files.write("/src/.kopiaignore", "*.log");
    backup(
        &mut world,
        &["/src"],
        BackupRules { ignore_file_names: vec![".kopiaignore".into()], ..BackupRules::default() },
    )
    .await;
    world.files.unlink("/src/hidden/.nuthatchignore");
    world.files.unlink("/src/.kopiaignore");
    world.files.write("/src/a/.nuthatchignore", "*.o");
    world.files.write("/src/idle/.nuthatchignore", "*.o");
    write(&world, &["a/b/new.log", "a/b/new.o", "a/b/new"]);
    // The ignore files lie above the start.
    assert_eq!(mirror(&world, job(&world, "/src/a/b", "/src/a/b")).await, set(&["a/b/new"]));
    assert_eq!(in_place(&world).await, set(&["idle", "idle/.nuthatchignore"]));
    assert_eq!(in_place(&world).await, set(&[]));
}

#[tokio::test]
async fn unreadable_paths_and_other_file_systems_are_spared() {
    let mut world = World::new();
    write(&world, &["kept", "secret", "disk/old", "bound/kept"]);
    world.files.deny("/src/secret");
    world.files.write("/src/closed/old", "x");
    world.files.deny("/src/closed");
    world.files.change("/src/disk", |found| found.device = 8);
    let job_of_backup =
        BackupRun { rules: BackupRules { one_file_system: true, ..BackupRules::default() }, ..world.job(&["/src"]) };
    let made = world.try_backup(job_of_backup).await.unwrap();
    assert_eq!(made.problems.count, 2);
    world.history.push(made);
    // A copy in which everything is readable and on one disk.
    for path in ["kept", "secret", "closed/old", "disk/old", "new", "mounted/new", "bound/new"] {
        world.files.write(format!("/copy/{path}"), "x");
    }
    world.files.change("/copy/mounted", |found| found.device = 9);
    let mut listed = Vec::new();
    let job = job(&world, "/src", "/copy");
    let plan = repo::plan_deletion(world.context.clone(), job, ["bound".into()].into()).await.unwrap();
    plan.preview(|path, _| listed.push(path.to_owned()));
    assert_eq!((listed, plan.spared_count), (vec![PathBuf::from("/copy/new")], 5), "{:?}", plan.spared_paths);
}

/// Puts a directory and its contents on another file system.
fn mount(world: &World, point: &str, device: u64) {
    for below in world.files.seen(point).keys() {
        world.files.change(Path::new(point).join(below), |found| found.device = device);
    }
    world.files.change(point, |found| found.device = device);
}

/// Like `mount`, for a file system whose root is another directory than the one that was backed up.
fn mount_other(world: &World, point: &str, device: u64) {
    world.files.special(point, Kind::Directory);
    mount(world, point, device);
}

#[tokio::test]
async fn disks_that_were_not_mounted_during_the_backup_are_not_emptied() {
    let mut world = World::new();
    write(&world, &["kept", "stray/dir/kept", "source/kept", "mounted/kept"]);
    for path in ["/src/empty", "/src/bound"] {
        world.files.dir(path);
    }
    mount(&world, "/src/mounted", 8);
    backup(&mut world, &["/src", "/src/source", "/src/mounted"], BackupRules::default()).await;
    write(&world, &["new", "mounted/new", "empty/data", "bound/data", "stray/dir/data", "source/data"]);
    world.files.write("/elsewhere/data", "x");
    for (device, point) in (9..).zip(["/src/empty", "/src/stray", "/src/source", "/src/mounted", "/elsewhere"]) {
        mount_other(&world, point, device);
    }
    let in_place = ["/src/empty", "/src/stray", "/src/stray/dir", "/src/source"].map(|path| (path, path));
    for (path, target) in in_place.into_iter().chain([("/src/empty", "/elsewhere")]) {
        let refusal = plan(&world, &job(&world, path, target)).await.unwrap_err();
        assert!(refusal.message.contains("may not have been mounted"), "{path}: {refusal:?}");
    }
    let bound = job(&world, "/src/bound", "/src/bound");
    assert!(repo::plan_deletion(world.context.clone(), bound, [PathBuf::new()].into()).await.is_err());

    for (path, target, expected) in [
        ("/src", "/src", set(&["new", "mounted/new", "bound/data"])),
        ("/src/mounted", "/src/mounted", set(&["mounted/new"])),
        ("/src/source", "/elsewhere", set(&["/elsewhere/data"])),
    ] {
        let planned = plan(&world, &job(&world, path, target)).await.unwrap();
        let mut listed = BTreeSet::new();
        planned.preview(|path, _| _ = listed.insert(relative(path)));
        assert_eq!(listed, expected, "{path}");
    }
}

#[tokio::test]
async fn nothing_outside_the_sources_or_the_selection_is_deleted() {
    let mut world = World::new();
    write(&world, &["a/kept", "a/skipped/old", "a/skipped/inner/kept", "old"]);
    world.files.dir("/src/empty");
    backup(&mut world, &["/src/a", "/src/a/skipped/inner", "/src/empty"], patterns(&["/skipped"])).await;
    write(&world, &["new", "b/new", "empty/new", "a/skipped/new", "a/skipped/inner/new"]);
    write(&world, &["a/new.txt", "a/new.pdf", "a/sub/new.txt", "a/sub/new.pdf", "a/only/new.txt"]);
    let selecting = |selection| {
        let mut job = job(&world, "/src", "/src");
        job.options.selection = selection;
        job
    };
    let include = vec!["*.txt".into(), "kept".into()];
    let exclude = vec!["sub/".into()];
    let some = mirror(&world, selecting(RestoreSelection { include, exclude, ..RestoreSelection::default() })).await;
    assert_eq!(some, set(&["a/new.txt", "a/only/new.txt"]));
    let inner = selecting(RestoreSelection { paths: vec!["a/skipped".into()], ..RestoreSelection::default() });
    assert_eq!(mirror(&world, inner).await, set(&["a/skipped/inner/new"]));
    let rest = set(&["a/new.pdf", "a/only", "a/sub", "a/sub/new.txt", "a/sub/new.pdf"]);
    assert_eq!(mirror(&world, job(&world, "/", "/")).await, rest);
}

#[tokio::test]
async fn data_directories_and_storages_are_spared() {
    let mut world = World::new();
    write(&world, &["kept"]);
    backup(&mut world, &["/src"], BackupRules::default()).await;
    write(&world, &["own/key", "other/client", "other/profile", "store/buckets/b/object", "store/drafts/x", "new"]);
    write(&world, &["node/storage-id", "node/certificate", "admin/cluster.json", "admin/root.json"]);
    let mut job = job(&world, "/src", "/src");
    job.options.data_dirs = vec!["/src/own".into()];
    for target in ["/src/own", "/src/other", "/src/store/buckets/b"] {
        assert!(plan(&world, &RestoreRun { target: target.into(), ..job.clone() }).await.is_err(), "{target}");
    }
    assert_eq!(mirror(&world, job).await, set(&["new"]));
}

#[tokio::test]
async fn errors_and_later_changes_stop_the_deletion() {
    let mut world = World::new();
    write(&world, &["file"]);
    backup(&mut world, &["/src"], BackupRules::default()).await;
    write(&world, &["edited", "dir/new"]);
    let job = job(&world, "/src", "/src");
    let planned = plan(&world, &job).await.unwrap();
    write(&world, &["edited", "dir/later"]);
    let outcome = execute(&world, job.clone(), planned).await.unwrap();
    assert_eq!((outcome.deleted, outcome.problems.count), (1, 2));

    // A directory is in the way of the file.
    world.files.unlink("/src/file");
    write(&world, &["file/inside"]);
    let planned = plan(&world, &job).await.unwrap();
    assert_eq!(execute(&world, job, planned).await, None);
    assert!(["edited", "dir/later", "file/inside"].iter().all(|path| world.files.read(format!("/src/{path}")) == b"x"));
}

#[tokio::test]
async fn snapshots_that_do_not_show_their_omissions_are_refused() {
    let mut world = World::new();
    write(&world, &["file"]);
    let refusal = async |world: &World, path| plan(world, &job(world, path, "/src")).await.unwrap_err().message;
    let long: Vec<String> = (0..1000).map(|number| format!("{number:0>60}")).collect();
    backup(&mut world, &["/src"], BackupRules { patterns: long, ..BackupRules::default() }).await;
    assert!(refusal(&world, "/src").await.contains("does not record"));

    backup(&mut world, &["/src"], BackupRules::default()).await;
    assert!(refusal(&world, "/src/file").await.contains("needs a directory"));
    for pack in world.objects.paths("/pack/").iter() {
        world.objects.remove(pack);
    }
    world.cache.pages.lock().unwrap().clear();
    assert!(plan(&world, &job(&world, "/src", "/src")).await.is_err());

    let mut world = World::new();
    write(&world, &["file"]);
    let stopped = world.job(&["/src"]);
    stopped.end_part.cancel();
    let part = world.try_backup(stopped).await.unwrap();
    world.history.push(part);
    assert!(refusal(&world, "/").await.contains("partial"));
}

#[tokio::test]
async fn a_parent_of_the_restored_directory_is_refused() {
    let mut world = World::new();
    write(&world, &["home/ada/a", "home/bob/b", "src/kept"]);
    for path in ["/mnt/src/home/ada/a", "/copy/src/kept"] {
        world.files.write(path, "x");
    }
    backup(&mut world, &["/src"], BackupRules::default()).await;
    for target in ["/", "/src", "/src/home", "/mnt", "/mnt/src/home"] {
        let refusal = plan(&world, &job(&world, "/src/home/ada", target)).await.unwrap_err();
        assert!(refusal.message.contains("/src/home/ada as the destination"), "{target}: {refusal:?}");
    }
    for (path, target) in [("/src/home/ada", "/mnt/src/home/ada"), ("/src/home/ada", "/copy"), ("/src", "/copy")] {
        plan(&world, &job(&world, path, target)).await.unwrap();
    }
}

/// The paths that a restore of `path` in place would delete, or `None` if the snapshot lacks it.
async fn doomed(world: &World, path: &str) -> Option<BTreeSet<String>> {
    let mut listed = BTreeSet::new();
    match plan(world, &job(world, path, path)).await {
        Err(error) if error.kind == repo::RepoErrorKind::NotFound => return None,
        planned => planned.unwrap().preview(|path, _| _ = listed.insert(relative(path))),
    };
    Some(listed)
}

/// The paths below `/src` that a dry run would store.
async fn dry_run(world: &World, rules: &BackupRules) -> BTreeSet<String> {
    let found = Arc::new(Mutex::new(BTreeSet::new()));
    let seen = found.clone();
    let listener = Arc::new(move |entry: &DryRunEntry| {
        if entry.exclusion_reason.is_none() && entry.path != Path::new("/src") {
            seen.lock().unwrap().insert(relative(&entry.path));
        }
    });
    let context = world.context.clone();
    let cancel = CancellationToken::new();
    repo::dry_run(context, vec!["/src".into()], rules.clone(), None, listener, Arc::default(), cancel).await.unwrap();
    found.lock().unwrap().clone()
}

fn pattern() -> impl Strategy<Value = &'static str> {
    select(&["*", "*.o", "!*.o", "a/", "!a/", "/b", "!f", "a/*", ".*"][..])
}

/// Files with their content, which is also a pattern.
fn files() -> impl Strategy<Value = Vec<(String, String)>> {
    let directory = select(&["", "a/", "b/", "a/a/", "a/b/", "b/a/"][..]);
    let name = select(&["f", "g", "x.o", "y.o", ".nuthatchignore", ".nobackup"][..]);
    let file = (directory, name, vec(pattern(), 0..4));
    vec(file.prop_map(|(directory, name, lines)| (format!("/src/{directory}{name}"), lines.join("\n"))), 0..12)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_subdirectory_loses_the_same_paths_as_in_a_restore_of_the_source(
        first in files(), later in files(), texts in vec(pattern(), 0..3), inner in select(&["/src", "/src/a", "/src/a/b"][..])
    ) {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let mut world = World::new();
            write(&world, &["a/a/old", "a/b/old", "b/a/old"]);
            for (path, text) in first.iter() {
                world.files.write(path, text.as_str());
            }
            backup(&mut world, &["/src", inner], BackupRules { marker_files: vec![".nobackup".into()], ..patterns(&texts) }).await;
            write(&world, &["a/a/new", "a/b/new", "b/a/new"]);
            for (path, text) in later.iter() {
                world.files.write(path, text.as_str());
            }
            let from_source = doomed(&world, "/src").await.unwrap();
            for start in ["a/", "b/", "a/a/", "a/b/", "b/a/"] {
                let Some(deleted) = doomed(&world, &format!("/src/{start}")).await else { continue };
                let expected = from_source.iter().filter(|path| path.starts_with(start)).cloned().collect();
                assert_eq!(deleted, expected, "{start}");
            }
        });
    }

    #[test]
    fn only_new_paths_that_a_backup_would_store_are_deleted(
        first in files(), later in files(), removed in files(), texts in vec(pattern(), 0..3)
    ) {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let mut world = World::new();
            let rules = BackupRules { marker_files: vec![".nobackup".into()], largest_file: Some(8), ..patterns(&texts) };
            world.files.dir("/src");
            for (path, text) in first.iter() {
                world.files.write(path, text.as_str());
            }
            let old: BTreeSet<String> = world.files.seen("/src").keys().map(|path| relative(path)).collect();
            let predicted = dry_run(&world, &rules).await;
            assert!(world.objects.paths("/").is_empty());
            backup(&mut world, &["/src"], rules.clone()).await;
            assert_eq!(stored(&world).await, predicted);

            for (path, _) in removed.iter() {
                let _ = world.files.remove(path.as_ref());
            }
            for (path, text) in later.iter() {
                world.files.write(path, text.as_str());
            }
            let storable = dry_run(&world, &rules).await;
            let deleted = in_place(&world).await;
            assert!(deleted.is_disjoint(&old) && deleted.is_subset(&storable), "{deleted:?}");
        });
    }
}
