//! Test helpers that run agents, install their hooks, and wait for their background work.

use std::{
    fs,
    iter::{once, repeat, successors},
    os::unix::fs::PermissionsExt as _,
    time::{Duration, Instant},
};

use serde_json::Value;

use crate::support::fleet::{Fleet, Node, nuthatch, put};

const TIMEOUT: Duration = Duration::from_secs(120);

/// The first and the longest pause of `polls`.
const PAUSE_FIRST: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Yields until the timeout. A fixed number of attempts would end too early on a quick machine.
///
/// Most attempts start a process, so the pauses grow, and a long wait leaves the processor to other tests.
pub fn polls() -> impl Iterator<Item = ()> {
    let pauses = successors(Some(PAUSE_FIRST), |pause| Some(pause.mul_f32(1.25).min(PAUSE_MAX)));
    polls_after(pauses, TIMEOUT)
}

/// Yields at a fixed interval until the timeout.
pub fn polls_every(pause: Duration, timeout: Duration) -> impl Iterator<Item = ()> {
    polls_after(repeat(pause), timeout)
}

/// Yields at once, and then after each pause until the timeout. This is the only polling loop of these tests.
fn polls_after(pauses: impl Iterator<Item = Duration>, timeout: Duration) -> impl Iterator<Item = ()> {
    let give_up = Instant::now() + timeout;
    once(()).chain(pauses.map(std::thread::sleep).take_while(move |()| Instant::now() < give_up))
}

/// Polls `look` until its result satisfies `is_so`, and returns that result.
#[track_caller]
pub fn eventually<T: std::fmt::Debug>(mut poll: impl FnMut() -> T, is_so: impl Fn(&T) -> bool) -> T {
    let mut last = None;
    for () in polls() {
        let seen = poll();
        if is_so(&seen) {
            return seen;
        }
        last = Some(seen);
    }
    panic!("it stays {:?}", last.unwrap());
}

impl Fleet {
    /// Runs `policy set` and expects success.
    #[track_caller]
    pub fn set(&self, who: &str, changes: &[&str]) -> Value {
        self.operator(&[&["policy", "set", who], changes].concat()).well()
    }

    /// Has every machine back up the directory `source`, which has a file, and nothing of this machine else.
    ///
    /// Scheduled checks are off, so that the first one does not disturb a test that runs slowly.
    pub fn with_source(self, more: &[&str]) -> Self {
        put(&self.path("source/note"), &"worth keeping ".repeat(100));
        let sources = format!("sources={}", self.file("source"));
        self.set("cluster", &[&[&*sources, "on_battery=run", "verify=manual"], more].concat());
        self
    }

    /// Starts a client's agent, and waits until it prints its id and metrics address.
    pub fn start_agent(&self, name: &str) -> Node {
        let config = self.path(&format!("{name}.toml"));
        let data = self.path(name);
        put(
            &config,
            &format!(
                "data_dir = {data:?}\nroles = [\"client\"]\nmetrics_listen = \"127.0.0.1:0\"\n[client]\nrefresh = \"1s\"\n"
            ),
        );
        let mut program = nuthatch();
        program.env("NUTHATCH_ACTIONS_DIR", self.path("actions"));
        Node::start_as(program, &config, &["client ", "metrics "])
    }

    /// Installs a hook that logs its name to the file `acted` and then runs `script`.
    pub fn install_hook(&self, name: &str, script: &str) {
        let draft = self.path("draft");
        let path = self.path(&format!("actions/{name}"));
        put(&draft, &format!("#!/bin/sh\necho {name} $NUTHATCH_RESULT >>{:?}\n{script}\n", self.path("acted")));
        // Copy in a subprocess: a child that inherited an open write descriptor would cause ETXTBSY.
        assert!(std::process::Command::new("install").arg("-D").args([&draft, &path]).status().unwrap().success());
        fs::set_permissions(self.dir.path(), fs::Permissions::from_mode(0o700)).unwrap();
    }

    /// The hooks that have run.
    pub fn hooks_run(&self) -> Vec<String> {
        fs::read_to_string(self.path("acted")).unwrap_or_default().lines().map(str::to_owned).collect()
    }

    /// Polls `client show` until its output satisfies `is_so`, and returns it.
    #[track_caller]
    pub fn shown_once(&self, name: &str, is_so: impl Fn(&Value) -> bool) -> Value {
        eventually(|| self.operator(&["client", "show", name]).well(), is_so)
    }

    /// The paths below `source` in a client's newest snapshot.
    pub fn stored(&self, name: &str) -> Vec<String> {
        let listed = self.client(name, &["snapshot", "ls", "latest", "--recursive"]);
        let entries = listed.stdout.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let paths =
            entries.filter(|entry| entry["kind"] == "file").map(|entry| entry["path"].as_str().unwrap().to_owned());
        paths.filter_map(|path| path.strip_prefix(&self.file("source/")).map(str::to_owned)).collect()
    }
}
