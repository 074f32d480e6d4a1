//! Copies on OpenSSH's SFTP server and on `rclone serve webdav`, which each test starts on loopback.
//!
//! Every round that succeeds is followed by a restore with the kit from the remote's own directory.

mod line;
pub mod sftp;
mod webdav;

use std::{env, fs, process::Command};

use serde_json::Value;

use crate::support::{
    fleet::{Done, Fleet, nuthatch, run},
    host::reserve_port,
    trees::{Noise, put_noise_files},
    waits::await_published,
};

/// A cluster with the client `a` and its kit. The remote keeps its files in the directory `far`.
struct Household {
    fleet: Fleet,
}

impl Household {
    fn new() -> Self {
        let fleet = Fleet::ready();
        fleet.enroll("a", &fleet.token(&[])).well();
        assert_eq!(run(&mut fleet.client_command("a", &["key", "export", "--output", &fleet.file("kit")])).code, 0);
        fs::create_dir(fleet.path("far")).unwrap();
        Self { fleet }
    }

    /// Replaces the files by this noise, and backs them up.
    fn back_up(&self, noise: Noise) {
        put_noise_files(&self.fleet.path("source"), noise);
        self.fleet.back_up("a").well();
        await_published(&self.fleet.path("home"));
    }

    fn copy(&self, args: &[&str]) -> Done {
        self.fleet.operator(&[&["storage", "copy"], args].concat())
    }

    /// Adds the copy `box` without systemd.
    fn add(&self, options: &[&str]) -> Done {
        self.copy(&[&["add", "box", "--no-service", "--port", &reserve_port().to_string()], options].concat())
    }

    /// The entry of `box` in `storage copy list`.
    fn listed(&self) -> Value {
        self.copy(&["list"]).well()["copies"][0].clone()
    }

    /// Runs a round, which must leave the newest snapshot on the remote.
    #[track_caller]
    fn update(&self) -> Value {
        let result = self.copy(&["run", "box"]).well();
        self.assert_remote_is_current();
        result
    }

    #[track_caller]
    fn assert_remote_is_current(&self) {
        self.assert_restores(&self.fleet.file("far"));
    }

    /// Restores the newest snapshot with the kit alone, and compares it with the client's files.
    #[track_caller]
    fn assert_restores(&self, location: &str) {
        self.restore(location).well();
        self.fleet.assert_restored("source", "target");
    }

    fn restore(&self, location: &str) -> Done {
        let _ = fs::remove_dir_all(self.fleet.path("target"));
        let mut restore = self.as_owner();
        restore.args(["restore", "latest", &self.fleet.file("target"), "--at", "now", "--json"]);
        run(restore.args(["--kit-file", &self.fleet.file("kit"), "--from-storage", location]))
    }

    /// The program on a machine that has only the logins of the remote's owner.
    fn as_owner(&self) -> Command {
        let mut command = nuthatch();
        command.env("PATH", format!("{}:{}", self.fleet.file("programs"), env::var("PATH").unwrap()));
        command.env("RCLONE_CONFIG", self.fleet.path("rclone.conf")).env("TMPDIR", self.fleet.dir.path());
        command.env("NUTHATCH_DATA_DIR", self.fleet.path("absent"));
        command
    }

    /// Whether a mount of Nuthatch is left in the test's directory.
    fn has_mount(&self) -> bool {
        let table = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let own = self.fleet.dir.path().file_name().unwrap().to_str().unwrap();
        table.lines().any(|line| line.contains(own) && line.contains(" - fuse."))
    }

    /// Changes the size of the tmpfs at `far`.
    fn resize_remote(&self, size: &str) {
        let resized = run(Command::new("mount").arg(format!("-oremount,size={size}")).arg(self.fleet.path("far")));
        assert_eq!(resized.code, 0, "{resized:?}");
    }
}

#[test]
fn bad_addresses_and_missing_programs_are_named_before_anything_is_contacted() {
    let dir = tempfile::tempdir().unwrap();
    let add = |options: &[&str]| {
        let mut command = nuthatch();
        command.args(["storage", "copy", "add", "box", "--json"]).args(options);
        run(command.env("PATH", dir.path()).env("NUTHATCH_HOME", dir.path().join("home")))
    };

    add(&["--remote", "sftp://127.0.0.1/backups"]).fails(1, "not_found", &["apt install openssh-client sshfs fuse3"]);
    add(&["--remote", "rclone:dav:x", "--rclone-config", "x"]).fails(1, "not_found", &["apt install rclone fuse3"]);
    add(&["--remote", "rclone:dav:x"]).fails(2, "usage", &["--rclone-config"]);
    add(&["--remote", "sftp://-oProxyCommand=true/x"]).fails(2, "usage", &["invalid host name"]);
    add(&["--endpoint", "sftp://127.0.0.1/backups"]).fails(2, "usage", &["--remote"]);
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
}

#[test]
fn empty_trash_names_the_node_that_mounts_the_remote() {
    let dir = tempfile::tempdir().unwrap();
    let [config, data, copy, login] =
        ["copy-9301.toml", "data", "mount/nuthatch-copy", "login"].map(|name| dir.path().join(name));
    let storage = format!("dir = {copy:?}\nremote = \"rclone:dav:backups\"\nremote_login_dir = {login:?}\n");
    let text = format!("data_dir = {data:?}\nroles = [\"storage\"]\n[storage]\nlisten = \"127.0.0.1:9301\"\n{storage}");
    fs::write(&config, text).unwrap();

    let refused = run(nuthatch().args(["node", "empty-trash", "--json", "--config"]).arg(&config));
    refused.fails(1, "not_found", &["is not mounted", "node run --config", "copy-9301.toml"]);
}
