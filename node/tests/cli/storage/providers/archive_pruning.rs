//! Pruning and usage in a storage that archives its packs on purpose.

use super::{add, join, start};
use crate::{
    backup::deduplication::{number, published},
    support::fleet::{nuthatch, run},
};

#[test]
fn allow_archive_ends_pruning_and_usage_is_still_measured() {
    let (fleet, proxy) = start(&[]);
    add(&fleet, &proxy, &[]).well();
    join(&fleet);
    fleet.back_up("a").well();
    published(&fleet);
    fleet.operator(&["storage", "prune", "--enable"]).well();
    let before = fleet.operator(&["storage", "usage"]).well();
    let added = add(&fleet, &proxy, &["--adopt", "--allow-archive"]).well();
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
    add(&fleet, &proxy, &["--adopt", "--allow-archive=no"]).well();
    fleet.operator(&["storage", "prune", "--now"]).well();
}
