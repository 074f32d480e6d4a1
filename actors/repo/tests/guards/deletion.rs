//! The guards of `restore --delete`. `rules::delete` tests how it applies the rules of a backup.

use std::collections::BTreeSet;

use env::files::{Kind, Metadata};
use protocol::{format::marker, ids::RepositoryId, names::MARKER, system::System, time::UnixMillis};
use repo::{
    BackupRules, BackupRun, CancellationToken, DeletionOutcome, DeletionPlan, OverwritePolicy, RepoError,
    RestoreOutcome, RestoreRun, Snapshot,
};

use super::{exists, replace, world_with, write};
use crate::{
    own_files,
    rewrite::{rewrite, show},
    support::World,
};

const DATABASE: &str = "SQLite format 3\0";
const WAL: &[u8] = b"\x37\x7f\x06\x82 and more than the 32 bytes of a header";

/// A world whose snapshot has these files below `/src`.
async fn backed_up(names: &[&str]) -> World {
    let mut world = world_with(names);
    world.backup(&["/src"]).await;
    world
}

fn job(world: &World, target: &str) -> RestoreRun {
    let mut job = world.restore_job(Some("/src"), target);
    job.options.overwrite = OverwritePolicy::Always;
    job
}

async fn try_plan(world: &World, job: RestoreRun) -> Result<DeletionPlan, RepoError> {
    repo::plan_deletion(world.context.clone(), job, BTreeSet::new()).await
}

async fn plan(world: &World) -> DeletionPlan {
    try_plan(world, job(world, "/src")).await.unwrap()
}

fn doomed(plan: &DeletionPlan) -> Vec<String> {
    let mut paths = Vec::new();
    plan.preview(|path, _| paths.push(path.display().to_string()));
    paths
}

/// Carries out a plan as after a restore without problems.
async fn execute(world: &World, plan: DeletionPlan) -> DeletionOutcome {
    plan.execute(&world.context, &RestoreOutcome::default(), CancellationToken::new()).await.unwrap().unwrap()
}

#[tokio::test]
async fn file_that_differs_from_the_plan_in_any_respect_is_kept() {
    let changes: [fn(&mut Metadata); 5] = [
        |metadata| metadata.len += 1,
        |metadata| metadata.mtime.nanos += 1,
        |metadata| metadata.inode += 1000,
        |metadata| metadata.device += 1,
        |metadata| metadata.kind = Kind::Symlink,
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let world = backed_up(&["kept"]).await;
        write(&world, &["changed", "gone", "unchanged"]);
        let plan = plan(&world).await;
        world.files.change("/src/changed", change);
        world.files.unlink("/src/gone");

        let outcome = execute(&world, plan).await;
        assert_eq!((outcome.deleted, outcome.problems.count), (1, 1), "change {number}");
        assert!(exists(&world, "/src/changed") && !exists(&world, "/src/unchanged"), "change {number}");
    }
}

#[tokio::test]
async fn nothing_is_deleted_in_a_directory_that_was_replaced_after_the_plan() {
    let replacements: [fn(&World, &str); 2] = [
        |world, path| world.files.special(path, Kind::Directory),
        |world, path| world.files.change(path, |metadata| metadata.device += 1),
    ];
    for put_other in replacements {
        for (replaced, deleted) in [("/src", 0), ("/src/a", 1)] {
            let world = backed_up(&["kept"]).await;
            write(&world, &["a/below/new", "a/new", "z"]);
            let plan = plan(&world).await;
            put_other(&world, replaced);

            let outcome = execute(&world, plan).await;
            assert_eq!((outcome.deleted, outcome.problems.count), (deleted, 1), "{replaced}");
            assert!(exists(&world, "/src/a/new") && exists(&world, "/src/a/below/new"));
        }
    }

    let world = backed_up(&["kept"]).await;
    world.files.dir("/src/empty");
    let plan = plan(&world).await;
    world.files.special("/src/empty", Kind::Directory);
    assert_eq!(execute(&world, plan).await.deleted, 0);
}

#[tokio::test]
async fn cancelled_deletion_fails_and_deletes_nothing_more() {
    let world = backed_up(&["kept"]).await;
    write(&world, &["a", "b"]);
    let plan = plan(&world).await;
    let cancel = CancellationToken::new();
    let trigger = cancel.clone();
    world.files.on_access("/src/a", move || trigger.cancel());
    assert!(plan.execute(&world.context, &RestoreOutcome::default(), cancel).await.is_err());
    assert!(exists(&world, "/src/b"));
}

#[tokio::test]
async fn directory_that_cannot_be_listed_stays_with_its_parents_and_is_reported() {
    let world = backed_up(&["kept"]).await;
    write(&world, &["new/closed/file"]);
    world.files.deny("/src/new/closed");
    let plan = plan(&world).await;
    assert!(doomed(&plan).is_empty());
    assert_eq!(execute(&world, plan).await.problems.listed[0].path, "/src/new/closed");
}

#[tokio::test]
async fn unreadable_ignore_file_spares_everything_below_it_even_another_source() {
    for name in [".nuthatchignore", ".kopiaignore"] {
        let mut world = world_with(&["dir/inner/kept"]);
        let rules = BackupRules { ignore_file_names: vec![".kopiaignore".into()], ..BackupRules::default() };
        let outcome = world.try_backup(BackupRun { rules, ..world.job(&["/src", "/src/dir/inner"]) }).await.unwrap();
        world.history.push(outcome);
        write(&world, &["dir/.kopiaignore", "dir/.nuthatchignore", "dir/inner/new", "dir/new", "new"]);
        world.files.deny(format!("/src/dir/{name}"));
        assert_eq!(doomed(&plan(&world).await), ["/src/new"], "{name}");
    }
}

#[tokio::test]
async fn directory_that_the_backup_could_not_list_spares_every_name() {
    let mut world = backed_up(&["closed/below/old"]).await;
    world.files.deny("/src/closed");
    world.backup(&["/src"]).await;
    for name in ["closed/below/new", "closed/new", "new"] {
        world.files.write(format!("/copy/{name}"), "x");
    }
    assert_eq!(doomed(&try_plan(&world, job(&world, "/copy")).await.unwrap()), ["/copy/new"]);

    // A rewrite must not turn "any name" into a list of the names that it removes.
    rewrite(&mut world, &[1], &["/src/closed/below/old"], |_| {}).await;
    assert_eq!(doomed(&try_plan(&world, job(&world, "/copy")).await.unwrap()), ["/copy/new"]);
}

#[tokio::test]
async fn files_that_rewrites_have_removed_from_the_snapshot_are_spared() {
    let mut world = backed_up(&["a", "b", "dir/c", "dir/kept", "kept", "later"]).await;
    rewrite(&mut world, &[0], &["/src/a", "/src/b", "/src/dir/c"], |_| {}).await;
    rewrite(&mut world, &[1], &["/src/later"], |_| {}).await;
    write(&world, &["dir/new", "new"]);
    assert_eq!(doomed(&plan(&world).await), ["/src/dir/new", "/src/new"]);
}

#[tokio::test]
async fn each_sign_of_unrecorded_omissions_refuses_the_snapshot() {
    type Case = (fn(&mut Snapshot), Option<&'static str>);
    let cases: [Case; 5] = [
        (|_| {}, None),
        (|snapshot| snapshot.manifest.excludes.push("*.tmp".into()), Some("does not record")),
        (|snapshot| snapshot.manifest.stats.excluded = 1, Some("does not record")),
        (|snapshot| snapshot.manifest.stats.problems = 1, Some("does not record")),
        (|snapshot| snapshot.commit.original_time = Some(UnixMillis(1)), Some("imported")),
    ];
    for (number, (edit, words)) in cases.into_iter().enumerate() {
        let mut world = backed_up(&["kept", "removed"]).await;
        let mut snapshot = show(&world, 0).await;
        snapshot.manifest.more = Default::default();
        snapshot.manifest.excludes.clear();
        edit(&mut snapshot);
        replace(&mut world, snapshot, &["/src/removed"]).await;

        let refusal = try_plan(&world, job(&world, "/src")).await.err().map(|error| error.message);
        assert_eq!(refusal.is_some(), words.is_some(), "case {number}: {refusal:?}");
        assert!(refusal.unwrap_or_default().contains(words.unwrap_or_default()), "case {number}");
    }
}

#[tokio::test]
async fn excerpt_is_refused_because_it_lacks_the_files_of_others() {
    let world = backed_up(&["kept"]).await;
    let agent = own_files::agent(&world, "user-1000", "/src").await.unwrap();
    let job = RestoreRun { segments: Default::default(), ..job(&world, "/src") };
    let refusal = repo::plan_deletion(own_files::context(&world, &agent), job, BTreeSet::new()).await.unwrap_err();
    assert!(refusal.message.contains("a share does not show"), "{refusal:?}");
}

#[tokio::test]
async fn each_layout_of_keys_or_backups_is_spared_and_a_part_of_one_is_not() {
    let stored_marker = format!("{MARKER}=");
    for (names, is_spared) in [
        (&["buckets/x", "drafts/x"][..], true),
        (&["storage-id"][..], true),
        (&[MARKER][..], true),
        (&[&*stored_marker][..], true),
        (&["identity", "adoption-code"][..], true),
        (&["identity", "cluster"][..], true),
        (&["identity", "records"][..], true),
        (&["cluster.json", "admin.json"][..], true),
        (&["cluster.json", "root.json"][..], true),
        (&["buckets/x"][..], false),
        (&["drafts/x"][..], false),
        (&["identity", "records/x"][..], false),
        (&["admin.json", "root.json"][..], false),
    ] {
        let world = backed_up(&["kept"]).await;
        for name in names {
            world.files.write(format!("/src/own/{name}"), marker::encode(&RepositoryId([1; 16])));
        }
        write(&world, &["own/below/file"]);
        assert_eq!(doomed(&plan(&world).await).is_empty(), is_spared, "{names:?}");
        assert_eq!(try_plan(&world, job(&world, "/src/own/below")).await.is_err(), is_spared, "{names:?}");
    }
}

#[tokio::test]
async fn every_data_directory_and_every_kind_of_mount_is_spared() {
    let world = backed_up(&["kept", "was-directory/kept"]).await;
    write(&world, &["automount/file", "bound-file", "first/key", "new", "second/key"]);
    world.files.unlink("/src/was-directory/kept");
    world.files.special("/src/was-directory", Kind::File);
    world.files.mount_on_demand("/src/automount");
    let mut job = job(&world, "/src");
    job.options.data_dirs = vec!["/src/first".into(), "/src/second".into()];
    let plan = repo::plan_deletion(world.context.clone(), job, ["bound-file".into()].into()).await.unwrap();
    assert_eq!(doomed(&plan), ["/src/new"]);
}

#[tokio::test]
async fn mount_directly_below_the_root_is_recognized_only_by_its_inode() {
    let world = backed_up(&["stray"]).await;
    world.files.change("/src", |metadata| metadata.device = 9);
    assert!(try_plan(&world, job(&world, "/src")).await.is_ok());

    world.files.special("/src", Kind::Directory);
    world.files.change("/src", |metadata| metadata.device = 9);
    let refusal = try_plan(&world, job(&world, "/src")).await.unwrap_err();
    assert!(refusal.message.contains("may not have been mounted"), "{refusal:?}");
}

#[tokio::test]
async fn directory_that_lists_a_stored_name_in_another_spelling_is_spared() {
    for (listed, deleted) in [("second", 1), ("SECOND", 0)] {
        let world = backed_up(&["first", "second"]).await;
        for name in ["first", listed, "new"] {
            world.files.write(format!("/C:/Out/{name}"), "x");
        }
        world.files.set_system(System::Windows);
        assert_eq!(doomed(&try_plan(&world, job(&world, "/C:/Out")).await.unwrap()).len(), deleted, "{listed}");
    }
}

/// A world with two databases, beside which a program has written a WAL since the backup.
async fn with_new_journals() -> World {
    let mut world = World::new();
    for name in ["a.db", "b.db"] {
        world.files.write(format!("/src/{name}"), DATABASE);
    }
    world.backup(&["/src"]).await;
    for name in ["a.db-wal", "b.db-wal"] {
        world.files.write(format!("/src/{name}"), WAL);
    }
    world
}

#[tokio::test]
async fn journals_are_spared_under_every_policy_that_may_keep_their_databases() {
    let world = with_new_journals().await;
    for (overwrite, deleted) in [
        (OverwritePolicy::Never, 0),
        (OverwritePolicy::IfNewer, 0),
        (OverwritePolicy::IfChanged.continued(UnixMillis(1)), 0),
        (OverwritePolicy::IfChanged, 2),
    ] {
        let mut job = job(&world, "/src");
        job.options.overwrite = overwrite;
        assert_eq!(doomed(&try_plan(&world, job).await.unwrap()).len(), deleted, "{overwrite:?}");
    }
}

#[tokio::test]
async fn deletion_needs_every_problem_to_be_a_journal_that_it_removes() {
    let world = with_new_journals().await;
    let mut restored = world.restore_over(Some("/src"), "/src", OverwritePolicy::Always).await;
    assert_eq!(restored.stale_journals.len(), 2);
    for spared in ["a.db-wal", "b.db-wal"] {
        let mut job = job(&world, "/src");
        job.options.selection.exclude = vec![spared.into()];
        assert!(!try_plan(&world, job).await.unwrap().resolves_all_problems(&restored), "{spared}");
    }

    let plan = plan(&world).await;
    assert!(plan.resolves_all_problems(&restored));
    restored.problems.add("/src/other".as_ref(), "it could not be restored");
    assert!(!plan.resolves_all_problems(&restored));
}
