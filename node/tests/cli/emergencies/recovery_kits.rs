//! Tests of recovery kits: restoring with the kit and the storage after a machine and its keys are lost.

use std::{fs, os::unix::fs::MetadataExt as _};

use serde_json::Value;

use crate::{
    backup::deduplication::two_clients,
    support::{
        fleet::{Done, Fleet, nuthatch, put, run},
        trees::{Noise, put_noise_files},
    },
};

/// The words of a client's kit, in a line.
pub fn words(fleet: &Fleet, client: &str) -> String {
    let exported = fleet.client(client, &["key", "export"]).well();
    let words: Vec<&str> = exported["words"].as_array().unwrap().iter().map(|word| word.as_str().unwrap()).collect();
    assert_eq!(words.len(), 15);
    words.join(" ")
}

/// `key check`, with this on standard input.
fn checked(fleet: &Fleet, client: &str, kit: &str) -> Done {
    fleet.typing(client, &["key", "check"], kit)
}

/// Saves a client's kit in the file `to`, and confirms it with `key check`.
pub fn keep(fleet: &Fleet, client: &str, to: &str) -> String {
    let kit = words(fleet, client);
    put(&fleet.path(to), &kit);
    checked(fleet, client, &kit).well();
    kit
}

/// A command on a new machine, with the kit that lies in the file `kit`.
pub fn by_kit(fleet: &Fleet, args: &[&str]) -> Done {
    let mut command = nuthatch();
    command.env("HOME", "/nowhere").args(args).args(["--json", "--kit-file"]).arg(fleet.path("kit"));
    command.args(["--from-storage", &fleet.storage.said[0], "--bucket", "bucket", "--prefix", "fleet"]);
    command.arg("--access-key-file").arg(fleet.path("access")).arg("--secret-key-file").arg(fleet.path("secret"));
    run(&mut command)
}

#[test]
fn kit_and_storage_restore_a_lost_machine() {
    let mut fleet = Fleet::ready();
    two_clients(&fleet);
    let source = fleet.path("source");
    let path = source.to_str().unwrap().to_owned();
    let backup = |client: &str| fleet.client(client, &["snapshot", "create", &path]).well();
    put_noise_files(&source, Noise { mebibytes: 8, seed: 3 });
    backup("b");
    assert_eq!(backup("a")["has_kit"], false);

    let kit = words(&fleet, "a");
    let other = words(&fleet, "b");
    checked(&fleet, "a", &other).fails(1, "invalid", &["another client"]);
    checked(&fleet, "a", kit.rsplit_once(' ').unwrap().0).fails(1, "invalid", &["1 of them are missing"]);
    checked(&fleet, "a", "the-access-key").fails(1, "invalid", &["no recovery kit"]);
    put(&fleet.path("kit"), &kit);
    let kept = fs::OpenOptions::new().read(true).open(fleet.path("kit")).unwrap();
    let here = run(fleet.client_command("a", &["key", "check", "--json"]).stdin(kept));
    here.fails(1, "invalid", &["disk of this machine", "nuthatch key check"]);
    put(&source.join("word"), "written down\n");
    assert_eq!(backup("a")["has_kit"], false);
    assert_eq!(checked(&fleet, "a", &kit.to_uppercase()).well()["name"], "a");
    assert_eq!(backup("a")["has_kit"], true);

    let page = fleet.path("kit.html");
    // It is not on the machine any more.
    fleet.client("a", &["key", "export"]).fails(1, "invalid", &["not on its disk", "--kit-file"]);
    let print = ["key", "export", "--kit-file", &fleet.file("kit"), "--page", page.to_str().unwrap()];
    fleet.client("a", &print).well();
    let text = fs::read_to_string(&page).unwrap();
    assert!(kit.split(' ').all(|word| text.contains(&format!("<li>{word}</li>"))) && text.contains("<svg"), "{text}");
    let locations = [&fleet.storage.said[0], "--prefix fleet", &fleet.orchestrator.said[0]];
    assert!(locations.iter().all(|location| text.contains(location)), "{text}");
    assert_eq!(fs::metadata(&page).unwrap().mode() & 0o777, 0o600);
    fleet.client("a", &print).fails(1, "invalid", &["kit.html"]);
    fs::remove_file(fleet.path("kit")).unwrap();
    fleet.typing("a", &["key", "export", "--kit-file", "-", "--output", &fleet.file("kit")], &kit).well();
    for sheet in [text, fs::read_to_string(fleet.path("kit")).unwrap()] {
        let (first, rest) = sheet.split_once("only if the backup server is lost too").unwrap();
        assert!(first.contains("nuthatch recover") && !first.contains("--bucket") && rest.contains("--bucket"));
    }

    fleet.orchestrator.kill();
    for name in ["orchestrator", "home", "a", "b"] {
        fs::remove_dir_all(fleet.path(name)).unwrap();
    }
    let listed = by_kit(&fleet, &["snapshot", "list"]).well();
    assert_eq!(listed["snapshots"].as_array().map(Vec::len), Some(3), "{listed}");
    let target = fleet.path("target");
    assert_eq!(by_kit(&fleet, &["restore", "latest", target.to_str().unwrap()]).well()["problems"], 0);
    fleet.assert_restored("source", "target");
    assert_eq!(by_kit(&fleet, &["verify", "--read-data"]).well()["damages"], Value::from(0));

    assert_eq!(by_kit(&fleet, &["snapshot", "list"]).well(), listed);
    fs::copy(&page, fleet.path("kit")).unwrap();
    assert_eq!(by_kit(&fleet, &["snapshot", "list"]).well(), listed);

    // Mistakes in copying the kit from paper.
    put(&fleet.path("kit"), &kit.replacen(' ', " abandno ", 1));
    by_kit(&fleet, &["snapshot", "list"]).fails(1, "invalid", &["word 2", "abandon"]);
    put(&fleet.path("kit"), &other);
    assert_eq!(by_kit(&fleet, &["snapshot", "list"]).well()["snapshots"].as_array().map(Vec::len), Some(1));
}
