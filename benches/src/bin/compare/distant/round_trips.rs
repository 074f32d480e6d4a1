//! Measures Nuthatch on distant storage: the sequential round trips of an unchanged backup, and many small files
//! against one file with the same bytes.

use std::{
    fs::{self, File},
    io,
    path::Path,
    time::Duration,
};

use benches::{error::BenchError, target::Target};

use super::{
    lab::{Lab, Link},
    sources,
};
use crate::{contender::Tool, nuthatch::ORCHESTRATORS, tree};

const FILES: u64 = 10_000;
/// The targets of this case are for this link.
const LINK: Link = Link { round_trip: Duration::from_millis(30), bytes_per_second: 0 };
/// Unchanged backups, of which the median counts.
const REPEATS: usize = 3;

struct Measured {
    backup_seconds: f64,
    restore_seconds: f64,
    round_trips: u64,
}

/// Backs up and restores both sources, each in a cluster and a repository of its own.
pub fn run(lab: &Lab<'_>) -> Result<Vec<Target>, BenchError> {
    let small = lab.path("source-small");
    let single = lab.path("source-single");
    sources::corpus(&small, lab.scaled(FILES))?;
    let files = concatenate(&small, &single).map_err(|error| BenchError::about("make", &single, &error))?;

    let one = measure_source(lab, "one file", &single)?;
    let many = measure_source(lab, "small files", &small)?;
    let ratio = |what: &str| format!("{what}, {files} files / one file");
    Ok(vec![
        Target::new("round trips in a row, one unchanged file", one.round_trips as f64, 8.0),
        Target::new(format!("round trips in a row, {files} unchanged files"), many.round_trips as f64, 8.0),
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

fn measure_source(lab: &Lab<'_>, name: &str, source: &Path) -> Result<Measured, BenchError> {
    let subject = lab.subject_in(&lab.path("subjects"), Tool::Nuthatch, ORCHESTRATORS.len())?;
    sources::settle();
    let backup = subject.back_up(&format!("{name}: backup"), source, LINK)?;

    let mut round_trips = Vec::new();
    for _ in 0..REPEATS {
        let unchanged = subject.back_up(&format!("{name}: unchanged"), source, LINK)?;
        if !unchanged.is_finished() {
            return Err(BenchError("an unchanged backup did not finish".into()));
        }
        round_trips.push(unchanged.round_trips);
    }
    round_trips.sort_unstable();

    let restore = subject.restore(&format!("{name}: restore"), source, LINK)?;
    Ok(Measured {
        backup_seconds: backup.seconds(),
        restore_seconds: restore.seconds(),
        round_trips: round_trips[REPEATS / 2],
    })
}
