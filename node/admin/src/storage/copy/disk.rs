//! The checks that a directory is a mounted disk that can take a copy. They write nothing.

use std::{
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use node_host::text_file;
use node_s3::server::AccessFiles;
use node_session::{
    command,
    error::CliError,
    remote::{self, RemoteWithLogin},
    settings::NodeSettings,
    storage::{
        location::expand_home,
        read_ca_certificates,
        recovery::{BUILT_IN_BUCKET, BUILT_IN_PREFIX, COPY_SUBDIRECTORY},
    },
    systemd::STORAGE_CONFIG,
};
use protocol::{
    format::marker,
    limits,
    names::MARKER,
    record::{Location, Storage},
};

use super::{DiskArgs, disk_identity::adopt_command};

/// The copy's directory on the disk.
pub const SUBDIRECTORY: &str = COPY_SUBDIRECTORY;

/// A directory that has passed the checks.
pub struct CopyDisk {
    /// The directory that the built-in storage serves. It need not exist yet.
    pub(super) directory: PathBuf,
    pub(super) mount_point: PathBuf,
    /// The remote that Nuthatch mounts there, if it is one.
    pub(super) remote: Option<RemoteWithLogin>,
    pub(super) options: DiskArgs,
}

impl CopyDisk {
    /// Checks that a disk other than the primary's is mounted at `path`. `home` is the operator's directory.
    pub fn check(path: &Path, options: DiskArgs, home: &Path) -> Result<Self, CliError> {
        let path = expand_home(path.into());
        let path =
            path.canonicalize().map_err(|error| CliError::file("find", &path, &error).hint("Mount the disk."))?;
        let shown = path.display();
        if !path.is_dir() || path.to_str().is_none() {
            return Err(CliError::invalid(format!("{shown} is not a directory with a name in UTF-8")));
        }
        // The mount point is the highest ancestor on the same device.
        let mount_point =
            path.ancestors().take_while(|ancestor| device_id(ancestor) == device_id(&path)).last().unwrap_or(&path);
        let is_mounted_disk = mount_point == path && path.parent().is_some();
        if !options.any_dir && !is_mounted_disk {
            return Err(CliError::invalid(format!("no disk is mounted at {shown}"))
                .hint("Mount the disk, and give its mount point. To use this directory all the same, add --any-dir."));
        }
        let configs = [PathBuf::from(STORAGE_CONFIG), home.join("server.toml")];
        let primaries = configs.iter().filter_map(|config| Some(NodeSettings::load(config).ok()?.storage?.dir));
        let disk = Self { directory: path.join(SUBDIRECTORY), mount_point: mount_point.into(), remote: None, options };
        for primary in primaries {
            disk.refuse_same_disk(&primary)?;
        }
        Ok(disk)
    }

    /// Fails if the directory of a built-in storage is on this disk.
    pub fn refuse_same_disk(&self, primary: &Path) -> Result<(), CliError> {
        if self.options.any_dir || device_id(primary) != device_id(&self.mount_point) {
            return Ok(());
        }
        Err(CliError::invalid(format!("the storage in {} is on this disk too", primary.display()))
            .hint("One failure would take both. Choose another disk, or add --any-dir."))
    }

    /// Fails if the `earlier` copy would move to a remote that is empty. Its path is then probably mistyped, and the
    /// cluster would give up a complete copy.
    pub(super) fn require_adoptable(&self, earlier: Option<&Location>) -> Result<(), CliError> {
        let (Some(earlier), Some(remote)) = (earlier, &self.remote) else { return Ok(()) };
        let address = remote.address.to_string();
        let current = earlier.settings.remote.clone().unwrap_or_else(|| earlier.storage.url());
        if address == current || !self.has_no_copy() {
            return Ok(());
        }
        Err(CliError::not_found(format!("{address} holds no copy to adopt")).hint(format!(
            "Check the address: the copy is at {current}. To start an empty copy instead, run {}, and repeat this \
             command without --adopt.",
            command!("nuthatch storage copy remove {} --yes", &earlier.storage.name)
        )))
    }

    pub(super) fn has_no_copy(&self) -> bool {
        matches!(self.marker_file().try_exists(), Ok(false))
    }

    fn marker_file(&self) -> PathBuf {
        self.directory.join(format!("buckets/{BUILT_IN_BUCKET}/{BUILT_IN_PREFIX}/{MARKER}="))
    }

    /// Fails if the disk holds another repository, or is a location of this storage with another name than `name`.
    pub(super) fn check_contents(&self, storage: &Storage, name: &str) -> Result<(), CliError> {
        let address = self.remote.as_ref().map(|remote| remote.address.to_string());
        let shown = address.clone().unwrap_or_else(|| self.directory.display().to_string());
        let noun = if address.is_some() { "directory" } else { "disk" };
        let marker_bytes = text_file::read_bytes(&self.marker_file(), limits::MARKER_BYTES_MAX as u64).ok();
        let stored_repository = marker_bytes.and_then(|bytes| marker::decode(&bytes).ok());
        if stored_repository.is_some_and(|repository| repository != storage.repository) {
            return Err(CliError::invalid(format!("{shown} holds another repository")).hint(format!(
                "Choose another {noun}, or delete that directory if you no longer need those backups."
            )));
        }
        // Each disk has a CA of its own, which shows whether it is a location already.
        let ca = read_ca_certificates(&AccessFiles::of(&self.directory).ca_file()).ok();
        let mut others = storage.locations().into_iter().filter(|location| location.storage.name != name);
        let Some(same_disk) = others.find(|location| Some(&location.storage.ca_certificates) == ca.as_ref()) else {
            return Ok(());
        };
        let in_use = CliError::invalid(format!("{shown} is already in use as {:?}", same_disk.storage.name));
        if let Some(address) = address {
            let adopt = remote::adopt_command(&same_disk.storage.name, &address);
            return Err(in_use.hint(format!("Choose another directory. If that copy has moved there, run {adopt}.")));
        }
        let adopt = adopt_command(&same_disk.storage.name, self.directory.parent().unwrap_or(&self.mount_point));
        Err(in_use
            .hint(format!("Mount another disk. If that copy has moved to this machine or mount point, run {adopt}.")))
    }
}

/// Whether a file system other than the root's is mounted at this path.
pub(super) fn is_mount_point(path: &Path) -> bool {
    device_id(path).is_some() && path.parent().is_some_and(|parent| device_id(parent) != device_id(path))
}

fn device_id(path: &Path) -> Option<u64> {
    path.metadata().map(|metadata| metadata.dev()).ok()
}
