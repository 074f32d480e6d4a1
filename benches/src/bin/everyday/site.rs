//! A cluster with one enrolled client, and the commands of its operator and of that client.

use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use benches::{
    cluster::{self, Nodes},
    error::BenchError,
    minio,
    node::write,
};
use protocol::{ids::RepositoryId, record::Storage};
use testkit::{
    Process,
    proxy::{CountingProxy, Traffic},
};

/// A running cluster. Its processes end when this value is dropped.
pub struct Site {
    program: PathBuf,
    work: PathBuf,
    storage: Storage,
    counted: Option<(CountingProxy, Process)>,
    nodes: Nodes,
}

impl Site {
    /// Starts the cluster with its data in `work`, and enrolls the client.
    pub fn start(program: &Path, work: &Path) -> Result<Self, BenchError> {
        Self::start_with(program, work, false)
    }

    /// Like [`Site::start`], with MinIO behind a proxy that counts the traffic.
    pub fn start_counted(program: &Path, work: &Path) -> Result<Self, BenchError> {
        Self::start_with(program, work, true)
    }

    fn start_with(program: &Path, work: &Path, is_counted: bool) -> Result<Self, BenchError> {
        std::fs::create_dir_all(work).map_err(|error| BenchError::about("create", work, &error))?;
        let absolute = |path: &Path| std::path::absolute(path).map_err(|error| BenchError::about("find", path, &error));
        let program = absolute(program)?;
        let work = absolute(work)?;
        let nodes = Nodes::start(&program, &work)?;
        let candidates = nodes.candidates();
        let mut storage = nodes.storage(RepositoryId([0; 16]));
        let mut counted = None;
        if is_counted {
            let (server, address) = minio::start(&work.join("minio"), &storage.bucket)?;
            let proxy = CountingProxy::start(address);
            let proxy = proxy.map_err(|error| BenchError(format!("cannot start the proxy: {error}")))?;
            storage.endpoint = format!("http://{}", proxy.address);
            counted = Some((proxy, server));
        }
        let site = Self { program, work, storage, counted, nodes };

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

    /// A command of restic, whose repository is in the same storage.
    pub fn restic(&self, program: &Path, words: &[&str]) -> Command {
        let Storage { endpoint, bucket, region, .. } = &self.storage;
        let credential = cluster::credential();
        let mut command = Command::new(program);
        command.args(words).current_dir(&self.work).stdin(Stdio::null());
        command.env("RESTIC_REPOSITORY", format!("s3:{endpoint}/{bucket}/restic")).env("AWS_DEFAULT_REGION", region);
        command.env("AWS_ACCESS_KEY_ID", &credential.access_key).env("AWS_SECRET_ACCESS_KEY", &credential.secret_key);
        command.env("RESTIC_PASSWORD", "benchmark").env("RESTIC_CACHE_DIR", self.path("restic-cache"));
        command
    }

    /// Returns the traffic to the storage since the previous call, if it is counted.
    pub fn take_traffic(&self) -> Traffic {
        self.counted.as_ref().map(|(proxy, _)| proxy.take()).unwrap_or_default()
    }

    /// Kills an orchestrator.
    pub fn kill(&mut self, name: &str) {
        self.nodes.stop(name);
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
