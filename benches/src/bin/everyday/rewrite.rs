//! Compares `snapshot rewrite` with `restic rewrite`, for one file in many snapshots in the same storage.

use std::{
    fmt::{Display, Write as _},
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
    thread,
    time::Duration,
};

use benches::{
    error::BenchError,
    setting::{Report, Setting},
    target::Target,
};
use serde::Serialize;
use serde_json::{Value, json};

use crate::{
    site::{self, Site},
    tree::Tree,
};

const FILE_BYTES: usize = 1000;
/// The time for the checks and the publication that follow a commit. They would slow the next command down.
const SETTLE: Duration = Duration::from_secs(15);

/// Time the removal of one file from snapshots that each differ from the previous one in 1% of their files.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The number of files.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(100..=10_000_000))]
    files: u64,
    /// The number of snapshots. Their replacements must fit into the same day's limit.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=600))]
    snapshots: u64,
    /// The restic program.
    #[arg(long, default_value = "restic", value_name = "PROGRAM")]
    restic: PathBuf,
    #[command(flatten)]
    setting: Setting,
}

#[derive(Serialize)]
struct Run {
    seconds: f64,
    requests: u64,
    downloaded_bytes: u64,
}

#[derive(Serialize)]
struct Measured {
    files: u64,
    snapshots: u64,
    nuthatch: Run,
    restic: Run,
}

/// Runs the benchmark and prints its report.
pub fn run(arguments: &Arguments) -> ExitCode {
    arguments.setting.run("everyday", async |program: &Path, work: &Path| {
        let Arguments { files, snapshots, .. } = *arguments;
        let site = Site::start_counted(program, work)?;
        let secret = make_history(arguments, &site).await?;

        // Both programs keep the originals.
        tokio::time::sleep(SETTLE).await;
        let mut theirs = site.restic(&arguments.restic, &["rewrite", "--exclude"]);
        theirs.arg(&secret);
        let restic = time(&site, theirs, snapshots, |text| Some(text.matches("saved new snapshot").count() as u64))?;

        let mut ours = site.client(&["snapshot", "rewrite", "--yes", "--json", "--remove"]);
        ours.arg(&secret);
        let nuthatch =
            time(&site, ours, snapshots, |text| serde_json::from_str::<Value>(text).ok()?["rewritten"].as_u64())?;
        Ok(Measured { files, snapshots, nuthatch, restic })
    })
}

/// Backs the same versions up with both programs. Returns the path of a file that all have, and that is deleted by now.
async fn make_history(arguments: &Arguments, site: &Site) -> Result<PathBuf, BenchError> {
    let source = site.path("source");
    let tree = Tree::generate(&source, arguments.files, FILE_BYTES)?;
    let secret = tree.directory(arguments.files / 2).join("secret.txt");
    fs::write(&secret, "secret ".repeat(1000)).map_err(|error| BenchError::about("write", &secret, &error))?;
    site::run(site.restic(&arguments.restic, &["init"]))?;

    let changed = arguments.files / 100;
    for version in 0..arguments.snapshots {
        for number in version * changed..(version + 1) * changed {
            tree.write(number % arguments.files, version + 1)?;
        }
        let mut backup = site.restic(&arguments.restic, &["backup", "--no-scan"]);
        backup.arg(&source);
        let theirs = thread::spawn(move || site::run(backup));
        let ours = site.back_up(&source);
        theirs.join().map_err(|_| BenchError("the thread that runs restic has panicked".into()))??;
        ours?;
        // This lets a signal end the benchmark.
        tokio::task::yield_now().await;
    }

    fs::remove_file(&secret).map_err(|error| BenchError::about("remove", &secret, &error))?;
    Ok(secret)
}

/// Runs a rewrite, whose output must report `expected` new snapshots.
fn time(site: &Site, command: Command, expected: u64, count: fn(&str) -> Option<u64>) -> Result<Run, BenchError> {
    site.take_traffic();
    let (text, elapsed) = site::run(command)?;
    let traffic = site.take_traffic();
    if count(&text) != Some(expected) {
        return Err(BenchError(format!("a rewrite has not made {expected} snapshots: {text}")));
    }
    Ok(Run { seconds: elapsed.as_secs_f64(), requests: traffic.requests, downloaded_bytes: traffic.downloaded })
}

impl Report for Measured {
    fn text(&self) -> impl Display {
        let Self { files, snapshots, nuthatch, restic } = self;
        let target = Target::new("time / restic's", nuthatch.seconds / restic.seconds, 1.0);
        let mut text = format!("one file is removed from {snapshots} snapshots of {files} files\n{target}");
        for (program, Run { seconds, requests, downloaded_bytes }) in [("nuthatch", nuthatch), ("restic", restic)] {
            let megabytes = *downloaded_bytes as f64 / 1e6;
            _ = write!(text, "\n  {program:<9}{seconds:7.2} s, {requests:6} requests, {megabytes:8.1} MB");
        }
        text
    }

    fn json(&self) -> impl Display {
        json!(self)
    }
}
