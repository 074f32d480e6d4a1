//! Tests of wrong clocks: nobody is locked out, and the problem is reported.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::{
    operations::cluster::Cluster,
    support::fleet::{Fleet, Node, put},
};

const DAY_MS: u64 = 86_400_000;
/// Five years, for a clock.
const AHEAD: &str = "+1826d";

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

/// Whether a date is of today, and not of another year.
#[track_caller]
fn is_today(date: &Value) {
    let date = date.as_u64().unwrap_or_else(|| panic!("{date} is no date"));
    assert!(date.abs_diff(now_ms()) < DAY_MS, "{date} is not today");
}

#[test]
#[ignore = "needs libfaketime"]
pub fn a_clock_that_was_wrong_for_a_moment_is_undone() {
    let mut fleet = Fleet::ready();
    fleet.enroll("early", &fleet.token(&[])).well();
    let lasting = fleet.token(&["--expires", "3000d"]);
    let waiting = fleet.token(&["--expires", "7d"]);
    put(&fleet.path("source/file"), "kept\n");
    let source = fleet.path("source").to_str().unwrap().to_owned();

    // Only for as long as it takes one machine to join.
    let config = fleet.path("orchestrator.toml");
    fleet.orchestrator.kill();
    fleet.orchestrator = Node::start_at(&config, &["listening on ", "code "], AHEAD);
    fleet.enroll("meanwhile", &lasting).well();
    let status = fleet.operator(&["cluster", "status"]);
    status.fails(1, "retry", &["clocks must be right"]);
    let warning = status.json()["warnings"].to_string();
    assert!(warning.contains("This machine's clock is 5 years behind"), "{status:?}");
    set_time(&fleet, &["--yes"]).fails(1, "invalid", &["this machine's clock", "NTP"]);
    fleet.orchestrator.kill();
    fleet.orchestrator = Node::start(&config, &["listening on ", "code "]);

    // The machines that are there go on.
    fleet.client("early", &["snapshot", "create", &source]).well();
    // The error explains why enrollment fails and how to fix it.
    fleet.enroll("late", &waiting).fails(1, "denied", &["is valid until", "a clock was once wrong", "set-time"]);
    fleet.operator(&["token", "create", "--domain", "laptops"]).fails(1, "invalid", &["expired", "cluster status"]);
    let status = fleet.operator(&["cluster", "status"]).well();
    let warning = status["warnings"].to_string();
    assert!(warning.contains("5 years ahead") && warning.contains("set-time"), "{status}");
    assert_eq!((&status["time"]["ahead"], &status["time"]["snapshots"]), (&json!(true), &json!(1)), "{status}");

    let shown = set_time(&fleet, &[]).well();
    assert_eq!((&shown["acted"], &shown["clients"], &shown["snapshots"]), (&json!(false), &json!(1), &json!(1)));
    is_today(&set_time(&fleet, &["--yes"]).well()["time_ms"]);
    assert_eq!(set_time(&fleet, &["--yes"]).well()["acted"], json!(false), "there is nothing left to do");

    fleet.enroll("late", &waiting).well();
    fleet.enroll("later", &fleet.token(&[])).well();
    let listed = fleet.operator(&["client", "list"]).well();
    let clients = listed["clients"].as_array().unwrap();
    assert_eq!(clients.len(), 4);
    for client in clients.iter() {
        is_today(&client["enrolled_ms"]);
    }
    let listed = fleet.client("early", &["snapshot", "list"]).well();
    for snapshot in listed["snapshots"].as_array().unwrap() {
        is_today(&snapshot["at_ms"]);
    }
    let status = fleet.operator(&["cluster", "status"]).well();
    assert_eq!((&status["warnings"], &status["time"]["ahead"]), (&json!([]), &json!(false)));
    let trail = fleet.operator(&["audit"]).well().to_string();
    assert!(trail.contains("time set back"), "{trail}");
}

fn set_time(fleet: &Fleet, more: &[&str]) -> crate::support::fleet::Done {
    let passphrase = fleet.path("passphrase");
    let args = ["cluster", "set-time", "--passphrase-file", passphrase.to_str().unwrap()];
    fleet.operator(&[&args[..], more].concat())
}

#[test]
#[ignore = "needs libfaketime"]
fn one_wrong_clock_of_three_has_no_effect_even_on_the_leader() {
    let mut cluster = Cluster::of_three();
    cluster.stop("one");
    cluster.again_at("one", AHEAD);
    let leads = |status: &Value, name: &str| {
        let nodes = status["orchestrators"].as_array().unwrap().clone();
        nodes.iter().any(|node| node["name"] == name && node["leader"] == true)
    };
    // Stop each other leader until the node with the wrong clock is elected.
    loop {
        let status = cluster.wait_status(|status| ["one", "two", "three"].iter().any(|name| leads(status, name)));
        let Some(other) = ["two", "three"].into_iter().find(|name| leads(&status, name)) else { break };
        cluster.stop(other);
        cluster.wait_status(|status| ["one", "two", "three"].iter().any(|name| *name != other && leads(status, name)));
        cluster.again(other);
        // Its election timeout is drawn at startup and may be the longest, so restart it.
        cluster.stop("one");
        cluster.again_at("one", AHEAD);
    }
    let said = cluster.status_warning("one", "5 years ahead");
    assert!(said.contains("NTP"), "{said}");

    let fleet = &cluster.fleet;
    fleet.enroll("c", &fleet.token(&[])).well();
    put(&fleet.path("source/file"), "kept\n");
    for round in 0..3 {
        let target = fleet.path(&format!("target-{round}"));
        let made = fleet.client("c", &["snapshot", "create", fleet.path("source").to_str().unwrap()]).well();
        fleet.client("c", &["restore", made["snapshot"].as_str().unwrap(), target.to_str().unwrap()]).well();
    }
    let listed = fleet.client("c", &["snapshot", "list"]).well();
    let snapshots = listed["snapshots"].as_array().unwrap();
    assert_eq!(snapshots.len(), 3);
    for snapshot in snapshots.iter() {
        is_today(&snapshot["at_ms"]);
    }
    // The exit code is 1 once this leader has tried a ledger backup, because the storage refuses its clock.
    let status = fleet.operator(&["cluster", "status"]).json();
    is_today(&status["time"]["at_ms"]);
    assert_eq!(status["time"]["ahead"], json!(false));
}
