//! The coverage of a backup's sources, on the real file system and up to the verdict.

use std::{
    fs::{self, File},
    os::unix::fs::symlink,
    process::Command,
};

use rustix::fs::{FlockOperation, fcntl_lock};

use crate::support::fleet::{Fleet, put, run};

fn enrolled() -> Fleet {
    let fleet = Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet
}

#[test]
fn backup_reports_the_data_that_it_does_not_cover() {
    let fleet = enrolled();
    keys_of_the_real_roles_are_not_backed_up(&fleet);
    folder_behind_a_new_link_reaches_the_verdict_from_a_backup_of_named_paths(&fleet);
    database_that_is_locked_for_writing_is_reported_unless_it_has_a_journal(&fleet);
}

fn keys_of_the_real_roles_are_not_backed_up(fleet: &Fleet) {
    fleet.enroll("b", &fleet.token(&[])).well();
    let listed = fleet.client("a", &["backup", "--dry-run", &fleet.file("")]);
    let paths = |action: &str| -> Vec<String> {
        let lines = listed.stdout.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
        lines.filter(|line| line["action"] == action).map(|line| line["path"].as_str().unwrap().to_owned()).collect()
    };
    for key in ["/b/client", "/vault", "/admin.json"] {
        let has_key = |action| paths(action).iter().any(|path| path.ends_with(key));
        assert!(has_key("exclude") && !has_key("include"), "{key}: {listed:?}");
    }
}

fn folder_behind_a_new_link_reaches_the_verdict_from_a_backup_of_named_paths(fleet: &Fleet) {
    put(&fleet.path("source/photos/one"), "photo");
    put(&fleet.path("source/note"), "note");
    let source = fleet.file("source");
    fleet.client("a", &["backup", &source]).well();
    fs::rename(fleet.path("source/photos"), fleet.path("photos")).unwrap();
    symlink("../photos", fleet.path("source/photos")).unwrap();
    let has_issue = || fleet.operator(&["client", "show", "a"]).well().to_string().contains("no longer reads");

    let moved = fleet.client("a", &["backup", &source]);
    assert!(moved.code == 3 && moved.stdout.contains("is now a link to") && has_issue(), "{moved:?}");
    fleet.client("a", &["backup", &source, "--exclude", "/photos"]).well();
    assert!(!has_issue());
}

fn database_that_is_locked_for_writing_is_reported_unless_it_has_a_journal(fleet: &Fleet) {
    let path = fleet.path("databases/app.db");
    fs::create_dir_all(fleet.path("databases")).unwrap();
    fs::write(&path, [&b"SQLite format 3\0"[..], &[0; 1008]].concat()).unwrap();
    let writer = File::options().write(true).open(&path).unwrap();
    fcntl_lock(&writer, FlockOperation::LockExclusive).unwrap();

    let source = fleet.file("databases");
    let torn = fleet.client("a", &["backup", &source]);
    assert!(torn.code == 3 && torn.stdout.contains("writes no journal file"), "{torn:?}");
    put(&fleet.path("databases/app.db-journal"), "");
    fleet.client("a", &["backup", &source]).well();
}

/// Runs a shell command when it is dropped.
struct Undo(String);

impl Drop for Undo {
    fn drop(&mut self) {
        run(Command::new("sh").args(["-c", &self.0]));
    }
}

fn shell(line: &str) -> String {
    let done = run(Command::new("sh").args(["-c", line]));
    assert_eq!(done.code, 0, "{done:?}");
    done.stdout.trim().into()
}

#[test]
#[ignore = "needs root"]
fn block_device_that_is_named_as_a_source_is_read() {
    let fleet = enrolled();
    fs::write(fleet.path("volume"), vec![7; 1 << 20]).unwrap();
    let device = shell(&format!("losetup --find --show {}", fleet.file("volume")));
    let _detach = Undo(format!("losetup --detach {device}"));
    symlink(&device, fleet.path("link")).unwrap();
    for args in [&["backup", "--set", &format!("sources={}", fleet.file("link"))][..], &["backup", &device]] {
        assert_eq!(fleet.client("a", args).well()["bytes_source"], 1 << 20, "{args:?}");
    }
    put(&fleet.path("list"), &device);
    fleet.client("a", &["backup", "--files-from", &fleet.file("list")]).fails(1, "invalid", &["--read-special"]);

    // While the device is open, Linux keeps its cached pages. They do not follow a write from below.
    let _open = fs::File::open(&device).unwrap();
    assert!(fs::read(&device).unwrap() == vec![7; 1 << 20]);
    shell(&format!("printf new | dd of={} bs=1 seek=70001 conv=notrunc", fleet.file("volume")));
    fleet.client("a", &["backup", &device]).well();
    run(&mut fleet.client_command("a", &["restore", &format!("latest:{device}"), &fleet.file("image")]));
    let image = fleet.path("image").join(device.rsplit('/').next().unwrap());
    assert!(fs::read(image).unwrap() == fs::read(fleet.path("volume")).unwrap(), "the image has stale blocks");
}

#[test]
#[ignore = "needs root and FUSE"]
fn private_mount_of_another_user_can_be_excluded() {
    let fleet = enrolled();
    put(&fleet.path("source/note"), "note");
    let cloud = fleet.file("source/Cloud");
    let options = "fd=3,rootmode=40000,user_id=65534,group_id=65534";
    shell(&format!("mkdir {cloud} && mount -i -t fuse -o {options} cloud {cloud} 3<>/dev/fuse"));
    let _unmount = Undo(format!("umount --lazy {cloud}"));

    let sources = format!("sources={}", fleet.file("source"));
    let refused = fleet.client("a", &["backup", "--set", &sources]);
    assert!(refused.code == 3 && refused.stdout.contains("admits only its owner"), "{refused:?}");
    for setting in ["one_file_system=true", "exclude+=Cloud/"] {
        fleet.client("a", &["backup", "--set", &sources, "--set", setting]).well();
    }
}
