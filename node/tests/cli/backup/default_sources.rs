//! The default sources of a whole machine, which is a small root directory in a private mount namespace.

use std::{fs, os::unix::fs::symlink};

use crate::{
    cures::advice::Issue,
    support::{
        fleet::{Done, Fleet, nuthatch, put, run},
        host::isolated,
        trees::put_noise,
    },
};

/// Mounts the directories `disks/NAME` of `$DISKS` at `/NAME`, and runs the program in the root directory.
const ENTER: &str = r#"set -e; mount --bind root root
mount --bind -o ro /usr root/usr; mount -t tmpfs none root/usr/local
mount --rbind /dev root/dev; mount --rbind /proc root/proc; mount --bind pc root/keys
mount --bind -o ro "$0" root/run/nuthatch
mount -t tmpfs none root/scratch; echo x >root/scratch/file
for disk in $DISKS; do mount -o loop "$disk.img" "root/$disk"; done
exec chroot root /run/nuthatch "$@" --data-dir /keys --json"#;

fn on_machine(fleet: &Fleet, disks: &str, args: &[&str]) -> Done {
    let mut command = isolated("unshare");
    command.args(["--mount", "sh", "-c", ENTER]).arg(nuthatch().get_program()).args(args);
    run(command.current_dir(fleet.path("")).env("DISKS", disks).env("TMPDIR", "/run"))
}

fn make_disk(fleet: &Fleet, name: &str, bytes: usize) {
    put_noise(&fleet.path(&format!("{name}/file")), name, bytes);
    fs::create_dir(fleet.path(&format!("root/{name}"))).unwrap();
    let image = fleet.file(&format!("{name}.img"));
    assert_eq!(run(isolated("mkfs.ext4").args(["-q", "-d", &fleet.file(name), &image, "16M"])).code, 0);
}

#[test]
#[ignore = "needs root"]
pub fn new_disks_are_backed_up_or_wait() {
    let fleet = Fleet::ready();
    fleet.enroll("pc", &fleet.token(&[])).well();
    fleet.set("client:pc", &["quota=2MB"]);
    for directory in ["usr", "dev", "proc", "keys", "scratch"] {
        fs::create_dir_all(fleet.path(&format!("root/{directory}"))).unwrap();
    }
    for directory in ["bin", "lib", "lib64"] {
        symlink(format!("usr/{directory}"), fleet.path(&format!("root/{directory}"))).unwrap();
    }
    for file in ["run/nuthatch", "etc/fstab", "work/note"] {
        put(&fleet.path(&format!("root/{file}")), "\n");
    }
    for (name, bytes) in [("data", 1_200_000), ("films", 3_000_000), ("music", 3_000_000)] {
        make_disk(&fleet, name, bytes);
    }
    let has = |path: &str| fleet.client("pc", &["snapshot", "ls", &format!("latest:{path}")]).code == 0;

    on_machine(&fleet, "data", &["backup"]).well();
    assert!(has("/data/file") && has("/work/note") && !has("/scratch/file") && !has("/keys"));

    // The first disk would no longer fit either, but the snapshots show that it is stored.
    fs::remove_file(fleet.path("pc/found-sources")).unwrap();
    assert_eq!(on_machine(&fleet, "data films music", &["backup"]).code, 3);
    assert!(has("/data/file") && !has("/films/file"));
    let waiting = Issue::of_machine(&fleet, "pc", "disk_waiting");
    waiting.advice("/films is not backed up").says("nuthatch policy set client:pc exclude+=/films");
    assert_eq!(fleet.operator(&["client", "show", "pc"]).json()["health"], "disk_waiting");

    fleet.set("client:pc", &["exclude+=/films"]);
    assert_eq!(on_machine(&fleet, "data films music", &["backup"]).code, 3);
    waiting.advice("/music is not backed up").command("policy set").run();
    on_machine(&fleet, "data films music", &["backup"]).well();
    waiting.assert_clears();
    assert!(has("/music/file") && !has("/films/file"));

    fleet.set("client:pc", &["quota=none"]);
    let unmounted = on_machine(&fleet, "music", &["backup"]);
    assert!(unmounted.code == 3 && unmounted.stdout.contains("check that its disk is mounted"), "{unmounted:?}");
}
