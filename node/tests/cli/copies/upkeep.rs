//! Repairs and sweeps.

use std::{fs, path::PathBuf};

use super::{Sites, admin, files};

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
    let (before, swept, listed) = (stored("run far"), stored("run far --prune"), stored("run far"));
    assert!(swept < before && swept == listed, "{before} {swept} {listed}");
    assert!(copied.iter().any(|pack| !pack.exists()));
    assert_eq!(objects(&sites, "storage", "pack"), remaining);
    assert_eq!(objects(&sites, "far", "pack").len(), remaining.len());
    sites.assert_restores(2, "--from-copy far");
}
