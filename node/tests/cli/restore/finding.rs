//! Tests of choosing snapshots, and of `find` and `versions`.

use std::{fs, path::Path, process::Command};

use protocol::time::UnixMillis;
use serde_json::{Value, json};

use crate::support::fleet::{Done, Fleet, Node, nuthatch, put, run};

/// A client with four snapshots, and their ids. The third has another source, and the others have `source`.
fn four_snapshots() -> (Fleet, Vec<String>) {
    let fleet = Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    let back_up = |source: &str, tags: &[&str]| {
        fleet.client("a", &[&["snapshot", "create", &fleet.file(source)], tags].concat()).well();
    };
    put(&fleet.path("source/notes.txt"), "first\n");
    put(&fleet.path("source/old/Ann's Taxes.ods"), "owed\n");
    back_up("source", &["--tag", "daily", "--tag", "weekly"]);
    fs::remove_dir_all(fleet.path("source/old")).unwrap();
    back_up("source", &["--tag", "daily"]);
    put(&fleet.path("other/notes.txt"), "elsewhere\n");
    back_up("other", &[]);
    put(&fleet.path("source/notes.txt"), "the second\n");
    back_up("source", &[]);
    let ids = ids(&fleet.client("a", &["snapshot", "list"]));
    (fleet, ids)
}

fn ids(list: &Done) -> Vec<String> {
    list.well()["snapshots"].as_array().unwrap().iter().map(|it| it["id"].as_str().unwrap().to_owned()).collect()
}

fn lines(done: &Done) -> Vec<Value> {
    done.well();
    done.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn snapshots_and_files_are_found() {
    let (mut fleet, all) = four_snapshots();
    snapshots_are_chosen_by_position_time_tag_and_source(&fleet, &all);
    files_are_found_and_come_back_with_the_printed_command(&mut fleet, &all);
    snapshot_forget_takes_the_ids_that_versions_prints(&fleet, &all);
}

fn snapshots_are_chosen_by_position_time_tag_and_source(fleet: &Fleet, all: &[String]) {
    let show = |args: &[&str]| fleet.client("a", &[&["snapshot", "show"], args].concat());
    let source = fleet.file("source");
    assert_eq!(show(&["latest~1"]).well()["id"], all[1]);
    assert_eq!(show(&["latest~1", "--source", &source]).well()["id"], all[1]);
    assert_eq!(show(&["latest", "--tag", "daily"]).well()["id"], all[1]);
    assert_eq!(show(&["latest", "--tag", "daily,weekly"]).well()["id"], all[0]);
    show(&["latest~3"]).fails(1, "not_found", &["latest~2"]);
    let too_early = show(&["latest", "--at", "2001-01-01"]);
    too_early.fails(1, "not_found", &["matches --at"]);
    assert!(!too_early.stdout.contains("--since"), "{too_early:?}");
    show(&["latest", "--at", "soon"]).fails(2, "usage", &["yesterday"]);

    // A time to the second includes every snapshot of that second.
    let listed = fleet.client("a", &["snapshot", "list"]).well();
    let times: Vec<u64> =
        listed["snapshots"].as_array().unwrap().iter().map(|it| it["taken_ms"].as_u64().unwrap()).collect();
    let expected = times.iter().rposition(|time| time / 1000 <= times[0] / 1000).unwrap();
    assert_eq!(show(&["latest", "--at", &UnixMillis(times[0]).to_string()]).well()["id"], all[expected]);

    assert_eq!(ids(&fleet.client("a", &["snapshot", "list", "--tag", "weekly", "--tag", "daily"])), all[..2]);
    assert_eq!(
        ids(&fleet.client("a", &["snapshot", "list", "--since", "1h", "--source", &fleet.file("other")])),
        all[2..3]
    );
    let table = run(&mut fleet.client_command("a", &["snapshot", "list"])).stdout;
    assert!(table.contains("TAGS") && table.contains("daily,weekly"), "{table}");
    assert_eq!(fleet.client("a", &["verify", "--tag", "daily"]).well()["snapshots"], 2);

    // Only the snapshots that contain the path count.
    let address = format!("latest~1:{source}/notes.txt");
    assert_eq!(fleet.client("a", &["restore", &address, &fleet.file("back")]).well()["snapshot"], all[1]);
    assert_eq!(fs::read_to_string(fleet.path("back/notes.txt")).unwrap(), "first\n");

    // A path beside `latest` means the same as one after its colon.
    let other = fleet.file("other");
    let old = fleet.file("source/old");
    let target = fleet.file("dry");
    let planned = |paths: &[&str]| {
        let mut args = vec!["restore", "latest", &target, "--dry-run"];
        for path in paths {
            args.extend(["--path", path]);
        }
        fleet.client("a", &args)
    };
    assert_eq!(planned(&[&other]).well()["snapshot"], all[2]);
    assert_eq!(planned(&[&source, &old]).well()["snapshot"], all[0]);
    planned(&[&other, &fleet.file("source/never")]).fails(1, "not_found", &["never"]);
    assert!(fleet.client("a", &["ls", "latest", &other]).stdout.contains("other/notes.txt"));
    let changes = fleet.client("a", &["snapshot", "diff", "latest~1", "latest", &source]).well();
    assert_eq!((&changes["added"], &changes["modified"]), (&json!(0), &json!(1)));
    fleet.client("a", &["ls", "latest~1", &other]).fails(1, "not_found", &["only one", &all[1][..8]]);
}

fn files_are_found_and_come_back_with_the_printed_command(fleet: &mut Fleet, all: &[String]) {
    let notes = fleet.file("source/notes.txt");
    let found = lines(&fleet.client("a", &["find", "*.txt"]));
    let summary: Vec<Value> = found[..3].iter().map(|it| json!([it["path"], it["snapshots"]])).collect();
    let other = fleet.file("other/notes.txt");
    assert_eq!(summary, [json!([other, [all[2]]]), json!([notes, [all[3]]]), json!([notes, [all[0], all[1]]])]);
    assert_eq!((&found[3]["paths"], &found[3]["snapshots_searched"]), (&json!(2), &json!(4)));
    assert_eq!(fleet.client("a", &["find", "*.TXT"]).well()["paths"], 0);
    assert_eq!(fleet.client("a", &["find", "-i", "*.TXT", "--tag", "daily"]).well()["versions"], 1);
    assert_eq!(fleet.client("a", &["find", "*.txt", "--limit", "1"]).well()["truncated"], true);
    fleet.client("a", &["find", "a["]).fails(2, "usage", &["backslash"]);
    fleet.client("a", &["find", "notes", "--tag", "none"]).fails(1, "not_found", &["--tag"]);
    fleet.client("a", &["versions", &fleet.file("source/never")]).fails(1, "not_found", &["nuthatch find"]);

    let printed = run(&mut fleet.client_command("a", &["find", "taxes"]));
    assert!(printed.stdout.contains(&all[0][..8]) && printed.stdout.contains("Ann's Taxes.ods"), "{printed:?}");
    let restore = printed.stderr.lines().find_map(|line| line.strip_prefix("  nuthatch restore ")).unwrap();
    let mut shell = Command::new("sh");
    shell
        .args(["-c", &format!("\"$0\" restore {restore}")])
        .arg(nuthatch().get_program())
        .current_dir(fleet.dir.path());
    assert_eq!(run(&mut shell).code, 0, "{restore}");
    assert_eq!(fs::read_to_string(fleet.path("restored/Ann's Taxes.ods")).unwrap(), "owed\n");

    let versions = fleet.client("a", &["versions", &notes]).well()["versions"].clone();
    assert_eq!(
        (&versions[0]["size"], &versions[1]["snapshot"], &versions[2]),
        (&json!(11), &json!(all[1]), &Value::Null)
    );

    fleet.orchestrator.kill();
    let from_storage = |directory: &Path, args: &[&str]| {
        let mut command = fleet.client_command("a", args);
        command.args(["--json", "--from-storage", &fleet.storage.said[0], "--bucket", "bucket", "--prefix", "fleet"]);
        command.args(["--access-key-file", &fleet.file("access"), "--secret-key-file", &fleet.file("secret")]);
        run(command.current_dir(directory)).well()
    };
    assert_eq!(from_storage(fleet.dir.path(), &["find", "*.txt"])["versions"], 3);
    let relative = from_storage(&fleet.path("source"), &["versions", "notes.txt"]);
    assert_eq!(relative["versions"][1]["snapshots"], versions[1]["snapshots"]);
    fleet.orchestrator = Node::start(&fleet.path("orchestrator.toml"), &["listening on "]);
}

fn snapshot_forget_takes_the_ids_that_versions_prints(fleet: &Fleet, all: &[String]) {
    let notes = fleet.file("source/notes.txt");
    let printed = run(&mut fleet.client_command("a", &["versions", &notes, "--ids"]));
    let found: Vec<&str> = printed.stdout.lines().collect();
    assert_eq!(printed.code, 0, "{printed:?}");
    assert_eq!(found, [&all[0], &all[1], &all[3]]);

    fleet.operator(&[&["snapshot", "forget", "--client", "a", "--now", "--yes"], &found[..]].concat()).well();
    assert_eq!(ids(&fleet.client("a", &["snapshot", "list"])), all[2..3]);
    let none = run(&mut fleet.client_command("a", &["versions", &notes, "--ids"]));
    assert_eq!((none.code, none.stdout.as_str()), (1, ""), "{none:?}");
}
