//! A node that runs as a child process, for `demo` and `setup`.

use std::{
    fs::OpenOptions,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, Command},
    time::timeout,
};

use crate::{error::CliError, terminal::input::read_file};

/// The timeout for a node's startup lines.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Lines of a failed node's log that are shown.
const LOG_LINES: usize = 5;

/// A node that runs.
pub struct ChildNode {
    /// Its name in messages.
    pub name: String,
    config_path: PathBuf,
    log: PathBuf,
    outlives_parent: bool,
    child: Child,
}

impl ChildNode {
    /// Starts a node, waits until it has printed a line that starts with each of `line_prefixes`, and returns the rest
    /// of those lines. With `outlives_parent`, the node outlives this process.
    pub async fn start<const N: usize>(
        name: &str,
        config: &Path,
        outlives_parent: bool,
        line_prefixes: [&str; N],
    ) -> Result<(Self, [String; N]), CliError> {
        let log = config.with_extension("log");
        let child = spawn_node(config, &log, outlives_parent)?;
        let mut process = Self { name: name.into(), config_path: config.into(), log, outlives_parent, child };
        let values = process.read_startup_lines(line_prefixes).await?;
        Ok((process, values))
    }

    /// Starts it again, after it was killed.
    pub async fn restart(&mut self) -> Result<(), CliError> {
        self.child = spawn_node(&self.config_path, &self.log, self.outlives_parent)?;
        self.read_startup_lines(["listening on "]).await.map(drop)
    }

    /// Reads the node's output until a line has started with each of `line_prefixes`, and returns the rest of those
    /// lines. An error shows the end of its log.
    async fn read_startup_lines<const N: usize>(&mut self, line_prefixes: [&str; N]) -> Result<[String; N], CliError> {
        let failed = |reason: &str| {
            let log = read_file(&self.log).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n  ");
            CliError::internal(format!("the node process ({}) {reason}", self.name))
                .hint(format!("The end of its log:\n  {last}"))
        };
        let Some(stdout) = self.child.stdout.take() else { return Err(failed("has no output")) };
        let mut lines = BufReader::new(stdout).lines();
        let mut values: [Option<String>; N] = std::array::from_fn(|_| None);
        let reading = async {
            while values.iter().any(Option::is_none) {
                let Ok(Some(line)) = lines.next_line().await else { return false };
                for (prefix, values) in line_prefixes.iter().zip(&mut values) {
                    if let Some(rest) = line.strip_prefix(prefix) {
                        *values = Some(rest.trim().to_owned());
                    }
                }
            }
            true
        };
        match timeout(START_TIMEOUT, reading).await {
            Ok(true) => Ok(values.map(Option::unwrap_or_default)),
            Ok(false) => Err(failed("exited during startup")),
            Err(_) => Err(failed("did not start in time")),
        }
    }

    /// Kills it with SIGKILL.
    pub fn kill(&mut self) -> Result<(), CliError> {
        self.child.start_kill().map_err(|error| CliError::internal(format!("cannot kill {}: {error}", self.name)))
    }

    /// Kills it, and waits until nothing of it is left.
    pub async fn kill_and_wait(&mut self) {
        // It may already have exited.
        let _ = self.child.kill().await;
    }

    /// Requests a graceful shutdown and waits for it.
    #[env::boxed]
    pub async fn stop(&mut self) {
        let pid = self.id().and_then(|id| rustix::process::Pid::from_raw(id.try_into().ok()?));
        if let Some(pid) = pid {
            _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        }
        self.wait_for_exit().await;
    }

    /// Waits until it ends by itself.
    pub async fn wait_for_exit(&mut self) {
        let _ = self.child.wait().await;
    }

    /// The file to which it logs.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Its process id, while it runs.
    pub fn id(&self) -> Option<u32> {
        self.child.id()
    }
}

fn spawn_node(config: &Path, log: &Path, outlives_parent: bool) -> Result<Child, CliError> {
    let exe =
        std::env::current_exe().map_err(|error| CliError::internal(format!("cannot find this program: {error}")))?;
    let log =
        OpenOptions::new().create(true).append(true).open(log).map_err(|error| CliError::file("write", log, &error))?;
    let mut command = Command::new(&exe);
    command.args(["node", "run", "--config"]).arg(config);
    if !outlives_parent {
        command.arg("--with-parent");
    }
    // In a group of its own, so that Ctrl-C reaches the parent, which then ends it.
    let command = command.process_group(0).kill_on_drop(!outlives_parent).env_remove("NUTHATCH_LOG");
    let spawned = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).spawn();
    spawned.map_err(|error| CliError::file("run", &exe, &error))
}

/// Parses an address that a node printed.
pub fn parse_address(text: &str) -> Result<SocketAddr, CliError> {
    text.parse().map_err(|_| CliError::internal(format!("a node reported the invalid address {text:?}")))
}
