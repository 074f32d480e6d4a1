//! Tests of scheduled backups: the agent runs them, or reports why it does not.

use std::{fs, thread, time::Duration};

use protocol::time::UnixMillis;
use serde_json::Value;

use crate::{
    backup::deduplication::number,
    support::{
        agent::eventually,
        fleet::{Fleet, nuthatch, put, run},
        trees::{Noise, put_noise_files},
    },
};

fn status_once(fleet: &Fleet, is_so: impl Fn(&Value) -> bool) -> Value {
    eventually(|| fleet.client("a", &["schedule", "status"]).well(), is_so)
}

/// Waits until so many backups have run the hook `close`. Unlike a command, this poll starts no process.
fn wait_for_runs(fleet: &Fleet, count: usize) {
    eventually(|| fleet.hooks_run(), |hooks| hooks.iter().filter(|hook| hook.starts_with("close")).count() >= count);
}

#[test]
fn agent_follows_its_schedule_defers_and_catches_up_once() {
    let fleet = Fleet::ready().with_source(&["before+=open", "after+=close"]);
    for name in ["open", "close"] {
        fleet.install_hook(name, "");
    }
    fleet.enroll("a", &fleet.token(&[])).well();
    assert_eq!(fleet.operator(&["client", "show", "a"]).well()["health"], "new");
    let _resident = fleet.start_agent("a");
    wait_for_runs(&fleet, 1);
    let shown = fleet.shown_once("a", |shown| {
        shown["sure"] == "present" && shown["next_run_ms"].as_u64() > shown["newest_ms"].as_u64()
    });
    assert_eq!((&shown["health"], number(&shown, "overdue_secs")), (&Value::from("good"), 36 * 3600));
    assert_eq!(fleet.hooks_run()[..2], ["open", "close stored"]);
    fleet.client("a", &["restore", "latest", &fleet.file("back")]).well();
    fleet.assert_restored("source", "back");

    fleet.set("cluster", &["schedule=every 2s", "overdue=8s"]);
    wait_for_runs(&fleet, 3);
    let count = number(&fleet.shown_once("a", |shown| number(shown, "snapshots") >= 3), "snapshots");
    fleet.client("a", &["schedule", "pause"]).well();
    // Polling is of no use until the machine is almost overdue.
    thread::sleep(Duration::from_secs(7));
    let late = fleet.shown_once("a", |shown| {
        shown["health"] == "late" && shown["concerns"][0]["text"].as_str().unwrap().contains("paused")
    });
    assert!(number(&late, "snapshots") >= count);
    assert!(
        run(nuthatch().args(["client", "list", "--home", &fleet.file("home")]))
            .stderr
            .contains("nuthatch order resume client:a")
    );
    fleet.client("a", &["schedule", "resume"]).well();
    let log = || fs::read_to_string(fleet.path("a.log")).unwrap();
    eventually(log, |log| {
        log.lines().filter_map(|line| line.split_once("missed=")?.1.parse().ok()).any(|missed: u32| missed >= 3)
    });

    let in_two_days = UnixMillis(number(&late, "newest_ms")).plus_secs(2 * 86_400);
    let later = control::schedule::local_time(&jiff::tz::TimeZone::UTC, in_two_days);
    fleet.set("cluster", &["time_zone=UTC", &format!("windows={}", later.strftime("%a"))]);
    let waiting = status_once(&fleet, |status| status["waits"] == "it is outside the policy's windows");
    assert!(number(&waiting, "next_run_ms") > number(&waiting["backup"], "at_ms") + 20 * 3_600_000, "{waiting}");
}

#[test]
#[ignore = "variation"]
fn failed_run_reports_its_cause_and_always_runs_cleanup_hooks() {
    let fleet = Fleet::ready().with_source(&["before+=open", "after+=close", "retry=1s"]);
    fleet.install_hook("open", "echo no such volume >&2; exit 1");
    fleet.install_hook("close", "");
    fleet.enroll("a", &fleet.token(&[])).well();
    let mut resident = fleet.start_agent("a");
    wait_for_runs(&fleet, 1);
    let failing = fleet.shown_once("a", |shown| shown["health"] == "failing");
    assert_eq!(
        (number(&failing, "snapshots"), &fleet.hooks_run()[..2]),
        (0, &["open", "close failed"].map(String::from)[..])
    );
    assert!(!failing.to_string().contains("volume"), "the centre hears codes");
    let said = fleet.operator(&["order", "diagnose", "a", "--wait", "2m"]).well();
    assert!(said["clients"][0]["details"].as_str().unwrap().contains("no such volume"), "{said}");

    // Stop the agent, and then kill it, while a hook runs.
    fleet.install_hook("hold", r#"while [ -d "$(dirname "$0")" ] && kill -0 $PPID; do sleep 0.2; done"#);
    fleet.set("cluster", &["before=hold"]);
    let last_are = |last: &[&str]| {
        eventually(
            || fleet.hooks_run(),
            |acted| acted.iter().rev().zip(last.iter().rev()).all(|(one, other)| one == other),
        )
    };
    last_are(&["hold"]);
    resident.signal(rustix::process::Signal::TERM);
    assert_eq!(resident.wait(), Some(0));
    assert_eq!(fleet.hooks_run().last().unwrap(), "close failed");
    resident = fleet.start_agent("a");
    last_are(&["hold"]);
    resident.kill();
    fleet.set("cluster", &["before=", &format!("sources+={}", fleet.file("unmounted"))]);
    fleet.client("a", &["schedule", "pause"]).well();
    let count = fleet.hooks_run().len();
    let _resident = fleet.start_agent("a");
    last_are(&["hold", "close failed"]);
    fleet.client("a", &["schedule", "resume"]).well();
    let missing = fleet.shown_once("a", |shown| shown["concerns"][0]["text"].as_str().unwrap().contains("source"));
    assert_eq!(fleet.hooks_run()[count..count + 2], ["close failed", "close stored"]);
    assert!(missing["health"] == "failing" && number(&missing, "snapshots") > 0, "the rest is backed up: {missing}");

    // A symlink that a policy names as a source is followed.
    put(&fleet.path("volume/file"), "there");
    std::os::unix::fs::symlink("volume", fleet.path("unmounted")).unwrap();
    fleet.shown_once("a", |shown| shown["health"] == "good");
    fleet.client("a", &["restore", "latest", &fleet.file("back")]).well();
    fleet.assert_restored("volume", "back");
}

#[test]
#[ignore = "needs root"]
fn source_of_a_policy_is_not_followed_if_a_user_could_redirect_root_with_it() {
    let fleet = Fleet::ready().with_source(&[]);
    fleet.set("cluster", &[&format!("sources+={}", fleet.file("link"))]);
    fleet.enroll("a", &fleet.token(&[])).well();
    put(&fleet.path("volume/file"), "there");
    std::os::unix::fs::symlink("volume", fleet.path("link")).unwrap();
    fleet.client("a", &["snapshot", "create"]).well();

    std::os::unix::fs::lchown(fleet.path("link"), Some(1000), None).unwrap();
    let refused = fleet.client("a", &["snapshot", "create"]);
    assert!(refused.code == 1 && refused.stdout.contains("is a symbolic link that root does not own"), "{refused:?}");
}

#[test]
#[ignore = "variation"]
fn backup_excludes_the_machines_keys_and_obeys_the_bandwidth_limit() {
    let fleet = Fleet::ready().with_source(&["bandwidth=500kB"]);
    fleet.enroll("source/own [data]", &fleet.token(&[])).well();
    put_noise_files(&fleet.path("source/more"), Noise { mebibytes: 1, seed: 1 });
    let made = fleet.client("source/own [data]", &["snapshot", "create"]).well();
    assert!(made["seconds"].as_f64().unwrap() > number(&made, "bytes_stored") as f64 / 500_000.0 * 0.8, "{made}");
    assert!(number(&made, "bytes_stored") > 500_000);
    assert!(fleet.stored("source/own [data]").iter().all(|path| !path.starts_with("own")));
}
