//! Restores to block devices, to file systems that cannot store everything, and by a user with several groups.

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _, PermissionsExt as _, chown, lchown, symlink},
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, SystemTime},
};

use crate::support::{
    fleet::{Done, Fleet, nuthatch, put, run},
    trees::noise,
};

const MIB: usize = 1 << 20;
/// A modification time that FAT can store.
const OLD_SECS: i64 = 1_500_000_000;

pub(super) fn tool(program: &str, args: &[&str]) -> String {
    let done = run(Command::new(program).args(args));
    assert_eq!(done.code, 0, "{program}: {done:?}");
    done.stdout.trim().to_owned()
}

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

pub fn enrolled() -> Fleet {
    let fleet = Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet
}

/// A loop device with a node of its own in the fleet's directory, so that no test writes to `/dev`.
pub(super) struct Device {
    pub(super) system_path: String,
    pub(super) node: String,
}

impl Device {
    pub(super) fn new(fleet: &Fleet, name: &str, content: &[u8]) -> Self {
        let backing = fleet.file(&format!("{name}.raw"));
        fs::write(&backing, content).unwrap();
        let device = Self { system_path: tool("losetup", &["--find", "--show", &backing]), node: fleet.file(name) };
        tool("cp", &["-a", &device.system_path, &device.node]);
        device
    }

    pub(super) fn holds(&self, expected: &[u8]) -> bool {
        let is_device = fs::symlink_metadata(&self.node).unwrap().file_type().is_block_device();
        is_device && fs::read(&self.node).unwrap() == expected
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        run(Command::new("losetup").args(["--detach", &self.system_path]));
    }
}

/// A file system that is unmounted when this is dropped.
pub(super) struct Mount(PathBuf);

impl Mount {
    pub(super) fn new(program: &str, args: &[&str], point: PathBuf) -> Self {
        fs::create_dir(&point).unwrap();
        tool(program, &[args, &[point.to_str().unwrap()]].concat());
        Self(point)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        run(Command::new("umount").arg("--lazy").arg(&self.0));
    }
}

#[test]
#[ignore = "needs root and loop devices"]
fn an_image_reaches_only_a_confirmed_unused_and_large_enough_device() {
    let fleet = enrolled();
    // The image has a hole, in which the old content of the device must not survive.
    let image = [noise("start", MIB), vec![0; 4 * MIB], noise("end", 512)].concat();
    fs::create_dir(fleet.path("source")).unwrap();
    let file = File::create(fleet.path("source/vm")).unwrap();
    file.write_all_at(&image[..MIB], 0).unwrap();
    file.write_all_at(&image[5 * MIB..], 5 * MIB as u64).unwrap();
    fleet.back_up("a").well();
    let from = format!("latest:{}", fleet.file("source/vm"));
    let restore = |to: &str, more: &[&str]| fleet.client("a", &[&["restore", &from, to], more].concat());

    let old = vec![0xee; 6 * MIB];
    let device = Device::new(&fleet, "vm", &old);
    restore(&device.node, &["--overwrite", "if-changed"]).fails(1, "invalid", &["destroys", "--yes"]);
    restore(&device.node, &["--yes", "--overwrite", "never"]).fails(2, "usage", &["whole image"]);
    restore(&device.node, &["--yes", "--dry-run"]).well();
    let directory = format!("latest:{}", fleet.file("source"));
    fleet.client("a", &["restore", &directory, &device.node, "--yes"]).fails(1, "invalid", &["not an image"]);
    let beside = restore(&fleet.file(""), &["--overwrite", "always"]);
    assert!(beside.code == 1 && beside.stdout.contains("never replaced by a file"), "{beside:?}");
    symlink("vm", fleet.path("planted")).unwrap();
    lchown(fleet.path("planted"), Some(65534), None).unwrap();
    restore(&fleet.file("planted"), &["--yes"]).fails(1, "invalid", &["other than root"]);
    assert!(device.holds(&old));

    let small = Device::new(&fleet, "small", &old[..5 * MIB]);
    restore(&small.node, &["--yes"]).fails(1, "invalid", &["too small"]);
    assert!(small.holds(&old[..5 * MIB]));

    let used = Device::new(&fleet, "used", &old);
    tool("mkfs.ext4", &["-q", &used.node]);
    let _mount = Mount::new("mount", &[&used.node], fleet.path("mounted"));
    restore(&used.node, &["--yes"]).fails(1, "invalid", &["mounted or in use"]);

    // LVM names its volumes by links of root's.
    chmod(fleet.dir.path(), 0o755);
    symlink("vm", fleet.path("volume")).unwrap();
    assert_eq!(restore(&fleet.file("volume"), &["--yes"]).well()["bytes"], image.len());
    assert!(device.holds(&[&image[..], &old[image.len()..]].concat()));
    assert!(fleet.path("volume").is_symlink());
}

fn text_restore(fleet: &Fleet, target: &Path, more: &[&str]) -> Done {
    let from = format!("latest:{}", fleet.file("source"));
    run(fleet.client_command("a", &["restore", &from]).arg(target).args(more))
}

#[test]
#[ignore = "needs root, loop devices, exfat-fuse and bindfs"]
fn each_feature_that_a_destination_lacks_is_reported_once() {
    let fleet = enrolled();
    let source = fleet.path("source");
    for number in 0..4 {
        let photo = source.join(format!("photo{number}"));
        put(&photo, "photo");
        chmod(&photo, 0o640);
        let old = SystemTime::UNIX_EPOCH + Duration::from_secs(OLD_SECS.cast_unsigned());
        File::open(&photo).unwrap().set_modified(old).unwrap();
        put(&source.join(format!("at 12:0{number}")), "note");
        symlink("photo0", source.join(format!("link{number}"))).unwrap();
    }
    put(&source.join("why?/inner"), "inner");
    tool("mkfifo", &[&fleet.file("source/pipe")]);
    fs::hard_link(source.join("photo0"), source.join("same")).unwrap();
    let sparse = File::create(source.join("sparse")).unwrap();
    sparse.write_all_at(b"middle", MIB as u64).unwrap();
    sparse.set_len(3 * MIB as u64).unwrap();
    fleet.back_up("a").well();
    let assert_content = |out: &Path| {
        for name in ["photo3", "same", "sparse"] {
            assert!(fs::read(out.join(name)).unwrap() == fs::read(source.join(name)).unwrap(), "{name}");
        }
        assert_eq!(fs::metadata(out.join("photo3")).unwrap().mtime(), OLD_SECS);
    };

    let stick = Device::new(&fleet, "stick", &vec![0; 16 * MIB]);
    tool("mkfs.exfat", &[&stick.node]);
    let exfat = Mount::new("mount.exfat-fuse", &[&stick.node], fleet.path("exfat"));
    let out = exfat.0.join("out");
    let done = text_restore(&fleet, &out, &[]);
    assert_eq!((done.code, done.stdout.trim()), (3, &*format!("Restored 6 files to {}", out.display())), "{done:?}");
    for words in ["such names", "symbolic links", "pipes", "original permissions", "sparse files", "hard link"] {
        assert_eq!(done.stderr.matches(words).count(), 1, "{words}: {done:?}");
    }
    assert!(!done.stderr.contains("could not be restored"), "{done:?}");
    assert_content(&out);
    assert_eq!(fs::read_dir(&out).unwrap().count(), 6);
    let again = text_restore(&fleet, &out, &["--overwrite", "if-changed", "--json"]).json();
    assert_eq!(again["problem_list"].as_array().unwrap().len(), 10, "scripts get each path: {again}");

    fs::create_dir(fleet.path("behind")).unwrap();
    let share = Mount::new("bindfs", &["--chmod-deny", &fleet.file("behind")], fleet.path("share"));
    let done = text_restore(&fleet, &share.0.join("out"), &[]);
    assert_eq!((done.code, done.stderr.matches("original permissions").count()), (0, 1), "{done:?}");
    assert_content(&fleet.path("behind/out"));
}

#[test]
#[ignore = "needs root"]
fn a_user_keeps_her_groups_and_no_other_group_gets_their_permissions() {
    const USER: u32 = 65534;
    const PRIMARY: u32 = 2100;
    const HERS: u32 = 2200;
    const FOREIGN: u32 = 2300;
    let fleet = Fleet::ready();
    chmod(fleet.dir.path(), 0o755);
    // The build directory may be closed to other users.
    tool("install", &[nuthatch().get_program().to_str().unwrap(), &fleet.file("nuthatch")]);
    put(&fleet.path("user/token"), &fleet.token(&[]));
    let files = [("hers", HERS, 0o2670), ("foreign", FOREIGN, 0o664)];
    for (name, ..) in files.iter() {
        put(&fleet.path("user/source").join(name), name);
    }
    tool("chown", &["-R", &format!("{USER}:{PRIMARY}"), &fleet.file("user")]);
    for (name, group, mode) in files {
        chown(fleet.path("user/source").join(name), None, Some(group)).unwrap();
        chmod(&fleet.path("user/source").join(name), mode);
    }

    let as_user = |args: &[&str]| {
        let mut command = Command::new("setpriv");
        command.args([format!("--reuid={USER}"), format!("--regid={PRIMARY}"), format!("--groups={HERS}")]);
        command.arg(fleet.path("nuthatch")).args(args).args(["--json", "--data-dir", "data"]);
        run(command.env("HOME", fleet.path("user")).current_dir(fleet.path("user")))
    };
    let access = |path: &str| fs::metadata(fleet.path(path)).map(|it| (it.gid(), it.mode() & 0o7777)).unwrap();
    as_user(&["enroll", "--no-start", "--token-file", "token"]).well();
    as_user(&["backup", "source"]).well();

    let done = as_user(&["restore", "latest:source", "out"]).well();
    assert_eq!([access("user/out/hers"), access("user/out/foreign")], [(HERS, 0o2670), (PRIMARY, 0o644)]);
    assert_eq!(done["owners_left"], 1);
    assert_eq!(done["notes"].to_string().matches("group's permissions").count(), 1, "{done}");

    // A file that still has the other group keeps its permissions, and one that has lost her group gets it back.
    as_user(&["restore", "latest:source", "source", "--overwrite", "if-changed"]).well();
    assert_eq!(access("user/source/foreign"), (FOREIGN, 0o664));
    chown(fleet.path("user/out/hers"), None, Some(PRIMARY)).unwrap();
    as_user(&["restore", "latest:source", "out", "--overwrite", "if-changed"]).well();
    assert_eq!(access("user/out/hers"), (HERS, 0o2670));
}
