//! Measures the CPU time of idle orchestrators: one alone, and each of three.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use benches::{error::BenchError, node::write, process::read_all, target::Target};

use crate::{contender::Contender as _, measure, nuthatch::Nuthatch, round::Round};

/// The time for the checks and the publication that follow a backup.
const SETTLE: Duration = Duration::from_secs(15);

/// Makes one backup in each cluster, and then watches both for so many seconds.
pub fn run(round: &Round<'_>, seconds: u64) -> Result<Vec<Target>, BenchError> {
    let source = round.work.join("source");
    fs::create_dir(&source).map_err(|error| BenchError::about("make", &source, &error))?;
    write(&source, "file", "A cluster in use has at least one snapshot.")?;
    let (mut clusters, mut watched) = (Vec::new(), Vec::new());
    for count in [1, 3] {
        let name = format!("cluster-of-{count}");
        let remote = round.remote.as_ref().map(|remote| remote.below(&name));
        let cluster = Nuthatch::open(&round.work.join(&name), round.nuthatch, count, remote)?;
        measure::run(cluster.backup(&source, "first"), &round.work.join("backup.log"))?;
        // The built-in storage comes after the orchestrators.
        for (number, process) in (1..=count).zip(cluster.servers()) {
            watched.push((format!("idle orchestrator {number} of {count}, CPU seconds a minute"), process));
        }
        clusters.push(cluster);
    }
    thread::sleep(SETTLE);

    eprintln!("watching the idle orchestrators for {seconds} s");
    let cpu_seconds = || -> Result<Vec<f64>, BenchError> {
        watched.iter().map(|(_, process)| read_all(&[*process]).map(|reading| reading.cpu.as_secs_f64())).collect()
    };
    let (began, before) = (Instant::now(), cpu_seconds()?);
    thread::sleep(Duration::from_secs(seconds));
    let (after, minutes) = (cpu_seconds()?, began.elapsed().as_secs_f64() / 60.0);
    drop(clusters);
    let used = after.iter().zip(&before).map(|(after, before)| (after - before) / minutes);
    Ok(watched.iter().zip(used).map(|((name, _), used)| Target::new(name.as_str(), used, 0.1)).collect())
}
