//! Backups, pruning and usage in a storage that archives its packs on purpose.

use super::{add, join, proxy::Proxy, start};
use crate::{
    backup::deduplication::{number, published},
    support::fleet::{Fleet, nuthatch, put, run},
};

#[test]
#[ignore = "variation"]
fn a_storage_may_archive_its_packs() {
    let (fleet, proxy) = start(&[]);
    packs_that_are_archived_on_purpose_are_not_uploaded_again(&fleet, &proxy);
    allow_archive_ends_pruning_and_usage_is_still_measured(&fleet, &proxy);
}

fn packs_that_are_archived_on_purpose_are_not_uploaded_again(fleet: &Fleet, proxy: &Proxy) {
    add(fleet, proxy, &["--allow-archive"]).well();
    add(fleet, proxy, &["--adopt"]).well();
    join(fleet);
    fleet.back_up("a").well();
    published(fleet);
    proxy.archive();
    put(&fleet.path("source/new"), "new\n");
    assert!(number(&fleet.back_up("a").well(), "bytes_stored") < 1 << 16);
    assert_eq!(fleet.operator(&["client", "list"]).well()["clients"][0]["health"], "good");
    proxy.thaw();
    fleet.client("a", &["restore", "latest", &fleet.file("back")]).well();
    fleet.assert_restored("source", "back");
}

fn allow_archive_ends_pruning_and_usage_is_still_measured(fleet: &Fleet, proxy: &Proxy) {
    add(fleet, proxy, &["--adopt", "--allow-archive=no"]).well();
    published(fleet);
    fleet.operator(&["storage", "prune", "--enable"]).well();
    let before = fleet.operator(&["storage", "usage"]).well();
    let added = add(fleet, proxy, &["--adopt", "--allow-archive"]).well();
    assert!(added["notes"].to_string().contains("Pruning of this storage is now off"), "{added}");
    proxy.archive();

    let after = fleet.operator(&["storage", "usage"]).well();
    assert_eq!(after["scheduled"], false);
    assert_eq!(after["clients"], before["clients"]);
    assert!(number(&after["domains"][0], "bytes_live") >= 1 << 20, "{after}");
    assert_eq!(number(&after["domains"][0], "bytes_unreadable"), 0);
    for flag in ["--enable", "--now"] {
        fleet.operator(&["storage", "prune", flag]).fails(1, "invalid", &["--allow-archive=no"]);
    }
    fleet.operator(&["policy", "set", "cluster", "keep_daily=7"]).well();
    let status = run(nuthatch().args(["status", "--home", &fleet.file("home")])).stdout;
    assert!(status.contains("never pruned") && !status.contains("--enable"), "{status}");
    proxy.thaw();
    add(fleet, proxy, &["--adopt", "--allow-archive=no"]).well();
    fleet.operator(&["storage", "prune", "--now"]).well();
}
