//! The amount of backup data that a storage directory could hold.

use std::{fs, io, path::Path};

use super::reserve::reserve_bytes;

/// The space that the storage directory `root` takes and that is free on its disk, without the reserve. It is None if
/// the file system does not report its size.
pub fn capacity(root: &Path) -> io::Result<Option<u64>> {
    let space = rustix::fs::statvfs(root)?;
    if space.f_blocks == 0 {
        return Ok(None);
    }
    let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
    let reserve = reserve_bytes(bytes(space.f_blocks));
    Ok(Some(bytes(space.f_bavail).saturating_add(bytes_below(root)?).saturating_sub(reserve)))
}

fn bytes_below(directory: &Path) -> io::Result<u64> {
    let mut sum = 0_u64;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let bytes = entry
            .metadata()
            .and_then(|metadata| if metadata.is_dir() { bytes_below(&entry.path()) } else { Ok(metadata.len()) });
        match bytes {
            // The storage may be running.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            bytes => sum = sum.saturating_add(bytes?),
        }
    }
    Ok(sum)
}
