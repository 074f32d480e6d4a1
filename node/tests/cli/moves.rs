//! Tests of orchestrators that restart at other addresses with their disks and keys.

use serde_json::{Value, json};

use super::{
    agent::polls,
    cluster::Cluster,
    fleet::{Done, Node, put},
};

const ALL: [&str; 3] = ["one", "two", "three"];

/// Waits until the status shows these addresses, and nothing is wrong: nobody is told to
/// replace what runs.
#[track_caller]
fn wait_at(cluster: &Cluster, addresses: &[(&str, &str)]) {
    let is_at = |status: &Value, (name, address): &(&str, &str)| {
        let mut nodes = status["orchestrators"].as_array().unwrap().iter();
        nodes.any(|node| node["name"] == *name && node["address"] == *address && node["reachable"] == true)
    };
    cluster.wait_status(|status| {
        status["warnings"] == json!([]) && addresses.iter().all(|expected| is_at(status, expected))
    });
}

/// Backs up a file of the client `c` that says this.
fn back_up(cluster: &Cluster, content: &str) -> Done {
    let source = cluster.fleet.path("source/file");
    put(&source, content);
    cluster.fleet.client("c", &["snapshot", "create", source.to_str().unwrap(), "--retry-for", "2m"])
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn orchestrators_change_address_in_turn_without_intervention() {
    let mut cluster = Cluster::of_three();
    cluster.fleet.enroll("c", &cluster.fleet.token(&[])).well();
    back_up(&cluster, "first\n").well();
    for name in ["three", "two", "one"] {
        let address = cluster.relocate(name);
        wait_at(&cluster, &[(name, &address)]);
        back_up(&cluster, name).well();
    }
    // A new client gets no old address.
    cluster.fleet.enroll("d", &cluster.fleet.token(&[])).well();
    assert_eq!(cluster.fleet.client("c", &["snapshot", "list"]).well()["snapshots"].as_array().map(Vec::len), Some(4));
}

#[test]
pub fn all_move_at_once_and_one_new_address_is_enough() {
    let mut cluster = Cluster::of_three();
    cluster.fleet.enroll("c", &cluster.fleet.token(&[])).well();
    back_up(&cluster, "first\n").well();
    let config = cluster.fleet.path("c.toml");
    let data = cluster.fleet.path("c");
    put(&config, &format!("data_dir = {data:?}\nroles = [\"client\"]\n[client]\nschedule = false\nrefresh = \"1s\"\n"));
    let _resident = Node::start(&config, &["client "]);

    ALL.iter().for_each(|name| cluster.stop(name));
    let addresses = ALL.map(|name| cluster.relocate(name));
    let unreachable = cluster.fleet.client("c", &["backup", &cluster.fleet.file("source/file"), "--retry-for", "1s"]);
    unreachable.fails(1, "retry", &["none of 3", "nuthatch reconnect HOST:PORT"]);
    let status = cluster.fleet.operator(&["cluster", "status"]);
    status.fails(1, "retry", &["none of 3", "nuthatch cluster reconnect HOST:PORT"]);

    // The node at the given address must be one of the cluster's orchestrators.
    let storage = cluster.fleet.storage.said[0].trim_start_matches("http://").to_owned();
    cluster.fleet.operator(&["cluster", "reconnect", &storage]).fails(1, "retry", &[&storage]);
    let found = cluster.fleet.operator(&["cluster", "reconnect", &addresses[0]]).well();
    assert_eq!(
        (&found["orchestrators"][0]["name"], &found["orchestrators"][0]["address"]),
        (&json!("one"), &json!(addresses[0]))
    );
    let all: Vec<(&str, &str)> = ALL.into_iter().zip(addresses.iter().map(String::as_str)).collect();
    wait_at(&cluster, &all);

    let found = cluster.fleet.client("c", &["reconnect", &addresses[1]]).well();
    assert_eq!((&found["name"], &found["address"]), (&json!("two"), &json!(addresses[1])));
    back_up(&cluster, "second\n").well();
    // The client and its agent have learned the other addresses too.
    cluster.stop("two");
    back_up(&cluster, "third\n").well();
    let is_connected = || cluster.fleet.operator(&["client", "list"]).well()["clients"][0]["connected"] == true;
    assert!(polls().any(|()| is_connected()), "the resident client does not look where it was told");
}

#[test]
fn all_move_while_the_storage_is_away_and_all_new_addresses_are_enough() {
    let mut cluster = Cluster::of_three();
    cluster.fleet.storage.kill();
    ALL.iter().for_each(|name| cluster.stop(name));
    let addresses = ALL.map(|name| cluster.relocate(name));
    let words: Vec<&str> = ["cluster", "reconnect"].into_iter().chain(addresses.iter().map(String::as_str)).collect();
    cluster.fleet.operator(&words).well();
    // A commit needs two orchestrators, which can learn the addresses only from each other.
    let token = cluster.fleet.token(&[]);
    assert!(token.starts_with("nuthatch-token-"), "{token}");
}
