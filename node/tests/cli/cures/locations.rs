//! The cures for the health issues that a copy shares with a primary, and for a copy that is missing, late or failing.

use std::fs;

use serde_json::Value;

use super::{
    advice::{Advice, Issue},
    cluster_with_laptop,
};
use crate::{
    backup::{deduplication::published, local_disk_faults::SmallDisk},
    storage::{
        providers::proxy::{Proxy, Quirk},
        trash::open_store,
    },
    support::{
        agent::eventually,
        fleet::{Fleet, Node, put},
        trees::{Noise, put_noise_files},
    },
};

/// The options with which a test serves a disk.
const DISK_OPTIONS: [&str; 6] = ["--any-dir", "--no-service", "--address", "127.0.0.1", "--port", "0"];

/// A cluster whose machine `laptop` has one snapshot.
fn with_snapshot() -> Fleet {
    let fleet = cluster_with_laptop(&[]);
    back_up(&fleet, 1);
    fleet
}

fn back_up(fleet: &Fleet, seed: u64) {
    put_noise_files(&fleet.path("laptop-files"), Noise { mebibytes: 1, seed });
    fleet.client("laptop", &["backup"]).well();
    published(fleet);
}

/// Starts a second built-in storage, which accepts the primary's credential.
pub fn start_far(fleet: &Fleet) -> Node {
    let config = fleet.path("far.toml");
    let primary = fs::read_to_string(fleet.path("storage.toml")).unwrap();
    let address = fleet.storage.said[0].trim_start_matches("http://");
    put(&config, &primary.replace(&fleet.file("storage"), &fleet.file("far")).replace(address, "127.0.0.1:0"));
    put(&fleet.path("key"), "aws_access_key_id = the-access-key\naws_secret_access_key = the-secret-key\n");
    Node::start(&config, &["serving "])
}

/// Adds the copy `far` at this server, and fills it.
fn add_far(fleet: &Fleet, endpoint: &str) {
    let url = format!("{endpoint}/bucket/fleet");
    let key = fleet.file("key");
    fleet.operator(&["storage", "copy", "add", "far", "--endpoint", &url, "--credentials-file", &key]).well();
    fleet.operator(&["storage", "copy", "run", "far"]).well();
}

/// Adds the copy `usb` in the directory of that name, as the note about a missing copy advises.
fn add_usb(fleet: &Fleet) {
    let no_copy = Issue::of_cluster(fleet, "no_copy");
    let add = no_copy.advice("has no second copy").command("storage copy add");
    add.filling("NAME", "usb").filling("DIR", &fleet.file("usb")).adding(&DISK_OPTIONS).run();
    no_copy.assert_clears();
}

#[tokio::main(flavor = "current_thread")]
async fn delete_all_objects(fleet: &Fleet, far: &Node) {
    let store = open_store(fleet, &far.said[0], "bucket");
    for (path, _) in store.list("").await.unwrap() {
        store.delete(&path).await.unwrap();
    }
}

/// Whether `status` says that the only copy has the backups.
fn is_complete(fleet: &Fleet) -> bool {
    fleet.operator(&["status"]).well()["storages"][0]["copies"][0]["complete_ms"].is_u64()
}

#[test]
#[ignore = "variation"]
pub fn advice_cures_a_copy_whose_bucket_expires_or_deletes_at_once() {
    let fleet = with_snapshot();
    let far = start_far(&fleet);
    let proxy = Proxy::start(&far.said[0], &[Quirk::Expiration, Quirk::NoTrash]);
    add_far(&fleet, &proxy.endpoint);
    let check = fleet.operator(&["storage", "check", "far", "--credentials-file", &fleet.file("key")]);
    assert!(check.code == 1 && check.stdout.contains("old-backups"), "{check:?}");

    let lifecycle = Issue::of_cluster(&fleet, "lifecycle");
    let advice = lifecycle.advice("The copy far is set to destroy its backups");
    advice.says("Remove that expiration");
    proxy.set(&[Quirk::NoTrash]);
    advice.command("storage copy run").run();
    lifecycle.assert_clears();

    let deletion = Issue::of_cluster(&fleet, "configuration");
    let advice = deletion.advice("The copy far deletes without delay");
    advice.says("Turn on bucket versioning");
    proxy.set(&[]);
    advice.command("storage copy run").run();
    deletion.assert_clears();
}

#[test]
#[ignore = "variation"]
pub fn advice_cures_an_emptied_and_a_stopped_copy() {
    let fleet = with_snapshot();
    let mut far = start_far(&fleet);
    add_far(&fleet, &far.said[0]);
    let failing = Issue::of_cluster(&fleet, "copy_failing");
    assert!(is_complete(&fleet));

    delete_all_objects(&fleet, &far);
    let advice = failing.advice("no longer holds the repository");
    assert!(!is_complete(&fleet));
    advice.command("node restore-trash").filling("FILE", &fleet.file("far.toml")).run();
    advice.command("storage copy run").run();
    failing.assert_clears();
    assert!(is_complete(&fleet));

    fs::rename(fleet.path("far/objects/buckets/bucket/fleet"), fleet.path("lost")).unwrap();
    let advice = failing.advice("no longer holds the repository");
    advice.command("storage copy add").filling("FILE", &fleet.file("key")).run();
    advice.command("storage copy run").run();
    failing.assert_clears();
    fleet.client("laptop", &["restore", "latest", &fleet.file("target"), "--from-copy", "far"]).well();
    fleet.assert_restored("laptop-files", "target");

    far.kill();
    assert_eq!(fleet.operator(&["storage", "copy", "run", "far"]).code, 1);
    let advice = failing.advice("has been failing since");
    assert!(is_complete(&fleet), "an outage loses nothing");
    let mut far = Node::start(&fleet.path("far.toml"), &["serving "]);
    advice.command("storage copy run").run();
    failing.assert_clears();

    // The primary has already read the secret, and keeps the old one.
    far.kill();
    put(&fleet.path("secret"), "another-secret-key\n");
    put(&fleet.path("key"), "aws_access_key_id = the-access-key\naws_secret_access_key = another-secret-key\n");
    let _far = Node::start(&fleet.path("far.toml"), &["serving "]);
    assert_eq!(fleet.operator(&["storage", "copy", "run", "far"]).code, 1);
    let advice = failing.advice("has been failing since");
    advice.says("credential has changed").command("storage copy add").filling("FILE", &fleet.file("key")).run();
    advice.command("storage copy run").run();
    failing.assert_clears();
}

#[test]
pub fn advice_cures_a_missing_and_a_late_copy() {
    let fleet = with_snapshot();
    fs::create_dir(fleet.path("usb")).unwrap();
    add_usb(&fleet);
    fleet.operator(&["storage", "copy", "set", "usb", "--max-age", "8s"]).well();

    let advice = Issue::of_cluster(&fleet, "copy_late").advice("The copy usb");
    advice.says("Plug its disk in");
    // Each round ends the lateness for a moment only. They repeat, so a slow machine gets to see that too.
    let warnings_after_round = || {
        advice.command("storage copy run").run();
        fleet.operator(&["status"]).well()["warnings"].clone()
    };
    eventually(warnings_after_round, |warnings| *warnings == Value::Array(Vec::new()));
}

#[test]
#[ignore = "needs root"]
fn advice_cures_an_unplugged_disk_that_is_short_of_space_or_full() {
    let fleet = with_snapshot();
    let _disk = SmallDisk::mount(fleet.path("usb"), "40m");
    put_noise_files(&fleet.path("usb/videos"), Noise { mebibytes: 34, seed: 7 });
    add_usb(&fleet);
    let low = Issue::of_cluster(&fleet, "storage_low");
    let full = Issue::of_cluster(&fleet, "storage_full");

    let advice = low.advice("The copy usb is running out of space");
    advice.says("remove other files");
    fs::remove_dir_all(fleet.path("usb/videos")).unwrap();
    advice.command("storage copy run").run();
    low.assert_clears();

    put_noise_files(&fleet.path("usb/videos"), Noise { mebibytes: 36, seed: 7 });
    put_noise_files(&fleet.path("laptop-files/more"), Noise { mebibytes: 2, seed: 8 });
    back_up(&fleet, 2);
    assert_eq!(fleet.operator(&["storage", "copy", "run", "usb"]).code, 1);
    let advice = full.advice("The copy usb is full");
    assert_eq!(fleet.operator(&["status"]).code, 0, "backups still work");
    advice.command("storage copy free").run().says("Add --yes");
    advice.says("remove other files");
    fs::remove_dir_all(fleet.path("usb/videos")).unwrap();
    advice.command("storage copy run").run();
    full.assert_clears();
}

#[test]
#[ignore = "variation"]
pub fn advised_promotion_replaces_a_primary_that_stays_down() {
    let mut fleet = with_snapshot();
    let far = start_far(&fleet);
    add_far(&fleet, &far.said[0]);
    fleet.storage.kill();

    let unreachable = Issue::of_cluster(&fleet, "storage_unreachable");
    // The advice has a date, which JSON writes in another form.
    let advice = Advice::printed(&fleet, &["status", "--verbose"], 1);
    advice.says("cannot be restored until the old primary returns");
    advice.command("storage copy promote").run().says("--yes");
    advice.command("storage copy promote").adding(&["--yes"]).run();
    unreachable.assert_clears();
    fleet.client("laptop", &["backup"]).well();
}
