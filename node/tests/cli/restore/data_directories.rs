//! Snapshots that contain a data directory: restores leave the one in use alone, and shares expose none.

use std::{fs, os::unix::fs::symlink};

use serde_json::json;

use crate::{
    emergencies::{lost_machine::recover, recovery_kits::words},
    support::fleet::{Fleet, put, run},
};

const DATA: &str = "source/home/data";
const OLD_KEYS: &str = "revoked keys\n";

/// A client `a` whose snapshot has a data directory at `DATA`, as those of release 0.1.0 do.
fn with_old_snapshot() -> Fleet {
    let fleet = Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    for name in ["client", "enroll", "presence", "only-in-the-snapshot"] {
        put(&fleet.path(DATA).join(name), OLD_KEYS);
    }
    put(&fleet.path("source/home/thesis"), "thesis\n");
    put(&fleet.path("source/code/client"), "a program that happens to have this name\n");
    put(&fleet.path("source/code/profile"), "another\n");
    fleet.back_up("a").well();
    fs::remove_dir_all(fleet.path("source/home")).unwrap();
    fs::create_dir(fleet.path("source/home")).unwrap();
    fleet
}

#[track_caller]
fn assert_keys_survived(fleet: &Fleet, data: &str) {
    assert_eq!(fs::read_to_string(fleet.path("source/home/thesis")).unwrap(), "thesis\n");
    assert!(!fleet.path(data).join("only-in-the-snapshot").exists());
    fleet.client(data, &["snapshot", "list"]).well();
}

#[test]
fn data_directory_in_a_snapshot_is_neither_shared_nor_restored_over_the_keys() {
    let fleet = with_old_snapshot();
    a_share_that_would_expose_a_data_directory_is_refused(&fleet);
    a_target_in_the_data_directory_is_refused(&fleet);
    restore_skips_the_data_directory_in_use_and_says_so(&fleet);
    recover_keeps_the_new_keys_where_the_snapshot_has_the_old_ones(&fleet);
}

fn a_share_that_would_expose_a_data_directory_is_refused(fleet: &Fleet) {
    let share = |path: &str| fleet.client("a", &["share", "create", &format!("latest:{}", fleet.file(path))]);
    for path in ["source", "source/home", DATA, "source/home/data/client"] {
        share(path).fails(1, "invalid", &["data directory", &fleet.file(DATA)]);
    }
    assert_eq!(run(&mut fleet.client_command("a", &["share", "create", "latest"])).code, 1);
    assert_eq!(fleet.client("a", &["share", "list"]).well()["shares"], json!([]));
    share("source/home/thesis").well();
    share("source/code").well();
}

fn a_target_in_the_data_directory_is_refused(fleet: &Fleet) {
    fs::create_dir(fleet.path("a/inner")).unwrap();
    symlink(fleet.path("a/inner"), fleet.path("link")).unwrap();
    let from = format!("latest:{}", fleet.file(DATA));
    for target in ["a", "a/new/below", "link", "link/new"] {
        let done = fleet.client("a", &["restore", &from, &fleet.file(target), "--overwrite", "always"]);
        done.fails(1, "invalid", &["data directory in use"]);
    }
    assert!(!fleet.path("a/new").exists() && fs::read_dir(fleet.path("a/inner")).unwrap().next().is_none());
    let kit = words(fleet, "a");
    recover(fleet, "new", &kit, &["--to", &fleet.file("new/files"), "--yes"]).fails(1, "invalid", &["data directory"]);
    fleet.client("a", &["snapshot", "list"]).well();
}

fn restore_skips_the_data_directory_in_use_and_says_so(fleet: &Fleet) {
    fs::rename(fleet.path("a"), fleet.path(DATA)).unwrap();
    symlink(fleet.path(DATA), fleet.path("alias")).unwrap();
    let source = fleet.file("source");
    let from = format!("latest:{}", fleet.file("source"));
    for (data, overwrite) in [(DATA, "if-changed"), ("alias", "always"), (DATA, "never")] {
        let done = fleet.client(data, &["restore", &from, &source, "--overwrite", overwrite]).well();
        assert_eq!(done["skipped_data_dirs"], json!([fleet.file(DATA)]), "{done}");
        assert!(done["notes"].to_string().contains("data directory in use"), "{done}");
        assert_keys_survived(fleet, DATA);
    }
    let only_keys = ["restore", &from, &source, "--overwrite", "always", "--path", "home/data"];
    fleet.client(DATA, &only_keys).fails(1, "invalid", &["none of the requested files"]);

    // The old keys can still be restored to another place.
    fleet.client(DATA, &["restore", &from, &fleet.file("elsewhere")]).well();
    assert_eq!(fs::read_to_string(fleet.path("elsewhere/home/data/client")).unwrap(), OLD_KEYS);
    fs::rename(fleet.path(DATA), fleet.path("a")).unwrap();
}

fn recover_keeps_the_new_keys_where_the_snapshot_has_the_old_ones(fleet: &Fleet) {
    // Everything is restored below `root`, where the new data directory has the place of the old one.
    let below = |path: &str| format!("root{}", fleet.file(path));
    let kit = words(fleet, "a");
    let data = below(DATA);
    fs::create_dir_all(fleet.path(&below("source/home"))).unwrap();
    for more in [&[][..], &["--overwrite", "always"]] {
        let done = recover(fleet, &data, &kit, &[&["--to", &fleet.file("root"), "--yes"], more].concat()).well();
        assert_eq!(done["restored"][0]["skipped_data_dirs"], json!([fleet.file(&data)]), "{done}");
        assert!(fleet.path(&below("source/home/thesis")).exists());
        assert!(!fleet.path(&data).join("only-in-the-snapshot").exists());
        fleet.client(&data, &["snapshot", "list"]).well();
    }
}
