//! Jobs beside a release before 0.6.0, whose program `NUTHATCH_TEST_WITHOUT_JOBS` names.

use std::fs;

use serde_json::Value;

use crate::support::{
    agent::eventually,
    fleet::{Fleet, Node, put, run},
    host::isolated,
};

#[test]
#[ignore = "needs an earlier release"]
fn old_programs_back_up_restore_and_edit_under_a_policy_with_jobs() {
    let program = std::env::var_os("NUTHATCH_TEST_WITHOUT_JOBS").expect("NUTHATCH_TEST_WITHOUT_JOBS is set");
    let fleet = Fleet::ready().with_source(&["schedule=every 1h", "jitter=0s"]);
    let old = |args: &[&str], option: &str, directory: &str| {
        run(isolated(&program).args(args).args(["--json", option, &fleet.file(directory)])).well()
    };
    let old_client = |name: &str, args: &[&str]| old(args, "--data-dir", name);
    let old_admin = |args: &[&str]| old(args, "--home", "home");
    let snapshots = |args: &[&str]| -> Vec<Value> { old_client("old", args)["snapshots"].as_array().unwrap().clone() };
    put(&fleet.path("dumps/shop.sql"), "the dump\n");
    fleet.set("cluster", &["--job", "db", &format!("sources={}", fleet.file("dumps")), "keep_within=2d"]);

    // The old client runs the machine's plain settings, by its schedule and by hand.
    put(&fleet.path("token"), &fleet.token(&[]));
    old_client("old", &["enroll", "--name", "old", "--token-file", &fleet.file("token"), "--no-start"]);
    let config = fleet.path("old.toml");
    put(&config, &format!("data_dir = {:?}\nroles = [\"client\"]\n", fleet.path("old")));
    let agent = Node::start_as(isolated(&program), &config, &["client "]);
    eventually(|| snapshots(&["snapshots"]), |listed| !listed.is_empty());
    drop(agent);
    old_client("old", &["backup"]);
    old_client("old", &["restore", "latest", &fleet.file("plain")]);
    fleet.assert_restored("source", "plain");
    assert!(snapshots(&["snapshots", "--tag", "job:db"]).is_empty());

    // The old admin's edits keep the job's settings.
    let shown = || fleet.operator(&["policy", "get", "cluster"]).well()["settings"].clone();
    let before = shown();
    assert!(before.to_string().contains("dumps"), "{before}");
    old_admin(&["policy", "set", "cluster", "nice=5"]);
    assert_ne!(shown(), before);
    old_admin(&["policy", "set", "cluster", "--unset", "nice"]);
    assert_eq!(shown(), before);

    // After an upgrade, the machine runs the job. After a rollback, it restores that snapshot and still backs up.
    fleet.client("old", &["backup", "--job", "db"]).well();
    let of_job = snapshots(&["snapshots", "--tag", "job:db"]);
    assert_eq!(of_job.len(), 1);
    let address = format!("{}:{}", of_job[0]["id"].as_str().unwrap(), fleet.file("dumps"));
    old_client("old", &["restore", &address, &fleet.file("of-job")]);
    assert_eq!(fs::read_to_string(fleet.path("of-job/shop.sql")).unwrap(), "the dump\n");
    old_client("old", &["backup"]);
    old_admin(&["client", "show", "old"]);
    assert_eq!(old_client("old", &["verify", "--read-data"])["damages"], 0);
}
