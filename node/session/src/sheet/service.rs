//! A web service's record of the confirmed recovery sheet, so that its page can remind of a missing one.
//!
//! The service cannot read the operator's directory. Its record holds no secret, and decides only about the reminder.

use std::path::Path;

use super::{ClusterSheet, LOCATIONS_FILE, lacks_a_line, location_lines};
use crate::{
    error::CliError,
    home::{CLUSTER_FILE, OperatorHome},
    session::OperatorSession,
    storage::storages,
};

/// The file in the service's directory: the public root key and the locations on the confirmed sheet, one on each line.
const PRINTED_FILE: &str = "sheet-printed";
/// The file in the operator's directory that holds the path of the service's directory.
const SERVICE_PATH_FILE: &str = "sheet-service";

impl ClusterSheet {
    /// Gives the web service in `directory` the record of the confirmed sheet, now and after each confirmation. An
    /// admin without the root key knows nothing of the sheet, and writes nothing.
    #[env::boxed]
    pub async fn inform_service(admin: &OperatorSession, directory: &Path) -> Result<(), CliError> {
        let home = &admin.home;
        if !home.has_root_key() {
            return Ok(());
        }
        // If the locations on the confirmed sheet are unknown, this call records the current ones.
        Self::is_missing(admin).await?;
        let directory = crate::session::absolute_path(directory)?;
        let saved = home.disk.replace(SERVICE_PATH_FILE, directory.to_string_lossy().as_bytes());
        saved.map_err(|error| home.io_failure("write", &error))?;
        update_record(home)
    }
}

/// Rewrites the service's record, if this directory has set up a service that still exists.
pub(super) fn update_record(home: &OperatorHome) -> Result<(), CliError> {
    let read = |name: &str| home.disk.read(name).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let Ok(directory) = read(SERVICE_PATH_FILE) else { return Ok(()) };
    let directory = Path::new(&directory);
    if !directory.join(CLUSTER_FILE).exists() {
        return Ok(());
    }

    let mut printed = String::new();
    if let Some(key) = home.encrypted_root_key()?
        && home.is_root_key_confirmed() == Some(true)
    {
        printed = format!("{}\n{}", key.public()?, read(LOCATIONS_FILE).unwrap_or_default());
    }
    write_readable(&directory.join(PRINTED_FILE), &printed)
}

/// Replaces a file that the service's own account must be able to read.
#[cfg(target_os = "linux")]
fn write_readable(path: &Path, text: &str) -> Result<(), CliError> {
    crate::systemd::write_config(path, text)
}

/// Only systemd gives the service an account of its own.
#[cfg(not(target_os = "linux"))]
fn write_readable(path: &Path, text: &str) -> Result<(), CliError> {
    let _ = std::fs::remove_file(path);
    crate::terminal::output::write_secret_file(path, text)
}

/// Whether the session's directory has a record, and that lacks the cluster's root key or one of its locations.
pub(super) async fn lacks_sheet(session: &OperatorSession) -> Result<bool, CliError> {
    let Ok(printed) = session.home.disk.read(PRINTED_FILE) else { return Ok(false) };
    let (_, keyset) = session.operator.keyset().await?;
    let root_key = keyset.later_root().unwrap_or(session.operator.trust().root);
    let current = format!("{root_key}\n{}", location_lines(&storages(session).await?));
    Ok(lacks_a_line(&String::from_utf8_lossy(&printed), &current))
}
