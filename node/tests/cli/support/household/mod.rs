//! The household on which the emergencies are tested. It needs root and libfaketime.
//!
//! - `server` has folders of its own, which are granted to the page, and one more that was added later.
//! - Two USB disks take turns. Neither is plugged in, and [`AWAY_DISK`] is older than the last change of policy.
//! - `desk` has two users and backs up `/etc` too. Its hourly job `work` covers a folder inside `main`, and its job
//!   `videos` a folder that `main` excludes. Its replacement creates the users in the other order.
//! - `laptop` has declined the recovery key, and has saved its kit.
//!
//! No agent runs unless a test starts one, so every snapshot is made by a command.

mod machine;

use std::{collections::BTreeMap, fs, path::PathBuf, time::UNIX_EPOCH};

use tempfile::TempDir;
use testkit::Process;

pub use self::machine::Machine;
use crate::{
    emergencies::recovery_tokens::joined,
    support::{
        fleet::put,
        host::{reserve_port, setup_ports},
        trees::{assert_same_content, copy_tree, files_below, noise},
    },
};

pub const HOME_DISK: &str = "usb-a";
pub const AWAY_DISK: &str = "usb-b";
pub const DESK_JOBS: [&str; 3] = ["main", "work", "videos"];
/// The folders of `desk` that have documents, each with its owner.
const DESK_FOLDERS: [(&str, &str); 4] =
    [("ada", "/home/ada/letters"), ("ada", "/home/ada/work"), ("bob", "/home/bob/school"), ("bob", "/home/bob/videos")];
/// The documents in each of them. With fewer or smaller ones, a job would be too small for a hold.
const DOCUMENTS: usize = 24;
const DAY_SECS: u64 = 86_400;
const PASSPHRASE: &str = "--passphrase-file /root/passphrase";

pub struct Household {
    /// The server's process. Dropping it is a power failure.
    pub server: Option<Process>,
    /// The path of its configuration on `server`.
    server_config: String,
    /// The fifteen words of the recovery key.
    pub words: String,
    machines: BTreeMap<String, Machine>,
    /// The seconds by which the clock is ahead on day 0. That makes it noon, so no step of a test crosses midnight.
    start_secs: u64,
    /// The days that have passed since.
    day: u64,
    dir: TempDir,
}

impl Household {
    /// A household that has made backups on three days.
    pub fn new() -> Self {
        let mut home = Self {
            server: None,
            server_config: String::new(),
            words: String::new(),
            machines: BTreeMap::new(),
            start_secs: DAY_SECS - (UNIX_EPOCH.elapsed().unwrap().as_secs() + DAY_SECS / 2) % DAY_SECS,
            day: 0,
            dir: tempfile::tempdir().unwrap(),
        };
        home.pass_days(0);
        let token = home.set_up_server();
        home.set_up_machines(&token);
        home.back_up_all();
        home.add_disk(AWAY_DISK);

        let server = home.machine("server");
        server.sh("mkdir /srv/music && echo 'A song' >/srv/music/song.txt");
        server.json("policy set client:server sources+=/srv/music");
        server.json("web files --account nuthatch-web /srv/photos /srv/documents /srv/music");
        for _ in 0..2 {
            home.pass_days(1);
            home.work_on("desk");
            home.back_up_all();
        }
        home.add_disk(HOME_DISK);
        home
    }

    /// Returns the enrollment token, which keeps some uses.
    fn set_up_server(&mut self) -> String {
        let server = self.install("server", &["nuthatch-web"]);
        server.sh("mkdir /mnt/backup && umask 077 && echo 'correct horse battery staple' >/root/passphrase");
        let made = server.json(&format!(
            "setup --dir /mnt/backup --address 127.0.0.1 --source /home --recovery-key --no-service {PASSPHRASE} {}",
            setup_ports()
        ));
        self.words = joined(&made["recovery_key"]);
        self.server_config = made["config"].as_str().unwrap().to_owned();
        self.start_server();
        made["token"].as_str().unwrap().to_owned()
    }

    fn set_up_machines(&mut self, token: &str) {
        let server = self.machine("server");
        let desk = self.install("desk", &["ada", "bob"]);
        let laptop = self.install("laptop", &["eve"]);
        for (machine, options) in [(&server, ""), (&desk, ""), (&laptop, "--no-escrow")] {
            machine.sh(&format!("echo {token} | nuthatch enroll --name $(hostname) --no-start {options}"));
        }
        laptop.sh("nuthatch key export --output /root/kit && cat /root/kit | nuthatch key check");

        for policy in [
            "client:server sources=/srv/photos sources+=/srv/documents",
            "client:desk sources=/etc sources+=/home",
            "client:desk --job main exclude+=/home/bob/videos",
            "client:desk --job work sources=/home/ada/work 'schedule=every 1h' keep_within=2d",
            "client:desk --job videos sources=/home/bob/videos",
        ] {
            server.json(&format!("policy set {policy}"));
        }

        put(&server.path("/srv/photos/cat.txt"), "A cat\n");
        put(&server.path("/srv/documents/tax.txt"), "A tax return\n");
        put(&laptop.path("/home/eve/diary.txt"), "Dear diary\n");
        put(&desk.path("/etc/printcap"), "The desk's printer\n");
        for (owner, folder) in DESK_FOLDERS {
            for number in 0..DOCUMENTS {
                let path = format!("{folder}/{number}.txt");
                let text: String = noise(&path, 12_000).iter().map(|byte| char::from(b'a' + byte % 16)).collect();
                put(&desk.path(&path), &text);
            }
            desk.sh(&format!("chown -R {owner}: {folder}"));
        }
    }

    pub fn start_server(&mut self) {
        self.server = None;
        let prefixes = ["serving ", "listening on ", "code "];
        self.server = Some(self.machine("server").start_node(&self.server_config, &prefixes));
    }

    /// A path of the host, outside of all machines.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    #[track_caller]
    pub fn machine(&self, name: &str) -> Machine {
        self.machines.get(name).unwrap_or_else(|| panic!("there is no machine {name}")).clone()
    }

    /// Adds a machine that has the program and these users, and is not enrolled.
    pub fn install(&mut self, name: &str, users: &[&str]) -> Machine {
        let machine = Machine::install(self.path(name), users);
        self.machines.insert(name.into(), machine.clone());
        machine
    }

    /// Adds a clean machine for the users of `desk`, who get each other's ids on it.
    pub fn install_replacement(&mut self, name: &str) -> Machine {
        self.install(name, &["bob", "ada"])
    }

    /// The server while this disk is plugged in at `/mnt/usb`.
    pub fn server_with(&self, disk: &str) -> Machine {
        self.machine("server").with_usb(self.path(disk))
    }

    fn add_disk(&self, disk: &str) {
        fs::create_dir(self.path(disk)).unwrap();
        let options = format!("--dir /mnt/usb --any-dir --no-service --port {}", reserve_port());
        self.server_with(disk).sh(&format!("nuthatch storage copy add {disk} {options}"));
    }

    /// Moves the clock of all machines. Only a step of one day counts towards the grace period of expired snapshots.
    pub fn pass_days(&mut self, days: u64) {
        self.day += days;
        put(&self.path("clock/new"), &format!("+{}\n", self.start_secs + self.day * DAY_SECS));
        fs::rename(self.path("clock/new"), self.path("clock/offset")).unwrap();
    }

    /// Edits a file in each folder of `desk`, or of its replacement.
    pub fn work_on(&self, machine: &str) {
        for (_, folder) in DESK_FOLDERS {
            put(&self.machine(machine).path(&format!("{folder}/0.txt")), &format!("The work of day {}\n", self.day));
        }
    }

    /// Runs every job of `desk`, or of its replacement.
    pub fn back_up_jobs(&self, machine: &str) {
        self.machine(machine).sh(&DESK_JOBS.map(|job| format!("nuthatch backup --job {job}")).join(" && "));
    }

    fn back_up_all(&self) {
        self.back_up_jobs("desk");
        for machine in ["server", "laptop"] {
            self.machine(machine).json("backup");
        }
    }

    /// Replaces the documents of `desk` by noise, as ransomware does.
    pub fn encrypt_desk(&self) {
        for file in files_below(&self.machine("desk").path("/home")) {
            let len = fs::metadata(&file).unwrap().len() as usize;
            fs::write(file.with_extension("txt.locked"), noise(file.to_str().unwrap(), len + 64)).unwrap();
            fs::remove_file(file).unwrap();
        }
    }

    /// Copies what `desk` has now, for `assert_desk_restored`.
    pub fn remember_desk(&self) {
        fs::create_dir(self.path("remembered")).unwrap();
        for directory in ["/etc", "/home"] {
            copy_tree(&self.machine("desk").path(directory), &self.path("remembered"));
        }
    }

    /// Fails unless a machine has these remembered directories of `desk` below `target`, and nothing else in them.
    #[track_caller]
    pub fn assert_desk_restored(&self, machine: &str, target: &str, directories: &[&str]) {
        for directory in directories {
            let restored = self.machine(machine).path(target).join(directory);
            assert_same_content(&self.path("remembered").join(directory), &restored);
        }
    }
}
