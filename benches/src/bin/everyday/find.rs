//! Compares `find` over many similar snapshots with `restic find` over the same history in the same storage.

use std::{
    fmt::{Display, Write as _},
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::{Command, ExitCode, Stdio},
    thread,
    time::{Duration, Instant},
};

use benches::{
    error::BenchError,
    setting::{Report, Setting},
    target::Target,
};
use serde::Serialize;
use serde_json::json;

use crate::{
    site::{self, Site},
    tree::{FILES_PER_DIRECTORY, Tree},
};

/// Matches one file in a thousand.
const PATTERN: &str = "file-*000.dat";
/// The end of each line of output that names a match.
const MATCH_SUFFIX: &str = "000.dat";
const FILE_BYTES: usize = 64;
/// The time for the checks and the publication that follow a backup, whose requests would be counted too.
const SETTLE: Duration = Duration::from_secs(15);

/// Time `find` and `restic find` over snapshots that each differ from the previous one in a part of their files.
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
    /// The seeds that choose the changed files, separated by commas. Each has a history of its own.
    #[arg(long, default_value = "1", value_delimiter = ',')]
    seeds: Vec<u64>,
    /// The restic program.
    #[arg(long, default_value = "restic", value_name = "PROGRAM")]
    restic: PathBuf,
    /// Another build of nuthatch, which also searches from the storage.
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    #[command(flatten)]
    setting: Setting,
}

/// One search.
#[derive(Serialize)]
struct Run {
    seconds: f64,
    first_match_seconds: f64,
    requests: u64,
    downloaded_bytes: u64,
}

#[derive(Serialize)]
struct Row {
    seed: u64,
    source: &'static str,
    nuthatch: Run,
    restic: Run,
    baseline: Option<Run>,
}

#[derive(Serialize)]
struct Measured {
    files: u64,
    snapshots: u64,
    percent: u64,
    scatter: bool,
    rows: Vec<Row>,
}

/// Runs the benchmark and prints its report.
pub fn run(arguments: &Arguments) -> ExitCode {
    arguments.setting.run("everyday", async |program: &Path, work: &Path| {
        let Arguments { files, snapshots, percent, scatter, .. } = *arguments;
        let mut rows = Vec::new();
        for &seed in &arguments.seeds {
            let site = Site::start_counted(program, &work.join(format!("seed-{seed}")))?;
            make_history(arguments, &site, seed).await?;
            tokio::time::sleep(SETTLE).await;
            rows.extend(search(arguments, &site, seed)?);
        }
        Ok(Measured { files, snapshots, percent, scatter, rows })
    })
}

async fn make_history(arguments: &Arguments, site: &Site, seed: u64) -> Result<(), BenchError> {
    let source = site.path("source");
    let tree = Tree::generate(&source, arguments.files, FILE_BYTES)?;
    site::run(site.restic(&arguments.restic, &["init"]))?;
    let changed = arguments.files * arguments.percent / 100;
    for version in 0..arguments.snapshots {
        for number in version * changed..(version + 1) * changed {
            let file = if arguments.scatter { random(seed, number) } else { random(seed, 0).wrapping_add(number) };
            tree.write(file % arguments.files, version)?;
        }
        let backup = site.restic(&arguments.restic, &["backup", "--no-scan", "source"]);
        let theirs = thread::spawn(move || site::run(backup));
        let ours = site.back_up(&source);
        theirs.join().map_err(|_| BenchError("the thread that runs restic has panicked".into()))??;
        ours?;
        // This lets a signal end the benchmark.
        tokio::task::yield_now().await;
    }
    Ok(())
}

fn random(seed: u64, number: u64) -> u64 {
    let mut bytes = [0; 8];
    blake3::Hasher::new().update(&seed.to_le_bytes()).update(&number.to_le_bytes()).finalize_xof().fill(&mut bytes);
    u64::from_le_bytes(bytes)
}

/// Searches with the caches as the backups have left them, and then with empty ones.
fn search(arguments: &Arguments, site: &Site, seed: u64) -> Result<[Row; 2], BenchError> {
    let expected = (arguments.files - 1) / 1000 * arguments.snapshots;
    // A row has the id, the date, the time, the zone, and then the number of snapshots.
    let ours = |command| time(site, command, expected, |row| row.split_whitespace().nth(4)?.parse().ok());
    let theirs = |options: &[&str]| {
        let command = site.restic(&arguments.restic, &[&["find", "--no-lock", PATTERN][..], options].concat());
        time(site, command, expected, |_| Some(1))
    };
    let from_storage = [&["find", PATTERN, "--data-dir", "client"][..], &site.storage_options()].concat();
    let baseline = |program: &PathBuf| {
        let mut command = Command::new(program);
        command.args(&from_storage).current_dir(site.path("."));
        ours(command)
    };
    let restic = theirs(&[])?;
    let cached =
        Row { seed, source: "cache", nuthatch: ours(site.client(&["find", PATTERN]))?, restic, baseline: None };
    let uncached = Row {
        seed,
        source: "storage",
        nuthatch: ours(site.client(&from_storage))?,
        // With --no-cache, restic would fetch each directory again for every snapshot.
        restic: theirs(&["--cache-dir", "empty-cache"])?,
        baseline: arguments.baseline.as_ref().map(baseline).transpose()?,
    };
    Ok([cached, uncached])
}

/// Runs a search, which must find `expected` pairs of a file and a snapshot. `count` gives the pairs in one line.
fn time(site: &Site, mut command: Command, expected: u64, count: fn(&str) -> Option<u64>) -> Result<Run, BenchError> {
    let name = format!("{:?}", command.get_program());
    let failed = |error| BenchError(format!("cannot run {name}: {error}"));
    let (reader, writer) = std::io::pipe().map_err(failed)?;
    command.env("TZ", "UTC").stdin(Stdio::null()).stdout(writer.try_clone().map_err(failed)?).stderr(writer);
    site.take_traffic();
    let started = Instant::now();
    let mut child = command.spawn().map_err(failed)?;
    // The command holds the pipe open.
    drop(command);
    let mut first = None;
    let mut found = 0;
    let mut last = String::new();
    for line in BufReader::new(reader).lines().map_while(Result::ok) {
        if line.ends_with(MATCH_SUFFIX) {
            first.get_or_insert_with(|| started.elapsed());
            found += count(&line).unwrap_or(0);
        }
        last = line;
    }
    let status = child.wait().map_err(failed)?;
    let elapsed = started.elapsed();
    let traffic = site.take_traffic();
    if !status.success() || found != expected {
        return Err(BenchError(format!("{name} found {found} of {expected} matches ({status}): {last}")));
    }
    Ok(Run {
        seconds: elapsed.as_secs_f64(),
        first_match_seconds: first.unwrap_or(elapsed).as_secs_f64(),
        requests: traffic.requests,
        downloaded_bytes: traffic.downloaded,
    })
}

impl Report for Measured {
    fn text(&self) -> impl Display {
        let Self { files, snapshots, percent, scatter, rows } = self;
        let changes = if *scatter { "scattered at random" } else { "in neighboring directories" };
        let mut text = format!(
            "{files} files, {FILES_PER_DIRECTORY} in each directory; {snapshots} snapshots that differ in {percent}% \
             of the files, {changes}"
        );
        for Row { seed, source, nuthatch, restic, baseline } in rows {
            let name = format!("seed {seed}, from the {source}: time / restic's");
            _ = write!(text, "\n{}", Target::new(name, nuthatch.seconds / restic.seconds, 0.5));
            let baseline = baseline.as_ref().map(|run| ("baseline", run));
            for (program, run) in [("nuthatch", nuthatch), ("restic", restic)].into_iter().chain(baseline) {
                _ = write!(
                    text,
                    "\n  {program:<9}{:7.2} s, first match {:6.2} s, {:6} requests, {:8.1} MB",
                    run.seconds,
                    run.first_match_seconds,
                    run.requests,
                    run.downloaded_bytes as f64 / 1e6
                );
            }
        }
        text
    }

    fn json(&self) -> impl Display {
        json!(self)
    }
}
