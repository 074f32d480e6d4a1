//! A household's service, which one password signs in to and unlocks, and the grant of the folders that it shows.
//!
//! Invariant: the grant is stored with the agent, so nothing in the service's directory can widen it.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use actors_client::{
    ClientProfile,
    folder_grant::{FolderGrant, check_folder},
};
use node_admin::policy::server_grant;
use node_host::DataDir;
use node_session::{error::CliError, options::args::HomeArgs, session::OperatorSession};

/// The file by which the operator's directory shows that `setup` has made this machine a server.
const SETUP_FILE: &str = "setup.json";
/// A grant is in force without the cluster, so withdrawing one does not wait long for it.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);

/// An empty file in the service's directory, which marks it as a household's.
pub(super) const MARKER_FILE: &str = "household";

/// The account under which systemd runs the service.
pub const PAGE_ACCOUNT: &str = "nuthatch-web";

/// Whether the service in this directory is a household's.
pub fn is_household(directory: &Path) -> bool {
    directory.join(MARKER_FILE).exists()
}

/// Returns the real path of a folder, as snapshots store it. Fails if the page may not show that folder.
pub fn check_granted_folder(folder: &Path) -> Result<PathBuf, CliError> {
    // A container sees the machine's folders under another path.
    let is_foreign = node_host::is_in_own_image() && folder.is_absolute();
    let real = if is_foreign { Ok(folder.components().collect()) } else { folder.canonicalize() };
    let real: PathBuf = real.map_err(|error| CliError::usage(format!("cannot use {}: {error}", folder.display())))?;
    if real.to_str().is_none() || real.iter().any(|name| name == "..") || real.is_file() {
        return Err(CliError::usage(format!("{} is not a folder with a plain UTF-8 path", folder.display())));
    }
    check_folder(&protocol::path::from_host(&real), None)
        .map_err(|why| CliError::usage(why).hint("Name a folder with your own files, such as /srv/photos."))?;
    Ok(real)
}

/// Lets `account` read the backups of exactly these folders through the agent of `data_dir`. Returns their real paths.
pub fn grant_folders(data_dir: &Path, account: &str, folders: &[PathBuf]) -> Result<Vec<PathBuf>, CliError> {
    let mut real = folders.iter().map(|folder| check_granted_folder(folder)).collect::<Result<Vec<_>, _>>()?;
    real.sort();
    real.dedup();
    let folders = real.iter().map(|folder| folder.display().to_string()).collect();
    FolderGrant { account: account.to_owned(), folders }.save(&open_data_dir(data_dir)?)?;
    Ok(real)
}

/// Has the cluster remember the grant for a rebuild, if this machine is its server.
pub(super) async fn record_grant(home: &HomeArgs, client_disk: &DataDir, folders: &[PathBuf]) -> Result<(), CliError> {
    if !home.path()?.join(SETUP_FILE).exists() {
        return Ok(());
    }
    let (profile, ..) = ClientProfile::load_enrolled(client_disk)?;
    OperatorSession::with(home, async |session| {
        if profile.trust().root != session.operator.trust().root {
            return Ok(());
        }
        session.operator.limit_retry_budget(RECORD_TIMEOUT);
        server_grant::record(session, profile.client(), folders).await
    })
    .await
}

pub(super) fn open_data_dir(path: &Path) -> Result<DataDir, CliError> {
    let unusable = |error: std::io::Error| CliError::file("use", path, &error).hint("If it belongs to root, use sudo.");
    if !path.join(env::client_files::KEYS).try_exists().map_err(unusable)? {
        return Err(CliError::not_found(format!("no machine is enrolled in {}", path.display()))
            .hint("Run the command with sudo on the server, after the server has been enrolled."));
    }
    DataDir::open(path).map_err(unusable)
}
