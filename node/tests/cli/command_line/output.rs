//! Output of all commands: failed writes, notes for scripts, and names that could control a terminal.

use std::{collections::BTreeSet, ffi::OsStr, fs::File, os::unix::ffi::OsStrExt as _};

use serde_json::Value;

use crate::support::{
    fleet::{Fleet, nuthatch, put, run},
    host::split_line,
};

#[test]
fn output_serves_scripts_pipes_and_terminals() {
    let fleet = Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    put(&fleet.path("source/file"), "content\n");
    fleet.back_up("a").well();
    notes_are_in_the_last_json_object(&fleet);
    a_failed_write_is_an_error_and_a_closed_pipe_is_not(&fleet);
    names_are_escaped_in_text_and_unchanged_in_json(&fleet);
}

fn notes_are_in_the_last_json_object(fleet: &Fleet) {
    // This note is made after the result. Progress lines are not notes.
    let done = fleet.back_up("a");
    let notes = done.well()["notes"].as_array().unwrap().clone();
    assert!(notes.iter().any(|note| note.as_str().unwrap().contains("nuthatch key export")), "{done:?}");
    assert!(!notes.contains(&"backing up".into()) && done.stdout.lines().count() == 1, "{done:?}");
    assert!(!done.stderr.contains("nuthatch key export"), "{done:?}");

    let listing = fleet.client("a", &["restore", "latest", &fleet.file("nowhere"), "--dry-run"]);
    assert!(listing.well()["notes"].is_array() && listing.stdout.matches("\"notes\"").count() == 1, "{listing:?}");
}

fn a_failed_write_is_an_error_and_a_closed_pipe_is_not(fleet: &Fleet) {
    for line in [
        "snapshot ls latest / --recursive",
        "snapshot list --json",
        "restore latest nowhere --dry-run",
        "key export",
        "token create",
        "client list",
        "--help",
    ] {
        let mut command = nuthatch();
        command.args(split_line(line)).current_dir(fleet.dir.path());
        command.env("NUTHATCH_HOME", fleet.path("home")).env("NUTHATCH_DATA_DIR", fleet.path("a"));
        let done = run(command.stdout(File::options().write(true).open("/dev/full").unwrap()));
        assert!(done.code == 1 && done.stderr.contains("cannot write to standard output"), "{line}: {done:?}");
        let (_, closed) = std::io::pipe().unwrap();
        assert_eq!(run(command.stdout(closed)).code, 0, "{line}");
    }
}

fn names_are_escaped_in_text_and_unchanged_in_json(fleet: &Fleet) {
    const NAME: &str = "s\x1b[31m\u{9b}\u{202e}\r";
    let source = fleet.file(NAME);
    let gone = fleet.file("gone\x1b[1m");
    for name in [&b"red\x1b[31m"[..], b"two\nlines", b"\xfe", b"\xff"] {
        put(&fleet.path(NAME).join(OsStr::from_bytes(name)), "x");
    }
    std::os::unix::fs::symlink(NAME, fleet.path(NAME).join("link")).unwrap();
    let is_raw = |text: &str| text.contains(['\x1b', '\u{9b}', '\u{202e}', '\r']);
    for args in [
        &["snapshot", "create", &source, &gone][..],
        &["snapshot", "list"],
        &["snapshot", "show", "latest"],
        &["snapshot", "ls", "latest", &source],
        &["snapshot", "ls", "latest", &gone],
        &["restore", "latest", &source, "--dry-run"],
        &["snapshot", NAME],
    ] {
        let done = run(&mut fleet.client_command("a", args));
        assert!(!is_raw(&done.stdout) && !is_raw(&done.stderr), "{args:?}: {done:?}");
    }
    let listed = run(&mut fleet.client_command("a", &["snapshot", "ls", "latest", &source])).stdout;
    let names: BTreeSet<_> = listed.lines().filter_map(|line| line.rsplit('/').next()).collect();
    assert!(names.len() == 5 && names.contains("two\\nlines") && names.contains("\\xfe"), "{listed}");

    let shown = fleet.client("a", &["snapshot", "show", "latest"]);
    assert!(!is_raw(&shown.stdout), "{shown:?}");
    assert!(shown.well()["paths"].as_array().unwrap().contains(&Value::from(source)), "{shown:?}");
}
