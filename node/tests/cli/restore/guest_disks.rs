//! Tests of backups and restores of the disks of running virtual machines.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
};

use testkit::Process;

use super::destinations::{Device, enrolled};
use crate::support::{
    fleet::put,
    trees::{noise, put_noise},
};

const MIB: usize = 1 << 20;
/// Takes the locks that QEMU takes, from byte 100 on, and may keep writing.
const GUEST: &str = "
import fcntl, os, sys, time
disk = os.open(sys.argv[1], os.O_RDWR)
fcntl.lockf(disk, fcntl.LOCK_SH, 1 if sys.argv[2] == 'reads' else 2, 100)
print(flush=True)
while sys.argv[2] == 'writes':
    os.pwrite(disk, os.urandom(4096), 0)
    time.sleep(0.001)
time.sleep(600)
";

/// Starts a stand-in for a guest that `reads`, `writes` or `idles`.
fn start_guest(disk: &str, activity: &str) -> Process {
    let mut command = Command::new("python3");
    let mut guest = Process(command.args(["-c", GUEST, disk, activity]).stdout(Stdio::piped()).spawn().unwrap());
    assert_eq!(BufReader::new(guest.0.stdout.take().unwrap()).read_line(&mut String::new()).unwrap(), 1);
    guest
}

#[test]
#[ignore = "needs root and loop devices"]
fn a_device_is_torn_only_while_its_guest_writes_and_is_never_overwritten() {
    let fleet = enrolled();
    let device = Device::new(&fleet, "vm", &noise("first", 32 * MIB));
    let back_up = || fleet.client("a", &["backup", &device.node]);
    let guest = start_guest(&device.node, "idles");
    let snapshot = back_up().well()["snapshot"].as_str().unwrap().to_owned();
    drop(guest);

    let guest = start_guest(&device.node, "writes");
    let torn = back_up();
    assert!(torn.code == 3 && torn.stdout.contains("changed while it was being read"), "{torn:?}");
    let restore = || fleet.client("a", &["restore", &format!("{snapshot}:{}", device.node), &device.node, "--yes"]);
    restore().fails(1, "invalid", &["in use", "virtual machine"]);
    drop(guest);
    let through_another_node = start_guest(&device.system_path, "idles");
    restore().fails(1, "invalid", &["in use"]);
    drop(through_another_node);

    // The writes that are still in the page cache came before this backup.
    back_up().well();
    restore().well();
    assert!(device.holds(&noise("first", 32 * MIB)));
}

#[test]
#[ignore = "variation"]
fn a_rollback_neither_replaces_nor_deletes_an_image_in_use() {
    let fleet = enrolled();
    for name in ["base", "web"] {
        put_noise(&fleet.path("source").join(name), name, MIB);
    }
    put(&fleet.path("source/note"), "old");
    fleet.back_up("a").well();
    for name in ["web", "new"] {
        put_noise(&fleet.path("source").join(name), "later", MIB);
    }
    put(&fleet.path("source/note"), "newer");
    let source = fleet.file("source");
    let address = format!("latest:{source}");
    let restore = |more: &[&str]| {
        fleet.client("a", &[&["restore", &address, &source, "--overwrite", "if-changed"], more].concat())
    };
    let content = |name: &str| fs::read(fleet.path("source").join(name)).unwrap();

    let _others =
        [("source/base", "reads"), ("source/new", "idles")].map(|(disk, how)| start_guest(&fleet.file(disk), how));
    let web = start_guest(&fleet.file("source/web"), "idles");
    restore(&["--delete", "--yes"]).fails(1, "invalid", &["nothing was changed"]);
    assert_eq!(content("note"), b"newer");
    let partial = restore(&[]);
    assert!(partial.code == 3 && partial.stdout.contains("running virtual machine"), "{partial:?}");
    assert!(content("web") == noise("later", MIB));

    drop(web);
    restore(&["--delete", "--yes"]).well();
    assert!(content("web") == noise("web", MIB) && content("new") == noise("later", MIB));
}
