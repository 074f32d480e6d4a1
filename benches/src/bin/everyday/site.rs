//! A cluster with one enrolled client, and the commands of its operator and of that client.

use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use benches::{cluster::Nodes, error::BenchError, node::write};
use protocol::{ids::RepositoryId, record::Storage};

/// A running cluster. Its processes end when this value is dropped.
pub struct Site {
    program: PathBuf,
    work: PathBuf,
    storage: Storage,
    _nodes: Nodes,
}

impl Site {
    /// Starts the cluster with its data in `work`, and enrolls the client.
    pub fn start(program: &Path, work: &Path) -> Result<Self, BenchError> {
        let absolute = |path: &Path| std::path::absolute(path).map_err(|error| BenchError::about("find", path, &error));
        let (program, work) = (absolute(program)?, absolute(work)?);
        let nodes = Nodes::start(&program, &work)?;
        let (candidates, storage) = (nodes.candidates(), nodes.storage(RepositoryId([0; 16])));
        let site = Self { program, work, storage, _nodes: nodes };

        write(&site.work, "passphrase", "benchmark")?;
        let mut init = site.operator(&["cluster", "init", "--name", "bench", "--admin", "bench"]);
        init.args(["--passphrase-file", "passphrase"]);
        for candidate in candidates {
            init.arg("--orchestrator").arg(format!("{}={}#{}", candidate.name, candidate.address, candidate.code));
        }
        run(init)?;
        let mut add = site.operator(&["storage", "add", "main", "--endpoint"]);
        add.args(&site.storage_options()[1..]);
        run(add)?;
        run(site.operator(&["domain", "create", "bench", "--storage", "main"]))?;
        run(site.operator(&["token", "create", "--domain", "bench", "--output", "token"]))?;
        run(site.client(&["enroll", "--name", "bench", "--token-file", "token"]))?;
        Ok(site)
    }

    /// An absolute path in the working directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.work.join(name)
    }

    /// A command of the operator.
    pub fn operator(&self, words: &[&str]) -> Command {
        let mut command = self.command(words);
        command.env("NUTHATCH_HOME", self.path("home"));
        command
    }

    /// A command of the client.
    pub fn client(&self, words: &[&str]) -> Command {
        let mut command = self.command(words);
        command.env("NUTHATCH_DATA_DIR", self.path("client"));
        command
    }

    /// The options with which a command of the client reads directly from the storage.
    pub fn storage_options(&self) -> Vec<&str> {
        let Storage { endpoint, bucket, prefix, .. } = &self.storage;
        let mut options =
            vec!["--from-storage", endpoint.as_str(), "--bucket", bucket.as_str(), "--prefix", prefix.as_str()];
        options.extend(["--access-key-file", "access-key", "--secret-key-file", "secret-key"]);
        options
    }

    /// Backs up one directory.
    pub fn back_up(&self, source: &Path) -> Result<(), BenchError> {
        let mut command = self.client(&["snapshot", "create"]);
        command.arg(source);
        run(command).map(drop)
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(words).current_dir(&self.work).stdin(Stdio::null());
        command
    }
}

/// Runs a command that must succeed. Returns its standard output and its elapsed time.
pub fn run(mut command: Command) -> Result<(String, Duration), BenchError> {
    let started = Instant::now();
    let output = command.output().map_err(|error| BenchError(format!("cannot run {command:?}: {error}")))?;
    let elapsed = started.elapsed();
    if !output.status.success() {
        return Err(BenchError(format!("{command:?} failed: {}", String::from_utf8_lossy(&output.stderr).trim())));
    }
    Ok((String::from_utf8_lossy(&output.stdout).into_owned(), elapsed))
}
