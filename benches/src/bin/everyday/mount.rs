//! Compares `tar` through `nuthatch mount` with `tar` through `restic mount`.
//!
//! Each run uses a new mount, so the kernel has cached nothing of it. Nuthatch reads from the built-in storage over
//! HTTP. restic reads a repository in a local directory with a warm cache, which is its fastest setup.

use std::{
    fmt::{Display, Write as _},
    io,
    path::{Path, PathBuf},
    process::{Child, Command, ExitCode, Stdio},
    time::{Duration, Instant},
};

use benches::{
    error::BenchError,
    process,
    setting::{Report, Setting},
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::{
    site::{self, Site},
    tree::Tree,
};

const SMALL_FILE_BYTES: usize = 8 << 10;
const LARGE_FILE_BYTES: usize = 128 << 20;
const MOUNT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);

/// Time `tar` into a pipe through `nuthatch mount` and through `restic mount`. This needs FUSE and fusermount3.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The number of small files, of 8 KiB each.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    files: u64,
    /// The number of large files, of 128 MiB each.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    large_files: u64,
    /// The number of runs with each program, of which the median counts.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    runs: u64,
    /// The restic program.
    #[arg(long, default_value = "restic", value_name = "PROGRAM")]
    restic: PathBuf,
    #[command(flatten)]
    setting: Setting,
}

/// One run of `tar`.
#[derive(Clone, Copy)]
struct Run {
    seconds: f64,
    /// The peak resident memory of the process that serves the mount.
    peak_bytes: u64,
}

struct Row {
    name: &'static str,
    files: u64,
    archive_bytes: u64,
    nuthatch: Run,
    restic: Run,
}

struct Measured {
    restic_version: String,
    rows: Vec<Row>,
}

/// A process that serves a mount. Dropping it unmounts.
struct Mounted(Child);

impl Drop for Mounted {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            _ = kill_process(Pid::from_child(&self.0), Signal::INT);
            _ = self.0.wait();
        }
    }
}

/// Runs the benchmark and prints its report.
pub fn run(arguments: &Arguments) -> ExitCode {
    arguments.setting.run("everyday", async |program: &Path, work: &Path| measure(arguments, program, work).await)
}

async fn measure(arguments: &Arguments, program: &Path, work: &Path) -> Result<Measured, BenchError> {
    let site = Site::start(program, work)?;
    let source = site.path("source");
    let point = site.path("mount");
    let restic = |words: &[&str]| {
        let mut command = Command::new(&arguments.restic);
        command.args(words).env("RESTIC_PASSWORD", "benchmark").stdin(Stdio::null());
        command.env("RESTIC_REPOSITORY", site.path("restic")).env("RESTIC_CACHE_DIR", site.path("restic-cache"));
        command
    };
    let restic_version = site::run(restic(&["version"]))?.0.trim().to_owned();
    let parts = [("small", arguments.files, SMALL_FILE_BYTES), ("large", arguments.large_files, LARGE_FILE_BYTES)];
    for (name, files, file_bytes) in parts {
        Tree::generate(&source.join(name), files, file_bytes)?;
    }
    site.back_up(&source)?;
    site::run(restic(&["init"]))?;
    site::run(restic(&["backup", &source.to_string_lossy()]))?;
    std::fs::create_dir(&point).map_err(|error| BenchError::about("create", &point, &error))?;

    let mut rows = Vec::new();
    for (name, files, _) in parts {
        let original = source.join(name);
        let (archive_bytes, _) = tar(&original)?;
        let mounted = point.join("snapshots/latest").join(original.strip_prefix("/").unwrap_or(&original));
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        for _ in 0..arguments.runs {
            ours.push(time_tar(site.client(&["mount"]), &point, &mounted, archive_bytes).await?);
            theirs.push(time_tar(restic(&["mount"]), &point, &mounted, archive_bytes).await?);
        }
        rows.push(Row { name, files, archive_bytes, nuthatch: median(ours), restic: median(theirs) });
    }
    Ok(Measured { restic_version, rows })
}

fn median(mut runs: Vec<Run>) -> Run {
    runs.sort_by(|one, other| one.seconds.total_cmp(&other.seconds));
    runs[runs.len() / 2]
}

/// Mounts on `point`, and archives `directory` below it.
async fn time_tar(mut mount: Command, point: &Path, directory: &Path, expected_bytes: u64) -> Result<Run, BenchError> {
    let child = mount.arg(point).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let mut mounted = Mounted(child.map_err(|error| BenchError(format!("cannot run {mount:?}: {error}")))?);
    let deadline = Instant::now() + MOUNT_TIMEOUT;
    while !point.join("snapshots/latest").exists() {
        if Instant::now() > deadline || !matches!(mounted.0.try_wait(), Ok(None)) {
            return Err(BenchError(format!("{mount:?} did not mount: check that FUSE is available")));
        }
        tokio::time::sleep(POLL).await;
    }
    let (bytes, elapsed) = tar(directory)?;
    if bytes != expected_bytes {
        return Err(BenchError(format!("the archive through {mount:?} has {bytes} bytes, not {expected_bytes}")));
    }
    Ok(Run { seconds: elapsed.as_secs_f64(), peak_bytes: process::read_all(&[mounted.0.id()])?.peak })
}

/// Returns the length of the archive and the time. The output is a pipe, because for /dev/null, tar reads no data.
fn tar(directory: &Path) -> Result<(u64, Duration), BenchError> {
    let failed = |error: io::Error| BenchError::about("archive", directory, &error);
    let started = Instant::now();
    let mut command = Command::new("tar");
    command.args(["-c", "-f", "-", "-C"]).arg(directory).arg(".").stdout(Stdio::piped());
    let mut child = command.spawn().map_err(failed)?;
    let bytes = child.stdout.take().map_or(Ok(0), |mut archive| io::copy(&mut archive, &mut io::sink()));
    if child.wait().map_err(failed)?.success() {
        Ok((bytes.map_err(failed)?, started.elapsed()))
    } else {
        Err(failed(io::Error::other("tar failed")))
    }
}

impl Report for Measured {
    fn text(&self) -> impl Display {
        let mut text = format!("tar through a mount, with the mount's peak memory; {}", self.restic_version);
        let cell = |run: &Run| format!("{:.2} s, {} MB", run.seconds, run.peak_bytes / 1_000_000);
        for Row { name, files, archive_bytes, nuthatch, restic } in &self.rows {
            _ = write!(
                text,
                "\n{files:>8} {name} files, {:>5} MB: nuthatch {}; restic {}; {:.2} times as fast",
                archive_bytes / 1_000_000,
                cell(nuthatch),
                cell(restic),
                restic.seconds / nuthatch.seconds,
            );
        }
        text
    }

    fn json(&self) -> impl Display {
        let run = |run: &Run| json!({ "seconds": run.seconds, "peak_bytes": run.peak_bytes });
        let rows = self.rows.iter().map(|row| {
            json!({
                "name": row.name,
                "files": row.files,
                "archive_bytes": row.archive_bytes,
                "nuthatch": run(&row.nuthatch),
                "restic": run(&row.restic),
            })
        });
        json!({ "restic_version": self.restic_version, "trees": rows.collect::<Vec<Value>>() })
    }
}
