//! The promotion of a copy that is days old. A new copy would count as just promoted even if no promotion were dated.

use std::{fs, path::Path, process::Command};

use serde_json::Value;

use super::{Sites, files};
use crate::support::{
    agent::eventually,
    fleet::{Done, FAKETIME, Node, nuthatch, run},
    host::split_line,
};

/// The program with a clock that is three days ahead.
fn days_later() -> Command {
    let library = FAKETIME.into_iter().find(|path| Path::new(path).exists()).expect("libfaketime is installed");
    let mut program = nuthatch();
    program.env("LD_PRELOAD", library).env("FAKETIME", "+3d").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    program
}

#[test]
#[ignore = "needs libfaketime"]
fn a_copy_that_is_days_old_counts_as_just_promoted() {
    let mut sites = Sites::copied();
    sites.far.kill();
    let not_copied = sites.back_up(2);
    let Sites { far, fleet } = &mut sites;
    fleet.orchestrator.kill();
    fleet.storage.kill();

    let directory = fleet.dir.path().to_owned();
    let start = |config: &str, words: &[&str]| Node::start_as(days_later(), &directory.join(config), words);
    let command = |line: &str, option: &str, name: &str| -> Done {
        run(days_later().args(split_line(line)).args(["--json", option]).arg(directory.join(name)))
    };
    let copy = |line: &str| command(&format!("storage copy {line}"), "--home", "home").well();
    let states = || -> Vec<Value> {
        let listed = command("snapshot list", "--data-dir", "a").json();
        listed["snapshots"].as_array().into_iter().flatten().map(|snapshot| snapshot["state"].clone()).collect()
    };
    *far = start("far.toml", &["serving "]);
    fleet.orchestrator = start("orchestrator.toml", &["listening on ", "code "]);

    // The leader finds what the new primary lacks, although no round can run.
    assert_eq!(copy("promote far --force --yes")["not_copied"][0]["snapshot"], not_copied);
    assert_eq!(copy("list")["copies"][0]["late"], false, "the former primary has only just become a copy");
    eventually(states, |states| *states == ["present", "lacking"]);

    let commits = || {
        let mut found = files(&directory.join("far/objects/buckets"));
        found.retain(|path| path.iter().any(|part| part == "snapshot"));
        found
    };
    let copied = commits();
    fleet.storage = start("storage.toml", &["serving "]);
    copy("run main");
    eventually(states, |states| *states == ["present", "present"]);

    // An object that only the former primary has may be a late write, also after the first round.
    fs::remove_file(&copied[0]).unwrap();
    copy("run main");
    assert_eq!(commits().len(), 2);
    assert_eq!(copy("list")["primaries"][0]["repaired"], 0, "the new primary is not blamed for a loss");
}
