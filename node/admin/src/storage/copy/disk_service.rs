//! The built-in storage that serves a copy on a disk: a systemd service that follows the mount, or a child process.
//!
//! Its files are named after its TCP port, which is unique on this machine and is part of the copy's address.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs as _, UdpSocket},
    path::{Path, PathBuf},
    time::Duration,
};

use control::network::addresses;
use node_s3::{
    client::BucketAddress,
    server::{AccessFiles, trash},
};
use node_session::{
    child::ChildNode,
    error::CliError,
    remote::{MountSupervisor, RemoteLogin, RemoteMount, RemoteWithLogin},
    session::OperatorSession,
    settings::{NodeSettings, StorageRole},
    storage::{
        args::CredentialArgs,
        read_ca_certificates, read_credential,
        recovery::{BUILT_IN_BUCKET, BUILT_IN_PREFIX},
    },
    systemd,
    terminal::output::CommandOutput,
};
use protocol::record::{Location, Storage, StorageCredential};

use super::{
    disk::CopyDisk,
    disk_unit::{CopyUnits, GENERATED_HEADING},
    remote,
};

const DEFAULT_PORTS: std::ops::Range<u16> = 9301..9400;
pub(super) const SYSTEM_CONFIG_DIR: &str = "/etc/nuthatch";
/// The file in the data directory by which the storage recognizes its disk, and its name while another disk is adopted.
const DISK_ID_FILE: &str = "storage-id";
const FORMER_DISK_ID_FILE: &str = "storage-id.former";
/// The checks of whether a service listens yet, and the interval between them.
const START_POLLS: u32 = 300;
const START_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The configuration of a disk's storage on this machine.
pub struct DiskService {
    config: PathBuf,
    data_dir: PathBuf,
    role: StorageRole,
    /// The process, if this command has started it.
    child: Option<ChildNode>,
    /// The remote, if this command has mounted it. It is dropped after the process.
    pub mount: Option<RemoteMount>,
    predecessor: EarlierService,
}

/// The service that a copy had before this command. It stays usable until the cluster has accepted the disk.
enum EarlierService {
    None,
    /// The same configuration, which may have served another disk.
    Reused,
    Replaced(Box<DiskService>),
}

impl DiskService {
    fn load(config: PathBuf) -> Result<Self, CliError> {
        let NodeSettings { data_dir, storage, .. } = NodeSettings::load(&config)?;
        let role = storage.ok_or_else(|| CliError::invalid(format!("{} has no [storage]", config.display())))?;
        Ok(Self { config, data_dir, role, child: None, mount: None, predecessor: EarlierService::None })
    }

    /// Finds the service of a copy, if this machine has it. `home` is the operator's directory.
    pub fn find(home: &Path, copy: &Location) -> Option<Self> {
        let port = port_of(copy)?;
        let configs = [home, Path::new(SYSTEM_CONFIG_DIR)].map(|directory| config_path(directory, port));
        let mut services = configs.into_iter().filter_map(|config| Self::load(config).ok());
        services.find(|service| service.endpoint() == copy.storage.endpoint)
    }

    /// Prepares a service for the disk. It reuses the `earlier` one if it can, so that the copy keeps its port.
    /// `used_endpoints` has the endpoints that a new service must avoid. The caller ends with `confirm` or `roll_back`.
    pub async fn prepare(
        session: &OperatorSession,
        home: &Path,
        disk: &CopyDisk,
        used_endpoints: &[String],
        earlier: Option<Self>,
    ) -> Result<Self, CliError> {
        let Some(earlier) = earlier else { return Self::install(session, home, disk, used_endpoints).await };
        earlier.require_stopped().await?;
        if !earlier.is_reusable_for(disk) {
            let service = Self::install(session, home, disk, used_endpoints).await?;
            return Ok(Self { predecessor: EarlierService::Replaced(Box::new(earlier)), ..service });
        }
        create_directory(disk)?;
        earlier.enable_units(disk).await?;
        // Without its disk id, the storage accepts another disk. `roll_back` restores the id.
        let id_file = earlier.data_dir.join(DISK_ID_FILE);
        match fs::rename(&id_file, earlier.data_dir.join(FORMER_DISK_ID_FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(CliError::file("rename", &id_file, &error)),
            _ => Ok(Self { predecessor: EarlierService::Reused, ..earlier }),
        }
    }

    /// Removes what is left of the copy's earlier service.
    pub async fn confirm(&mut self, output: CommandOutput) {
        match std::mem::replace(&mut self.predecessor, EarlierService::None) {
            EarlierService::None => {}
            // Nothing reads this file, so it may stay.
            EarlierService::Reused => _ = fs::remove_file(self.data_dir.join(FORMER_DISK_ID_FILE)),
            EarlierService::Replaced(earlier) => earlier.uninstall(output).await,
        }
    }

    /// Undoes `prepare`, so that the copy's earlier disk can be served again.
    pub async fn roll_back(mut self, output: CommandOutput) {
        if !matches!(self.predecessor, EarlierService::Reused) {
            // The login stays, because the user has authorized its key.
            return self.remove_service(output).await;
        }
        self.stop_child().await;
        if let Err(error) = self.require_stopped().await {
            output.note(&format!("Note: {error}"));
        }
        let id_file = self.data_dir.join(DISK_ID_FILE);
        let restored = fs::rename(self.data_dir.join(FORMER_DISK_ID_FILE), &id_file);
        if let Some(error) = restored.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
            output.note(&format!("Note: {} could not be restored: {error}", id_file.display()));
        }
    }

    /// Whether the configuration agrees with the disk's directory and options.
    fn is_reusable_for(&self, disk: &CopyDisk) -> bool {
        let options = &disk.options;
        let has_address = options.address.as_ref().is_none_or(|address| self.role.names.first() == Some(address));
        let has_port = options.port.is_none_or(|port| port == 0 || port == self.role.listen.port());
        let is_unwanted_unit = options.no_service && self.has_unit();
        self.role.dir == disk.directory && has_address && has_port && !is_unwanted_unit
    }

    /// Stops the unit, and fails if another process serves the disk.
    pub async fn require_stopped(&self) -> Result<(), CliError> {
        if let Some(units) = self.units() {
            units.stop().await?;
        }
        if self.is_listening() {
            return Err(CliError::busy("the disk's storage is still running")
                .hint(format!("Stop the node that uses {}, and run this command again.", self.config.display())));
        }
        Ok(())
    }

    /// Starts the units of a remote again, unless they have been removed. It does not wait for a remote that is down.
    pub async fn resume_remote(&self) -> Result<(), CliError> {
        let Some(units) = self.units() else { return Ok(()) };
        if self.role.remote.is_none() || !self.config.exists() {
            return Ok(());
        }
        units.start_in_background().await
    }

    /// Creates the disk's directory and writes the configuration.
    async fn install(
        session: &OperatorSession,
        home: &Path,
        disk: &CopyDisk,
        used_endpoints: &[String],
    ) -> Result<Self, CliError> {
        let is_service = !disk.options.no_service && systemd::has_units(&["nuthatch-copy@.service"]).await;
        if is_service {
            systemd::check_mountable(&disk.directory)?;
        }
        let config_dir = if is_service { Path::new(SYSTEM_CONFIG_DIR) } else { home };
        let host = disk.options.address.clone().or_else(|| own_address(session));
        let host = host.ok_or_else(|| CliError::usage("this machine's address is unknown: give it with --address"))?;
        let listen = choose_port(disk, &host, config_dir, used_endpoints)?;
        let config = config_path(config_dir, listen.port());
        let data_dir = if is_service {
            PathBuf::from(format!("/var/lib/nuthatch-copy-{}", listen.port()))
        } else {
            config.with_extension("")
        };
        create_directory(disk)?;
        // TOML reads the strings of JSON.
        let quoted = |path: &Path| serde_json::Value::from(&*path.to_string_lossy());
        let mut text = format!(
            "{GENERATED_HEADING}data_dir = {}\nroles = [\"storage\"]\n\n[storage]\nlisten = \"{listen}\"\ndir = {}\n\
             names = [\"{host}\"]\n",
            quoted(&data_dir),
            quoted(&disk.directory)
        );
        if let Some(RemoteWithLogin { address, login_dir }) = &disk.remote {
            let address = serde_json::Value::from(address.to_string());
            text += &format!("remote = {address}\nremote_login_dir = {}\n", quoted(login_dir));
        }
        systemd::write_config(&config, &text)?;
        let service = Self::load(config)?;
        service.enable_units(disk).await?;
        Ok(service)
    }

    async fn enable_units(&self, disk: &CopyDisk) -> Result<(), CliError> {
        let Some(units) = self.units() else { return Ok(()) };
        units.enable(disk).await
    }

    /// The configuration file.
    pub fn config(&self) -> &Path {
        &self.config
    }

    /// The directory that it serves.
    pub fn directory(&self) -> &Path {
        &self.role.dir
    }

    /// The remote that it mounts.
    pub fn remote(&self) -> Option<&RemoteWithLogin> {
        self.role.remote.as_ref()
    }

    /// A sentence about the remote's own reason for a failure, if this machine can know that.
    pub fn remote_error(&self) -> Option<String> {
        if self.has_unit() {
            return Some(format!("`journalctl -u nuthatch-remote@{}` has its errors.", self.role.listen.port()));
        }
        let (Some(remote), Some(_)) = (self.remote(), &self.mount) else { return None };
        Some(format!("Its last error was: {}.", RemoteLogin(remote).mount_error()?))
    }

    /// Whether systemd runs it.
    pub fn has_unit(&self) -> bool {
        self.units().is_some()
    }

    fn units(&self) -> Option<CopyUnits> {
        let is_service = self.config.parent() == Some(Path::new(SYSTEM_CONFIG_DIR));
        is_service.then(|| CopyUnits::new(self.role.listen.port(), self.role.remote.is_some()))
    }

    fn endpoint(&self) -> String {
        https_endpoint(self.role.names.first().map_or("localhost", String::as_str), self.role.listen.port())
    }

    /// Whether the storage is running.
    pub fn is_listening(&self) -> bool {
        TcpStream::connect_timeout(&self.role.listen, START_POLL_INTERVAL).is_ok()
    }

    /// Mounts the remote, if it has one.
    pub async fn mount_remote(&mut self) -> Result<(), CliError> {
        let (Some(remote), Some(point)) = (&self.role.remote, self.role.dir.parent()) else { return Ok(()) };
        if let Some(units) = self.units() {
            // The service takes over from this command.
            self.mount = None;
            return units.start_mount().await;
        }
        if self.mount.is_none() {
            self.mount = RemoteMount::of_copy(remote, point, MountSupervisor::Command).await?;
        }
        Ok(())
    }

    /// Starts the storage unless it is running.
    pub async fn start(&mut self, session: &OperatorSession) -> Result<(), CliError> {
        if self.is_listening() {
            return Ok(());
        }
        self.mount_remote().await?;
        if matches!(self.role.dir.try_exists(), Ok(false)) {
            return Err(CliError::not_found(format!(
                "the disk is not mounted: there is no {}",
                self.role.dir.display()
            ))
            .hint("Mount it there, and run this command again."));
        }
        let Some(CopyUnits { storage: unit, .. }) = self.units() else {
            self.child = Some(ChildNode::start("the disk's storage", &self.config, false, ["serving "]).await?.0);
            return Ok(());
        };
        systemd::run("systemctl", &["start", &unit]).await?;
        for _ in 0..START_POLLS {
            if self.is_listening() {
                return Ok(());
            }
            session.env().clock.sleep(START_POLL_INTERVAL).await;
        }
        Err(CliError::internal("the disk's storage has not started").hint(format!("`journalctl -u {unit}` says why.")))
    }

    /// The location and the credential of the started storage.
    pub fn location_and_credential(&self, name: &str) -> Result<(Storage, StorageCredential), CliError> {
        let access = AccessFiles::of(&self.role.dir);
        let bucket = BucketAddress {
            endpoint: self.endpoint(),
            name: BUILT_IN_BUCKET.into(),
            prefix: BUILT_IN_PREFIX.into(),
            virtual_host: false,
        };
        let storage =
            Storage { ca_certificates: read_ca_certificates(&access.ca_file())?, ..bucket.into_storage(name) };
        let file = CredentialArgs { credentials_file: Some(access.credentials_file()), ..Default::default() };
        Ok((storage, read_credential(&file)?))
    }

    /// Whether the storage ends with this command.
    pub fn is_child_process(&self) -> bool {
        self.child.is_some()
    }

    /// Stops the child process, if there is one.
    pub async fn stop_child(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.stop().await;
        }
    }

    /// Stops the storage, and removes its configuration and its login. The disk is not touched.
    pub async fn uninstall(self, output: CommandOutput) {
        let login = self.role.remote.clone().zip(self.config.parent().map(Path::to_path_buf));
        self.remove_service(output).await;
        if let Some((remote, config_dir)) = login {
            remote::forget_login(&remote, &config_dir, output);
        }
    }

    /// Stops the storage, and removes its units and configuration, but not its login. Failures are only printed.
    async fn remove_service(mut self, output: CommandOutput) {
        self.stop_child().await;
        // The data directory remembers the disk, and would make the next copy on this port refuse another.
        let mut files = vec![self.data_dir.join(DISK_ID_FILE), self.config.clone()];
        if let Some(units) = self.units() {
            if let Err(error) = units.disable().await {
                return output.note(&format!("Note: The disk's service is still installed: {error}"));
            }
            files.push(units.drop_in_path());
        }
        for file in files {
            if let Some(error) = fs::remove_file(&file).err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
                output.note(&format!("Note: {} could not be removed: {error}", file.display()));
            }
        }
    }
}

/// The TCP port in a location's address.
pub(super) fn port_of(location: &Location) -> Option<u16> {
    location.storage.endpoint.rsplit(':').next()?.parse().ok()
}

fn create_directory(disk: &CopyDisk) -> Result<(), CliError> {
    let created = node_host::private_dir(&disk.directory).and_then(|()| trash::mark_removable(&disk.directory));
    created.map_err(|error| CliError::file("write to", &disk.directory, &error))
}

fn config_path(directory: &Path, port: u16) -> PathBuf {
    directory.join(format!("copy-{port}.toml"))
}

fn https_endpoint(host: &str, port: u16) -> String {
    if host.contains(':') { format!("https://[{host}]:{port}") } else { format!("https://{host}:{port}") }
}

/// The address from which this machine reaches an orchestrator, or that orchestrator's name if it runs here.
fn own_address(session: &OperatorSession) -> Option<String> {
    let trust = session.operator.trust();
    let mut orchestrator_addresses = trust.addresses.iter().flat_map(|list| addresses::split_list(list));
    orchestrator_addresses.find_map(|address| {
        let peer = address.to_socket_addrs().ok()?.next()?;
        // Only an address of this machine can be bound.
        let runs_here = UdpSocket::bind((peer.ip(), 0)).is_ok();
        if runs_here {
            return Some(address.rsplit_once(':')?.0.trim_matches(['[', ']']).to_owned());
        }
        // Connecting a UDP socket only chooses a route, and sends nothing.
        let socket = UdpSocket::bind(if peer.is_ipv6() { "[::]:0" } else { "0.0.0.0:0" }).ok()?;
        socket.connect(peer).ok()?;
        Some(socket.local_addr().ok()?.ip().to_string())
    })
}

/// Chooses the address to listen on. An unplugged disk keeps its port, and an interrupted `add` gets its own again.
fn choose_port(
    disk: &CopyDisk,
    host: &str,
    config_dir: &Path,
    used_endpoints: &[String],
) -> Result<SocketAddr, CliError> {
    let ip = match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => ip,
        Ok(IpAddr::V4(_)) => Ipv4Addr::UNSPECIFIED.into(),
        _ => Ipv6Addr::UNSPECIFIED.into(),
    };
    let try_port = |port: u16| match DiskService::load(config_path(config_dir, port)) {
        _ if used_endpoints.contains(&https_endpoint(host, port)) => None,
        Ok(existing) => {
            let is_interrupted_add =
                existing.role.dir == disk.directory && !used_endpoints.contains(&existing.endpoint());
            is_interrupted_add.then(|| (ip, port).into())
        }
        Err(_) => node_host::sockets::tcp_listener((ip, port).into()).and_then(|listener| listener.local_addr()).ok(),
    };
    let chosen = match disk.options.port {
        Some(port) => try_port(port),
        None => DEFAULT_PORTS.into_iter().find_map(try_port),
    };
    chosen.ok_or_else(|| CliError::invalid("the TCP port for the disk is in use: choose another with --port"))
}
