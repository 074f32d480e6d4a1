//! `recover --new-system`: puts the client's keys into the Linux system that was restored, so that its agent starts.
//!
//! No backup contains the keys, and those of the rescue system are gone after the reboot.

use std::{
    fs,
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf},
};

use actors_client::snapshots::StateLayer;
use actors_client::{Client, ClientProfile};
use node_host::{DataDir, os, text::safe_path};
use node_session::{error::CliError, session::absolute_path, terminal::output::CommandOutput};

use super::RecoverArgs;

/// The data directory that the shipped units use, below the root directory.
const DATA_DIR: &str = "var/lib/nuthatch";

/// Fails if a new system is asked for, and the snapshots hold only a part of one.
pub fn require_whole_system(args: &RecoverArgs, layers: &[StateLayer]) -> Result<(), CliError> {
    let is_whole = layers.iter().flat_map(|layer| layer.region.roots()).any(|root| root.parent().is_none());
    let can_boot = is_whole && cfg!(target_os = "linux");
    if !args.new_system || can_boot {
        return Ok(());
    }
    Err(CliError::invalid("--new-system needs Linux and a backup of /, so nothing was restored").hint(
        "Install the operating system, and restore the files into it by running this command without --new-system.",
    ))
}

/// Copies the keys into a new system before its restore, if they hold the only copy of a new kit. Without them, a reboot
/// of the rescue system would lock the owner out.
pub fn save_new_kit(args: &RecoverArgs, client: &Client) -> Result<(), CliError> {
    let keys = client.profile().current_keys();
    let is_only_copy = keys.has_new_kit() && !keys.is_kit_confirmed();
    match args.to.as_deref() {
        Some(root) if args.new_system && is_only_copy && cfg!(target_os = "linux") => {
            copy_keys(args, client, root).map(drop)
        }
        _ => Ok(()),
    }
}

/// Copies the keys into the destination, if a new system is asked for.
pub fn install_keys(args: &RecoverArgs, client: &Client, output: CommandOutput) -> Result<(), CliError> {
    if !args.new_system {
        return Ok(());
    }
    let Some(root) = args.to.as_deref() else { return Ok(()) };
    let path = copy_keys(args, client, root)?;
    output.note(&format!(
        "The client's keys are now also in {}, so backups continue when that system boots. Do not back up from this \
         one.",
        safe_path(&path)
    ));
    Ok(())
}

/// Copies the keys into the data directory below `root`, and returns that.
fn copy_keys(args: &RecoverArgs, client: &Client, root: &Path) -> Result<PathBuf, CliError> {
    let root = absolute_path(root)?;
    let path = root.join(DATA_DIR);
    let install = || {
        fs::create_dir_all(&root)?;
        let directory = make_data_dir(&root)?;
        let existing_profile =
            ClientProfile::load(&DataDir::open(&directory)?).map_err(|failure| io::Error::other(failure.message))?;
        if existing_profile.is_some_and(|profile| profile.client() != client.enrollment().client) {
            return Err(io::Error::other("it holds the keys of another client"));
        }
        Ok(directory)
    };
    let data_dir = args.data.path()?;
    install().and_then(|directory| copy_files(&data_dir, &directory)).map_err(|error| {
        CliError::invalid(format!("cannot put the client's keys into {}: {error}", safe_path(&path)))
            .hint("Make that path an empty directory, and run the same command again.")
    })?;
    Ok(path)
}

/// Creates the private data directory, below parents that every service can pass through.
fn make_data_dir(root: &Path) -> io::Result<PathBuf> {
    let data_dir = root.join(DATA_DIR);
    let mut path = root.to_path_buf();
    for name in Path::new(DATA_DIR) {
        path.push(name);
        match fs::symlink_metadata(&path) {
            Ok(metadata) if metadata.is_dir() => {}
            // A symbolic link of the restored system may lead out of it.
            Ok(_) => return Err(io::Error::other(format!("{} is a link or a file", safe_path(&path)))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                os::private_dir(&path)?;
                #[cfg(unix)]
                if path != data_dir {
                    fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
                }
            }
            Err(error) => return Err(error),
        }
    }
    os::make_dir_private(&data_dir)?;
    Ok(data_dir)
}

/// Copies the files as they are stored, so that keys with a passphrase stay encrypted.
fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    for name in actors_client::state::IDENTITY_FILES.into_iter().filter(|name| from.join(name).exists()) {
        let mut bytes = Vec::new();
        os::open_for_reading(&from.join(name))?.read_to_end(&mut bytes)?;
        let mut file = tempfile::NamedTempFile::new_in(to)?;
        file.write_all(&bytes)?;
        file.as_file().sync_all()?;
        file.persist(to.join(name))?;
    }
    os::sync_dir(to)
}
