//! The cures for the health issues of storages.

use std::{fs, os::unix::fs::symlink, process::Command};

use super::{advice::Issue, cluster, cluster_with_laptop, enroll};
use crate::{
    backup::deduplication::published,
    storage::trash::fleet_on_small_disk,
    support::{
        fleet::{Fleet, Node, put, run},
        trees::{Noise, put_noise_files},
    },
};

#[test]
pub fn advice_cures_a_full_and_an_unreachable_storage() {
    let mut fleet = cluster_with_laptop(&[]);
    put_noise_files(&fleet.path("laptop-files"), Noise { mebibytes: 1, seed: 1 });
    fleet.client("laptop", &["backup"]).well();
    published(&fleet);
    // With several storages, a command must name the one that it means.
    fleet.add_storage("other", &["--prefix", "other"]).well();
    short_of_its_stated_capacity(&fleet);
    unreachable_while_it_is_stopped(&mut fleet);
    unreachable_with_an_old_credential(&mut fleet);
}

fn short_of_its_stated_capacity(fleet: &Fleet) {
    let cases = [
        ("500kB", "storage_full", "has reached its stated capacity"),
        ("1200kB", "storage_low", "running out of space"),
    ];
    for (capacity, kind, reason) in cases {
        fleet.operator(&["storage", "usage", "main", "--capacity", capacity]).well();
        let issue = Issue::of_cluster(fleet, kind);

        let advice = issue.advice(reason);
        advice.command("storage free").run();
        advice.says("Raise it").command("storage usage").run();
        issue.assert_clears();
    }
}

fn unreachable_while_it_is_stopped(fleet: &mut Fleet) {
    fleet.storage.kill();
    let unreachable = Issue::of_cluster(fleet, "storage_unreachable");

    unreachable.advice("The storage main cannot be reached").says("it must be running");
    let storage = Node::start(&fleet.path("storage.toml"), &["serving "]);
    unreachable.assert_clears();
    fleet.storage = storage;
    fleet.client("laptop", &["backup"]).well();
}

fn unreachable_with_an_old_credential(fleet: &mut Fleet) {
    put(&fleet.path("secret"), "another-secret-key\n");
    put(&fleet.path("key"), "aws_access_key_id = the-access-key\naws_secret_access_key = another-secret-key\n");
    fleet.restart_storage();
    let unreachable = Issue::of_cluster(fleet, "storage_unreachable");

    for storage in ["main", "other"] {
        let advice = unreachable.advice(&format!("The storage {storage} cannot be reached"));
        advice.says("If its credential has changed").command("storage add").filling("FILE", &fleet.file("key")).run();
    }
    unreachable.assert_clears();
    fleet.client("laptop", &["backup"]).well();
}

#[test]
#[ignore = "takes minutes"]
fn unreadable_disk_leaves_its_machines_unprotected() {
    let fleet = cluster();
    enroll(&fleet, "laptop", &[]);
    fleet.client("laptop", &["backup"]).well();
    // The storage can stat a symbolic link but does not open it, which is how a file on a failed disk behaves.
    let marker = fleet.path("storage/objects/buckets/bucket/fleet/nuthatch=");
    fs::hard_link(&marker, fleet.path("marker")).unwrap();
    symlink(fleet.path("marker"), fleet.path("link")).unwrap();
    fs::rename(fleet.path("link"), &marker).unwrap();
    let unreachable = Issue::of_machine(&fleet, "laptop", "storage_unreachable");

    unreachable.advice("The machine is not protected").says("`nuthatch status`");
    Issue::of_cluster(&fleet, "storage_unreachable").advice("disk failed").says("the disk is connected");
    fs::rename(fleet.path("marker"), &marker).unwrap();
    unreachable.assert_clears();
}

#[test]
#[ignore = "needs root"]
fn disk_without_inodes_is_full() {
    let (fleet, _disk) = fleet_on_small_disk();
    let remounted = run(Command::new("mount").args(["-o", "remount,nr_inodes=400"]).arg(fleet.path("disk")));
    assert_eq!(remounted.code, 0, "{remounted:?}");
    let other = fleet.path("disk/other");
    fs::create_dir(&other).unwrap();
    let created = (0..400).take_while(|number| fs::write(other.join(number.to_string()), "").is_ok()).count();
    assert!(created < 400);
    let full = Issue::of_cluster(&fleet, "storage_full");

    full.advice("The storage main is full").says("may lack inodes");
    // The last inodes are reserved for pruning.
    for number in 0..10 {
        fs::remove_file(other.join(number.to_string())).unwrap();
    }
    assert_eq!(fleet.operator(&["status"]).json()["storages"][0]["full"], true);
    fs::remove_dir_all(&other).unwrap();
    full.assert_clears();
    put_noise_files(&fleet.path("source"), Noise { mebibytes: 1, seed: 1 });
    fleet.back_up("c").well();
}
