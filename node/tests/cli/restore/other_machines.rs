//! Tests of reading a machine's snapshots elsewhere, through the orchestrators, with its kit or with a token and keys.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead as _, BufReader},
    path::PathBuf,
    process::{Child, Stdio},
};

use serde_json::Value;

use crate::{
    emergencies::{lost_machine::fleet_with_kit, recovery_kits::keep, recovery_tokens::joined},
    support::fleet::{Done, Fleet, nuthatch, put, run},
    web::fleet_page::send,
};

/// A command on a machine that is not enrolled, with the keys in the file `keys`.
pub fn elsewhere(fleet: &Fleet, keys: &str, args: &[&str]) -> Done {
    let options = ["--kit-file", &fleet.file(keys), "--orchestrator", &fleet.orchestrator.said[0]];
    fleet.client("nobody", &[args, &options].concat())
}

/// The same with the token in the file `token`, and without an address.
fn with_token(fleet: &Fleet, keys: &str, token: &str, args: &[&str]) -> Done {
    fleet.client("nobody", &[args, &["--kit-file", &fleet.file(keys), "--token-file", &fleet.file(token)]].concat())
}

fn read_only_token(fleet: &Fleet, client: &str, file: &str) {
    let create =
        ["token", "create", "--recover", client, "--read-only", "--name", "reading", "--output", &fleet.file(file)];
    fleet.operator(&create).well();
}

pub fn snapshot_count(list: &Done) -> usize {
    list.well()["snapshots"].as_array().unwrap().len()
}

/// The authors of the audit entries about reading.
fn readings(fleet: &Fleet) -> Vec<String> {
    let audit = fleet.operator(&["audit"]).well();
    let entries = audit["entries"].as_array().unwrap().iter().filter(|entry| entry["act"] == "snapshots read");
    entries.map(|entry| entry["who"].as_str().unwrap().to_owned()).collect()
}

fn contents(directory: PathBuf) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).ok())).collect()
}

#[test]
fn a_kit_reads_its_machine_with_commands_and_on_the_page() {
    let (fleet, _) = fleet_with_kit();
    an_enrolled_machine_reads_another_while_that_keeps_backing_up(&fleet);
    the_web_page_shows_the_kits_machine_until_it_is_revoked(&fleet);
}

fn an_enrolled_machine_reads_another_while_that_keeps_backing_up(fleet: &Fleet) {
    fleet.enroll("b", &fleet.token(&[])).well();
    fleet.operator(&["domain", "rotate", "laptops", "--yes"]).well();
    let own_files = contents(fleet.path("b"));
    let kit = fleet.file("kit");
    let read = |args: &[&str]| fleet.client("b", &[args, &["--kit-file", &kit]].concat());
    assert_eq!(snapshot_count(&read(&["snapshots"])), 1);

    let late = fleet.file("source/late");
    put(&fleet.path("source/late"), &"written meanwhile\n".repeat(1000));
    fleet.back_up("a").well();
    read(&["restore", "latest", &fleet.file("back")]).well();
    fleet.assert_restored("source", "back");
    for args in [
        &["snapshot", "ls", "latest", &fleet.file("source")][..],
        &["snapshot", "diff", "latest~1", "latest"],
        &["find", "late"],
        &["versions", &late],
    ] {
        let done = read(args);
        assert!(done.code == 0 && done.stdout.contains(&late), "{done:?}");
    }
    read(&["snapshot", "show", "latest"]).well();
    assert_eq!(read(&["verify", "--read-data"]).well()["snapshots"], 2);
    let dumped = run(&mut fleet.client_command("b", &["dump", &format!("latest:{late}"), "--kit-file", &kit]));
    assert_eq!(dumped.stdout, fs::read_to_string(&late).unwrap());

    let first = read(&["snapshots"]).well()["snapshots"][0]["id"].as_str().unwrap().to_owned();
    fleet.operator(&["snapshot", "forget", "--client", "a", &first, "--yes"]).well();
    assert_eq!(read(&["snapshots", "--forgotten"]).well()["snapshots"][0]["id"], first);

    assert_eq!(readings(fleet), ["a recovery kit"]);
    assert!(contents(fleet.path("b")) == own_files, "the data directory has changed");
    let shown = fleet.operator(&["client", "show", "a"]).well()["concerns"].to_string();
    assert!(shown.contains("read_by_kit") && !shown.contains("copied"), "{shown}");
    fleet.back_up("a").well();
}

fn the_web_page_shows_the_kits_machine_until_it_is_revoked(fleet: &Fleet) {
    put(&fleet.path("source/letter"), "Dear Bob\n");
    fleet.back_up("a").well();
    let web = ["web", "--json", "--kit-file", &fleet.file("kit"), "--orchestrator", &fleet.orchestrator.said[0]];
    let mut command = fleet.client_command("nobody", &web);
    // A killed process leaves its temporary directory.
    command.env("TMPDIR", fleet.path("")).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut server = Running(command.spawn().unwrap());
    let mut lines = BufReader::new(server.0.stdout.take().unwrap()).lines();
    let report: Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
    assert!(report["restore"] == true && report["fleet"] == false, "{report}");

    let host = format!("127.0.0.1:{}", report["port"]);
    let link = report["url"].as_str().unwrap().strip_prefix(&format!("http://{host}")).unwrap();
    let opened = send(&host, &format!("GET {link}"), &[("host", &host)], "").is(303, &[]);
    let base = opened.header("location").trim_end_matches('/');
    let cookie = opened.header("set-cookie").split(';').next().unwrap();
    let get = |path: &str| send(&host, &format!("GET {base}{path}"), &[("host", &host), ("cookie", cookie)], "");
    get("/restore").is(200, &["Find a file of a", "letter", "--kit-file", "--orchestrator"]);
    let id = fleet.client("a", &["snapshot", "show", "latest"]).well()["id"].as_str().unwrap().to_owned();
    let download = format!("/restore/download?snapshot={id}&path={}", fleet.file("source/letter"));
    get(&download).is(200, &["Dear Bob"]);

    fleet.operator(&["client", "revoke", "a", "--yes"]).well();
    get("/restore").is(403, &["permanently revoked"]);
}

#[test]
#[ignore = "variation"]
fn a_kit_reads_until_it_is_replaced_or_its_client_is_revoked() {
    let (fleet, kit) = fleet_with_kit();
    let list = |keys| elsewhere(&fleet, keys, &["snapshots"]);
    fleet.client("nobody", &["snapshots", "--kit-file", &fleet.file("kit")]).fails(2, "usage", &["--orchestrator"]);

    // The preview of a recovery lists the snapshots, and locks nobody out.
    let recover = ["recover", "--kit-file", &fleet.file("kit"), "--orchestrator", &fleet.orchestrator.said[0]];
    let preview = run(&mut fleet.client_command("spare", &recover));
    let listed = format!(" in {}", fleet.file("source"));
    assert!(preview.code == 0 && preview.stderr.contains(&listed), "{preview:?}");
    fleet.back_up("a").well();

    fleet.typing("a", &["key", "rotate", "--new-kit", "--kit-file", "-", "--yes"], &kit).well();
    list("kit").fails(1, "denied", &["newer recovery kit"]);
    keep(&fleet, "a", "new-kit");
    fleet.operator(&["client", "revoke", "a", "--keys-only", "--yes"]).well();
    assert_eq!(snapshot_count(&list("new-kit")), 2);

    fleet.operator(&["client", "revoke", "a", "--yes"]).well();
    list("new-kit").fails(1, "denied", &["permanently revoked", "--read-only", "--token-file"]);
    read_only_token(&fleet, "a", "token");
    with_token(&fleet, "new-kit", "token", &["restore", "latest", &fleet.file("back")]).well();
    fleet.assert_restored("source", "back");
    fleet.operator(&["token", "revoke", "reading", "--yes"]).well();
    with_token(&fleet, "new-kit", "token", &["snapshots"]).fails(1, "denied", &["was revoked"]);
    assert_eq!(readings(&fleet).len(), 3);
    assert!(!fleet.path("nobody").exists());
}

#[test]
#[ignore = "variation"]
fn a_recovery_key_and_a_token_read_escrowed_snapshots() {
    let (fleet, kit) = fleet_with_kit();
    let created = run(nuthatch().env("HOME", "/nowhere").args(["escrow", "create", "--words", "--json"])).well();
    put(&fleet.path("words"), &joined(&created["words"]));
    fleet.rooted(&["escrow", "set", "laptops", created["key"].as_str().unwrap(), "--yes"]).well();
    fleet.client("a", &["escrow", "consent", "--yes"]).well();
    elsewhere(&fleet, "words", &["snapshots"]).fails(1, "invalid", &["recovery key", "--token-file"]);

    // The replacement does not consent to escrow, so its backups are not the recovery key's to read.
    crate::emergencies::lost_machine::recover(&fleet, "new", &kit, &["--yes"]).well();
    put(&fleet.path("private/diary"), "not in escrow\n");
    fleet.client("new", &["snapshot", "create", &fleet.file("private")]).well();
    read_only_token(&fleet, "a", "token");
    let listed = with_token(&fleet, "words", "token", &["snapshots"]);
    assert!(snapshot_count(&listed) == 1 && listed.stdout.contains("cannot open 1 newer snapshot"), "{listed:?}");
    let restore = |snapshot: &str| with_token(&fleet, "words", "token", &["restore", snapshot, &fleet.file("back")]);
    let older = listed.json()["snapshots"][0]["id"].as_str().unwrap().to_owned();
    restore("latest").fails(1, "invalid", &["cannot open 1 newer snapshot", &older[..8]]);
    restore(&older).well();
    fleet.assert_restored("source", "back");
    assert!(matches!(&readings(&fleet)[..], [who] if who.starts_with("token ")));
    fleet.back_up("new").well();
}

/// Ends a process when the test ends.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
