//! Contenders: the backup programs under comparison, each with its own repository.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use benches::error::BenchError;

use crate::{lineup::Releases, nuthatch::Nuthatch, peers, remote::Remote, tree};

/// A program that may be installed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Tool {
    /// This project's own program.
    Nuthatch,
    /// An earlier release of Nuthatch, which `--against` names. It does not count as a peer.
    #[value(skip)]
    Earlier,
    /// restic.
    Restic,
    /// rustic.
    Rustic,
    /// `borg`, with zstd at level 3.
    Borg,
    /// Vykar, with zstd at level 3.
    Vykar,
    /// bupstash.
    Bupstash,
}

impl Tool {
    /// This project's own program, and its peers.
    pub const ALL: [Self; 6] = [Self::Nuthatch, Self::Restic, Self::Rustic, Self::Borg, Self::Vykar, Self::Bupstash];

    /// The name of the tool and its command.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Nuthatch => "nuthatch",
            Self::Earlier => "earlier",
            Self::Restic => "restic",
            Self::Rustic => "rustic",
            Self::Borg => "borg",
            Self::Vykar => "vykar",
            Self::Bupstash => "bupstash",
        }
    }

    /// Whether it is another project's program.
    pub const fn is_peer(self) -> bool {
        !matches!(self, Self::Nuthatch | Self::Earlier)
    }

    /// Whether it can store in S3 here.
    pub const fn speaks_s3(self) -> bool {
        matches!(self, Self::Nuthatch | Self::Earlier | Self::Restic | Self::Vykar)
    }

    /// Whether it takes part in the comparison of pruning.
    pub const fn prunes(self) -> bool {
        matches!(self, Self::Nuthatch | Self::Restic)
    }

    /// Its version output, or `None` if it is not installed. Peers are looked up on the `PATH`.
    pub fn version(self, nuthatch: &Path) -> Option<String> {
        let program = if self.is_peer() { self.name().as_ref() } else { nuthatch.as_os_str() };
        let flag = if self == Self::Restic { "version" } else { "--version" };
        let said = Command::new(program).arg(flag).output().ok()?;
        let said = String::from_utf8_lossy(&said.stdout).trim().to_owned();
        (!said.is_empty()).then_some(said)
    }

    /// Makes an empty repository below `parent`, or below `remote`. Nuthatch gets so many orchestrators.
    pub fn open(
        self,
        parent: &Path,
        releases: &Releases,
        orchestrators: usize,
        remote: Option<&Remote>,
    ) -> Result<Box<dyn Contender>, BenchError> {
        let work = &parent.join(self.name());
        tree::make_directory(work)?;
        let remote = remote.map(|remote| remote.below(self.name()));
        Ok(match self {
            Self::Nuthatch | Self::Earlier => {
                Box::new(Nuthatch::open(work, &releases.of(self)?, orchestrators, remote)?)
            }
            Self::Restic => Box::new(peers::restic(work, remote)?),
            Self::Rustic => Box::new(peers::rustic(work)?),
            Self::Borg => Box::new(peers::borg(work)?),
            Self::Vykar => Box::new(peers::vykar(work, remote)?),
            Self::Bupstash => Box::new(peers::bupstash(work)?),
        })
    }
}

/// A program with its repository.
pub trait Contender {
    /// Backs up `source`. No two backups have the same `label`.
    fn backup(&self, source: &Path, label: &str) -> Command;

    /// Enrolls a second client that shares the repository, and returns its backup of `source`. Only Nuthatch has one.
    fn second_backup(&self, _source: &Path) -> Result<Option<Command>, BenchError> {
        Ok(None)
    }

    /// Restores the backup that was given `label`, the newest, into the empty directory `target`.
    fn restore(&self, source: &Path, label: &str, target: &Path) -> Command;

    /// Sets a retention rule that keeps so many snapshots, if the tool has standing rules.
    fn keep_last(&self, _snapshots: u64) -> Result<(), BenchError> {
        Ok(())
    }

    /// The commands that forget all but the newest snapshots and free their space at once. Only the tools that
    /// [prune](Tool::prunes) have them here.
    fn forget_and_prune(&self) -> Vec<Command>;

    /// The path below `target` to which `source` is restored.
    fn restored(&self, source: &Path, target: &Path) -> PathBuf {
        target.join(source.strip_prefix("/").unwrap_or(source))
    }

    /// The directory of its local repository.
    fn stored(&self) -> PathBuf;

    /// The S3 location of its repository, if that is remote.
    fn remote(&self) -> Option<&Remote>;

    /// The size of its repository.
    fn stored_bytes(&self) -> Result<u64, BenchError> {
        let stored = self.stored();
        match self.remote() {
            Some(remote) => remote.bytes(),
            None => tree::bytes(&stored).map_err(|error| BenchError::about("look at", &stored, &error)),
        }
    }

    /// The process ids of its servers.
    fn servers(&self) -> Vec<u32> {
        Vec::new()
    }
}
