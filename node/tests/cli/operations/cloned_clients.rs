//! Tests of cloned clients: both machines are warned, and one command separates them.

use std::fs;

use serde_json::{Value, json};

use crate::support::{
    fleet::{Done, Fleet, put},
    trees::copy_tree,
};

/// Backs up a machine's own files.
fn back_up(fleet: &Fleet, name: &str, text: &str) -> Done {
    let source = fleet.path(&format!("files-of-{name}"));
    put(&source.join("file"), text);
    let done = fleet.client(name, &["snapshot", "create", source.to_str().unwrap()]);
    done.well();
    done
}

/// Restores a snapshot, and returns the source directory's name and its file's content.
fn restore(fleet: &Fleet, name: &str, snapshot: &str) -> (String, String) {
    let target = tempfile::tempdir_in(fleet.dir.path()).unwrap();
    fleet.client(name, &["restore", snapshot, target.path().to_str().unwrap()]).well();
    let top = target.path().join(fleet.dir.path().strip_prefix("/").unwrap());
    let files = fs::read_dir(top).unwrap().next().unwrap().unwrap();
    let text = fs::read_to_string(files.path().join("file")).unwrap();
    (files.file_name().into_string().unwrap(), text)
}

fn listed(fleet: &Fleet, name: &str) -> Vec<Value> {
    fleet.client(name, &["snapshot", "list"]).well()["snapshots"].as_array().unwrap().clone()
}

#[test]
#[ignore = "variation"]
fn a_cloned_machine_is_noticed_and_becomes_a_client_of_its_own() {
    let fleet = Fleet::ready();
    fleet.enroll("one", &fleet.token(&[])).well();
    let first = back_up(&fleet, "one", "before the clone\n").well();
    copy_tree(&fleet.path("one"), &fleet.path("two"));

    // The clone's first contact is indistinguishable from a restored disk.
    assert!(!back_up(&fleet, "one", "one's\n").stderr.contains("nuthatch separate"));
    let notice = back_up(&fleet, "two", "two's\n").stderr;
    assert!(notice.contains("earlier state") && notice.contains("no action is needed"), "{notice}");
    // Now the clone is detected, and every command warns on both machines.
    assert!(back_up(&fleet, "one", "one's again\n").stderr.contains("keys are also in use on"));
    let listing = fleet.client("two", &["snapshot", "list"]);
    assert!(listing.stderr.contains("keys are also in use on"), "{listing:?}");
    let own: Vec<bool> = listing.well()["snapshots"].as_array().unwrap().iter().map(|one| one["own"] == true).collect();
    assert_eq!(own, [true, false, true, false], "what was made before the clone is of both");
    let clients = fleet.operator(&["client", "list"]).well();
    assert_eq!(clients["clients"][0]["machines"].as_array().map(Vec::len), Some(2), "{clients}");
    let status = fleet.operator(&["cluster", "status"]).well();
    assert!(status["warnings"].to_string().contains("used by several machines"), "{status}");

    // Each gets its own files back.
    assert_eq!(restore(&fleet, "two", "latest"), ("files-of-two".into(), "two's\n".into()));
    assert_eq!(restore(&fleet, "one", "latest"), ("files-of-one".into(), "one's again\n".into()));

    back_up(&fleet, "two", "two's\n").well();

    let shown = fleet.client("two", &["separate", "--name", "second"]).well();
    assert_eq!((&shown["acted"], &shown["snapshots"]), (&json!(false), &json!(3)), "{shown}");
    let separated = fleet.client("two", &["separate", "--name", "second", "--yes"]).well();
    assert_eq!((&separated["name"], &separated["was_name"]), (&json!("second"), &json!("one")));

    // It goes on at once, stores nothing that is there, and reads what it made before.
    let made = back_up(&fleet, "two", "two's\n");
    assert!(!made.stderr.contains("separate"), "{made:?}");
    let stored = made.well();
    let directories = stored["directories"].as_u64().unwrap();
    assert_eq!(stored["chunks_new"].as_u64(), Some(directories + 1), "only its directories, and the root: {made:?}");
    let first = first["snapshot"].as_str().unwrap();
    assert_eq!(restore(&fleet, "two", "latest").1, "two's\n");
    assert_eq!(restore(&fleet, "two", first).1, "before the clone\n");
    assert_eq!(listed(&fleet, "two").len(), 4, "three that it made as the other, and one of its own");
    fleet.client("two", &["verify"]).well();

    // The other still gets its own files back, though those of the copy are newer.
    assert_eq!(restore(&fleet, "one", "latest").1, "one's again\n");
    let own: Vec<bool> = listed(&fleet, "one").iter().map(|one| one["own"] == true).collect();
    assert_eq!(own, [true, true, false, true, false]);

    // The original keeps all snapshots and is no longer warned.
    let made = back_up(&fleet, "one", "one's at last\n");
    assert!(!made.stderr.contains("separate"), "{made:?}");
    assert_eq!(listed(&fleet, "one").len(), 6);
    let clients = fleet.operator(&["client", "list"]).well();
    let machines = clients["clients"].as_array().unwrap().iter().map(|client| client["machines"].clone());
    assert_eq!(machines.collect::<Vec<_>>(), [json!([]), json!([])]);
    let status = fleet.operator(&["cluster", "status"]).well();
    assert_eq!(status["warnings"], json!([]));
    // Revoking the original does not affect the separated client.
    fleet.operator(&["client", "revoke", "one", "--yes"]).well();
    back_up(&fleet, "two", "still here\n");
}

#[test]
#[ignore = "variation"]
fn a_data_directory_that_was_put_back_goes_on_with_one_notice() {
    let fleet = Fleet::ready();
    fleet.enroll("one", &fleet.token(&[])).well();
    back_up(&fleet, "one", "old\n");
    copy_tree(&fleet.path("one"), &fleet.path("aside"));
    back_up(&fleet, "one", "newer\n");
    // Its disk is lost.
    fs::remove_dir_all(fleet.path("one")).unwrap();
    fs::rename(fleet.path("aside"), fleet.path("one")).unwrap();
    let listing = fleet.client("one", &["snapshot", "list"]);
    assert!(listing.stderr.contains("restored to an earlier state"), "{listing:?}");
    // `latest` is the snapshot taken after the data directory was copied.
    assert_eq!(restore(&fleet, "one", "latest").1, "newer\n");
    for _ in 0..2 {
        let done = back_up(&fleet, "one", "newest\n");
        assert!(!done.stderr.contains("separate"), "it was said once: {done:?}");
    }
    assert_eq!(restore(&fleet, "one", "latest").1, "newest\n");
    assert_eq!(fleet.operator(&["cluster", "status"]).well()["warnings"], json!([]));
}
