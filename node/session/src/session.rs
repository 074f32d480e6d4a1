//! Sessions: the machine's `Env`, with the operator or the client that a command acts as.

use std::path::{Path, PathBuf};

use actors_client::Client;
use actors_net::KeepAlivePace;
use actors_operator::Operator;
use control::advice::Cure;
use env::Env;
use node_host::{CacheSettings, client_cache, os};
use protocol::failure::{Code, Failure};

pub use crate::options::paths::absolute_path;
use crate::{
    borrowed, command,
    error::CliError,
    home::{self, OperatorHome},
    options::args::{DataArgs, HomeArgs},
    platform::{AS_ADMIN, SYSTEM_OWNER},
    real_env::{EnvSettings, RealEnv},
};

/// Index pages and trees that are kept in memory where nothing may be written to a disk, in bytes.
const READER_MEMORY_BYTES: usize = 128 << 20;
/// The smallest cache, for commands that read no index pages.
const NO_CACHE_BYTES: usize = 1 << 20;
/// The environment variable that locates a user's directories.
const USER_VARIABLE: &str = if cfg!(windows) { "LOCALAPPDATA" } else { "HOME" };

/// The data directory of the orchestrator's systemd unit.
pub const ORCHESTRATOR_DATA: &str = "/var/lib/nuthatch-orchestrator";

/// An operator's open directory and connection, for the duration of a command.
pub struct OperatorSession {
    real: RealEnv,
    /// The operator's directory.
    pub home: OperatorHome,
    /// The connection to the cluster.
    pub operator: Operator,
}

/// The environment of an operator's command.
#[env::boxed]
pub async fn operator_env(path: &Path) -> Result<RealEnv, CliError> {
    // Operators read no index pages.
    let cache = CacheSettings { directory: None, memory_bytes: NO_CACHE_BYTES, disk_bytes: 0 };
    open_env(EnvSettings { data: path.to_path_buf(), cache }).await
}

/// The environment of a client's command.
#[env::boxed]
pub async fn client_env(path: &Path) -> Result<RealEnv, CliError> {
    open_env(EnvSettings {
        data: path.to_path_buf(),
        cache: client_cache(&path.join(actors_client::state::CACHE.name)),
    })
    .await
}

/// The environment of a command that only reads. Its cache is in memory, because `path` may hold only a copy of the
/// keys.
#[env::boxed]
pub async fn reader_env(path: &Path) -> Result<RealEnv, CliError> {
    borrowed::copy_into(path)?;
    if !path.is_dir() {
        return Err(CliError::not_found(format!(
            "cannot find the client's keys: there is no directory {}",
            path.display()
        ))
        .hint(
            "Give --data-dir a directory with a copy of the machine's file `client`, or give its recovery \
             kit with --kit-file.",
        ));
    }
    open_env(EnvSettings { data: path.to_path_buf(), cache: reader_cache() }).await
}

/// The environment of a reader that has other keys than a data directory's, or none.
pub(crate) async fn memory_env() -> Result<RealEnv, CliError> {
    let opened = RealEnv::in_memory(&reader_cache()).await;
    opened.map_err(|error| CliError::internal(format!("cannot start the threads and the cache: {error}")))
}

fn reader_cache() -> CacheSettings {
    CacheSettings { directory: None, memory_bytes: READER_MEMORY_BYTES, disk_bytes: 0 }
}

async fn open_env(settings: EnvSettings) -> Result<RealEnv, CliError> {
    let opened = RealEnv::open(&settings).await;
    opened.map_err(|error| CliError::file("use the directory", &settings.data, &error))
}

/// Converts the failure of a resumable operation, with the advice to run the command again.
pub fn resumable_error(failure: Failure) -> CliError {
    let code = failure.code;
    let error = CliError::from(failure);
    match code {
        Code::Retry => error.hint("Run the same command again to resume."),
        Code::Superseded => error.hint("Someone else has just made the same change."),
        _ => error,
    }
}

impl HomeArgs {
    /// The operator's directory.
    pub fn path(&self) -> Result<PathBuf, CliError> {
        let path = self.home.clone().or_else(home::default_path);
        let path = path.ok_or_else(|| {
            CliError::usage(format!("cannot locate the operator's directory: {USER_VARIABLE} is not set"))
                .hint("Give it with --home DIR.")
        })?;
        absolute_path(&path)
    }
}

impl DataArgs {
    /// The client's data directory.
    pub fn path(&self) -> Result<PathBuf, CliError> {
        match &self.data_dir {
            Some(path) => absolute_path(path),
            None if os::is_elevated() => Ok(os::system_data_dir()),
            None => os::user_data_dir().ok_or_else(|| {
                CliError::usage(format!("cannot locate the data directory: {USER_VARIABLE} is not set"))
                    .hint("Give it with --data-dir DIR.")
            }),
        }
    }
}

/// The error for a missing operator's directory. On a server, the usual cause is a command without sudo.
fn no_operator_directory(path: &Path) -> CliError {
    let error = CliError::not_found(format!("there is no operator's directory at {}", path.display()));
    // The unit's directory is a link into one that only root may enter.
    let is_server = Path::new(ORCHESTRATOR_DATA).symlink_metadata().is_ok();
    if is_server && !os::is_elevated() && home::default_path().is_some_and(|default| default == path) {
        return error
            .hint(format!("This machine is a backup server. If root has set it up, run the command {AS_ADMIN}."));
    }
    error.hint(format!(
        "Give the directory with the cluster's keys with --home; the person who created the cluster has it. To create \
         a cluster, run {setup} or {cluster_init}.",
        setup = command!("nuthatch setup"),
        cluster_init = command!("nuthatch cluster init")
    ))
}

impl OperatorSession {
    /// Opens a session in the operator's directory, runs `work`, and closes the session even if `work` fails.
    pub async fn with<T>(home: &HomeArgs, work: impl AsyncFnOnce(&Self) -> Result<T, CliError>) -> Result<T, CliError> {
        let session = Self::open(&home.path()?).await?;
        let result = Box::pin(work(&session)).await;
        session.close(result).await
    }

    /// Opens the operator's directory; connects when there is something to ask.
    #[env::boxed]
    pub async fn open(path: &Path) -> Result<Self, CliError> {
        if !path.is_dir() {
            return Err(no_operator_directory(path));
        }
        let real = operator_env(path).await?;
        let home = OperatorHome::of(real.env());
        let (seed, cluster) = home.admin_key_and_cluster()?;
        let operator = Operator::new(real.env(), *seed, cluster.trust()?)?;
        Ok(Self { real, home, operator })
    }

    /// A second connection from the same directory, with another key. End it with [`Operator::close`].
    pub fn with_key(&self, seed: &[u8; 32]) -> Result<Self, CliError> {
        let operator = Operator::new(self.env(), *seed, self.operator.trust())?;
        Ok(Self { real: self.real.clone(), home: OperatorHome::of(self.env()), operator })
    }

    /// The session's environment.
    pub fn env(&self) -> &Env {
        self.real.env()
    }

    /// Disconnects, saves the orchestrators' addresses, and returns `result`. An error in `result` takes precedence
    /// over a failure to save.
    pub async fn close<T>(self, result: Result<T, CliError>) -> Result<T, CliError> {
        let disconnected = self.disconnect().await;
        self.real.close().await;
        let value = result?;
        disconnected?;
        Ok(value)
    }

    /// Closes the connection and saves the orchestrators' addresses, for a session that has several users.
    #[env::boxed]
    pub async fn disconnect(&self) -> Result<(), CliError> {
        let current_trust = self.operator.trust();
        let saved = self.home.admin_key_and_cluster().and_then(|(_, cluster)| {
            let mut stored_trust = cluster.trust()?;
            if stored_trust.merge_if_newer(current_trust) {
                self.home.save_cluster(&cluster.name, &stored_trust)
            } else {
                Ok(())
            }
        });
        self.operator.close().await;
        Ok(saved?)
    }
}

/// An open client and its environment, for the duration of a command.
pub struct ClientSession {
    real: RealEnv,
    /// The client.
    pub client: Client,
}

impl ClientSession {
    /// Opens the client that is enrolled in this directory.
    #[env::boxed]
    pub async fn open(path: &Path) -> Result<Self, CliError> {
        borrowed::copy_into(path)?;
        let here = path.display();
        if !path.is_dir() {
            return Err(CliError::invalid(format!("this machine is not enrolled: there is no {here}")).hint(format!(
                "Get a token from an admin and run {}. If the machine is already enrolled, its keys may \
                 belong to {SYSTEM_OWNER} (run this {AS_ADMIN}) or be in another directory (use --data-dir).",
                Cure::Enroll
            )));
        }
        Self::of(client_env(path).await?)
    }

    /// The client in an environment.
    pub fn of(real: RealEnv) -> Result<Self, CliError> {
        Ok(Self { client: Client::open(real.env(), KeepAlivePace::Busy)?, real })
    }

    /// The client, and the environment that it needs.
    pub fn into_parts(self) -> (RealEnv, Client) {
        (self.real, self.client)
    }

    /// The session's environment.
    pub fn env(&self) -> &Env {
        self.real.env()
    }

    /// Closes the client and its environment, and returns `result`. An error in `result` takes precedence over a
    /// failure to close.
    pub async fn close<T>(self, result: Result<T, CliError>) -> Result<T, CliError> {
        let closed = self.client.close().await;
        self.real.close().await;
        let value = result?;
        closed?;
        Ok(value)
    }
}
