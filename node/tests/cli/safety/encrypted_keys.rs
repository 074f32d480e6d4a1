//! Tests of passphrase-protected keys on disk, which work only with their passphrase.

use std::{fs, path::Path};

use crate::support::{
    fleet::{Done, Fleet, Node, nuthatch, put, run},
    trees::put_small_files,
};

const FILE: &str = "NUTHATCH_PASSPHRASE_FILE";
const COMMAND: &str = "NUTHATCH_PASSPHRASE_COMMAND";

/// Encrypts a directory's keys with a passphrase from a file.
fn change(fleet: &Fleet, args: &[&str], passphrase: &str, before: Option<&str>) -> Done {
    let mut command = nuthatch();
    command.args(["key", "change-passphrase", "--json", "--passphrase-file"]).arg(fleet.path(passphrase)).args(args);
    if let Some(before) = before {
        command.env(FILE, fleet.path(before));
    }
    run(&mut command)
}

fn begins_sealed(path: &Path) -> bool {
    let mut begins = [0; 8];
    let read = fs::OpenOptions::new()
        .read(true)
        .open(path)
        .and_then(|mut file| std::io::Read::read_exact(&mut file, &mut begins));
    read.is_ok() && &begins == b"nuthseal"
}

#[test]
fn encrypted_keys_require_their_passphrase() {
    let fleet = Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    put(&fleet.path("one"), "correct horse\n");
    put(&fleet.path("two"), "battery staple\n");
    let source = fleet.path("source");
    let data = fleet.path("a");
    put_small_files(&source, 9);
    let create = ["snapshot", "create", source.to_str().unwrap(), "--json"];
    let at = ["--data-dir", data.to_str().unwrap()];
    assert_eq!(change(&fleet, &at, "one", None).well()["files"], 1);
    assert!(begins_sealed(&data.join("client")));

    let with = |variable: &str, value: &str, args: &[&str]| run(fleet.client_command("a", args).env(variable, value));
    let file = |name: &str| fleet.path(name).to_str().unwrap().to_owned();
    run(&mut fleet.client_command("a", &create)).fails(1, "internal", &[FILE, COMMAND]);
    with(FILE, &file("two"), &create).fails(1, "internal", &["wrong passphrase for client"]);
    with(COMMAND, "exit 3", &create).fails(1, "internal", &[COMMAND, "3"]);
    with(COMMAND, &format!("cat {:?}", file("one")), &create).well();

    // One that runs has them.
    let config = fleet.path("client.toml");
    put(&config, &format!("data_dir = {data:?}\nroles = [\"client\"]\n[client]\nschedule = false\n"));
    let mut program = nuthatch();
    program.env(FILE, file("one"));
    let node = Node::start_as(program, &config, &["client "]);
    change(&fleet, &at, "two", Some("one")).fails(1, "busy", &["Stop the node"]);
    let dump = node.limits().lines().find(|line| line.starts_with("Max core file size")).unwrap().to_owned();
    assert_eq!(dump.split_whitespace().nth(4), Some("1"), "its memory may be dumped: {dump}");
    drop(node);

    change(&fleet, &at, "two", Some("one")).well();
    with(FILE, &file("one"), &create).fails(1, "internal", &["wrong passphrase for client"]);
    with(FILE, &file("two"), &create).well();
    let target = file("target");
    assert_eq!(with(FILE, &file("two"), &["restore", "latest", &target, "--json"]).well()["problems"], 0);
    with(FILE, &file("two"), &["key", "change-passphrase", "--remove", "--json"]).well();
    assert!(!begins_sealed(&data.join("client")));
    run(&mut fleet.client_command("a", &create)).well();

    // Keys can be encrypted from enrollment on.
    let mut enroll = nuthatch();
    put(&fleet.path("token"), &fleet.token(&[]));
    enroll.env(FILE, file("two")).args(["enroll", "--token-file", &file("token"), "--json", "--data-dir"]);
    run(enroll.arg(fleet.path("b"))).well();
    assert!(begins_sealed(&fleet.path("b/client")));

    // An admin key can be encrypted too.
    let home = fleet.path("home");
    assert_eq!(change(&fleet, &["--home", home.to_str().unwrap()], "one", None).well()["files"], 1);
    fleet.operator(&["client", "list"]).fails(1, "internal", &[FILE]);
    let list = |passphrase: &str| {
        let mut list = nuthatch();
        run(list.env(FILE, file(passphrase)).args(["client", "list", "--json", "--home"]).arg(&home))
    };
    list("one").well();
    // An interrupted change leaves files under both passphrases, and can be resumed.
    let admin = home.join("admin.json");
    let before = fleet.path("before");
    fs::copy(&admin, &before).unwrap();
    change(&fleet, &["--home", home.to_str().unwrap()], "two", Some("one")).well();
    fs::copy(&before, &admin).unwrap();
    list("two").fails(1, "internal", &["wrong passphrase for admin.json", "change-passphrase"]);
    change(&fleet, &["--home", home.to_str().unwrap()], "two", Some("one")).well();
    list("two").well();
    change(&fleet, &["--home", fleet.path("source").to_str().unwrap()], "one", None).fails(
        1,
        "not_found",
        &["no keys"],
    );
}
