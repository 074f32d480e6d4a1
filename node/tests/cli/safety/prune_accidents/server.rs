//! A home server as `setup --dir` makes it, with the client `a`.

use std::{fs, path::PathBuf, process::Command};

use tempfile::TempDir;

use crate::{
    backup::local_disk_faults::SmallDisk,
    support::{
        fleet::{Done, Node, nuthatch, put, run},
        host::{setup_ports, split_line},
        trees::{Noise, assert_same_content, files_below, put_noise_files},
        waits::{await_ledger_backup, await_published},
    },
};

pub const REPOSITORY: &str = "disk/nuthatch/buckets/nuthatch/repository";

pub struct Server {
    node: Option<Node>,
    _disk: Option<SmallDisk>,
    dir: TempDir,
}

impl Server {
    pub fn new() -> Self {
        Self { node: None, _disk: None, dir: tempfile::tempdir().unwrap() }.set_up()
    }

    /// A server whose disk has this size. It needs root.
    pub fn on_disk(size: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let disk = SmallDisk::mount(dir.path().join("disk"), size);
        Self { node: None, _disk: Some(disk), dir }.set_up()
    }

    fn set_up(mut self) -> Self {
        put(&self.path("passphrase"), "correct horse battery staple\n");
        fs::create_dir(self.path("source")).unwrap();
        let flags = format!("--no-service --address 127.0.0.1 {} --passphrase-file passphrase", setup_ports());
        let made = self.run(&format!("setup --dir disk {flags} --source {}", self.path("source").display())).well();
        put(&self.path("token"), made["token"].as_str().unwrap());
        self.start();
        self.run("storage prune --disable").well();
        self.run("enroll --token-file token --name a --no-start").well();
        self.run("key export --output kit").well();
        self
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs a command, given as one line, in the server's directory.
    pub fn run(&self, line: &str) -> Done {
        self.run_as_person(&format!("{line} --json"))
    }

    /// The same, with the output that a person gets.
    pub fn run_as_person(&self, line: &str) -> Done {
        let mut command = nuthatch();
        command.args(split_line(line)).current_dir(self.dir.path());
        run(command.env("NUTHATCH_HOME", self.path("home")).env("NUTHATCH_DATA_DIR", self.path("a")))
    }

    /// Runs another program there, and expects it to succeed.
    #[track_caller]
    pub fn tool(&self, program: &str, args: &str) {
        let done = run(Command::new(program).args(args.split(' ')).current_dir(self.dir.path()));
        assert_eq!(done.code, 0, "{done:?}");
    }

    pub fn start(&mut self) -> &Node {
        self.node.insert(Node::start(&self.path("home/server.toml"), &["serving ", "listening on ", "code "]))
    }

    pub fn stop(&mut self) {
        self.node = None;
    }

    /// Rebuilds the cluster of a stopped server, whose orchestrator loses its disk.
    pub fn rebuild(&mut self) {
        fs::remove_dir_all(self.path("home/server")).unwrap();
        let [storage, address, code] = &self.start().said.clone()[..] else { panic!() };
        let access = "--ca-file disk/nuthatch/access/ca.pem --credentials-file disk/nuthatch/access/credentials";
        let addresses = format!("--orchestrator nas={address}#{code} --endpoint {storage}/nuthatch/repository");
        self.run(&format!("cluster rebuild --passphrase-file passphrase {addresses} {access} --yes")).well();
    }

    /// Waits for a ledger backup that has everything up to now. A second client serves as the sign.
    pub fn back_up_ledger(&self) {
        self.run("enroll --token-file token --name b --no-start --data-dir b").well();
        await_ledger_backup(&self.path("home"), 2);
    }

    /// Backs up `source`, waits until its index is published, and returns the snapshot's id.
    pub fn back_up(&self) -> String {
        let id = self.run("snapshot create source --retry-for 30s").well()["snapshot"].as_str().unwrap().to_owned();
        await_published(&self.path("home"));
        id
    }

    /// Stores a pack of 1 MiB, half of which only a forgotten snapshot needs. Returns the snapshot that needs the rest.
    pub fn make_half_used_pack(&self, seed: u64) -> String {
        put_noise_files(&self.path("source"), Noise { mebibytes: 1, seed });
        let old = self.back_up();
        self.tool("rm", "source/f0 source/f2");
        let kept = self.back_up();
        self.run(&format!("snapshot forget --client a {old} --now --yes")).well();
        kept
    }

    /// The files of the repository.
    pub fn objects(&self) -> Vec<PathBuf> {
        files_below(&self.path(REPOSITORY))
    }

    /// Fails unless this snapshot restores as `source` is now.
    #[track_caller]
    pub fn assert_restores(&self, id: &str) {
        self.run(&format!("restore {id}:{} back", self.path("source").display())).well();
        assert_same_content(&self.path("source"), &self.path("back"));
        fs::remove_dir_all(self.path("back")).unwrap();
    }
}
