//! A machine's scheduled checks of a copy.

use std::fs;

use serde_json::Value;

use super::{Sites, files};

#[test]
#[ignore = "variation"]
fn copy_gets_its_turn_and_is_repaired_after_a_check_finds_damage() {
    let sites = Sites::copied();
    let fleet = &sites.fleet;
    let mut packs = files(&fleet.path("far/objects/buckets/nuthatch/copy"));
    packs.retain(|path| path.to_string_lossy().contains("/pack/"));
    let pack = packs.into_iter().max_by_key(|pack| fs::metadata(pack).unwrap().len()).unwrap();
    let intact = fs::read(&pack).unwrap();
    let mut damaged = intact.clone();
    damaged[intact.len() / 2] ^= 1;
    fs::write(&pack, damaged).unwrap();

    fleet.set("cluster", &["schedule=manual", "verify=every 1s", "on_battery=run"]);
    let _agent = fleet.start_agent("a");
    let has_passed = |shown: &Value, location: &str, is_copy: bool| {
        let checks = shown["passed_checks"].as_array().unwrap();
        checks.iter().any(|it| it["location"] == location && it["is_copy"] == is_copy && it["files_restored"] == 4)
    };
    let shown = fleet.shown_once("a", |shown| has_passed(shown, "far", true));
    assert!(has_passed(&shown, "main", false), "{shown}");
    assert!(fs::read(&pack).unwrap() == intact, "the copy has passed although it is damaged");
    assert!(!shown["concerns"].to_string().contains("check_failed"), "{shown}");
}
