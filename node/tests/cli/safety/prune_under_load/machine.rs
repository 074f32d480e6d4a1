//! A client, with the test's own record of the files in each of its snapshots.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs,
    path::PathBuf,
    process::{Command, Stdio},
};

use super::site::Site;
use crate::support::{
    fleet::{Done, nuthatch, put, run},
    trees::noise,
};

/// The length of every file. None compresses.
pub const FILE_BYTES: usize = 256 << 10;

/// The name of each file, and the seed of its content.
pub type Files = BTreeMap<String, String>;

pub struct Machine {
    pub name: &'static str,
    /// The program that it runs, unless that is the one under test.
    program: Option<OsString>,
    dir: PathBuf,
    files: Files,
    /// The snapshots that must restore, oldest first.
    pub snapshots: Vec<(String, Files)>,
}

impl Machine {
    /// Enrolls a client, and keeps its recovery kit.
    pub fn enroll(site: &Site, name: &'static str, program: Option<OsString>) -> Self {
        let machine = Self { name, program, dir: site.fleet.path(name), files: Files::new(), snapshots: Vec::new() };
        put(&machine.dir.join("token"), &site.fleet.token(&[]));
        fs::create_dir(machine.source()).unwrap();
        run(machine.command(&["enroll", "--name", name]).arg("--token-file").arg(machine.dir.join("token"))).well();
        let kit = run(&mut machine.command(&["key", "export"])).well();
        let words: Vec<&str> = kit["words"].as_array().unwrap().iter().map(|word| word.as_str().unwrap()).collect();
        put(&machine.dir.join("kit"), &words.join(" "));
        machine
    }

    fn source(&self) -> PathBuf {
        self.dir.join("source")
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = self.program.as_ref().map_or_else(nuthatch, Command::new);
        command.stdin(Stdio::null()).args(args).args(["--json", "--data-dir"]).arg(self.dir.join("data"));
        command
    }

    /// A command of the program under test that has only the kit and the storage's credential.
    fn kit_command(&self, site: &Site, args: &[&str]) -> Command {
        let mut command = nuthatch();
        command.env("HOME", "/nowhere").args(args).args(["--json", "--from-storage", &site.proxy.endpoint]);
        site.with_bucket(&mut command).arg("--kit-file").arg(self.dir.join("kit"));
        command
    }

    pub fn write(&mut self, file: &str, seed: &str) {
        fs::write(self.source().join(file), noise(seed, FILE_BYTES)).unwrap();
        self.files.insert(file.into(), seed.into());
    }

    pub fn backup_command(&self) -> Command {
        self.command(&["snapshot", "create", self.source().to_str().unwrap()])
    }

    /// Records the snapshot of a backup, and returns its id.
    #[track_caller]
    pub fn record(&mut self, backup: &Done) -> String {
        let id = backup.well()["snapshot"].as_str().unwrap().to_owned();
        self.snapshots.push((id.clone(), self.files.clone()));
        id
    }

    pub fn back_up(&mut self) -> String {
        let done = run(&mut self.backup_command());
        self.record(&done)
    }

    pub fn listed(&self) -> Vec<String> {
        ids(&run(&mut self.command(&["snapshot", "list"])))
    }

    pub fn restore_command(&self, snapshot: &str) -> Command {
        self.command(&["restore", snapshot, self.dir.join("target").to_str().unwrap()])
    }

    /// Compares the result of a restore with the record, and removes it.
    #[track_caller]
    pub fn assert_restored(&self, restore: &Done, files: &Files) {
        restore.well();
        let target = self.dir.join("target");
        let restored = target.join(self.source().strip_prefix("/").unwrap());
        assert_eq!(fs::read_dir(&restored).unwrap().count(), files.len());
        for (file, seed) in files {
            assert!(
                fs::read(restored.join(file)).unwrap() == noise(seed, FILE_BYTES),
                "{file} of {} differs",
                self.name
            );
        }
        fs::remove_dir_all(target).unwrap();
    }

    /// Fails unless exactly the recorded snapshots are listed, and each restores identically.
    pub fn assert_intact(&self) {
        self.assert_intact_by(|args| self.command(args));
    }

    /// The same without the client's data directory.
    pub fn assert_intact_by_kit(&self, site: &Site) {
        fs::remove_dir_all(self.dir.join("data")).unwrap();
        self.assert_intact_by(|args| self.kit_command(site, args));
    }

    fn assert_intact_by(&self, command: impl Fn(&[&str]) -> Command) {
        let recorded: Vec<&str> = self.snapshots.iter().map(|(id, _)| id.as_str()).collect();
        assert_eq!(ids(&run(&mut command(&["snapshot", "list"]))), recorded, "the snapshots of {}", self.name);
        for (id, files) in &self.snapshots {
            let restore = run(&mut command(&["restore", id, self.dir.join("target").to_str().unwrap()]));
            self.assert_restored(&restore, files);
        }
        assert_eq!(run(&mut command(&["verify", "--read-data"])).well()["damages"], 0);
    }
}

#[track_caller]
fn ids(list: &Done) -> Vec<String> {
    list.well()["snapshots"].as_array().unwrap().iter().map(|it| it["id"].as_str().unwrap().to_owned()).collect()
}
