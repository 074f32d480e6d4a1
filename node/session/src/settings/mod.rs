//! A node's configuration: the TOML file of `nuthatch node run`, validated and completed with defaults.
//!
//! Invariant: a `NodeSettings` is valid: units are parsed, secrets are given as files, and no key was ignored.

mod log;
pub mod units;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use node_host::text_file::parse_toml;
use node_s3::{client::BucketRoleSettings, server::TlsFiles};
use protocol::record::is_address;
use serde::{
    Deserialize, Deserializer,
    de::{Error as _, IntoDeserializer as _},
};

pub use self::log::LogLevel;
use crate::{
    error::CliError,
    remote::{RemoteAddress, RemoteWithLogin},
    terminal::input::read_file,
};

/// A role that a node can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RoleName {
    /// Replicates the ledger, and issues leases and tickets.
    Orchestrator,
    /// Runs the agent of an enrolled machine.
    Client,
    /// Serves the built-in storage.
    Storage,
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// A node's settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSettings {
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The node's roles, without duplicates.
    pub roles: Vec<RoleName>,
    /// The UDP address on which an orchestrator listens.
    pub listen: SocketAddr,
    /// The orchestrator's advertised address, if it differs from the one that the cluster has.
    pub address: Option<String>,
    /// The built-in storage's settings, if the node has that role.
    pub storage: Option<StorageRole>,
    /// The roles from which an orchestrator gets the credentials of buckets.
    pub bucket_roles: Vec<BucketRoleSettings>,
    /// The interval at which a client polls for updates.
    pub client_refresh: Duration,
    /// Whether it follows its schedule, and orders.
    pub client_schedule: bool,
    /// Whether its policy may install programs. None: if the machine is the company's.
    pub client_upgrade: Option<bool>,
    /// The directory below which orders may restore files. Without one, such orders are refused.
    pub client_restore_dir: Option<PathBuf>,
    /// The UDP address for administrative commands, if it differs from `listen`.
    pub admin_listen: Option<SocketAddr>,
    /// The TCP address on which an orchestrator accepts tunnels.
    pub tcp_listen: Option<SocketAddr>,
    /// The built-in storage to which TLS connections on `tcp_listen` are passed on.
    pub tcp_storage: Option<SocketAddr>,
    /// The TCP address for metrics.
    pub metrics_listen: Option<SocketAddr>,
    /// A log level, or `tracing` directives.
    pub log_level: String,
    /// The format of log lines.
    pub log_format: LogFormat,
}

/// The built-in storage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StorageRole {
    /// The TCP address to listen on. Without TLS it must be a loopback address.
    pub listen: SocketAddr,
    /// The configured TLS certificate and key, if any.
    pub tls: Option<TlsFiles>,
    /// The storage directory.
    pub dir: PathBuf,
    /// The bucket that exists from the start.
    pub bucket: String,
    /// The host names and addresses for which it makes its own certificate. Empty if it does not.
    pub names: Vec<String>,
    /// The files with the access key id and the secret key. Without them it makes its own credential.
    pub key_files: Option<(PathBuf, PathBuf)>,
    /// The remote that is mounted at the directory above `dir`.
    pub remote: Option<RemoteWithLogin>,
}

/// The default port of orchestrators.
const DEFAULT_PORT: u16 = 7300;
const DEFAULT_STORAGE_LISTEN: ([u8; 4], u16) = ([127, 0, 0, 1], 9300);
const DEFAULT_CLIENT_REFRESH: Duration = Duration::from_secs(60);
/// Asking more often than this would only be noise.
const CLIENT_REFRESH_MIN: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    data_dir: PathBuf,
    roles: Vec<AnyCase<RoleName>>,
    listen: Option<SocketAddr>,
    address: Option<String>,
    admin_listen: Option<SocketAddr>,
    tcp_listen: Option<SocketAddr>,
    tcp_storage: Option<SocketAddr>,
    metrics_listen: Option<SocketAddr>,
    storage: Option<StorageFile>,
    #[serde(default)]
    bucket_role: Vec<BucketRoleSettings>,
    #[serde(default)]
    client: ClientFile,
    #[serde(default)]
    log: LogFile,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StorageFile {
    listen: Option<SocketAddr>,
    dir: Option<PathBuf>,
    bucket: Option<String>,
    certificate_file: Option<PathBuf>,
    certificate_key_file: Option<PathBuf>,
    #[serde(default)]
    names: Vec<String>,
    access_key_file: Option<PathBuf>,
    secret_key_file: Option<PathBuf>,
    remote: Option<String>,
    remote_login_dir: Option<PathBuf>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct ClientFile {
    refresh: Option<TomlDuration>,
    schedule: Option<TomlSwitch>,
    upgrade: Option<TomlSwitch>,
    restore_dir: Option<PathBuf>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct LogFile {
    level: Option<String>,
    #[serde(default)]
    format: AnyCase<LogFormat>,
}

struct TomlDuration(Duration);

impl<'de> Deserialize<'de> for TomlDuration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        units::parse_duration(&text).map(Self).map_err(D::Error::custom)
    }
}

/// A keyword in any letter case.
#[derive(Default)]
struct AnyCase<T>(T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for AnyCase<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(String::deserialize(deserializer)?.to_lowercase().into_deserializer()).map(Self)
    }
}

/// A boolean of TOML, or a word such as `"yes"`.
struct TomlSwitch(bool);

impl<'de> Deserialize<'de> for TomlSwitch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = match toml::Value::deserialize(deserializer)? {
            toml::Value::String(text) => text,
            other => other.to_string(),
        };
        units::parse_switch(&text).map(Self).map_err(D::Error::custom)
    }
}

impl NodeSettings {
    /// Reads and checks a file.
    pub fn load(path: &Path) -> Result<Self, CliError> {
        let text = read_file(path)?;
        Self::parse(&text).map_err(|reason| {
            CliError::usage(format!("the configuration {} cannot be used: {reason}", path.display()))
                .hint("The files in deploy/examples show every setting.")
        })
    }

    /// Parses and validates the text of a configuration file, and fills in the defaults.
    pub fn parse(text: &str) -> Result<Self, String> {
        let file: File = parse_toml(text)?;
        if !file.data_dir.is_absolute() {
            return Err(format!("data_dir = {:?} is not an absolute path", file.data_dir));
        }
        let roles: Vec<RoleName> = file.roles.iter().map(|role| role.0).collect();
        check_roles(&roles)?;
        let storage = match (roles.contains(&RoleName::Storage), file.storage) {
            (true, Some(storage)) => Some(storage.check(&file.data_dir)?),
            (true, None) => return Err("the role storage needs a section [storage]".into()),
            (false, Some(_)) => return Err("there is a section [storage], but storage is not among the roles".into()),
            (false, None) => None,
        };
        let client_refresh = file.client.refresh.map_or(DEFAULT_CLIENT_REFRESH, |span| span.0);
        if client_refresh < CLIENT_REFRESH_MIN {
            return Err(format!("client.refresh is shorter than {CLIENT_REFRESH_MIN:?}"));
        }
        if let Some(address) = file.address.as_ref().filter(|address| !is_address(address)) {
            return Err(format!("address = {address:?} is not HOST:PORT"));
        }
        if let Some(restore_dir) = &file.client.restore_dir {
            check_restore_dir(restore_dir, &file.data_dir)?;
        }
        check_tcp(file.tcp_listen, file.tcp_storage, &roles)?;
        file.bucket_role.iter().try_for_each(BucketRoleSettings::check)?;
        let upgrade = file.client.upgrade.map(|switch| switch.0);
        let is_only_client = roles == [RoleName::Client];
        if upgrade == Some(true) && !is_only_client {
            return Err(
                "client.upgrade cannot be used on a node with other roles; upgrade such nodes one at a time".into()
            );
        }
        Ok(Self {
            storage,
            bucket_roles: file.bucket_role,
            client_upgrade: if is_only_client { upgrade } else { Some(false) },
            client_refresh,
            client_restore_dir: file.client.restore_dir,
            client_schedule: file.client.schedule.is_none_or(|switch| switch.0),
            admin_listen: file.admin_listen,
            tcp_listen: file.tcp_listen,
            tcp_storage: file.tcp_storage,
            metrics_listen: file.metrics_listen,
            address: file.address,
            data_dir: file.data_dir,
            roles,
            listen: file.listen.unwrap_or_else(|| ([0, 0, 0, 0], DEFAULT_PORT).into()),
            log_level: file.log.level.unwrap_or_else(|| "info".into()),
            log_format: file.log.format.0,
        })
    }
}

/// Reads the `[[bucket_role]]` sections of a file, which may be a node's whole configuration.
pub fn load_bucket_roles(path: &Path) -> Result<Vec<BucketRoleSettings>, CliError> {
    #[derive(Deserialize)]
    struct RolesFile {
        #[serde(default)]
        bucket_role: Vec<BucketRoleSettings>,
    }

    let unusable = |reason: String| CliError::invalid(format!("{} cannot be used: {reason}", path.display()));
    let file: RolesFile = parse_toml(&read_file(path)?).map_err(unusable)?;
    if file.bucket_role.is_empty() {
        return Err(unusable("it has no section [[bucket_role]]".into()).hint("See docs/storage/roles.md."));
    }
    file.bucket_role.iter().try_for_each(BucketRoleSettings::check).map_err(unusable)?;
    Ok(file.bucket_role)
}

fn check_roles(roles: &[RoleName]) -> Result<(), String> {
    if roles.is_empty() {
        return Err("roles is empty: name one or more of orchestrator, client, storage".into());
    }
    for (index, role) in roles.iter().enumerate() {
        if roles[..index].contains(role) {
            return Err(format!("roles lists {role:?} twice"));
        }
    }
    Ok(())
}

fn check_restore_dir(restore_dir: &Path, data_dir: &Path) -> Result<(), String> {
    if !restore_dir.is_absolute() {
        return Err(format!("client.restore_dir = {restore_dir:?} is not an absolute path"));
    }
    if restore_dir.starts_with(data_dir) {
        return Err("client.restore_dir is inside data_dir, which only the agent may read: move it".into());
    }
    Ok(())
}

fn check_tcp(listen: Option<SocketAddr>, storage: Option<SocketAddr>, roles: &[RoleName]) -> Result<(), String> {
    if listen.is_some() && !roles.contains(&RoleName::Orchestrator) {
        return Err("tcp_listen is set, but orchestrator is not among the roles".into());
    }
    let Some(storage) = storage else { return Ok(()) };
    if listen.is_none_or(|listen| listen.port() == storage.port()) {
        return Err("tcp_storage needs tcp_listen, and must name the storage's own, different port".into());
    }
    Ok(())
}

impl StorageFile {
    /// Validates the `[storage]` section and fills in its defaults. Plain HTTP is allowed only on a loopback address.
    fn check(self, data_dir: &Path) -> Result<StorageRole, String> {
        let listen = self.listen.unwrap_or_else(|| DEFAULT_STORAGE_LISTEN.into());
        let tls = match (self.certificate_file, self.certificate_key_file) {
            (Some(certificate), Some(key)) => Some(TlsFiles { certificate, key }),
            (None, None) => None,
            _ => return Err("storage.certificate_file and storage.certificate_key_file must be set together".into()),
        };
        if tls.is_some() && !self.names.is_empty() {
            return Err(
                "storage.names is for a certificate that the storage makes itself: remove it, or certificate_file"
                    .into(),
            );
        }
        if let Some(name) = self.names.iter().find(|name| !is_host(name)) {
            return Err(format!("storage.names has {name:?}, which is not a host name or an IP address"));
        }
        if self.access_key_file.is_some() != self.secret_key_file.is_some() {
            return Err("storage.access_key_file and storage.secret_key_file must be set together".into());
        }
        if tls.is_none() && self.names.is_empty() && !listen.ip().is_loopback() {
            return Err(format!(
                "storage.listen = {listen}: with plain HTTP the storage can listen only on 127.0.0.1 or [::1]; for \
                 TLS, list its host names in storage.names, or set certificate_file and certificate_key_file"
            ));
        }
        let remote = match (self.remote, self.remote_login_dir, &self.dir) {
            (None, None, _) => None,
            (Some(address), Some(login_dir), Some(_)) => Some(RemoteWithLogin {
                address: RemoteAddress::parse(&address).map_err(|error| error.message)?,
                login_dir,
            }),
            _ => return Err("storage.remote, storage.remote_login_dir and storage.dir must be set together".into()),
        };
        Ok(StorageRole {
            remote,
            listen,
            tls,
            dir: self.dir.unwrap_or_else(|| data_dir.join("objects")),
            bucket: self.bucket.unwrap_or_else(|| "nuthatch".into()),
            names: self.names,
            key_files: self.access_key_file.zip(self.secret_key_file),
        })
    }
}

/// Whether a text is a host name or an IP address, without a port.
pub fn is_host(text: &str) -> bool {
    rustls::pki_types::ServerName::try_from(text).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLES: [(&str, &str, RoleName); 5] = [
        ("orchestrator", include_str!("../../../../deploy/examples/orchestrator.toml"), RoleName::Orchestrator),
        ("role", include_str!("../../../../deploy/examples/orchestrator-role.toml"), RoleName::Orchestrator),
        ("client", include_str!("../../../../deploy/examples/client.toml"), RoleName::Client),
        ("storage", include_str!("../../../../deploy/examples/storage.toml"), RoleName::Storage),
        ("storage-tls", include_str!("../../../../deploy/examples/storage-tls.toml"), RoleName::Storage),
    ];

    #[test]
    fn the_examples_load_and_show_every_setting() {
        for (name, text, role) in EXAMPLES {
            let settings = NodeSettings::parse(text).unwrap_or_else(|reason| panic!("{name}: {reason}"));
            assert_eq!(settings.roles, [role], "{name}");
        }
        let all: String = EXAMPLES.iter().map(|(_, text, _)| *text).collect();
        let keys = [
            "data_dir",
            "roles",
            "listen",
            "address",
            "refresh",
            "schedule",
            "upgrade",
            "restore_dir",
            "admin_listen",
            "tcp_listen",
            "tcp_storage",
            "metrics_listen",
            "dir",
            "bucket",
            "names",
            "certificate_file",
            "certificate_key_file",
            "access_key_file",
            "secret_key_file",
            "provider",
            "level",
            "format",
        ];
        for key in keys {
            // Settings without a generally useful value are commented out.
            let shows = |line: &str| line.trim_start_matches("# ").starts_with(&format!("{key} = "));
            assert!(all.lines().any(shows), "no example shows {key}");
        }
    }

    #[test]
    fn values_are_read_in_everyday_spellings() {
        let parse = |role: &str, refresh: &str, schedule: &str, format: &str| {
            let client = format!("[client]\nrefresh = '{refresh}'\nschedule = {schedule}");
            NodeSettings::parse(&format!("data_dir = '/x'\nroles = ['{role}']\n{client}\n[log]\nformat = '{format}'"))
        };
        assert_eq!(
            parse("Client", "1m 30s", "'No'", "JSON").unwrap(),
            parse("client", "90s", "false", "json").unwrap()
        );
    }

    #[test]
    fn invalid_settings_are_refused_by_name() {
        for (text, word) in [
            ("data_dir = \"/x\"\nroles = [\"orchestrator\"]\nlisten_on = \"127.0.0.1:1\"", "listen_on"),
            ("data_dir = \"x\"\nroles = [\"orchestrator\"]", "absolute"),
            ("data_dir = \"/x\"\nroles = [\"orchestrator\"]\naddress = \"one\"", "HOST:PORT"),
            ("data_dir = \"/x\"\nroles = []", "empty"),
            ("data_dir = \"/x\"\nroles = [\"client\"]\n[client]\nrestore_dir = \"back\"", "absolute"),
            ("data_dir = \"/x\"\nroles = [\"client\"]\n[client]\nrestore_dir = \"/x/back\"", "inside data_dir"),
            ("data_dir = \"/x\"\nroles = [\"client\", \"orchestrator\"]\n[client]\nupgrade = true", "other roles"),
            ("data_dir = \"/x\"\nroles = [\"client\", \"client\"]", "twice"),
            ("data_dir = \"/x\"\nroles = [\"king\"]", "king"),
            ("data_dir = \"/x\"\nroles = [\"storage\"]", "[storage]"),
            ("data_dir = \"/x\"\nroles = [\"client\"]\n[client]\nrefresh = \"5\"", "unit"),
            ("data_dir = \"/x\"\nroles = [\"client\"]\n[client]\nrefresh = 5", "refresh"),
            (
                "data_dir = \"/x\"\nroles = [\"storage\"]\n[storage]\nlisten = \"0.0.0.0:1\"\naccess_key_file = \"/a\"\nsecret_key_file = \"/s\"",
                "plain HTTP",
            ),
            (
                "data_dir = \"/x\"\nroles = [\"storage\"]\n[storage]\ncertificate_file = \"/c\"\naccess_key_file = \"/a\"\nsecret_key_file = \"/s\"",
                "certificate_key_file must be set together",
            ),
            (
                "data_dir = \"/x\"\nroles = [\"storage\"]\n[storage]\nsecret_key = \"s\"\naccess_key_file = \"/a\"\nsecret_key_file = \"/s\"",
                "secret_key",
            ),
        ] {
            let reason = NodeSettings::parse(text).unwrap_err();
            assert!(reason.contains(word), "{text:?}: {reason}");
        }
    }
}
