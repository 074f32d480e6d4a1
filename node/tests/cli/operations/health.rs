//! Tests of the one verdict: status, the client list, alerts, metrics and the Prometheus rules agree.

use std::{fs, path::Path, process::Command};

use protocol::replicated::IssueKind;
use serde_json::{Value, json};

use crate::{
    backup::deduplication::{number, published},
    operations::metrics::{scrape, serve_metrics},
    storage::trash::fleet_on_small_disk,
    support::{
        fleet::{Fleet, nuthatch, put, run},
        trees::{Noise, put_noise_files},
        waits::poll_slowly,
    },
};

fn has_kind(issues: &Value, kind: &str) -> bool {
    issues.as_array().unwrap().iter().any(|issue| issue["kind"] == kind)
}

/// Waits for the alert about an issue of the storage, and checks that the status and the metrics have the issue too.
#[track_caller]
fn assert_everywhere(fleet: &Fleet, kind: &str) {
    poll_slowly(|| fleet.operator(&["alert", "list"]).well(), |listed| has_kind(&listed["alerts"], kind));
    let status = fleet.operator(&["status"]).json();
    let metrics = scrape(&fleet.orchestrator.said[2]);
    assert!(has_kind(&status["issues"], kind), "{status}");
    assert!(metrics.contains(&format!("nuthatch_cluster_concern{{about=\"main\",kind=\"{kind}\"")), "{metrics}");
}

#[test]
#[ignore = "needs root"]
fn filling_disk_is_warned_of_and_alerted_and_one_command_lets_the_backup_finish() {
    let (mut fleet, _disk) = fleet_on_small_disk();
    serve_metrics(&mut fleet);
    let fleet = fleet.with_source(&[]);
    fleet.operator(&["alert", "add", "ops", "--command", "absent"]).well();
    put_noise_files(&fleet.path("source/data"), Noise { mebibytes: 33, seed: 1 });
    let old = fleet.back_up("c").well()["snapshot"].as_str().unwrap().to_owned();
    fs::remove_dir_all(fleet.path("source/data")).unwrap();
    fleet.back_up("c").well();
    published(&fleet);
    assert_everywhere(&fleet, "storage_low");

    put_noise_files(&fleet.path("source/data"), Noise { mebibytes: 10, seed: 2 });
    let _agent = fleet.start_agent("c");
    assert_everywhere(&fleet, "storage_full");
    let show = || fleet.operator(&["client", "show", "c"]).well();
    let shown = poll_slowly(show, |shown| shown["running"]["waits"] == "the storage is full");
    assert_eq!(shown["health"], "storage_full");
    poll_slowly(|| fleet.client("c", &["schedule", "status"]).well(), |it| it["running"]["waits"].is_string());
    fleet.back_up("c").fails(1, "busy", &["is waiting because the storage is full"]);
    assert_eq!(fleet.operator(&["status"]).json()["orchestrators"][0]["clients_connected"], 1);

    let config = fleet.file("storage.toml");
    let free = |flags: &[&str]| fleet.operator(&[&["storage", "free", "--config", config.as_str()], flags].concat());
    let in_vain = free(&["--yes"]);
    assert!(in_vain.code == 1 && in_vain.json()["largest"]["snapshots"][0]["id"] == *old, "{in_vain:?}");
    fleet.operator(&["forget", "--client", "c", &old, "--yes"]).well();
    let preview = free(&[]).well();
    assert!(preview["acted"] == false && number(&preview["steps"][2], "bytes") > 30 << 20, "{preview}");
    assert!(number(&free(&["--yes"]).well(), "bytes_freed") > 30 << 20);
    poll_slowly(show, |shown| shown["snapshots"] == 2 && shown["health"] == "good" && shown["running"].is_null());
    fleet.client("c", &["restore", "latest", &fleet.file("target")]).well();
    fleet.assert_restored("source", "target");
}

#[test]
fn capacity_is_an_issue_of_the_storage_and_a_quota_only_of_its_machine() {
    let fleet = Fleet::ready().with_source(&[]);
    fleet.enroll("c", &fleet.token(&[])).well();
    put_noise_files(&fleet.path("source/data"), Noise { mebibytes: 1, seed: 1 });
    fleet.back_up("c").well();
    let state = |capacity: &str| fleet.operator(&["storage", "usage", "--capacity", capacity]);
    assert_eq!(state("0").code, 2);
    assert_eq!(state("500kB").well()["space"]["bytes_capacity"], 500_000);
    fleet.add_storage("main", &["--adopt"]).well();
    fleet.operator(&["status"]).fails(1, "retry", &["stated capacity"]);
    state("none").well();
    fleet.set("client:c", &["quota=1MB"]);
    let status = fleet.operator(&["status"]);
    status.fails(1, "retry", &["quota"]);
    let status = status.json();
    assert_eq!((&status["clients"], &status["warnings"]), (&json!({ "quota": 1 }), &json!([])));
    let wrong = fleet.operator(&["storage", "free", "--yes", "--config", &fleet.file("orchestrator.toml")]);
    wrong.fails(1, "invalid", &["does not serve"]);
}

#[test]
fn status_on_an_enrolled_machine_shows_that_machine() {
    let fleet = Fleet::ready();
    fleet.enroll("c", &fleet.token(&[])).well();
    let mut status = nuthatch();
    status.args(["status", "--json"]).env_remove("NUTHATCH_HOME").env_remove("XDG_CONFIG_HOME");
    status.env("HOME", fleet.path("nobody")).env("NUTHATCH_DATA_DIR", fleet.path("c"));
    assert_eq!(run(&mut status).well()["resident"], false);
    run(status.env("NUTHATCH_HOME", fleet.path("gone"))).fails(1, "not_found", &[]);
}

#[test]
#[ignore = "needs promtool"]
fn every_kind_fires_a_prometheus_rule() {
    let mut series = Vec::new();
    let mut expected = Vec::new();
    for kind in IssueKind::NAMES {
        for severity in ["warning", "critical"] {
            let labels = format!("kind=\"{kind}\", severity=\"{severity}\"");
            for (metric, subject) in [("client", "client"), ("cluster", "about")] {
                let name = format!("nuthatch_{metric}_concern{{{subject}=\"{kind}\", {labels}}}");
                series.push(json!({ "series": name, "values": "1x70" }));
            }
            // A machine with the kind `silenced` is the one that must not fire.
            let count = if kind == IssueKind::Silenced.name() { 1 } else { 2 };
            let firing = format!("count(ALERTS{{alertstate=\"firing\", {labels}}})");
            expected.push(
                json!({ "expr": firing, "eval_time": "65m", "exp_samples": [{ "labels": "{}", "value": count }] }),
            );
        }
    }
    let rules = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/prometheus/alerts.yml");
    let tests = json!([{ "interval": "1m", "input_series": series, "promql_expr_test": expected }]);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("kinds.yml");
    put(&file, &json!({ "rule_files": [rules], "evaluation_interval": "5m", "tests": tests }).to_string());
    let done = run(Command::new("promtool").args(["test", "rules"]).arg(file));
    assert_eq!(done.code, 0, "{done:?}");
}
