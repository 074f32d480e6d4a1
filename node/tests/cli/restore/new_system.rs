//! Tests of `recover --new-system`. `.ci/system` restores a real system and boots it.

use std::{fs, os::unix::fs::MetadataExt as _};

use crate::emergencies::{
    lost_machine::{fleet_with_kit, recover},
    recovery_kits::words,
};

#[test]
fn new_system_gets_the_keys_and_continues_as_the_old_client() {
    let (fleet, kit) = fleet_with_kit();
    let root = fleet.file("root");
    let restore =
        || recover(&fleet, "rescue", &kit, &["--to", &root, "--new-system", "--overwrite=if-changed", "--yes"]);
    restore().fails(1, "invalid", &["needs Linux and a backup of /"]);
    assert!(!fleet.path("root").exists());
    fleet.client("rescue", &["recover", "--abandon"]).well();

    // A backup of this machine's root directory would record its disks.
    let mut archive = tar::Builder::new(fs::File::create(fleet.path("system.tar")).unwrap());
    for directory in [".", "etc", "usr"] {
        archive.append_dir(directory, fleet.path("source/thesis")).unwrap();
    }
    archive.finish().unwrap();
    fleet.client("rescue", &["import", "tar", &fleet.file("system.tar"), "--source", "/", "--time", "0s"]).well();

    // Neither a link that leads out of the system nor the keys of another client are written to.
    fs::create_dir_all(fleet.path("root")).unwrap();
    std::os::unix::fs::symlink(fleet.path("source"), fleet.path("root/var")).unwrap();
    restore().fails(1, "invalid", &["is a link or a file"]);
    fs::remove_file(fleet.path("root/var")).unwrap();
    let data_dir = "root/var/lib/nuthatch";
    fleet.typing(data_dir, &["enroll", "--name", "other"], &fleet.token(&[])).well();
    restore().fails(1, "invalid", &["the keys of another client"]);
    fs::remove_dir_all(fleet.path("root/var")).unwrap();

    restore().well();
    restore().well();
    let mode = |path: &str| fleet.path("root").join(path).metadata().unwrap().mode() & 0o7777;
    assert_eq!(
        ["var", "var/lib", "var/lib/nuthatch", "var/lib/nuthatch/client"].map(mode),
        [0o755, 0o755, 0o700, 0o600]
    );
    let before = fleet.operator(&["client", "show", "a"]).well()["snapshots"].as_u64().unwrap();
    fleet.back_up(data_dir).well();
    assert_eq!(fleet.operator(&["client", "show", "a"]).well()["snapshots"], before + 1);
}

#[test]
#[ignore = "variation"]
fn a_new_kit_reaches_the_new_system_although_the_restore_stops() {
    let (fleet, kit) = fleet_with_kit();
    let options = ["--to", &fleet.file("root"), "--new-system", "--overwrite=if-changed", "--new-kit", "--yes"];
    recover(&fleet, "rescue", &kit, &options).fails(1, "invalid", &["needs Linux and a backup of /"]);
    fs::remove_dir_all(fleet.path("rescue")).unwrap();
    recover(&fleet, "rebooted", &words(&fleet, "root/var/lib/nuthatch"), &["--yes"]).well();
}
