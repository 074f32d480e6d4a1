//! Tests of upgrades: machines install only a signed release that an admin has named, and keep it only if it reports.

use std::{
    fs,
    io::{
        BufRead as _, BufReader, Write as _, {self},
    },
    net::{TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::Command,
};

use control::upgrade::STARTS_MAX;
use protocol::release::{InstallForm, Release};
use serde_json::Value;

use crate::{
    backup::deduplication::number,
    support::{
        agent::eventually,
        fleet::{Fleet, Node, nuthatch, put, run},
        host::isolated,
        waits::poll_slowly,
    },
};

const OWN: &str = env!("CARGO_PKG_VERSION");
const BUILT: &str = env!("CARGO_BIN_EXE_nuthatch");

/// A cluster with a release key and a web server, and one machine that has a program of its own.
struct Rollout {
    fleet: Fleet,
    /// A version after this program's, and as long.
    next: String,
    resident: Option<Node>,
}

fn serve(directory: &Path, mut stream: &TcpStream) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut request = String::new();
    while reader.read_line(&mut request)? > 2 {}
    let Ok(bytes) = fs::read(directory.join(&request.split(' ').nth(1).unwrap()[1..])) else {
        return stream.write_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n");
    };
    write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", bytes.len())?;
    stream.write_all(&bytes)
}

impl Rollout {
    fn new(owner: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let from = format!("upgrade_from=http://{}/", listener.local_addr().unwrap());
        let fleet = Fleet::ready().with_source(&[&from, "jitter=0s", "retry=2s"]);
        let served = fleet.path("www");
        fs::create_dir(&served).unwrap();
        std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| _ = serve(&served, &stream)));
        put(&fleet.path("token"), &fleet.token(&[]));
        fleet.client("a", &["enroll", "--name", "a", "--owner", owner, "--token-file", &fleet.file("token")]).well();
        // Copy in a subprocess: a child that inherited an open write descriptor would cause ETXTBSY.
        assert!(
            Command::new("install").arg("-D").arg(BUILT).arg(fleet.path("bin/nuthatch")).status().unwrap().success()
        );
        let mut this = Self { fleet, next: format!("9{}", &OWN[1..]), resident: None };
        this.fleet.rooted(&["release", "trust", &this.key("key"), "--yes"]).well();
        this.start("");
        this
    }

    fn release(&self, args: &[&str]) -> Value {
        put(&self.fleet.path("words"), "of the release key");
        run(nuthatch().args(["release", "--json"]).args(args).args(["--passphrase-file", &self.fleet.file("words")]))
            .well()
    }

    fn key(&self, name: &str) -> String {
        self.release(&["key", &self.fleet.file(name)])["key"].as_str().unwrap().into()
    }

    fn start(&mut self, settings: &str) {
        let config = self.fleet.path("a.toml");
        let data = self.fleet.path("a");
        put(&config, &format!("data_dir = {data:?}\nroles = [\"client\"]\n[client]\n{settings}"));
        self.resident = None;
        self.resident = Some(Node::start_as(isolated(self.fleet.path("bin/nuthatch")), &config, &["client "]));
    }

    fn served(&self, version: &str) -> PathBuf {
        self.fleet.path("www").join(InstallForm::Program.file_name(version, std::env::consts::ARCH))
    }

    fn sign(&self, version: &str, key: &str) {
        self.release(&["sign", version, &self.fleet.file("www"), "--key", &self.fleet.file(key)]);
    }

    /// Serves this program as the next version.
    fn serve_next(&self) {
        let next = &self.next;
        let mut rename = Command::new("sed");
        rename.env("LC_ALL", "C").arg(format!("s|nuthatch/{}|nuthatch/{next}|g", OWN.replace('.', "[.]"))).arg(BUILT);
        assert!(rename.stdout(fs::File::create(self.served(next)).unwrap()).status().unwrap().success());
    }

    /// Serves as the next version a script that leaves a trace, and then does this.
    fn script(&self, text: &str) {
        put(&self.served(&self.next), &format!("#!/bin/sh\necho ran >>{:?}\n{text}\n", self.fleet.path("acted")));
    }

    #[track_caller]
    fn status_once(&self, is_so: impl Fn(&Value) -> bool) -> Value {
        poll_slowly(|| self.fleet.operator(&["release", "status"]).well()["clients"][0].clone(), is_so)
    }

    /// Waits until the client reports `details` for its last attempt, and the orchestrator reports `cause`.
    #[track_caller]
    fn fails(&self, details: &str, cause: &str) {
        let has = |value: &Value, text| value.as_str().is_some_and(|all| all.contains(text));
        poll_slowly(
            || self.fleet.client("a", &["schedule", "status"]).well(),
            |it| has(&it["upgrade"]["details"], details),
        );
        assert_eq!(self.status_once(|status| has(&status["cause"], cause))["has"], OWN);
    }

    /// Begins again with the pauses between attempts.
    fn again(&self, seconds: u32) {
        self.fleet.set("cluster", &[&format!("upgrade={}", self.next), &format!("upgrade_timeout={seconds}s")]);
    }

    fn is_installed(&self, program: &Path) -> bool {
        Command::new("cmp").arg("-s").arg(program).arg(self.fleet.path("bin/nuthatch")).status().unwrap().success()
    }

    /// The machine backs up by itself, and that can be restored.
    fn assert_works(&self, when: &str) {
        put(&self.fleet.path("source/note"), when);
        let before = number(&self.fleet.shown_once("a", |shown| number(shown, "snapshots") > 0), "snapshots");
        self.fleet.operator(&["order", "back-up", "client:a"]).well();
        self.fleet.shown_once("a", |shown| number(shown, "snapshots") > before);
        self.fleet.client("a", &["restore", "latest", &self.fleet.file(when)]).well();
        self.fleet.assert_restored("source", when);
    }
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn real_program_is_installed_and_taken_back() {
    let mut rollout = Rollout::new("company");
    rollout.serve_next();
    std::os::unix::fs::symlink(BUILT, rollout.served(OWN)).unwrap();
    for version in [OWN, &rollout.next] {
        rollout.sign(version, "key");
    }
    client_in_a_rollout_upgrades_and_downgrades_on_request(&rollout);
    rollout.fleet.client("a", &["schedule", "resume"]).well();
    upgrade_that_keeps_crashing_is_rolled_back(&mut rollout);
}

fn client_in_a_rollout_upgrades_and_downgrades_on_request(rollout: &Rollout) {
    let fleet = &rollout.fleet;
    let next = &rollout.next;
    fleet.set("cluster", &[&format!("upgrade={next} 0%")]);
    rollout.assert_works("before");
    assert_eq!(fleet.client("a", &["schedule", "status"]).well()["upgrade"], Value::Null);
    assert!(rollout.is_installed(BUILT.as_ref()));
    fleet.set("cluster", &[&format!("upgrade={next}"), &format!("least_version={next}")]);
    poll_slowly(|| rollout.is_installed(&rollout.served(next)), |is| *is);
    rollout.assert_works("after");
    assert_eq!(rollout.status_once(|status| status["state"] == "done")["has"], **next);

    fleet.client("a", &["schedule", "pause"]).well();
    fleet.set("cluster", &[&format!("upgrade={OWN}"), "least_version=none"]);
    poll_slowly(|| rollout.is_installed(BUILT.as_ref()), |is| *is);
    rollout.status_once(|status| status["state"] == "done");
    assert_eq!(fs::read_dir(fleet.path("bin")).unwrap().count(), 1);
}

/// The machine must have no backup due, because a backup ends the new program's probation.
fn upgrade_that_keeps_crashing_is_rolled_back(rollout: &mut Rollout) {
    rollout.again(60);
    poll_slowly(|| rollout.is_installed(&rollout.served(&rollout.next)), |is| *is);
    for _ in 0..=STARTS_MAX {
        rollout.start("");
    }
    rollout.fails("crashed", "taken back");
    assert!(rollout.is_installed(BUILT.as_ref()));
    rollout.assert_works("rolled-back");
}

#[test]
#[ignore = "variation"]
fn failed_upgrade_is_rolled_back() {
    let mut rollout = Rollout::new("company");
    for (seconds, script, details) in [
        (60, "echo no such instruction >&2; kill -ILL $$", "no such instruction"),
        (61, "true", "without reporting"),
        (62, &format!("exec {BUILT} \"$@\""), &format!("identifies itself as nuthatch/{OWN}")),
        (1, "sleep 600", "timed out after"),
    ] {
        rollout.script(script);
        rollout.sign(&rollout.next, "key");
        rollout.again(seconds);
        rollout.fails(details, "taken back");
    }
    rollout.fleet.shown_once("a", |shown| shown["health"] == "upgrade_failed");

    // The power fails in the middle of a trial.
    rollout.script("echo on trial >>\"$(dirname \"$4\")/acted\"; exec sleep 30");
    rollout.sign(&rollout.next, "key");
    rollout.again(63);
    eventually(|| rollout.fleet.hooks_run(), |acted| acted.contains(&"on trial".into()));
    rollout.resident = None;
    rollout.fleet.set("cluster", &["upgrade=none"]);
    rollout.start("");
    assert!(rollout.is_installed(BUILT.as_ref()));
    assert_eq!(fs::read_dir(rollout.fleet.path("bin")).unwrap().count(), 1);
    rollout.assert_works("after");
}

#[test]
fn upgrade_requires_owner_consent_and_a_valid_release_signature() {
    let mut rollout = Rollout::new("personal");
    rollout.script("");
    rollout.sign(&rollout.next, "key");
    rollout.again(60);
    rollout.fails("configuration", "does not let");

    rollout.key("thief");
    rollout.sign(&rollout.next, "thief");
    rollout.start("upgrade = true");
    rollout.fails("not signed with the cluster's release key", "has not signed");

    // The served program always differs from the signed one.
    let signed = rollout.fleet.path("signed");
    let release = Release::file_name(&rollout.next);
    rollout.script("#1");
    let served = rollout.served(&rollout.next);
    put(&signed.join(served.file_name().unwrap()), &fs::read_to_string(&served).unwrap().replace("#1", "#2"));
    rollout.release(&["sign", &rollout.next, &rollout.fleet.file("signed"), "--key", &rollout.fleet.file("key")]);
    fs::rename(signed.join(&release), rollout.fleet.path("www").join(&release)).unwrap();
    rollout.again(61);
    rollout.fails("does not match its signed hash", "has not signed");
    rollout.script("# and more");
    rollout.again(62);
    rollout.fails("larger than expected", "could not be fetched");

    rollout.fleet.rooted(&["release", "trust", "--off", "--yes"]).well();
    rollout.fails("no release key", "has not signed");
    rollout.sign(&rollout.next, "key");
    rollout.assert_works("after");
    assert_eq!(rollout.fleet.hooks_run(), [""; 0]);
}
