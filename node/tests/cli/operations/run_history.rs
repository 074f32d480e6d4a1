//! Tests of the history of runs, of the progress of long runs, and of the authors of orders.

use std::fs;

use serde_json::{Value, json};

use crate::{
    backup::deduplication::number,
    operations::roles::key_of,
    support::{
        agent::eventually,
        fleet::{Fleet, Node, nuthatch, run},
        trees::{Noise, put_noise_files},
        waits::poll_slowly,
    },
    web::fleet_page::Web,
};

/// The name of a missing source, which only the machine and the author of an order may learn.
const PRIVATE: &str = "<b>diary";

fn runs(fleet: &Fleet, name: &str) -> Vec<Value> {
    fleet.operator(&["client", "runs", name]).well()["runs"].as_array().unwrap().clone()
}

fn text(fleet: &Fleet, args: &[&str]) -> String {
    run(nuthatch().args(args).args(["--home", &fleet.file("home")])).stdout
}

#[test]
fn runs_and_orders_can_be_traced_afterwards() {
    let mut fleet = Fleet::ready().with_source(&["schedule=manual"]);
    fleet.enroll("old-name", &fleet.token(&[])).well();
    failures_stay_after_a_good_run(&mut fleet);
    fleet.operator(&["client", "rename", "old-name", "desk"]).well();

    let _agent = fleet.start_agent("old-name");
    let web = Web::start(&fleet, "home");
    errors_come_from_the_machine(&fleet, &web);
    pause_names_its_author(&fleet, &web);
    ordered_backup_runs_with_a_total(&fleet, &web);
}

fn failures_stay_after_a_good_run(fleet: &mut Fleet) {
    let back_up = |fleet: &Fleet| fleet.client("old-name", &["backup", "--retry-for", "1s"]);
    fleet.set("cluster", &[&format!("sources={}", fleet.file(PRIVATE))]);
    assert_eq!([back_up(fleet).code, back_up(fleet).code], [1, 1]);
    fleet.set("cluster", &[&format!("sources={}", fleet.file("source"))]);

    fleet.orchestrator.kill();
    assert_ne!(back_up(fleet).code, 0);
    fleet.orchestrator = Node::start(&fleet.path("orchestrator.toml"), &["listening on ", "code "]);
    let good = fleet.client("old-name", &["backup", "--retry-for", "2m"]).well();

    let runs = runs(fleet, "old-name");
    let summary: Vec<Value> = runs.iter().map(|run| json!([run["run"], run["outcome"], run["count"]])).collect();
    assert_eq!(summary, [json!([3, "complete", 1]), json!([2, "failed", 1]), json!([1, "failed", 2])]);
    assert!(runs[1]["why"].as_str().unwrap().contains("did not answer"), "{runs:?}");
    assert_eq!([&runs[0]["snapshot"], &runs[0]["bytes"]], [&good["snapshot"], &good["bytes_source"]]);
    assert!(runs[0]["job"] == "main" && runs[0]["duration_ms"].is_u64(), "{runs:?}");

    let log = || fs::read_to_string(fleet.path("orchestrator.log")).unwrap();
    let log = eventually(log, |log| log.contains("backup failed") && log.contains("run=2"));
    assert!(!log.contains("diary") && !json!(runs).to_string().contains("diary"));

    fleet.client("old-name", &["backup", &fleet.file("mistyped")]).fails(1, "not_found", &["mistyped"]);
    let mistyped = &self::runs(fleet, "old-name")[0];
    assert!(mistyped["why"].as_str().unwrap().contains("a source is not there"), "{mistyped}");
}

fn errors_come_from_the_machine(fleet: &Fleet, web: &Web) {
    let diagnose = |run| fleet.operator(&["order", "diagnose", "client:desk", "--run", run, "--wait", "2m"]);
    let answer = &diagnose("1").well()["clients"][0];
    assert!(answer["name"] == "desk" && answer["details"].as_str().unwrap().contains(PRIVATE), "{answer}");
    assert!(!diagnose("2").stdout.contains("diary"));
    diagnose("99").fails(1, "not_found", &["desk has no run 99"]);

    web.get("/fleet/desk").is(200, &["Duration of the last 4 runs", "2 times since", "Show errors"]);
    assert_eq!(web.post("/fleet/desk/errors", &[("run", "1")]).status, 303);
    let page = poll_slowly(|| web.get("/fleet/desk").body, |page| page.contains("diary"));
    assert!(!page.contains(PRIVATE));
}

fn pause_names_its_author(fleet: &Fleet, web: &Web) {
    fleet.operator(&["person", "add", "helpdesk", &key_of(fleet, "helpdesk"), "--role", "operator"]).well();
    for task in ["pause", "resume"] {
        let order = fleet.admin("helpdesk", &["order", task, "client:desk", "--wait", "2m"]).well();
        assert_eq!(order["by"], "helpdesk");
    }
    let audit = text(fleet, &["audit"]);
    for action in ["backups paused", "backups resumed"] {
        let has_all = |line: &str| [action, "helpdesk", "desk ("].iter().all(|word| line.contains(word));
        assert!(audit.lines().any(has_all), "{audit}");
    }
    let orders = text(fleet, &["order", "list"]);
    assert!(orders.contains("helpdesk") && !orders.contains("old-name"), "{orders}");
    web.get("/fleet/desk").is(200, &["by helpdesk"]);
}

/// The previous snapshot is tiny, so the total must come from the estimate.
fn ordered_backup_runs_with_a_total(fleet: &Fleet, web: &Web) {
    put_noise_files(&fleet.path("source/photos"), Noise { mebibytes: 32, seed: 1 });
    fleet.set("cluster", &["bandwidth=300kB"]);
    let order = fleet.operator(&["order", "back-up", "client:desk", "--wait", "0s"]).well();

    let has_time = |shown: &Value| shown["running"]["seconds_left"].is_u64();
    let local = poll_slowly(|| fleet.client("old-name", &["schedule", "status"]).well(), has_time);
    let running = &local["running"];
    assert_eq!(number(running, "bytes_expected") >> 20, 32);
    assert!(number(running, "bytes") < number(running, "bytes_uploaded") + (1 << 20), "{running}");
    fleet.shown_once("desk", has_time);

    let shown = fleet.operator(&["order", "show", order["order"].as_str().unwrap()]).well();
    assert_eq!([&shown["running"], &shown["clients"][0]["running"]], [&json!(1), &json!(true)]);
    let page = web.get("/fleet/desk").is(200, &["% of about 33.6 MB, about ", ">Running<"]);
    assert!(!page.body.contains("Pending"));
}
