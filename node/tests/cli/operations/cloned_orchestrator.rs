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

/// Makes a cluster with the client `c`, stops it, and copies the orchestrator `one` to `twin`.
fn stopped_and_cloned() -> Cluster {
    let mut cluster = Cluster::of_three();
    let fleet = &cluster.fleet;
    fleet.enroll("c", &fleet.token(&[])).well();
    put(&fleet.path("source/file"), "content\n");
    for name in ALL {
        cluster.stop(name);
    }
    let data = cluster.fleet.path("twin");
    let config = cluster.fleet.path("twin.toml");
    copy_tree(&cluster.fleet.path("one"), &data);
    put(&config, &format!("data_dir = {data:?}\nroles = [\"orchestrator\"]\nlisten = \"127.0.0.1:0\"\n"));
    run(nuthatch().args(["node", "vouch", "--json", "--config"]).arg(&config)).well();
    cluster
}

/// Waits until the status names a copy of `one` at the address of this node.
#[track_caller]
fn wait_until_named(cluster: &Cluster, copy: &str) {
    let said = format!("A copy of the orchestrator one is running at {}", cluster.node(copy).said[0]);
    cluster.wait_status(|status: &Value| {
        status["problems"] == json!([]) && status["warnings"].to_string().contains(&said)
    });
}

#[test]
fn clone_is_refused_and_reported_for_as_long_as_it_runs() {
    let mut cluster = stopped_and_cloned();
    for name in ALL {
        cluster.again(name);
    }
    cluster.wait_well();
    cluster.again("twin");
    wait_until_named(&cluster, "twin");
    cluster.fleet.back_up("c").well();
    cluster.stop("twin");
    cluster.wait_well();
}

#[test]
fn original_that_returns_after_its_clone_took_over_is_refused() {
    let mut cluster = stopped_and_cloned();
    for name in ["twin", "two", "three"] {
        cluster.again(name);
    }
    cluster.wait_well();
    cluster.fleet.back_up("c").well();
    cluster.again("one");
    wait_until_named(&cluster, "one");
    cluster.fleet.back_up("c").well();
    cluster.stop("one");
    cluster.wait_well();
}
