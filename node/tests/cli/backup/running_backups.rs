//! Tests of changes that reach a running backup, and of what a backup leaves alone until it can upload.

use std::fs;

use serde_json::Value;

use crate::{
    backup::deduplication::{number, published},
    support::{
        agent::eventually,
        fleet::{Fleet, put, run},
        trees::{Noise, put_noise_files},
    },
};

const HOOKS: [&str; 3] = ["before=stop", "after=start", "after_upload=monitor"];

fn fleet_with_hooks(more: &[&str]) -> Fleet {
    let fleet = Fleet::ready().with_source(&[&HOOKS[..], more].concat());
    for name in ["stop", "start", "monitor"] {
        fleet.install_hook(name, "");
    }
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet
}

fn status_once(fleet: &Fleet, is_so: impl Fn(&Value) -> bool) -> Value {
    eventually(|| fleet.client("a", &["schedule", "status"]).well(), is_so)
}

/// Waits until the agent's backup has a lease other than this one, and returns it.
fn lease_after(fleet: &Fleet, last: &Value) -> Value {
    fleet.shown_once("a", |shown| !shown["lease"].is_null() && shown["lease"] != *last)["lease"].clone()
}

#[test]
#[ignore = "variation"]
fn running_backup_follows_new_sources_exclusions_and_limits() {
    let fleet = fleet_with_hooks(&["bandwidth=100kB"]);
    put_noise_files(&fleet.path("source/photos"), Noise { mebibytes: 24, seed: 1 });
    put_noise_files(&fleet.path("source/videos"), Noise { mebibytes: 1, seed: 2 });
    put(&fleet.path("more/file"), "added");
    let _agent = fleet.start_agent("a");
    let first = lease_after(&fleet, &Value::Null);

    fleet.set("cluster", &[&format!("sources+={}", fleet.file("more"))]);
    let second = lease_after(&fleet, &first);
    assert_eq!(fleet.hooks_run(), ["stop", "start failed", "monitor failed", "stop"]);

    fleet.set("cluster", &["exclude+=videos"]);
    lease_after(&fleet, &second);

    // At the old rate, the photos take four minutes.
    fleet.set("cluster", &["bandwidth=none", "exclude+=/elsewhere", "keep_last=5"]);
    status_once(&fleet, |status| status["backup"]["outcome"] == "complete");
    assert_eq!(fleet.hooks_run()[4..], ["start stored", "monitor stored"]);
    assert_eq!(fleet.stored("a"), ["note", "photos/f0", "photos/f1", "photos/f2", "photos/f3"]);
    let log = fs::read_to_string(fleet.path("a.log")).unwrap();
    assert_eq!(log.matches("starts again").count(), 2, "{log}");
}

#[test]
fn corrected_sources_run_at_once_but_a_new_schedule_and_a_pause_move_the_next_run() {
    let fleet = fleet_with_hooks(&["schedule=yearly", "retry=6h"]);
    fleet.set("cluster", &[&format!("sources={}", fleet.file("misspelt"))]);
    let _agent = fleet.start_agent("a");
    status_once(&fleet, |status| status["backup"]["outcome"] == "failed");
    fleet.set("cluster", &[&format!("sources={}", fleet.file("source"))]);
    status_once(&fleet, |status| status["backup"]["outcome"] == "complete");

    let paused = number(&fleet.client("a", &["schedule", "pause"]).well(), "paused_ms");
    fleet.set("cluster", &["schedule=every 1s"]);
    let shown = fleet.shown_once("a", |shown| shown["next_run_ms"] == paused);
    assert_eq!(number(&shown, "snapshots"), 1);
}

#[test]
#[ignore = "variation"]
fn backup_that_cannot_upload_runs_no_hook_and_no_command() {
    let fleet = fleet_with_hooks(&["schedule=manual"]);
    fleet.back_up("a").well();
    published(&fleet);
    fleet.set("cluster", &["quota=1B"]);

    let mut backup = fleet.client_command("a", &["backup", "--json"]);
    run(backup.env("NUTHATCH_ACTIONS_DIR", fleet.path("actions"))).fails(1, "denied", &["quota"]);
    assert_eq!(fleet.hooks_run(), ["monitor failed"]);

    let mut dump = fleet.client_command("a", &["backup", "--json", "--stdin-from-command"]);
    run(dump.args(["--", "touch", &fleet.file("dumped")])).fails(1, "denied", &["quota"]);
    assert!(!fleet.path("dumped").exists());
}
