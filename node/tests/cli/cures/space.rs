//! The cures for a full built-in storage.

use std::fs;

use super::{
    advice::{Advice, Issue},
    cluster_with_laptop, enroll,
};
use crate::{
    backup::{
        deduplication::{number, objects, published},
        local_disk_faults::SmallDisk,
    },
    storage::trash::fleet_on_small_disk,
    support::{
        fleet::{Fleet, Node, put},
        trees::{Noise, put_noise_files},
        waits::poll_slowly,
    },
};

/// Lets `storage free` find the storage's configuration, as it does after `setup`.
fn imitate_setup(fleet: &Fleet) {
    fs::copy(fleet.path("storage.toml"), fleet.path("home/server.toml")).unwrap();
}

/// A cluster whose disk is full of the videos for which the first backup of the agent `c` is waiting. The machine
/// `laptop` has a small snapshot.
fn cluster_with_waiting_backup() -> (Node, Fleet, SmallDisk) {
    let (fleet, disk) = fleet_on_small_disk();
    let fleet = fleet.with_source(&[]);
    imitate_setup(&fleet);
    enroll(&fleet, "laptop", &[]);
    fleet.client("laptop", &["backup"]).well();
    put_noise_files(&fleet.path("source/videos"), Noise { mebibytes: 52, seed: 1 });
    let agent = fleet.start_agent("c");
    poll_slowly(
        || fleet.operator(&["client", "show", "c"]).well(),
        |shown| shown["running"]["waits"] == "the storage is full",
    );
    (agent, fleet, disk)
}

#[track_caller]
fn assert_backs_up_without_videos(fleet: &Fleet) {
    poll_slowly(
        || fleet.operator(&["client", "show", "c"]).well(),
        |shown| shown["snapshots"] == 1 && shown["running"].is_null(),
    );
    fleet.client("c", &["restore", "latest", &fleet.file("target")]).well();
    fs::remove_dir_all(fleet.path("source/videos")).unwrap();
    fleet.assert_restored("source", "target");
}

#[test]
#[ignore = "needs root"]
fn advice_cures_a_disk_that_one_waiting_backup_has_filled() {
    let (_agent, fleet, _disk) = cluster_with_waiting_backup();
    let report = fleet.operator(&["storage", "free"]).well();
    let shares = report["bytes_used"].as_object().unwrap().values();
    let used = number(&report["space"], "bytes_capacity") - number(&report["space"], "bytes_free");
    assert_eq!(shares.map(|bytes| bytes.as_u64().unwrap()).sum::<u64>(), used, "{report}");
    assert!(number(&report["bytes_used"], "unfinished") > used / 2, "{report}");

    let full = Issue::of_cluster(&fleet, "storage_full");
    let advice = full.advice("full").command("storage free").run();
    assert!(!advice.text.contains("nuthatch forget"), "{}", advice.text);
    advice.says("The unfinished backup of \"c\" is waiting for space").command("order pause").run();
    // A backup that the pause has not stopped yet would start again for the exclusion, under a new lease.
    poll_slowly(|| fleet.client("c", &["schedule", "status"]).well(), |status| status["running"].is_null());
    advice.command("policy set").filling("exclude+=PATTERN", "exclude+=videos").run();
    poll_slowly(|| fleet.operator(&["storage", "free"]).well(), |it| number(&it["bytes_used"], "unfinished") == 0);
    advice.command("storage free").run();
    advice.command("order resume").run();
    assert_backs_up_without_videos(&fleet);
    full.assert_clears();
}

#[test]
#[ignore = "needs root"]
fn a_waiting_backup_starts_again_without_the_files_that_were_just_excluded() {
    let (_agent, fleet, _disk) = cluster_with_waiting_backup();
    fleet.set("cluster", &["exclude+=videos"]);
    assert_backs_up_without_videos(&fleet);
}

#[test]
#[ignore = "needs root"]
fn a_rewrite_on_a_full_storage_says_so_and_finishes_once_there_is_space() {
    let (fleet, _disk) = fleet_on_small_disk();
    let fleet = fleet.with_source(&[]);
    put(&fleet.path("source/secret"), "hunter2");
    fleet.back_up("c").well();
    published(&fleet);
    fs::remove_file(fleet.path("source/secret")).unwrap();
    let other_file = fleet.path("disk/other");
    fs::write(&other_file, vec![1; 128 << 20]).unwrap_err();

    let rewrite = || fleet.client("c", &["snapshot", "rewrite", "--remove", &fleet.file("source/secret"), "--yes"]);
    let stopped = rewrite();
    stopped.fails(1, "denied", &["the storage is full", "storage free"]);
    assert!(stopped.stderr.contains("the rewrite is waiting"), "{stopped:?}");
    fs::remove_file(other_file).unwrap();
    rewrite().well();
}

#[test]
#[ignore = "needs root"]
fn services_keep_running_while_the_storage_is_full() {
    let (fleet, _disk) = fleet_on_small_disk();
    let fleet = fleet.with_source(&["before=stop", "after=start"]);
    imitate_setup(&fleet);
    fleet.install_hook("stop", "");
    fleet.install_hook("start", "");
    put_noise_files(&fleet.path("source/videos"), Noise { mebibytes: 52, seed: 1 });
    let _agent = fleet.start_agent("c");
    let status = || fleet.client("c", &["schedule", "status"]).well();
    poll_slowly(status, |status| status["backup"]["failed"] == "the storage is full");

    fleet.operator(&["order", "back-up", "client:c"]).well();
    poll_slowly(status, |status| status["running"]["waits"] == "the storage is full");
    assert_eq!(fleet.hooks_run(), ["stop", "start failed"]);

    fleet.set("cluster", &["exclude+=videos"]);
    fleet.operator(&["storage", "free", "--yes"]).well();
    assert_backs_up_without_videos(&fleet);
    assert_eq!(fleet.hooks_run()[2..], ["stop", "start stored"]);
}

#[test]
#[ignore = "needs root"]
fn advice_frees_the_partial_snapshots_of_a_backup_that_did_not_fit() {
    let (fleet, _disk) = fleet_on_small_disk();
    let fleet = fleet.with_source(&[]);
    imitate_setup(&fleet);
    let kept = fleet.client("c", &["backup"]).well()["snapshot"].clone();
    put_noise_files(&fleet.path("source/videos"), Noise { mebibytes: 52, seed: 1 });
    assert_eq!(fleet.client("c", &["backup", "--part-size", "12MB", "--retry-for", "1s"]).code, 1);
    published(&fleet);

    // This frees the uploads that no partial snapshot has, if there are any.
    fleet.operator(&["storage", "free", "--yes"]);
    let advice = Advice::printed(&fleet, &["storage", "free"], 0);
    advice.says("was interrupted").says("partial snapshots").command("forget").run();
    advice.command("storage free").run();
    let report = fleet.operator(&["storage", "free"]).well();
    assert!(number(&report["bytes_used"], "kept") < 1 << 20, "{report}");
    assert_eq!(report["largest"]["snapshots"][0]["id"], kept);
}

#[test]
#[ignore = "variation"]
fn freeing_space_spares_the_trash_of_another_repository() {
    let fleet = cluster_with_laptop(&[]);
    imitate_setup(&fleet);
    fleet.client("laptop", &["backup"]).well();
    published(&fleet);
    for prefix in ["fleet", "friend"] {
        put(&fleet.path(&format!("storage/objects/trash/0/bucket,{prefix},domain,1,pack,2=3")), &"x".repeat(100_000));
    }

    let advice = Advice::printed(&fleet, &["storage", "free", "--yes"], 0);
    assert_eq!([",fleet,domain,", ",friend,"].map(|name| objects(&fleet, name).len()), [0, 1]);
    let preview = advice.says("other repositories (bucket/friend)").command("node empty-trash").run();
    preview.says("of bucket/friend").says("Add --yes");
    advice.command("node empty-trash").adding(&["--yes"]).run();
    assert_eq!(objects(&fleet, ",friend,").len(), 0);
}
