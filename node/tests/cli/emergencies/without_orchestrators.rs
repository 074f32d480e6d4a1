//! Tests of restoring without orchestrators, from the storage, a read credential and a copy of the client's keys.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path};

use serde_json::json;

use crate::{
    backup::deduplication::{number, objects, two_clients},
    support::{
        fleet::{Done, Fleet, nuthatch, put, run},
        trees::{SMALL_BYTES, assert_same_content, put_noise, put_small_files, restored_path},
        waits::await_published,
    },
};

/// The directory that has nothing but a copy of a client's keys.
const KEYS: &str = "copy";

/// A command with nothing but copied keys and the storage.
fn read(fleet: &Fleet, prefix: &str, args: &[&str]) -> Done {
    let mut command = nuthatch();
    command.args(args).arg("--json").arg("--data-dir").arg(fleet.path(KEYS));
    command.args(["--from-storage", &fleet.storage.said[0], "--bucket", "bucket", "--prefix", prefix]);
    command.arg("--access-key-file").arg(fleet.path("access"));
    command.arg("--secret-key-file").arg(fleet.path("secret"));
    run(&mut command)
}

fn copy_keys(fleet: &Fleet, client: &str) {
    fs::create_dir_all(fleet.path(KEYS)).unwrap();
    fs::copy(fleet.path(client).join("client"), fleet.path(KEYS).join("client")).unwrap();
}

/// Restores the newest snapshot, and compares it with what was backed up.
fn restores(fleet: &Fleet, source: &Path, target: &str) {
    let target = fleet.path(target);
    let done = read(fleet, "fleet", &["restore", "latest", target.to_str().unwrap()]).well();
    assert_eq!(done["problems"], 0, "{done}");
    let below = restored_path(source, &target);
    assert_same_content(source, &below);
    let of = |root: &Path, name: &str| fs::symlink_metadata(root.join(name)).unwrap();
    for name in ["f0", "own", "other name", "link"] {
        let before = of(source, name);
        let after = of(&below, name);
        let summarize = |found: &fs::Metadata| (found.mode(), found.mtime(), found.mtime_nsec(), found.nlink());
        assert_eq!(summarize(&before), summarize(&after), "{name}");
    }
    assert_eq!(of(&below, "own").ino(), of(&below, "other name").ino());
}

#[test]
fn restore_from_the_storage_needs_no_orchestrator() {
    let mut fleet = Fleet::ready();
    two_clients(&fleet);
    let source = fleet.path("source");
    let path = source.to_str().unwrap().to_owned();
    put_small_files(&source, 5);
    fleet.back_up("a").well();
    wrong_storage_location_or_keys_are_reported(&fleet);

    // A second backup adds another pack, with a file of several chunks.
    put_noise(&source.join("large"), "large", 5 << 20);
    fleet.back_up("a").well();
    await_published(&fleet.path("home"));
    // Nearly all that it needs lies in packs of the other.
    put(&source.join("own"), "only the second has this\n");
    fs::hard_link(source.join("own"), source.join("other name")).unwrap();
    std::os::unix::fs::symlink("own", source.join("link")).unwrap();
    let backup = |word: &str| {
        put(&source.join("word"), word);
        fleet.client("b", &["snapshot", "create", &path]).well()
    };
    let made = ["first", "second", "third"].map(backup);
    assert!(number(&made[0], "bytes_stored") < SMALL_BYTES / 2, "{}", made[0]);

    copy_keys(&fleet, "b");
    fleet.orchestrator.kill();
    for name in ["orchestrator", "home", "a", "b"] {
        fs::remove_dir_all(fleet.path(name)).unwrap();
    }
    let before = objects(&fleet, "");

    let listed = read(&fleet, "fleet", &["snapshot", "list"]).well();
    let ids = |listed: &serde_json::Value| {
        let snapshots = listed["snapshots"].as_array().unwrap().clone();
        snapshots.iter().map(|snapshot| snapshot["id"].clone()).collect::<Vec<_>>()
    };
    assert_eq!(ids(&listed), made.each_ref().map(|done| done["snapshot"].clone()));
    assert_eq!((&listed["missing"], &listed["damaged"]), (&json!([]), &json!([])), "{listed}");
    let found = read(&fleet, "fleet", &["snapshot", "ls", "latest", &path]);
    assert!(found.stdout.contains("other name"), "{found:?}");
    assert_eq!(read(&fleet, "fleet", &["verify", "--read-data"]).well()["damages"], 0);
    restores(&fleet, &source, "target");

    // A restore does not need the index either.
    let (segments, others): (Vec<_>, Vec<_>) =
        before.into_iter().partition(|path| path.to_string_lossy().contains("/index/"));
    for path in segments.iter() {
        fs::remove_file(path).unwrap();
    }
    restores(&fleet, &source, "without-index");
    assert_eq!(read(&fleet, "fleet", &["verify", "--read-data"]).well()["damages"], 0);

    // Nothing was written, neither to the storage nor beside the keys.
    assert_eq!(objects(&fleet, ""), others);
    let kept: Vec<_> = fs::read_dir(fleet.path(KEYS)).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(kept, ["client"]);

    // A snapshot that has disappeared from the storage is detected.
    let second = made[1]["snapshot"].as_str().unwrap();
    fs::remove_file(others.iter().find(|path| path.to_string_lossy().contains(second)).unwrap()).unwrap();
    let listed = read(&fleet, "fleet", &["snapshot", "list"]).well();
    assert_eq!((ids(&listed).len(), &listed["missing"]), (2, &json!([2])), "{listed}");
    read(&fleet, "fleet", &["verify"]).fails(1, "corrupt", &["1 damaged or missing object found"]);
}

/// Expects that `a` has one snapshot, and `b` has none.
fn wrong_storage_location_or_keys_are_reported(fleet: &Fleet) {
    read(fleet, "fleet", &["snapshot", "list"]).fails(1, "not_found", &["keys", KEYS, "--data-dir"]);
    fs::create_dir(fleet.path(KEYS)).unwrap();
    read(fleet, "fleet", &["snapshot", "list"]).fails(1, "invalid", &["keys", KEYS, "`client`"]);
    copy_keys(fleet, "b");
    read(fleet, "fleet", &["snapshot", "list"]).fails(1, "not_found", &["bucket/fleet", "no snapshot of client"]);
    copy_keys(fleet, "a");
    read(fleet, "other", &["snapshot", "list"]).fails(1, "not_found", &["bucket/other", "no repository"]);
    assert_eq!(read(fleet, "fleet", &["snapshot", "list"]).well()["snapshots"].as_array().map(Vec::len), Some(1));
    put(&fleet.path("secret"), "another\n");
    read(fleet, "fleet", &["snapshot", "list"]).fails(1, "denied", &["refused"]);
    put(&fleet.path("secret"), "the-secret-key\n");
    let args = ["snapshot", "list", "--json", "--access-key-file", "a", "--secret-key-file", "b"];
    let unused = run(&mut fleet.client_command("a", &args));
    unused.fails(2, "usage", &["--from-storage"]);
}
