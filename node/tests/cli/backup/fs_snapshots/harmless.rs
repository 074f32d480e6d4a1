//! With `fs_snapshot=auto`, snapshots neither get in the machine's way nor fail its backup.

use super::{Machine, stand_ins::install};
use crate::support::fleet::run;

/// The programs of `stand_in.py` for LVM.
const LVM: [&str; 4] = ["lvs", "lvcreate", "lvremove", "mount"];
/// Invalidates the thick snapshot, if there is one. As on real LVM, every read from it then fails with an I/O error.
const OVERFLOW: &str = r#"for image in snapshots/*; do
    test -e "$image" || continue
    xfs_io -x -c shutdown "$(findmnt -no TARGET "$(losetup -nO NAME -j "$image")")"
    echo invalid >>state
done"#;

fn machine_with(file_system: &str) -> Machine {
    let machine = Machine::with_disk(file_system);
    machine.sh("echo old >disk/file");
    machine
}

fn machine_with_lvm(state: &str) -> Machine {
    let machine = machine_with("xfs");
    install(&machine, &LVM);
    machine.sh(&format!("echo {state} >state"));
    machine
}

/// Runs a backup that must succeed, and returns all that it prints.
#[track_caller]
fn back_up(machine: &Machine) -> String {
    machine.sh(r#""$NUTHATCH" snapshot create 2>&1"#)
}

/// Checks that a backup reads live for a reason with these words, and without a warning.
#[track_caller]
fn assert_quietly_live(machine: &Machine, words: &str) {
    let said = back_up(machine);
    assert!(said.contains(words) && !said.contains("Warning"), "{said}");
    assert_eq!(machine.readings(), ["disk=live"]);
}

/// Checks that a backup reads live for a reason with these words, and warns that the program stays paused.
#[track_caller]
fn assert_live_and_paused(machine: &Machine, words: &str) {
    let said = back_up(machine);
    assert!(said.contains(words) && said.contains("after hooks run only when the upload has ended"), "{said}");
    assert_eq!(machine.readings(), ["disk=live"]);
}

/// Sets hooks that also mount `disk` for the backup, and unmount it in the hook of this policy field.
fn set_mounting_hooks(machine: &Machine, field: &str, script: &str) {
    machine.set_hooks(script);
    machine.install("pause", "echo pause >>hooks.log");
    machine.install("attach", "echo attach >>hooks.log; ! mountpoint -q disk && mount -o loop disk.img disk");
    machine.install("detach", "echo detach $NUTHATCH_RESULT >>hooks.log; umount disk 2>>refusal");
    machine.fleet.set("cluster", &["before=attach", "before+=pause", &format!("{field}+=detach")]);
    machine.sh("umount disk");
}

/// The calls of the hooks so far.
fn hook_calls(machine: &Machine) -> String {
    machine.sh("cat hooks.log").replace('\n', ", ")
}

/// Checks that `umount` in an `after` hook fails while the snapshot exists, and is repeated once that is gone.
#[track_caller]
fn assert_busy_until_uploaded(machine: &Machine, method: &str) {
    set_mounting_hooks(machine, "after", "");
    machine.back_up("").well();
    assert_eq!(machine.readings(), [format!("disk={method}")]);
    assert_eq!(hook_calls(machine), "attach, pause, resume pending, detach pending, detach stored, report stored");
    assert!(machine.sh("cat refusal").contains("target is busy"));
    machine.sh("if mountpoint -q disk; then exit 1; fi; test ! -e c/fs-snapshots");
    assert_eq!(machine.health(), "good");
}

#[test]
#[ignore = "needs root and btrfs-progs"]
fn btrfs_disk_is_busy_only_while_a_backup_runs() {
    let machine = machine_with("btrfs");
    btrfs_disk_cannot_be_unmounted_while_its_snapshots_are_removed(&machine);
    killed_backup_leaves_no_hidden_mount_of_a_btrfs_disk(&machine);
    btrfs_disk_cannot_be_unmounted_during_a_backup(&machine);
}

fn btrfs_disk_cannot_be_unmounted_while_its_snapshots_are_removed(machine: &Machine) {
    machine.install("btrfs", r#"[ $2 != delete ] || umount disk 2>refusal; exec btrfs "$@""#);
    machine.back_up("").well();
    assert!(machine.sh("cat refusal").contains("target is busy"));
    machine.sh("rm bin/btrfs refusal");
}

fn killed_backup_leaves_no_hidden_mount_of_a_btrfs_disk(machine: &Machine) {
    machine.set_hooks("rm armed 2>/dev/null && kill -9 $PPID; true");
    machine.kill_and_recover(|| {
        let done = machine.back_up("");
        assert_eq!(machine.sh("findmnt -no TARGET $(findmnt -no SOURCE disk)"), machine.fleet.file("disk"));
        done
    });
    machine.sh("rm hooks.log");
}

fn btrfs_disk_cannot_be_unmounted_during_a_backup(machine: &Machine) {
    assert_busy_until_uploaded(machine, "btrfs");
}

#[test]
#[ignore = "needs root, python3 and xfsprogs"]
fn logical_volume_cannot_be_unmounted_during_a_backup() {
    assert_busy_until_uploaded(&machine_with_lvm("thin"), "lvm");
}

#[test]
#[ignore = "needs root and btrfs-progs"]
fn after_hook_that_fails_twice_fails_the_run() {
    let machine = machine_with("btrfs");
    machine.set_hooks("exit 1");
    assert_ne!(machine.back_up("").code, 0);
    assert_eq!(hook_calls(&machine), "pause, resume pending, resume stored, report stored");
    assert_eq!(machine.health(), "failing");
}

#[test]
#[ignore = "needs root and btrfs-progs"]
fn snapshots_of_a_killed_backup_are_removed_before_its_hook_unmounts_the_disk() {
    let machine = machine_with("btrfs");
    set_mounting_hooks(&machine, "after_upload", "rm armed 2>/dev/null && kill -9 $PPID; true");
    machine.install("report", "btrfs subvolume list disk >>left");
    machine.kill_and_recover(|| machine.back_up(""));
    assert_eq!(machine.sh("cat left refusal"), "");
}

#[test]
#[ignore = "needs root and btrfs-progs"]
fn swap_file_is_named_as_the_reason_for_reading_its_subvolume_live() {
    let machine = machine_with("btrfs");
    machine.sh("btrfs subvolume create disk/a; btrfs filesystem mkswapfile -s 16m 'disk/a/for paging'");
    let said = machine.sh(r#"swapon -p 0 disk/a/for*; trap 'swapoff disk/a/for*' EXIT
        "$NUTHATCH" snapshot create --exclude 'for paging' 2>&1"#);
    assert!(said.contains(&format!("swap file {}", machine.fleet.file("disk/a/for paging"))), "{said}");
    assert!(!said.contains("Warning"), "{said}");
    assert_eq!(machine.readings(), ["disk/a=live", "disk=btrfs"]);
}

#[test]
#[ignore = "needs root, python3 and xfsprogs"]
fn overflow_restarts_the_backup_and_is_not_repeated() {
    let machine = machine_with_lvm("thick");
    machine.set_hooks(&format!("echo running >disk/file\n{OVERFLOW}"));
    machine.install("pause", "echo pause >>hooks.log; echo paused >disk/file");
    let said = back_up(&machine);
    assert!(said.contains("start again: the LVM snapshot of vg0/data overflowed"), "{said}");
    assert!(!said.contains("Run the backup again"), "{said}");
    assert_eq!(hook_calls(&machine), "pause, resume pending, report failed, pause, resume stored, report stored");
    assert_eq!(machine.readings(), ["disk=live"]);
    assert_eq!(machine.in_restored("cat file; ls ../snapshots"), "paused");
    assert_eq!(machine.health(), "good");

    machine.sh("echo thick >state");
    machine.set_hooks("");
    assert_live_and_paused(&machine, "an earlier LVM snapshot overflowed");

    // The warning has advised adding free space.
    machine.sh("echo thick roomy >state");
    machine.back_up("").well();
    assert_eq!(machine.readings(), ["disk=lvm"]);
}

#[test]
#[ignore = "needs root, python3 and xfsprogs"]
fn restart_runs_all_hooks_in_between_and_finds_the_new_sources() {
    let machine = machine_with_lvm("thick");
    set_mounting_hooks(&machine, "after_upload", OVERFLOW);
    machine.install("pause", "echo pause >>hooks.log; echo dump >disk/db-$(grep -c pause hooks.log).sql");
    machine.fleet.set("cluster", &[&format!("sources={}", machine.fleet.file("disk/db-*.sql"))]);
    back_up(&machine);
    let first = "attach, pause, resume pending, report failed, detach failed";
    assert_eq!(hook_calls(&machine), format!("{first}, attach, pause, resume stored, report stored, detach stored"));
    assert_eq!(machine.in_restored("ls"), "db-1.sql\ndb-2.sql");
    assert_eq!(machine.health(), "good");
}

#[test]
#[ignore = "needs root, python3 and xfsprogs"]
fn failure_of_a_before_hook_at_a_restart_keeps_its_cause() {
    let machine = machine_with_lvm("thick");
    machine.set_hooks(OVERFLOW);
    machine.install("pause", "test ! -e hooks.log");
    assert_eq!(machine.back_up("").code, 1);
    assert_eq!(hook_calls(&machine), "resume pending, report failed, resume failed, report failed");
    let shown = machine.fleet.operator(&["client", "show", "c"]).well().to_string();
    assert!(shown.contains("a `before` hook failed"), "{shown}");
}

#[test]
#[ignore = "needs root, python3 and xfsprogs"]
fn restart_pauses_nothing_while_the_storage_is_down() {
    let machine = machine_with_lvm("thick");
    machine.set_hooks(OVERFLOW);
    machine.install("pause", "echo pause >>hooks.log");
    machine.install("report", &format!("kill -9 {}", machine.fleet.storage.id()));
    assert_eq!(machine.back_up("--retry-for 1s").code, 1);
    assert_eq!(hook_calls(&machine), "pause, resume pending");
}

#[test]
#[ignore = "needs root, python3 and xfsprogs"]
fn backup_that_loses_its_snapshots_twice_reads_live() {
    let machine = machine_with_lvm("thick roomy");
    machine.set_hooks(OVERFLOW);
    let said = back_up(&machine);
    assert!(said.contains("lost its file system snapshots repeatedly"), "{said}");
    assert_eq!(machine.in_restored("cat file; ls ../snapshots"), "old");
}

#[test]
#[ignore = "needs root, python3 and xfsprogs"]
fn lack_of_space_for_an_lvm_snapshot_is_named() {
    let machine = machine_with_lvm("thick");
    group_without_free_space_causes_no_warning(&machine);
    filling_thin_pool_restarts_the_backup_without_its_snapshot(&machine);
    overflow_of_a_required_snapshot_is_named_instead_of_its_read_error(&machine);
}

fn group_without_free_space_causes_no_warning(machine: &Machine) {
    machine.sh("echo thick full >state");
    assert_quietly_live(machine, "vg0 has too little free space");
}

fn filling_thin_pool_restarts_the_backup_without_its_snapshot(machine: &Machine) {
    machine.sh("echo thin >state");
    machine.set_hooks("echo thin full >state");
    let latest = || machine.fleet.client("c", &["snapshot", "show", "latest"]).well()["id"].clone();
    let before = latest();
    let said = back_up(machine);
    assert_ne!(latest(), before);
    assert!(said.contains("start again: the thin pool vg0/pool is over 95% full"), "{said}");
    assert_eq!(machine.readings(), ["disk=live"]);
}

fn overflow_of_a_required_snapshot_is_named_instead_of_its_read_error(machine: &Machine) {
    machine.sh("echo thick >state");
    machine.set_hooks(OVERFLOW);
    machine.back_up("--fs-snapshot required").fails(1, "invalid", &["vg0/data overflowed", "Run the backup again"]);
}

#[test]
#[ignore = "needs root, python3 and xfsprogs"]
fn thick_snapshot_does_not_keep_a_full_volume_from_growing() {
    let machine = machine_with_lvm("thick");
    machine.fleet.set("cluster", &["exclude+=filler"]);
    machine
        .set_hooks("test -e disk/filler || fallocate -l $(($(df --output=avail disk | tail -1) - 6000))K disk/filler");
    let said = back_up(&machine);
    assert!(said.contains("was given up to let lvextend enlarge it"), "{said}");
    assert_live_and_paused(&machine, "over 90% full");
    machine.back_up("--fs-snapshot required").well();
}

#[test]
#[ignore = "needs root, python3 and xfsprogs"]
fn volume_of_the_storage_gets_no_thick_snapshot() {
    let mut machine = machine_with_lvm("thick");
    machine.fleet.storage.kill();
    machine.sh(r#"mv storage disk; sed -i '/^data_dir/s|/storage"|/disk/storage"|' storage.toml"#);
    machine.fleet.restart_storage();
    machine.fleet.set("cluster", &["exclude+=storage"]);
    assert_quietly_live(&machine, &format!("the storage in {}", machine.fleet.file("disk/storage")));

    machine.back_up("--fs-snapshot required").well();
    machine.sh("echo thin >state");
    machine.back_up("").well();
    assert_eq!(machine.readings(), ["disk=lvm"]);
}

#[test]
#[ignore = "needs root, python3 and e2fsprogs"]
fn zfs_datasets_of_containers_and_the_top_of_the_boot_pool_are_read_live() {
    let machine = machine_with("ext4");
    machine.sh("truncate -s 8M child.img; mkfs.ext4 -q child.img; mkdir -p disk/child disk/top disk/zfs/graph/1f
        mount -o loop child.img disk/child; mount -t tmpfs none disk/top; mount -t tmpfs none disk/zfs/graph/1f");
    // The backup gets a mount table in which these are datasets, and /boot is in the pool of `disk/top`.
    machine.sh(r#"sed -e "\| $FLEET/disk |s| - .*| - zfs tank/disk rw|" \
        -e "\| $FLEET/disk/child |s| - .*| - zfs tank/disk/child rw|" \
        -e "\| $FLEET/disk/top |s| - .*| - zfs bpool rw|" \
        -e "\| $FLEET/disk/zfs/graph/1f |s| - .*| - zfs tank/1f rw|" -e '\| /boot[ /]|d' /proc/self/mountinfo >mountinfo
        echo "0 $(findmnt -no ID /) 0:0 / /boot rw - zfs bpool/BOOT rw" >>mountinfo; echo well >state"#);
    install(&machine, &["zfs", "mount"]);
    machine.sh("touch disk/top/file");
    let script = r#"exec unshare --mount sh -ec \
        'mount --bind mountinfo /proc/$$/mountinfo; exec "$NUTHATCH" snapshot create 2>&1'"#;
    let done = run(&mut machine.shell(script));
    assert!(done.code == 0 && done.stdout.contains("GRUB") && !done.stdout.contains("Warning"), "{done:?}");
    assert_eq!(machine.readings(), ["disk/top=live", "disk/zfs/graph/1f=live", "disk=zfs", "disk/child=zfs"]);
}

#[test]
#[ignore = "needs root, python3 and e2fsprogs"]
fn top_of_the_boot_pool_needs_no_snapshot_if_it_holds_only_mount_points() {
    let machine = machine_with("ext4");
    machine.sh("truncate -s 8M child.img; mkfs.ext4 -q child.img; mkdir disk/top; mount -t tmpfs none disk/top
        mkdir -p disk/top/data/child disk/top/unmounted; mount -o loop child.img disk/top/data/child
        echo guest >disk/top/data/child/file; echo well >state");
    machine.sh(r#"sed -e "\| $FLEET/disk |s| - .*| - zfs tank/disk rw|" \
        -e "\| $FLEET/disk/top |s| - .*| - zfs tank rw|" \
        -e "\| $FLEET/disk/top/data/child |s| - .*| - zfs tank/disk/top/data/child rw|" \
        -e '\| /boot[ /]|d' /proc/self/mountinfo >mountinfo
        echo "0 $(findmnt -no ID /) 0:0 / /boot rw - zfs tank/BOOT rw" >>mountinfo"#);
    install(&machine, &["zfs", "mount"]);
    machine.set_hooks("");
    machine.fleet.set("cluster", &["fs_snapshot=required"]);
    let script = r#"exec unshare --mount sh -ec \
        'mount --bind mountinfo /proc/$$/mountinfo; exec "$NUTHATCH" snapshot create --json'"#;
    run(&mut machine.shell(script)).well();
    assert_eq!(machine.readings(), ["disk=zfs", "disk/top/data/child=zfs", "disk/top=live"]);
    assert_eq!(hook_calls(&machine), "pause, resume pending, report stored");

    machine.sh("touch disk/top/data/file");
    let child = machine.fleet.file("disk/top/data/child");
    run(&mut machine.shell(script)).fails(1, "invalid", &["GRUB", &format!("such as {child}, as sources")]);
    machine.fleet.set("cluster", &["exclude+=top", &format!("sources+={child}")]);
    run(&mut machine.shell(script)).well();
    assert_eq!(machine.in_restored("cat top/data/child/file"), "guest");
}
