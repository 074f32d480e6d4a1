//! One round: every phase and contender, on one part of the corpus of one seed.
//!
//! Invariant: within a phase the contenders run in turn on the same files, with no pending writes and the source in the
//! page cache. Their order rotates between rounds. Every restore is compared with its source, byte for byte. No file is
//! deleted until the run ends, because ext4 skips recently freed inodes one by one, which makes creating files ten
//! times slower for some minutes.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use benches::error::BenchError;
use serde::Serialize;

use crate::{
    busy,
    contender::{Contender, Tool},
    corpus::{self, Part},
    lineup::Releases,
    measure::{self, Standing, Usage},
    nuthatch::Release,
    remote::Remote,
    tree,
};

/// The measured phases, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// A backup into an empty repository.
    First,
    /// A backup of the same files.
    Unchanged,
    /// A backup after `corpus::edit`.
    Edited,
    /// A full restore into an empty directory.
    Restore,
    /// The first backup of another client that has the same files. Only Nuthatch takes part.
    Second,
}

impl Phase {
    /// The phases in which every contender takes part, in order.
    pub const ALL: [Self; 4] = [Self::First, Self::Unchanged, Self::Edited, Self::Restore];

    pub const fn name(self) -> &'static str {
        match self {
            Self::First => "first",
            Self::Unchanged => "unchanged",
            Self::Edited => "edited",
            Self::Restore => "restore",
            Self::Second => "second",
        }
    }
}

/// The measurements of one contender in one phase.
#[derive(Debug, Clone, Serialize)]
pub struct Taken {
    pub seed: u64,
    pub part: String,
    /// The name of a tool, or `cp -a`, the baseline for restores.
    pub who: &'static str,
    pub phase: Phase,
    pub usage: Usage,
    /// Its servers' CPU time during the phase, and their peak memory so far.
    pub servers: Standing,
    /// Bytes in its repository afterwards.
    pub stored_bytes: u64,
}

/// The parameters of a round.
pub struct Round<'a> {
    pub seed: u64,
    pub scale: f64,
    pub part: Part,
    /// The contenders, in running order.
    pub tools: &'a [Tool],
    /// This project's program.
    pub nuthatch: &'a Release,
    /// That program and an earlier one.
    pub releases: &'a Releases,
    /// The size of Nuthatch's cluster.
    pub orchestrators: usize,
    /// The number of busy loops beside each measured command.
    pub busy_loops: u8,
    /// The phase after which the round ends.
    pub last_phase: Phase,
    /// The S3 storage, if the repositories are not in `work`.
    pub remote: Option<Remote>,
    /// An empty directory.
    pub work: &'a Path,
}

/// A contender, and the name of its tool.
pub type Named = (&'static str, Box<dyn Contender>);

/// The name of the copy baseline in the results.
pub const COPY: &str = "cp -a";

impl Round<'_> {
    /// Generates the corpus and measures every phase, passing each result to the callback. Truncates all files
    /// afterwards.
    pub fn run(&self, reported: &mut dyn FnMut(&Taken)) -> Result<Vec<Taken>, BenchError> {
        let source = self.work.join("source");
        let at_source = |error| BenchError::about("make the corpus", &source, &error);
        corpus::make(self.part, &source, self.seed, self.scale).map_err(at_source)?;
        let contenders = self.contenders()?;

        let mut all = Vec::new();
        // The second client comes last, so that it adds nothing to the stored size that is compared.
        for phase in Phase::ALL.into_iter().chain([Phase::Second]).take_while(|phase| *phase <= self.last_phase) {
            if phase == Phase::Edited {
                corpus::edit(self.part, &source, self.seed).map_err(at_source)?;
            }
            measure::settle(matches!(phase, Phase::First | Phase::Edited));
            if phase == Phase::Restore {
                all.push(self.copy(&source)?);
                all.last().into_iter().for_each(&mut *reported);
            }
            for (who, contender) in &contenders {
                if let Some(taken) = self.measure(&source, phase, who, &**contender)? {
                    reported(&taken);
                    all.push(taken);
                }
            }
        }
        drop(contenders);
        empty(self.work)?;
        Ok(all)
    }

    /// Makes an empty repository for each tool.
    pub fn contenders(&self) -> Result<Vec<Named>, BenchError> {
        let open = |tool: &Tool| tool.open(self.work, self.releases, self.orchestrators, self.remote.as_ref());
        self.tools.iter().map(|tool| Ok((tool.name(), open(tool)?))).collect()
    }

    fn measure(
        &self,
        source: &Path,
        phase: Phase,
        who: &'static str,
        contender: &dyn Contender,
    ) -> Result<Option<Taken>, BenchError> {
        let log = self.work.join(format!("{who}-{}.log", phase.name()));
        let second = if phase == Phase::Second { contender.second_backup(source)? } else { None };
        if phase == Phase::Second && second.is_none() {
            return Ok(None);
        }
        // Borg evicts the files that it has read from the page cache.
        tree::warm(source)?;
        measure::settle(false);
        let before = measure::standing(&contender.servers());
        let usage = if phase == Phase::Restore {
            let target = self.target(who)?;
            let restore = contender.restore(source, Phase::Edited.name(), &target);
            let usage = busy::beside_loops(self.busy_loops, || measure::run_to_disk(restore, &log, &target))?;
            check(who, source, &contender.restored(source, &target))?;
            empty(&target)?;
            usage
        } else {
            let backup = second.unwrap_or_else(|| contender.backup(source, phase.name()));
            busy::beside_loops(self.busy_loops, || measure::run(backup, &log))?
        };
        let mut servers = measure::standing(&contender.servers());
        servers.cpu_seconds -= before.cpu_seconds;
        let stored_bytes = contender.stored_bytes()?;
        Ok(Some(Taken { seed: self.seed, part: self.part.to_string(), who, phase, usage, servers, stored_bytes }))
    }

    /// Copies the source as a baseline for restores, since the speed of creating files varies by machine and over time.
    fn copy(&self, source: &Path) -> Result<Taken, BenchError> {
        let target = self.target("cp")?;
        let mut command = Command::new("cp");
        command.arg("-a").arg(source).arg(target.join("copy"));
        tree::warm(source)?;
        measure::settle(false);
        let log = self.work.join("cp.log");
        let usage = busy::beside_loops(self.busy_loops, || measure::run_to_disk(command, &log, &target))?;
        let copied = tree::bytes(&target).map_err(|error| BenchError::about("look at", &target, &error))?;
        empty(&target)?;
        Ok(Taken {
            seed: self.seed,
            part: self.part.to_string(),
            who: COPY,
            phase: Phase::Restore,
            usage,
            servers: Standing::default(),
            stored_bytes: copied,
        })
    }

    /// Makes an empty directory to restore into.
    pub fn target(&self, who: &str) -> Result<PathBuf, BenchError> {
        let target = self.work.join(format!("restored-{who}"));
        fs::create_dir(&target).map_err(|error| BenchError::about("make", &target, &error))?;
        Ok(target)
    }
}

/// Fails unless a restore is identical to its source.
pub fn check(who: &str, source: &Path, restored: &Path) -> Result<(), BenchError> {
    match tree::difference(source, restored) {
        Ok(None) => Ok(()),
        Ok(Some(difference)) => Err(BenchError(format!("what {who} restored is not what was backed up: {difference}"))),
        Err(error) => Err(BenchError::about("compare what was restored in", restored, &error)),
    }
}

fn empty(path: &Path) -> Result<(), BenchError> {
    tree::empty(path).map_err(|error| BenchError::about("empty", path, &error))
}
