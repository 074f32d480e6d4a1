//! Tests of the events that a running orchestrator logs.

use std::fs;

use crate::support::{
    agent::eventually,
    fleet::{Fleet, Node, put},
};

fn restart(fleet: &mut Fleet) {
    fleet.orchestrator.kill();
    fleet.orchestrator = Node::start(&fleet.path("orchestrator.toml"), &["listening on ", "code "]);
}

/// The number of the orchestrator's event lines that contain all `words`.
fn count(fleet: &Fleet, words: &[&str]) -> usize {
    let log = fs::read_to_string(fleet.path("orchestrator.log")).unwrap();
    log.lines().filter(|line| line.contains(" events: ") && words.iter().all(|word| line.contains(word))).count()
}

#[test]
fn each_event_has_one_line_at_the_level_warn_and_none_after_a_restart() {
    let mut fleet = Fleet::ready().with_source(&[]);
    let config = fleet.path("orchestrator.toml");
    put(&config, &(fs::read_to_string(&config).unwrap() + "[log]\nlevel = \"warn\"\n"));
    restart(&mut fleet);

    fleet.enroll("a\" by=\"root", &fleet.token(&[])).well();
    let name = r#"name="a\" by=\"root""#;
    let backup = fleet.back_up("a\" by=\"root");
    let snapshot = backup.well()["snapshot"].as_str().unwrap()[..8].to_owned();
    let created = fleet.operator(&["domain", "create", "servers", "--storage", "main"]);
    assert_eq!((created.code, created.stderr.as_str()), (0, ""));
    let events: [&[&str]; 3] = [
        &["client enrolled", name, r#"domain="laptops""#],
        &["backup finished", name, &snapshot],
        &["admin action", r#"action="domain saved""#, r#"about="servers""#],
    ];
    eventually(|| events.map(|words| count(&fleet, words)), |counts| *counts == [1; 3]);

    restart(&mut fleet);
    fleet.operator(&["domain", "create", "desks", "--storage", "main"]).well();
    eventually(|| count(&fleet, &["domain saved", "desks"]), |count| *count == 1);
    assert_eq!(events.map(|words| count(&fleet, words)), [1; 3]);
}
