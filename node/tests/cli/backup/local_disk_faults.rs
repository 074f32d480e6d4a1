//! Tests of local file damage, and of full and read-only disks. Each gives a clear error that names the file, and no
//! data is lost.

use std::{
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use crate::support::{
    fleet::{Fleet, put},
    trees::files_below,
};

/// A small file system of its own, mounted on a directory until it is dropped.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a tmpfs of this size, which needs root.
    pub fn mount(path: PathBuf, size: &str) -> Self {
        fs::create_dir_all(&path).unwrap();
        let mut mount = std::process::Command::new("mount");
        let mounted = mount.args(["-t", "tmpfs", "-o", &format!("size={size}"), "none"]).arg(&path).output().unwrap();
        assert!(mounted.status.success(), "{mounted:?}");
        Self(path)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = std::process::Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// A fleet with one client `c` that has one snapshot, and what was backed up.
fn backed_up() -> (Fleet, PathBuf) {
    let fleet = Fleet::ready();
    fleet.enroll("c", &fleet.token(&[])).well();
    let source = fleet.path("source");
    put(&source.join("large"), &"a line that is stored once\n".repeat(400_000));
    put(&source.join("small"), "small\n");
    fleet.client("c", &["snapshot", "create", source.to_str().unwrap()]).well();
    (fleet, source)
}

/// Changes a file's bytes in place and hands back what they were.
fn damage(path: &Path, change: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let before = fs::read(path).unwrap();
    let mut bytes = before.clone();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
    before
}

#[test]
fn damage_in_the_data_directory_loses_no_data() {
    let (fleet, source) = backed_up();
    a_damaged_cache_costs_time_only(&fleet, &source);
    damaged_keys_are_named_and_not_replaced(&fleet, &source);
}

fn a_damaged_cache_costs_time_only(fleet: &Fleet, source: &Path) {
    let mut files = files_below(&fleet.path("c/cache"));
    files.retain(|file| fs::metadata(file).unwrap().len() > 0);
    assert!(!files.is_empty(), "the client keeps no cache");
    for round in 0..2 {
        for path in &files {
            let file = fs::OpenOptions::new().write(true).open(path).unwrap();
            let len = file.metadata().unwrap().len();
            match round {
                // Junk over the first pages and the middle, where entries are.
                0 => {
                    for offset in [0, 4096, len / 2] {
                        file.write_all_at(&[0xa5; 3000], offset).unwrap();
                    }
                }
                _ => file.set_len(len / 3).unwrap(),
            }
        }
        put(&source.join("small"), &format!("round {round}\n"));
        fleet.client("c", &["snapshot", "create", source.to_str().unwrap()]).well();
        fleet.client("c", &["verify", "--read-data"]).well();
    }
}

fn damaged_keys_are_named_and_not_replaced(fleet: &Fleet, source: &Path) {
    let file = fleet.path("c/client");
    type Change = fn(&mut Vec<u8>);
    let changes: [Change; 5] = [
        Vec::clear,
        |bytes| bytes.truncate(bytes.len() / 2),
        |bytes| bytes.fill(0),
        |bytes| bytes.push(0),
        |bytes| {
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
        },
    ];
    let commands = [&["snapshot", "create", source.to_str().unwrap()][..], &["snapshot", "list"], &["verify"]];
    for (number, change) in changes.into_iter().enumerate() {
        let before = damage(&file, change);
        let damaged = fs::read(&file).unwrap();
        // All commands share the decoder, so one of them meets the further kinds of damage.
        let commands = if number == 0 { &commands[..] } else { &commands[..1] };
        for command in commands {
            fleet.client("c", command).fails(1, "corrupt", &["the file client", fleet.path("c").to_str().unwrap()]);
        }
        assert_eq!(fs::read(&file).unwrap(), damaged, "a damaged file of keys was written over");
        fs::write(&file, before).unwrap();
    }
    fleet.client("c", &["verify", "--read-data"]).well();

    // An enrolled client's missing keys are not regenerated.
    let copy = fleet.path("copy");
    fs::rename(&file, &copy).unwrap();
    fleet.client("c", &["snapshot", "list"]).fails(
        1,
        "invalid",
        &["is missing: restore it from a copy", fleet.path("c").to_str().unwrap()],
    );
    fleet.enroll("c", &fleet.token(&[])).fails(1, "invalid", &["is missing: restore it from a copy"]);
    fs::rename(&copy, &file).unwrap();
    fleet.client("c", &["snapshot", "list"]).well();
}

#[test]
#[ignore = "needs root"]
fn restore_to_a_full_disk_keeps_the_files_that_fit_and_reports_the_others() {
    let (fleet, _) = backed_up();
    let target = fleet.path("target");
    let _disk = SmallDisk::mount(target.clone(), "1m");
    let restore = ["restore", "latest", target.to_str().unwrap(), "--ignore-space"];
    fleet.client("c", &restore[..3]).fails(1, "no_room", &["is too small", "--ignore-space"]);
    assert_eq!(fs::read_dir(&target).unwrap().count(), 0);
    let done = fleet.client("c", &restore);
    assert_eq!(done.code, 3, "{done:?}");
    let said = done.json().to_string();
    assert!(said.contains("large") && said.contains("No space left"), "{said}");
    assert!(said.contains("no_space") && said.contains("is too small"), "{said}");
    let small = files_below(&target).into_iter().find(|path| path.ends_with("source/small"));
    assert_eq!(fs::read_to_string(small.unwrap()).unwrap(), "small\n");
}

#[test]
#[ignore = "needs root"]
fn holes_hard_links_and_existing_files_need_no_space() {
    let fleet = Fleet::ready();
    fleet.enroll("c", &fleet.token(&[])).well();
    let source = fleet.path("source");
    crate::support::trees::put_noise(&source.join("film"), "film", 700_000);
    fs::hard_link(source.join("film"), source.join("link")).unwrap();
    fs::File::create(source.join("sparse")).unwrap().set_len(64 << 20).unwrap();
    fleet.client("c", &["backup", &fleet.file("source")]).well();

    let _disk = SmallDisk::mount(fleet.path("target"), "1m");
    let is_too_small = |target: &str, options: &[&str]| {
        let done = fleet.client("c", &[&["restore", "latest", &fleet.file(target)], options].concat());
        assert_eq!(done.code, i32::from(done.stdout.contains("is too small")), "{done:?}");
        done.code == 1
    };
    assert!(!is_too_small("target/first", &[]));
    assert!(!is_too_small("target/first", &["--overwrite", "always"]));
    assert!(is_too_small("target/second", &["--dry-run"]));
}

#[test]
#[ignore = "needs root"]
fn a_client_whose_own_disk_is_full_still_backs_up_and_restores() {
    let fleet = Fleet::ready();
    let _disk = SmallDisk::mount(fleet.path("c"), "8m");
    fleet.enroll("c", &fleet.token(&[])).well();
    put(&fleet.path("source/file"), "content\n");
    fs::write(fleet.path("c/filler"), vec![1; 16 << 20]).unwrap_err();
    let source = fleet.path("source");
    let done = fleet.client("c", &["snapshot", "create", source.to_str().unwrap()]);
    assert!(!done.stderr.contains("panicked"), "{done:?}");
    if done.code != 0 {
        done.fails(1, "internal", &["No space left", fleet.path("c").to_str().unwrap()]);
        fs::remove_file(fleet.path("c/filler")).unwrap();
        fleet.client("c", &["snapshot", "create", source.to_str().unwrap()]).well();
    }
    fleet.client("c", &["restore", "latest", fleet.path("target").to_str().unwrap()]).well();
}

#[test]
#[ignore = "needs root"]
fn agent_survives_a_full_disk_and_reports_failures() {
    let fleet = Fleet::ready().with_source(&["schedule=every 2s"]);
    let _disk = SmallDisk::mount(fleet.path("c"), "80m");
    fleet.enroll("c", &fleet.token(&[])).well();
    fleet.install_hook("dump", "exit 1");
    let _resident = fleet.start_agent("c");
    let before = fleet.shown_once("c", |shown| shown["health"] == "good")["snapshots"].as_u64().unwrap();
    let fill = |name: &str| fs::write(fleet.path(name), vec![1; 80 << 20]).unwrap_err();
    fill("c/filler");
    fleet.shown_once("c", |shown| shown["snapshots"].as_u64() > Some(before + 3));
    fill("c/more");
    fleet.set("cluster", &["before+=dump"]);
    fleet.shown_once("c", |shown| shown["health"] == "failing");
    let said = fleet.operator(&["order", "diagnose", "c", "--wait", "2m"]).well();
    assert!(said["clients"][0]["details"].as_str().unwrap().contains("0 MB are free"), "{said}");
}

#[test]
#[ignore = "variation"]
fn a_target_that_cannot_be_written_is_named() {
    let (fleet, _) = backed_up();
    // Nobody, not even root, makes a directory there.
    fleet.client("c", &["restore", "latest", "/proc/restored"]).fails(1, "invalid", &["/proc/restored"]);
    let file = fleet.path("in-the-way");
    put(&file, "mine\n");
    fleet.client("c", &["restore", "latest", file.to_str().unwrap()]).fails(1, "invalid", &["in-the-way"]);
    assert_eq!(fs::read_to_string(&file).unwrap(), "mine\n");
}
