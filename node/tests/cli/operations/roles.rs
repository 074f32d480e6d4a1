//! Tests of roles: people who are not admins can do what their role allows, until it expires.

use serde_json::json;

use crate::support::{
    agent::eventually,
    fleet::{Fleet, Node, put},
};

/// Makes a directory with a key for somebody.
pub fn key_of(fleet: &Fleet, name: &str) -> String {
    let root = fleet.operator(&["admin", "list"]).well()["root"].as_str().unwrap().to_owned();
    let made =
        fleet.admin(name, &["admin", "create", name, "--root", &root, "--orchestrator", &fleet.orchestrator.said[0]]);
    made.well()["key"].as_str().unwrap().to_owned()
}

#[test]
fn each_role_has_only_its_permissions_and_sees_no_secret() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    let token = fleet.token(&["--uses", "2"]);
    for name in ["a", "b"] {
        fleet.enroll(name, &token).well();
    }
    let _resident = fleet.start_agent("a");
    fleet.operator(&["alert", "add", "chat", "--webhook", "http://127.0.0.1:9/secret"]).well();
    let add = |name: &str, key: &str, role: &[&str]| {
        fleet.operator(&[&["person", "add", name, key, "--role"], role].concat()).well()
    };
    let keys = ["viewer", "operator", "owner"].map(|name| key_of(&fleet, name));
    add("viewer", &keys[0], &["viewer"]);
    add("operator", &keys[1], &["operator"]);
    add("owner", &keys[2], &["owner", "--client", "a"]);
    for (command, allowed) in [
        ("client show a", [true, true, true]),
        ("client show b", [true, true, false]),
        ("cluster status", [true, true, false]),
        ("policy explain b", [true, true, false]),
        ("alert list", [true, true, false]),
        ("order back-up client:a --wait 2m", [false, true, true]),
        ("order pause cluster --wait 0s", [false, true, false]),
        ("policy set cluster nice=1", [false; 3]),
        ("policy set cluster notify=chat --dry-run", [true, true, false]),
        ("policy set cluster notify=typo --dry-run", [false; 3]),
        ("alert targets", [false; 3]),
        ("audit", [false; 3]),
        ("client revoke a --yes", [false; 3]),
        (&format!("person add viewer {} --role operator", keys[0]), [false; 3]),
    ] {
        let done =
            ["viewer", "operator", "owner"].map(|name| fleet.admin(name, &command.split(' ').collect::<Vec<_>>()));
        assert_eq!(done.each_ref().map(|done| done.code == 0), allowed, "{command}: {done:?}");
    }
    assert_eq!(fleet.operator(&["client", "show", "a"]).well()["snapshots"], json!(2));
    let audit = fleet.operator(&["audit"]).well().to_string();
    assert!(audit.contains("operator: operator, may order restores, and backups with their hooks, on all"), "{audit}");
    fleet.admin("viewer", &["audit"]).fails(1, "denied", &["only admins can read the audit log"]);
    fleet.admin("operator", &["token", "create"]).fails(1, "denied", &["only admins can create tokens"]);
    add("viewer", &keys[0], &["viewer", "--expires", "1s"]);
    eventually(|| fleet.admin("viewer", &["client", "list"]), |done| done.code != 0).fails(1, "denied", &["expired"]);
    fleet.operator(&["person", "remove", "operator"]).well();
    fleet.admin("operator", &["client", "list"]).fails(1, "denied", &["not known"]);
}

#[test]
#[ignore = "needs IPv6 on loopback"]
fn admin_listen_serves_people_and_leaves_the_address_of_clients_unchanged() {
    let mut fleet = Fleet::waiting();
    let config = fleet.path("orchestrator.toml");
    let public = std::fs::read_to_string(&config).unwrap();
    let restart = |fleet: &mut Fleet, admin_listen: &str| {
        fleet.orchestrator.kill();
        put(&config, &format!("{public}admin_listen = {admin_listen:?}\n"));
        fleet.orchestrator = Node::start(&config, &["listening on ", "code "]);
    };
    restart(&mut fleet, "0.0.0.0:0");
    fleet.init(&fleet.orchestrator.said[1]).well();
    fleet.add_storage("main", &[]).well();
    fleet.operator(&["domain", "create", "laptops", "--storage", "main"]).well();
    let mut fleet = fleet.with_source(&[]);
    fleet.enroll("a", &fleet.token(&[])).well();

    // The operator's socket has the other IP version, which simulates a firewall.
    restart(&mut fleet, "[::1]:0");
    fleet.client("a", &["snapshot", "create"]).well();
    fleet.operator(&["client", "list"]).fails(1, "retry", &["accepts administrative commands"]);
}
