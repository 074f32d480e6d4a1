//! Repairs and sweeps.

use std::{collections::BTreeSet, fs, path::PathBuf};

use super::{Sites, admin, files};
use crate::support::trees::put_small_files;

/// The live objects of one kind in the data directory of a built-in storage, in the same order for both storages.
fn objects(sites: &Sites, node: &str, kind: &str) -> Vec<PathBuf> {
    let mut found = files(&sites.fleet.path(node).join("objects/buckets"));
    found.retain(|path| path.iter().any(|part| part == kind));
    found
}

#[test]
fn each_side_is_repaired_from_the_other() {
    let sites = Sites::copied();
    for (node, name) in [("storage", "main"), ("far", "far")] {
        let damaged = ["pack", "snapshot"].map(|kind| objects(&sites, node, kind).remove(0));
        let intact = damaged.clone().map(|path| fs::read(path).unwrap());
        let mut flipped = intact[0].clone();
        flipped[100] ^= 1;
        fs::write(&damaged[0], flipped).unwrap();
        fs::remove_file(&damaged[1]).unwrap();
        sites.copy(&format!("run {name} --read")).well();
        sites.copy("run far").well();
        assert!(damaged.map(|path| fs::read(path).unwrap()) == intact, "{name} was not repaired");
    }
    let listed = sites.copy("list").well();
    assert_eq!(["primaries", "copies"].map(|role| listed[role][0]["repaired"].as_u64()), [Some(2); 2]);
}

#[test]
#[ignore = "variation"]
fn the_commits_of_purged_snapshots_are_copied_and_repaired_too() {
    let sites = Sites::new();
    let ids = [1, 2, 3, 4].map(|seed| sites.back_up(seed).as_str().unwrap().to_owned());
    admin(&sites.fleet, &format!("snapshot forget --client a {} --now --yes", ids[..3].join(" "))).well();
    admin(&sites.fleet, "storage prune --now").well();
    sites.fill_copy();
    let commits =
        |node| -> Vec<PathBuf> { BTreeSet::from_iter(objects(&sites, node, "snapshot")).into_iter().collect() };
    let contents = |node| -> Vec<Vec<u8>> { commits(node).iter().map(|path| fs::read(path).unwrap()).collect() };
    let intact = contents("storage");
    assert!(intact.len() == 4 && contents("far") == intact);

    let [primary, copy] = ["storage", "far"].map(commits);
    fs::remove_file(&primary[0]).unwrap();
    fs::remove_file(&copy[1]).unwrap();
    fs::write(&copy[2], &intact[2][..100]).unwrap();
    sites.copy("run far").well();
    assert!(contents("storage") == intact && contents("far") == intact);
}

#[test]
fn pruned_packs_leave_the_copy_only_after_the_delay() {
    let sites = Sites::new();
    let old = sites.back_up(1);
    sites.back_up(2);
    sites.copy(&format!("add far --endpoint {}", sites.far_location())).well();
    sites.copy("run far").well();
    let copied = objects(&sites, "far", "pack");
    admin(&sites.fleet, &format!("snapshot forget --client a {} --now --yes", old.as_str().unwrap())).well();
    admin(&sites.fleet, "storage prune --now --max-unused 0").well();
    let remaining = objects(&sites, "storage", "pack");
    for line in ["run far --prune", "set far --delay 0", "run far --read"] {
        sites.copy(line).well();
        assert!(copied.iter().all(|pack| pack.exists()), "{line}");
    }
    let stored = |line| sites.copy(line).well()["round"]["bytes_stored"].as_u64().unwrap();
    let before = stored("run far");
    let swept = stored("run far --prune");
    let listed = stored("run far");
    assert!(swept < before && swept == listed, "{before} {swept} {listed}");
    assert!(copied.iter().any(|pack| !pack.exists()));
    assert_eq!(objects(&sites, "storage", "pack"), remaining);
    assert_eq!(objects(&sites, "far", "pack").len(), remaining.len());
    sites.assert_restores(2, "--from-copy far");
}

#[test]
#[ignore = "variation"]
fn a_restore_from_the_copy_finds_the_pruned_pack_that_a_sweep_has_kept() {
    let sites = Sites::new();
    let packs = |node: &str| -> BTreeSet<PathBuf> {
        objects(&sites, node, "pack").iter().map(|path| path.file_name().unwrap().into()).collect()
    };
    let unneeded = sites.back_up(1);
    put_small_files(&sites.fleet.path("source/lasting"), 200);
    let partly_needed = sites.back_up(2);
    sites.back_up(3);
    sites.copy(&format!("add far --delay 0 --endpoint {}", sites.far_location())).well();
    sites.copy("run far").well();

    // The prune moves the lasting files into a new pack, which both locations lose after a round has copied it.
    let before_prune = objects(&sites, "storage", "pack");
    let ids = [&unneeded, &partly_needed].map(|id| id.as_str().unwrap()).join(" ");
    admin(&sites.fleet, &format!("snapshot forget --client a {ids} --now --yes")).well();
    admin(&sites.fleet, "storage prune --now --max-unused 0").well();
    let mut repacked = objects(&sites, "storage", "pack");
    repacked.retain(|pack| !before_prune.contains(pack));
    assert!(!repacked.is_empty());
    sites.copy("run far").well();
    let mut lost = objects(&sites, "far", "pack");
    lost.retain(|copied| repacked.iter().any(|pack| pack.file_name() == copied.file_name()));
    for pack in repacked.iter().chain(&lost) {
        fs::remove_file(pack).unwrap();
    }

    let pruned = &packs("far") - &packs("storage");
    sites.copy("run far --prune").well();
    let kept = &packs("far") & &pruned;
    assert!(!kept.is_empty() && kept != pruned, "the sweep kept {kept:?} of {pruned:?}");
    sites.assert_restores(3, "--from-copy far");
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn check_of_a_copy_says_how_to_give_up_a_forgotten_snapshot_that_is_lost() {
    let sites = Sites::new();
    let lost = sites.back_up(1);
    let lost = lost.as_str().unwrap();
    let trees = |node| objects(&sites, node, "pack").into_iter().min_by_key(|pack| pack.metadata().unwrap().len());
    sites.fill_copy();
    let packs = ["storage", "far"].map(|node| trees(node).unwrap());
    sites.back_up(2);
    admin(&sites.fleet, &format!("snapshot forget --client a {lost} --yes")).well();
    for pack in packs.iter() {
        fs::remove_file(pack).unwrap();
    }

    let advice = [&lost[..8], "snapshot forget --client NAME --now ID", "`nuthatch storage prune main"];
    sites.copy("run far --prune").fails(1, "retry", &advice);
    admin(&sites.fleet, &format!("snapshot forget --client a --now {lost} --yes")).well();
    admin(&sites.fleet, "storage prune main").well();
    sites.copy("run far --prune").well();
}
