//! The commands that retire a kit or a key name the copies that still need it.

use serde_json::json;

use super::Sites;
use crate::{
    emergencies::recovery_kits::keep,
    support::{
        fleet::{nuthatch, put, run},
        host::split_line,
    },
};

#[test]
#[ignore = "variation"]
fn new_keys_name_the_copies_that_need_the_old_ones() {
    let sites = Sites::copied();
    a_new_kit_names_the_copy_that_it_opens_only_after_the_next_round(&sites);
    a_new_root_key_and_a_new_escrow_key_name_the_copies(&sites);
}

fn a_new_kit_names_the_copy_that_it_opens_only_after_the_next_round(sites: &Sites) {
    let done = sites.fleet.client("a", &["key", "rotate", "--new-kit", "--yes"]).well();
    assert_eq!(done["old_kit_only"], json!(["main", "far"]));
    assert!(done["notes"].to_string().contains("its copy far, until it has received that backup"), "{done}");
    keep(&sites.fleet, "a", "kit");
    let list = || {
        let mut command = nuthatch();
        command.env("HOME", "/nowhere").args(["snapshot", "list", "--json", "--kit-file", &sites.fleet.file("kit")]);
        run(command.arg("--from-storage").args(split_line(&sites.far_location())))
    };

    assert_ne!(list().code, 0);
    sites.back_up(2);
    sites.copy("run far").well();
    assert_eq!(list().well()["snapshots"].as_array().map(Vec::len), Some(2));
}

fn a_new_root_key_and_a_new_escrow_key_name_the_copies(sites: &Sites) {
    let fleet = &sites.fleet;
    let set_new_key = || {
        let created = run(nuthatch().args(["escrow", "create", "--words", "--json"])).well();
        fleet.rooted(&["escrow", "set", "laptops", created["key"].as_str().unwrap(), "--yes"]).well().to_string()
    };
    assert!(!set_new_key().contains("old escrow key"));
    let replaced = set_new_key();
    assert!(replaced.contains("Keep the old escrow key") && replaced.contains("the copy far"), "{replaced}");

    put(&fleet.path("next"), "another passphrase\n");
    let done = fleet.rooted(&["cluster", "rotate-root", "--new-passphrase-file", &fleet.file("next"), "--yes"]).well();
    assert!(done["notes"].to_string().contains("Only it opens the ledger backups in the copy far"), "{done}");
}
