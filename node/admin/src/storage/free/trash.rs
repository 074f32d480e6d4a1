//! Finds and empties the trash of a built-in storage on this machine.
//!
//! Invariant: it removes only the objects of one location. The storage may also hold another cluster's repository.

use std::{
    io,
    path::{Path, PathBuf},
};

#[cfg(target_os = "linux")]
use node_s3::server::{capacity, trash};
use node_session::{error::CliError, settings::NodeSettings};
use protocol::record::{Location, Storage};
use serde_json::Value;

use super::TrashUnneeded;

/// The configuration that `setup` writes into the operator's directory on a machine without systemd.
pub const HOME_CONFIG: &str = "server.toml";
/// The configuration that `setup` writes for the storage's service.
pub const SERVICE_CONFIG: &str = "/etc/nuthatch/storage.toml";

/// The trash of the storage that a configuration file describes.
pub struct LocalTrash {
    config: PathBuf,
    /// The bucket and the prefix of the repository.
    location: String,
}

/// The bytes in a trash.
#[derive(Default)]
pub struct TrashContents {
    /// The bytes of this location's objects.
    pub own_bytes: u64,
    /// The bytes of all other locations' objects.
    pub foreign_bytes: u64,
    /// The buckets and prefixes of the other locations.
    pub foreign_locations: Vec<String>,
}

impl LocalTrash {
    /// Finds the configuration whose directory holds this location. None if the storage is elsewhere.
    pub fn find(wanted: &Location, given_config: Option<&Path>, home: &Path) -> Result<Option<Self>, CliError> {
        let storage = &wanted.storage;
        let location = format!("{}/{}", storage.bucket, storage.prefix).trim_matches('/').to_owned();
        if let Some(config) = given_config {
            return if serves(NodeSettings::load(config)?, storage)? {
                Ok(Some(Self { config: config.into(), location }))
            } else {
                Err(CliError::invalid(format!("{} does not serve the storage {:?}", config.display(), storage.name))
                    .hint("Give the configuration of that built-in storage, and check that its disk is mounted."))
            };
        }
        for config in [home.join(HOME_CONFIG), SERVICE_CONFIG.into()] {
            let Ok(settings) = NodeSettings::load(&config) else { continue };
            // `setup` has made the first location. The others hold the same repository, but have their own trash.
            if wanted.slot == 0 && serves(settings, storage)? {
                return Ok(Some(Self { config, location }));
            }
        }
        Ok(None)
    }

    /// The storage's configuration file.
    pub fn config(&self) -> &Path {
        &self.config
    }

    /// The most backup data that the storage's disk can hold beside its other files, if that is known.
    pub fn disk_capacity(&self) -> Result<Option<u64>, CliError> {
        capacity_of(NodeSettings::load(&self.config)?)
    }

    /// Measures the trash.
    pub async fn contents(&self) -> Result<TrashContents, CliError> {
        let mut contents = TrashContents::default();
        let preview = self.run_empty_trash(&[]).await?;
        for entry in preview["locations"].as_array().into_iter().flatten() {
            let location = entry["location"].as_str().unwrap_or_default();
            let bytes = entry["bytes"].as_u64().unwrap_or(0);
            if location == self.location {
                contents.own_bytes = bytes;
            } else {
                contents.foreign_bytes += bytes;
                contents.foreign_locations.push(location.into());
            }
        }
        Ok(contents)
    }

    /// Removes the objects of this location, and returns their size.
    pub(in crate::storage) async fn empty(&self, _: TrashUnneeded) -> Result<u64, CliError> {
        let result = self.run_empty_trash(&["--only", &self.location, "--yes"]).await?;
        Ok(result["bytes"].as_u64().unwrap_or(0))
    }

    /// `node empty-trash` gives up root's rights for good, so it runs in a process of its own.
    async fn run_empty_trash(&self, flags: &[&str]) -> Result<Value, CliError> {
        let failed = |error: io::Error| CliError::file("run", Path::new("nuthatch"), &error);
        let mut command = tokio::process::Command::new(std::env::current_exe().map_err(failed)?);
        // `empty` has proof that the cluster was asked about damage.
        command.args(["node", "empty-trash", "--irreversible", "--json", "--config"]).arg(&self.config).args(flags);
        let finished = command.output().await.map_err(failed)?;
        let answer: Value = serde_json::from_slice(&finished.stdout).unwrap_or_default();
        if finished.status.success() && answer["bytes"].is_u64() {
            return Ok(answer);
        }
        Err(CliError::internal(answer["message"].as_str().unwrap_or("the trash could not be emptied"))
            .hint("Run this as root or as the storage's user. It is safe to repeat the command."))
    }
}

#[cfg(not(target_os = "linux"))]
fn serves(_: NodeSettings, _: &Storage) -> Result<bool, CliError> {
    Err(CliError::linux_only("the built-in storage"))
}

/// Whether these settings are those of the built-in storage that holds `storage`.
#[cfg(target_os = "linux")]
fn serves(settings: NodeSettings, storage: &Storage) -> Result<bool, CliError> {
    let Some(role) = settings.storage else { return Ok(false) };
    // All locations hold the same repository, but each built-in storage has a CA of its own.
    let ca_file = node_s3::server::AccessFiles::of(&role.dir).ca_file();
    let own_ca = node_session::storage::read_ca_certificates(&ca_file).unwrap_or_default();
    let has_another_ca = !own_ca.is_empty() && !storage.ca_certificates.is_empty() && own_ca != storage.ca_certificates;
    if has_another_ca {
        return Ok(false);
    }
    trash::has_repository(&role.dir, storage)
        .map_err(|error| CliError::file("read", &role.dir, &error).hint("Run this as root or as the storage's user."))
}

#[cfg(not(target_os = "linux"))]
fn capacity_of(_: NodeSettings) -> Result<Option<u64>, CliError> {
    Ok(None)
}

#[cfg(target_os = "linux")]
fn capacity_of(settings: NodeSettings) -> Result<Option<u64>, CliError> {
    let Some(role) = settings.storage else { return Ok(None) };
    capacity(&role.dir).map_err(|error| CliError::file("measure", &role.dir, &error))
}
