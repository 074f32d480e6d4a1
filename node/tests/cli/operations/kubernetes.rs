//! Tests of what the page "Kubernetes" needs from the program. `.ci/kubernetes` follows the page on a real kubelet.

use std::fs;

use serde_json::{Value, json};

use crate::{
    backup::deduplication::objects,
    emergencies::recovery_kits::words,
    support::{
        fleet::{Done, Fleet, Node, put, run},
        host::reserve_port,
    },
};

/// Starts a node that an admin reaches only through its tunnel, and returns it with its public address.
fn start_behind_ingress(fleet: &Fleet, name: &str, port: u16) -> (Node, String) {
    let config = fleet.path(&format!("{name}.toml"));
    let data = fleet.path(name);
    let sockets = format!("listen = \"127.0.0.1:0\"\ntcp_listen = \"127.0.0.1:{port}\"");
    put(&config, &format!("data_dir = {data:?}\nroles = [\"orchestrator\"]\n{sockets}\n"));
    (Node::start(&config, &["listening on ", "code "]), format!("ws://127.0.0.1:{port}/{name}"))
}

#[test]
#[ignore = "variation"]
fn public_addresses_serve_the_adoption_are_unique_and_survive_a_replacement() {
    let fleet = Fleet::waiting();
    let (one, one_url) = start_behind_ingress(&fleet, "one", reserve_port());
    let closed = format!("127.0.0.1:{}", reserve_port());
    let first = format!("one={closed},{one_url}#{}", one.said[1]);
    let (two, two_url) = start_behind_ingress(&fleet, "two", reserve_port());
    let second = |url: &str| format!("two={},{url}#{}", two.said[0], two.said[1]);

    let init = ["cluster", "init", "--name", "test", "--orchestrator", &first];
    fleet.rooted(&[&init[..], &["--orchestrator", &second(&one_url)]].concat()).fails(1, "invalid", &["cannot share"]);
    fleet.rooted(&init).well();
    assert_eq!(fleet.rooted(&init).json()["exists"], true);

    let refused = fleet.rooted(&["orchestrator", "add", &second(&format!("{one_url}/"))]);
    refused.fails(1, "invalid", &["\"one\"", "cannot share"]);
    assert_eq!(refused.json().get("exists"), None);
    fleet.rooted(&["orchestrator", "add", &second(&two_url)]).well();
    fleet.rooted(&["cluster", "set-public", &one_url, "--orchestrator", "two"]).fails(1, "invalid", &["\"one\""]);

    // Only a cluster of three can replace a member.
    let (spare, _) = start_behind_ingress(&fleet, "spare", reserve_port());
    fleet.rooted(&["orchestrator", "add", &format!("spare={}#{}", spare.said[0], spare.said[1])]).well();

    // The replacement has no tunnel at that address, so the command must say so.
    let waiting = &fleet.orchestrator.said;
    let third = format!("three={}#{}", waiting[0], waiting[1]);
    let replaced = fleet.rooted(&["orchestrator", "add", &third, "--replace", "two", "--yes"]).well();
    assert!(replaced["notes"].to_string().contains(&format!("public address {two_url}")), "{replaced}");
    fleet.rooted(&["cluster", "set-public", &two_url, "--orchestrator", "one"]).fails(1, "invalid", &["\"three\""]);
}

/// Runs a command in the data directory `pod`, with the keys of the client `volume`.
fn in_pod(fleet: &Fleet, pod: &str, args: &[&str]) -> Done {
    run(fleet.client_command(pod, args).arg("--json").env("NUTHATCH_KEYS_FILE", fleet.path("volume/client")))
}

#[test]
fn runs_with_borrowed_keys_are_one_client_whose_keys_never_change() {
    let fleet = Fleet::ready();
    let source = fleet.file("source");
    put(&fleet.path("source/file"), &"data\n".repeat(20_000));
    fleet.operator(&["policy", "set", "cluster", &format!("sources={source}"), "schedule=manual"]).well();
    let token = fleet.token(&["--uses", "2"]);
    fleet.enroll("volume", &token).well();
    let keys = fs::read(fleet.path("volume/client")).unwrap();
    let shown = || -> Value { fleet.operator(&["client", "show", "volume"]).well() };

    for pod in ["first", "second", "first"] {
        let backup = in_pod(&fleet, pod, &["backup"]);
        assert_eq!((backup.code, &*backup.stderr), (0, ""), "{backup:?}");
    }
    assert_eq!((&shown()["snapshots"], &shown()["machines"]), (&json!(3), &json!([])));
    in_pod(&fleet, "third", &["restore", "latest", &fleet.file("back")]).well();
    fleet.assert_restored("source", "back");

    in_pod(&fleet, "third", &["separate", "--name", "other", "--yes"]).fails(1, "invalid", &["would not last"]);
    in_pod(&fleet, "third", &["key", "rotate", "--yes"]).fails(1, "invalid", &["would not last"]);
    let kit = words(&fleet, "volume");
    fleet.typing("third", &["key", "check"], &kit).fails(1, "invalid", &["would not last"]);
    assert_eq!(fs::read(fleet.path("volume/client")).unwrap(), keys);
    fleet.enroll("laptop", &token).well();
    in_pod(&fleet, "laptop", &["backup"]).fails(2, "usage", &["empty data directory"]);
    let mut with_other_keys = fleet.client_command("first", &["backup", "--json"]);
    run(with_other_keys.env("NUTHATCH_KEYS_FILE", fleet.path("laptop/client"))).fails(2, "usage", &["not copied from"]);

    // A check counts if it covers all snapshots, and it does not hide the failed backup of another pod.
    fs::remove_dir_all(&source).unwrap();
    assert_eq!(in_pod(&fleet, "fourth", &["backup"]).code, 1);
    in_pod(&fleet, "fifth", &["verify", "latest"]).well();
    assert_eq!(shown()["passed_checks"], json!([]));
    in_pod(&fleet, "fifth", &["verify", "--read-data"]).well();
    let checked = shown();
    assert_eq!(
        (&checked["passed_checks"][0]["bytes_read"], &checked["health"]),
        (&json!(100_000), &json!("failing")),
        "{checked}"
    );

    fleet.client("volume", &["verify"]).well();
    assert_eq!(shown()["health"], "failing", "the directory that has enrolled knows of no backup either");

    let passed_checks = shown()["passed_checks"].take();
    for pack in objects(&fleet, "/pack/") {
        fs::remove_file(pack).unwrap();
    }
    assert_eq!(in_pod(&fleet, "sixth", &["verify", "--read-data"]).code, 1);
    assert_eq!(shown()["passed_checks"], passed_checks, "a check that has found damage does not count");

    let repeated = fleet.operator(&["domain", "create", "laptops"]).json();
    assert_eq!((&repeated["code"], &repeated["exists"]), (&json!("invalid"), &json!(true)));
}
