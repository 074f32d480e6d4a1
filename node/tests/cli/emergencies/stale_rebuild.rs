//! Tests of a rebuild from a storage that is older than the cluster's secrets and machines.

use std::fs;

use rustix::process::Signal;

use crate::{
    emergencies::{lost_machine::recover, recovery_kits::words, recovery_tokens::token},
    support::{
        fleet::{Fleet, Node, bare_cluster, put},
        trees::copy_tree,
    },
};

const BUCKETS: &str = "storage/objects/buckets";

/// Copies the storage and the root key, as a disk that is then unplugged.
fn unplug(fleet: &Fleet) {
    // A rotation returns once a ledger backup has everything before it.
    fleet.operator(&["domain", "rotate", "laptops", "--yes"]).well();
    fleet.orchestrator.signal(Signal::STOP);
    fleet.storage.signal(Signal::STOP);
    copy_tree(&fleet.path(BUCKETS), &fleet.path("disk"));
    fleet.storage.signal(Signal::CONT);
    fleet.orchestrator.signal(Signal::CONT);
    fs::copy(fleet.path("home/root.json"), fleet.path("old-root.json")).unwrap();
}

/// Loses the server with its storage, and rebuilds the cluster from that disk.
fn rebuild_from_disk(fleet: &mut Fleet) {
    fleet.orchestrator.kill();
    fleet.storage.kill();
    for lost in ["home", "orchestrator", BUCKETS] {
        fs::remove_dir_all(fleet.path(lost)).unwrap();
    }
    fs::rename(fleet.path("disk"), fleet.path(BUCKETS)).unwrap();
    fleet.restart_storage();
    fleet.orchestrator = Node::start(&fleet.path("orchestrator.toml"), &["listening on ", "code "]);

    let node = format!("a={}#{}", fleet.orchestrator.said[0], fleet.orchestrator.said[1]);
    let command = ["cluster", "rebuild", "--yes", "--orchestrator", &node, "--root-key", &fleet.file("old-root.json")];
    let storage = ["--endpoint", &fleet.storage.said[0], "--bucket", "bucket", "--prefix", "fleet"];
    let credential = ["--access-key-file", &fleet.file("access"), "--secret-key-file", &fleet.file("secret")];
    fleet.rooted(&[&command[..], &storage, &credential].concat()).well();
}

#[test]
#[ignore = "variation"]
fn each_machine_that_is_newer_than_the_disk_reports_the_cause_and_continues() {
    let mut fleet = Fleet::ready();
    put(&fleet.path("source/letter"), &"dear\n".repeat(1000));
    let enrollment = fleet.token(&["--uses", "3"]);
    for name in ["steady", "rekeyed", "rooted"] {
        fleet.enroll(name, &enrollment).well();
    }
    unplug(&fleet);

    // Two later keysets, and a domain secret under the first of them.
    let root = fleet.operator(&["admin", "list"]).well()["root"].as_str().unwrap().to_owned();
    let address = fleet.orchestrator.said[0].clone();
    let add_admin = |name: &str| {
        let create = ["admin", "create", name, "--root", &root, "--orchestrator", &address];
        let key = fleet.admin(name, &create).well()["key"].as_str().unwrap().to_owned();
        fleet.rooted(&["admin", "add", name, &key]).well();
    };
    add_admin("bob");
    fleet.operator(&["domain", "rotate", "laptops", "--yes"]).well();
    add_admin("eve");
    fleet.back_up("steady").well();
    fleet.client("rekeyed", &["key", "rotate", "--new-kit", "--yes"]).well();
    fleet.enroll("late", &fleet.token(&[])).well();
    fleet.rooted(&["cluster", "rotate-root", "--new-passphrase-file", &fleet.file("passphrase"), "--yes"]).well();
    fleet.back_up("rooted").well();
    rebuild_from_disk(&mut fleet);

    fleet.operator(&["domain", "rotate", "laptops", "--yes"]).well();
    fleet.back_up("steady").well();

    let cause = ["root key that has been replaced", "rebuilt from an older backup", "--accept-rebuild"];
    let keys = fs::read(fleet.path("rooted/client")).unwrap();
    fleet.client("rooted", &["reconnect", &address]).fails(1, "retry", &cause);
    let foreign = bare_cluster();
    assert_eq!(fleet.client("rooted", &["reconnect", &foreign.orchestrator.said[0], "--accept-rebuild"]).code, 1);
    assert!(fs::read(fleet.path("rooted/client")).unwrap() == keys, "a refusal has changed the machine");
    fleet.client("rooted", &["reconnect", &address, "--accept-rebuild"]).well();
    fleet.back_up("rooted").well();

    let new_kit = words(&fleet, "rekeyed");
    recover(&fleet, "spare", &new_kit, &["--yes"]).fails(1, "not_found", &["newer than the backup", "previous kit"]);
    fleet.back_up("rekeyed").fails(1, "denied", &["was rebuilt", "key rotate --new-kit --token-file"]);
    token(&fleet, "rekeyed", "token", &[]);
    fleet.client("rekeyed", &["key", "rotate", "--new-kit", "--token-file", &fleet.file("token"), "--yes"]).well();
    fleet.back_up("rekeyed").well();

    recover(&fleet, "spare", &words(&fleet, "late"), &["--yes"]).fails(1, "not_found", &["enrolled after the backup"]);
    fleet.back_up("late").fails(1, "denied", &["was rebuilt", "move the data directory aside"]);
    fs::rename(fleet.path("late"), fleet.path("late-before")).unwrap();
    fleet.enroll("late", &fleet.token(&[])).well();
    fleet.back_up("late").well();

    for name in ["steady", "rooted", "rekeyed", "late"] {
        fleet.client(name, &["restore", "latest", &fleet.file(&format!("back-{name}"))]).well();
        fleet.assert_restored("source", &format!("back-{name}"));
    }
}
