//! A program under measurement, with its repository and the relay in front of it.
//!
//! Invariant: the link is slow only while a measured command runs, and every restore that finishes is compared with its
//! source.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::Duration,
};

use benches::{error::BenchError, relay::Relay};
use tempfile::TempDir;

use super::{lab::Link, row::Row};
use crate::{
    contender::{Contender, Tool},
    measure::{self, Ending, LEADER_TIMEOUT},
    nuthatch::{CLIENT, Nuthatch},
    peers::Peer,
    round,
    tree::remove,
};

pub enum Program {
    Nuthatch(Box<Nuthatch>),
    Restic(Box<Peer>),
}

pub struct Subject {
    pub tool: Tool,
    pub program: Program,
    pub relay: Relay,
    /// The time after which a measured command is killed.
    pub timeout: Duration,
    /// It comes last, so that it is removed after the cluster has ended.
    pub work: TempDir,
}

impl Subject {
    pub fn contender(&self) -> &dyn Contender {
        match &self.program {
            Program::Nuthatch(cluster) => &**cluster,
            Program::Restic(peer) => &**peer,
        }
    }

    pub fn cluster(&self) -> Result<&Nuthatch, BenchError> {
        match &self.program {
            Program::Nuthatch(cluster) => Ok(cluster),
            Program::Restic(_) => Err(BenchError("restic has no cluster".into())),
        }
    }

    /// Restarts the orchestrators, if there are any.
    pub fn restart(&mut self) -> Result<(), BenchError> {
        if let Program::Nuthatch(cluster) = &mut self.program {
            self.relay.set_orchestrators(Vec::new());
            cluster.restart()?;
            self.relay.set_orchestrators(cluster.servers());
        }
        Ok(())
    }

    /// Runs a command of the set-up, which must succeed.
    pub fn prepare(&self, command: Command) -> Result<(), BenchError> {
        measure::run(command, &self.log()).map(drop)
    }

    pub fn backup_command(&self, source: &Path) -> Command {
        self.contender().backup(source, "benchmark")
    }

    /// The command that restores the newest snapshot into [`Self::target`].
    pub fn restore_command(&self, source: &Path) -> Result<Command, BenchError> {
        let target = self.target();
        fs::create_dir_all(&target).map_err(|error| BenchError::about("make", &target, &error))?;
        Ok(self.contender().restore(source, "", &target))
    }

    pub fn target(&self) -> PathBuf {
        self.work.path().join("restored")
    }

    /// Measures a backup with the cache as it is. The leader's traffic includes its work after the command.
    pub fn back_up(&self, step: &str, source: &Path, link: Link) -> Result<Row, BenchError> {
        self.back_up_with(step, self.backup_command(source), link)
    }

    /// Like `back_up`, with an adapted command.
    pub fn back_up_with(&self, step: &str, command: Command, link: Link) -> Result<Row, BenchError> {
        let mut row = self.measure(command, link, |_| false)?;
        if let Err(error) = self.await_leader_for(self.timeout)
            && row.is_finished()
        {
            row.ending = Ending::Failed(error);
        }
        row.counts.leader = self.relay.counts().leader;
        row.print(step);
        Ok(row)
    }

    /// Measures a restore with an empty cache, checks the files, and removes them.
    pub fn restore(&self, step: &str, source: &Path, link: Link) -> Result<Row, BenchError> {
        self.restore_with(step, self.restore_command(source)?, source, link)
    }

    /// Like `restore`, with an adapted command.
    pub fn restore_with(&self, step: &str, command: Command, source: &Path, link: Link) -> Result<Row, BenchError> {
        self.empty_cache()?;
        let row = self.measure(command, link, |_| false)?;
        row.print(step);
        if row.is_finished() {
            round::check(self.tool.name(), source, &self.contender().restored(source, &self.target()))?;
        }
        remove(&self.target())?;
        Ok(row)
    }

    /// Measures a check of the newest snapshot's structure, with an empty cache and no delay.
    pub fn verify(&self, step: &str) -> Result<Row, BenchError> {
        let command = match &self.program {
            Program::Nuthatch(cluster) => cluster.client(CLIENT, &["verify", "latest"]),
            Program::Restic(peer) => peer.command(&["check".into()]),
        };
        self.empty_cache()?;
        let row = self.measure(command, Link::DIRECT, |_| false)?;
        row.print(step);
        Ok(row)
    }

    /// Measures a command until it ends, the timeout passes, or `should_kill` says so for its process id.
    pub fn measure(&self, command: Command, link: Link, should_kill: impl Fn(u32) -> bool) -> Result<Row, BenchError> {
        self.set_link(link);
        self.relay.take_counts();
        let round_trips_before = self.relay.round_trips();
        let is_over = |process, elapsed| elapsed > self.timeout || should_kill(process);
        let (usage, ending) = measure::watch(command, &self.log(), is_over)?;
        let round_trips = self.relay.round_trips() - round_trips_before;
        let counts = self.relay.counts();

        // Answers to a killed command are still on their way, and must not count for the next one.
        thread::sleep(link.round_trip * 2);
        self.set_link(Link::DIRECT);
        Ok(Row { tool: self.tool, usage, ending, counts, round_trips })
    }

    /// Waits until the leader has published, merged, attested and compared what the backups have stored.
    pub fn await_leader(&self) -> Result<(), BenchError> {
        self.await_leader_for(LEADER_TIMEOUT)
    }

    /// Like `await_leader`, with another timeout.
    pub fn await_leader_for(&self, timeout: Duration) -> Result<(), BenchError> {
        let downloads = || {
            let requests = self.relay.counts().leader.requests;
            requests.downloads("pack") + requests.downloads("index")
        };
        measure::await_quiet(&self.contender().servers(), timeout, downloads)
    }

    pub fn empty_cache(&self) -> Result<(), BenchError> {
        match &self.program {
            Program::Nuthatch(cluster) => remove(&cluster.cache()),
            Program::Restic(peer) => remove(&peer.cache()),
        }
    }

    pub fn set_link(&self, link: Link) {
        self.relay.set_round_trip(link.round_trip);
        self.relay.set_rate(link.bytes_per_second);
    }

    /// The file with the output of the last command.
    pub fn log(&self) -> PathBuf {
        self.work.path().join("measured.log")
    }
}
