//! A backup has one outcome, on which its exit code, its hooks, the agent's log and the ledger agree.

use std::fs;

use serde_json::{Value, json};

use crate::support::{
    agent::eventually,
    fleet::{Done, Fleet, put, run},
};

struct Case {
    /// The changes to a policy whose backups are complete. `DIR` is the fleet's directory.
    policy: &'static [&'static str],
    outcome: &'static str,
    exit: i32,
    /// The value of `NUTHATCH_RESULT`.
    result: &'static str,
    issue: Option<&'static str>,
}

const UNMOUNTED: &str = "sources+=DIR/disk";
const FAILED: Case = Case { policy: &[], outcome: "failed", exit: 1, result: "stored", issue: Some("failing") };
const INCOMPLETE: Case =
    Case { policy: &[UNMOUNTED], outcome: "incomplete", exit: 3, result: "stored", issue: Some("file_errors") };
const CASES: [Case; 8] = [
    Case { policy: &[], outcome: "complete", exit: 0, result: "stored", issue: None },
    INCOMPLETE,
    Case { policy: &[UNMOUNTED, "file_errors=ignore"], issue: None, ..INCOMPLETE },
    Case { policy: &["sources=DIR/empty"], outcome: "empty", exit: 3, result: "stored", issue: Some("empty") },
    Case { policy: &[UNMOUNTED, "file_errors=fail"], ..FAILED },
    Case { policy: &["sources+=DIR/missing"], ..FAILED },
    Case { policy: &["after+=broken"], ..FAILED },
    Case { policy: &["before+=broken"], result: "failed", ..FAILED },
];

#[test]
#[ignore = "variation"]
fn every_report_of_a_backup_has_the_same_outcome() {
    let fleet = Fleet::ready().with_source(&["schedule=manual", "after_upload+=monitor"]);
    fleet.install_hook("monitor", &format!("echo $NUTHATCH_OUTCOME $NUTHATCH_RESULT >{:?}", fleet.path("monitored")));
    fleet.install_hook("broken", "exit 1");
    fs::create_dir(fleet.path("empty")).unwrap();

    let token = fleet.token(&["--uses", &CASES.len().to_string()]);
    let mut disagreements = Vec::new();
    for (number, case) in CASES.iter().enumerate() {
        let name = format!("c{number}");
        fleet.enroll(&name, &token).well();
        prepare(&fleet, &name, case);
        let reports = [manual_reports(&fleet, &name, case), ordered_reports(&fleet, &name, case)].concat();
        for (what, found, expected) in reports.into_iter().filter(|(_, found, expected)| found != expected) {
            disagreements.push(format!("{:?}: {what} is {found}, not {expected}", case.policy));
        }
    }
    assert!(disagreements.is_empty(), "{disagreements:#?}");

    interrupted_backup_leaves_the_last_result(&fleet, "c0");
}

/// A report's name, its value and its expected value.
type Report = (&'static str, Value, Value);

fn prepare(fleet: &Fleet, name: &str, case: &Case) {
    let changes: Vec<String> = case.policy.iter().map(|change| change.replace("DIR/", &fleet.file(""))).collect();
    if !changes.is_empty() {
        fleet.set(&format!("client:{name}"), &Vec::from_iter(changes.iter().map(String::as_str)));
    }
    // Root can read any file, so the file error is a source that has become empty.
    if case.policy.contains(&UNMOUNTED) {
        put(&fleet.path("disk/file"), "precious");
        back_up(fleet, name).well();
        fs::remove_file(fleet.path("disk/file")).unwrap();
    }
}

fn manual_reports(fleet: &Fleet, name: &str, case: &Case) -> Vec<Report> {
    // A dry run runs no hook.
    let is_predictable = !case.policy.iter().any(|change| change.ends_with("broken"));
    let dry_run = is_predictable.then(|| fleet.client(name, &["backup", "--dry-run"]));
    let backup = back_up(fleet, name);
    let status = fleet.client(name, &["schedule", "status"]).json();
    let mut reports = vec![
        ("the exit code", json!(backup.code), json!(case.exit)),
        ("the result", backup.json()["outcome"].clone(), json!((case.result == "stored").then_some(case.outcome))),
        ("the hook", json!(monitored(fleet)), json!([case.outcome, case.result])),
        ("the local status", status["backup"]["outcome"].clone(), json!(case.outcome)),
        ("the health issue", json!(run_issue(fleet, name)), json!(case.issue)),
    ];
    if let Some(dry_run) = dry_run {
        reports.push((
            "the dry run",
            json!([dry_run.code, dry_run.json()["outcome"]]),
            json!([case.exit, case.outcome]),
        ));
    }
    reports
}

fn ordered_reports(fleet: &Fleet, name: &str, case: &Case) -> Vec<Report> {
    let _agent = fleet.start_agent(name);
    let order = fleet.operator(&["order", "back-up", &format!("client:{name}"), "--wait", "2m"]);
    let log = fs::read_to_string(fleet.path(&format!("{name}.log"))).unwrap();
    let line = log.lines().find(|line| line.contains(&format!("outcome={:?}", case.outcome)));
    vec![
        ("the order's exit code", json!(order.code), json!(case.exit)),
        ("the order's result", order.json()["clients"][0]["outcome"].clone(), json!(case.outcome)),
        ("the agent's hook", json!(monitored(fleet)), json!([case.outcome, case.result])),
        ("the warning in the log", json!(line.map(|line| line.contains("WARN"))), json!(case.exit != 0)),
        ("the health issue after the order", json!(run_issue(fleet, name)), json!(case.issue)),
    ]
}

fn interrupted_backup_leaves_the_last_result(fleet: &Fleet, name: &str) {
    fleet.install_hook("interrupt", "kill -INT $PPID; exec sleep 60");
    fleet.set(&format!("client:{name}"), &["before+=interrupt"]);
    back_up(fleet, name).fails(1, "cancelled", &[]);
    assert_eq!(monitored(fleet), ["interrupted", "failed"]);
    assert_eq!(fleet.client(name, &["schedule", "status"]).json()["backup"]["outcome"], "complete");
    assert_eq!(run_issue(fleet, name), None);
}

fn back_up(fleet: &Fleet, name: &str) -> Done {
    run(fleet.client_command(name, &["backup", "--json"]).env("NUTHATCH_ACTIONS_DIR", fleet.path("actions")))
}

/// Takes the outcome and the result that the last hook has received.
fn monitored(fleet: &Fleet) -> Vec<String> {
    let text = fs::read_to_string(fleet.path("monitored")).unwrap();
    put(&fleet.path("monitored"), "");
    text.split_whitespace().map(Into::into).collect()
}

/// The health issue that the ledger's record of the last run raises.
fn run_issue(fleet: &Fleet, name: &str) -> Option<&'static str> {
    let shown = fleet.operator(&["client", "show", name]).json();
    let issues = shown["concerns"].as_array().unwrap();
    ["failing", "empty", "file_errors"].into_iter().find(|kind| issues.iter().any(|issue| issue["kind"] == *kind))
}

#[test]
#[ignore = "variation"]
fn a_service_that_a_hook_starts_outlives_the_backup_and_warnings_are_shown() {
    let fleet = Fleet::ready().with_source(&["schedule=manual", "after+=start"]);
    // The service writes more than a pipe holds, once the backup has ended.
    let service = format!(
        "cd {:?}; for _ in $(seq 3000); do [ -e ended ] || sleep 0.1; done; seq 50000 && seq 50000 >&2 && touch alive",
        fleet.dir.path()
    );
    fleet.install_hook("start", &format!("echo the dump is stale >&2\n({service}) &"));
    fleet.enroll("a", &fleet.token(&[])).well();

    let backup = back_up(&fleet, "a");
    assert!(backup.stderr.contains("the hook start says: the dump is stale"), "{backup:?}");
    backup.well();
    put(&fleet.path("ended"), "");
    eventually(|| fleet.path("alive").exists(), |is_alive| *is_alive);
}

#[test]
fn a_monitor_learns_of_a_backup_that_cannot_start() {
    let mut fleet = Fleet::ready().with_source(&["schedule=manual", "before+=stop", "after_upload+=monitor"]);
    fleet.install_hook("monitor", &format!("echo $NUTHATCH_OUTCOME $NUTHATCH_RESULT >{:?}", fleet.path("monitored")));
    fleet.install_hook("stop", &format!("touch {:?}", fleet.path("stopped")));
    fleet.enroll("a", &fleet.token(&[])).well();
    back_up(&fleet, "a").well();
    assert_eq!(monitored(&fleet), ["complete", "stored"]);
    fs::remove_file(fleet.path("stopped")).unwrap();

    let fail = |fleet: &Fleet| {
        let mut backup = fleet.client_command("a", &["backup", "--retry-for", "1s"]);
        assert_ne!(run(backup.env("NUTHATCH_ACTIONS_DIR", fleet.path("actions"))).code, 0);
        assert_eq!(monitored(fleet), ["failed", "failed"]);
        assert!(!fleet.path("stopped").exists());
    };
    fleet.storage.kill();
    fail(&fleet);
    fleet.orchestrator.kill();
    fail(&fleet);
}
