//! Tests of jobs with real processes: those that the agent runs, and those that cron runs.

use serde_json::Value;

use crate::{
    backup::deduplication::number,
    support::{
        agent::eventually,
        fleet::{Fleet, nuthatch, put, run},
        waits::poll_slowly,
    },
};

/// The text of a machine's health issue of this kind.
fn issue<'a>(shown: &'a Value, kind: &str) -> Option<&'a str> {
    shown["concerns"].as_array().unwrap().iter().find(|issue| issue["kind"] == kind)?["text"].as_str()
}

#[test]
fn agent_runs_each_job_with_its_own_hooks_disk_and_health() {
    let fleet = Fleet::ready().with_source(&[]);
    let broken = fleet.file("broken");
    put(&fleet.path("dumps/all.sql"), "rows");
    put(&fleet.path("broken"), "");
    fleet.install_hook("dump", &format!("[ $NUTHATCH_JOB = db ] && [ ! -e {broken:?} ]"));
    fleet.set("cluster", &["--job", "db", &format!("sources={}", fleet.file("dumps")), "before=dump"]);
    let usb = fleet.file("usb");
    std::fs::create_dir(&usb).unwrap();
    fleet.set("cluster", &["--job", "usb", &format!("sources={usb}"), &format!("wait_for={usb}")]);
    fleet.enroll("a", &fleet.token(&[])).well();
    let _agent = fleet.start_agent("a");

    let failing = fleet.shown_once("a", |shown| shown["health"] == "failing" && number(shown, "snapshots") >= 1);
    assert!(issue(&failing, "failing").unwrap().starts_with("Job db: "), "{failing}");
    let status = fleet.client("a", &["schedule", "status"]).well();
    assert_eq!(status["jobs"][2]["waits"], "the path in `wait_for` is missing or empty", "{status}");
    fleet.client("a", &["backup", "--job", "usb", "--wait"]).fails(1, "invalid", &["connect and mount"]);

    let order = |job: &str| fleet.operator(&["order", "backup", "client:a", "--job", job, "--wait", "2m"]);
    order("bd").fails(1, "not_found", &["has a job bd"]);
    order("main").well();
    assert_eq!(fleet.operator(&["client", "show", "a"]).well()["health"], "failing");
    std::fs::remove_file(broken).unwrap();
    put(&fleet.path("usb/photo"), "pixels");
    order("db").well();
    fleet.shown_once("a", |shown| shown["health"] == "good");
    let status = || fleet.client("a", &["schedule", "status"]).well();
    eventually(status, |status| status["jobs"][2]["backup"]["outcome"] == "complete");

    pause_during_the_first_job_of_an_order_skips_the_others(&fleet);
}

/// The job `db` follows `main`, and would run its hook `dump`.
fn pause_during_the_first_job_of_an_order_skips_the_others(fleet: &Fleet) {
    fleet.install_hook("linger", "[ $NUTHATCH_JOB != main ] || exec sleep 100");
    fleet.set("cluster", &["before=linger"]);
    let order = fleet.operator(&["order", "backup", "client:a", "--wait", "0s"]).well();
    let hooks_before_pause = eventually(|| fleet.hooks_run(), |hooks| hooks.iter().any(|hook| hook == "linger"));

    fleet.client("a", &["schedule", "pause"]).well();
    let show = || fleet.operator(&["order", "show", order["order"].as_str().unwrap()]).json();
    let answered = poll_slowly(show, |shown| shown["waiting"] == 0);
    assert_eq!(answered["clients"][0]["why"], "it was interrupted", "{answered}");
    assert_eq!(fleet.hooks_run(), hooks_before_pause);
}

#[test]
#[ignore = "variation"]
fn job_of_cron_reports_each_failure_until_its_own_next_run() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    fleet.set("cluster", &["--job", "shop", "schedule=manual", "overdue=1d"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    let dump = |job: &str, command: &str| {
        run(fleet.client_command("a", &["backup", "--job", job]).args([
            "--json",
            "--stdin-from-command",
            "--",
            command,
        ]))
    };
    let failure = || issue(&fleet.operator(&["client", "show", "a"]).well(), "failing").map(str::to_owned);

    dump("shpo", "date").fails(1, "invalid", &["has no job shpo", "main, shop"]);
    fleet.client("a", &["backup", "--job", "shop"]).fails(1, "invalid", &["has no sources"]);
    assert_eq!((failure(), number(&fleet.operator(&["client", "show", "a"]).well(), "snapshots")), (None, 0));

    assert_eq!(dump("shop", "false").code, 1);
    fleet.client("a", &["backup"]).well();
    assert!(failure().unwrap().starts_with("Job shop: "));
    dump("shop", "date").well();
    assert_eq!(failure(), None);

    assert_eq!(fleet.client("a", &["backup", "--job", "shop", &fleet.file("never-written.sql")]).code, 1);
    assert!(failure().is_some());

    // The table lists every job, so only one that has failed gets rows above it.
    let mut command = nuthatch();
    command.arg("status").env_remove("XDG_CONFIG_HOME").env("HOME", fleet.path("nobody"));
    let status = run(command.env_remove("NUTHATCH_HOME").env("NUTHATCH_DATA_DIR", fleet.path("a"))).stdout;
    assert!(status.contains("Job shop") && !status.contains("Job main"), "{status}");

    dump("shop", "date").well();
    assert!(failure().is_some(), "a good dump has ended the failure of other sources");
    put(&fleet.path("never-written.sql"), "rows");
    fleet.client("a", &["backup", "--job", "shop", &fleet.file("never-written.sql")]).well();
    assert_eq!(failure(), None);
}

#[test]
#[ignore = "needs many seconds"]
fn backups_that_are_always_due_leave_a_turn_for_the_check() {
    let fleet = Fleet::ready().with_source(&["schedule=every 1s", "before=slow", "verify=every 2s"]);
    fleet.install_hook("slow", "sleep 2");
    fleet.enroll("a", &fleet.token(&[])).well();
    let _agent = fleet.start_agent("a");
    eventually(|| fleet.client("a", &["schedule", "status"]).well(), |status| !status["check"].is_null());
}
