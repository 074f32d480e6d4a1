//! Measures old, large and distant backups beside restic and an earlier release, on MinIO behind a counting relay.
//!
//! Each case prints its measurements as it takes them, and returns its targets. A case that fails does not stop the rest.

mod aged;
mod agent;
mod databases;
mod directories;
mod growth;
mod idle;
mod lab;
mod large;
mod memory;
mod resume;
mod round_trips;
mod row;
mod slow_files;
mod slow_mount;
mod sources;
mod subject;
mod transfer;
mod verify;

use std::{path::PathBuf, time::Instant};

use benches::{
    error::BenchError,
    target::{self, Target},
};
use clap::ValueEnum;

use self::lab::Lab;
use crate::{contender::Tool, lineup::Releases, measure, prune::KEPT};

/// Measure old, large and distant backups.
///
/// Each case starts MinIO on 127.0.0.1, behind a relay that delays, caps and counts. `minio` and `restic` must be on
/// the PATH.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The cases to run. Default: all but `agent`, `databases`, `large` and `idle`.
    cases: Vec<Case>,
    #[command(flatten)]
    releases: Releases,
    /// Leave out restic, and the targets that refer to it.
    #[arg(long)]
    no_restic: bool,
    /// Multiply the files, directories, chunks and bytes of each case by this.
    #[arg(long, default_value_t = 1.0, value_parser = crate::scale)]
    scale: f64,
    /// The number of backups in `aged`.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(KEPT + 1..=1000))]
    backups: u64,
    /// The number of daily backups after the first in `databases`.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=100))]
    days: u32,
    /// In `large`, run only the first backup and so many daily backups of the tree, without the image and the copy.
    #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u64).range(1..=365))]
    tree_days: Option<u64>,
    /// The time that each request and each new connection takes longer.
    #[arg(long, value_name = "MS", default_value_t = 75)]
    delay_ms: u32,
    /// The cap on each connection, in megabytes a second. 0 removes it.
    #[arg(long, value_name = "MB", default_value_t = 80)]
    rate: u32,
    /// In `transfer`, multiply the delay and divide the cap by this, so that the processor is not the limit.
    #[arg(long, value_name = "FACTOR", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=100))]
    stretch: u32,
    /// Kill a measured command after this time, and report what it has used.
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    timeout: u64,
    /// The directory for sources, repositories and restores, which take up to 10 GB. Default: the temporary directory.
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,
    /// A directory on a disk for the caches and restores of `memory`, because files in a tmpfs count against the limit.
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    disk_dir: PathBuf,
    /// The cgroup below which `memory` creates its own. Default: that of this process.
    #[arg(long, value_name = "DIR")]
    cgroup: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Case {
    /// Restore 20,000 files that many backups wrote, before and after a prune.
    Aged,
    /// Back up and restore 2 GB.
    Transfer,
    /// Verify one snapshot among two million chunks.
    Verify,
    /// Back up 300,000 directories twice, and count the downloads of the leader and the client.
    Directories,
    /// Kill the restore of a file of 1 GB at half, and repeat it.
    Resume,
    /// Back up 20,000 unchanged files on a file system that takes 1 ms for a call.
    SlowFiles,
    /// Compare the costs of 5,000 and 50,000 files, directories and chunks.
    Growth,
    /// Back up and restore under a memory limit of 256 MiB.
    Memory,
    /// Count the round trips of an unchanged backup, and compare 10,000 small files with one large file.
    RoundTrips,
    /// Repeat an unchanged backup by policy of 20,000 files, and then watch the idle agent for five minutes.
    Agent,
    /// Restore PostgreSQL's directory, its dump and an SQLite file after 30 daily backups. It needs root.
    Databases,
    /// Take a machine with a million files and a 20 GB image through a month, and one of a tenth of that size. It needs
    /// root and 35 GB.
    Large,
    /// Count the requests of an idle orchestrator for an hour.
    Idle,
}

impl Case {
    fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Whether it takes so long that it runs only if it is named.
    fn is_slow(self) -> bool {
        matches!(self, Self::Agent | Self::Databases | Self::Large | Self::Idle)
    }

    /// Whether it compares programs in rows.
    fn is_comparison(self) -> bool {
        !matches!(self, Self::Large | Self::Idle)
    }

    fn run(self, lab: &Lab<'_>) -> Result<Vec<Target>, BenchError> {
        match self {
            Self::Aged => aged::run(lab),
            Self::Transfer => transfer::run(lab),
            Self::Verify => verify::run(lab),
            Self::Directories => directories::run(lab),
            Self::Resume => resume::run(lab),
            Self::SlowFiles => slow_files::run(lab),
            Self::Growth => growth::run(lab),
            Self::Memory => memory::run(lab),
            Self::RoundTrips => round_trips::run(lab),
            Self::Agent => agent::run(lab),
            Self::Databases => databases::run(lab),
            Self::Large => large::run(lab),
            Self::Idle => idle::run(lab),
        }
    }
}

impl Arguments {
    /// The programs that take part, beginning with this project's.
    fn tools(&self) -> Vec<Tool> {
        let mut tools = vec![Tool::Nuthatch];
        if self.releases.against.is_some() {
            tools.push(Tool::Earlier);
        }
        if !self.no_restic {
            tools.push(Tool::Restic);
        }
        tools
    }
}

/// Runs the cases, and prints their results.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    for tool in arguments.tools() {
        let name = tool.name();
        let version = tool.version(&arguments.releases.of(tool)?.program);
        let version = version.ok_or_else(|| BenchError(format!("the program for {name} does not run: see --help")))?;
        println!("{name}: {version}");
    }

    let mut cases = arguments.cases.clone();
    if cases.is_empty() {
        cases.extend(Case::value_variants().iter().copied().filter(|case| !case.is_slow()));
    }
    let mut failed = Vec::new();
    for case in cases {
        let name = case.name();
        let began = Instant::now();
        println!("\n== {name}, at scale {} and load {:.1}", arguments.scale, measure::load());
        if case.is_comparison() {
            row::print_heading();
        }
        match Lab::start(arguments).and_then(|lab| case.run(&lab)) {
            Ok(targets) => println!("{}\nThe case took {} s.", target::table(&targets), began.elapsed().as_secs()),
            Err(BenchError(text)) => {
                eprintln!("{name}: {text}");
                failed.push(name);
            }
        }
    }
    if failed.is_empty() { Ok(()) } else { Err(BenchError(format!("these cases failed: {}", failed.join(", ")))) }
}
