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
use node_host::{DataDir, text::shell_word};

use super::{AccessFiles, trash};

pub(super) const ID_FILE: &str = "id";
const REMEMBERED_ID_FILE: &str = "storage-id";

/// Fails unless the directory has the id that this node remembers. A node that remembers none adopts the directory's
/// id, or creates one. Call it before anything in the directory is used.
pub fn check_directory_id(path: &Path, disk: &dyn Disk, rng: &dyn Rng) -> io::Result<()> {
    let directory_id = if path.is_dir() { if_found(DataDir::open(path)?.read(ID_FILE))? } else { None };
    let remembered_id = if_found(disk.read(REMEMBERED_ID_FILE))?;
    match (directory_id, remembered_id) {
        (Some(directory_id), Some(remembered_id)) if directory_id == remembered_id => Ok(()),
        (Some(directory_id), None) => disk.replace(REMEMBERED_ID_FILE, &directory_id),
        (None, None) => {
            let id = HEXLOWER.encode(&rng.array::<16>()).into_bytes();
            DataDir::open(path)?.replace(ID_FILE, &id)?;
            disk.replace(REMEMBERED_ID_FILE, &id)
        }
        (directory_id, Some(_)) => {
            Err(io::Error::new(io::ErrorKind::InvalidData, wrong_directory_message(path, disk, directory_id.is_some())))
        }
    }
}

fn wrong_directory_message(path: &Path, disk: &dyn Disk, is_other_storage: bool) -> String {
    let shown = path.display();
    if is_other_storage && trash::is_removable(path) {
        // Forgetting the id would serve this disk at the address of the other one.
        return format!(
            "{shown} is another copy than the one that this node serves: mount the right disk. `nuthatch storage copy \
             run NAME` says which disk this is"
        );
    }
    let what = if is_other_storage { "belongs to another storage than the one" } else { "is empty, or not the one" };
    let access = AccessFiles::of(path);
    format!(
        "{shown} {what} that this node served before: is its disk mounted? If that disk is lost, remove \
         {}/{REMEMBERED_ID_FILE} and start the node again. For a primary that has copies, `nuthatch status` then prints \
         the command with --refill that fills it again. In that command, CA_FILE is {} and FILE is {}",
        disk.location(),
        shell_word(&access.ca_file().to_string_lossy()),
        shell_word(&access.credentials_file().to_string_lossy())
    )
}

/// Turns `NotFound` into `None`.
fn if_found(read: io::Result<Vec<u8>>) -> io::Result<Option<Vec<u8>>> {
    match read {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
