//! Measures the rate of backups that a cluster completes, and the costs that grow with its age.
//!
//! `just history` builds what it needs and runs it. `benches/README.md` describes the method.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a benchmark measures the real machine"
)]

/// The product uses this allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

mod age;
mod alone;
mod clients;
mod copy;
mod kit;
mod progress;
mod rate;
mod stage;
mod table;

use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

use benches::{error::BenchError, process, setting::Setting};
use clap::{Parser, ValueEnum, value_parser};
use protocol::record::Trust;

use self::table::{Column, Table};

/// Sockets for the connections of clients and orchestrators, each of which the relay holds twice.
const SOCKETS: u64 = 2048;

/// Measure the rate of backups, and the costs that grow with a cluster's age.
///
/// Each part starts three orchestrators and a storage as processes of the program, on 127.0.0.1. The clients run the
/// product's code in this process. Each figure is printed to standard error as soon as it is known, and the table follows
/// at the end. A part that fails does not stop the others.
#[derive(Debug, Parser)]
#[command(name = "history")]
struct Arguments {
    /// Also measure this program. It must be of the same release, because the clients refuse an older cluster.
    #[arg(long, value_name = "PROGRAM")]
    against: Option<PathBuf>,
    /// The parts to run, in this order.
    #[arg(long, value_name = "PARTS", value_delimiter = ',', default_value = "rate,strangers,age,alone,kit,copy")]
    only: Vec<Part>,
    /// The seconds after which a part has failed.
    #[arg(long, value_name = "SECONDS", default_value_t = 900, value_parser = value_parser!(u64).range(1..=86_400))]
    timeout: u64,

    /// rate, strangers: the number of clients.
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u32).range(1..=10_000))]
    clients: u32,
    /// rate, strangers, alone: the milliseconds that each request to the storage takes longer.
    #[arg(long, value_name = "MS", default_value_t = 30, value_parser = value_parser!(u64).range(0..=1000))]
    delay_ms: u64,
    /// rate: the backups that the clients start each second.
    #[arg(long, value_name = "RATE", default_value_t = 8, value_parser = value_parser!(u32).range(1..=1000))]
    offered: u32,
    /// strangers: the backups that the clients start each second.
    #[arg(long, value_name = "RATE", default_value_t = 5, value_parser = value_parser!(u32).range(1..=1000))]
    offered_strangers: u32,
    /// rate, strangers: the duration of the load.
    #[arg(long, default_value_t = 25, value_parser = value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// rate, strangers: the seconds after the load at which the remaining backups count as a backlog.
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = value_parser!(u64).range(1..=3600))]
    drain: u64,

    /// age: the two ages, in days.
    #[arg(long, num_args = 2, default_values_t = [45, 360], value_parser = value_parser!(u64).range(1..=3650))]
    days: Vec<u64>,
    /// age: the number of clients. Each has 24 records for every day.
    #[arg(long, value_name = "CLIENTS", default_value_t = 200, value_parser = value_parser!(u32).range(1..=10_000))]
    aged_clients: u32,
    /// age: the number of backups whose CPU time is measured, at four a second.
    #[arg(long, value_name = "BACKUPS", default_value_t = 40, value_parser = value_parser!(u32).range(1..=100_000))]
    aged_backups: u32,
    /// age: the seconds for which the idle leader is watched.
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = value_parser!(u64).range(1..=3600))]
    idle: u64,

    /// kit: the number of commits of the client.
    #[arg(long, default_value_t = 20_000, value_parser = value_parser!(u64).range(1..=1_000_000))]
    commits: u64,
    /// kit: the number of those that are not purged.
    #[arg(long, value_name = "COMMITS", default_value_t = 85, value_parser = value_parser!(u64).range(1..))]
    unpurged: u64,

    /// copy: the two numbers of commits, the smaller first.
    #[arg(long, value_name = "COMMITS", num_args = 2, default_values_t = [20_000, 200_000])]
    copied: Vec<u64>,

    #[command(flatten)]
    setting: Setting,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Part {
    /// Throughput, latency, requests and CPU time in an ordinary domain.
    Rate,
    /// Throughput in a domain of strangers.
    Strangers,
    /// Requests for a backup of the only client.
    Alone,
    /// Ledger backup, memory and CPU time at two ages.
    Age,
    /// Requests of a restore with the recovery kit.
    Kit,
    /// Requests and memory of a copy's round with nothing to do.
    Copy,
}

/// The inputs of one part for one program.
struct Trial<'a> {
    arguments: &'a Arguments,
    program: &'a Path,
    work: PathBuf,
    timeout: Duration,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut has_failed = false;
    let code = arguments.setting.run("history", async |nuthatch, work| {
        let table = measure(&arguments, nuthatch, work).await?;
        has_failed = table.has_failures();
        Ok(table)
    });
    if has_failed { ExitCode::FAILURE } else { code }
}

async fn measure(arguments: &Arguments, nuthatch: &Path, work: &Path) -> Result<Table, BenchError> {
    if arguments.unpurged > arguments.commits || !arguments.copied.is_sorted() {
        return Err(BenchError("--unpurged must not exceed --commits, and --copied takes the smaller first".into()));
    }
    process::raise_descriptors(SOCKETS)?;
    let programs: Vec<&Path> = [nuthatch].into_iter().chain(arguments.against.as_deref()).collect();
    let mut table = Table(programs.iter().map(|program| Column::of(program)).collect::<Result<_, _>>()?);

    for part in &arguments.only {
        for (number, (program, column)) in programs.iter().zip(&mut table.0).enumerate() {
            let name = format!("{part:?}").to_lowercase();
            let work = work.join(format!("{name}-{number}"));
            let trial = Trial { arguments, program, work, timeout: Duration::from_secs(arguments.timeout) };
            let began = Instant::now();
            let ended = tokio::time::timeout(trial.timeout, Box::pin(run(*part, &trial, column))).await;
            let ended = ended.unwrap_or_else(|_| Err(BenchError("it has not ended within --timeout".into())));
            if let Err(error) = ended {
                column.fail(&name, &error);
            }
            column.log(format_args!("the part {name} took {:.0} s", began.elapsed().as_secs_f64()));
            if !arguments.setting.keeps_data() {
                // This frees the memory of a tmpfs early. Whatever remains is removed at the end.
                let _ = fs::remove_dir_all(&trial.work);
            }
        }
    }
    Ok(table)
}

async fn run(part: Part, trial: &Trial<'_>, column: &mut Column) -> Result<(), BenchError> {
    match part {
        Part::Rate => Box::pin(rate::measure(trial, Trust::Trusting, column)).await,
        Part::Strangers => Box::pin(rate::measure(trial, Trust::Untrusting, column)).await,
        Part::Alone => Box::pin(alone::measure(trial, column)).await,
        Part::Age => Box::pin(age::measure(trial, column)).await,
        Part::Kit => Box::pin(kit::measure(trial, column)).await,
        Part::Copy => Box::pin(copy::measure(trial, column)).await,
    }
}
