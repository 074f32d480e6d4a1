//! Copies that are older than the primary, or that are on another disk than it seems.

use std::fs;

use super::{Sites, admin, files};
use crate::support::trees::put_small_files;

#[test]
#[ignore = "variation"]
fn a_copy_differs_from_the_primary() {
    let sites = Sites::copied();
    a_snapshot_that_was_pruned_by_mistake_is_restored_from_the_copy(&sites);
    a_round_fails_on_a_disk_that_was_swapped_in_while_another_was_served(&sites);
}

fn a_snapshot_that_was_pruned_by_mistake_is_restored_from_the_copy(sites: &Sites) {
    let fleet = &sites.fleet;
    let listed = |options: &[&str]| fleet.client("a", &[&["snapshot", "list"], options].concat()).well();
    let id = listed(&[])["snapshots"][0]["id"].as_str().unwrap().to_owned();
    sites.back_up(2);
    admin(fleet, &format!("snapshot forget --client a {id} --now --yes")).well();
    admin(fleet, "storage prune --now --max-unused 0").well();
    sites.copy("run far --prune").well();

    let forgotten = &listed(&["--forgotten"])["snapshots"][0];
    assert!(forgotten["id"] == id && forgotten["purged"] == true, "{forgotten}");
    let command = format!("restore {} TARGET --from-copy far", &id[..8]);
    let advice = ["purged", "the copy \"far\" keeps its data until at least", "unless an admin has deleted", &command];
    admin(fleet, &format!("snapshot undelete --client a {id}")).fails(1, "invalid", &advice);
    let target = fleet.file("target");
    fleet.client("a", &["restore", &id, &target]).fails(1, "not_found", &advice);

    fs::remove_dir_all(fleet.path("a/cache")).unwrap();
    let args: Vec<&str> = command.split(' ').map(|word| if word == "TARGET" { &target } else { word }).collect();
    fleet.client("a", &args).well();
    put_small_files(&fleet.path("source"), 1);
    fleet.assert_restored("source", "target");
}

fn a_round_fails_on_a_disk_that_was_swapped_in_while_another_was_served(sites: &Sites) {
    let fleet = &sites.fleet;
    // The other disk has the same repository, and differs only in its id.
    let id_file = fleet.path("far/objects/id");
    let id = fs::read(&id_file).unwrap();
    fs::write(&id_file, "0123456789abcdef0123456789abcdef").unwrap();
    let data = || files(&fleet.path("far/objects/buckets/nuthatch/copy/domain"));
    let before = data();
    sites.back_up(3);
    sites.copy("run far").fails(1, "retry", &["another disk is mounted"]);
    assert_eq!(data(), before);

    fs::write(&id_file, id).unwrap();
    sites.copy("run far").well();
    sites.assert_restores(3, "--from-copy far");
}
