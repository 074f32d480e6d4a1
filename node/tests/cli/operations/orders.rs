//! Tests of orders: they reach online machines, wait for offline ones, and are carried out once.

use std::{fs, io::Write as _};

use serde_json::{Value, json};

use crate::{
    backup::deduplication::number,
    support::{
        agent::eventually,
        fleet::Fleet,
        trees::{Noise, put_noise_files},
        waits::poll_slowly,
    },
};

fn counts(order: &Value) -> [u64; 3] {
    ["done", "failed", "waiting"].map(|which| number(order, which))
}

#[test]
fn orders_run_once_and_report_their_outcome() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    let order = |args: &[&str]| fleet.operator(&[&["order"], args, &["--wait", "2m"]].concat());
    put_noise_files(&fleet.path("source/more"), Noise { mebibytes: 1, seed: 1 });
    let token = fleet.token(&["--uses", "3", "--tag", "web"]);
    for name in ["a", "away"] {
        fleet.enroll(name, &token).well();
    }
    let mut resident = fleet.start_agent("a");
    assert_eq!(order(&["verify", "client:a"]).json()["clients"][0]["why"], "there is no snapshot yet");
    order(&["back-up", "tag:wbe"]).fails(1, "not_found", &["no client matches"]);
    order(&["backup", "tag:wbe"]).fails(1, "not_found", &["no client matches"]);
    let id =
        fleet.operator(&["order", "back-up", "tag:web", "--wait", "0s"]).well()["order"].as_str().unwrap().to_owned();
    let shown = |expected: [u64; 3]| {
        poll_slowly(|| fleet.operator(&["order", "show", &id]).well(), |it| counts(it) == expected)
    };
    shown([1, 0, 1]);

    resident.kill();
    fleet.enroll("later", &token).well();
    let _residents = ["a", "away", "later"].map(|name| fleet.start_agent(name));
    shown([2, 0, 0]);
    assert_eq!(counts(&order(&["pause", "cluster", "--for", "1h"]).well()), [3, 0, 0]);
    assert!(fleet.client("a", &["schedule", "status"]).well()["paused_ms"].is_u64());
    order(&["resume", "client:a"]).well();
    assert!(fleet.client("a", &["schedule", "status"]).well()["paused_ms"].is_null());
    assert!(number(&order(&["test-restore", "client:a"]).well()["clients"][0], "files") >= 2);
    assert_eq!(fs::read_dir(fleet.path("a/scratch")).unwrap().count(), 0);
    order(&["verify", "client:a", "--read", "100%"]).well();
    let all = fleet.operator(&["client", "list"]).well();
    assert_eq!(
        all["clients"].as_array().unwrap().iter().map(|client| &client["snapshots"]).collect::<Vec<_>>(),
        [&json!(1), &json!(1), &json!(0)]
    );

    // Every pack rots in its middle.
    let packs = std::process::Command::new("find")
        .arg(fleet.path("storage"))
        .args(["-path", "*/pack/*", "-type", "f", "-size", "+500k"])
        .output()
        .unwrap();
    for pack in String::from_utf8(packs.stdout).unwrap().lines() {
        let mut file = fs::OpenOptions::new().write(true).open(pack).unwrap();
        std::io::Seek::seek(&mut file, std::io::SeekFrom::Start(200_000)).unwrap();
        file.write_all(&[0; 64]).unwrap();
    }
    let failed = order(&["test-restore", "client:a"]);
    assert_eq!(
        (failed.code, &failed.json()["clients"][0]["why"]),
        (1, &json!("something that is stored is damaged or missing"))
    );
    assert!(fleet.operator(&["client", "show", "a"]).well()["concerns"].to_string().contains("check_failed"));
}

#[test]
#[ignore = "variation"]
fn agent_that_cannot_save_its_runs_obeys_orders_once_it_can() {
    // With the first schedule, the agent fails to schedule its first check. With the second, it fails to record a
    // backup.
    for (schedule, scheduled_backups) in [("schedule=manual", 0), ("schedule=daily", 1)] {
        let fleet = Fleet::ready().with_source(&[schedule, "after+=done"]);
        fleet.set("cluster", &["verify=every 30d"]);
        fleet.install_hook("done", "");
        fleet.enroll("c", &fleet.token(&[])).well();
        // A directory in the place of the temporary file fails each write, as a full disk does.
        let obstacle = fleet.path("c/runs.new");
        fs::create_dir(&obstacle).unwrap();
        let _agent = fleet.start_agent("c");
        // The first status report, which names the system, follows the first attempt to record something.
        poll_slowly(|| fleet.operator(&["client", "show", "c"]).well(), |shown| shown["system"].is_string());
        eventually(|| fleet.hooks_run().len(), |count| *count == scheduled_backups);
        // This backup gets the lock only after the agent's run has ended.
        poll_slowly(|| fleet.client("c", &["snapshot", "create", &fleet.file("source")]).code, |code| *code == 0);

        fs::remove_dir(&obstacle).unwrap();
        fleet.operator(&["order", "back-up", "client:c"]).well();
        eventually(|| fleet.hooks_run().len(), |count| *count > scheduled_backups);
    }
}
