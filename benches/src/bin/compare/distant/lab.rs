//! The surroundings of one case: its directory, its MinIO, and the link to it.

use std::{
    cell::Cell,
    path::{Path, PathBuf},
    time::Duration,
};

use benches::{cluster::credential, error::BenchError, minio, relay::Relay};
use tempfile::TempDir;
use testkit::Process;

use super::{
    Arguments,
    subject::{Program, Subject},
};
use crate::{
    contender::{Contender as _, Tool},
    nuthatch::{Nuthatch, SNAPSHOTS_MAX},
    peers,
    remote::Remote,
    tree::temporary_directory,
};

const BUCKET: &str = "bench";

/// The path to the storage.
#[derive(Debug, Clone, Copy)]
pub struct Link {
    pub round_trip: Duration,
    /// The cap on each connection, or 0 for none.
    pub bytes_per_second: u64,
}

impl Link {
    /// The link of all set-up, and of the cases that do not depend on the network's speed.
    pub const DIRECT: Self = Self { round_trip: Duration::ZERO, bytes_per_second: 0 };

    /// The same link in slow motion. The bytes that must be in flight to fill it stay the same.
    pub fn stretched(self, factor: u32) -> Self {
        Self { round_trip: self.round_trip * factor, bytes_per_second: self.bytes_per_second / u64::from(factor) }
    }
}

/// A running MinIO and a directory, which both go when this value is dropped.
pub struct Lab<'a> {
    pub arguments: &'a Arguments,
    address: String,
    /// The number of repositories so far.
    repositories: Cell<u32>,
    _minio: Process,
    work: TempDir,
}

impl<'a> Lab<'a> {
    pub fn start(arguments: &'a Arguments) -> Result<Self, BenchError> {
        let work = temporary_directory(&arguments.work_dir.clone().unwrap_or_else(std::env::temp_dir))?;
        let (minio, address) = minio::start(&work.path().join("minio"), BUCKET)?;
        Ok(Self { arguments, address, repositories: Cell::new(0), _minio: minio, work })
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.work.path().join(name)
    }

    /// A size of the case, multiplied by `--scale`.
    pub fn scaled(&self, size: u64) -> u64 {
        (size as f64 * self.arguments.scale).round() as u64
    }

    /// The distant link.
    pub fn link(&self) -> Link {
        let round_trip = Duration::from_millis(self.arguments.delay_ms.into());
        Link { round_trip, bytes_per_second: u64::from(self.arguments.rate) * 1_000_000 }
    }

    /// An unused prefix of the bucket, behind a relay of its own.
    pub fn repository(&self) -> Result<(Relay, Remote), BenchError> {
        self.repositories.set(self.repositories.get() + 1);
        let relay = Relay::start(&format!("http://{}", self.address))?;
        let prefix = format!("repository-{}", self.repositories.get());
        let remote = Remote::new(relay.endpoint(), BUCKET, credential()).below(&prefix);
        Ok((relay, remote))
    }

    /// Gives a program an empty repository behind a relay of its own. Nuthatch gets one orchestrator.
    pub fn subject(&self, tool: Tool) -> Result<Subject, BenchError> {
        self.subject_in(&self.path("subjects"), tool, 1)
    }

    /// Like `subject`, with so many orchestrators, and with the program's data and restores below `parent`.
    pub fn subject_in(&self, parent: &Path, tool: Tool, orchestrators: usize) -> Result<Subject, BenchError> {
        let (relay, remote) = self.repository()?;
        let remote = Some(remote);
        let work = temporary_directory(parent)?;
        let program = if tool == Tool::Restic {
            Program::Restic(Box::new(peers::restic(work.path(), remote)?))
        } else {
            let cluster = Nuthatch::open(work.path(), &self.arguments.releases.of(tool)?, orchestrators, remote)?;
            // Under a rule, the leader compares each snapshot right after its backup, as in daily use.
            cluster.keep_last(SNAPSHOTS_MAX)?;
            relay.set_orchestrators(cluster.servers());
            Program::Nuthatch(Box::new(cluster))
        };
        Ok(Subject { tool, program, relay, timeout: Duration::from_secs(self.arguments.timeout), work })
    }

    /// The subjects that fill a repository in a case that measures only reading.
    pub fn writers(&self) -> Result<Vec<Subject>, BenchError> {
        let tools = self.arguments.tools().into_iter().filter(|tool| *tool != Tool::Earlier);
        tools.map(|tool| self.subject(tool)).collect()
    }

    /// The earlier release, if it takes part, as the client in the cluster of `current`.
    pub fn earlier_reader(&self, current: &Subject) -> Result<Option<Subject>, BenchError> {
        if self.arguments.releases.against.is_none() {
            return Ok(None);
        }
        let client = current.cluster()?.with_program(&self.arguments.releases.of(Tool::Earlier)?.program);
        Ok(Some(Subject {
            tool: Tool::Earlier,
            program: Program::Nuthatch(Box::new(client)),
            relay: current.relay.clone(),
            timeout: current.timeout,
            work: temporary_directory(&self.path("subjects"))?,
        }))
    }
}
