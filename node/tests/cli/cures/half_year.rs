//! Two disks rotate weekly for half a year, under the policy of `setup`, with an admin who only follows the messages.
//!
//! All processes share a clock that libfaketime moves. A disk is a directory that is renamed to the mount point.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::Value;
use tempfile::TempDir;

use crate::{
    agent::eventually,
    fleet::{Done, FAKETIME, Node, nuthatch, put, run},
    manual::advice::commands::{commands, is_placeholder},
    shared::plant,
};

const DISKS: [&str; 2] = ["even", "odd"];
const REPOSITORY: &str = "buckets/nuthatch/repository";
const WEEKS: usize = 26;
const PRIMARY_ROTS: usize = 3;
const DISK_ROTS: usize = 7;
const MISSED: std::ops::RangeInclusive<usize> = 11..=14;
const PRIMARY_DIES: usize = 19;

/// A home server with the machine `laptop`.
struct Home {
    server: Option<Node>,
    dir: TempDir,
    week: usize,
    /// The week of each snapshot, which determines its files.
    weeks: BTreeMap<String, usize>,
    /// The snapshots that a disk has listed after a round.
    held: BTreeSet<String>,
    /// The advised commands that failed or could not be completed.
    failures: Vec<String>,
}

#[test]
#[ignore = "takes minutes"]
pub fn two_rotating_disks_lose_nothing_and_the_cluster_ends_healthy() {
    let mut home = Home::set_up();
    for week in 1..=WEEKS {
        eprintln!("week {week}");
        home.pass_week(week);
        match week {
            PRIMARY_ROTS => rot(&home.path("disk/nuthatch")),
            DISK_ROTS => rot(&home.path("odd/nuthatch-copy")),
            PRIMARY_DIES => home.replace_primary(),
            _ => {}
        }
        if MISSED.contains(&week) {
            continue;
        }
        home.follow(&["storage", "copy", "run", DISKS[week % 2]].map(String::from));
        if week == MISSED.end() + 1 {
            assert!(home.issues().iter().any(|issue| issue["kind"] == "copy_late"), "the other disk is not missed");
        }
        home.follow_status();
    }

    assert!(home.failures.is_empty(), "{}", home.failures.join("\n"));
    let listed = home.listed("");
    let purged = &(&home.held - &listed) - &home.listed("--forgotten");
    assert!(!purged.is_empty(), "no prune has purged a snapshot");
    listed.iter().for_each(|id| home.assert_restores(id, ""));
    for disk in DISKS {
        let from_disk = format!("--kit-file kit --from-storage {disk}");
        home.listed(&from_disk).iter().for_each(|id| home.assert_restores(id, &from_disk));
    }
    eventually(|| home.issues(), Vec::is_empty);
    home.run("status").well();
}

impl Home {
    fn set_up() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut home =
            Self { server: None, dir, week: 0, weeks: BTreeMap::new(), held: BTreeSet::new(), failures: Vec::new() };
        home.set_clock(0);
        put(&home.path("passphrase"), "correct horse battery staple\n");
        write_files(&home.path("source"), 0);
        let flags = "--no-service --address 127.0.0.1 --port 0 --storage-port 0 --passphrase-file passphrase";
        let made = home.run(&format!("setup --dir disk {flags} --source {}", home.path("source").display())).well();
        put(&home.path("token"), made["token"].as_str().unwrap());
        home.start();
        home.run("enroll --token-file token --name laptop --no-start").well();
        home.run("key export --output kit").well();
        let (typed, mut keyboard) = std::io::pipe().unwrap();
        keyboard.write_all(&fs::read(home.path("kit")).unwrap()).unwrap();
        drop(keyboard);
        run(home.program().args(["key", "check", "--json"]).stdin(typed)).well();
        home.back_up();
        for disk in DISKS {
            fs::create_dir(home.path("usb")).unwrap();
            home.run(&format!("storage copy add {disk} --dir usb --any-dir --no-service --port 0")).well();
            fs::rename(home.path("usb"), home.path(disk)).unwrap();
        }
        home
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Backs up on each day of a week. A longer leap of the clock would not count towards the grace period of expired
    /// snapshots, so nothing would be pruned.
    fn pass_week(&mut self, week: usize) {
        self.week = week;
        // The limit on a client's commits follows the monotonic clock, which does not move. A restart resets it.
        self.server = None;
        self.start();
        write_files(&self.path("source"), week);
        for day in week * 7 - 6..=week * 7 {
            self.set_clock(day);
            self.back_up();
        }
    }

    fn set_clock(&self, day: usize) {
        put(&self.path("clock.new"), &format!("+{day}d\n"));
        fs::rename(self.path("clock.new"), self.path("clock")).unwrap();
    }

    fn program(&self) -> Command {
        let library = FAKETIME.iter().find(|path| Path::new(path).exists()).expect("libfaketime is installed");
        let mut command = nuthatch();
        command.env("LD_PRELOAD", library).env("FAKETIME_TIMESTAMP_FILE", self.path("clock"));
        command.envs(["FAKETIME_NO_CACHE", "NO_FAKE_STAT", "FAKETIME_DONT_FAKE_MONOTONIC"].map(|name| (name, "1")));
        command.env("NUTHATCH_HOME", self.path("home")).env("NUTHATCH_DATA_DIR", self.path("laptop"));
        command.current_dir(self.dir.path());
        command
    }

    fn run(&self, line: &str) -> Done {
        run(self.program().args(line.split_whitespace()).arg("--json"))
    }

    fn start(&mut self) {
        let words = ["serving ", "listening on ", "code "];
        self.server = Some(Node::start_as(self.program(), &self.path("home/server.toml"), &words));
    }

    fn back_up(&mut self) {
        let id = self.run("backup").well()["snapshot"].as_str().unwrap().to_owned();
        self.weeks.insert(id, self.week);
    }

    /// The state of each listed snapshot. Damage changes the exit code, but not the list.
    fn states(&self, options: &str) -> BTreeMap<String, Value> {
        let list = self.run(&format!("snapshot list {options}")).json();
        let state = |snapshot: &Value| (snapshot["id"].as_str().unwrap().to_owned(), snapshot["state"].clone());
        list["snapshots"].as_array().unwrap_or_else(|| panic!("{list}")).iter().map(state).collect()
    }

    fn listed(&self, options: &str) -> BTreeSet<String> {
        self.states(options).into_keys().collect()
    }

    #[track_caller]
    fn assert_restores(&self, id: &str, options: &str) {
        for stale in ["restored", "laptop/cache"] {
            let _ = fs::remove_dir_all(self.path(stale));
        }
        self.run(&format!("restore {id}:{} restored {options}", self.path("source").display())).well();
        write_files(&self.path("expected"), self.weeks[id]);
        let same = run(Command::new("diff").args(["-r", "expected", "restored"]).current_dir(self.dir.path()));
        assert_eq!(same.code, 0, "{same:?}");
    }

    /// The health issues of the cluster and of the machine, without mere notes such as that it has no agent.
    fn issues(&self) -> Vec<Value> {
        let cluster = self.run("status").json()["issues"].clone();
        let machine = self.run("client show laptop").json()["concerns"].clone();
        let all = [cluster, machine].into_iter().flat_map(|issues| issues.as_array().unwrap().clone());
        all.filter(|issue| issue["severity"] != "info").collect()
    }

    /// Runs an advised command, with the disk that it names plugged in, and confirms its preview. Returns its output.
    fn follow(&mut self, args: &[String]) -> String {
        let disk = DISKS.into_iter().find(|disk| args.iter().any(|arg| arg == disk));
        if let Some(disk) = disk {
            fs::rename(self.path(disk), self.path("usb")).unwrap();
        }
        let mut done = run(self.program().args(args));
        if done.stdout.contains("Add --yes") {
            done = run(self.program().args(args).arg("--yes"));
        }
        let text = done.stdout + &done.stderr;
        eprintln!("$ nuthatch {}\n{text}", args.join(" "));
        // `verify` is advised to list the losses, which its exit code reports too.
        let has_listed_losses = args[0] == "verify" && text.contains("damaged or missing object");
        if done.code != 0 && !has_listed_losses {
            self.failures.push(format!("week {}: `{}` failed: {text}", self.week, args.join(" ")));
        }
        if let Some(disk) = disk {
            fs::rename(self.path("usb"), self.path(disk)).unwrap();
            self.held.extend(self.listed(&format!("--kit-file kit --from-storage {disk}")));
        }
        text
    }

    /// Takes the steps that each issue advises, in order, until it is gone. An issue that stays may just need time.
    fn follow_status(&mut self) {
        for issue in self.issues() {
            let advice = issue["advice"].as_str().unwrap();
            eprintln!("{}: {} {advice}", issue["kind"], issue["text"]);
            for args in commands(advice, |_| false) {
                if self.issues().iter().any(|other| other["kind"] == issue["kind"]) {
                    self.fill_in_and_follow(&args);
                }
            }
        }
    }

    fn fill_in_and_follow(&mut self, args: &[String]) {
        let with = |placeholder: &str, value: &str| -> Vec<String> {
            args.iter().map(|arg| if arg == placeholder { value.to_owned() } else { arg.clone() }).collect()
        };
        let line = args.join(" ");
        if line.starts_with("order back-up") {
            // The machine has no agent that could take the order.
            self.back_up();
        } else if line.starts_with("storage copy run NAME") {
            for disk in DISKS {
                self.follow(&with("NAME", disk));
            }
        } else if line.starts_with("snapshot forget") && line.ends_with(" ID") {
            // If a snapshot that a disk has held stays damaged, the restores show that.
            let mut lost = self.states("");
            lost.retain(|id, state| state == "lacking" && !self.held.contains(id));
            for id in lost.keys() {
                self.follow(&with("ID", id));
            }
        } else if line.starts_with("node restore-trash") {
            self.follow(&with("FILE", "home/server.toml"));
        } else if line.starts_with("storage undelete") {
            // The advice gives this step for buckets only.
        } else if args.iter().any(|arg| is_placeholder(arg)) {
            self.failures.push(format!("week {}: `{line}` has an unknown placeholder", self.week));
        } else {
            self.follow(args);
        }
    }

    /// The primary's disk dies with a week of snapshots that no copy has, and an empty disk replaces it.
    fn replace_primary(&mut self) {
        let must_survive = &self.listed("") & &self.held;
        assert!(must_survive.len() > 3, "{must_survive:?}");
        self.server = None;
        fs::remove_dir_all(self.path("disk/nuthatch")).unwrap();

        let refusal = run(self.program().args(["node", "run", "--config", "home/server.toml"])).stderr;
        let file = refusal.split_once("remove ").and_then(|(_, rest)| rest.split(' ').next());
        fs::remove_file(self.dir.path().join(file.expect(&refusal))).unwrap();
        self.start();
        assert!(refusal.contains("`nuthatch status`"), "{refusal}");
        let advised = || {
            let issues = self.issues();
            let mut all = issues.iter().flat_map(|issue| commands(issue["text"].as_str().unwrap(), |_| false));
            all.find(|args| args.iter().any(|arg| arg == "--refill"))
        };
        let fill = |arg: String| match refusal.split_once(&format!(" {arg} is ")) {
            Some((_, rest)) if is_placeholder(&arg) => rest.split_whitespace().next().unwrap().to_owned(),
            _ => arg,
        };
        let refill: Vec<String> = eventually(advised, Option::is_some).unwrap().into_iter().map(fill).collect();
        let said = self.follow(&refill);
        for next in commands(&said, |word| word == "storage") {
            self.follow(&next);
        }
        self.follow_status();

        // Retention may have expired a snapshot after the last backup. The refusal to read it says how to get it back.
        for id in &must_survive {
            if let Some(hint) = self.run(&format!("snapshot show {id}")).json()["hint"].as_str() {
                self.run(hint.split_once("nuthatch ").expect(hint).1).well();
            }
            self.assert_restores(id, "");
        }
    }
}

/// Some files last, some change every month, and some every week.
fn write_files(root: &Path, week: usize) {
    plant(&root.join("lasting"), 1, 200);
    put(&root.join("monthly"), &format!("month {}\n", week / 4).repeat(1000));
    plant(&root.join("weekly"), 1, week as u64);
}

/// Flips a bit in the largest pack of a storage directory. That is the first one, which has the lasting files.
fn rot(storage: &Path) {
    let found = run(Command::new("find").arg(storage.join(REPOSITORY)).args(["-path", "*/pack/*", "-type", "f"]));
    let pack = found.stdout.lines().max_by_key(|path| fs::metadata(path).unwrap().len()).unwrap();
    let mut bytes = fs::read(pack).unwrap();
    let offset = bytes.len() / 4;
    bytes[offset] ^= 1;
    fs::write(pack, bytes).unwrap();
}
