//! Files and directories that become cloud-only after they were backed up.

use std::{path::PathBuf, sync::Arc};

use protocol::{names::ObjectKey, replicated::SuspectObject, system::System};
use repo::{BackupOutcome, BackupRules, BackupRun, RunProgress};

use super::{HOME, at, listed, windows_with};
use crate::support::{World, noise};

/// Frees or downloads an entry, which changes everything but its length and modification time.
fn set_cloud_only(world: &World, name: &str, is_cloud_only: bool) {
    world.files.native(at(name), |native| native.is_cloud_only = is_cloud_only);
    world.files.change(at(name), |metadata| {
        metadata.ctime.secs += 1;
        metadata.usn += 100;
    });
}

/// The numbers of kept and of reported items.
fn counts(outcome: &BackupOutcome) -> (u64, u64) {
    assert_eq!(outcome.problems.listed, []);
    (outcome.not_stored.cloud_kept, outcome.not_stored.cloud_only)
}

#[tokio::test]
async fn freed_file_keeps_its_previous_version_until_it_changes() {
    for system in [System::Windows, System::MacOs] {
        let mut world = windows_with(&["longer", "newer"]);
        world.files.set_system(system);
        world.files.write(at("same"), noise(1, 3 << 20));
        world.backup(&[HOME]).await;
        for name in ["longer", "newer", "same"] {
            set_cloud_only(&world, name, true);
        }
        let opens = world.files.opens();
        assert_eq!(counts(&world.backup(&[HOME]).await), (3, 0));

        world.files.change(at("longer"), |metadata| metadata.len += 1);
        world.files.change(at("newer"), |metadata| metadata.mtime.secs += 1);
        assert_eq!(counts(&world.backup(&[HOME]).await), (1, 2));
        assert_eq!(world.files.opens(), opens);
        let restored = world.restore(Some(HOME), "/C:/out").await.unwrap();
        assert_eq!(listed(&world, "/C:/out"), ["same"]);
        assert_eq!(world.files.read("/C:/out/same"), noise(1, 3 << 20));
        assert_eq!(restored.cloud_only.count, 2);

        set_cloud_only(&world, "same", false);
        let downloaded = world.backup(&[HOME]).await;
        assert_eq!((counts(&downloaded), downloaded.stats.bytes_read), ((0, 2), 3 << 20));
    }
}

#[tokio::test]
async fn freed_directory_keeps_its_previous_contents_and_is_reported() {
    let mut world = windows_with(&["docs/a.tmp", "docs/deep/er/file", "z"]);
    // These take several nodes.
    for number in 0..600 {
        world.files.write(at(&format!("docs/n{number}")), noise(number, 1000));
    }
    world.files.link("z", at("docs/link"));
    let first = world.backup(&[HOME]).await;
    set_cloud_only(&world, "docs", true);
    for _ in 0..2 {
        let outcome = world.backup(&[HOME]).await;
        assert_eq!((counts(&outcome), outcome.stats.bytes_source), ((602, 3), first.stats.bytes_source));
    }
    let restored = world.restore(Some(HOME), "/C:/out").await.unwrap();
    assert_eq!(listed(&world, "/C:/out"), listed(&world, HOME));
    assert_eq!(world.files.read("/C:/out/docs/n599"), noise(599, 1000));
    assert_eq!((restored.cloud_only.count, restored.cloud_only.example), (3, Some("/C:/out/docs".into())));
    let subfolder = world.restore(Some(&at("docs/deep/er")), "/C:/subfolder").await.unwrap();
    assert_eq!(subfolder.cloud_only.count, 1);

    let rules = BackupRules { patterns: vec!["*.tmp".into(), "deep/".into()], ..BackupRules::default() };
    let excluding = world.try_backup(BackupRun { rules, ..world.job(&[HOME]) }).await.unwrap();
    assert_eq!(counts(&excluding), (600, 1));
    world.history.push(excluding);

    world.files.change(at("docs"), |metadata| metadata.mtime.secs += 1);
    let changed = world.backup(&[HOME]).await;
    assert_eq!((counts(&changed), changed.stats.files), ((0, 1), 1));
}

#[tokio::test]
async fn freed_directory_still_counts_the_files_that_it_lacked() {
    let mut world = windows_with(&["docs/a", "docs/b", "docs/sub/c", "docs/sub/local"]);
    for name in ["docs/a", "docs/b", "docs/sub/c"] {
        set_cloud_only(&world, name, true);
    }
    assert_eq!(counts(&world.backup(&[HOME]).await), (0, 3));
    set_cloud_only(&world, "docs", true);
    for _ in 0..2 {
        assert_eq!(counts(&world.backup(&[HOME]).await), (1, 3 + 2));
    }
}

#[tokio::test]
async fn unsettled_version_is_kept_and_reported() {
    let mut world = windows_with(&["mail"]);
    let writer = world.files.hold_open(at("mail"));
    world.backup(&[HOME]).await;
    drop(writer);
    set_cloud_only(&world, "mail", true);
    for _ in 0..2 {
        assert_eq!(counts(&world.backup(&[HOME]).await), (1, 1));
    }
}

#[tokio::test]
async fn backup_that_drops_a_kept_file_names_the_parent() {
    let mut world = windows_with(&["file"]);
    world.backup(&[HOME]).await;
    set_cloud_only(&world, "file", true);
    let parent = world.backup(&[HOME]).await.snapshot_id.short();
    for is_dropped in [false, true] {
        world.files.change(at("file"), |metadata| metadata.len += u64::from(is_dropped));
        let progress = Arc::new(RunProgress::default());
        repo::backup(world.context.clone(), world.job(&[HOME]), &mut None, progress.clone()).await.unwrap();
        assert_eq!(progress.warnings().iter().any(|warning| warning.contains(&parent)), is_dropped);
    }
}

#[tokio::test]
async fn previous_version_whose_chunks_are_lost_is_reported() {
    let mut world = windows_with(&[]);
    world.files.write(at("file"), noise(1, 200_000));
    world.files.write(at("folder/file"), noise(2, 200_000));
    world.backup(&[HOME]).await;
    for name in ["file", "folder"] {
        set_cloud_only(&world, name, true);
    }
    let packs = world.objects.paths("/pack/");
    let data = packs.iter().max_by_key(|path| world.objects.whole(path).len()).unwrap();
    let mut job = world.job(&[HOME]);
    let name = data.parse::<ObjectKey>().unwrap().name;
    job.lease.view.epoch = 1;
    job.lease.view.suspects = vec![SuspectObject { name, epoch: 1, is_segment: false }];
    let outcome = world.try_backup(job).await.unwrap();
    assert_eq!((counts(&outcome), outcome.stats.files), ((0, 3), 0));
}

#[tokio::test]
async fn restore_counts_only_the_cloud_only_items_of_its_directories() {
    let mut world = windows_with(&["top", "local/file", "drive/a", "drive/sub/b", "drive/sub/c"]);
    for name in ["top", "drive/a", "drive/sub/b"] {
        set_cloud_only(&world, name, true);
    }
    world.backup(&[HOME]).await;
    let cases = [("", None, 3), ("local", None, 0), ("drive", None, 2), ("", Some("drive/sub"), 1)];
    for (number, (start, selected, expected)) in cases.into_iter().enumerate() {
        let mut job = world.restore_job(Some(&at(start)), &format!("/C:/out{number}"));
        job.options.selection.paths.extend(selected.map(PathBuf::from));
        let outcome = repo::restore(world.context.clone(), job, Arc::default()).await.unwrap();
        assert_eq!(outcome.cloud_only.count, expected, "{start:?} with {selected:?}");
    }
}
