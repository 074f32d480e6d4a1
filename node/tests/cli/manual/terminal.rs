//! Runs a transcript at a terminal, as an ordinary user. A line that begins with `>` is typed when the line above it
//! has been printed.
//!
//! Each machine is a home directory. They share `/home` and `/mnt`, which are below one temporary directory.

use std::{
    collections::BTreeMap,
    fs,
    io::Write as _,
    os::unix::{
        fs::{chown, symlink},
        process::CommandExt as _,
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use nix::unistd::{Uid, User};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::transcripts::{Step, form};
use crate::support::{agent::polls, host::isolated};

/// The machines of one transcript.
pub(super) struct Terminals {
    dir: TempDir,
    /// The user who stands in for root.
    user: Option<User>,
    /// The texts that the page's placeholders stand for.
    pub(super) answers: BTreeMap<&'static str, String>,
    /// The processes that each machine was told how to stop.
    started: BTreeMap<String, Vec<Pid>>,
}

impl Terminals {
    pub(super) fn new() -> Self {
        Self::of(Uid::effective().is_root().then(|| User::from_name("nobody").unwrap().unwrap()))
    }

    /// Machines on which root can use FUSE, and has neither systemd nor the directories of the real machine.
    pub(super) fn for_root() -> Self {
        let terminals = Self::of(None);
        symlink("/bin/false", terminals.path("systemctl")).unwrap();
        terminals
    }

    fn of(user: Option<User>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        if let Some(user) = &user {
            chown(dir.path(), Some(user.uid.as_raw()), Some(user.gid.as_raw())).unwrap();
        }
        // That user may be unable to reach the build directory.
        let program = env!("CARGO_BIN_EXE_nuthatch");
        let link = dir.path().join("nuthatch");
        fs::hard_link(program, &link).or_else(|_| fs::copy(program, &link).map(drop)).unwrap();
        Self { dir, user, answers: BTreeMap::new(), started: BTreeMap::new() }
    }

    /// The real path of one in the transcript, given without its first slash.
    pub(super) fn path(&self, path: &str) -> PathBuf {
        self.dir.path().join(path)
    }

    fn command(&self, machine: &str, program: &str, line: &str) -> Command {
        let mut command = isolated(program);
        if let Some(user) = &self.user {
            command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
        } else if Uid::effective().is_root() {
            let home = self.path("home").join(machine);
            command.env("NUTHATCH_HOME", home.join("operator")).env("NUTHATCH_DATA_DIR", home.join("client"));
        }
        let mut line = line.replace("/mnt/", "\"$TOP\"/mnt/").replace("/home/", "\"$TOP\"/home/");
        if let Some((file, to)) = line.strip_prefix("scp ").and_then(|rest| rest.split_once(' ')) {
            line = format!("mkdir -p ../{0} && cp {file} ../{0}/", to.trim_end_matches(':'));
        }
        command.arg("-c").arg(format!("mkdir -p \"$HOME\" && cd && {line}")).current_dir(self.dir.path());
        command.env("TOP", self.dir.path()).env("HOME", self.path("home").join(machine)).env("USER", machine);
        command.env("PATH", format!("{}:/usr/bin:/bin", self.dir.path().display()));
        command.env("SHELL", "/bin/sh").env("TERM", "dumb").env("TMPDIR", self.dir.path());
        command.env_remove("XDG_CONFIG_HOME").env_remove("XDG_DATA_HOME");
        command
    }

    /// Runs a command that the page does not show, without a terminal, and returns its standard output.
    pub(super) fn prepare(&self, machine: &str, line: &str) -> String {
        let done = self.command(machine, "sh", line).output().unwrap();
        assert!(done.status.success(), "{machine}$ {line}\n{done:?}");
        String::from_utf8(done.stdout).unwrap()
    }

    /// Takes a step, checks the output that the page shows, and returns all output without the typed answers.
    pub(super) fn take(&mut self, step: &Step) -> String {
        match step {
            Step::Lose(machine) => {
                self.stop(machine);
                fs::remove_dir_all(self.path("home").join(machine)).unwrap();
                String::new()
            }
            Step::Type { machine, command, shown } => self.type_in(machine, command, shown),
        }
    }

    fn type_in(&mut self, machine: &str, command: &str, shown: &[String]) -> String {
        let script = self.command(machine, "script", command);
        let (said, failure) = converse(script, &self.path("screen"), shown, &self.answers, self.dir.path().to_str());
        println!("{machine}$ {command}\n{said}");
        let ids = said.lines().filter_map(|line| line.split_once("To stop it: kill ")).flat_map(|it| it.1.split(' '));
        let ids = ids.map(|id| Pid::from_raw(id.parse().unwrap()).unwrap());
        self.started.entry(machine.into()).or_default().extend(ids);
        assert_eq!(failure, None, "{machine}$ {command}\n{said}");
        said
    }

    /// Follows a machine's advice to stop its processes, and returns how many there were.
    pub(super) fn stop(&mut self, machine: &str) -> usize {
        let ids = self.started.remove(machine).unwrap_or_default();
        let stopped = ids.iter().filter(|id| kill_process(**id, Signal::TERM).is_ok()).count();
        // A zombie has no command line.
        let runs = |id: &Pid| fs::read(format!("/proc/{}/cmdline", id.as_raw_nonzero())).is_ok_and(|it| !it.is_empty());
        assert!(polls().any(|()| !ids.iter().any(runs)) || std::thread::panicking(), "{ids:?} still run");
        stopped
    }
}

/// Runs a command of `script`, and types the answers in `shown`. Returns its output without those answers and without
/// the directory `top`, and the way in which it departs from `shown` or fails.
pub(super) fn converse(
    mut terminal: Command,
    screen: &Path,
    shown: &[String],
    answers: &BTreeMap<&str, String>,
    top: Option<&str>,
) -> (String, Option<String>) {
    terminal.args(["--quiet", "--return", "/dev/null"]).stdin(Stdio::piped());
    let mut terminal = terminal.stdout(fs::File::create(screen).unwrap()).spawn().unwrap();
    let printed = || {
        let text = String::from_utf8_lossy(&fs::read(screen).unwrap()).replace('\r', "");
        match top {
            Some(top) => text.replace(top, ""),
            None => text,
        }
    };

    let mut typed = Vec::new();
    let mut lines_seen = 0;
    let mut absent = None;
    for line in shown {
        if let Some(answer) = line.strip_prefix('>').map(str::trim) {
            let answer = answers.get(answer).map_or(answer, String::as_str);
            writeln!(terminal.stdin.as_mut().unwrap(), "{answer}").unwrap();
            typed.extend(answer.lines().filter(|line| line.len() > 1));
            continue;
        }
        // The terminal may echo a passphrase that arrives just before the program hides it.
        let is_line = |other: &str| form(&without(other, &typed)) == form(line);
        let mut found = None;
        polls().find(|()| {
            let has_ended = terminal.try_wait().unwrap().is_some();
            found = printed().lines().skip(lines_seen).position(is_line);
            found.is_some() || has_ended
        });
        let Some(position) = found else {
            absent = Some(line);
            break;
        };
        lines_seen += position + 1;
    }
    let status = if absent.is_none() { polls().find_map(|()| terminal.try_wait().unwrap()) } else { None };
    let _ = terminal.kill();
    terminal.wait().unwrap();

    let failure = match absent {
        Some(line) => Some(format!("{line:?} is not printed")),
        None if status.is_some_and(|status| status.success()) => None,
        None => Some(format!("it ends with {status:?}")),
    };
    (without(&printed(), &typed), failure)
}

fn without(text: &str, typed: &[&str]) -> String {
    typed.iter().fold(text.to_owned(), |text, typed| text.replace(typed, ""))
}

impl Drop for Terminals {
    fn drop(&mut self) {
        for machine in Vec::from_iter(self.started.keys().cloned()) {
            self.stop(&machine);
        }
    }
}
