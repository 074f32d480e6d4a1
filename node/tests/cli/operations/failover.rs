//! Tests of what `status` says about the quorum, and of orchestrators that stop, return or hand over.

use std::fs;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::{
    operations::cluster::Cluster,
    support::{agent::eventually, trees::files_below},
};

fn leaders(status: &Value) -> Vec<String> {
    let nodes = status["orchestrators"].as_array().into_iter().flatten();
    nodes.filter(|node| node["leader"] == true).map(|node| node["name"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn status_names_single_points_of_failure_and_notices_a_leader_without_followers() {
    let mut cluster = Cluster::of_three();
    let status = cluster.wait_status(|status| status["may_lose_one"] == true);
    let points = json!([{ "host": "127.0.0.1", "storage": "main" }, { "host": "127.0.0.1", "storage": null }]);
    assert_eq!(status["single_points_of_failure"], points);

    let leader = leaders(&status).remove(0);
    for name in cluster.names().iter().filter(|name| **name != leader) {
        cluster.stop(name);
    }
    let done = cluster.fleet.operator(&["status"]);
    done.fails(1, "retry", &["no quorum", "Backups have stopped"]);
    assert_eq!((leaders(&done.json()), &done.json()["may_lose_one"]), (Vec::new(), &json!(false)));
}

#[test]
#[ignore = "needs a file system that records birth times"]
fn changed_attributes_do_not_cost_the_quorum_while_another_orchestrator_is_down() {
    let mut cluster = Cluster::of_three();
    cluster.wait_well();
    cluster.stop("three");
    cluster.node("two").signal(Signal::TERM);
    eventually(|| cluster.fleet.operator(&["status"]).code, |code| *code == 1);
    cluster.stop("two");

    for file in files_below(&cluster.fleet.path("two")) {
        fs::set_permissions(&file, fs::metadata(&file).unwrap().permissions()).unwrap();
    }
    cluster.again("two");
    cluster.wait_status(|status| status["ok"] == true);
    cluster.fleet.enroll("c", &cluster.fleet.token(&[])).well();
}
