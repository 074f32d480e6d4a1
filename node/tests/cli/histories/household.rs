//! The household: a server from `setup`, its machines and two removable disks, with the steps of everyday life.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use super::{
    claims::Listed,
    disks::{DISKS, Disk},
    files::Files,
    machine::Machine,
    previews::Edit,
    rules::{Checked, Rule},
    shell::{ADMIN, LARGE, Shell, json, text},
    steps::{Location, Sources},
};
use crate::support::{
    fleet::{Node, put},
    host::reserve_port,
};

pub const SERVER_CONFIG: &str = "home/server.toml";

pub struct Household {
    pub server: Option<Node>,
    pub shell: Shell,
    pub port: u16,
    pub storage_port: u16,
    pub machines: Vec<Machine>,
    pub disks: BTreeMap<Location, Disk>,
    /// The number of disks that have ever been added.
    pub disks_added: u32,
    /// The disk that had the last round.
    pub newest_disk: Location,
    /// The locations with a flipped bit of which the program cannot know yet.
    pub hidden_rot: BTreeSet<Location>,
    /// Whether an accident has damaged data since the admin last followed the advice.
    pub has_damage: bool,
    /// Whether such an accident has hit the primary.
    pub is_primary_damaged: bool,
    /// The time at which the domain was first rotated.
    pub first_rotation_ms: Option<u64>,
    /// Whether a rebuild has ever left the commits of a machine in the primary that the cluster does not know.
    pub has_unknown_commits: bool,
    /// The snapshots that the program has ever called damaged.
    pub called_damaged: BTreeSet<String>,
    /// Each disk and snapshot that was restored from, with whether the program said that it would work.
    pub tested_holdings: BTreeSet<(String, String, bool)>,
    pub full: Option<Location>,
}

impl Household {
    pub fn new(shell: Shell) -> Self {
        Self {
            server: None,
            shell,
            port: reserve_port(),
            storage_port: reserve_port(),
            machines: Vec::new(),
            disks: BTreeMap::new(),
            disks_added: 0,
            newest_disk: Location::Even,
            hidden_rot: BTreeSet::new(),
            has_damage: false,
            is_primary_damaged: false,
            first_rotation_ms: None,
            has_unknown_commits: false,
            called_damaged: BTreeSet::new(),
            tested_holdings: BTreeSet::new(),
            full: None,
        }
    }

    pub fn set_up(&mut self) -> Checked {
        self.shell.mount(Location::Primary.mount_point(), LARGE);
        self.shell.system("mkdir files usb && umask 077 && echo correct horse battery staple >passphrase");
        let line = format!(
            "setup --dir primary --no-service --address 127.0.0.1 --port {} --storage-port {} --source {} \
             --passphrase-file passphrase --json",
            self.port,
            self.storage_port,
            self.shell.path("files").display()
        );
        let token = text(&json(&self.shell.succeed(ADMIN, &line)?)["token"]);
        put(&self.shell.path("token"), &token);
        self.restart_server();
        self.set_recovery_key()?;

        for name in ["laptop", "desk"] {
            self.shell.succeed(name, &format!("enroll --token-file token --name {name} --no-start"))?;
            self.add_machine(name)?;
        }
        for disk in DISKS {
            self.shell.mount(disk.mount_point(), LARGE);
            self.add_disk(disk)?;
        }
        Ok(())
    }

    /// Gives an enrolled machine its files, a saved kit and a first backup.
    pub fn add_machine(&mut self, name: &'static str) -> Checked {
        let index = self.machines.len();
        self.machines.push(Machine::new(name, Files::new(self.shell.path("files").join(name))));
        self.save_kit(index)?;
        self.set_sources(index, Sources::Home)?;
        self.back_up(index)
    }

    /// Returns the server's adoption code.
    pub fn restart_server(&mut self) -> String {
        self.server = None;
        let config = self.shell.path(SERVER_CONFIG);
        let server = Node::start_as(self.shell.program(ADMIN), &config, &["serving ", "listening on ", "code "]);
        self.server.insert(server).said[2].clone()
    }

    /// Moves the clock several times. Only short leaps count towards the grace period of expired snapshots.
    pub fn pass_time(&mut self, leaps: u64, days_per_leap: u64) -> Checked {
        // The limit on a client's commits follows the monotonic clock, which a leap does not move. Real days would
        // reset that limit, and only a restart can do so here.
        self.server = None;
        for _ in 0..leaps {
            self.shell.advance_clock(days_per_leap);
            if self.server.is_none() {
                self.restart_server();
            }
            self.work_on_every_machine()?;
        }
        self.check_late_disks()
    }

    pub fn work_on_every_machine(&mut self) -> Checked {
        let diary = Path::new("home/documents/0");
        for index in 0..self.machines.len() {
            self.machines[index].files.transact();
            self.change_files(index, |files| files.write(diary))?;
        }
        Ok(())
    }

    /// The first change splits the database's chunks, and the second one shares most of the small chunks.
    pub fn add_database(&mut self, index: usize) -> Checked {
        // It has most of the machine's bytes, so the manual allows a hold until its changes count as usual.
        self.machines[index].has_cause_for_alarm = true;
        self.change_files(index, Files::create_database)?;
        self.change_files(index, |files| files.transact())?;
        self.change_files(index, |files| files.transact())?;
        self.release_holds(index)
    }

    pub fn keep_last(&self, count: u64) -> Checked {
        let other_rules = "keep_within=none keep_daily=0 keep_weekly=0 keep_monthly=0 keep_yearly=0";
        self.edit_policy(&Edit { machine: None, settings: format!("keep_last={count} {other_rules}"), intent: None })
            .map(drop)
    }

    /// The admin leaves a machine at least one whole snapshot.
    pub fn forget(&mut self, index: usize, age: usize) -> Checked {
        let kept = self.standing(index)?.whole();
        if kept.len() < 2 {
            return Ok(());
        }
        let id = &kept[kept.len() - 1 - age % kept.len()].id;
        let machine = &mut self.machines[index];
        machine.promises.retain(|promised| promised != id);

        let line = format!("snapshot forget --client {} {id} --now", machine.name);
        self.confirm(ADMIN, &line)
    }

    pub fn prune(&mut self) -> Checked {
        let done = self.run_pruning("storage prune --now --max-unused 0")?;
        Rule::CommandSucceeds
            .require(done.code == 0 || self.has_damage && matches!(done.code, 1 | 3), "the prune has failed")
    }

    pub fn release_holds(&mut self, index: usize) -> Checked {
        let machine = &mut self.machines[index];
        machine.promises.before_attack = None;
        machine.promises.before_exclusion = None;
        let line = format!("snapshot release-holds {}", machine.name);
        self.confirm(ADMIN, &line)
    }

    /// Precedes an accident of the primary, and returns each machine's snapshots that must survive it on a disk.
    /// Those include the originals of the replacements that no disk has.
    pub fn expect_damage(&mut self) -> Checked<Vec<Vec<Listed>>> {
        let mut survivors = Vec::new();
        for index in 0..self.machines.len() {
            let copied = if self.has_damage { Vec::new() } else { self.standing(index)?.copied(&self.machines[index]) };
            self.machines[index].promises.retain(|id| copied.iter().any(|snapshot| snapshot.id == id));
            survivors.push(copied);
        }
        self.has_damage = true;
        self.is_primary_damaged = true;
        Ok(survivors)
    }

    /// Whatever has happened, the advice leads to a healthy cluster whose snapshots restore from every location. No
    /// step follows these rounds, so they hide nothing.
    pub fn conclude(&mut self) -> Checked {
        self.follow_advice()?;
        DISKS.into_iter().try_for_each(|disk| self.visit(disk))?;
        self.check_every_snapshot()?;
        self.shell.succeed(ADMIN, "status").map(drop)
    }
}
