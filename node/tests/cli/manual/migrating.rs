//! Runs the guide for Kopia on recordings of Kopia 0.23.1, in a cluster that `setup` has made.

use std::{env, fs, path::Path};

use serde_json::{Value, json};

use super::{
    read, root,
    transcripts::{Step, form, steps},
};
use crate::{
    start::imports::kopia::RECORDINGS,
    support::{
        agent::eventually,
        fleet::{Node, put, run},
        host::{isolated, reserve_port},
    },
};

pub const PAGE: &str = "docs/start/migrating.md";
/// The id that the page shows for the import of the pinned snapshot.
const SHOWN_ID: &str = "bb395aee";

/// Runs a command on a machine, and returns all that it printed.
#[track_caller]
fn type_in(dir: &Path, machine: &str, line: &str) -> String {
    let programs = Path::new(env!("CARGO_BIN_EXE_nuthatch")).parent().unwrap();
    let mut shell = isolated("sh");
    shell.args(["-c", &format!("exec 2>&1; {line}")]).current_dir(dir);
    shell.env("PATH", format!("{RECORDINGS}:{}:{}", programs.display(), env::var("PATH").unwrap()));
    shell.env("RECORDED", format!("{RECORDINGS}/pinned")).env("HOME", dir.join("ann")).env("TZ", "UTC");
    shell.env("NUTHATCH_HOME", dir.join(if machine == "you" { "home" } else { "absent" }));
    let done = run(shell.env("NUTHATCH_DATA_DIR", dir.join(machine)));
    assert_eq!(done.code, 0, "{machine}$ {line}\n{}", done.stdout);
    done.stdout
}

#[test]
fn guide_for_kopia_keeps_pins_and_the_settings_of_setup() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let query = |machine: &str, words: &str| -> Value {
        serde_json::from_str(&type_in(dir, machine, &format!("nuthatch {words} --json 2>/dev/null"))).unwrap()
    };
    put(&dir.join("passphrase"), "correct horse battery staple\n");
    fs::create_dir(dir.join("disk")).unwrap();
    let ports = format!("--port {} --storage-port {}", reserve_port(), reserve_port());
    let options = "--no-service --no-run --passphrase-file passphrase";
    query("you", &format!("setup --dir disk --address 127.0.0.1 --source \"$PWD/files\" {ports} {options}"));
    let _server = Node::start(&dir.join("home/server.toml"), &["serving "]);
    type_in(dir, "you", "nuthatch policy set tag:laptop on_battery=run");

    let snapshots = || query("pc", "snapshot list")["snapshots"].as_array().unwrap().clone();
    for step in steps(&read(&root().join(PAGE))) {
        let Step::Type { machine, command, shown } = step else { panic!("{step:?}") };
        let mut line =
            command.replace("/tmp/", "./").replace("nuthatch enroll", "nuthatch enroll --name pc --no-start");
        if line.contains(SHOWN_ID) {
            line = line.replace(SHOWN_ID, snapshots()[0]["id"].as_str().unwrap());
        }
        if line.ends_with("--accept-imports --yes") {
            let review = query("you", "snapshot retention pc");
            assert_eq!(review["snapshots"][0]["reasons"], json!(["imported"]), "only the admin's signature pins");
        }
        let said = type_in(dir, &machine, &line);
        let mut printed = said.lines().map(form);
        for expected in shown {
            assert!(printed.any(|other| other == form(&expected)), "{command}\n{expected}\nis not in\n{said}");
        }
    }

    assert!(dir.join("new").read_dir().unwrap().next().is_some(), "the check has compared nothing");
    assert!(!dir.join("ann/.cache/kopia").exists(), "the import has used the user's cache");
    let fields = query("you", "policy explain pc")["fields"].clone();
    let values = ["sources", "keep_daily", "keep_within", "fs_snapshot"].map(|name| &fields[name][0]["value"]);
    assert_eq!(values, ["/srv/books", "2", "2d", "auto"]);
    assert!(type_in(dir, "you", "nuthatch policy get tag:laptop").contains("on_battery"));

    type_in(dir, "you", "nuthatch policy set cluster keep_within=none keep_daily=0 keep_monthly=0 --yes");
    let kept = eventually(snapshots, |kept| kept.len() == 2);
    assert_eq!(kept[0]["tags"], json!(["pin:year-end"]));
}
