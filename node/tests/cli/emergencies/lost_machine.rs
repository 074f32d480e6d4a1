//! Tests of recovering a lost client or operator machine while the cluster is running.

use std::{fs, path::Path};

use serde_json::json;

use crate::{
    backup::deduplication::{number, objects},
    emergencies::recovery_kits::{by_kit, keep, words},
    support::{
        fleet::{Done, Fleet, put},
        trees::{Noise, SMALL_BYTES, put_noise_files, put_small_files, restored_path},
        waits::await_published,
    },
};

/// A client `a` with a tag, a snapshot, and a kit in the file `kit`.
pub fn fleet_with_kit() -> (Fleet, String) {
    fleet_with_films(|films| put_noise_files(films, Noise { mebibytes: 2, seed: 1 }))
}

/// The same with less data.
pub fn small_fleet_with_kit() -> (Fleet, String) {
    fleet_with_films(|films| put_small_files(films, 1))
}

fn fleet_with_films(put_films: fn(&Path)) -> (Fleet, String) {
    let fleet = Fleet::ready();
    fleet.enroll("a", &fleet.token(&["--tag", "desk"])).well();
    put_films(&fleet.path("source/films"));
    put(&fleet.path("source/thesis/chapter"), "first\n");
    fleet.back_up("a").well();
    let kit = keep(&fleet, "a", "kit");
    (fleet, kit)
}

/// `recover` on a machine, where this is typed.
pub fn recover(fleet: &Fleet, machine: &str, kit: &str, more: &[&str]) -> Done {
    fleet.typing(machine, &[&["recover", "--orchestrator", &fleet.orchestrator.said[0]], more].concat(), kit)
}

#[test]
fn recovery_by_kit_locks_out_the_stolen_machine() {
    let (fleet, kit) = small_fleet_with_kit();
    let before = fleet.operator(&["client", "show", "a"]).well();
    // The thief has all that is on the disk, and that gives him no new keys.
    fleet.client("a", &["key", "rotate", "--yes"]).fails(1, "invalid", &["not on its disk"]);

    let back = fleet.file("back");
    let thesis = fleet.file("source/thesis");
    let shown = recover(&fleet, "new", &kit, &["--to", &back]).well();
    assert_eq!((&shown["acted"], &shown["name"], &shown["snapshots"]), (&json!(false), &json!("a"), &json!(1)));
    assert!(!fleet.path("back").exists() && !fleet.path("new/client").exists());
    put(&fleet.path("source/thesis/chapter"), "second\n");
    fleet.back_up("a").well();
    let done = recover(&fleet, "new", &kit, &["--to", &back, "--first", &thesis, "--yes"]).well();
    assert_eq!((&done["client"], &done["tags"], &done["has_kit"]), (&before["client"], &json!(["desk"]), &json!(true)));
    assert!(done["first_seconds"].is_f64(), "{done}");
    fleet.assert_restored("source", "back");
    fleet.back_up("a").fails(1, "denied", &["keys were replaced"]);
    fleet.client("a", &["snapshot", "list"]).fails(1, "denied", &["keys were replaced"]);

    // The chain goes on, and what is stored is not stored again.
    put(&fleet.path("source/thesis/chapter"), "third\n");
    assert!(number(&fleet.back_up("new").well(), "bytes_new") < SMALL_BYTES / 8);
    assert_eq!(fleet.client("new", &["verify", "--read-data"]).well()["damages"], 0);
    assert_eq!(fleet.operator(&["client", "list"]).well()["clients"].as_array().map(Vec::len), Some(1));
    assert_eq!(by_kit(&fleet, &["snapshot", "list"]).well()["snapshots"].as_array().map(Vec::len), Some(3));
    by_kit(&fleet, &["restore", "latest", &fleet.file("last")]).well();
    fleet.assert_restored("source", "last");

    // The same again changes no keys, and overwrites nothing unasked.
    put(&fleet.path("back/mine"), "since\n");
    recover(&fleet, "new", &kit, &["--to", &back, "--yes"]).fails(1, "invalid", &["not empty", "--overwrite"]);
    recover(&fleet, "new", &kit, &["--to", &back, "--overwrite", "if-changed", "--yes"]).well();
    fleet.assert_restored("source", "back");
    let trail = fleet.operator(&["audit"]).well().to_string();
    assert_eq!(trail.matches(r#""act":"new keys""#).count(), 1, "{trail}");
}

#[test]
#[ignore = "variation"]
fn recovery_to_a_second_destination_starts_afresh() {
    let (fleet, kit) = small_fleet_with_kit();
    let chapter = fleet.file("source/thesis/chapter");
    let recover_to = |destination: &str, more: &[&str]| {
        recover(
            &fleet,
            "new",
            &kit,
            &[&["--to", &fleet.file(destination), "--first", &chapter, "--yes"], more].concat(),
        )
    };

    // The first run finds its destination free and restores the urgent file, but cannot finish without the films.
    let films = objects(&fleet, "/pack/").into_iter().max_by_key(|pack| fs::metadata(pack).unwrap().len()).unwrap();
    fs::rename(&films, fleet.path("aside")).unwrap();
    let unfinished = recover_to("first", &[]);
    assert!(unfinished.code != 0 && fleet.path("new/recovery").exists(), "{unfinished:?}");
    fleet.assert_restored("source/thesis", "first");
    fs::rename(fleet.path("aside"), &films).unwrap();

    // The second destination is not free, and its file is not the one that was restored.
    put(&restored_path(chapter.as_ref(), &fleet.path("second")), "another text\n");
    recover_to("second", &[]).fails(1, "invalid", &["--overwrite"]);
    recover_to("second", &["--overwrite", "if-changed"]).well();
    fleet.assert_restored("source", "second");
}

#[test]
#[ignore = "variation"]
fn a_kit_that_was_found_by_somebody_is_replaced() {
    let (fleet, old) = small_fleet_with_kit();
    // The finder of the kit takes over the client. The owner recovers it and replaces the kit.
    recover(&fleet, "finder", &old, &["--yes"]).well();
    assert_eq!(recover(&fleet, "a", &old, &["--new-kit", "--yes"]).well()["has_kit"], false);
    let new = words(&fleet, "a");
    // The same goes on after an interruption, with the only kit that its owner has seen.
    recover(&fleet, "a", &old, &["--new-kit", "--to", &fleet.file("again"), "--yes"]).well();
    fleet.assert_restored("source", "again");
    fleet.typing("finder", &["key", "check"], &old).fails(1, "denied", &["keys were replaced"]);
    recover(&fleet, "finder", &old, &["--yes"]).fails(1, "denied", &["newer recovery kit"]);
    fleet.back_up("finder").fails(1, "denied", &["keys were replaced"]);
    put(&fleet.path("source/thesis/chapter"), "second\n");
    let later = fleet.back_up("a").well();
    let later = later["snapshot"].as_str().unwrap();
    assert_ne!(by_kit(&fleet, &["restore", later, &fleet.file("found")]).code, 0);

    assert!(keep(&fleet, "a", "kit") == new && new != old);
    assert_eq!(by_kit(&fleet, &["snapshot", "list"]).well()["snapshots"].as_array().map(Vec::len), Some(2));
    by_kit(&fleet, &["restore", later, &fleet.file("back")]).well();
    fleet.assert_restored("source", "back");
}

#[test]
#[ignore = "variation"]
fn recovery_replaces_revoked_keys_but_not_a_revoked_client() {
    let fleet = Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    put(&fleet.path("source/file"), "content\n");
    // It has never backed up, and nobody has checked its kit.
    let kit = words(&fleet, "a");
    fleet.operator(&["client", "revoke", "a", "--keys-only", "--yes"]).well();
    fleet.back_up("a").fails(1, "denied", &["revoked"]);
    recover(&fleet, "new", &kit, &["--yes"]).well();
    fleet.back_up("new").well();
    fleet.operator(&["client", "revoke", "a", "--yes"]).well();
    fleet.back_up("new").fails(1, "denied", &["revoked"]);
    recover(&fleet, "third", &kit, &["--yes"]).fails(1, "denied", &["permanently revoked", "--from-storage"]);
}

#[test]
#[ignore = "variation"]
fn admin_recover_does_not_pass_an_existing_key_off_as_a_new_one() {
    let fleet = Fleet::ready();
    let exposed = fleet.operator(&["admin", "list"]).well()["admins"][0].clone();
    let exposed_name = exposed["name"].as_str().unwrap();
    let root_key = fleet.file("home/root.json");
    let address = &fleet.orchestrator.said[0];
    let recover_as =
        |name: &str| fleet.rooted(&["admin", "recover", name, "--root-key", &root_key, "--orchestrator", address]);
    let says_unchanged = |report: &serde_json::Value| report["notes"].to_string().contains("which is unchanged");

    recover_as("successor").fails(1, "invalid", &["no admin successor was created", "Replace an exposed admin key"]);
    let repeated = recover_as(exposed_name).well();
    assert_eq!(repeated["key"], exposed["key"]);
    assert!(says_unchanged(&repeated), "{repeated}");

    // The steps of that section of the manual.
    fs::remove_file(fleet.path("home/admin.json")).unwrap();
    fs::remove_file(fleet.path("home/cluster.json")).unwrap();
    let replaced = recover_as("successor").well();
    assert_ne!(replaced["key"], exposed["key"]);
    assert!(!says_unchanged(&replaced), "{replaced}");
    fleet.rooted(&["admin", "remove", exposed_name, "--yes"]).well();
    fleet.operator(&["domain", "rotate", "laptops", "--yes"]).well();
}

#[test]
fn root_key_recovers_admin_access_after_the_operators_machine_is_lost() {
    let (fleet, _) = small_fleet_with_kit();
    let lost = fleet.operator(&["admin", "list"]).well()["admins"][0]["name"].as_str().unwrap().to_owned();
    fs::copy(fleet.path("home/root.json"), fleet.path("root.json")).unwrap();
    fs::rename(fleet.path("home"), fleet.path("thief")).unwrap();
    put(&fleet.path("wrong"), "battery staple\n");
    let key = fleet.file("root.json");
    let at = &fleet.orchestrator.said[0];
    let regain = ["admin", "recover", "ada", "--root-key", &key, "--orchestrator", at];
    fleet.operator(&[&regain[..], &["--passphrase-file", &fleet.file("wrong")]].concat()).fails(
        1,
        "denied",
        &["passphrase"],
    );
    assert!(!fleet.path("home/root.json").exists());
    assert_eq!(fleet.rooted(&regain).well()["others"], json!([lost]));
    fleet.rooted(&["admin", "remove", &lost, "--yes"]).well();
    fleet.admin("thief", &["token", "create", "--domain", "laptops"]).fails(1, "denied", &[]);

    // A machine that joins now shares what the first has stored: the domain is the one that it was.
    fleet.enroll("b", &fleet.token(&[])).well();
    await_published(&fleet.path("home"));
    assert!(number(&fleet.back_up("b").well(), "bytes_new") < SMALL_BYTES / 8);
}
