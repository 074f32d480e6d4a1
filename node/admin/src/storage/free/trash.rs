//! Finds and empties the trash of a built-in storage on this machine.

use std::{
    io,
    path::{Path, PathBuf},
};

#[cfg(target_os = "linux")]
use node_s3::server::trash;
use node_session::{error::CliError, settings::Settings};
use protocol::record::Storage;
use serde_json::Value;

/// The files that `setup` writes: without systemd in the operator's directory, and otherwise for the service.
const HOME_CONFIG: &str = "server.toml";
const SERVICE_CONFIG: &str = "/etc/nuthatch/storage.toml";

/// The trash of the storage that a configuration file describes.
pub struct Trash {
    config: PathBuf,
}

impl Trash {
    /// Finds the configuration whose directory holds this storage. None if the storage is elsewhere.
    pub fn find(storage: &Storage, given: Option<&Path>, home: &Path) -> Result<Option<Self>, CliError> {
        if let Some(config) = given {
            return if serves(Settings::load(config)?, storage)? {
                Ok(Some(Self { config: config.into() }))
            } else {
                Err(CliError::invalid(format!("{} does not serve the storage {:?}", config.display(), storage.name))
                    .hint("Give the configuration of that built-in storage, and check that its disk is mounted."))
            };
        }
        for config in [home.join(HOME_CONFIG), SERVICE_CONFIG.into()] {
            let Ok(settings) = Settings::load(&config) else { continue };
            // After a promotion, the directory holds a copy of the same repository, whose trash must stay.
            if storage.primary().slot == 0 && serves(settings, storage)? {
                return Ok(Some(Self { config }));
            }
        }
        Ok(None)
    }

    /// The bytes in the trash.
    pub async fn size(&self) -> Result<u64, CliError> {
        self.run(&[]).await
    }

    /// Empties the trash, and returns the bytes that it held.
    pub async fn empty(&self) -> Result<u64, CliError> {
        self.run(&["--yes"]).await
    }

    /// `node empty-trash` gives up root's rights for good, so it runs in a process of its own.
    async fn run(&self, flags: &[&str]) -> Result<u64, CliError> {
        let failed = |error: io::Error| CliError::file("run", Path::new("nuthatch"), &error);
        let mut command = tokio::process::Command::new(std::env::current_exe().map_err(failed)?);
        command.args(["node", "empty-trash", "--json", "--config"]).arg(&self.config).args(flags);
        let done = command.output().await.map_err(failed)?;
        let answer: Value = serde_json::from_slice(&done.stdout).unwrap_or_default();
        answer["bytes"].as_u64().filter(|_| done.status.success()).ok_or_else(|| {
            CliError::new("internal", answer["message"].as_str().unwrap_or("the trash could not be emptied"))
                .hint("Run this as root or as the storage's user. It is safe to repeat the command.")
        })
    }
}

#[cfg(not(target_os = "linux"))]
fn serves(_: Settings, _: &Storage) -> Result<bool, CliError> {
    Err(CliError::linux_only("the built-in storage"))
}

#[cfg(target_os = "linux")]
fn serves(settings: Settings, storage: &Storage) -> Result<bool, CliError> {
    let Some(role) = settings.storage else { return Ok(false) };
    trash::holds(&role.dir, storage)
        .map_err(|error| CliError::file("read", &role.dir, &error).hint("Run this as root or as the storage's user."))
}
