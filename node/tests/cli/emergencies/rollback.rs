//! Tests of a single server that is put back to an image, with or without its storage.

use std::{
    fs,
    net::UdpSocket,
    path::{Path, PathBuf},
};

use serde_json::Value;

use crate::{
    manual::transcripts::{Step, form, steps},
    safety::prune_accidents::server::{REPOSITORY, Server},
    support::{agent::eventually, fleet::put, trees::files_below, waits::await_ledger_backup},
};

pub const HEADING: &str = "## A server that was rolled back";
const CURE: &str = "nuthatch setup --rebuild";
const REBUILD: &str = "setup --rebuild --passphrase-file passphrase";

/// The commits and ledger backups that a repository has, by which a server notices its rollback.
pub fn witnesses(repository: &Path) -> Vec<PathBuf> {
    ["client", "cluster/ledger"].iter().flat_map(|directory| files_below(&repository.join(directory))).collect()
}

/// Does some work while the repository has only the `known` witnesses. A server then continues after a rollback, as it
/// did up to release 0.7.0.
pub fn without_later_witnesses<T>(repository: &Path, known: &[PathBuf], work: impl FnOnce() -> T) -> T {
    let later = witnesses(repository).into_iter().filter(|path| !known.contains(path));
    let hidden: Vec<(Vec<u8>, PathBuf)> = later.map(|path| (fs::read(&path).unwrap(), path)).collect();
    for (_, path) in &hidden {
        fs::remove_file(path).unwrap();
    }
    let done = work();
    for (bytes, path) in hidden {
        fs::write(path, bytes).unwrap();
    }
    done
}

/// Copies the server and its disk. The stop is a power cut.
fn take_image(server: &mut Server) {
    server.stop();
    fs::create_dir(server.path("image")).unwrap();
    server.tool("cp", "-a home disk image");
    server.start();
}

/// Stops the server and puts directories back. Nothing in the files reveals that, as after a revert of a file system.
fn revert(server: &mut Server, directories: &[&str]) {
    server.stop();
    for directory in directories {
        fs::remove_dir_all(server.path(directory)).unwrap();
        server.tool("cp", &format!("-a image/{directory} {directory}"));
    }
    server.run("node vouch --config home/server.toml").well();
}

fn back_up(server: &Server, machine: &str, content: &str) -> String {
    put(&server.path("source/file"), content);
    server.run(&format!("backup --data-dir {machine}")).well()["snapshot"].as_str().unwrap().to_owned()
}

fn listed(server: &Server, machine: &str) -> Vec<String> {
    let listed = server.run(&format!("snapshot list --data-dir {machine}")).well();
    listed["snapshots"].as_array().unwrap().iter().map(|snapshot| snapshot["id"].as_str().unwrap().into()).collect()
}

/// The text and the advice of the issue of this kind that the cluster or the machine `a` has.
fn issue(server: &Server, kind: &str) -> Option<String> {
    let issues = [server.run("status").json()["issues"].take(), server.run("client show a").json()["concerns"].take()];
    let found = issues.iter().filter_map(Value::as_array).flatten().find(|issue| issue["kind"] == kind)?;
    Some(format!("{} {}", found["text"], found["advice"]))
}

fn await_rollback_issue(server: &Server, words: &str) {
    let said = eventually(|| issue(server, "rolled_back"), Option::is_some).unwrap();
    assert!(said.contains(CURE) && said.contains(words), "{said}");
}

fn rebuild(server: &mut Server) {
    server.stop();
    server.run(&format!("{REBUILD} --yes")).well();
    server.start();
}

/// The commands of a text that begin with these words.
fn advised(text: &str, start: &str) -> Vec<String> {
    let commands = text.split('`').filter_map(|code| code.strip_prefix("nuthatch "));
    commands.filter(|command| command.starts_with(start)).map(|command| command.replace('\'', "")).collect()
}

/// A server that `setup` has left running in the background.
struct BackgroundServer(String);

impl Drop for BackgroundServer {
    fn drop(&mut self) {
        let _ = std::process::Command::new("kill").args(["-KILL", &self.0]).status();
    }
}

#[test]
#[ignore = "variation"]
pub fn transcript_cures_a_rolled_back_server() {
    let mut server = Server::new();
    server.back_up_ledger();
    let mut made = [vec![back_up(&server, "a", "first")], Vec::new()];
    take_image(&mut server);
    made[0].push(back_up(&server, "a", "second"));
    assert_eq!(issue(&server, "rolled_back"), None, "a power cut is no rollback");
    server.run("policy set cluster keep_last=9").well();
    made[1].push(back_up(&server, "b", "third"));
    made[0].push(back_up(&server, "a", "fourth"));

    revert(&mut server, &["home"]);
    let config = fs::read_to_string(server.path("home/server.toml")).unwrap() + "# An admin's edit.\n";
    put(&server.path("home/server.toml"), &config);
    server.start();
    server.run("restore latest back").fails(1, "denied", &["was rolled back", CURE]);
    for refused in ["backup", "storage prune --now --ignore-unknown", "policy set cluster keep_last=1"] {
        server.run(refused).fails(1, "denied", &[CURE]);
    }
    assert_eq!(server.run(REBUILD).well()["acted"], false);

    let page = include_str!("../../../../docs/emergencies/lost-server.md");
    let mut background = None;
    for step in steps(page.split_once(HEADING).unwrap().1) {
        let Step::Type { command, shown, .. } = step else { panic!("{step:?}") };
        let line = command.replace("nuthatch ", "").replace("setup --rebuild", REBUILD);
        let done = server.run_as_person(&line);
        let said = format!("{}{}", done.stderr, done.stdout);
        println!("{command}\n{said}");
        if let Some((_, rest)) = said.split_once("To stop it: kill ") {
            background = Some(BackgroundServer(rest.split_whitespace().next().unwrap().into()));
        }
        let mut printed = said.lines().map(form);
        for line in &shown {
            assert!(printed.any(|other| other == form(line)), "{line}\nis not in\n{said}");
        }
        assert_eq!(done.code, i32::from(line == "status"), "{done:?}");
    }

    assert!(background.is_some());
    assert_eq!([listed(&server, "a"), listed(&server, "b")], made);
    server.assert_restores(&made[0][2]);
    back_up(&server, "a", "fifth");
    back_up(&server, "b", "sixth");
    assert_eq!(issue(&server, "rolled_back"), None);
    assert_eq!(fs::read_to_string(server.path("home/server.toml")).unwrap(), config);
}

#[test]
#[ignore = "variation"]
fn each_witness_reveals_a_rollback_and_an_interrupted_cure_continues() {
    let mut server = Server::new();
    let mut made = vec![back_up(&server, "a", "first")];
    take_image(&mut server);

    // Only a ledger backup knows of the second machine, and the finding outlives a restart.
    server.back_up_ledger();
    revert(&mut server, &["home"]);
    let known = witnesses(&server.path(&format!("image/{REPOSITORY}")));
    let in_image = |path: &PathBuf| server.path("").join(path.strip_prefix(server.path("image")).unwrap());
    let known: Vec<PathBuf> = known.iter().map(in_image).collect();
    // The first checks fail, as they do if the disk is mounted late.
    server.tool("mv", &format!("{REPOSITORY}/nuthatch= marker"));
    server.start();
    assert_ne!(server.run("backup --retry-for 1s").code, 0);
    server.tool("mv", &format!("marker {REPOSITORY}/nuthatch="));
    await_rollback_issue(&server, "the ledger backup of");
    server.stop();
    without_later_witnesses(&server.path(REPOSITORY), &known, || {
        server.start();
        await_rollback_issue(&server, "the ledger backup of");
    });

    // The new orchestrator cannot start, because its port is taken.
    server.stop();
    let state: Value = serde_json::from_slice(&fs::read(server.path("home/setup.json")).unwrap()).unwrap();
    let port = UdpSocket::bind(format!("127.0.0.1:{}", state["port"])).unwrap();
    assert_eq!(server.run(&format!("{REBUILD} --yes")).code, 1);
    drop(port);
    server.run("status").fails(1, "retry", &["rebuild of this server has not finished", CURE]);
    server.run(REBUILD).well();
    server.start();
    back_up(&server, "b", "of the second machine");
    made.push(back_up(&server, "a", "second"));

    // The same image is now older than a rebuild.
    revert(&mut server, &["home"]);
    server.start();
    await_rollback_issue(&server, "the ledger backup of");
    rebuild(&mut server);
    assert_eq!(listed(&server, "a"), made);
    back_up(&server, "a", "third");
}

#[test]
#[ignore = "variation"]
fn server_that_is_reverted_with_its_memory_notices_that_before_the_next_backup() {
    let mut server = Server::new();
    let mut made = vec![back_up(&server, "a", "first")];
    take_image(&mut server);
    let known = witnesses(&server.path(REPOSITORY));
    made.push(back_up(&server, "a", "second"));

    // A copy of the files is refused without a look at the storage.
    server.stop();
    server.tool("mv", "home/server moved");
    server.tool("cp", "-a moved home/server");
    server.start();
    server.run("status").fails(1, "retry", &["was rolled back to an image", CURE, "node vouch"]);

    // The check at the start has passed, as it had in the memory of the image.
    revert(&mut server, &["home"]);
    let known: Vec<PathBuf> =
        known.into_iter().filter(|path| !path.starts_with(server.path(REPOSITORY).join("cluster"))).collect();
    without_later_witnesses(&server.path(REPOSITORY), &known, || {
        server.start();
        eventually(|| witnesses(&server.path(REPOSITORY)), |now| now.len() > known.len());
    });
    server.run("backup").fails(1, "denied", &[CURE]);
    await_rollback_issue(&server, &made[1][..8]);
    rebuild(&mut server);
    assert_eq!(listed(&server, "a"), made);
}

#[test]
#[ignore = "variation"]
pub fn machines_report_what_only_they_know() {
    let mut server = Server::new();
    let first = back_up(&server, "a", "first");
    await_ledger_backup(&server.path("home"), 1);
    take_image(&mut server);
    for folder in ["thesis", "photos"] {
        put(&server.path(folder).join("file"), folder);
    }
    server.run(&format!("policy set client:a sources+={}", server.path("thesis").display())).well();
    server.run(&format!("policy set client:a --job photos sources={}", server.path("photos").display())).well();
    back_up(&server, "a", "second");

    revert(&mut server, &["home", "disk"]);
    server.start();
    assert_eq!(listed(&server, "a"), [first]);
    await_rollback_issue(&server, "The machine reports");
    let status = server.run_as_person("status");
    assert!(status.code == 1 && status.stdout.contains(CURE), "{status:?}");
    // One machine's word stops no other.
    server.back_up_ledger();
    back_up(&server, "b", "of another machine");

    rebuild(&mut server);
    let warned = server.run_as_person("backup");
    let commands = advised(&warned.stderr, "policy set");
    assert_eq!((warned.code, commands.len()), (0, 2), "{warned:?}");
    assert!(issue(&server, "policy_lost").unwrap().contains("lost 2 of"));
    assert_eq!(issue(&server, "rolled_back"), None);

    server.run(&commands[1]).well();
    server.run("backup --job photos").well();
    let remaining = issue(&server, "policy_lost").unwrap();
    assert!(remaining.contains("lost 1 of"), "{remaining}");
    server.run(&advised(&remaining, "policy set")[0]).well();
    back_up(&server, "a", "third");
    assert_eq!(issue(&server, "policy_lost"), None);

    // The machine now also refuses the keyset of the image.
    revert(&mut server, &["home", "disk"]);
    server.start();
    assert_eq!(server.run("backup --retry-for 1s").code, 1);
    await_rollback_issue(&server, "The machine reports");
    // This rebuild repeats the numbers of the first, after which the machine has seen two more revisions.
    rebuild(&mut server);
    listed(&server, "a");
    await_rollback_issue(&server, "The machine reports");
    rebuild(&mut server);
    back_up(&server, "a", "fourth");
    assert!(issue(&server, "policy_lost").unwrap().contains("lost 1 of"));
}
