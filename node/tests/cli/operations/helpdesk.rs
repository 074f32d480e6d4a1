//! Tests of ordered restores, silenced alerts, and the retention of imported snapshots.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::PathBuf,
    process::Command,
};

use serde_json::Value;

use crate::{
    emergencies::{
        rebuild::{keep_ledger_backups, ledger_backups},
        recovery_kits::{by_kit, keep},
    },
    operations::roles::key_of,
    support::{
        fleet::{Done, Fleet, Node, put},
        waits::poll_slowly,
    },
};

/// A user other than the one who runs the agent.
const OTHER_USER: u32 = 4321;

#[test]
fn ordered_restore_writes_only_below_the_configured_directory() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    for role in ["operator", "viewer"] {
        fleet.operator(&["person", "add", role, &key_of(&fleet, role), "--role", role]).well();
    }
    let file = fleet.file("source/letters/one");
    let directory = fleet.file("source/letters");
    put(file.as_ref(), "first draft");
    let first = fleet.back_up("a").well()["snapshot"].as_str().unwrap().to_owned();
    put(file.as_ref(), "second draft");
    fleet.back_up("a").well();
    put(file.as_ref(), "current");
    let order = |source: &str| fleet.admin("operator", &["order", "restore", "a", source, "--wait", "2m"]);

    let agent = fleet.start_agent("a");
    let refused = order(&file);
    assert!(refused.code == 1 && refused.stdout.contains("set `restore_dir`"), "{refused:?}");
    drop(agent);

    let config = fleet.path("a.toml");
    let base = fleet.path("restores");
    put(&config, &format!("{}restore_dir = {base:?}\n", fs::read_to_string(&config).unwrap()));
    let _agent = Node::start(&config, &["client "]);
    let restore = |source: &str| -> PathBuf {
        let done = order(source);
        assert!(!done.stdout.contains("draft"), "{done:?}");
        base.join(done.well()["restore"]["directory"].as_str().unwrap())
    };
    let latest = restore(&file);
    let earlier = restore(&format!("{first}:{directory}"));
    assert_eq!(fs::read_to_string(latest.join("one")).unwrap(), "second draft");
    assert_eq!(fs::read_to_string(earlier.join("letters/one")).unwrap(), "first draft");
    let private = fs::metadata(&latest).unwrap();
    let original = fs::metadata(&file).unwrap();
    assert_eq!((private.mode() & 0o7777, private.uid()), (0o700, original.uid()));

    let why = |source: &str| order(source).json()["clients"][0]["why"].clone();
    assert_eq!(why(&format!("{directory}/none")), "the snapshot does not contain the path");
    assert_eq!(why(&format!("{first}:{directory}/none")), "the snapshot does not contain the path");
    assert_eq!(why(&format!("latest~5:{file}")), "the client has no such snapshot, or several match");
    fs::set_permissions(&base, fs::Permissions::from_mode(0o777)).unwrap();
    assert_eq!(why(&file), "files could not be restored", "anybody could swap the subdirectory");
    order(&format!("{directory}/../letters")).fails(2, "usage", &["`..`"]);
    fleet.admin("viewer", &["order", "restore", "a", &file]).fails(1, "denied", &[]);
    assert_eq!(fs::read_dir(&base).unwrap().count(), 2);
    assert_eq!(fs::read_to_string(&file).unwrap(), "current");
    let audit = fleet.operator(&["audit"]).well().to_string();
    assert!(audit.contains("restore ordered") && audit.contains(&file), "{audit}");
    assert!(audit.contains("from the snapshot latest of a ("), "{audit}");
}

#[test]
#[ignore = "needs root"]
fn directory_of_an_ordered_restore_belongs_to_the_owner_of_the_file() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    let file = fleet.file("source/letter");
    put(file.as_ref(), "draft");
    std::os::unix::fs::chown(&file, Some(OTHER_USER), None).unwrap();
    fleet.back_up("a").well();

    let config = fleet.path("a.toml");
    let base = fleet.path("restores");
    let data = fleet.path("a");
    put(&config, &format!("data_dir = {data:?}\nroles = [\"client\"]\n[client]\nrestore_dir = {base:?}\n"));
    let _agent = Node::start(&config, &["client "]);
    let done = fleet.operator(&["order", "restore", "a", &file, "--wait", "2m"]).well();
    let private = fs::metadata(base.join(done["restore"]["directory"].as_str().unwrap())).unwrap();
    assert_eq!((private.mode() & 0o7777, private.uid()), (0o700, OTHER_USER));
}

#[test]
fn silenced_client_raises_no_alert_until_the_silence_ends() {
    let fleet = Fleet::ready();
    let token = fleet.token(&["--uses", "2"]);
    for name in ["away", "here"] {
        fleet.enroll(name, &token).well();
    }
    fleet.operator(&["alert", "add", "ops", "--command", "page"]).well();
    fleet.operator(&["alert", "silence", "away", "--for", "2y"]).fails(2, "usage", &["one year"]);
    let silenced = fleet.operator(&["alert", "silence", "away", "--for", "2w", "--reason", "on holiday"]).well();
    fleet.set("cluster", &["overdue=1s"]);
    let late = || -> Vec<Value> {
        let listed = fleet.operator(&["alert", "list"]).well();
        let late = listed["alerts"].as_array().unwrap().iter().filter(|alert| alert["kind"] == "late");
        late.map(|alert| alert["about"].clone()).collect()
    };
    // The silenced client enrolled first, so it is late by the time that the other one is.
    assert_eq!(poll_slowly(late, |late| !late.is_empty()), ["here"]);
    let shown = fleet.operator(&["client", "show", "away"]).well();
    assert!(shown["health"] == "late" && shown["silenced_until_ms"] == silenced["silenced_until_ms"], "{shown}");
    let status = fleet.operator(&["cluster", "status"]).json();
    assert!(status["concerns"].to_string().contains("on holiday"), "{status}");

    fleet.operator(&["alert", "unsilence", "client:away"]).well();
    poll_slowly(late, |late| late.len() == 2);
    assert!(fleet.operator(&["client", "show", "away"]).well()["silenced_until_ms"].is_null());
}

/// A key of each snapshot in a command's output, by the time at which the snapshots were taken.
fn by_time(done: &Done, key: &str) -> Vec<Value> {
    let mut snapshots = done.well()["snapshots"].as_array().unwrap().clone();
    snapshots.sort_by_key(|snapshot| snapshot["taken_ms"].as_u64());
    snapshots.iter().map(|snapshot| snapshot[key].clone()).collect()
}

#[test]
#[ignore = "variation"]
fn imports_keep_their_mark_through_a_rebuild_and_expire_only_once_accepted() {
    let mut fleet = Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    keep(&fleet, "a", "kit");
    put(&fleet.path("source/note"), "worth keeping");
    let archive = fleet.file("old.tar");
    assert!(Command::new("tar").args(["-cf", &archive, "-C", &fleet.file("source"), "."]).status().unwrap().success());
    poll_slowly(|| fleet.operator(&["cluster", "status"]).json(), |status| status["backup"]["clients"] == 1);
    let early = ledger_backups(&fleet);
    for day in [2, 1, 3, 4] {
        let time = format!("2020-01-0{day}T12:00:00Z");
        fleet.client("a", &["import", "tar", &archive, "--source", "/srv", "--time", &time]).well();
    }
    let noons: Vec<u64> = (0..4).map(|day| 1_577_880_000_000 + day * 86_400_000).collect();
    let shown = fleet.operator(&["client", "show", "a"]).well();
    assert!(shown["health"] == "late" && shown["newest_ms"] == noons[3], "{shown}");
    assert_eq!(by_time(&by_kit(&fleet, &["snapshot", "list"]), "taken_ms"), noons);

    // The rebuild finds the imports in the storage, because no ledger backup that it sees has them.
    fleet.orchestrator.kill();
    fs::remove_dir_all(fleet.path("orchestrator")).unwrap();
    keep_ledger_backups(&fleet, &early);
    fleet.orchestrator = Node::start(&fleet.path("orchestrator.toml"), &["listening on ", "code "]);
    let node = format!("a={}#{}", fleet.orchestrator.said[0], fleet.orchestrator.said[1]);
    let access = fleet.file("access");
    let secret = fleet.file("secret");
    let command = ["cluster", "rebuild", "--yes", "--orchestrator", &node];
    let storage = ["--endpoint", &fleet.storage.said[0], "--bucket", "bucket", "--prefix", "fleet"];
    let credential = ["--access-key-file", &access, "--secret-key-file", &secret];
    fleet.rooted(&[&command[..], &storage[..], &credential[..]].concat()).well();
    fleet.set("cluster", &["keep_daily=2"]);
    let retention = |more: &[&str]| fleet.operator(&[&["snapshot", "retention", "a"], more].concat());
    assert_eq!(by_time(&retention(&[]), "taken_ms"), noons);
    assert_eq!(by_time(&retention(&["--accept-imports"]), "state"), ["expire", "expire", "keep", "keep"]);
    assert_eq!(by_time(&retention(&[]), "state"), ["keep"; 4], "a preview changes nothing");
    retention(&["--accept-imports", "--yes", "keep_daily=1"]).fails(2, "usage", &["FIELD=VALUE"]);
    retention(&["--accept-imports", "--yes"]).well();
    poll_slowly(|| by_time(&fleet.client("a", &["snapshot", "list"]), "taken_ms"), |listed| *listed == noons[2..]);
}
