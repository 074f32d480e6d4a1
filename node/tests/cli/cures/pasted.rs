//! Printed commands work in a shell whose environment says nothing about the session that printed them.

use std::{fs, process::Command};

use super::cluster;
use crate::support::fleet::{Done, Fleet, Node, put, run};

/// Runs a command line in the fleet's directory, with default directories that hold nothing.
fn shell(fleet: &Fleet, line: &str) -> Done {
    let script = format!("nuthatch() {{ \"$0\" \"$@\"; }}; {line}");
    let mut command = Command::new("/bin/sh");
    command.args(["-c", &script, env!("CARGO_BIN_EXE_nuthatch")]).current_dir(fleet.dir.path());
    command.env_clear().env("NUTHATCH_HOME", "absent").env("NUTHATCH_DATA_DIR", "absent");
    run(&mut command)
}

/// The printed command that starts with these words.
#[track_caller]
fn advised(done: &Done, start: &str) -> String {
    let text = format!("{}{}", done.stdout, done.stderr);
    let offset = text.find(start).unwrap_or_else(|| panic!("{start} is not advised: {text}"));
    text[offset..].split(['`', '\n']).next().unwrap().to_owned()
}

#[test]
pub fn advice_works_when_it_is_pasted_after_a_command_with_other_directories() {
    let fleet = cluster();
    put(&fleet.path("token"), &fleet.token(&[]));
    fs::rename(fleet.path("home"), fleet.path("Ada's keys")).unwrap();
    let paste = |line: &str| {
        let done = shell(&fleet, line);
        assert_eq!(done.code, 0, "{line}: {done:?}");
        done
    };

    // An error advises the first command, and its result advises the next.
    let refused = shell(&fleet, "nuthatch snapshot list --data-dir 'my $data'");
    let enrolled = paste(&format!("{} --name laptop < token", advised(&refused, "nuthatch enroll")));
    let empty = shell(&fleet, "nuthatch snapshot list --data-dir 'my $data'");
    assert_eq!(advised(&empty, "nuthatch snapshot create"), "nuthatch snapshot create PATH --data-dir 'my $data'");
    paste(&advised(&enrolled, "nuthatch snapshot create").replace("PATH", "source"));

    // This advice comes from the orchestrator.
    let home = "--home \"Ada's keys\"";
    for listing in ["status", "client list", "client show laptop"] {
        paste(&format!("nuthatch alert silence laptop --for 1d {home}"));
        let shown = paste(&format!("nuthatch {listing} {home}"));
        paste(&advised(&shown, "nuthatch alert unsilence"));
    }

    // A reader without a data directory stays with its source.
    paste(&format!("{} --output kit", advised(&enrolled, "nuthatch key export")));
    let unknown = shell(
        &fleet,
        "nuthatch restore ffffffff target --kit-file kit --from-storage storage/objects/buckets/bucket/fleet",
    );
    paste(&advised(&unknown, "nuthatch snapshot list"));

    // No service runs the agent of this data directory.
    let config = fleet.path("my $data/client.toml");
    let start = format!("nuthatch node run --config '{}'", config.display());
    let status = || shell(&fleet, "nuthatch schedule status --data-dir 'my $data'");
    for done in [enrolled, status()] {
        assert!(done.stdout.contains(&start) && !done.stdout.contains("systemctl"), "{done:?}");
    }
    let _agent = Node::start(&config, &["client "]);
    crate::support::agent::eventually(status, |done| !done.stdout.contains(&start));
}
