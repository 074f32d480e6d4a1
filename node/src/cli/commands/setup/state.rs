//! `setup.json` in the operator's directory: the choices of a setup, and how far it has come.

use std::{
    io,
    net::Ipv6Addr,
    path::{Path, PathBuf},
};

use env::Disk as _;
use node_host::DataDir;
use node_session::{
    error::CliError,
    options::{args::HomeArgs, compression::Compression},
};
use serde::{Deserialize, Serialize};

const STATE_FILE: &str = "setup.json";

/// The server's configuration and data directory in the operator's directory, where systemd does not run it.
pub const SERVER_CONFIG: &str = "server.toml";
pub const SERVER_DATA: &str = "server";

/// The steps that cannot be read off the cluster itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SetupStage {
    /// The choices are made.
    #[default]
    Begun,
    /// The cluster has its storage.
    StorageAdded,
    /// Policy, pruning and the first token are made, and a later run leaves them alone.
    Done,
}

/// The flags that a run after an interruption need not repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetupChoices {
    /// The name of the cluster and of its domain.
    pub name: String,
    /// The sources of the first policy. Without any, the default applies.
    pub sources: Vec<String>,
    /// The uses of the first token.
    pub machines: u32,
    /// Whether to prune a storage that deletes at once.
    pub irreversible: bool,
    /// Whether the domain gets a recovery key.
    #[serde(default)]
    pub recovery_key: bool,
    /// The compression with which the domain is created. Once the domain exists, only its record counts.
    #[serde(default)]
    pub compression: Compression,
}

impl Default for SetupChoices {
    fn default() -> Self {
        Self {
            name: "home".into(),
            sources: Vec::new(),
            machines: 5,
            irreversible: false,
            recovery_key: false,
            compression: Compression::Default,
        }
    }
}

/// The choices of a setup that rebuilds a lost cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RebuildChoices {
    /// The directory or URL that it reads.
    pub source: String,
    /// Whether that location's objects are copied to a new primary.
    pub has_new_primary: bool,
    /// Whether the lost server's fleet page could order backups, if there was one.
    pub page_may_order: Option<bool>,
    /// Whether the server is not lost but was rolled back, and keeps its configuration, its page and its disks.
    #[serde(default)]
    pub is_in_place: bool,
    /// The names of the admins whose keys were not on the lost server.
    #[serde(default)]
    pub kept_admins: Vec<String>,
}

/// The client that the lost server was, and whose folders come back to this machine.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FormerClient {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The time of its enrollment.
    pub enrolled: protocol::time::UnixMillis,
    /// The public half of the recovery key that it has accepted.
    pub recovery_key: Option<String>,
    /// The folders that are proposed for the page.
    pub proposed_grant: Vec<PathBuf>,
    /// The folders that root has confirmed for the page.
    pub confirmed_grant: Option<Vec<PathBuf>>,
    /// Whether root was told to move files that `recover` has not put in place.
    pub is_moved_by_hand: bool,
    /// The jobs whose files have not come back.
    pub jobs_left_out: Vec<String>,
    /// How far its return has come.
    pub stage: ReturnStage,
}

/// The progress of bringing the server's own folders back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReturnStage {
    /// It has begun, and every later `setup` continues it.
    Begun,
    /// No words were given.
    Skipped,
    /// The folders are back.
    Done,
}

/// The state of a setup.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SetupState {
    /// How far it has come.
    pub stage: SetupStage,
    /// The host name or IP address at which this machine is reached.
    pub address: String,
    /// The orchestrator's UDP port.
    pub port: u16,
    /// The directory of the built-in storage, if that is used.
    pub directory: Option<PathBuf>,
    /// The location of the bucket, if one is used.
    pub bucket: Option<String>,
    /// The TCP port of the built-in storage.
    pub storage_port: u16,
    /// The orchestrator's data directory.
    pub data_dir: PathBuf,
    /// Whether systemd runs the server.
    pub is_service: bool,
    /// The repository's id. It is chosen early, so that a second run recognises the marker that the first wrote.
    pub repository: String,
    /// The public half of the recovery key, once its words were typed back.
    #[serde(default)]
    pub recovery_key: Option<String>,
    /// Whether the cluster is a household's, with one password and one sheet.
    #[serde(default)]
    pub is_household: bool,
    /// The folders of this machine that a household's page may show.
    #[serde(default)]
    pub page_folders: Vec<PathBuf>,
    /// Whether a household's page is set up. Later runs leave it alone.
    #[serde(default)]
    pub has_page: bool,
    /// The remaining choices.
    pub choices: SetupChoices,
    /// The folders of this machine, if it is backed up too. An empty list follows the cluster's policy.
    #[serde(default)]
    pub own_sources: Option<Vec<String>>,
    /// Whether this machine has its first backup.
    #[serde(default)]
    pub is_backed_up: bool,
    /// Whether no other machine uses this server.
    #[serde(default)]
    pub is_alone: bool,
    /// Whether the server is being opened to other machines, and the cluster may not know its address yet.
    #[serde(default)]
    pub is_opening: bool,
    /// Whether `setup --rebuild` has begun to stop this server, and no `setup` has started it since.
    #[serde(default)]
    pub is_retiring: bool,
    /// Whether this command has stopped a server that ran without systemd.
    #[serde(skip)]
    pub was_running: bool,
    /// The rebuild, if this server replaces a lost one.
    #[serde(default)]
    pub rebuild: Option<RebuildChoices>,
    /// The lost server's own client, if it is known.
    #[serde(default)]
    pub former_client: Option<FormerClient>,
}

impl SetupState {
    /// Reads the state of an earlier run.
    pub fn load(home: &Path) -> Result<Option<Self>, CliError> {
        if !home.is_dir() {
            return Ok(None);
        }
        let unreadable = |error: io::Error| CliError::file("read", &home.join(STATE_FILE), &error);
        let bytes = match DataDir::open(home).and_then(|directory| directory.read(STATE_FILE)) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(unreadable(error)),
        };
        let state = serde_json::from_slice(&bytes).map_err(|error| unreadable(io::Error::other(error)))?;
        Ok(Some(state))
    }

    /// The default operator's directory and its state, for commands other than `setup`.
    pub fn of_this_user() -> Option<(PathBuf, Self)> {
        let home = HomeArgs { home: std::env::var_os("NUTHATCH_HOME").map(Into::into) }.path().ok()?;
        let state = Self::load(&home).ok()??;
        Some((home, state))
    }

    /// Writes it durably.
    pub fn save(&self, home: &Path) -> Result<(), CliError> {
        let write = || DataDir::open(home)?.replace(STATE_FILE, &serde_json::to_vec_pretty(self)?);
        write().map_err(|error| CliError::file("write", &home.join(STATE_FILE), &error))
    }

    /// Whether the last rebuild was that of a server which was rolled back.
    pub fn is_rebuilt_in_place(&self) -> bool {
        self.rebuild.as_ref().is_some_and(|rebuild| rebuild.is_in_place)
    }

    /// How far the server's own folders have come back, if they were lost.
    pub fn return_stage(&self) -> Option<ReturnStage> {
        self.former_client.as_ref().map(|former| former.stage)
    }

    /// The configuration of the node that runs the orchestrator.
    pub fn config_path(&self, home: &Path) -> PathBuf {
        if self.is_service { super::systemd::ORCHESTRATOR_CONFIG.into() } else { home.join(SERVER_CONFIG) }
    }

    /// `HOST:PORT` of this machine.
    pub fn host_port(&self, port: u16) -> String {
        if self.is_ipv6() { format!("[{}]:{port}", self.address) } else { format!("{}:{port}", self.address) }
    }

    /// The address to listen on: all of both families, unless this machine is reached on loopback only.
    pub fn listen_address(&self, port: u16) -> String {
        match self.address.parse::<std::net::IpAddr>() {
            Ok(address) if address.is_loopback() => self.host_port(port),
            _ => format!("[::]:{port}"),
        }
    }

    /// Whether no other machine can reach the server.
    pub fn is_on_loopback(&self) -> bool {
        control::network::addresses::is_loopback(&self.host_port(self.port))
    }

    fn is_ipv6(&self) -> bool {
        self.address.parse::<Ipv6Addr>().is_ok()
    }
}
