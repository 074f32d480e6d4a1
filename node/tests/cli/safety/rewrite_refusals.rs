//! A rewrite leaves out held, damaged and partial snapshots, and completes once its advice has been followed.

use std::fs;

use serde_json::Value;

use crate::{
    safety::retention::admin,
    support::{
        agent::eventually,
        fleet::{Done, Fleet, put},
        host::split_line,
        trees::{Noise, files_below, put_noise, put_noise_files, put_small_files},
    },
};

/// Sorts before the other files, so that the first part of a backup has it.
const SECRET: &str = "source/0-secret";

fn fleet_with_secret() -> Fleet {
    let fleet = Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    put(&fleet.path(SECRET), "secret");
    fleet
}

fn rewrite(fleet: &Fleet) -> Done {
    fleet.client("a", &["snapshot", "rewrite", "--remove", &fleet.file(SECRET), "--yes"])
}

fn listed(fleet: &Fleet) -> Vec<Value> {
    let listed = fleet.client("a", &["snapshot", "list"]);
    // The listing exits with 3 as soon as the leader has noticed a damaged snapshot.
    assert!(matches!(listed.code, 0 | 3), "{listed:?}");
    listed.json()["snapshots"].as_array().unwrap().clone()
}

/// Expects a refusal of the oldest snapshot for this reason, and runs the command with which the warning ends.
fn follow_refusal(fleet: &Fleet, state: &str) {
    let count = listed(fleet).len();
    let refused = rewrite(fleet);
    let result = refused.json();
    assert_eq!(refused.code, 3, "{refused:?}");
    assert_eq!(result["snapshots"][0]["state"], state, "{result}");
    assert_eq!(listed(fleet).len(), count);

    let (_, command) = result["warnings"][0].as_str().unwrap().rsplit_once(": nuthatch ").unwrap();
    admin(fleet, command).well();
}

#[test]
#[ignore = "variation"]
fn held_snapshot_is_rewritten_and_is_not_erased_without_a_replacement() {
    let fleet = &fleet_with_secret();
    admin(fleet, "policy set cluster keep_last=5").well();
    put(&fleet.path("source/diary"), "stays");
    put_small_files(&fleet.path("source/photos"), 1);
    fleet.back_up("a").well();
    fs::remove_dir_all(fleet.path("source/photos")).unwrap();
    fs::remove_file(fleet.path(SECRET)).unwrap();
    fleet.back_up("a").well();
    admin(fleet, "snapshot retention a").well();
    let snapshots = eventually(|| listed(fleet), |snapshots| snapshots[0]["held"] == true);

    // An erasure checks every snapshot that it names before it forgets any.
    let [held, newest] = [0, 1].map(|number| snapshots[number]["id"].as_str().unwrap());
    admin(fleet, &format!("snapshot erase --client a {newest} {held} --now --yes")).fails(1, "invalid", &["is held"]);
    assert_eq!(listed(fleet).len(), 2);

    assert_eq!(rewrite(fleet).well()["rewritten"], 1);
}

#[test]
#[ignore = "variation"]
fn damaged_snapshot_gets_no_replacement() {
    let fleet = &fleet_with_secret();
    put_noise(&fleet.path("source/photo"), "photo", 30_000);
    fleet.back_up("a").well();
    fs::remove_file(fleet.path(SECRET)).unwrap();
    for object in files_below(&fleet.path("storage/objects/buckets")) {
        if object.iter().any(|part| part == "pack") {
            fs::remove_file(object).unwrap();
        }
    }
    fs::remove_dir_all(fleet.path("a/cache")).unwrap();

    follow_refusal(fleet, "damaged");
    assert_eq!(listed(fleet).len(), 0);
}

#[test]
#[ignore = "variation"]
fn part_of_a_backup_is_kept_while_it_is_pinned_or_the_backup_is_unfinished() {
    let fleet = &fleet_with_secret();
    put_noise_files(&fleet.path("source/photos"), Noise { mebibytes: 12, seed: 1 });
    fleet.client("a", &split_line(&format!("backup {} --part-size 9MiB", fleet.file("source")))).well();
    fs::remove_file(fleet.path(SECRET)).unwrap();
    let snapshots = listed(fleet);
    let part = snapshots[0]["id"].as_str().unwrap();
    let complete = snapshots.last().unwrap()["id"].as_str().unwrap();
    admin(fleet, &format!("snapshot forget --client a {complete} --yes")).well();
    // The part is forgotten with its backup, and comes back pinned.
    admin(fleet, &format!("snapshot undelete --client a {part}")).well();

    follow_refusal(fleet, "pinned_part");
    follow_refusal(fleet, "unfinished");
    assert_eq!(listed(fleet).len(), 0);
}

/// Expects refusals of erasures that would take a snapshot without a real replacement, or not wait for a copy.
fn wrong_erasures_forget_nothing(fleet: &Fleet, original: &str, erase: &str) {
    let later = fleet.back_up("a").well()["snapshot"].take();
    let later = later.as_str().unwrap();
    let erase_now = |line: &str| admin(fleet, &format!("{line} --now --yes"));

    erase_now(&format!("{erase} --without-copy typo")).fails(1, "not_found", &["has no copy"]);
    erase_now(&format!("snapshot erase --client a {original}={later}")).fails(1, "invalid", &["not a rewrite"]);
    admin(fleet, &format!("snapshot pin --client a {later}")).well();
    erase_now(&format!("snapshot erase --client a {original} {later}")).fails(1, "invalid", &["is pinned"]);
    assert_eq!(listed(fleet).len(), 3);
}

#[test]
#[ignore = "variation"]
fn previews_of_forget_and_erase_mention_a_legal_hold() {
    let fleet = fleet_with_secret();
    put_small_files(&fleet.path("source"), 1);
    let original = fleet.back_up("a").well()["snapshot"].take();
    fs::remove_file(fleet.path(SECRET)).unwrap();
    let rewritten = rewrite(&fleet).well();
    let erase = rewritten["erase_command"].as_str().unwrap().strip_prefix("nuthatch ").unwrap();
    for (setting, is_mentioned) in [(&["keep_within=1y"][..], false), (&["keep_within=1y", "--fixed"], true)] {
        fleet.set("cluster", setting);
        for command in ["snapshot forget --client a --all", erase] {
            let preview = admin(&fleet, command);
            preview.well();
            assert_eq!(format!("{preview:?}").contains("legal hold"), is_mentioned, "{preview:?}");
        }
    }

    wrong_erasures_forget_nothing(&fleet, original.as_str().unwrap(), erase);
}
