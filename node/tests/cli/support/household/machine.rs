//! A machine of the household: a root directory of its own, which each command enters in a private mount namespace.
//!
//! The program therefore sees real paths, such as `/home/ada` and `/var/lib/nuthatch`, and the machine's own accounts.
//! Of the host it sees only the programs, which are read-only, and the kernel's file systems.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::Value;
use testkit::Process;

use crate::support::{
    fleet::{Done, FAKETIME, nuthatch, put, run},
    host::isolated,
};

/// Enters the root directory, and runs the arguments there. The mounts end with the last process.
const ENTER: &str = r#"set -e; cd "$ROOT"
mount --bind . "$ROOT"; cd "$ROOT"
mount --bind -o ro /usr usr; mount --rbind /dev dev; mount --rbind /proc proc
mount --bind ../clock opt/clock; mount --bind -o ro "$PROGRAM" opt/bin/nuthatch
[ -z "$USB" ] || mount --bind "$USB" mnt/usb
hostname "${ROOT##*/}"
exec chroot . env LD_PRELOAD="$FAKETIME_LIBRARY" "$@""#;

const DIRECTORIES: [&str; 12] =
    ["usr", "dev", "proc", "opt/clock", "mnt/usb", "etc", "home", "root", "run", "srv", "tmp", "var/lib"];

/// The id of a machine's first user.
const FIRST_UID: usize = 1000;

#[derive(Clone)]
pub struct Machine {
    root: PathBuf,
    /// The disk at `/mnt/usb`.
    usb: Option<PathBuf>,
}

impl Machine {
    /// Installs a system with the program, and creates these users in this order.
    pub(super) fn install(root: PathBuf, users: &[&str]) -> Self {
        let machine = Self { root, usb: None };
        for directory in DIRECTORIES {
            fs::create_dir_all(machine.path(directory)).unwrap();
        }
        for directory in ["bin", "sbin", "lib", "lib64"] {
            symlink(format!("usr/{directory}"), machine.path(directory)).unwrap();
        }
        put(&machine.path("/opt/bin/nuthatch"), "");

        let mut passwd = "root:x:0:0::/root:/bin/sh\n".to_owned();
        let mut group = "root:x:0:\n".to_owned();
        for (id, user) in (FIRST_UID..).zip(users) {
            passwd += &format!("{user}:x:{id}:{id}::/home/{user}:/bin/sh\n");
            group += &format!("{user}:x:{id}:\n");
        }
        put(&machine.path("/etc/passwd"), &passwd);
        put(&machine.path("/etc/group"), &group);
        for user in users {
            machine.sh(&format!("install -d -o {user} -g {user} /home/{user}"));
        }
        machine
    }

    /// The host's path for one of this machine.
    pub fn path(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    pub(super) fn with_usb(&self, disk: PathBuf) -> Self {
        Self { usb: Some(disk), ..self.clone() }
    }

    /// A program that root runs on this machine, under the household's clock.
    pub fn command(&self, program: &str) -> Command {
        let faketime = FAKETIME.iter().find(|path| Path::new(path).exists()).expect("libfaketime is installed");
        let mut command = isolated("unshare");
        command.args(["--mount", "--uts", "sh", "-c", ENTER, "sh", program]);
        command.env("ROOT", &self.root).env("PROGRAM", nuthatch().get_program());
        command.env("USB", self.usb.clone().unwrap_or_default());
        command.env("FAKETIME_LIBRARY", faketime).env("FAKETIME_TIMESTAMP_FILE", "/opt/clock/offset");
        command.envs(["FAKETIME_NO_CACHE", "NO_FAKE_STAT", "FAKETIME_DONT_FAKE_MONOTONIC"].map(|name| (name, "1")));
        command.env("PATH", "/opt/bin:/usr/sbin:/usr/bin:/sbin:/bin").env("HOME", "/root").env("USER", "root");
        command.env("SHELL", "/bin/sh").env("TERM", "dumb").env("TMPDIR", "/tmp").env("TZ", "UTC");
        command.env_remove("XDG_CONFIG_HOME").env_remove("XDG_DATA_HOME");
        command
    }

    /// Runs a line of the shell.
    pub fn run(&self, line: &str) -> Done {
        run(self.command("sh").args(["-c", line]))
    }

    /// Runs a line that must succeed, and returns its standard output.
    #[track_caller]
    pub fn sh(&self, line: &str) -> String {
        let done = self.run(line);
        assert_eq!(done.code, 0, "{line}\n{}{}", done.stdout, done.stderr);
        done.stdout
    }

    /// The result of `nuthatch ARGUMENTS --json`, which must succeed.
    #[track_caller]
    pub fn json(&self, arguments: &str) -> Value {
        self.run(&format!("nuthatch {arguments} --json")).well()
    }

    /// Starts a node, and waits for a line with each of these prefixes. It logs to the machine's `/node.log`.
    pub fn start_node(&self, config: &str, prefixes: &[&str]) -> Process {
        let mut command = self.command("sh");
        // The shell drops the arguments that `start_node` appends, because they have the host's path.
        command.args(["-c", &format!("exec nuthatch node run --config {config}"), "sh"]);
        Process::start_node(&mut command, &self.path("/node"), prefixes).unwrap().0
    }
}
