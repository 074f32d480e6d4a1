//! Serves the disk of a location for as long as a command needs it, if this machine has that disk.

use std::path::Path;

use node_session::{error::CliError, session::OperatorSession};
use protocol::record::Location;

#[cfg(target_os = "linux")]
use super::{disk_identity, disk_service::DiskService};

/// The disk of a location. Its functions do nothing for a bucket, or for the disk of another machine.
pub(super) struct LocalDisk {
    #[cfg(target_os = "linux")]
    service: Option<DiskService>,
}

#[cfg(target_os = "linux")]
impl LocalDisk {
    /// Fails if another disk, or none, is mounted in place of a copy's. `home` is the operator's directory.
    pub async fn find(session: &OperatorSession, home: &Path, location: &Location) -> Result<Self, CliError> {
        let service = DiskService::find(home, location);
        if let Some(service) = &service {
            let known = node_session::storage::storages(session).await?;
            // The advice for a copy does not apply to a disk that was promoted.
            if known.iter().all(|storage| storage.primary().storage.name != location.storage.name) {
                disk_identity::check(service.directory(), location, &known)?;
            }
        }
        Ok(Self { service })
    }

    /// The configuration file of its storage.
    pub fn config(&self) -> Option<&Path> {
        self.service.as_ref().map(DiskService::config)
    }

    /// The command that fills an empty disk in its place.
    pub fn adopt_command(&self, name: &str) -> Option<String> {
        Some(disk_identity::adopt_command(name, self.service.as_ref()?.directory().parent()?))
    }

    /// Does some work while its storage runs.
    pub async fn serve<T>(
        &mut self,
        session: &OperatorSession,
        work: impl Future<Output = Result<T, CliError>>,
    ) -> Result<T, CliError> {
        let Some(service) = &mut self.service else { return work.await };
        service.start(session).await?;
        let done = work.await;
        service.stop().await;
        done
    }
}

#[cfg(not(target_os = "linux"))]
impl LocalDisk {
    pub async fn find(_: &OperatorSession, _: &Path, _: &Location) -> Result<Self, CliError> {
        Ok(Self {})
    }

    pub fn config(&self) -> Option<&Path> {
        None
    }

    pub fn adopt_command(&self, _: &str) -> Option<String> {
        None
    }

    pub async fn serve<T>(
        &mut self,
        _: &OperatorSession,
        work: impl Future<Output = Result<T, CliError>>,
    ) -> Result<T, CliError> {
        work.await
    }
}
