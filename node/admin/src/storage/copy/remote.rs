//! Turns an SFTP server or a remote of rclone into a mounted disk, for `storage copy add --remote`.

use std::{
    fs,
    path::{Path, PathBuf},
};

use node_session::{
    error::CliError,
    remote::{LoginOptions, MountSupervisor, RemoteAddress, RemoteLogin, RemoteMount, RemoteWithLogin, SavedLogin},
    settings::NodeSettings,
    systemd,
    terminal::output::CommandOutput,
};

use super::{
    CopyDisk, DiskArgs,
    disk::SUBDIRECTORY,
    disk_service::{DiskService, SYSTEM_CONFIG_DIR},
};

/// The mount points of the services. Neither a backup nor the removal of a package enters this directory.
const SYSTEM_MOUNT_DIR: &str = "/run/nuthatch-remote";
const REMOTE_UNITS: [&str; 2] = ["nuthatch-copy@.service", "nuthatch-remote@.service"];

/// A remote for which this machine has the programs. It has not been contacted yet.
pub struct NewRemote {
    address: RemoteAddress,
    login: LoginOptions,
    options: DiskArgs,
}

impl NewRemote {
    /// Checks the address and the options.
    pub(super) fn check(address: &str, login: LoginOptions, options: DiskArgs) -> Result<Self, CliError> {
        let address = RemoteAddress::parse(address)?;
        login.check(&address)?;
        Ok(Self { address, login, options })
    }

    /// Logs in and mounts the remote, unless another copy has it mounted. `earlier` is the service that it replaces.
    pub(super) async fn mount(
        self,
        home: &Path,
        earlier: Option<&DiskService>,
        output: CommandOutput,
    ) -> Result<(CopyDisk, Option<RemoteMount>), CliError> {
        let Self { address, login, mut options } = self;
        // A copy that runs without systemd goes on like that, so that it keeps its SSH key.
        let was_child = earlier.is_some_and(|earlier| earlier.remote().is_some() && !earlier.has_unit());
        options.no_service = options.no_service || was_child || !systemd::has_units(&REMOTE_UNITS).await;
        let (logins, mounts) = if options.no_service {
            let home = home.canonicalize().map_err(|error| CliError::file("find", home, &error))?;
            (home.join("remotes"), home.join("mounts"))
        } else {
            // If it were created along with the private directory below it, the storage could not enter it.
            fs::create_dir_all(SYSTEM_CONFIG_DIR)
                .map_err(|error| CliError::file("create", SYSTEM_CONFIG_DIR.as_ref(), &error))?;
            (Path::new(SYSTEM_CONFIG_DIR).join("remotes"), PathBuf::from(SYSTEM_MOUNT_DIR))
        };
        // The same address can mean another account in another configuration, whose login would replace this one.
        let is_taken = |config_dir: &Path| is_login_used(&logins.join(address.login_name()), config_dir);
        if address.is_rclone() && earlier.is_none() && logins.parent().is_some_and(is_taken) {
            return Err(CliError::invalid(format!("another copy already uses {address}"))
                .hint("If this is another account, give it another name in rclone's configuration."));
        }
        let remote = Box::pin(RemoteLogin::set_up(&address, &logins, &login, output)).await?;

        // Stop the earlier service first. Its mount may use the old login, and would end while this command needs it.
        if let Some(earlier) = earlier {
            earlier.require_stopped().await?;
        }
        let mount_point = mounts.join(remote.address.file_name());
        let mount = RemoteMount::of_copy(&remote, &mount_point, MountSupervisor::Command).await?;
        Ok((CopyDisk { directory: mount_point.join(SUBDIRECTORY), mount_point, remote: Some(remote), options }, mount))
    }
}

/// Lets a copy go on with its earlier login and service, after a failed attempt to replace them.
pub(super) async fn resume_earlier_service(
    service: Option<&DiskService>,
    login: Option<SavedLogin>,
    output: CommandOutput,
) {
    let restored = login.map_or(Ok(()), SavedLogin::restore);
    let resumed = match service {
        Some(service) => service.resume_remote().await,
        None => Ok(()),
    };
    if let Err(error) = restored.and(resumed) {
        output.note(&format!("Note: The copy's earlier service could not be started again: {error}"));
    }
}

/// Deletes the login of a removed copy, unless another configuration in `config_dir` uses it.
pub(super) fn forget_login(remote: &RemoteWithLogin, config_dir: &Path, output: CommandOutput) {
    if is_login_used(&remote.login_dir, config_dir) {
        return;
    }
    if let Err(error) = fs::remove_dir_all(&remote.login_dir) {
        output.note(&format!("Note: The login in {} could not be removed: {error}", remote.login_dir.display()));
    }
}

/// Whether a configuration in `config_dir` names this login. If they cannot be listed, it is assumed to be in use.
fn is_login_used(login_dir: &Path, config_dir: &Path) -> bool {
    let Ok(entries) = fs::read_dir(config_dir) else { return true };
    let files = entries
        .flatten()
        .map(|entry| entry.path())
        .filter(|file| file.extension().is_some_and(|extension| extension == "toml"));
    let mut remotes = files.filter_map(|file| NodeSettings::load(&file).ok()?.storage?.remote);
    remotes.any(|remote| remote.login_dir == login_dir)
}
