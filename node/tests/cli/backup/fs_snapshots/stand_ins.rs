//! LVM and ZFS snapshots against `stand_in.py`, which imitates their programs with copies of loop images.

use super::Machine;
use crate::support::fleet::{put, run};

const STAND_IN: &str = include_str!("stand_in.py");

pub fn install(machine: &Machine, programs: &[&str]) {
    put(&machine.fleet.path("stand_in.py"), STAND_IN);
    // A version manager's wrapper can take longer to start than Python does.
    let python = machine.sh("python3 -S -c 'import sys; print(sys.executable)'");
    for program in programs {
        machine.install(program, &format!("exec '{python}' -S stand_in.py {program} \"$@\""));
    }
    machine.sh("mkdir snapshots");
}

#[test]
#[ignore = "needs root, python3 and xfsprogs"]
fn lvm_snapshots_are_read_checked_and_removed() {
    let machine = Machine::with_disk("xfs");
    install(&machine, &["lvs", "lvcreate", "lvremove", "mount"]);
    machine.set_hooks("echo new >disk/file; sed -i 's/overflows/invalid/; s/fills/full/; s/breaks/garbage/' state");
    for (state, reading) in [
        ("thick", "disk=lvm"),
        ("thin compact", "disk=lvm"),
        ("thick full", "disk=live"),
        ("thin full", "disk=live"),
        ("thick refuses", "disk=live"),
        ("thick unmountable", "disk=live"),
        ("garbage", "disk=live"),
    ] {
        machine.sh(&format!("echo {state} >state; echo {state} >disk/file"));
        let made = machine.back_up("").well();
        assert_eq!(machine.readings(), [reading], "{state}: {made}");
        assert_eq!(machine.in_restored("cat file; ls ../snapshots; test ! -e ../c/fs-snapshots"), state);
    }

    // The next backup removes the snapshot that this one cannot list.
    machine.sh("echo thin breaks >state");
    machine.back_up("--fs-snapshot required").fails(1, "invalid", &["cannot confirm that the thin pool vg0/pool"]);
    machine.sh("echo thick overflows >state");
    machine.back_up("--fs-snapshot required").fails(1, "invalid", &["vg0/data overflowed"]);
    machine.sh("echo thin fills >state");
    machine.back_up("--fs-snapshot required").fails(1, "invalid", &["vg0/pool is over 95% full"]);
    assert_eq!(machine.in_restored("cat file; ls ../snapshots"), "garbage", "nothing was committed");

    machine.sh("echo thick roomy >state");
    machine.kill_and_recover(|| machine.back_up(""));
    assert_eq!(machine.sh("ls snapshots"), "");
}

#[test]
#[ignore = "needs root, python3 and e2fsprogs"]
fn ext4_on_lvm_gets_no_snapshot_if_it_can_have_encrypted_directories() {
    let machine = Machine::with_disk("ext4");
    install(&machine, &["lvs", "lvcreate", "lvremove", "mount"]);
    machine.sh("echo thin | tee state disk/file");
    machine.back_up("--fs-snapshot required").well();
    machine.sh("umount disk; mkfs.ext4 -q -O encrypt other.img 8M; mount -o loop other.img disk");
    machine.back_up("--fs-snapshot required").fails(1, "invalid", &["ext4 encryption"]);
}

#[test]
#[ignore = "needs root, python3 and e2fsprogs"]
fn zfs_snapshots_include_child_datasets_and_are_removed() {
    let machine = Machine::with_disk("ext4");
    machine
        .sh("truncate -s 8M child.img; mkfs.ext4 -q child.img; mkdir disk/child; mount -o loop child.img disk/child");
    // The backup gets a mount table in which the two disks are datasets.
    machine.sh(r#"sed -e "\| $FLEET/disk |s| - .*| - zfs tank/disk rw,xattr|" \
        -e "\| $FLEET/disk/child |s| - .*| - zfs tank/disk/child rw,xattr|" /proc/self/mountinfo >mountinfo"#);
    let script = r#"exec unshare --mount sh -ec \
        'mount --bind mountinfo /proc/$$/mountinfo; exec "$NUTHATCH" snapshot create --json'"#;
    let back_up = || run(&mut machine.shell(script));
    install(&machine, &["zfs", "mount"]);
    machine.set_hooks("echo new | tee disk/file disk/child/file");
    for (state, method) in [("well", "zfs"), ("refuses", "live"), ("unmountable", "live")] {
        machine.sh(&format!("echo {state} | tee state disk/file disk/child/file"));
        let made = back_up().well();
        assert_eq!(machine.readings(), [format!("disk={method}"), format!("disk/child={method}")], "{made}");
        let found = machine.in_restored("cat file child/file; ls ../snapshots; test ! -e ../c/fs-snapshots");
        assert_eq!(found, [state; 2].join("\n"));
    }

    machine.sh("echo well >state");
    machine.kill_and_recover(back_up);
    assert_eq!(machine.sh("ls snapshots"), "");
}
