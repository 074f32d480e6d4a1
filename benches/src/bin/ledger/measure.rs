//! The steps of the ledger benchmark, and the measurements of each.

use std::{
    fs::{self, File},
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use actors_net::identity::Identity;
use actors_operator::Candidate;
use benches::{
    cluster::{NAMES, Nodes, credential, object},
    error::BenchError,
    machine::{Machine, Seeded},
    process::{Reading, read, read_all},
};
use node_host::{DataDir, passphrase::Passphrase};
use node_session::home::Home;
use protocol::{
    format::ledger::Head,
    ids::{ClusterId, RepositoryId},
    names::ObjectKey,
};
use serde_json::{Value, json};

use crate::{
    Arguments,
    backup::{Backups, Fleet, Found},
    fleet_report::{self, FleetReportTimes},
    operator::Operator,
    report::{Report, Step},
};

/// Backups per client, a little below the burst limit in `control::access::rate_limit`.
const BACKUPS_EACH: u64 = 70;
/// Time for background work to finish and unused memory to be released.
const SETTLE: Duration = Duration::from_secs(15);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The timeout of each step in the small cluster.
const SMALL: Duration = Duration::from_secs(60);
/// The number of backups made in the small cluster.
const SMALL_BACKUPS: u64 = 50;
/// The incarnation after the first loss.
const REBUILT: u32 = 2;

/// A cluster whose ledger is large.
struct Stage {
    nodes: Nodes,
    operator: Operator,
    backups: Backups,
    timeout: Duration,
}

/// Founds a small cluster, loses its orchestrators, and writes the backup of a large ledger in its name.
async fn lost_cluster(
    arguments: &Arguments,
    machine: &Machine,
    nuthatch: &Path,
    work: &Path,
) -> Result<(Stage, Fleet), BenchError> {
    eprintln!("founding a small cluster in {}", work.display());
    let env = machine.env();
    let nodes = Nodes::start(nuthatch, work)?;
    let operator = Operator::new(nuthatch, work)?;
    found(&nodes, &operator, work).await?;
    let home = DataDir::open(&operator.home()).map_err(|error| BenchError::about("open", &operator.home(), &error))?;
    let root = Home::on(Arc::new(home)).open_root_key(&Passphrase::new(operator.passphrase()))?;
    let cluster = ClusterId::of_root(&root.public());
    let storage = nodes.storage(RepositoryId([0; 16]));
    let store = env.storages.store(&storage, &credential());
    let store = store.map_err(|error| BenchError(format!("the storage cannot be used: {error}")))?;
    let timeout = Duration::from_secs(60 * arguments.minutes);
    let mut stage = Stage { nodes, operator, backups: Backups::new(store, root), timeout };

    let (before, fleet) = stage.small_backup(&cluster, arguments).await?;
    let author = Identity::load_or_create(&disk(&stage.nodes, NAMES[0])?, &*env.rng)?;
    for name in NAMES {
        stage.nodes.lose(name)?;
    }
    eprintln!("writing a backup of {} clients and {} snapshots", fleet.clients, fleet.snapshots);
    // The rebuild only checks that known commits are listed, so empty files are enough.
    let mut listed = 0;
    let stored = |key: &ObjectKey| {
        listed += 1;
        if listed > arguments.listed {
            return Ok(());
        }
        let path = object(work, key);
        let made = path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| File::create(&path));
        made.map(drop).map_err(|error| BenchError::about("write", &path, &error))
    };
    stage.backups.inflate(&env, &before, &author, &fleet, stored).await?;
    for name in NAMES {
        stage.nodes.again(name)?;
    }
    Ok((stage, fleet))
}

/// Rebuilds the cluster, and times the report about its fleet.
pub async fn report(arguments: &Arguments, nuthatch: &Path, work: &Path) -> Result<FleetReportTimes, BenchError> {
    let machine = Machine::open(work, Seeded::new(1, "ledger")).await?;
    let (stage, fleet) = lost_cluster(arguments, &machine, nuthatch, work).await?;
    eprintln!("rebuilding the cluster from it");
    stage.rebuild(work, &fleet).await?;
    stage.await_backup(&fleet).await?;
    eprintln!("timing the report");
    fleet_report::measure(&stage.operator, &fleet, stage.timeout).await
}

/// Runs all other steps of the benchmark.
pub async fn measure(arguments: &Arguments, nuthatch: &Path, work: &Path) -> Result<Report, BenchError> {
    let machine = Machine::open(work, Seeded::new(1, "ledger")).await?;
    let (mut stage, fleet) = lost_cluster(arguments, &machine, nuthatch, work).await?;
    let timeout = stage.timeout;

    eprintln!("rebuilding the cluster from it");
    let rebuild = stage.rebuild(work, &fleet).await?;
    let backup = stage.await_backup(&fleet).await?;
    let rebuilt = read_all(&stage.nodes.orchestrators())?;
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
    let before = read_all(&stage.nodes.orchestrators())?;
    tokio::time::sleep(Duration::from_secs(arguments.idle)).await;
    let after = read_all(&stage.nodes.orchestrators())?;
    let idle = after.cpu.saturating_sub(before.cpu).as_secs_f64() / began.elapsed().as_secs_f64();
    let (image, log) = stage.files(&leader)?;
    eprintln!("backing up {} times", arguments.backups);
    let Written { bytes, entries } = back_up((&stage.nodes, &stage.operator), work, arguments.backups, timeout).await?;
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

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}

fn named(candidate: &Candidate) -> String {
    format!("{}={}#{}", candidate.name, candidate.address, candidate.code)
}

fn disk(nodes: &Nodes, name: &str) -> Result<DataDir, BenchError> {
    let path = nodes.directory(name);
    DataDir::open(&path).map_err(|error| BenchError::about("open", &path, &error))
}

/// The arguments that name the storage and its credential.
fn place(nodes: &Nodes, work: &Path) -> Vec<String> {
    let storage = nodes.storage(RepositoryId([0; 16]));
    let mut place = words(&["--endpoint", &storage.endpoint, "--bucket", &storage.bucket]);
    place.extend(words(&["--prefix", &storage.prefix]));
    for (word, file) in [("--access-key-file", "access-key"), ("--secret-key-file", "secret-key")] {
        place.extend([word.into(), work.join(file).display().to_string()]);
    }
    place
}

fn orchestrators(nodes: &Nodes) -> impl Iterator<Item = String> {
    nodes.candidates().into_iter().flat_map(|candidate| ["--orchestrator".into(), named(&candidate)])
}

/// Makes a cluster with one storage and one domain.
async fn found(nodes: &Nodes, operator: &Operator, work: &Path) -> Result<(), BenchError> {
    let mut init = words(&["cluster", "init", "--name", "large"]);
    init.extend(operator.root().into_iter().chain(orchestrators(nodes)));
    operator.run(&init, SMALL).await?;
    let mut storage = words(&["storage", "add", "main"]);
    storage.extend(place(nodes, work));
    operator.run(&storage, SMALL).await?;
    operator.run(&words(&["domain", "create", "fleet", "--storage", "main"]), SMALL).await?;
    Ok(())
}

/// The disk and log writes that a series of backups caused.
struct Written {
    /// Bytes that each orchestrator has written.
    bytes: u64,
    /// Log entries, including those of background work.
    entries: u64,
}

/// Enrolls new clients and makes `count` small backups with them.
async fn back_up(
    (nodes, operator): (&Nodes, &Operator),
    work: &Path,
    count: u64,
    timeout: Duration,
) -> Result<Written, BenchError> {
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
    let operator = Operator::new(nuthatch, work)?;
    found(&nodes, &operator, work).await?;
    let written = back_up((&nodes, &operator), work, SMALL_BACKUPS, SMALL).await?;
    Ok(written.entries as f64 / SMALL_BACKUPS as f64)
}

impl Stage {
    /// Waits for a ledger backup that contains the domain, and defines a fleet in it.
    async fn small_backup(&self, cluster: &ClusterId, arguments: &Arguments) -> Result<(Head, Fleet), BenchError> {
        let began = Instant::now();
        while began.elapsed() < SMALL {
            if let Some(Found { head, .. }) = self.backups.newest(1).await? {
                let kept = self.backups.read(&head).await?;
                if let Some(fleet) = Fleet::of(&kept, cluster, arguments.clients, arguments.snapshots) {
                    return Ok((head, fleet));
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(BenchError(format!("the small cluster has not backed up its ledger within {} s", SMALL.as_secs())))
    }

    async fn rebuild(&self, work: &Path, fleet: &Fleet) -> Result<Step, BenchError> {
        let mut rebuild = words(&["cluster", "rebuild", "--yes"]);
        rebuild.extend(place(&self.nodes, work));
        rebuild.extend(self.operator.root().into_iter().chain(orchestrators(&self.nodes)));
        let done = self.operator.run(&rebuild, self.timeout).await?;
        if (&done.output["clients"], &done.output["snapshots"]) != (&json!(fleet.clients), &json!(fleet.snapshots)) {
            return Err(BenchError(format!("the cluster began again with something else: {}", done.output)));
        }
        Ok(Step { took: done.took, peak: done.peak, bytes: 0 })
    }

    /// Waits until the new cluster has backed up its ledger.
    async fn await_backup(&self, fleet: &Fleet) -> Result<Step, BenchError> {
        eprintln!("waiting for the next backup");
        let began = Instant::now();
        while began.elapsed() < self.timeout {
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
        let all: Vec<Reading> = self.nodes.orchestrators().into_iter().filter_map(read).collect();
        all.try_into().map_err(|_| BenchError("an orchestrator has ended: see its log".into()))
    }

    fn resident(&self, name: &str) -> Result<u64, BenchError> {
        let reading = self.nodes.orchestrator(name).and_then(read);
        reading.map(|reading| reading.resident).ok_or_else(|| BenchError(format!("{name} has ended: see its log")))
    }

    /// Times `cluster status`, and returns the leader's name.
    async fn status(&self) -> Result<(Step, String), BenchError> {
        let done = self.operator.run(&words(&["cluster", "status"]), self.timeout).await?;
        let nodes = done.output["orchestrators"].as_array().cloned().unwrap_or_default();
        let leader = nodes.iter().find(|node| node["leader"] == true).and_then(|node| node["name"].as_str());
        let leader = leader.ok_or_else(|| BenchError(format!("nobody leads: {}", done.output)))?.to_owned();
        Ok((Step { took: done.took, peak: done.peak, bytes: done.output_bytes as u64 }, leader))
    }

    async fn list(&self, clients: u64) -> Result<Step, BenchError> {
        let done = self.operator.run(&words(&["client", "list"]), self.timeout).await?;
        let listed = done.output["clients"].as_array().map_or(0, Vec::len) as u64;
        if listed != clients {
            return Err(BenchError(format!("{listed} of {clients} clients are listed")));
        }
        Ok(Step { took: done.took, peak: done.peak, bytes: done.output_bytes as u64 })
    }

    /// Polls until all orchestrators are healthy and have caught up.
    async fn await_whole(&self) -> Result<(), BenchError> {
        let began = Instant::now();
        loop {
            let (done, well) = self.operator.attempt(&words(&["cluster", "status"]), self.timeout).await?;
            if well && is_whole(&done.output) {
                return Ok(());
            }
            if began.elapsed() > self.timeout {
                return Err(BenchError(format!("the cluster is not whole again: {}", done.output)));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn restart(&mut self, name: &str) -> Result<Step, BenchError> {
        self.nodes.stop(name);
        let began = Instant::now();
        self.nodes.again(name)?;
        self.await_whole().await?;
        Ok(Step { took: began.elapsed(), peak: 0, bytes: self.resident(name)? })
    }

    async fn replace(&mut self, name: &str) -> Result<Step, BenchError> {
        self.nodes.lose(name)?;
        self.nodes.again(name)?;
        let began = Instant::now();
        let candidates = self.nodes.candidates();
        let Some(candidate) = candidates.iter().find(|candidate| candidate.name == name) else {
            return Err(BenchError(format!("there is no orchestrator {name}")));
        };
        let mut add = words(&["orchestrator", "add", &named(candidate), "--replace", name, "--yes"]);
        add.extend(self.operator.root());
        self.operator.run(&add, self.timeout).await?;
        self.await_whole().await?;
        Ok(Step { took: began.elapsed(), peak: 0, bytes: self.resident(name)? })
    }

    /// The sizes of an orchestrator's Raft snapshot and log files.
    fn files(&self, name: &str) -> Result<(u64, u64), BenchError> {
        let path = self.nodes.directory(name);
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
