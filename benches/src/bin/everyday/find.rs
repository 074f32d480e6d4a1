//! Compares the time of `find` over many similar snapshots with its time over one.

use std::{fmt::Display, path::Path, process::ExitCode, time::Duration};

use benches::{
    error::BenchError,
    setting::{Report, Setting},
};
use serde_json::{Value, json};

use crate::{
    site::{self, Site},
    tree::{FILES_PER_DIRECTORY, Tree},
};

/// Matches one file in a thousand.
const PATTERN: &str = "file-*000.dat";
const FILE_BYTES: usize = 64;
/// A backup reads a file again if it had changed in the two seconds before the previous one, which changes the tree.
const SETTLE: Duration = Duration::from_secs(3);

/// Time `find` over one snapshot, and over many that each differ from the previous one in a part of their files.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The number of files.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(2000..=10_000_000))]
    files: u64,
    /// The number of snapshots.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(2..=10_000))]
    snapshots: u64,
    /// The percentage of the files that change between two snapshots.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
    percent: u64,
    /// Change files at random all over the tree, instead of in neighboring directories. With 100 files in a directory,
    /// 1% of the files then changes 63% of the directories.
    #[arg(long)]
    scatter: bool,
    /// The number of runs of each search, of which the median counts.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
    runs: u64,
    #[command(flatten)]
    setting: Setting,
}

/// The median seconds of one search.
struct Times {
    /// With the client's cache.
    cached: f64,
    /// With `--from-storage`, which starts with an empty cache.
    uncached: f64,
}

struct Measured {
    files: u64,
    snapshots: u64,
    percent: u64,
    scatter: bool,
    one: Times,
    all: Times,
}

/// Runs the benchmark and prints its report.
pub fn run(arguments: &Arguments) -> ExitCode {
    arguments.setting.run("everyday", async |program: &Path, work: &Path| measure(arguments, program, work).await)
}

async fn measure(arguments: &Arguments, program: &Path, work: &Path) -> Result<Measured, BenchError> {
    let Arguments { files, snapshots, percent, scatter, runs, .. } = *arguments;
    let site = Site::start(program, work)?;
    let source = site.path("source");
    let tree = Tree::generate(&source, files, FILE_BYTES)?;
    tokio::time::sleep(SETTLE).await;
    site.back_up(&source)?;
    let one = time_searches(&site, files, 1, runs)?;
    let changed = files * percent / 100;
    for version in 1..snapshots {
        for number in version * changed..(version + 1) * changed {
            let file = if scatter { random(number) } else { number };
            tree.write(file % files, version)?;
        }
        // This also lets a signal end the benchmark.
        tokio::time::sleep(SETTLE).await;
        site.back_up(&source)?;
    }
    let all = time_searches(&site, files, snapshots, runs)?;
    Ok(Measured { files, snapshots, percent, scatter, one, all })
}

fn random(number: u64) -> u64 {
    let mut bytes = [0; 8];
    blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(&mut bytes);
    u64::from_le_bytes(bytes)
}

fn time_searches(site: &Site, files: u64, snapshots: u64, runs: u64) -> Result<Times, BenchError> {
    let median = |options: &[&str]| {
        let mut times = Vec::new();
        for _ in 0..runs {
            let mut command = site.client(&["find", PATTERN, "--json"]);
            command.args(options);
            let (output, elapsed) = site::run(command)?;
            let last = output.lines().last().unwrap_or_default();
            let totals: Value = serde_json::from_str(last).unwrap_or_default();
            if totals["paths"] != (files - 1) / 1000 || totals["snapshots_searched"] != snapshots {
                return Err(BenchError(format!("the search gave a wrong result: {last}")));
            }
            times.push(elapsed);
        }
        times.sort_unstable();
        Ok(times[times.len() / 2].as_secs_f64())
    };
    Ok(Times { cached: median(&[])?, uncached: median(&site.storage_options())? })
}

impl Report for Measured {
    fn text(&self) -> impl Display {
        let Self { files, snapshots, percent, scatter, one, all } = self;
        let changes = if *scatter { "scattered at random" } else { "in neighboring directories" };
        let row = |name: &str, one: f64, all: f64| format!("{name:<14} {one:>8.3} s {all:>8.3} s {:>6.2}", all / one);
        format!(
            "{files} files, {FILES_PER_DIRECTORY} in each directory; {snapshots} snapshots that differ in {percent}% \
             of the files, {changes}\n{:<14} {:>10} {:>10} {:>6}\n{}\n{}",
            "",
            "one",
            "all",
            "ratio",
            row("local cache", one.cached, all.cached),
            row("from storage", one.uncached, all.uncached),
        )
    }

    fn json(&self) -> impl Display {
        let times = |one: f64, all: f64| json!({ "one_s": one, "all_s": all, "ratio": all / one });
        json!({
            "files": self.files,
            "snapshots": self.snapshots,
            "percent": self.percent,
            "scatter": self.scatter,
            "cached": times(self.one.cached, self.all.cached),
            "from_storage": times(self.one.uncached, self.all.uncached),
        })
    }
}
