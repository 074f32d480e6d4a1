//! Backups of volumes that cannot have a snapshot.

use testkit::Process;

use super::Machine;
use crate::support::{
    agent::eventually,
    fleet::{put, run},
};

/// Writes a counter into each megabyte of a file in turn. At any moment the counters fall by at most one.
const WRITER: &str = "
import itertools, os, time
file = os.open('disk/image', os.O_WRONLY)
for counter in itertools.count(1):
    for block in range(12):
        os.pwrite(file, counter.to_bytes(8, 'little'), block << 20)
    open('writing', 'w').close()
    time.sleep(0.002)
";

fn start_writer(machine: &Machine) -> Process {
    put(&machine.fleet.path("writer.py"), WRITER);
    machine.sh("head -c 12M /dev/urandom >disk/image");
    let writer = Process(machine.shell("exec python3 writer.py").spawn().unwrap());
    eventually(|| machine.fleet.path("writing").exists(), |is_writing| *is_writing);
    writer
}

#[test]
#[ignore = "needs root, python3 and xfsprogs"]
fn file_that_is_rewritten_on_xfs_is_restored_as_of_one_moment() {
    let machine = Machine::with_disk("xfs");
    let writer = start_writer(&machine);
    machine.back_up("").well();
    drop(writer);
    assert_eq!(machine.readings(), ["disk=live", "disk/image=reflink"]);
    assert_eq!(machine.in_restored("ls -A; ls -A ../disk"), "image\nimage");
    let image = std::fs::read(machine.fleet.path("out/image")).unwrap();
    let counters: Vec<u64> = image.chunks(1 << 20).map(|it| u64::from_le_bytes(it[..8].try_into().unwrap())).collect();
    assert!(counters.is_sorted_by(|a, b| a >= b) && counters[0] - counters[11] <= 1, "{counters:?}");

    // A clone of one file of a database would only hide that the database is inconsistent.
    machine.sh("touch disk/PG_VERSION; rm writing");
    let writer = start_writer(&machine);
    eventually(|| machine.back_up(""), |done| done.code == 3);
    drop(writer);

    machine.fleet.set("cluster", &["fs_snapshot=required"]);
    machine.set_hooks("");
    machine.back_up("").fails(1, "invalid", &["has no file system snapshot", "fs_snapshot=auto"]);
    assert_eq!(machine.sh("cat hooks.log"), "pause\nresume failed\nreport failed");
    assert_eq!(machine.health(), "failing");
}

#[test]
#[ignore = "needs python3"]
fn torn_file_is_a_health_issue_and_its_restore_warns() {
    let machine = Machine::new();
    machine.fleet.set("cluster", &["fs_snapshot=off"]);
    machine.back_up("--fs-snapshot always").fails(2, "usage", &["off, auto or required"]);
    for sources in ["", "disk"] {
        let writer = start_writer(&machine);
        machine.back_up(&format!("{sources} --set allow_inconsistent=image")).well();
        let torn = eventually(|| machine.back_up(sources), |done| done.code == 3);
        assert!(torn.stdout.contains("1 file changed during the backup"), "{torn:?}");
        drop(writer);
        assert_eq!(machine.health(), "inconsistent");
        assert_eq!(machine.readings(), ["disk=live"]);
        let restored = run(&mut machine.shell("rm -rf out writing; \"$NUTHATCH\" restore latest out"));
        assert!(restored.stderr.contains("disk/image changed while it was backed up"), "{restored:?}");
        let dumped = run(&mut machine.shell("\"$NUTHATCH\" dump latest:disk/image >/dev/null"));
        assert_eq!([restored.code, dumped.code], [3, 3], "{dumped:?}");
        machine.back_up(sources).well();
        assert_eq!(machine.health(), "good");
    }
}
