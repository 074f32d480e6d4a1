//! Measures the CPU time of idle orchestrators: one alone, and each of three. It then times a fail-over, which an
//! orchestrator that saves CPU time by waking less often could slow down.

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
    let mut watched = Vec::new();
    let mut start = |count: usize| -> Result<Nuthatch, BenchError> {
        let name = format!("cluster-of-{count}");
        let remote = round.remote.as_ref().map(|remote| remote.below(&name));
        let cluster = Nuthatch::open(&round.work.join(&name), round.nuthatch, count, remote)?;
        measure::run(cluster.backup(&source, "first"), &round.work.join("backup.log"))?;
        // The built-in storage comes after the orchestrators.
        for (number, process) in (1..=count).zip(cluster.servers()) {
            watched.push((format!("idle orchestrator {number} of {count}, CPU seconds a minute"), process));
        }
        Ok(cluster)
    };
    let _alone = start(1)?;
    let mut three = start(3)?;
    // Asking later would wake the cluster just before its leader is killed.
    let leader = three.leader()?;
    thread::sleep(SETTLE);

    eprintln!("watching the idle orchestrators for {seconds} s");
    let cpu_seconds = || -> Result<Vec<f64>, BenchError> {
        watched.iter().map(|(_, process)| read_all(&[*process]).map(|reading| reading.cpu.as_secs_f64())).collect()
    };
    let began = Instant::now();
    let before = cpu_seconds()?;
    thread::sleep(Duration::from_secs(seconds));
    let after = cpu_seconds()?;
    let minutes = began.elapsed().as_secs_f64() / 60.0;
    let used = after.iter().zip(&before).map(|(after, before)| (after - before) / minutes);
    let idle = watched.iter().zip(used).map(|((name, _), used)| Target::new(name.as_str(), used, 0.1));
    let fail_over =
        Target::new("fail-over of the idle cluster, seconds", three.fail_over(leader, &source)?.as_secs_f64(), 5.0);
    Ok(idle.chain([fail_over]).collect())
}
