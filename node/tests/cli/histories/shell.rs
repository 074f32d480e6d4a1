//! Runs the household's commands under one movable clock, and keeps their transcript.
//!
//! Everything is on tmpfs, whose size can change and which is quick to remove.

use std::{
    cell::{Cell, RefCell},
    env,
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use serde_json::Value;
use tempfile::TempDir;
use testkit::Process;

use super::rules::{Checked, Rule};
use crate::support::{
    fleet::{Done, FAKETIME, nuthatch, put, run},
    host::isolated,
};

/// The host that has the operator's directory. Any other host is named after its data directory.
pub const ADMIN: &str = "admin";
/// A host without keys.
pub const FRIEND: &str = "friend";
/// The size of a disk that never fills up.
pub const LARGE: u64 = 100 << 30;
/// The exit code of a command that the test has killed.
const KILLED: i32 = -1;
/// The same for one that another signal has ended.
const CRASHED: i32 = -2;
/// A command that takes longer counts as hung.
const TIMEOUT: Duration = Duration::from_secs(150);

pub struct Shell {
    dir: TempDir,
    day: u64,
    kill_after: Cell<Option<Duration>>,
    transcript: RefCell<String>,
}

impl Shell {
    pub fn new() -> Self {
        // Command lines are split at spaces, which TMPDIR may have.
        let dir = tempfile::Builder::new().prefix("household").tempdir_in("/tmp").unwrap();
        let mut shell = Self { dir, day: 0, kill_after: Cell::default(), transcript: RefCell::default() };
        shell.mount("", LARGE);
        shell.advance_clock(0);
        shell
    }

    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs a program of the system, which must succeed.
    #[track_caller]
    pub fn system(&self, line: &str) {
        let done = run(Command::new("sh").args(["-c", line]).current_dir(self.dir.path()));
        assert_eq!(done.code, 0, "`{line}`: {}", done.stderr);
    }

    pub fn mount(&self, name: &str, bytes: u64) {
        fs::create_dir_all(self.path(name)).unwrap();
        self.system(&format!("mount -t tmpfs -o size={bytes},mode=755 none ./{name}"));
    }

    pub fn resize(&self, name: &str, bytes: u64) {
        self.system(&format!("mount -o remount,size={bytes} ./{name}"));
    }

    pub fn advance_clock(&mut self, days: u64) {
        self.day += days;
        put(&self.path("clock.new"), &format!("+{}d\n", self.day));
        fs::rename(self.path("clock.new"), self.path("clock")).unwrap();
        self.comment(&format!("day {}", self.day));
    }

    pub fn now_ms(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64 + self.day * 86_400_000
    }

    /// The program on a host. Although it runs as root, file permissions apply to it.
    pub fn program(&self, host: &str) -> Command {
        let library = FAKETIME.iter().find(|path| Path::new(path).exists()).expect("libfaketime is installed");
        let mut command = isolated("setpriv");
        command.args(["--bounding-set", "-dac_override,-dac_read_search", "--inh-caps", "-all"]);
        command.arg(nuthatch().get_program()).current_dir(self.dir.path());
        command.env("LD_PRELOAD", library).env("FAKETIME_TIMESTAMP_FILE", self.path("clock"));
        command.envs(["FAKETIME_NO_CACHE", "NO_FAKE_STAT", "FAKETIME_DONT_FAKE_MONOTONIC"].map(|name| (name, "1")));
        command.env("NUTHATCH_HOME", self.path(if host == ADMIN { "home" } else { "absent" }));
        command.env("NUTHATCH_DATA_DIR", self.path(host));
        command
    }

    /// Runs a command without recording it. The line may end with `< FILE`.
    fn execute(&self, host: &str, line: &str, timeout: Duration) -> Done {
        let (args, input) = line.split_once(" < ").unwrap_or((line, "/dev/null"));
        // `key check` refuses a file of this machine, so the input comes through a pipe.
        let (typed, mut keyboard) = io::pipe().unwrap();
        keyboard.write_all(&fs::read(self.path(input)).unwrap()).unwrap();
        drop(keyboard);

        let mut command = self.program(host);
        command.args(args.split_whitespace()).stdin(typed);
        command.stdout(File::create(self.path("stdout")).unwrap());
        command.stderr(File::create(self.path("stderr")).unwrap());

        let mut process = Process(command.spawn().unwrap());
        let deadline = Instant::now() + timeout;
        while process.0.try_wait().unwrap().is_none() && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(3));
        }
        let ended = process.0.try_wait().unwrap();
        process.kill();

        let code = ended.map_or(KILLED, |status| status.code().unwrap_or(CRASHED));
        let read = |name| String::from_utf8_lossy(&fs::read(self.path(name)).unwrap()).into_owned();
        Done { code, stdout: read("stdout"), stderr: read("stderr") }
    }

    pub fn run_for(&self, host: &str, line: &str, timeout: Duration) -> Done {
        let done = self.execute(host, line, timeout);
        self.record(&format!("{host}$ nuthatch {line}"));
        match done.code {
            0 => {}
            KILLED => self.record(&format!("{}[killed after {timeout:?}]", output(&done))),
            code => self.record(&format!("{}[exit {code}]", output(&done))),
        }
        done
    }

    pub fn run(&self, host: &str, line: &str) -> Done {
        self.run_for(host, line, TIMEOUT)
    }

    pub fn kill_next_after(&self, time: Duration) {
        self.kill_after.set(Some(time));
    }

    /// Takes a pending kill back, so that the caller can aim it at a later command.
    pub fn postpone_kill(&self) -> Option<Duration> {
        self.kill_after.take()
    }

    /// Runs a command that changes something. If the history kills it, it is repeated.
    pub fn change(&self, host: &str, line: &str) -> Done {
        let first = self.kill_after.take().map(|time| self.run_for(host, line, time));
        first.filter(|done| done.code != KILLED).unwrap_or_else(|| self.run(host, line))
    }

    /// The same for a command that must succeed.
    pub fn succeed(&self, host: &str, line: &str) -> Checked<Done> {
        let done = self.change(host, line);
        if done.code != 0 {
            return Rule::CommandSucceeds.broken(format!("`{line}` exits with {}", done.code));
        }
        Ok(done)
    }

    /// The JSON result of an admin's command, which must have this key. Its exit code may report bad health.
    pub fn query(&self, line: &str, key: &str) -> Checked<Value> {
        let done = self.execute(ADMIN, &format!("{line} --json"), TIMEOUT);
        let result = json(&done);
        if result[key].is_null() {
            return Rule::CommandSucceeds.broken(format!("`{line}` gives no `{key}`: {}", output(&done)));
        }
        Ok(result)
    }

    /// The items of the list under that key.
    pub fn list(&self, line: &str, key: &str) -> Checked<Vec<Value>> {
        Ok(self.query(line, key)?[key].as_array().unwrap().clone())
    }

    pub fn comment(&self, text: &str) {
        self.record(&format!("# {text}"));
    }

    fn record(&self, text: &str) {
        if env::var_os("NUTHATCH_HISTORY_TRACE").is_some() {
            eprintln!("{text}");
        }
        self.transcript.borrow_mut().extend([text, "\n"]);
    }

    pub fn transcript(&self) -> String {
        self.transcript.borrow().clone()
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        if env::var_os("NUTHATCH_HISTORY_KEEP").is_some() {
            eprintln!("The household stays mounted at {}.", self.dir.path().display());
            self.dir.disable_cleanup(true);
        } else {
            run(Command::new("umount").arg("--lazy").arg(self.dir.path()));
        }
    }
}

pub fn output(done: &Done) -> String {
    format!("{}{}", done.stdout, done.stderr)
}

/// The last object that a command printed, or null.
pub fn json(done: &Done) -> Value {
    serde_json::from_str(done.stdout.lines().last().unwrap_or_default()).unwrap_or_default()
}

#[track_caller]
pub fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}
