//! A backup that stores no content is refused or reported, and does not make a client healthy.

use std::{fs, os::unix::fs::symlink};

use rustix::fs::{CWD, FileType, Mode};

use crate::support::fleet::{Fleet, run};

#[test]
fn backups_without_content_are_refused_or_reported() {
    let fleet = Fleet::ready().with_source(&[]);
    fleet.enroll("c", &fleet.token(&[])).well();
    rustix::fs::mknodat(CWD, fleet.path("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    sources_without_content_make_no_snapshot(&fleet);
    empty_snapshot_does_not_make_a_client_healthy(&fleet);
    pipe_beside_a_folder_is_only_reported(&fleet);
}

fn sources_without_content_make_no_snapshot(fleet: &Fleet) {
    let source = fleet.file("source");
    let pipe = fleet.file("pipe");
    let link = fleet.file("link");
    symlink(&source, &link).unwrap();
    let create = |args: &[&str]| fleet.client("c", &[&["snapshot", "create"], args].concat());
    for path in [&pipe, &link, "/dev/null"] {
        create(&[path]).fails(1, "invalid", &[path, "--allow-empty"]);
    }
    create(&["--stdin"]).fails(1, "invalid", &["empty", "--allow-empty"]);
    create(&["--stdin-from-command", "true"]).fails(1, "invalid", &["empty"]);
    create(&["--stdin-filename", "db.sql"]).fails(2, "usage", &["Add --stdin"]);
    assert_eq!(fleet.client("c", &["snapshot", "list"]).well()["snapshots"], serde_json::json!([]));
}

fn empty_snapshot_does_not_make_a_client_healthy(fleet: &Fleet) {
    let source = fleet.file("source");
    let empty = fleet.file("empty");
    fs::create_dir(&empty).unwrap();
    for (args, health) in [
        (&[&*empty][..], "empty"),
        (&[&*source], "good"),
        (&["--stdin", "--allow-empty"], "empty"),
        (&[], "good"),
        // The recent backup by policy protects the client.
        (&[&*empty], "good"),
    ] {
        fleet.client("c", &[&["snapshot", "create"], args].concat()).well();
        assert_eq!(fleet.operator(&["client", "show", "c"]).well()["health"], health, "{args:?}");
    }
}

fn pipe_beside_a_folder_is_only_reported(fleet: &Fleet) {
    let source = fleet.file("source");
    let pipe = fleet.file("pipe");
    let mixed = run(&mut fleet.client_command("c", &["snapshot", "create", &source, &pipe]));
    assert!(mixed.code == 0 && mixed.stderr.contains(&format!("{pipe} is a pipe")), "{mixed:?}");
}
