//! The cures for orchestrators that are stopped or lost.

use super::advice::Issue;
use crate::cluster::Cluster;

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
