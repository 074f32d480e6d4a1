//! The cures for missing and damaged objects.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::{advice::Issue, cluster_with_laptop};
use crate::{
    backup::deduplication::{number, objects, published},
    emergencies::recovery_kits::words,
    safety::retention::admin,
    support::{
        agent::eventually,
        fleet::{Fleet, Node, put},
        trees::{Noise, files_below, put_noise_files},
    },
};

#[test]
pub fn damage_is_repaired_from_the_advised_copy_and_in_the_copy() {
    let fleet = cluster_with_laptop(&["schedule=manual"]);
    back_up(&fleet, 1);
    let config = fleet.path("far.toml");
    let storage = "[storage]\nlisten = \"127.0.0.1:0\"\n";
    put(&config, &format!("data_dir = {:?}\nroles = [\"storage\"]\n{storage}", fleet.path("far")));
    let mut far = Node::start(&config, &["serving "]);
    let credential = fleet.file("far/objects/access/credentials");
    let location = format!("{}/nuthatch/copy --credentials-file {credential}", far.said[0]);
    admin(&fleet, &format!("storage copy add far --endpoint {location}")).well();
    admin(&fleet, "storage copy run far").well();

    far.kill();
    rot(&largest(objects(&fleet, "/pack/")));
    let restored = fleet.client("laptop", &["restore", "latest", &fleet.file("partial")]);
    assert!(restored.code != 0 && restored.stdout.contains("storage copy run far"), "{restored:?}");
    admin(&fleet, "storage copy run main --read").fails(1, "corrupt", &["storage copy run far"]);
    let snapshot = Issue::of_machine(&fleet, "laptop", "damaged");
    assert!(snapshot.advice("cannot be fully restored").text.starts_with("The copy \"far\""));
    let objects = Issue::of_cluster(&fleet, "objects_damaged");
    let advice = objects.advice("missing or damaged");
    advice.says("connect it");
    let _far = Node::start(&config, &["serving "]);
    advice.command("storage copy run").run();
    objects.assert_clears();
    snapshot.assert_clears();

    // Only the client's report can make the leader read the copy.
    let pack = largest(files_below(&fleet.path("far/objects/buckets")));
    let intact = fs::read(&pack).unwrap();
    rot(&pack);
    let verified = fleet.client("laptop", &["verify", "--read-data", "--from-copy", "far"]);
    assert!(verified.code == 1 && verified.stdout.contains("The primary may still have"), "{verified:?}");
    assert!(verified.stdout.contains("latest~1"), "{verified:?}");
    eventually(|| fs::read(&pack).is_ok_and(|bytes| bytes == intact), |is_repaired| *is_repaired);
}

#[test]
#[ignore = "variation"]
pub fn damage_that_a_prune_finds_is_reported_until_the_snapshot_is_given_up() {
    let fleet = cluster_with_laptop(&["schedule=manual"]);
    let lost = back_up(&fleet, 1);
    let pack = largest(objects(&fleet, "/pack/"));
    back_up(&fleet, 2);
    fs::remove_file(pack).unwrap();

    let pruned = admin(&fleet, "storage prune --now");
    assert!(pruned.code != 0 && format!("{pruned:?}").contains("restore-trash"), "{pruned:?}");
    let objects = Issue::of_cluster(&fleet, "objects_damaged");
    objects.advice("missing or damaged").says("no snapshot needs the damaged objects");
    let snapshot = Issue::of_machine(&fleet, "laptop", "damaged");
    let advice = snapshot.advice("An earlier snapshot");
    advice.command("snapshot forget").filling("ID", &lost).adding(&["--yes"]).run();

    snapshot.assert_clears();
    objects.assert_clears();
    admin(&fleet, "storage prune --now").well();
}

#[test]
#[ignore = "variation"]
fn pack_that_was_put_back_is_no_longer_damaged_after_a_reindex() {
    let fleet = cluster_with_laptop(&["schedule=manual"]);
    back_up(&fleet, 1);
    let pack = largest(objects(&fleet, "/pack/"));
    let intact = fs::read(&pack).unwrap();
    fs::write(&pack, vec![0; intact.len()]).unwrap();
    assert_eq!(fleet.client("laptop", &["verify", "--read-data"]).code, 1);
    let snapshot = Issue::of_machine(&fleet, "laptop", "damaged");

    fs::write(&pack, intact).unwrap();
    admin(&fleet, "storage prune main --disable --reindex").well();
    snapshot.assert_clears();
}

#[test]
#[ignore = "variation"]
fn snapshot_that_needs_only_the_intact_chunks_of_a_damaged_pack_is_whole() {
    let fleet = cluster_with_laptop(&["schedule=manual"]);
    let old = back_up(&fleet, 1);
    let pack = largest(objects(&fleet, "/pack/"));
    rot(&pack);
    let verified = fleet.client("laptop", &["verify", "--read-data"]).json();
    let is_f0_damaged = verified["damage_list"][0]["files"][0].as_str().unwrap().ends_with("f0");
    let snapshot = Issue::of_machine(&fleet, "laptop", "damaged");
    snapshot.advice("cannot be fully restored");
    let without_data = fleet.client("laptop", &["verify"]);
    assert_eq!(without_data.code, 1, "{without_data:?}");
    assert_eq!(without_data.json()["damage_list"][0]["files"], verified["damage_list"][0]["files"]);

    // No later backup stores this intact file again.
    fs::remove_file(fleet.path(if is_f0_damaged { "laptop-files/f1" } else { "laptop-files/f0" })).unwrap();
    let stored = number(&fleet.client("laptop", &["backup"]).well(), "bytes_stored");
    assert!(stored < 400_000, "the backup has stored intact chunks again: {stored} bytes");
    snapshot.assert_clears();

    admin(&fleet, "storage prune --now").well();
    assert!(!pack.exists());
    Issue::of_cluster(&fleet, "objects_damaged").assert_clears();
    fleet.client("laptop", &["restore", &old, &fleet.file("target")]).well();
    fleet.client("laptop", &["verify", "--read-data"]).well();
}

#[test]
#[ignore = "variation"]
fn damaged_pack_is_deleted_after_a_backup_has_stored_its_data_under_a_newer_key() {
    let fleet = cluster_with_laptop(&["schedule=manual"]);
    // This makes the first tree node one without files, whose id a rotation cannot change.
    fs::create_dir_all(fleet.path("laptop-files/folder/empty")).unwrap();
    let old = fleet.client("laptop", &["backup"]).well()["snapshot"].as_str().unwrap().to_owned();
    published(&fleet);
    put(&fleet.path("kit"), &words(&fleet, "laptop"));
    let tree_pack = largest(objects(&fleet, "/pack/"));
    let mut bytes = fs::read(&tree_pack).unwrap();
    bytes[40] ^= 1;
    fs::write(&tree_pack, bytes).unwrap();
    assert_eq!(fleet.client("laptop", &["verify", "--read-data"]).code, 1);
    let snapshot = Issue::of_machine(&fleet, "laptop", "damaged");
    snapshot.advice("cannot be fully restored");

    admin(&fleet, "domain rotate laptops --yes").well();
    fleet.client("laptop", &["backup"]).well();
    snapshot.assert_clears();
    published(&fleet);

    admin(&fleet, "storage prune --now").well();
    assert!(!tree_pack.exists());
    Issue::of_cluster(&fleet, "objects_damaged").assert_clears();
    fleet.client("laptop", &["verify", "--read-data"]).well();
    let kit = fleet.file("kit");
    let storage = fleet.file("storage/objects/buckets/bucket/fleet");
    fleet
        .client("friend", &["restore", &old, &fleet.file("target"), "--kit-file", &kit, "--from-storage", &storage])
        .well();
}

/// Backs up files that depend on `seed`, and returns the snapshot's id.
pub fn back_up(fleet: &Fleet, seed: u64) -> String {
    put_noise_files(&fleet.path("laptop-files"), Noise { mebibytes: 1, seed });
    let made = fleet.client("laptop", &["backup"]).well();
    published(fleet);
    made["snapshot"].as_str().unwrap().to_owned()
}

pub fn largest(files: Vec<PathBuf>) -> PathBuf {
    files.into_iter().max_by_key(|path| fs::metadata(path).map_or(0, |found| found.len())).unwrap()
}

fn rot(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(path, bytes).unwrap();
}
