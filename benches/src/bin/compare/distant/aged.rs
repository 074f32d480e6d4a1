//! Restores a snapshot whose files and directories many backups wrote, before and after a prune.

use std::{
    path::{Path, PathBuf},
    thread,
};

use benches::{error::BenchError, target::Target};

use super::{
    lab::Lab,
    row::{Row, beside_restic, megabytes},
    sources,
    subject::Subject,
};
use crate::{
    corpus::{self, Draws},
    tree,
};

const FILES: u64 = 20_000;
/// A backup trusts the timestamps of a file that is two seconds old.
const EDIT_AGE_SECS: u64 = 3;
/// A client reaches its rate limit after about 200 backups in a row. A restart of the orchestrator resets the limit.
const BACKUPS_PER_RESTART: u64 = 50;

pub fn run(lab: &Lab<'_>) -> Result<Vec<Target>, BenchError> {
    let source = lab.path("source");
    sources::corpus(&source, lab.scaled(FILES))?;
    let mut writers = lab.writers()?;
    write_history(&mut writers, &source, lab.arguments.backups)?;
    let earlier = lab.earlier_reader(&writers[0])?;

    let restore_all = |step: &str| -> Result<Vec<Target>, BenchError> {
        writers[0].await_leader()?;
        let mut rows = Vec::new();
        for reader in writers.iter().chain(&earlier) {
            rows.push(reader.restore(step, &source, lab.link())?);
        }
        let mut targets = beside_restic(&rows, &format!("{step}: bytes"), Row::bytes, 1.2);
        targets.extend(beside_restic(&rows, &format!("{step}: requests"), Row::requests, 2.0));
        targets.extend(beside_restic(&rows, &format!("{step}: time"), Row::seconds, 0.7));
        Ok(targets)
    };
    let mut targets = restore_all("aged restore")?;
    writers.iter().try_for_each(prune)?;
    targets.extend(restore_all("pruned restore")?);
    Ok(targets)
}

fn write_history(writers: &mut [Subject], source: &Path, backups: u64) -> Result<(), BenchError> {
    let cannot_edit = |error| BenchError::about("edit", source, &error);
    let files: Vec<PathBuf> = tree::files(source).map_err(cannot_edit)?.iter().map(|name| source.join(name)).collect();
    let mut draws = Draws::new(1, "history");
    back_up_together(writers, source, EDIT_AGE_SECS)?;
    for done in 1..backups {
        if done.is_multiple_of(BACKUPS_PER_RESTART) {
            eprintln!("{done} of {backups} backups are done");
            writers.iter_mut().try_for_each(Subject::restart)?;
        }
        corpus::rewrite_some(&files, &mut draws).map_err(cannot_edit)?;
        back_up_together(writers, source, EDIT_AGE_SECS)?;
    }
    Ok(())
}

/// Backs up with all programs at once, without the delay. To Nuthatch, the edits look so many seconds old.
pub fn back_up_together(writers: &[Subject], source: &Path, edit_age_secs: u64) -> Result<(), BenchError> {
    let back_up = |writer: &Subject| {
        let mut command = writer.backup_command(source);
        if !writer.tool.is_peer() {
            sources::age_edits(&mut command, edit_age_secs);
        }
        writer.prepare(command)
    };
    thread::scope(|scope| {
        let threads: Vec<_> = writers.iter().map(|writer| scope.spawn(move || back_up(writer))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| BenchError("a backup panicked".into()))?)
    })
}

fn prune(writer: &Subject) -> Result<(), BenchError> {
    let who = writer.tool.name();
    let before = writer.contender().stored_bytes()?;
    for command in writer.contender().forget_and_prune() {
        writer.prepare(command)?;
    }
    let after = writer.contender().stored_bytes()?;
    println!("The prune of {who} left {:.1} of {:.1} MB.", megabytes(after), megabytes(before));
    if after < before { Ok(()) } else { Err(BenchError(format!("the prune of {who} freed nothing"))) }
}
