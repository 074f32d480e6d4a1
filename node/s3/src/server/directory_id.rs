//! The check that a directory is the one that this node served before.
//!
//! A disk that is not mounted leaves an empty directory at its mount point. Serving that directory would report every
//! object as missing, and would accept new objects that are hidden once the disk is mounted.
//!
//! Invariant: a random id stands in the directory and, afterwards, in the node's own data.
//! From then on only the directory with this id is served.

use std::{io, path::Path};

use ::env::{Disk, Rng};
use data_encoding::HEXLOWER;
use node_host::{DataDir, text::word};

use super::{Access, trash};

pub(super) const FILE: &str = "id";
const REMEMBERED: &str = "storage-id";

/// Fails unless the directory has the id that this node remembers. A node that remembers none adopts the directory's
/// id, or creates one. Call it before anything in the directory is used.
pub fn recognise(path: &Path, disk: &dyn Disk, rng: &dyn Rng) -> io::Result<()> {
    let directory_id = if path.is_dir() { absent(DataDir::open(path)?.read(FILE))? } else { None };
    let remembered_id = absent(disk.read(REMEMBERED))?;
    match (directory_id, remembered_id) {
        (Some(directory_id), Some(remembered_id)) if directory_id == remembered_id => Ok(()),
        (Some(directory_id), None) => disk.replace(REMEMBERED, &directory_id),
        (None, None) => {
            let id = HEXLOWER.encode(&rng.array::<16>()).into_bytes();
            DataDir::open(path)?.replace(FILE, &id)?;
            disk.replace(REMEMBERED, &id)
        }
        (directory_id, Some(_)) => {
            Err(io::Error::new(io::ErrorKind::InvalidData, refusal(path, disk, directory_id.is_some())))
        }
    }
}

fn refusal(path: &Path, disk: &dyn Disk, is_other_storage: bool) -> String {
    let shown = path.display();
    if is_other_storage && trash::is_removable(path) {
        // Forgetting the id would serve this disk at the address of the other one.
        return format!(
            "{shown} is another copy than the one that this node serves: mount the right disk. `nuthatch storage copy \
             run NAME` says which disk this is"
        );
    }
    let what = if is_other_storage { "belongs to another storage than the one" } else { "is empty, or not the one" };
    let access = Access::of(path);
    format!(
        "{shown} {what} that this node served before: is its disk mounted? If that disk is lost, remove \
         {}/{REMEMBERED} and start the node again. For a primary that has copies, `nuthatch status` then prints \
         the command with --refill that fills it again. In that command, CA_FILE is {} and FILE is {}",
        disk.location(),
        word(&access.ca_file().to_string_lossy()),
        word(&access.credentials_file().to_string_lossy())
    )
}

/// Turns `NotFound` into `None`.
fn absent(read: io::Result<Vec<u8>>) -> io::Result<Option<Vec<u8>>> {
    match read {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
