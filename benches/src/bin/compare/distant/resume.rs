//! Kills the restore of one large file at half, and measures what a second run downloads.

use std::{os::unix::fs::MetadataExt as _, path::Path};

use benches::{error::BenchError, process, target::Target};

use super::{lab::Lab, sources};
use crate::{measure::Ending, tree};

const BYTES: u64 = 1_000_000_000;

pub fn run(lab: &Lab<'_>) -> Result<Vec<Target>, BenchError> {
    let source = lab.path("source");
    let bytes = lab.scaled(BYTES);
    sources::noise(&source, bytes)?;
    let writers = lab.writers()?;
    sources::settle();
    for writer in &writers {
        writer.prepare(writer.backup_command(&source))?;
    }
    writers[0].await_leader()?;

    let earlier = lab.earlier_reader(&writers[0])?;
    let mut targets = Vec::new();
    for reader in writers.iter().chain(&earlier) {
        // Neither figure suffices, because a program may allocate the file ahead, or also write elsewhere.
        let written = |id| process::bytes_output(id).unwrap_or_default().min(allocated_bytes(&reader.target()));
        reader.empty_cache()?;
        let first = reader.measure(reader.restore_command(&source)?, lab.link(), |id| written(id) >= bytes / 2)?;
        first.print("restore until half");
        let is_timed_out = first.usage.seconds > reader.timeout.as_secs_f64();
        if is_timed_out || !matches!(first.ending, Ending::Killed) {
            return Err(BenchError(format!("the restore of {} could not be killed at half", reader.tool.name())));
        }

        let mut command = reader.restore_command(&source)?;
        if !reader.tool.is_peer() {
            command.args(["--overwrite", "if-changed"]);
        }
        let second = reader.restore_with("restore again", command, &source, lab.link())?;
        let share = second.counts.client.downloaded as f64 / bytes as f64;
        targets.push(second.target("second run's downloads / file", share, 0.55));
    }
    Ok(targets)
}

/// The disk space of the files below a directory that is being written.
fn allocated_bytes(root: &Path) -> u64 {
    let files = tree::files(root).unwrap_or_default();
    files.iter().filter_map(|name| root.join(name).metadata().ok()).map(|metadata| metadata.blocks() * 512).sum()
}
