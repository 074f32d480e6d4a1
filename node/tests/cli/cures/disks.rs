//! The cures for the slips with a copy on a disk.

use std::fs;

use super::{advice::Advice, cluster_with_laptop};
use crate::{
    backup::{deduplication::published, local_disk_faults::SmallDisk},
    support::{
        fleet::{Fleet, run},
        host::reserve_port,
        trees::{Noise, put_noise_files},
    },
};

/// A cluster with the machine `laptop`, whose recovery kit is the file `kit`.
fn cluster_with_kit() -> Fleet {
    let fleet = cluster_with_laptop(&[]);
    assert_eq!(run(&mut fleet.client_command("laptop", &["key", "export", "--output", &fleet.file("kit")])).code, 0);
    fleet
}

fn back_up(fleet: &Fleet) -> String {
    let id = fleet.client("laptop", &["backup"]).well()["snapshot"].as_str().unwrap().to_owned();
    published(fleet);
    id
}

fn add_disk(fleet: &Fleet, name: &str, more: &[&str]) {
    let usb = fleet.file("usb");
    let port = reserve_port().to_string();
    fleet
        .operator(&[&["storage", "copy", "add", name, "--dir", &usb, "--no-service", "--port", &port], more].concat())
        .well();
}

#[track_caller]
fn failed_round<'a>(fleet: &'a Fleet, name: &str) -> Advice<'a> {
    Advice::printed(fleet, &["storage", "copy", "run", name], 1)
}

/// Restores the newest snapshot with the kit and the mounted disk alone, and compares it with the laptop's files.
#[track_caller]
fn assert_disk_is_current(fleet: &Fleet) {
    let _ = fs::remove_dir_all(fleet.path("target"));
    let sources = ["--kit-file", &fleet.file("kit"), "--from-storage", &fleet.file("usb")];
    fleet.client("absent", &[&["restore", "latest", &fleet.file("target")], &sources[..]].concat()).well();
    fleet.assert_restored("laptop-files", "target");
}

#[test]
#[ignore = "variation"]
fn advice_cures_the_wrong_disk_no_disk_and_a_lost_disk() {
    let fleet = cluster_with_kit();
    let usb = fleet.path("usb");
    let unplug = |name: &str| fs::rename(&usb, fleet.path(name)).unwrap();
    let plug = |name: &str| fs::rename(fleet.path(name), &usb).unwrap();
    for name in ["odd", "even"] {
        fs::create_dir(&usb).unwrap();
        add_disk(&fleet, name, &["--any-dir", "--delay", "20d"]);
        unplug(name);
    }
    back_up(&fleet);

    let none = failed_round(&fleet, "odd");
    none.says("is not mounted").says("Mount it there");
    plug("odd");
    none.command("storage copy run odd").run();
    assert_disk_is_current(&fleet);
    let primary = fleet.file("storage.toml");
    let foreign_trash = fleet.operator(&["storage", "copy", "free", "odd", "--config", &primary, "--yes"]);
    foreign_trash.fails(1, "invalid", &["does not serve the storage"]);
    unplug("odd");

    plug("even");
    let other = failed_round(&fleet, "odd");
    other.says("is the copy \"even\", not \"odd\"").command("storage copy run even").run();
    assert_disk_is_current(&fleet);
    let adopt = ["storage", "copy", "add", "odd", "--dir", &fleet.file("usb"), "--any-dir", "--adopt"];
    fleet.operator(&adopt).fails(1, "invalid", &["already in use as \"even\""]);
    unplug("even");

    // A directory stands in for the empty disk, which only --any-dir accepts.
    let listed = || {
        let copies = fleet.operator(&["storage", "copy", "list"]).well()["copies"].clone();
        let odd = copies.as_array().unwrap().iter().find(|copy| copy["name"] == "odd").unwrap();
        [odd["url"].to_string(), odd["delay_seconds"].to_string()]
    };
    let before = listed();
    fs::create_dir(&usb).unwrap();
    none.says("If it is lost").command("storage copy add odd").adding(&["--any-dir"]).run();
    assert_disk_is_current(&fleet);
    assert_eq!(listed(), before, "the copy keeps its port and its settings");
    unplug("replacement");

    plug("odd");
    failed_round(&fleet, "odd").says("a former copy").command("storage copy add odd").adding(&["--any-dir"]).run();
    fleet.operator(&["storage", "copy", "run", "odd"]).well();
}

#[test]
#[ignore = "needs root"]
pub fn advice_cures_a_formatted_a_full_and_a_small_disk() {
    let fleet = cluster_with_kit();
    let videos = fleet.path("laptop-files/videos");
    put_noise_files(&fleet.path("laptop-files/lasting"), Noise { mebibytes: 1, seed: 1 });
    put_noise_files(&videos, Noise { mebibytes: 6, seed: 2 });
    let old = back_up(&fleet);
    let disk = SmallDisk::mount(fleet.path("usb"), "12m");
    add_disk(&fleet, "usb", &[]);

    drop(disk);
    let disk = SmallDisk::mount(fleet.path("usb"), "12m");
    failed_round(&fleet, "usb").says("If it was formatted").command("storage copy add usb").run();
    assert_disk_is_current(&fleet);

    // The disk holds either snapshot, but not both. The prune moves the lasting files into a new pack.
    put_noise_files(&videos, Noise { mebibytes: 6, seed: 3 });
    back_up(&fleet);
    fleet.operator(&["forget", "--client", "laptop", &old, "--now", "--yes"]).well();
    fleet.operator(&["storage", "prune", "--now", "--max-unused", "0"]).well();
    let full = Advice::printed(&fleet, &["storage", "copy", "run", "usb", "--prune"], 1);
    full.says("usb is full").command("storage copy free usb").run().says("give up the snapshots").says("Add --yes");
    failed_round(&fleet, "usb").command("storage copy free usb").adding(&["--yes"]).run().says("is up to date");
    assert_disk_is_current(&fleet);

    // No waiver could help now, so the disk keeps its snapshot although the primary has purged it.
    let held = back_up(&fleet);
    fleet.operator(&["storage", "copy", "run", "usb"]).well();
    put_noise_files(&videos, Noise { mebibytes: 13, seed: 4 });
    back_up(&fleet);
    fleet.operator(&["forget", "--client", "laptop", &held, "--now", "--yes"]).well();
    fleet.operator(&["storage", "prune", "--now"]).well();
    let small = Advice::printed(&fleet, &["storage", "copy", "free", "usb", "--yes"], 1);
    put_noise_files(&videos, Noise { mebibytes: 6, seed: 3 });
    assert_disk_is_current(&fleet);

    small.says("is too small").says("mount a larger disk");
    drop(disk);
    let _disk = SmallDisk::mount(fleet.path("usb"), "32m");
    small.command("storage copy add usb").run();
    put_noise_files(&videos, Noise { mebibytes: 13, seed: 4 });
    assert_disk_is_current(&fleet);
}
