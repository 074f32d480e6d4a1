//! Measures Nuthatch on distant storage: the sequential round trips of an unchanged backup, and many small files
//! against one file with the same bytes.

use std::{
    fs::{self, File},
    io,
    path::Path,
    thread,
    time::Duration,
};

use benches::{error::BenchError, target::Target};

use crate::{
    contender::Contender as _,
    corpus::{self, Part},
    measure,
    nuthatch::Nuthatch,
    remote::Remote,
    round::Round,
    tree,
};

/// The small files are this fraction of the tree corpus: 10,000 files at scale 1.
const TREE_DIVISOR: f64 = 6.0;
/// Unchanged backups, of which the median counts.
const REPEATS: usize = 3;
/// The orchestrators have finished with a backup when they have sent no request for this long.
const QUIET: Duration = Duration::from_millis(1500);
/// Bounds the wait for that, in case they never pause.
const QUIET_WAITS_MAX: usize = 20;

struct Measured {
    backup_seconds: f64,
    restore_seconds: f64,
    round_trips: u64,
}

/// Backs up and restores both sources, each in a cluster and a repository of its own.
pub fn run(round: &Round<'_>) -> Result<Vec<Target>, BenchError> {
    let remote = round.remote.as_ref().ok_or_else(|| BenchError("--distant needs --s3".into()))?;
    let small = round.work.join("source-small");
    let single = round.work.join("source-single");
    let files = corpus::make(Part::Tree, &small, round.seed, round.scale / TREE_DIVISOR)
        .and_then(|()| concatenate(&small, &single))
        .map_err(|error| BenchError::about("make the corpus in", round.work, &error))?;
    measure::settle(true);
    let one = measure_source(round, remote, "single", &single)?;
    let many = measure_source(round, remote, "small", &small)?;
    let name = |what: &str| format!("seed {}: {what}", round.seed);
    let ratio = |what: &str| name(&format!("{what}, {files} files / one file"));
    Ok(vec![
        Target::new(name("round trips in a row, one unchanged file"), one.round_trips as f64, 8.0),
        Target::new(name(&format!("round trips in a row, {files} unchanged files")), many.round_trips as f64, 8.0),
        Target::new(ratio("backup"), many.backup_seconds / one.backup_seconds, 1.3),
        Target::new(ratio("restore"), many.restore_seconds / one.restore_seconds, 1.3),
    ])
}

/// Joins all files below `from` into one file in the new directory `to`, and returns their number.
fn concatenate(from: &Path, to: &Path) -> io::Result<usize> {
    fs::create_dir(to)?;
    let files = tree::files(from)?;
    let mut joined = File::create_new(to.join("joined"))?;
    for file in &files {
        io::copy(&mut File::open(from.join(file))?, &mut joined)?;
    }
    Ok(files.len())
}

fn measure_source(round: &Round<'_>, remote: &Remote, name: &str, source: &Path) -> Result<Measured, BenchError> {
    let work = round.work.join(name);
    let cluster = Nuthatch::open(&work, round.nuthatch, round.orchestrators, Some(remote.below(name)))?;
    let log = work.join("measured.log");
    await_quiet(remote);
    let backup_seconds = measure::run(cluster.backup(source, "first"), &log)?.seconds;
    let mut unchanged = Vec::new();
    for repeat in 0..REPEATS {
        let before = await_quiet(remote);
        let usage = measure::run(cluster.backup(source, &repeat.to_string()), &log)?;
        unchanged.push((remote.round_trips() - before, usage.seconds));
    }
    unchanged.sort_by_key(|(round_trips, _)| *round_trips);
    let (round_trips, unchanged_seconds) = unchanged[REPEATS / 2];

    let target = round.target(name)?;
    await_quiet(remote);
    let restore_seconds = measure::run_to_disk(cluster.restore(source, "", &target), &log, &target)?.seconds;
    round.check("nuthatch", source, &cluster.restored(source, &target))?;
    eprintln!(
        "seed {} {name:6} backup {backup_seconds:.2} s, unchanged {unchanged_seconds:.2} s, restore {restore_seconds:.2} s",
        round.seed
    );
    Ok(Measured { backup_seconds, restore_seconds, round_trips })
}

/// Waits until the storage and the disk are idle, and returns the round trips so far.
fn await_quiet(remote: &Remote) -> u64 {
    for _ in 0..QUIET_WAITS_MAX {
        let before = remote.round_trips();
        thread::sleep(QUIET);
        if remote.round_trips() == before {
            break;
        }
    }
    measure::settle(false);
    remote.round_trips()
}
