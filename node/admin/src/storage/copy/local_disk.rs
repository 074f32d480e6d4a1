//! Serves the disk of a location for as long as a command needs it, if this machine has that disk.

use std::path::Path;

#[cfg(target_os = "linux")]
use node_host::remote_fs;
use node_session::{error::CliError, session::OperatorSession, terminal::output::CommandOutput};
#[cfg(target_os = "linux")]
use node_session::{
    error::ErrorCode,
    remote::{self, RemoteLogin, RemoteWithLogin},
};
use protocol::record::Location;

#[cfg(target_os = "linux")]
use super::{disk_identity, disk_service::DiskService};

/// The interval between two logins that test a remote during a round.
#[cfg(target_os = "linux")]
const LOGIN_TEST_INTERVAL: std::time::Duration = std::time::Duration::from_secs(60);

/// The disk or remote of a location. Its functions do nothing for a bucket, or for the disk of another machine.
pub(in crate::storage) struct LocalCopyDisk {
    #[cfg(target_os = "linux")]
    service: Option<DiskService>,
    /// The location, with the write cache that its mount has now.
    location: Location,
}

impl LocalCopyDisk {
    /// Whether the mount may confirm objects that the remote lacks.
    fn has_write_cache(&self) -> bool {
        self.location.settings.has_write_cache()
    }

    /// The line that tells the user to unmount a disk after a round. `None` for other copies, and with a write cache.
    pub fn unmount_hint(&self) -> Option<&'static str> {
        (self.location.settings.is_disk() && !self.has_write_cache()).then_some("You can unmount the disk.")
    }

    /// Qualifies the result of a round, if a write cache makes it uncertain.
    pub fn warn_of_write_cache(&self, output: CommandOutput) {
        if self.has_write_cache() {
            output.note(&format!("Warning: {}", super::write_cache_warning(&self.location.storage.name)));
        }
    }
}

#[cfg(target_os = "linux")]
impl LocalCopyDisk {
    /// Finds this machine's service for a location, and mounts its remote if it has one. Fails if a copy's disk is not
    /// mounted, or another one is. `home` is the operator's directory.
    pub async fn find(session: &OperatorSession, home: &Path, location: &Location) -> Result<Self, CliError> {
        let mut disk = Self { service: DiskService::find(home, location), location: location.clone() };
        let Some(service) = &mut disk.service else { return Ok(disk) };
        if let Some(address) = service.remote().map(|remote| remote.address.to_string()) {
            // A running storage has checked its directory, and accessing a hung mount would block.
            if !service.is_listening() {
                let mounted = service.mount_remote().await;
                let checked =
                    mounted.and_then(|()| disk_identity::check_remote(service.directory(), location, &address));
                if let Err(error) = checked {
                    return Err(Box::pin(disk.explain_remote_error(error)).await);
                }
            }
            return Ok(disk);
        }

        let storages = node_session::storage::storages(session).await?;
        // The advice for a copy does not apply to a disk that was promoted.
        let is_primary = storages.iter().any(|storage| storage.primary().storage.name == location.storage.name);
        if !is_primary {
            disk_identity::check_disk(service.directory(), location, &storages)?;
        }
        // The user may have mounted it with other options since the last round.
        let has_write_cache =
            remote_fs::has_write_cache(service.directory()).unwrap_or(location.settings.has_write_cache());
        if has_write_cache != location.settings.has_write_cache() {
            let _guard = session.home.lock()?;
            disk.location.settings.write_cache = has_write_cache.then_some(true);
            session
                .operator
                .set_location_settings(location.storage.repository, location.slot, disk.location.settings.clone())
                .await?;
        }
        Ok(disk)
    }

    /// The configuration file of its storage.
    pub fn config(&self) -> Option<&Path> {
        self.service.as_ref().map(DiskService::config)
    }

    /// The command that fills an empty disk in its place.
    pub fn adopt_command(&self, name: &str) -> Option<String> {
        let service = self.service.as_ref().filter(|service| service.remote().is_none())?;
        Some(disk_identity::adopt_command(name, service.directory().parent()?))
    }

    /// Runs `work` while the disk's storage is running. An outage of the remote ends the work with its cause.
    pub async fn serve<T>(
        &mut self,
        session: &OperatorSession,
        work: impl Future<Output = Result<T, CliError>>,
    ) -> Result<T, CliError> {
        let Some(service) = &mut self.service else { return work.await };
        let name = &self.location.storage.name;
        // A new mount tests the login, but that of a running storage may have lost its remote long ago.
        if let Some(remote) = service.remote()
            && service.is_listening()
        {
            let adopt = remote::adopt_command(name, &remote.address.to_string());
            Box::pin(RemoteLogin(remote).check(&adopt)).await?;
        }
        service.start(session).await?;
        let outage = Box::pin(await_outage(session, service.remote().cloned(), name));
        let result_or_outage = tokio::select! {
            result = work => Ok(result),
            cause = outage => Err(cause),
        };
        if result_or_outage.is_err() {
            // The storage cannot exit while the mount keeps its calls waiting.
            service.mount = None;
        }
        service.stop_child().await;
        match result_or_outage? {
            Err(error) if error.code == ErrorCode::Retry => Err(Box::pin(self.explain_remote_error(error)).await),
            result => result,
        }
    }

    /// Replaces an error with its cause on the remote, or adds advice. A mount reports every problem of its remote as
    /// an I/O error, so this logs in directly to find the cause.
    async fn explain_remote_error(&self, error: CliError) -> CliError {
        let Some(service) = &self.service else { return error };
        let Some(remote) = service.remote() else { return error };
        let address = remote.address.to_string();
        let adopt = remote::adopt_command(&self.location.storage.name, &address);
        if let Err(cause) = RemoteLogin(remote).check(&adopt).await {
            return cause;
        }
        let is_mounted = service.directory().parent().is_some_and(remote_fs::is_mounted);
        if !is_mounted {
            return if error.hint.is_none() {
                error.hint(format!("To set the copy up again, run {adopt}."))
            } else {
                error
            };
        }
        disk_identity::check_remote(service.directory(), &self.location, &address).err().unwrap_or_else(|| {
            let check = format!("Check that {address} works and is not full");
            let reason = service.remote_error().map(|reason| format!(" {reason}")).unwrap_or_default();
            error.hint(format!("The work so far is kept. {check}, and run this command again.{reason}"))
        })
    }
}

/// Returns when two logins in a row have failed. Each request to a hung mount waits for several reconnections, so the
/// leader would take much longer to give up.
#[cfg(target_os = "linux")]
async fn await_outage(session: &OperatorSession, remote: Option<RemoteWithLogin>, name: &str) -> CliError {
    let Some(remote) = remote else { return std::future::pending().await };
    let adopt = remote::adopt_command(name, &remote.address.to_string());
    let mut has_failed = false;
    loop {
        session.env().clock.sleep(LOGIN_TEST_INTERVAL).await;
        match RemoteLogin(&remote).check(&adopt).await {
            Err(cause) if has_failed => return cause,
            checked => has_failed = checked.is_err(),
        }
    }
}

#[cfg(not(target_os = "linux"))]
impl LocalCopyDisk {
    pub async fn find(_: &OperatorSession, _: &Path, location: &Location) -> Result<Self, CliError> {
        Ok(Self { location: location.clone() })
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
