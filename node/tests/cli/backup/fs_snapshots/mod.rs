//! Backups through file system snapshots and reflinks. Most of these tests need root and loop devices.

mod btrfs;
mod harmless;
mod live;
mod stand_ins;

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    process::{Command, Stdio},
};

use serde_json::Value;

use crate::support::fleet::{Done, Fleet, nuthatch, put, run};

/// A cluster with the client `c`, whose policy backs up the directory `disk` with `fs_snapshot=auto`.
struct Machine {
    fleet: Fleet,
}

impl Machine {
    fn new() -> Self {
        let fleet = Fleet::ready();
        fleet.set("cluster", &[&format!("sources={}", fleet.file("disk")), "fs_snapshot=auto", "nice=0"]);
        fleet.enroll("c", &fleet.token(&[])).well();
        let machine = Self { fleet };
        machine.sh("chmod go-w . && mkdir -m 755 disk bin");
        machine
    }

    /// Mounts a new file system at `disk`.
    fn with_disk(file_system: &str) -> Self {
        let machine = Self::new();
        machine.sh(&format!("truncate -s 320M disk.img; mkfs.{file_system} -q disk.img; mount -o loop disk.img disk"));
        machine
    }

    /// A script in the fleet's directory, in which `$NUTHATCH` is the program and `bin` has hooks and stand-ins.
    fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("sh");
        let bin = self.fleet.file("bin");
        shell.args(["-ec", script]).current_dir(self.fleet.dir.path()).stdin(Stdio::null());
        shell.env("PATH", format!("{bin}:{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap()));
        shell.env("NUTHATCH", nuthatch().get_program()).env("NUTHATCH_ACTIONS_DIR", bin);
        shell.env("NUTHATCH_DATA_DIR", self.fleet.path("c")).env("FLEET", self.fleet.dir.path());
        shell
    }

    #[track_caller]
    fn sh(&self, script: &str) -> String {
        let done = run(&mut self.shell(script));
        assert_eq!(done.code, 0, "{script}: {done:?}");
        done.stdout.trim().into()
    }

    /// Installs a hook, or a wrapper of the program with that name.
    fn install(&self, name: &str, script: &str) {
        let path = self.fleet.path("bin").join(name);
        put(&path, &format!("#!/bin/sh\ncd \"$FLEET\"\nPATH=${{PATH#*:}}\n{script}\n"));
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Sets hooks that log their calls. The `after` hook also runs `script`.
    fn set_hooks(&self, script: &str) {
        self.install("pause", "echo pause >hooks.log");
        self.install("resume", &format!("echo resume $NUTHATCH_RESULT >>hooks.log\n{script}"));
        self.install("report", "echo report $NUTHATCH_RESULT >>hooks.log");
        self.fleet.set("cluster", &["before=pause", "after=resume", "after_upload=report"]);
    }

    fn back_up(&self, arguments: &str) -> Done {
        run(&mut self.shell(&format!("exec \"$NUTHATCH\" snapshot create --json {arguments}")))
    }

    /// Restores the newest snapshot of `disk` to `out`, and runs a script there.
    #[track_caller]
    fn in_restored(&self, script: &str) -> String {
        self.sh(&format!("rm -rf out; \"$NUTHATCH\" restore \"latest:$FLEET/disk\" out >&2; cd out; {script}"))
    }

    /// The paths of the newest snapshot with the methods by which they were read, as in `disk=btrfs`.
    fn readings(&self) -> Vec<String> {
        let shown = self.fleet.client("c", &["snapshot", "show", "latest"]).well();
        let text = |it: &Value| format!("{}={}", it["path"].as_str().unwrap(), it["method"].as_str().unwrap());
        shown["read"].as_array().unwrap().iter().map(|it| text(it).replace(&self.fleet.file(""), "")).collect()
    }

    fn health(&self) -> Value {
        self.fleet.operator(&["client", "show", "c"]).well()["health"].clone()
    }

    /// Runs a backup that a wrapper or hook kills, and checks that the next one removes its workspace and journal.
    #[track_caller]
    fn kill_and_recover(&self, back_up: impl Fn() -> Done) {
        self.sh("touch armed");
        let killed = back_up();
        assert_eq!(killed.code, -1, "{killed:?}");
        let journal: Value = serde_json::from_str(&self.sh("cat c/fs-snapshots")).unwrap();
        let id: u64 = journal.as_object().unwrap().keys().next().unwrap().parse().unwrap();
        let workspace = format!("/run/.nuthatch-snapshots-{id:016x}");
        assert_eq!(self.sh(&format!("stat -c %u:%a {workspace}")), "0:700");
        back_up().well();
        self.sh(&format!("test ! -e {workspace}; test ! -e c/fs-snapshots"));
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        run(&mut self.shell("! mountpoint -q disk || umount --recursive --lazy disk"));
    }
}
