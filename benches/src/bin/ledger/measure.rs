//! The steps of the ledger benchmark, and the measurements of each.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use benches::{
    cluster::{NAMES, Nodes, argument, create_object},
    error::BenchError,
    ledger_backup::{Backups, Found},
    operator::{Operator, words},
    process::{Reading, read, read_all},
    site::{REBUILT, Site},
    synthetic::{Fleet, History},
};
use protocol::{names::ObjectKey, record::Trust};
use serde_json::Value;

use crate::{
    Arguments,
    fleet_report::{self, FleetReportTimes},
    report::{Report, Step},
};

/// Backups per client, below the burst limit in `control::access::rate_limit`.
const BACKUPS_EACH: u64 = 70;
/// Time for background work to finish and unused memory to be released.
const SETTLE: Duration = Duration::from_secs(15);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The timeout of each step in the small cluster.
const SMALL: Duration = Duration::from_secs(60);
/// The number of backups made in the small cluster.
const SMALL_BACKUPS: u64 = 50;

/// A cluster whose ledger is large.
struct Stage {
    site: Site,
    backups: Backups,
}

/// Founds a small cluster, loses its orchestrators, and writes the backup of a large ledger in its name.
async fn lost_cluster(arguments: &Arguments, nuthatch: &Path, work: &Path) -> Result<(Stage, Fleet), BenchError> {
    eprintln!("founding a small cluster in {}", work.display());
    let nodes = Nodes::start(nuthatch, work)?;
    let mut site = Site::found(nuthatch, work, nodes, Trust::Trusting, arguments.timeout()).await?;
    let backups = site.backups()?;
    let (before, domain) = backups.await_domain(SMALL).await?;
    let fleet = Fleet::new(&domain, arguments.clients, arguments.snapshots, History::Unmarked);
    let author = site.lose_orchestrators()?;

    eprintln!("writing a backup of {} clients and {} snapshots", fleet.clients, fleet.snapshots);
    // The rebuild only checks that known commits are listed, so empty files are enough.
    let mut listed = 0;
    let stored = |key: &ObjectKey| {
        listed += 1;
        if listed > arguments.listed { Ok(()) } else { create_object(work, key).map(drop) }
    };
    backups.inflate(&site.env, &before, &author, &fleet, stored).await?;
    Ok((Stage { site, backups }, fleet))
}

/// Rebuilds the cluster, and times the report about its fleet.
pub async fn report(arguments: &Arguments, nuthatch: &Path, work: &Path) -> Result<FleetReportTimes, BenchError> {
    let (mut stage, fleet) = lost_cluster(arguments, nuthatch, work).await?;
    eprintln!("rebuilding the cluster from it");
    stage.rebuild(&fleet).await?;
    stage.await_backup(&fleet).await?;
    eprintln!("timing the report");
    fleet_report::measure(&stage.site.operator, &fleet, stage.site.timeout).await
}

/// Runs all other steps of the benchmark.
pub async fn measure(arguments: &Arguments, nuthatch: &Path, work: &Path) -> Result<Report, BenchError> {
    let (mut stage, fleet) = lost_cluster(arguments, nuthatch, work).await?;

    eprintln!("rebuilding the cluster from it");
    let rebuild = stage.rebuild(&fleet).await?;
    let backup = stage.await_backup(&fleet).await?;
    let rebuilt = read_all(&stage.site.nodes.orchestrators())?;
    tokio::time::sleep(SETTLE).await;
    let settled = stage.readings()?;

    let (status, leader) = stage.status().await?;
    eprintln!("listing the clients");
    let list = stage.list(fleet.clients).await?;
    let others: Vec<&str> = NAMES.into_iter().filter(|name| *name != leader).collect();
    let [follower, lost, ..] = others[..] else {
        return Err(BenchError(format!("no orchestrator of {NAMES:?} is the leader {leader:?}")));
    };
    eprintln!("restarting {follower}");
    let restart = stage.restart(follower).await?;
    eprintln!("replacing {lost}");
    let replace = stage.replace(lost).await?;
    tokio::time::sleep(SETTLE).await;
    eprintln!("watching the idle orchestrators for {} s", arguments.idle);
    let began = Instant::now();
    let before = read_all(&stage.site.nodes.orchestrators())?;
    tokio::time::sleep(Duration::from_secs(arguments.idle)).await;
    let after = read_all(&stage.site.nodes.orchestrators())?;
    let idle = after.cpu.saturating_sub(before.cpu).as_secs_f64() / began.elapsed().as_secs_f64();
    let (image, log) = stage.files(&leader)?;
    eprintln!("backing up {} times", arguments.backups);
    let Written { bytes, entries } = back_up(&stage.site, arguments.backups).await?;
    let written = bytes.checked_div(entries).unwrap_or_default();
    eprintln!("backing up {SMALL_BACKUPS} times in a small cluster");
    let entries = entries_for_a_backup(nuthatch, &work.join("small")).await?;
    Ok(Report {
        clients: fleet.clients,
        snapshots: fleet.snapshots,
        listed: arguments.listed.min(fleet.snapshots),
        cores: benches::process::cores(),
        rebuild,
        memory: settled.map(|reading| reading.resident),
        peak: rebuilt.peak,
        image,
        log,
        backup,
        status,
        list,
        restart,
        replace,
        idle,
        written,
        entries,
    })
}

/// The disk and log writes that a series of backups caused.
struct Written {
    /// Bytes that each orchestrator has written.
    bytes: u64,
    /// Log entries, including those of background work.
    entries: u64,
}

/// Enrolls new clients and makes `count` small backups with them.
async fn back_up(site: &Site, count: u64) -> Result<Written, BenchError> {
    let Site { nodes, operator, work, .. } = site;
    let timeout = site.timeout;
    let machines: Vec<String> = (0..count.div_ceil(BACKUPS_EACH)).map(|number| format!("client-{number}")).collect();
    let uses = machines.len().to_string();
    let made = operator.run(&words(&["token", "create", "--domain", "fleet", "--uses", &uses]), timeout).await?;
    let token = benches::node::write(work, "token", made.output["token"].as_str().unwrap_or_default())?;
    for machine in &machines {
        let enroll = words(&["enroll", "--name", machine, "--token-file", &token.display().to_string()]);
        operator.run_client(machine, &enroll, timeout).await?;
    }
    let source = work.join("source");
    fs::create_dir_all(&source).map_err(|error| BenchError::about("make", &source, &error))?;
    let create = words(&["snapshot", "create", &source.display().to_string()]);
    let began = applied(operator, timeout).await?;
    let before = read_all(&nodes.orchestrators())?;
    for (number, machine) in (0..count).zip(machines.iter().cycle()) {
        benches::node::write(&source, "file", &number.to_string())?;
        operator.run_client(machine, &create, timeout).await?;
    }
    // Wait for the last backups to be published and attested.
    tokio::time::sleep(SETTLE).await;
    let ended = applied(operator, timeout).await?;
    let after = read_all(&nodes.orchestrators())?;
    let bytes = after.written.saturating_sub(before.written) / NAMES.len() as u64;
    Ok(Written { bytes, entries: ended.saturating_sub(began) })
}

/// The highest log index that an orchestrator has applied.
async fn applied(operator: &Operator, timeout: Duration) -> Result<u64, BenchError> {
    let done = operator.run(&words(&["cluster", "status"]), timeout).await?;
    let nodes = done.output["orchestrators"].as_array().cloned().unwrap_or_default();
    Ok(nodes.iter().filter_map(|node| node["applied"].as_u64()).max().unwrap_or_default())
}

/// Measures the log entries per backup in a fresh cluster, because a rebuilt one is busy checking its snapshots.
async fn entries_for_a_backup(nuthatch: &Path, work: &Path) -> Result<f64, BenchError> {
    fs::create_dir_all(work).map_err(|error| BenchError::about("make", work, &error))?;
    let nodes = Nodes::start(nuthatch, work)?;
    let site = Site::found(nuthatch, work, nodes, Trust::Trusting, SMALL).await?;
    let written = back_up(&site, SMALL_BACKUPS).await?;
    Ok(written.entries as f64 / SMALL_BACKUPS as f64)
}

impl Stage {
    async fn rebuild(&mut self, fleet: &Fleet) -> Result<Step, BenchError> {
        let done = self.site.rebuild(fleet).await?;
        Ok(Step { took: done.took, peak: done.peak, bytes: 0 })
    }

    /// Waits until the new cluster has backed up its ledger.
    async fn await_backup(&self, fleet: &Fleet) -> Result<Step, BenchError> {
        eprintln!("waiting for the next backup");
        let began = Instant::now();
        while began.elapsed() < self.site.timeout {
            if let Some(Found { head, bytes }) = self.backups.newest(REBUILT).await?
                && (head.clients, head.snapshots) == (fleet.clients, fleet.snapshots)
            {
                return Ok(Step { took: began.elapsed(), peak: 0, bytes });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(BenchError("the rebuilt cluster does not back up its ledger".into()))
    }

    fn readings(&self) -> Result<[Reading; 3], BenchError> {
        let all: Vec<Reading> = self.site.nodes.orchestrators().into_iter().filter_map(read).collect();
        all.try_into().map_err(|_| BenchError("an orchestrator has ended: see its log".into()))
    }

    fn resident(&self, name: &str) -> Result<u64, BenchError> {
        let reading = self.site.nodes.orchestrator(name).and_then(read);
        reading.map(|reading| reading.resident).ok_or_else(|| BenchError(format!("{name} has ended: see its log")))
    }

    /// Times `cluster status`, and returns the leader's name.
    async fn status(&self) -> Result<(Step, String), BenchError> {
        let done = self.site.operator.run(&words(&["cluster", "status"]), self.site.timeout).await?;
        let nodes = done.output["orchestrators"].as_array().cloned().unwrap_or_default();
        let leader = nodes.iter().find(|node| node["leader"] == true).and_then(|node| node["name"].as_str());
        let leader = leader.ok_or_else(|| BenchError(format!("nobody leads: {}", done.output)))?.to_owned();
        Ok((Step { took: done.took, peak: done.peak, bytes: done.output_bytes as u64 }, leader))
    }

    async fn list(&self, clients: u64) -> Result<Step, BenchError> {
        let done = self.site.list_clients(clients).await?;
        Ok(Step { took: done.took, peak: done.peak, bytes: done.output_bytes as u64 })
    }

    /// Polls until all orchestrators are healthy and have caught up.
    async fn await_whole(&self) -> Result<(), BenchError> {
        let began = Instant::now();
        loop {
            let (done, well) = self.site.operator.attempt(&words(&["cluster", "status"]), self.site.timeout).await?;
            if well && is_whole(&done.output) {
                return Ok(());
            }
            if began.elapsed() > self.site.timeout {
                return Err(BenchError(format!("the cluster is not whole again: {}", done.output)));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn restart(&mut self, name: &str) -> Result<Step, BenchError> {
        self.site.nodes.stop(name);
        let began = Instant::now();
        self.site.nodes.again(name)?;
        self.await_whole().await?;
        Ok(Step { took: began.elapsed(), peak: 0, bytes: self.resident(name)? })
    }

    async fn replace(&mut self, name: &str) -> Result<Step, BenchError> {
        self.site.nodes.lose(name)?;
        self.site.nodes.again(name)?;
        let began = Instant::now();
        let candidates = self.site.nodes.candidates();
        let Some(candidate) = candidates.iter().find(|candidate| candidate.name == name) else {
            return Err(BenchError(format!("there is no orchestrator {name}")));
        };
        let mut add = words(&["orchestrator", "add", &argument(candidate), "--replace", name, "--yes"]);
        add.extend(self.site.operator.root());
        self.site.operator.run(&add, self.site.timeout).await?;
        self.await_whole().await?;
        Ok(Step { took: began.elapsed(), peak: 0, bytes: self.resident(name)? })
    }

    /// The sizes of an orchestrator's Raft snapshot and log files.
    fn files(&self, name: &str) -> Result<(u64, u64), BenchError> {
        let path = self.site.nodes.directory(name);
        let failed = |error| BenchError::about("look into", &path, &error);
        let mut image = 0;
        let mut log = 0;
        for entry in fs::read_dir(&path).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name();
            let len = entry.metadata().map_err(failed)?.len();
            match name.to_str() {
                Some("log") => log = len,
                Some("ledger") => image = len,
                _ => {}
            }
        }
        Ok((image, log))
    }
}

/// Whether all orchestrators are voters with the same applied index.
fn is_whole(status: &Value) -> bool {
    let nodes = status["orchestrators"].as_array().cloned().unwrap_or_default();
    let well = |node: &Value| node["voter"] == true && node["applied"] == nodes[0]["applied"];
    nodes.len() == NAMES.len() && nodes.iter().all(well)
}
