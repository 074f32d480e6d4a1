//! Copies on SFTP servers and on rclone's remotes. sshfs or rclone mounts them, and from then on they are directories.
//!
//! Invariant: a host, path or remote name reaches a program only as one argument that cannot be taken for an option.

mod address;
#[cfg(target_os = "linux")]
mod login;
#[cfg(target_os = "linux")]
mod mount;
#[cfg(target_os = "linux")]
mod programs;

use std::path::PathBuf;

pub use self::address::RemoteAddress;
#[cfg(target_os = "linux")]
pub use self::{
    login::{RemoteLogin, SavedLogin},
    mount::{MountSupervisor, RemoteMount},
};
use crate::error::CliError;

/// A copy's directory on its disk or remote.
pub const COPY_SUBDIRECTORY: &str = "nuthatch-copy";
const COMPARE_HINT: &str = "Compare the address with the recovery sheet or the kit.";

/// A remote that this machine has a login for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteWithLogin {
    /// Its address.
    pub address: RemoteAddress,
    /// The private directory with the login.
    pub login_dir: PathBuf,
}

/// The options that a new login may need.
#[derive(Debug, Default, clap::Args)]
pub struct LoginOptions {
    /// The fingerprint of the SFTP server's key, as its provider publishes it. Default: show it and ask.
    #[arg(long, value_name = "FINGERPRINT", conflicts_with_all = ["dir", "endpoint"])]
    pub host_key: Option<String>,
    /// The configuration that defines rclone's remote; `rclone config file` prints its path. The server keeps a copy.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["dir", "endpoint", "host_key"])]
    pub rclone_config: Option<PathBuf>,
}

/// A remote that is mounted read-only with the user's own login, until this value is dropped.
pub struct OpenRemote {
    /// The address at which the directory was found.
    pub address: RemoteAddress,
    /// The mount point.
    pub directory: PathBuf,
    #[cfg(target_os = "linux")]
    _mount: RemoteMount,
}

impl OpenRemote {
    /// Mounts a remote. ssh may ask for a password, or about the host's key.
    #[cfg(target_os = "linux")]
    pub async fn open(address: &RemoteAddress) -> Result<Self, CliError> {
        let Some((address, mount)) = RemoteMount::of_first_existing(address.interpretations(), None).await? else {
            return Err(CliError::not_found(format!("there is no directory {address}")).hint(COMPARE_HINT));
        };
        Ok(Self { address, directory: mount.point().into(), _mount: mount })
    }

    /// Fails, because only Linux can mount a remote.
    #[cfg(not(target_os = "linux"))]
    pub async fn open(address: &RemoteAddress) -> Result<Self, CliError> {
        Err(CliError::linux_only("reading from an SFTP server or an rclone remote")
            .hint(format!("Download {address} with `sftp -r` or `rclone copy`, and give that directory instead.")))
    }

    /// The directory in which to search for the repository. A search through the account's other files would be slow.
    pub fn repository_parent(&self) -> PathBuf {
        let buckets = self.directory.join(COPY_SUBDIRECTORY).join("buckets");
        if buckets.is_dir() { buckets } else { self.directory.clone() }
    }

    /// The error for a search that has found no repository, or several. It names the address, because the mount point
    /// would mean nothing to the user.
    pub fn not_a_copy(&self) -> CliError {
        CliError::not_found(format!("{} is not the directory of a copy", self.address)).hint(COMPARE_HINT)
    }
}

/// The command that sets up the login and the mount of an existing copy again.
pub fn adopt_command(name: &str, address: &str) -> String {
    control::advice::Cure::AdoptRemote(name, address).to_string()
}
