//! Tests of changing, explaining and applying policies.

use std::fs;

use serde_json::{Value, json};

use crate::{
    operations::cluster::Cluster,
    support::{
        agent::eventually,
        fleet::{Fleet, nuthatch, put, run},
        trees::{Noise, put_noise_files},
    },
};

/// Each value of a field, and where it is from.
fn explained(fleet: &Fleet, what: &str, field: &str) -> Vec<String> {
    let all = fleet.operator(&["policy", "explain", what]).well();
    let said = |item: &Value| format!("{} < {}", item["value"].as_str().unwrap(), item["from"].as_str().unwrap());
    all["fields"][field].as_array().unwrap().iter().map(said).collect()
}

#[test]
fn backup_follows_the_merged_policy_that_explain_shows() {
    let fleet = Fleet::ready().with_source(&["exclude=*.tmp", "exclude+=cache/old"]);
    let source = fleet.file("source");
    let big = "x".repeat(5000);
    for (name, text) in [
        ("a.tmp", "x"),
        ("keep.tmp", "x"),
        ("deep/cache/old/f", "x"),
        ("big", &big),
        ("films/big", &big),
        ("no/f", "x"),
    ] {
        put(&fleet.path(&format!("source/{name}")), text);
    }
    fleet.enroll("a", &fleet.token(&["--tag", "desk"])).well();
    fleet.set("domain:laptops", &["largest_file=4kB", &format!("exclude+={source}/no")]);
    fleet.set("tag:desk", &["--path", &format!("{source}/films"), "largest_file=none"]);
    assert_eq!(fleet.set("tag:sales", &["exclude+=!keep.tmp"])["clients"], 0);
    assert_eq!(fleet.operator(&["client", "tag", "a", "--add", "sales"]).well()["clients"], 1);

    assert_eq!(explained(&fleet, "a", "largest_file"), ["4kB < domain:laptops"]);
    assert_eq!(
        explained(&fleet, &format!("a:{source}/films/x"), "largest_file"),
        [format!("none < tag:desk at {source}/films")]
    );
    assert_eq!(explained(&fleet, "a", "tags"), ["desk < token", "sales < client:a"]);
    assert_eq!(explained(&fleet, "a", "schedule"), ["daily < default"]);
    fleet.client("a", &["snapshot", "create"]).well();
    let stored = fleet.stored("a");
    assert_eq!(stored, ["films/big", "keep.tmp", "note"]);
    for (name, from) in [
        ("a.tmp", "cluster"),
        ("keep.tmp", "tag:sales"),
        ("deep/cache/old/f", "cluster"),
        ("big", "domain:laptops"),
        ("films/big", "cluster"),
        ("no/f", "domain:laptops"),
    ] {
        let path = format!("{source}/{name}");
        let size = if name.ends_with("big") { "5kB" } else { "1B" };
        let said = fleet.operator(&["policy", "test", "a", &path, "--size", size]).well();
        assert_eq!((&said["included"], &said["from"]), (&json!(stored.contains(&name.into())), &json!(from)), "{name}");
    }

    // The command line overrides the policy for one run, except for fixed values.
    fleet.set("domain:laptops", &["exclude+=note", "--fixed"]);
    let made =
        run(&mut fleet.client_command("a", &["snapshot", "create", "--set", "largest_file=none", "--set", "exclude="]));
    assert!(made.stderr.contains("largest_file is \"none\"; the policy says \"4kB\""), "{made:?}");
    assert_eq!(fleet.stored("a"), ["a.tmp", "big", "deep/cache/old/f", "films/big", "keep.tmp"]);
    fleet.client("a", &["snapshot", "create", &source, "--exclude", "!note"]).well();
    assert_eq!(fleet.stored("a"), ["films/big", "keep.tmp", "note"]);
}

#[test]
#[ignore = "variation"]
fn always_read_applies_from_the_policy_and_from_set() {
    let fleet = Fleet::ready().with_source(&[]);
    put(&fleet.path("source/disk.hc"), "container");
    fleet.enroll("a", &fleet.token(&[])).well();
    let source = fleet.file("source");
    let unchanged = |options: &[&str]| {
        fleet.client("a", &[&["snapshot", "create"], options].concat()).well()["files_unchanged"].clone()
    };
    // A new file is read again until its times have settled.
    super::let_timestamps_settle();
    eventually(|| unchanged(&[]), |count| *count == 2);
    assert_eq!(unchanged(&[&source, "--set", "always_read=*"]), 0);
    fleet.set("cluster", &["always_read+=*.hc"]);
    assert_eq!(unchanged(&[]), 1);
    fleet.operator(&["policy", "set", "cluster", "always_read+=./a"]).fails(1, "invalid", &["always_read cannot be"]);
}

#[test]
fn policies_survive_export_import_and_rollback() {
    let fleet = Fleet::ready();
    let dir = fleet.file("git");
    let policy = |args: &[&str]| fleet.operator(&[&["policy"], args].concat());
    fleet.enroll("a/b", &fleet.token(&[])).well();
    fleet.set("tag:laptop", &["--preset", "laptop", "-m", "to begin"]);
    fleet.set("client:a/b", &["nice=3"]);
    let second = policy(&["list"]).well();
    policy(&["export", &dir]).well();
    assert_eq!(policy(&["apply", &dir]).well()["acted"], false);

    put(&fleet.path("git/cluster.toml"), "schedule = '25:00'");
    policy(&["apply", &dir]).fails(1, "invalid", &["cluster.toml", "hour"]);
    put(&fleet.path("git/cluster.toml"), "schedule = '23:00'");
    fs::remove_file(fleet.path("git/client/a%2Fb.toml")).unwrap();
    policy(&["apply", &dir]).fails(1, "invalid", &["--yes"]);
    let changes = json!([{ "who": "cluster", "removed": [], "added": ["schedule=23:00"] }, { "who": "client:a/b", "removed": ["nice=3"], "added": [] }]);
    assert_eq!(policy(&["apply", &dir, "--dry-run"]).well()["changes"], changes);
    assert_eq!(policy(&["list"]).well(), second);
    policy(&["apply", &dir, "--yes"]).well();
    assert_eq!(policy(&["diff"]).well()["changes"], changes);

    let edit = |editor: &str| {
        run(nuthatch().env("VISUAL", editor).env("TMPDIR", fleet.dir.path()).args([
            "policy",
            "edit",
            "cluster",
            "--json",
            "--home",
            &fleet.file("home"),
        ]))
    };
    edit("sed -i s/schedule/shedule/").fails(1, "invalid", &["no field", "Your edits are saved in"]);
    edit("sed -i s/23:00/22:00/").well();
    assert_eq!(policy(&["get", "cluster"]).well()["toml"], "schedule = \"22:00\"\n");
    assert_eq!(policy(&["rollback", "2"]).well()["number"], 5);
    assert_eq!(policy(&["list"]).well()["policies"], second["policies"]);
    assert_eq!(policy(&["history"]).well()["changes"][0]["message"], "to begin");
    for (change, words) in
        [("storage=elsewhere", "no storage"), ("exclude+=a{b", "a{b"), ("before+=/bin/sh", "without a path")]
    {
        assert!(policy(&["set", "cluster", change]).json()["message"].as_str().unwrap().contains(words), "{change}");
    }
}

#[test]
#[ignore = "variation"]
fn a_change_without_a_majority_is_refused_with_the_command_to_repeat_it() {
    let mut cluster = Cluster::of_three();
    std::thread::scope(|scope| {
        let fleet = &cluster.fleet;
        for number in 0..3 {
            scope.spawn(move || fleet.set("cluster", &[&format!("after+=a{number}")]));
        }
    });
    for name in ["two", "three"] {
        cluster.stop(name);
    }
    let refused = cluster.fleet.operator(&["policy", "set", "cluster", "after+=the minority's"]);
    refused.fails(1, "retry", &["nothing was changed", "nuthatch policy set cluster 'after+=the minority'"]);
    assert_eq!(cluster.fleet.operator(&["policy", "get", "cluster"]).well()["number"], 3, "one alone serves them");
    cluster.stop("one");
    for name in ["two", "three"] {
        cluster.again(name);
    }
    eventually(|| cluster.fleet.operator(&["policy", "set", "cluster", "after+=b"]), |done| done.code == 0);
    cluster.stop("two");
    cluster.again("one");
    // A returning orchestrator asks for a retry while it has the new index but not yet its policy.
    let is_current = |done: &crate::support::fleet::Done| done.code == 0 && done.well()["number"] == 4;
    let all = eventually(|| cluster.fleet.operator(&["policy", "get", "cluster"]), is_current).well();
    assert_eq!(all["settings"].as_array().unwrap().len(), 4, "{all}");
}

#[test]
#[ignore = "variation"]
fn a_machine_that_moves_to_another_storage_restores_from_both_also_after_a_rebuild() {
    let mut cluster = Cluster::of(&["one"]);
    let fleet = &cluster.fleet;
    let other = Fleet::waiting();
    fleet.add_storage("abroad", &["--endpoint", &other.storage.said[0]]).well();
    fleet.set("cluster", &[&format!("sources={}", fleet.file("source"))]);
    fleet.set("tag:abroad", &["storage=abroad"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet.enroll("b", &fleet.token(&["--tag", "abroad"])).well();
    put_noise_files(&fleet.path("source"), Noise { mebibytes: 1, seed: 1 });
    let [before, _] = ["a", "b"].map(|name| fleet.client(name, &["snapshot", "create"]).well());
    let clients = |of: &Fleet| fs::read_dir(of.path("storage/objects/buckets/bucket/fleet/client")).unwrap().count();
    assert_eq!([clients(fleet), clients(&other)], [1, 1]);
    fleet.operator(&["client", "tag", "a", "--add", "abroad"]).well();
    let after = fleet.client("a", &["snapshot", "create"]).well();
    assert_eq!([clients(fleet), clients(&other)], [1, 2]);
    let restore = |fleet: &Fleet, round| {
        for (made, target) in [(&before, format!("before-{round}")), (&after, format!("after-{round}"))] {
            fleet.client("a", &["restore", made["snapshot"].as_str().unwrap(), &fleet.file(&target)]).well();
            fleet.assert_restored("source", &target);
        }
        fleet.client("a", &["verify", "--read-data"]).well();
        assert_eq!(fleet.client("a", &["snapshot", "list"]).well()["snapshots"].as_array().unwrap().len(), 2);
    };
    restore(fleet, 1);
    fleet.shown_once("a", |shown| shown["sure"] == "present");
    // It waits for the ledger's backup.
    fleet.operator(&["domain", "rotate", "laptops", "--yes"]).well();
    crate::safety::key_rotation::burn_and_rebuild(&mut cluster);
    restore(&cluster.fleet, 2);
    cluster.fleet.client("a", &["snapshot", "create"]).well();
    assert_eq!(explained(&cluster.fleet, "a", "storage"), ["abroad < tag:abroad"]);
    cluster.fleet.set("tag:abroad", &["nice=1"]);
}

#[test]
#[ignore = "variation"]
fn client_below_min_version_is_refused_and_both_sides_report_it() {
    let fleet = Fleet::ready().with_source(&["least_version=0.0.1"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet.back_up("a").well();
    fleet.set("cluster", &["least_version=99.0.0"]);
    fleet.back_up("a").fails(1, "denied", &["99.0.0", "upgrade nuthatch"]);
    assert_eq!(fleet.operator(&["client", "show", "a"]).well()["health"], "outdated");
    fleet.client("a", &["restore", "latest", &fleet.file("back")]).well();
}

#[test]
#[ignore = "variation"]
fn removing_a_compromised_admin_can_revert_its_policy_changes() {
    let fleet = Fleet::ready().with_source(&[]);
    fleet.enroll("a", &fleet.token(&[])).well();
    let key = crate::operations::roles::key_of(&fleet, "thief");
    fleet.rooted(&["admin", "add", "thief", &key]).well();
    fleet.admin("thief", &["policy", "set", "cluster", "exclude+=note"]).well();
    assert_eq!(fleet.client("a", &["snapshot", "create"]).json()["outcome"], "empty");
    assert_eq!(fleet.stored("a"), [""; 0]);
    fleet.rooted(&["admin", "remove", "thief", "--except", "policies", "--yes"]).well();
    fleet.client("a", &["snapshot", "create"]).well();
    assert_eq!(fleet.stored("a"), ["note"]);
    fleet.set("cluster", &["nice=1"]);
}

#[test]
#[ignore = "variation"]
fn apply_reports_differences_to_a_script_and_skips_machines_that_have_not_enrolled() {
    let fleet = Fleet::ready();
    let dir = fleet.file("git");
    let apply = |flags: &[&str]| fleet.operator(&[&["policy", "apply", &dir], flags].concat());
    let compare = || {
        let done = apply(&["--dry-run", "--exit-code"]);
        (done.code, done.json()["differs"].as_bool())
    };
    put(&fleet.path("git/cluster.toml"), "schedule = '23:00'");
    put(&fleet.path("git/client/later.toml"), "nice = 'very'");
    apply(&[]).fails(1, "invalid", &["later.toml"]);
    put(&fleet.path("git/client/later.toml"), "nice = 3");
    assert_eq!(apply(&["--exit-code"]).code, 2);
    assert_eq!(apply(&["--dry-run"]).well()["differs"], true);
    assert_eq!(compare(), (1, Some(true)));

    let applied = apply(&[]).well();
    assert_eq!((&applied["acted"], &applied["not_enrolled"]), (&json!(true), &json!(["client:later"])));
    assert!(applied["notes"].to_string().contains("later.toml was skipped"), "{applied}");
    assert_eq!(compare(), (0, Some(false)));

    fleet.enroll("later", &fleet.token(&[])).well();
    assert_eq!(compare(), (1, Some(true)));
    assert_eq!(apply(&[]).well()["not_enrolled"], json!([]));

    fleet.operator(&["client", "rename", "later", "desk"]).well();
    let applied = apply(&["--yes"]).well();
    assert_eq!((&applied["differs"], &applied["kept"]), (&json!(true), &json!(["client:desk"])));
    assert!(applied["notes"].to_string().contains("nuthatch policy set client:desk --clear"), "{applied}");
    assert_eq!(compare(), (1, Some(true)), "a policy that is in no file");
    fleet.set("client:desk", &["--clear"]);
    assert_eq!(apply(&[]).well()["kept"], json!([]));

    // A successor gets the file, and the revoked machine keeps its policy.
    let policies = || fleet.operator(&["policy", "export", &fleet.file("exported"), "--yes"]).well()["files"].clone();
    let enroll_desk = |dir: &str| fleet.typing(dir, &["enroll", "--name", "desk"], &fleet.token(&[])).well();
    fs::rename(fleet.path("git/client/later.toml"), fleet.path("git/client/desk.toml")).unwrap();
    apply(&[]).well();
    fleet.operator(&["client", "revoke", "desk", "--yes"]).well();
    enroll_desk("successor");
    apply(&[]).well();
    assert_eq!(policies().as_array().unwrap().len(), 3);
    assert_eq!(compare(), (0, Some(false)));

    // A namesake neither fails the command nor gets the file. The revoked machine's policy now differs from it.
    enroll_desk("namesake");
    put(&fleet.path("git/client/desk.toml"), "nice = 4");
    let applied = apply(&[]).well();
    assert_eq!(["changes", "kept", "ambiguous"].map(|key| applied[key].as_array().unwrap().len()), [1, 1, 0]);
    assert_eq!(compare(), (1, Some(true)));

    put(&fleet.path("git/domain/absent.toml"), "nice = 3");
    apply(&[]).fails(1, "invalid", &["absent.toml"]);
}
