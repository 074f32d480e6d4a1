//! Snapshots of a real Btrfs file system.

use super::Machine;
use crate::{backup::let_timestamps_settle, support::agent::eventually};

/// Nested subvolumes, a hard link, an absolute symbolic link, and a bind mount of a part of a subvolume.
const TREE: &str = r#"cd disk
btrfs subvolume create a; mkdir a/part bound; btrfs subvolume create "a/part/b c"
for file in top a/part/one "a/part/b c/two"; do echo old >"$file"; done
ln a/part/one a/link; ln -s "$PWD/a" alias; mount --bind a/part bound"#;
/// Everything that a backup could leave on the disk or mounted from it.
const STATE: &str =
    "btrfs subvolume list disk | cut -d' ' -f9-; ls -A disk; findmnt -no TARGET $(findmnt -no SOURCE disk)";

#[test]
#[ignore = "needs root and btrfs-progs"]
fn backup_stores_the_moment_between_the_hooks() {
    let machine = Machine::with_disk("btrfs");
    machine.sh(TREE);
    let state = machine.sh(STATE);
    machine.set_hooks("stat -c %u:%a disk/.nuthatch-* >mode; echo new | tee disk/top disk/a/link disk/a/part/b*/two");
    machine.back_up("").well();
    assert_eq!(machine.sh("cat hooks.log mode"), "pause\nresume pending\nreport stored\n0:700");
    assert_eq!(machine.in_restored("cat top a/link a/part/b*/two bound/one bound/b*/two"), ["old"; 5].join("\n"));
    let paths = ["disk", "disk/a", "disk/a/part/b c", "disk/bound", "disk/bound/b c"];
    assert_eq!(machine.readings(), paths.map(|path| format!("{path}=btrfs")));

    machine.sh("echo old >disk/a/link");
    machine.back_up("--set sources=$FLEET/disk/alias/part").well();
    assert_eq!(machine.sh(r#""$NUTHATCH" dump "latest:$FLEET/disk/alias/part/one""#), "old");

    // The paused database might be on the volume that has no snapshot.
    machine.sh("mkdir disk/a/memory; mount -t tmpfs none disk/a/memory; echo live >disk/a/memory/file");
    machine.back_up("").well();
    assert_eq!(machine.sh("cat hooks.log"), "pause\nresume stored\nreport stored");
    assert_eq!(machine.in_restored("cat a/memory/file"), "live");
    assert_eq!(machine.sh(STATE), state);
}

#[test]
#[ignore = "needs root and btrfs-progs"]
fn snapshots_of_other_tools_get_no_snapshot() {
    let machine = Machine::with_disk("btrfs");
    machine.sh(
        "echo data >disk/file; mkdir -p disk/.snapshots/1; btrfs subvolume snapshot disk disk/.snapshots/1/snapshot",
    );
    machine.back_up("--fs-snapshot required").well();
    assert_eq!(machine.readings(), ["disk=btrfs"]);
    assert_eq!(machine.in_restored("find . -type f"), "./file");
}

#[test]
#[ignore = "needs root and btrfs-progs"]
fn snapshot_is_invisible_in_the_result() {
    let machine = Machine::with_disk("btrfs");
    machine.sh(TREE);
    // Files are read again until their timestamps can be trusted.
    let_timestamps_settle();
    eventually(|| machine.back_up("--fs-snapshot off").well(), |made| made["bytes_read"] == 0);
    let listing = "find . -printf '%p %y %m %n %T@\\n' | sort";
    for options in ["", "--exclude $FLEET/disk/a/part", "--one-file-system"] {
        machine.back_up(&format!("--fs-snapshot off {options}")).well();
        let expected = machine.in_restored(listing);
        let made = machine.back_up(&format!("--fs-snapshot required {options}")).well();
        assert_eq!(made["bytes_read"], 0, "{options}");
        assert_eq!(machine.in_restored(listing), expected, "{options}");
    }
    assert_eq!(machine.readings(), ["disk=btrfs"]);

    machine.sh("mkdir disk/usb; mount -t tmpfs none disk/usb; echo data >disk/usb/file");
    machine.back_up("").well();
    machine.sh("umount disk/usb");
    let unmounted = machine.back_up("");
    assert!(unmounted.code == 3 && unmounted.stdout.contains("is mounted"), "{unmounted:?}");
}

#[test]
#[ignore = "needs root and btrfs-progs"]
fn subvolume_without_a_snapshot_is_read_live_or_fails_the_backup() {
    let machine = Machine::with_disk("btrfs");
    machine.sh("btrfs subvolume create disk/a; echo data >disk/a/file");
    let state = machine.sh(STATE);
    for wrapper in ["[ $2 != snapshot ] || exit 1", "[ $2 != list ] || exit 0"] {
        machine.install("btrfs", &format!("{wrapper}; exec btrfs \"$@\""));
        machine.back_up("").well();
        assert!(machine.readings().contains(&"disk/a=live".to_owned()), "{wrapper}");
        assert_eq!(machine.in_restored("cat a/file"), "data");
        machine.back_up("--fs-snapshot required").fails(1, "invalid", &["has no file system snapshot"]);
    }
    assert_eq!(machine.sh(&format!("rm bin/btrfs; {STATE}")), state);

    machine.fleet.set("cluster", &["exclude+=a", "fs_snapshot=required"]);
    machine.sh("echo '!a' >disk/.nuthatchignore; chmod go-w disk/.nuthatchignore; echo more >disk/a/file");
    machine.back_up("").fails(1, "invalid", &["disk/a has no file system snapshot"]);
}

#[test]
#[ignore = "needs root and btrfs-progs"]
fn next_backup_removes_only_the_snapshots_of_a_killed_one() {
    let machine = Machine::with_disk("btrfs");
    machine.sh(TREE);
    machine.sh("other=disk/.nuthatch-snapshots-0000000000000001; mkdir -m 700 $other
        btrfs subvolume snapshot -r disk/a $other/nuthatch-0000000000000001-0");
    let state = machine.sh(STATE);
    let kill = "rm armed 2>/dev/null && kill -9 $PPID";
    for (program, stage) in [("mount", "btrfs"), ("btrfs", "snapshot"), ("btrfs", "delete"), ("umount", "")] {
        // The program outlives the backup, so the next one has to wait for it.
        let wrapper = format!("case $2 in {stage}*) {kill} && sleep 0.5;; esac; exec {program} \"$@\"");
        machine.install(program, &wrapper);
        machine.kill_and_recover(|| machine.back_up(""));
        assert_eq!(machine.sh(&format!("rm bin/{program}; {STATE}")), state, "{program} {stage}");
    }
    machine.set_hooks(&format!("{kill}; true"));
    machine.kill_and_recover(|| machine.back_up(""));
    assert_eq!(machine.sh(STATE), state);
}
