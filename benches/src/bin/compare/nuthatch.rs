//! Nuthatch as a contender: orchestrators and the built-in storage as processes, an enrolled client, and its
//! commands.
//!
//! Invariant: however it ends, none of its processes outlives it.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use benches::{
    error::BenchError,
    node::{Node, write},
};
use protocol::record::StorageCredential;
use serde_json::Value;

use crate::{
    contender::Contender,
    measure,
    prune::{KEPT, MAX_UNUSED},
    remote::Remote,
};

/// The names of the orchestrators. Three are the fewest that survive the loss of one.
pub const ORCHESTRATORS: [&str; 3] = ["a", "b", "c"];
/// The name and the data directory of the client that does all but the second client's backup.
pub const CLIENT: &str = "client";
/// A cluster that has no new leader after this long is broken.
const FAIL_OVER_TIMEOUT: Duration = Duration::from_secs(60);
/// No benchmark makes more snapshots.
pub const SNAPSHOTS_MAX: u64 = 1000;

/// A program of Nuthatch, and the setting with which it creates its domain.
pub struct Release {
    pub program: PathBuf,
    pub compression: Option<String>,
}

/// A cluster, and one client of it.
pub struct Nuthatch {
    program: PathBuf,
    work: PathBuf,
    nodes: Vec<Node>,
    /// The addresses of the orchestrators.
    addresses: Vec<String>,
    remote: Option<Remote>,
    /// The repository in the built-in storage, if there is no remote one.
    built_in: Option<Remote>,
}

impl Nuthatch {
    /// Starts a cluster of so many orchestrators, and enrolls the client.
    pub fn open(
        work: &Path,
        release: &Release,
        orchestrators: usize,
        remote: Option<Remote>,
    ) -> Result<Self, BenchError> {
        fs::create_dir_all(work).map_err(|error| BenchError::about("make", work, &error))?;
        let mut cluster = Self::without_nodes(work, &release.program, remote);
        let mut adopted = Vec::new();
        for name in ORCHESTRATORS.into_iter().take(orchestrators) {
            let [address, code] = cluster.orchestrator(name, "127.0.0.1:0")?;
            adopted.push(format!("{name}={address}#{code}"));
            cluster.addresses.push(address);
        }
        write(work, "passphrase", "benchmark")?;
        let (endpoint, bucket, prefix) = match cluster.remote.clone() {
            Some(Remote { endpoint, bucket, credential, prefix, .. }) => {
                write(work, "access-key", &credential.access_key)?;
                write(work, "secret-key", &credential.secret_key)?;
                (endpoint, bucket, prefix.trim_end_matches('/').to_owned())
            }
            None => (cluster.storage()?, "bench".into(), "repository".into()),
        };

        let mut init =
            vec!["cluster", "init", "--name", "bench", "--admin", "bench", "--passphrase-file", "passphrase"];
        adopted.iter().for_each(|node| init.extend(["--orchestrator", node]));
        cluster.operator(&init)?;
        let storage = ["storage", "add", "main", "--endpoint", &endpoint, "--bucket", &bucket, "--prefix", &prefix];
        cluster.operator(
            &[&storage[..], &["--access-key-file", "access-key", "--secret-key-file", "secret-key"]].concat(),
        )?;
        let mut create_domain = vec!["domain", "create", "bench", "--storage", "main"];
        if let Some(compression) = &release.compression {
            create_domain.extend(["--compression", compression]);
        }
        cluster.operator(&create_domain)?;
        cluster.enroll(CLIENT)?;
        Ok(cluster)
    }

    fn without_nodes(work: &Path, program: &Path, remote: Option<Remote>) -> Self {
        Self {
            program: program.into(),
            work: work.into(),
            nodes: Vec::new(),
            addresses: Vec::new(),
            remote,
            built_in: None,
        }
    }

    /// The same client, run by another program. The cluster still ends with `self`.
    pub fn with_program(&self, program: &Path) -> Self {
        Self::without_nodes(&self.work, program, self.remote.clone())
    }

    /// Kills the orchestrators of a cluster on remote storage, and starts them again.
    pub fn restart(&mut self) -> Result<(), BenchError> {
        self.nodes.clear();
        for (name, address) in ORCHESTRATORS.into_iter().zip(self.addresses.clone()) {
            self.orchestrator(name, &address)?;
        }
        Ok(())
    }

    /// The process ids of the orchestrators, without the storage.
    pub fn orchestrators(&self) -> Vec<u32> {
        self.nodes.iter().take(self.addresses.len()).map(Node::id).collect()
    }

    /// The directory of the client's cache.
    pub fn cache(&self) -> PathBuf {
        self.path(CLIENT).join("cache")
    }

    /// Starts an orchestrator, and returns its address and its adoption code.
    fn orchestrator(&mut self, name: &str, listen: &str) -> Result<[String; 2], BenchError> {
        let roles = format!("roles = [\"orchestrator\"]\nlisten = {listen:?}\n");
        self.node(&format!("orchestrator-{name}"), &roles, ["listening on ", "code "])
    }

    /// Starts the client's agent. It follows orders, and starts no backup or check by itself.
    pub fn start_agent(&self) -> Result<Node, BenchError> {
        self.operator(&["policy", "set", "cluster", "schedule=manual", "verify=manual"])?;
        self.start_scheduled_agent()
    }

    /// Starts the client's agent under the policy as it is.
    pub fn start_scheduled_agent(&self) -> Result<Node, BenchError> {
        let roles = "roles = [\"client\"]\n";
        Node::start(&self.program, &self.work, CLIENT, roles, ["client "]).map(|(agent, _)| agent)
    }

    /// Exports the client's kit, and returns the command with which a new machine recovers its files into `target`.
    pub fn recover(&self, target: &Path) -> Result<Command, BenchError> {
        self.run(self.client(CLIENT, &["key", "export", "--output", "kit"]))?;
        let mut command = self.client("replacement", &["recover", "--yes", "--orchestrator", &self.addresses[0]]);
        command.arg("--kit-file").arg(self.path("kit")).arg("--to").arg(target);
        Ok(command)
    }

    fn enroll(&self, name: &str) -> Result<(), BenchError> {
        let token = format!("{name}.token");
        self.operator(&["token", "create", "--name", name, "--domain", "bench", "--output", &token])?;
        self.run(self.client(name, &["enroll", "--name", name, "--token-file", &token]))
    }

    /// The position of the leader in [`ORCHESTRATORS`].
    pub fn leader(&self) -> Result<usize, BenchError> {
        // The exit code is ignored, because it also reports health issues.
        let output = self.operator_command(&["cluster", "status", "--json"]).output();
        let output = output.map_err(|error| BenchError::about("run", &self.program, &error))?;
        let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let leader = status["orchestrators"].as_array().into_iter().flatten().find(|one| one["leader"] == true);
        let position = leader.and_then(|leader| ORCHESTRATORS.iter().position(|name| leader["name"] == *name));
        position.ok_or_else(|| BenchError("`cluster status` names no leader".into()))
    }

    /// Kills the leader, and returns the time until a backup of `source` has been committed.
    pub fn fail_over(&mut self, leader: usize, source: &Path) -> Result<Duration, BenchError> {
        drop(self.nodes.remove(leader));
        let began = Instant::now();
        loop {
            match self.run(self.backup(source, "fail-over")) {
                Err(_) if began.elapsed() < FAIL_OVER_TIMEOUT => {}
                result => return result.map(|()| began.elapsed()),
            }
        }
    }

    /// Starts the built-in storage, and returns where it serves.
    fn storage(&mut self) -> Result<String, BenchError> {
        let credential = StorageCredential::new("benchmark-access", "benchmark-secret-0123456789abcdef");
        write(&self.work, "access-key", &credential.access_key)?;
        write(&self.work, "secret-key", &credential.secret_key)?;
        let storage = format!(
            "roles = [\"storage\"]\n[storage]\nlisten = \"127.0.0.1:0\"\nbucket = \"bench\"\ndir = {:?}\naccess_key_file = {:?}\nsecret_key_file = {:?}\n",
            self.stored(),
            self.path("access-key"),
            self.path("secret-key"),
        );
        let [endpoint] = self.node("storage", &storage, ["serving "])?;
        self.built_in = Some(Remote::new(endpoint.clone(), "bench", credential).below("repository"));
        Ok(endpoint)
    }

    /// The repository in the built-in storage.
    pub fn built_in(&self) -> Result<&Remote, BenchError> {
        self.built_in.as_ref().ok_or_else(|| BenchError("this cluster has no built-in storage".into()))
    }

    /// The command that adds a copy of the storage.
    pub fn add_copy(&self, name: &str, copy: &Remote) -> Result<Command, BenchError> {
        let mut command = self.operator_command(&["storage", "copy", "add", name, "--endpoint", &copy.endpoint]);
        command.args(["--bucket", &copy.bucket, "--prefix", copy.prefix.trim_end_matches('/')]);
        command.arg("--access-key-file").arg(write(&self.work, "copy-access-key", &copy.credential.access_key)?);
        command.arg("--secret-key-file").arg(write(&self.work, "copy-secret-key", &copy.credential.secret_key)?);
        Ok(command)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.work.join(name)
    }

    /// Starts a node, and returns the text after each of `words` in its output.
    fn node<const N: usize>(&mut self, name: &str, roles: &str, words: [&str; N]) -> Result<[String; N], BenchError> {
        let (node, said) = Node::start(&self.program, &self.work, name, roles, words)?;
        self.nodes.push(node);
        Ok(said)
    }

    /// Runs a command of the cluster's admin, which must succeed.
    pub fn operator(&self, words: &[&str]) -> Result<(), BenchError> {
        self.run(self.operator_command(words))
    }

    /// A command of the cluster's admin.
    pub fn operator_command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(words).arg("--home").arg(self.path("home"));
        command
    }

    /// A command of a client.
    pub fn client(&self, name: &str, words: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(words).env("NUTHATCH_DATA_DIR", self.path(name));
        command
    }

    fn run(&self, mut command: Command) -> Result<(), BenchError> {
        command.current_dir(&self.work);
        measure::run(command, &self.path("command.log")).map(drop)
    }
}

impl Contender for Nuthatch {
    fn backup(&self, source: &Path, label: &str) -> Command {
        let mut command = self.client(CLIENT, &["snapshot", "create", "--description", label]);
        command.arg(source);
        command
    }

    fn second_backup(&self, source: &Path) -> Result<Option<Command>, BenchError> {
        self.enroll("second")?;
        let mut command = self.client("second", &["snapshot", "create"]);
        command.arg(source);
        Ok(Some(command))
    }

    fn restore(&self, _: &Path, _: &str, target: &Path) -> Command {
        let mut command = self.client(CLIENT, &["restore", "latest"]);
        command.arg(target);
        command
    }

    fn keep_last(&self, snapshots: u64) -> Result<(), BenchError> {
        self.operator(&["policy", "set", "cluster", &format!("keep_last={snapshots}")])
    }

    fn forget_and_prune(&self) -> Vec<Command> {
        let max_unused = MAX_UNUSED.to_string();
        let mut set_retention = self.operator_command(&["policy", "set", "cluster", &format!("keep_last={KEPT}")]);
        // An earlier release may neither need nor know this option.
        let help = Command::new(&self.program).args(["policy", "set", "--help"]).output();
        if help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains("--yes")) {
            set_retention.arg("--yes");
        }
        vec![
            set_retention,
            self.operator_command(&["snapshot", "forget", "--all-clients", "--expired", "--now", "--yes"]),
            self.operator_command(&["storage", "prune", "--now", "--irreversible", "--max-unused", &max_unused]),
        ]
    }

    fn stored(&self) -> PathBuf {
        self.path("objects")
    }

    fn remote(&self) -> Option<&Remote> {
        self.remote.as_ref()
    }

    fn servers(&self) -> Vec<u32> {
        self.nodes.iter().map(Node::id).collect()
    }
}
