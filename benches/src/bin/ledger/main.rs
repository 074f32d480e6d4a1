//! Rebuilds a lost cluster from the backup of a very large ledger. Reports the cost of the rebuild, and of running an
//! orchestrator with that ledger.
//!
//! `just ledger` builds what it needs and runs it; by hand:
//! `cargo build --profile dist -p node && cargo run --profile dist -p benches --bin ledger -- --help`.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a benchmark measures the real machine"
)]

mod fleet_report;
mod hourly;
mod measure;
mod report;

use std::{process::ExitCode, time::Duration};

use benches::setting::Setting;
use clap::Parser;

/// Begin a cluster again from the backup of a large ledger.
///
/// Orchestrators and storage are processes of the release program, on 127.0.0.1, with their
/// data in a temporary directory. A small cluster is founded, and its ledger's backup is
/// written anew with clients and snapshots that never were; then its orchestrators are lost,
/// `nuthatch cluster rebuild` makes three others of that backup, and these are put to work.
/// A million snapshots take 3 GiB there.
///
/// All of them share this machine's cores: figures of time are those of everything together.
#[derive(Debug, Parser)]
#[command(name = "ledger")]
struct Arguments {
    /// How many clients are in the ledger.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    clients: u64,
    /// How many snapshots, of all clients together.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(0..=10_000_000))]
    snapshots: u64,
    /// How many of their commits lie in the storage, as far as a listing goes. The more, the
    /// longer this takes to begin: each is a file.
    #[arg(long, default_value_t = 20_000)]
    listed: u64,
    /// How many backups are made. The ledger's snapshot is written each 2,000 entries of the log: with fewer than
    /// 700 it may be left out of what they cost.
    #[arg(long, default_value_t = 700, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    backups: u64,
    /// For how long the idle cluster is watched, in seconds.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=3600))]
    idle: u64,
    /// After how many minutes one step counts as failed.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    minutes: u64,
    /// Measure only `nuthatch report`, on the rebuilt cluster.
    #[arg(long)]
    report: bool,
    /// Measure the steady state of hourly machines instead, with so many records for each client: about 1000.
    #[arg(
        long,
        value_name = "RECORDS",
        value_parser = clap::value_parser!(u64).range(1..=100_000),
        conflicts_with_all = ["snapshots", "listed", "backups", "report"],
    )]
    hourly: Option<u64>,
    /// How many orchestrators hold the ledger of --hourly. Each takes the memory for all of it.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=3), requires = "hourly")]
    orchestrators: u8,
    #[command(flatten)]
    setting: Setting,
}

impl Arguments {
    fn timeout(&self) -> Duration {
        Duration::from_secs(60 * self.minutes)
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(records) = arguments.hourly {
        let measure = async |nuthatch: &_, work: &_| hourly::measure(&arguments, records, nuthatch, work).await;
        return arguments.setting.run("ledger", measure);
    }
    if arguments.report {
        return arguments
            .setting
            .run("ledger", async |nuthatch, work| measure::report(&arguments, nuthatch, work).await);
    }
    arguments.setting.run("ledger", async |nuthatch, work| measure::measure(&arguments, nuthatch, work).await)
}
