//! Damages each declared file of a client's data directory, and checks the declared response.

use std::fs;

use actors_client::state::{self, DamageResponse, StateEntry};

use crate::{
    emergencies::recovery_kits,
    support::{
        agent::eventually,
        fleet::{Fleet, put, run},
    },
};

const GARBAGE: &str = "These bytes are long enough to hold a checksum, and are valid in no format.";

#[test]
fn manual_lists_every_declared_name() {
    let manual = include_str!("../../../../docs/reference/client-state.md");
    let missing: Vec<StateEntry> =
        state::entries().filter(|entry| !manual.contains(&format!("`{}`", entry.name))).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
#[ignore = "variation"]
fn damaged_files_get_their_declared_response() {
    let fleet = Fleet::ready().with_source(&["schedule=manual", "after+=done"]);
    fleet.install_hook("done", "");
    fleet.enroll("c", &fleet.token(&[])).well();
    let kit = recovery_kits::words(&fleet, "c");

    lost_run_log_repeats_no_order_and_keeps_the_pause(&fleet);
    every_file_is_declared(&fleet);
    unreadable_file_is_named(&fleet);
    backups_survive_damage_to_everything_but_the_keys(&fleet);
    recovery_warns_of_its_damaged_progress(&fleet, &kit);
}

fn lost_run_log_repeats_no_order_and_keeps_the_pause(fleet: &Fleet) {
    let order = |task| fleet.operator(&["order", task, "client:c", "--wait", "2m"]).well();
    let agent = fleet.start_agent("c");
    let first = order("back-up");
    order("pause");
    drop(agent);

    put(&fleet.path("c/runs"), GARBAGE);
    fleet.set("cluster", &["schedule=daily"]);
    let _agent = fleet.start_agent("c");
    let status = eventually(|| fleet.client("c", &["schedule", "status"]).json(), |status| !status["waits"].is_null());
    assert!(status["paused_ms"].is_u64(), "{status}");

    assert_eq!(order("back-up")["done"], 1);
    assert_eq!(fleet.hooks_run().len(), 2, "each order has run once, and the schedule is paused");
    assert_eq!(fleet.operator(&["order", "show", first["order"].as_str().unwrap()]).well()["done"], 1);
}

fn every_file_is_declared(fleet: &Fleet) {
    for file in fs::read_dir(fleet.path("c")).unwrap() {
        let name = file.unwrap().file_name().into_string().unwrap();
        // The agent was killed, so it may have left a temporary file.
        let name = name.trim_end_matches(".new");
        assert!(name == "client.toml" || state::entries().any(|entry| entry.name == name), "{name} is not declared");
    }
}

fn unreadable_file_is_named(fleet: &Fleet) {
    let path = fleet.path("c/user-pause");
    fs::create_dir(&path).unwrap();
    let warnings = back_up(fleet);
    assert!(warnings.contains(&format!("user-pause in {} is unreadable", fleet.file("c"))), "{warnings}");
    fs::remove_dir(&path).unwrap();
}

fn backups_survive_damage_to_everything_but_the_keys(fleet: &Fleet) {
    let damage = |name: &str| put(&fleet.path("c").join(name), &GARBAGE.repeat(100));
    for StateEntry { name, on_damage: response } in state::entries() {
        if !matches!(response, DamageResponse::Refuse | DamageResponse::Directory) {
            damage(name);
        }
    }
    let warnings = [back_up(fleet), back_up(fleet)];
    let counts = |text: &str| warnings.each_ref().map(|printed| printed.matches(text).count());

    let is_as_declared = |StateEntry { name, on_damage: response }: &StateEntry| match response {
        DamageResponse::Warn(consequence) => counts(consequence) == [1, 0],
        DamageResponse::WarnAndKeep => counts(&format!("delete {}/{name}", fleet.file("c"))) == [1, 1],
        DamageResponse::WarnOnUse | DamageResponse::Harmless | DamageResponse::Directory => {
            counts(&format!("file {name} in")) == [0, 0]
        }
        DamageResponse::Refuse => {
            damage(name);
            let refused = fleet.client("c", &["backup", &fleet.file("source")]);
            refused.code == 1 && refused.stdout.contains(&format!("the file {name} in"))
        }
    };
    let wrong: Vec<StateEntry> = state::entries().filter(|entry| !is_as_declared(entry)).collect();
    assert!(wrong.is_empty(), "{wrong:#?}\n{warnings:#?}");
}

fn recovery_warns_of_its_damaged_progress(fleet: &Fleet, kit: &str) {
    put(&fleet.path("new").join(state::RECOVERY.name), GARBAGE);
    let recover = ["recover", "--orchestrator", &fleet.orchestrator.said[0], "--yes", "--to", &fleet.file("recovered")];
    let done = fleet.typing("new", &recover, kit);
    assert!(done.code == 0 && done.stderr.contains("an unfinished recovery starts again"), "{done:?}");
}

/// Makes a backup that must succeed, and returns its standard error.
fn back_up(fleet: &Fleet) -> String {
    let done = run(fleet.client_command("c", &["backup"]).env("NUTHATCH_ACTIONS_DIR", fleet.path("actions")));
    assert_eq!(done.code, 0, "{done:?}");
    done.stderr
}
