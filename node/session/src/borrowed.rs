//! Borrowed keys: a client that starts each run with an empty data directory, and reads its keys from a read-only
//! file, such as a Kubernetes Secret.
//!
//! Invariant: that file is never written, and the keys in a data directory are never replaced.

use std::{
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use actors_client::state::{BORROWED_KEYS, KEYS, PROFILE_LOCK};
use env::Disk as _;
use node_host::DataDir;
use zeroize::Zeroizing;

use crate::error::CliError;

const VARIABLE: &str = "NUTHATCH_KEYS_FILE";
/// Far more than the keys of any client. A wrong path may name a device.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The file that the environment names, if any.
pub(crate) fn file() -> Option<PathBuf> {
    std::env::var_os(VARIABLE).filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// Copies the keys from the file that the environment names into a data directory, unless it has them already.
pub(crate) fn copy_into(directory: &Path) -> Result<(), CliError> {
    let Some(file) = file() else { return Ok(()) };
    let keys = read(&file).map_err(|error| CliError::file("read", &file, &error))?;
    let hash = blake3::hash(&keys);

    let unusable = |error: io::Error| CliError::file("use the directory", directory, &error);
    let disk = DataDir::open(directory).map_err(unusable)?;
    if !disk.exists(KEYS.name).map_err(unusable)? {
        let _guard = PROFILE_LOCK.take(&disk)?;
        // The mark comes first, so that an interruption cannot leave keys that pass for the directory's own.
        disk.replace(BORROWED_KEYS.name, hash.as_bytes()).map_err(unusable)?;
        return disk.replace_verbatim(KEYS.name, &keys).map_err(unusable);
    }
    if disk.read(BORROWED_KEYS.name).is_ok_and(|marked| marked == hash.as_bytes()) {
        return Ok(());
    }
    Err(CliError::usage(format!("{} has keys that were not copied from {}", directory.display(), file.display()))
        .hint(format!("Use an empty data directory, or unset {VARIABLE}.")))
}

fn read(file: &Path) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut bytes = Zeroizing::new(Vec::new());
    std::fs::OpenOptions::new().read(true).open(file)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}
