//! The cures for orchestrators that are stopped or lost.

use super::advice::{Advice, Issue};
use crate::{operations::cluster::Cluster, support::trees::copy_tree};

#[test]
pub fn advice_cures_a_lost_quorum_and_a_lost_orchestrator() {
    let mut cluster = Cluster::of_three();
    cluster.wait_well();
    let four = cluster.start("four");
    cluster.stop("two");
    cluster.lose("three");

    Issue::of_cluster(&cluster.fleet, "no_quorum").advice("needs 1 more").says("Start the missing orchestrators");
    cluster.again("two");

    // No other issue is judged until the quorum is back.
    let down = Issue::of_cluster(&cluster.fleet, "orchestrator_down");
    let replace = down.advice("three does not answer").says("If its disk is lost").command("orchestrator add");
    replace.filling("NAME=HOST:PORT#CODE", &four).adding(&["--yes", "--passphrase-file", &cluster.passphrase()]).run();
    down.assert_clears();
}

#[test]
#[ignore = "needs many seconds of waiting"]
pub fn advice_cures_an_orchestrator_whose_disk_no_peer_can_confirm() {
    let mut cluster = Cluster::of_three();
    let two = cluster.fleet.path("two");
    let aside = cluster.fleet.path("aside");
    cluster.wait_well();
    cluster.stop("three");
    cluster.stop("two");
    // The directory is overwritten in place with a copy that lacks the epoch, as one from 0.4.0 does.
    copy_tree(&two, &aside);
    cluster.again("two");
    cluster.wait_status(|status| status["ok"] == true);
    cluster.stop("two");
    for name in ["disk-epoch", "disk-epoch-mark"] {
        std::fs::remove_file(aside.join(name)).unwrap();
    }
    // Only the generation is old, so that vouching is right.
    for name in ["log", "ledger", "records"] {
        std::fs::remove_file(aside.join(name)).unwrap();
    }
    copy_tree(&aside.join("."), &two);
    cluster.again("two");

    let text = cluster.status_warning("two", "cannot confirm that this was no rollback");
    cluster.stop("two");
    let vouch = Advice::given(&cluster.fleet, text).command("node vouch");
    vouch.filling("FILE", &cluster.fleet.file("two.toml")).run();
    cluster.again("two");
    cluster.wait_status(|status| status["ok"] == true);
}
