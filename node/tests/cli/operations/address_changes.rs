//! Tests of orchestrators that restart at other addresses with their disks and keys.

use protocol::token::Token;
use serde_json::{Value, json};

use crate::{
    emergencies::rebuild::rebuild,
    operations::cluster::Cluster,
    support::{
        agent::polls,
        fleet::{Done, Fleet, Node, nuthatch, put},
        host::{isolated, reserve_port},
    },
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

/// Stops all orchestrators, starts them at new addresses, and returns those.
fn move_all(cluster: &mut Cluster) -> [String; 3] {
    for name in ALL {
        cluster.stop(name);
    }
    ALL.map(|name| cluster.relocate(name))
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

    let addresses = move_all(&mut cluster);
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
#[ignore = "variation"]
fn all_move_while_the_storage_is_offline_and_all_new_addresses_are_enough() {
    let mut cluster = Cluster::of_three();
    cluster.fleet.storage.kill();
    // After the first move, each orchestrator has an address record that is out of date.
    for _ in 0..2 {
        let addresses = move_all(&mut cluster);
        cluster.fleet.operator(&["cluster", "reconnect", &addresses[0], &addresses[1], &addresses[2]]).well();
        // A commit needs two orchestrators, which can learn the addresses only from each other.
        let token: Token = cluster.fleet.token(&[]).parse().unwrap();
        for (entry, address) in token.addresses.iter().zip(&addresses) {
            assert!(entry.starts_with(address), "{entry} does not begin with {address}");
        }
    }
}

#[test]
#[ignore = "variation"]
fn admin_recover_uses_all_addresses_and_introduces_the_orchestrators() {
    let mut cluster = Cluster::of_three();
    cluster.fleet.storage.kill();
    let addresses = move_all(&mut cluster);
    let root_key = cluster.fleet.file("root.json");
    std::fs::copy(cluster.fleet.path("home/root.json"), &root_key).unwrap();
    std::fs::remove_dir_all(cluster.fleet.path("home")).unwrap();

    let mut recover = vec!["admin", "recover", "bob", "--root-key", &root_key, "--orchestrator", &addresses[0]];
    cluster.rooted(&recover).fails(1, "retry", &["only 1 of 3", "two at", "--orchestrator"]);
    recover.extend(["--orchestrator", &addresses[1], "--orchestrator", &addresses[2]]);
    cluster.rooted(&recover).well();

    cluster.stop("one");
    let listed = cluster.fleet.operator(&["orchestrator", "list"]).well();
    let nodes = listed["orchestrators"].as_array().unwrap();
    let reachable: Vec<bool> = nodes.iter().map(|node| node["reachable"] == true).collect();
    assert_eq!(reachable, [false, true, true]);
}

/// Restarts the only orchestrator on another port of `host`, and returns its address. It announces nothing.
fn move_only_orchestrator(fleet: &mut Fleet, host: &str) -> String {
    fleet.orchestrator.kill();
    let config = fleet.path("orchestrator.toml");
    let data = fleet.path("orchestrator");
    put(&config, &format!("data_dir = {data:?}\nroles = [\"orchestrator\"]\nlisten = \"{host}:0\"\n"));
    fleet.orchestrator = Node::start(&config, &["listening on ", "code "]);
    fleet.orchestrator.said[0].clone()
}

#[test]
#[ignore = "variation"]
fn an_address_that_is_in_no_record_serves_every_command() {
    let mut fleet = Fleet::ready();
    put(&fleet.path("source/file"), "first\n");
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet.back_up("a").well();
    let kit = fleet.file("kit");
    fleet.client("a", &["key", "export", "--output", &kit]).well();
    let token = fleet.file("recovery-token");
    fleet.operator(&["token", "create", "--recover", "a", "--output", &token]).well();
    let address = move_only_orchestrator(&mut fleet, "127.0.0.1");

    fleet.operator(&["cluster", "reconnect", &address]).well();
    let listed = &fleet.operator(&["orchestrator", "list"]).well()["orchestrators"][0];
    assert_eq!((&listed["address"], &listed["reachable"]), (&json!(address), &json!(true)));
    fleet.enroll("b", &fleet.token(&[])).well();
    fleet.back_up("b").well();

    // Both the token and the machine know only the old address.
    let recover = ["recover", "--token-file", &token, "--kit-file", &kit, "--orchestrator", &address, "--yes"];
    fleet.client("a", &recover).well();
    fleet.back_up("a").well();
    let sheet = fleet.file("new-kit");
    fleet.client("a", &["key", "export", "--output", &sheet]).well();
    assert!(std::fs::read_to_string(&sheet).unwrap().contains(&format!("--orchestrator {address}")));
    fleet.client("new", &["recover", "--kit-file", &sheet, "--orchestrator", &address, "--yes"]).well();
    fleet.back_up("new").well();
}

#[test]
#[ignore = "needs IPv6 on loopback"]
fn reconnect_follows_a_move_from_ipv4_to_ipv6() {
    let mut fleet = Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    let address = move_only_orchestrator(&mut fleet, "[::1]");
    fleet.operator(&["cluster", "reconnect", &address]).well();
    fleet.client("a", &["reconnect", &address]).well();
    assert_eq!(fleet.operator(&["orchestrator", "list"]).well()["orchestrators"][0]["address"], address);
    assert_eq!(fleet.client("a", &["snapshot", "list"]).well()["snapshots"], json!([]));
}

#[test]
#[ignore = "needs root and iproute2"]
fn all_move_on_a_network_without_a_default_route() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = isolated("unshare");
    command.args(["--mount", "--net", "--pid", "--fork", "--mount-proc", "sh"]).current_dir(dir.path());
    command
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/operations/address_changes.sh"))
        .arg(nuthatch().get_program());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "variation"]
fn a_repeated_add_uses_the_address_that_is_given() {
    let mut cluster = Cluster::of(&["one", "two"]);
    let three = cluster.start("three");
    cluster.rooted(&["orchestrator", "add", &three]).well();
    let address = cluster.relocate("three");
    let moved = format!("three={address}#{}", cluster.node("three").said[1]);
    assert_eq!(cluster.rooted(&["orchestrator", "add", &moved]).well()["voters"], 3);
}

#[test]
#[ignore = "variation"]
fn rebuild_finds_a_survivor_at_an_address_that_only_the_storage_knows() {
    let cluster = Cluster::of(&["one"]);
    cluster.fleet.enroll("c", &cluster.fleet.token(&[])).well();
    cluster.wait_status(|status| status["backup"]["clients"] == 1);
    let saved = cluster.fleet.path("home/cluster.json");
    let text = std::fs::read_to_string(&saved).unwrap();
    put(&saved, &text.replace(&cluster.node("one").said[0], &format!("127.0.0.1:{}", reserve_port())));

    let candidate = format!("x=127.0.0.1:{}#k7qm-2xpa-nd4e-w6zt", reserve_port());
    rebuild(&cluster, &[candidate], &[]).fails(1, "invalid", &["is still running"]);
}
