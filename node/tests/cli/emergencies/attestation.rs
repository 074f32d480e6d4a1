//! Tests of attestation: orchestrators check that backups are complete without decrypting them.

use std::{fs, path::PathBuf};

use serde_json::Value;

use crate::{
    backup::deduplication::objects,
    support::{
        agent::polls,
        fleet::{Fleet, put},
    },
};

/// The attestation state and missing count of each of a client's snapshots.
fn states(fleet: &Fleet, client: &str) -> Vec<(String, u64)> {
    let listed = fleet.client(client, &["snapshot", "list"]).json();
    let snapshots = listed["snapshots"].as_array().unwrap_or_else(|| panic!("{listed}"));
    snapshots.iter().map(|one| (one["state"].as_str().unwrap().to_owned(), one["lacks"].as_u64().unwrap())).collect()
}

#[track_caller]
fn wait(fleet: &Fleet, client: &str, reached: impl Fn(&[(String, u64)]) -> bool) {
    let is_reached = || reached(&states(fleet, client));
    assert!(polls().any(|()| is_reached()), "{:?}", states(fleet, client));
}

fn back_up(fleet: &Fleet, client: &str, name: &str) -> Value {
    fleet.client(client, &["snapshot", "create", fleet.path(name).to_str().unwrap()]).well()
}

/// The largest pack there is.
fn pack(fleet: &Fleet) -> PathBuf {
    objects(fleet, "/pack/").into_iter().max_by_key(|path| fs::metadata(path).unwrap().len()).unwrap()
}

#[test]
fn attestation_finds_a_missing_pack_and_the_next_backup_repairs_it() {
    let fleet = Fleet::ready();
    let token = fleet.token(&["--uses", "2"]);
    for client in ["c", "d"] {
        fleet.enroll(client, &token).well();
    }
    let lines = |seed: u64| (0..20_000u64).map(|line| format!("{}\n", line * line * seed)).collect::<String>();
    put(&fleet.path("mine/file"), &lines(7));
    put(&fleet.path("theirs/file"), "small\n");
    back_up(&fleet, "c", "mine");
    wait(&fleet, "c", |found| *found == [("present".to_owned(), 0)]);
    fs::remove_file(pack(&fleet)).unwrap();
    // Another member's backup triggers a check of the storage.
    back_up(&fleet, "d", "theirs");
    wait(&fleet, "c", |found| found[0].0 == "lacking" && found[0].1 > 0);
    assert_eq!(fleet.client("c", &["snapshot", "list"]).code, 3);
    let status = fleet.operator(&["cluster", "status"]).well();
    assert!(status["concerns"].to_string().contains("c: The newest snapshot cannot"), "{status}");

    // The next backup uploads the chunks again, which also repairs the older snapshot.
    back_up(&fleet, "c", "mine");
    wait(&fleet, "c", |found| found.len() == 2 && found.iter().all(|one| *one == ("present".to_owned(), 0)));
    let target = fleet.path("restored");
    fleet.client("c", &["restore", "latest", target.to_str().unwrap()]).well();
    let file = target.join(fleet.path("mine/file").strip_prefix("/").unwrap());
    assert!(fs::read_to_string(file).unwrap() == lines(7));
}

#[test]
#[ignore = "variation"]
fn a_revoked_clients_snapshots_are_attested_after_a_loss_and_after_its_repair() {
    let fleet = Fleet::ready();
    let token = fleet.token(&["--uses", "2"]);
    for client in ["c", "d"] {
        fleet.enroll(client, &token).well();
    }
    let lines: String = (0..20_000u64).map(|line| format!("{}\n", line * line)).collect();
    put(&fleet.path("mine/file"), &lines);
    put(&fleet.path("theirs/file"), "small\n");
    back_up(&fleet, "c", "mine");
    wait(&fleet, "c", |found| *found == [("present".to_owned(), 0)]);
    fleet.operator(&["client", "revoke", "c", "--yes"]).well();
    let wait_until_damaged = |is_damaged: bool| {
        let listed = || fleet.operator(&["client", "show", "c"]).json();
        assert!(polls().any(|()| listed()["snapshot_list"][0]["damaged"] == is_damaged), "{}", listed());
    };

    fs::remove_file(pack(&fleet)).unwrap();
    back_up(&fleet, "d", "theirs");
    wait_until_damaged(true);

    // Another member has the same file, and stores its chunks again.
    back_up(&fleet, "d", "mine");
    wait_until_damaged(false);
}
