//! Tests of other tools' snapshots, and of the first backup of a series under corrected default exclusions.

use protocol::{
    format::commit::CommitObject,
    ids::Sha256,
    names::{ObjectName, ObjectPrefix},
    replicated::Coverage,
};
use repo::{BackupRules, BackupRun, DefaultExclusions};

use super::{backup, set, stored};
use crate::support::{World, author, noise};

#[tokio::test]
async fn snapshots_of_other_tools_are_excluded_unless_they_are_named() {
    // Each case has the tool's directory, a snapshot in it, its files, and a subvolume.
    let cases: [(&str, &str, &[&str], Option<&str>); 6] = [
        (".snapshots", ".snapshots/12", &["info.xml", "snapshot/file"], None),
        (".snapshots", ".snapshots/12", &["snapshot/file"], Some(".snapshots/12/snapshot")),
        ("_btrbk_snap", "_btrbk_snap/home.20260101T0000", &["file"], Some("_btrbk_snap/home.20260101T0000")),
        ("timeshift", "timeshift/snapshots/2026-01-01_00-00-00", &["info.json", "localhost/file"], None),
        ("timeshift-btrfs", "timeshift-btrfs/snapshots/2026-01-01_00-00-00", &["info.json", "@/file"], None),
        (".zfs", ".zfs", &["snapshot/daily/file"], None),
    ];
    for (home, snapshot, files, subvolume) in cases {
        let mut world = World::new();
        for file in files.iter() {
            world.files.write(format!("/src/{snapshot}/{file}"), noise(1, 1000));
        }
        if let Some(path) = &subvolume {
            world.files.change(format!("/src/{path}"), |found| found.device = 8);
        }
        backup(&mut world, &["/src"], BackupRules::default()).await;
        assert!(!stored(&world).await.contains(snapshot), "{snapshot}");

        let home = format!("/src/{home}");
        for sources in [&[&*home][..], &["/src", &home]] {
            let outcome = backup(&mut world, sources, BackupRules::default()).await;
            assert_eq!(outcome.stats.files, files.len() as u64, "{sources:?}");
        }
    }
}

#[tokio::test]
async fn folders_that_are_only_named_like_snapshots_are_backed_up() {
    let files = set(&[
        ".snapshots/2024/snapshot/photo",
        ".snapshots/TestRender",
        ".snapshots/holiday/info.xml",
        ".snapshots/holiday/snapshot/photo",
        ".zfs/notes",
        "snapshots/1/info.json",
        "timeshift/snapshots/monday/recording",
    ]);
    let mut world = World::new();
    for file in files.iter() {
        world.files.write(format!("/src/{file}"), "x");
    }
    backup(&mut world, &["/src"], BackupRules::default()).await;
    assert!(stored(&world).await.is_superset(&files));
}

async fn is_marked(world: &World) -> bool {
    let snapshot =
        repo::load_snapshot(&world.context, world.history.last().unwrap().commit_facts.object).await.unwrap();
    snapshot.commit.coverage.mounted.contains(&Coverage::CORRECTED_DEFAULTS)
}

/// Replaces the newest commit by one without the mark, as release 0.3.0 wrote it.
async fn remove_mark(world: &mut World) {
    let facts = world.history.last().unwrap().commit_facts.clone();
    let mut body = repo::load_snapshot(&world.context, facts.object).await.unwrap().commit;
    body.coverage.mounted.retain(|digest| *digest != Coverage::CORRECTED_DEFAULTS);
    let bytes = CommitObject::sign(&body, &author(body.client, 4, 7).signer);
    let object = ObjectName { lease: facts.lease, hash: Sha256::of(&bytes) };
    world.context.objects.put(ObjectPrefix::Snapshot(body.client).object(object), bytes.into()).await.unwrap();
    world.history.last_mut().unwrap().commit_facts = body.facts(object);
    assert!(!is_marked(world).await);
}

#[tokio::test]
async fn a_backup_is_marked_only_if_built_in_exclusions_explain_what_it_lacks() {
    // Each case says whether the pattern is a default, which file is deleted, and whether the backup is marked.
    let cases = [(true, None, true), (false, None, false), (true, Some("video"), false), (true, Some("disk/a"), false)];
    for (is_default, deleted, expected) in cases {
        let mut world = World::new();
        for name in ["video", "cache/file", ".snapshots/1/snapshot/file"] {
            world.files.write(format!("/src/{name}"), noise(1, 50_000));
        }
        for (name, device) in [("disk", 8), ("cache/layer", 9)] {
            world.files.write(format!("/src/{name}/a"), "x");
            world.files.change(format!("/src/{name}"), |found| found.device = device);
        }
        backup(&mut world, &["/src"], BackupRules::default()).await;
        assert!(is_marked(&world).await);
        remove_mark(&mut world).await;

        world.files.write("/src/.snapshots/1/info.xml", "x");
        if let Some(name) = deleted {
            world.files.unlink(format!("/src/{name}"));
            world.files.change("/src/disk", |found| found.device = if name == "disk/a" { 7 } else { 8 });
        }
        let patterns = vec!["/src/cache".to_owned()];
        let built_in = DefaultExclusions {
            patterns: if is_default { patterns.clone() } else { Vec::new() },
            ..DefaultExclusions::default()
        };
        let scoped = BackupRules { patterns, defaults: built_in, ..BackupRules::default() };
        let rules = BackupRules { path_rules: vec![("/".into(), scoped)], ..BackupRules::default() };
        backup(&mut world, &["/src"], rules.clone()).await;
        assert_eq!(is_marked(&world).await, expected, "{is_default} {deleted:?}");
        backup(&mut world, &["/src"], rules).await;
        assert!(is_marked(&world).await, "{is_default} {deleted:?}");
    }
}

#[tokio::test]
async fn online_copies_explain_a_loss_only_right_after_the_upgrade() {
    for (program, has_online_copies, expected) in
        [("nuthatch/0.8.0", true, true), ("nuthatch/0.8.0", false, false), ("nuthatch/0.10.0", true, false)]
    {
        let mut world = World::new();
        world.files.write("/src/file", "x");
        let first = world.try_backup(BackupRun { program: program.into(), ..world.job(&["/src"]) }).await.unwrap();
        world.history.push(first);
        world.files.write("/src/file", "a dump");
        // A later backup carries the total on.
        for rules in [BackupRules { has_online_copies, ..BackupRules::default() }, BackupRules::default()] {
            let commit = backup(&mut world, &["/src"], rules).await.commit_facts.object;
            let snapshot = repo::load_snapshot(&world.context, commit).await.unwrap();
            assert_eq!(snapshot.manifest.excluded_files.files, u64::from(expected), "{program}");
        }
    }
}

#[tokio::test]
async fn a_backup_whose_parent_cannot_be_read_is_not_marked() {
    let mut world = World::new();
    world.files.write("/src/file", "x");
    let parent = backup(&mut world, &["/src"], BackupRules::default()).await.commit_facts.object;
    let client = repo::load_snapshot(&world.context, parent).await.unwrap().commit.client;
    world.objects.remove(&ObjectPrefix::Snapshot(client).object(parent).to_string());
    backup(&mut world, &["/src"], BackupRules::default()).await;
    assert!(!is_marked(&world).await);
}
