//! The built-in storage that serves a copy on a disk: a systemd service that follows the mount, or a child process.
//!
//! Its files are named after its TCP port, which is unique on this machine and is part of the copy's address.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _, UdpSocket},
    path::{Path, PathBuf},
    time::Duration,
};

use control::network::addresses;
use node_s3::{
    client::Bucket,
    server::{Access, trash},
};
use node_session::{
    child::Process,
    error::CliError,
    session::OperatorSession,
    settings::{Settings, StorageRole},
    storage::{args::CredentialArgs, read_authorities, read_credential},
    systemd,
    terminal::output::Output,
};
use protocol::record::{Location, Storage, StorageCredential};

use super::disk::{BUCKET, Disk, PREFIX};

const PORTS: std::ops::Range<u16> = 9301..9400;
const SYSTEM_CONFIGS: &str = "/etc/nuthatch";
const HEADING: &str = "# Written by `nuthatch storage copy add`.\n";
/// The checks of whether a service listens yet, and the pause between them.
const START_POLLS: u32 = 300;
const START_PAUSE: Duration = Duration::from_millis(100);

/// The configuration of a disk's storage on this machine.
pub struct DiskService {
    config: PathBuf,
    data_dir: PathBuf,
    role: StorageRole,
    /// The process, if this command has started it.
    child: Option<Process>,
}

impl DiskService {
    fn load(config: PathBuf) -> Result<Self, CliError> {
        let Settings { data_dir, storage, .. } = Settings::load(&config)?;
        let role = storage.ok_or_else(|| CliError::invalid(format!("{} has no [storage]", config.display())))?;
        Ok(Self { config, data_dir, role, child: None })
    }

    /// Finds the service of a copy, if this machine has it. `home` is the operator's directory.
    pub fn find(home: &Path, copy: &Location) -> Option<Self> {
        let port = copy.storage.endpoint.rsplit(':').next()?.parse().ok()?;
        let configs = [home, Path::new(SYSTEM_CONFIGS)].map(|directory| config_path(directory, port));
        configs
            .into_iter()
            .filter_map(|config| Self::load(config).ok())
            .find(|it| it.endpoint() == copy.storage.endpoint)
    }

    /// Creates the disk's directory and writes the configuration.
    pub async fn install(
        session: &OperatorSession,
        home: &Path,
        disk: &Disk,
        known: &[Storage],
    ) -> Result<Self, CliError> {
        let is_service = !disk.options.no_service && systemd::has_units(&["nuthatch-copy@.service"]).await;
        if is_service {
            systemd::check_mountable(&disk.directory)?;
        }
        let configs = if is_service { Path::new(SYSTEM_CONFIGS) } else { home };
        let host = disk.options.address.clone().or_else(|| own_address(session));
        let host = host.ok_or_else(|| CliError::usage("this machine's address is unknown: give it with --address"))?;
        let listen = choose_port(disk, &host, configs, known)?;
        let config = config_path(configs, listen.port());
        let data_dir = if is_service {
            PathBuf::from(format!("/var/lib/nuthatch-copy-{}", listen.port()))
        } else {
            config.with_extension("")
        };
        let created = node_host::private_dir(&disk.directory).and_then(|()| trash::mark_removable(&disk.directory));
        created.map_err(|error| CliError::file("write to", &disk.directory, &error))?;
        // TOML reads the strings of JSON.
        let quoted = |path: &Path| serde_json::Value::from(&*path.to_string_lossy());
        let text = format!(
            "{HEADING}data_dir = {}\nroles = [\"storage\"]\n\n[storage]\nlisten = \"{listen}\"\ndir = {}\n\
             names = [\"{host}\"]\n",
            quoted(&data_dir),
            quoted(&disk.directory)
        );
        systemd::write_config(&config, &text)?;
        let service = Self::load(config)?;
        if let Some(unit) = service.unit() {
            systemd::write_config(&drop_in_path(&unit), &drop_in(disk, systemd::storage_user(&disk.directory).await))?;
            systemd::run("systemctl", &["daemon-reload"]).await?;
            systemd::run("systemctl", &["enable", &unit]).await?;
        }
        Ok(service)
    }

    fn unit(&self) -> Option<String> {
        let is_service = self.config.parent() == Some(Path::new(SYSTEM_CONFIGS));
        is_service.then(|| format!("nuthatch-copy@{}.service", self.role.listen.port()))
    }

    fn endpoint(&self) -> String {
        endpoint(self.role.names.first().map_or("localhost", String::as_str), self.role.listen.port())
    }

    fn is_listening(&self) -> bool {
        TcpStream::connect_timeout(&self.role.listen, START_PAUSE).is_ok()
    }

    /// Starts the storage unless it is running.
    pub async fn start(&mut self, session: &OperatorSession) -> Result<(), CliError> {
        if self.is_listening() {
            return Ok(());
        }
        if matches!(self.role.dir.try_exists(), Ok(false)) {
            return Err(CliError::not_found(format!(
                "the disk is not mounted: there is no {}",
                self.role.dir.display()
            ))
            .hint("Mount it there, and run this command again."));
        }
        let Some(unit) = self.unit() else {
            self.child = Some(Process::start("the disk's storage", &self.config, false, ["serving "]).await?.0);
            return Ok(());
        };
        systemd::run("systemctl", &["start", &unit]).await?;
        for _ in 0..START_POLLS {
            if self.is_listening() {
                return Ok(());
            }
            session.env().clock.sleep(START_PAUSE).await;
        }
        Err(CliError::new("internal", "the disk's storage has not started")
            .hint(format!("`journalctl -u {unit}` says why.")))
    }

    /// The location and the credential of the started storage.
    pub fn access(&self, name: &str) -> Result<(Storage, StorageCredential), CliError> {
        let access = Access::of(&self.role.dir);
        let bucket =
            Bucket { endpoint: self.endpoint(), name: BUCKET.into(), prefix: PREFIX.into(), virtual_host: false };
        let storage = Storage { authorities: read_authorities(&access.ca_file())?, ..bucket.storage(name) };
        let file = CredentialArgs { credentials_file: Some(access.credentials_file()), ..Default::default() };
        Ok((storage, read_credential(&file)?))
    }

    /// Whether the storage ends with this command.
    pub fn is_child(&self) -> bool {
        self.child.is_some()
    }

    /// Stops the child process, if there is one.
    pub async fn stop(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.stop().await;
        }
    }

    /// Stops the storage and removes its configuration. The disk is not touched.
    pub async fn uninstall(mut self, output: Output) {
        self.stop().await;
        // The data directory remembers the disk, and would make the next copy on this port refuse another.
        let mut files = vec![self.data_dir.join("storage-id"), self.config.clone()];
        if let Some(unit) = self.unit() {
            if let Err(error) = systemd::run("systemctl", &["disable", "--now", &unit]).await {
                return output.note(&format!("Note: The disk's service is still installed: {error}"));
            }
            files.push(drop_in_path(&unit));
        }
        for file in files {
            if let Some(error) = fs::remove_file(&file).err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
                output.note(&format!("Note: {} could not be removed: {error}", file.display()));
            }
        }
    }
}

fn config_path(directory: &Path, port: u16) -> PathBuf {
    directory.join(format!("copy-{port}.toml"))
}

fn drop_in_path(unit: &str) -> PathBuf {
    format!("/etc/systemd/system/{unit}.d/disk.conf").into()
}

fn endpoint(host: &str, port: u16) -> String {
    if host.contains(':') { format!("https://[{host}]:{port}") } else { format!("https://{host}:{port}") }
}

/// The address from which this machine reaches an orchestrator, or that orchestrator's name if it runs here.
fn own_address(session: &OperatorSession) -> Option<String> {
    let trust = session.operator.trust();
    let mut all = trust.addresses.iter().flat_map(|list| addresses::each(list));
    all.find_map(|address| {
        let peer = address.to_socket_addrs().ok()?.next()?;
        if UdpSocket::bind((peer.ip(), 0)).is_ok() {
            return Some(address.rsplit_once(':')?.0.trim_matches(['[', ']']).to_owned());
        }
        // Connecting a UDP socket only chooses a route, and sends nothing.
        let socket = UdpSocket::bind(if peer.is_ipv6() { "[::]:0" } else { "0.0.0.0:0" }).ok()?;
        socket.connect(peer).ok()?;
        Some(socket.local_addr().ok()?.ip().to_string())
    })
}

/// Chooses the address to listen on. An unplugged disk keeps its port, and an interrupted `add` gets its own again.
fn choose_port(disk: &Disk, host: &str, configs: &Path, known: &[Storage]) -> Result<SocketAddr, CliError> {
    let ip = match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => ip,
        Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    let used: Vec<String> = known.iter().flat_map(Storage::locations).map(|it| it.storage.endpoint).collect();
    let usable = |port: u16| match DiskService::load(config_path(configs, port)) {
        _ if used.contains(&endpoint(host, port)) => None,
        Ok(left) => (left.role.dir == disk.directory && !used.contains(&left.endpoint())).then(|| (ip, port).into()),
        Err(_) => TcpListener::bind((ip, port)).and_then(|listener| listener.local_addr()).ok(),
    };
    let chosen = match disk.options.port {
        Some(port) => usable(port),
        None => PORTS.into_iter().find_map(usable),
    };
    chosen.ok_or_else(|| CliError::invalid("the TCP port for the disk is in use: choose another with --port"))
}

/// The settings that start and stop the sandboxed unit with its disk, and let it write there.
fn drop_in(disk: &Disk, (uid, gid): (u32, u32)) -> String {
    let path = disk.directory.to_string_lossy().replace('%', "%%");
    let mount = systemd::mount_unit(&disk.mount_point);
    let binding = mount.as_ref().map(|mount| format!("[Unit]\nBindsTo={mount}\nAfter={mount}\n\n")).unwrap_or_default();
    let wanted_by = mount.as_deref().unwrap_or("multi-user.target");
    format!(
        "{HEADING}{binding}[Service]\nUser={uid}\nGroup={gid}\nBindPaths=\"{path}\"\n\n[Install]\nWantedBy={wanted_by}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_service_starts_and_stops_with_its_mount() {
        let text = |mount_point: &str| {
            let directory = Path::new(mount_point).join("nuthatch-copy");
            drop_in(&Disk { directory, mount_point: mount_point.into(), options: Default::default() }, (7, 8))
        };
        for line in [r"BindsTo=mnt-5\x25.mount", r"WantedBy=mnt-5\x25.mount", r#"BindPaths="/mnt/5%%/nuthatch-copy""#] {
            assert!(text("/mnt/5%").lines().any(|found| found == line), "{line}");
        }
        assert!(text("/").contains("WantedBy=multi-user.target") && !text("/").contains("BindsTo"));
    }
}
