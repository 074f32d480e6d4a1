//! Times forgetting and pruning: every contender backs up the same history, and then removes all but its end.
//!
//! Invariant: a time counts only if the repository has shrunk, and its newest snapshot still restores identically.

use std::fs;

use benches::error::BenchError;
use serde::Serialize;

use crate::{
    contender::{Contender, Tool},
    corpus, measure,
    round::{Round, check},
    tree,
};

/// The snapshots that stay.
pub const KEPT: u64 = 3;
/// The percentage of unused data that may stay. It is restic's default.
pub const MAX_UNUSED: u8 = 5;

/// The cost and the result of one contender's forget and prune.
#[derive(Debug, Serialize)]
pub struct Pruned {
    seed: u64,
    part: String,
    who: &'static str,
    seconds: f64,
    /// The processor time of its commands and its servers. An S3 server is not counted.
    cpu_seconds: f64,
    bytes_before: u64,
    bytes_after: u64,
    /// The load average when it ended.
    load: f64,
}

/// Makes a history of so many snapshots, with an edit between any two, and prunes it.
pub fn run(round: &Round<'_>, snapshots: u64) -> Result<Vec<Pruned>, BenchError> {
    let source = round.work.join("source");
    let at_source = |error| BenchError::about("make the corpus", &source, &error);
    corpus::make(round.part, &source, round.seed, round.scale).map_err(at_source)?;
    let contenders = round.contenders()?;
    // Under a rule, the leader compares each snapshot right after its backup, as in daily use.
    for (_, contender) in &contenders {
        contender.keep_last(snapshots)?;
    }
    for number in 1..=snapshots {
        if number > 1 {
            corpus::edit(round.part, &source, round.seed.wrapping_add(number << 32)).map_err(at_source)?;
        }
        // The next backup would read a file again that has only just changed, and store its directory twice.
        measure::settle(true);
        for (who, contender) in &contenders {
            measure::run(contender.backup(&source, &number.to_string()), &round.work.join(format!("{who}.log")))?;
        }
        eprintln!("seed {} {}: snapshot {number} of {snapshots}", round.seed, round.part);
    }
    let mut all = Vec::new();
    for (who, contender) in &contenders {
        all.push(prune(round, who, &**contender)?);
    }
    for (who, contender) in &contenders {
        let target = round.work.join(format!("restored-{who}"));
        fs::create_dir(&target).map_err(|error| BenchError::about("make", &target, &error))?;
        let restore = contender.restore(&source, &snapshots.to_string(), &target);
        measure::run(restore, &round.work.join(format!("{who}.log")))?;
        check(who, &source, &contender.restored(&source, &target))?;
    }
    drop(contenders);
    tree::empty(round.work).map_err(|error| BenchError::about("empty", round.work, &error))?;
    Ok(all)
}

fn prune(round: &Round<'_>, who: &'static str, contender: &dyn Contender) -> Result<Pruned, BenchError> {
    // The pause lets the orchestrators publish the last backup.
    measure::settle(true);
    let bytes_before = contender.stored_bytes()?;
    let mut seconds = 0.0;
    let mut cpu_seconds = -measure::standing(&contender.servers()).cpu_seconds;
    for command in contender.forget_and_prune() {
        let usage = measure::run(command, &round.work.join(format!("{who}.log")))?;
        seconds += usage.seconds;
        cpu_seconds += usage.cpu_seconds;
    }
    cpu_seconds += measure::standing(&contender.servers()).cpu_seconds;
    let load = measure::load();
    let bytes_after = contender.stored_bytes()?;
    if bytes_after >= bytes_before {
        return Err(BenchError(format!("{who} freed nothing: it stored {bytes_before} bytes, and now {bytes_after}")));
    }
    let seed = round.seed;
    let part = round.part.to_string();
    Ok(Pruned { seed, part, who, seconds, cpu_seconds, bytes_before, bytes_after, load })
}

/// One line for each result, with its time as a multiple of restic's on the same history.
pub fn text(all: &[Pruned]) -> String {
    let line = |it: &Pruned| {
        let Pruned { seed, part, who, seconds, cpu_seconds, load, .. } = it;
        let restic =
            all.iter().find(|other| (other.seed, &other.part, other.who) == (*seed, part, Tool::Restic.name()));
        let ratio = restic.map(|restic| format!(", {:.2} of restic's time", seconds / restic.seconds));
        format!(
            "seed {seed} {part:5} {who:9} {seconds:7.2} s {cpu_seconds:7.2} s cpu, from {} to {} MiB, load {load:.1}{}",
            it.bytes_before >> 20,
            it.bytes_after >> 20,
            ratio.unwrap_or_default()
        )
    };
    all.iter().map(line).collect::<Vec<_>>().join("\n")
}
