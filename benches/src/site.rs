//! A cluster with one storage and one domain, which the program's own commands create and rebuild.
//!
//! Invariant: every wait has a timeout.

use std::{
    fs::Metadata,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use actors_net::identity::NodeIdentity;
use env::{Env, ObjectStore};
use node_host::{DataDir, passphrase::Passphrase};
use node_session::home::OperatorHome;
use protocol::{ids::RepositoryId, record::Trust, time::UnixMillis, wire};

use crate::{
    cluster::{NAMES, Nodes, argument, credential},
    error::BenchError,
    ledger_backup::Backups,
    machine::{Machine, Seeded},
    operator::{Done, Operator, words},
    process::{Reading, read_all},
    synthetic::Fleet,
};

/// The ledger's incarnation after the first rebuild.
pub const REBUILT: u32 = 2;
/// The name of the domain.
pub const DOMAIN: &str = "fleet";
/// A Raft snapshot counts as complete when its file has not changed for this long.
const SNAPSHOT_QUIET: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An admin's connection to the orchestrators, in this process.
pub type Admin = actors_operator::Operator;

/// A running cluster.
pub struct Site {
    /// Its processes.
    pub nodes: Nodes,
    /// Runs the admin's commands.
    pub operator: Operator,
    /// The environment of whatever this process does in it.
    pub env: Env,
    /// The directory of all its data.
    pub work: PathBuf,
    /// The time after which a step has failed.
    pub timeout: Duration,
    _machine: Machine,
}

impl Site {
    /// Makes a cluster of these nodes, whose data is in `work`.
    pub async fn found(
        program: &Path,
        work: &Path,
        nodes: Nodes,
        trust: Trust,
        timeout: Duration,
    ) -> Result<Self, BenchError> {
        let machine = Machine::open(work, Seeded::new(1, "site")).await?;
        let operator = Operator::new(program, work)?;
        let site = Self { nodes, operator, env: machine.env(), work: work.to_owned(), timeout, _machine: machine };
        site.run_with(&["cluster", "init", "--name", "large"], site.adoption_arguments()).await?;
        site.run_with(&["storage", "add", "main"], site.nodes.storage_arguments("--endpoint")).await?;
        let strangers = (trust != Trust::Trusting).then(|| "--strangers".to_owned());
        site.run_with(&["domain", "create", DOMAIN, "--storage", "main"], strangers).await?;
        Ok(site)
    }

    /// Runs an admin's command that must succeed.
    pub async fn run(&self, command: &[&str]) -> Result<Done, BenchError> {
        self.run_with(command, None).await
    }

    /// Like `run`, with further arguments.
    pub async fn run_with(&self, command: &[&str], more: impl IntoIterator<Item = String>) -> Result<Done, BenchError> {
        let mut command = words(command);
        command.extend(more);
        self.operator.run(&command, self.timeout).await
    }

    fn adoption_arguments(&self) -> Vec<String> {
        let candidates = self.nodes.candidates();
        let orchestrators = candidates.iter().flat_map(|candidate| ["--orchestrator".into(), argument(candidate)]);
        self.operator.root().into_iter().chain(orchestrators).collect()
    }

    fn home(&self) -> Result<OperatorHome, BenchError> {
        open(&self.operator.home()).map(|directory| OperatorHome::on_disk(Arc::new(directory)))
    }

    /// A new connection of the admin.
    pub fn admin(&self) -> Result<Admin, BenchError> {
        let (seed, cluster) = self.home()?.admin_key_and_cluster()?;
        Ok(Admin::new(&self.env, *seed, cluster.trust()?)?)
    }

    /// Access to the cluster's ledger backups.
    pub fn backups(&self) -> Result<Backups, BenchError> {
        let root = self.home()?.open_root_key(&Passphrase::new(self.operator.passphrase()))?;
        Ok(Backups::new(self.store()?, root))
    }

    /// Access to the storage with its credential.
    pub fn store(&self) -> Result<Arc<dyn ObjectStore>, BenchError> {
        let store = self.env.storages.store(&self.nodes.storage(RepositoryId([0; 16])), &credential());
        store.map_err(|error| BenchError(format!("the storage cannot be used: {error}")))
    }

    /// Kills all orchestrators and deletes their data. Returns the identity that one of them had.
    pub fn lose_orchestrators(&mut self) -> Result<NodeIdentity, BenchError> {
        let identity = NodeIdentity::load_or_create(&open(&self.nodes.directory(NAMES[0]))?, &*self.env.rng)?;
        for name in self.nodes.names() {
            self.nodes.lose(name)?;
        }
        Ok(identity)
    }

    /// Starts new orchestrators, and rebuilds the cluster on them from the ledger backup of this fleet.
    pub async fn rebuild(&mut self, fleet: &Fleet) -> Result<Done, BenchError> {
        for name in self.nodes.names() {
            self.nodes.again(name)?;
        }
        let arguments = [self.nodes.storage_arguments("--endpoint"), self.adoption_arguments()].concat();
        let done = self.run_with(&["cluster", "rebuild", "--yes"], arguments).await?;
        if done.output["clients"] != fleet.clients || done.output["snapshots"] != fleet.listed_snapshots() {
            return Err(BenchError(format!("the cluster began again with something else: {}", done.output)));
        }
        Ok(done)
    }

    /// Runs `client list`, which must show so many clients.
    pub async fn list_clients(&self, clients: u64) -> Result<Done, BenchError> {
        let done = self.run(&["client", "list"]).await?;
        let listed = done.output["clients"].as_array().map_or(0, Vec::len) as u64;
        if listed != clients {
            return Err(BenchError(format!("{listed} of {clients} clients are listed")));
        }
        Ok(done)
    }

    /// Kills all orchestrators, starts them again, and waits until they are ready. Returns a time at which none ran.
    pub async fn restart(&mut self) -> Result<UnixMillis, BenchError> {
        for name in self.nodes.names() {
            self.nodes.stop(name);
        }
        let stopped = self.env.clock.now();
        for name in self.nodes.names() {
            self.nodes.again(name)?;
        }
        self.await_ready().await?;
        Ok(stopped)
    }

    /// Waits until the cluster has a quorum and the highest cluster version, and every orchestrator has caught up.
    /// Returns the leader's name.
    pub async fn await_ready(&self) -> Result<String, BenchError> {
        let mut goal = None;
        let check = async || {
            // A connection remembers which orchestrators were offline, and does not wait for them again.
            let admin = self.admin()?;
            let leader = ready_leader(&admin, &mut goal).await;
            admin.close().await;
            leader
        };
        poll("the orchestrators", self.timeout, check).await
    }

    /// The file of an orchestrator's Raft snapshot.
    pub fn raft_snapshot(&self, name: &str) -> Result<Metadata, BenchError> {
        let path = self.nodes.directory(name).join("ledger");
        path.metadata().map_err(|error| BenchError::about("stat", &path, &error))
    }

    /// Waits until no orchestrator is writing a Raft snapshot.
    pub async fn await_raft_snapshots(&self) -> Result<(), BenchError> {
        let modified = || -> Result<Vec<_>, BenchError> {
            self.nodes.names().iter().map(|name| Ok(self.raft_snapshot(name)?.modified().ok())).collect()
        };
        let check = async || {
            let before = modified()?;
            tokio::time::sleep(SNAPSHOT_QUIET).await;
            Ok((modified()? == before).then_some(()))
        };
        poll("the Raft snapshots", self.timeout, check).await
    }

    /// The resource usage of one orchestrator.
    pub fn reading(&self, name: &str) -> Result<Reading, BenchError> {
        let process = self.nodes.orchestrator(name).ok_or_else(|| BenchError(format!("{name} does not run")))?;
        read_all(&[process])
    }

    /// The CPU usage of one orchestrator during the next `period`, in percent of a core.
    pub async fn cpu_percent(&self, name: &str, period: Duration) -> Result<f64, BenchError> {
        let began = Instant::now();
        let before = self.reading(name)?.cpu;
        tokio::time::sleep(period).await;
        let used = self.reading(name)?.cpu.saturating_sub(before);
        Ok(100.0 * used.as_secs_f64() / began.elapsed().as_secs_f64())
    }
}

/// The leader's name, if the cluster is ready. `goal` is the log index that all must reach, once it is known.
async fn ready_leader(admin: &Admin, goal: &mut Option<u64>) -> Result<Option<String>, BenchError> {
    // This read needs a quorum.
    admin.pruning_status().await?;
    let versions = admin.call(wire::GetVersions {}).await?;
    let roster = admin.roster().await?;
    let statuses = roster.nodes.iter().map(|(_, status)| status.clone()).collect::<Result<Vec<_>, _>>()?;
    let goal = *goal.get_or_insert(statuses.iter().map(|status| status.applied).max().unwrap_or_default());
    if versions.active != Some(versions.levels.last) || statuses.iter().any(|status| status.applied < goal) {
        return Ok(None);
    }

    for ((node, _), inspection) in roster.nodes.iter().zip(admin.call_each_node(&roster, wire::Inspect {}).await) {
        let voter = inspection?.voter;
        if statuses.iter().all(|status| status.leader == Some(voter)) {
            return Ok(Some(node.name.clone()));
        }
    }
    Ok(None)
}

/// Commits a log entry that changes nothing, in a cluster whose ledger was imported.
pub async fn commit_empty_entry(admin: &Admin) -> Result<(), BenchError> {
    admin.call(wire::Import { from: 0, items: Vec::new() }).await?;
    Ok(())
}

/// Repeats `check` until it returns a value. Its errors count only once the time is up.
pub async fn poll<T>(
    what: &str,
    timeout: Duration,
    mut check: impl AsyncFnMut() -> Result<Option<T>, BenchError>,
) -> Result<T, BenchError> {
    let began = Instant::now();
    loop {
        let reason = match check().await {
            Ok(Some(value)) => return Ok(value),
            Ok(None) => String::new(),
            Err(BenchError(text)) => format!(": {text}"),
        };
        if began.elapsed() > timeout {
            return Err(BenchError(format!("gave up waiting for {what} after {} s{reason}", timeout.as_secs())));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn open(path: &Path) -> Result<DataDir, BenchError> {
    DataDir::open(path).map_err(|error| BenchError::about("open", path, &error))
}
