//! An orchestrator's data directory is copied, and both the original and the copy run.

use serde_json::{Value, json};

use crate::{
    operations::cluster::Cluster,
    support::{
        fleet::{nuthatch, put, run},
        trees::copy_tree,
    },
};

const ALL: [&str; 3] = ["one", "two", "three"];

#[test]
#[ignore = "variation"]
fn only_one_of_an_orchestrator_and_its_clone_takes_part() {
    let mut cluster = Cluster::of_three();
    let fleet = &cluster.fleet;
    fleet.enroll("c", &fleet.token(&[])).well();
    put(&fleet.path("source/file"), "content\n");
    clone_is_refused_and_reported_for_as_long_as_it_runs(&mut cluster);
    original_that_returns_after_its_clone_took_over_is_refused(&mut cluster);
}

/// Stops the cluster, and copies the orchestrator `one` to a new node.
fn stop_and_clone(cluster: &mut Cluster, clone: &str) {
    for name in ALL {
        cluster.stop(name);
    }
    let data = cluster.fleet.path(clone);
    let config = cluster.fleet.path(&format!("{clone}.toml"));
    copy_tree(&cluster.fleet.path("one"), &data);
    put(&config, &format!("data_dir = {data:?}\nroles = [\"orchestrator\"]\nlisten = \"127.0.0.1:0\"\n"));
    run(nuthatch().args(["node", "vouch", "--json", "--config"]).arg(&config)).well();
}

/// Waits until the status names a copy of `one` at the address of this node.
#[track_caller]
fn wait_until_named(cluster: &Cluster, copy: &str) {
    let said = format!("A copy of the orchestrator one is running at {}", cluster.node(copy).said[0]);
    cluster.wait_status(|status: &Value| {
        status["problems"] == json!([]) && status["warnings"].to_string().contains(&said)
    });
}

fn clone_is_refused_and_reported_for_as_long_as_it_runs(cluster: &mut Cluster) {
    stop_and_clone(cluster, "twin");
    for name in ALL {
        cluster.again(name);
    }
    cluster.wait_well();
    cluster.again("twin");
    wait_until_named(cluster, "twin");
    cluster.fleet.back_up("c").well();
    cluster.stop("twin");
    cluster.wait_well();
}

fn original_that_returns_after_its_clone_took_over_is_refused(cluster: &mut Cluster) {
    stop_and_clone(cluster, "successor");
    for name in ["successor", "two", "three"] {
        cluster.again(name);
    }
    cluster.wait_well();
    cluster.fleet.back_up("c").well();
    cluster.again("one");
    wait_until_named(cluster, "one");
    cluster.fleet.back_up("c").well();
    cluster.stop("one");
    cluster.wait_well();
}
