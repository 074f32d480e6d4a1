//! The fingerprint with which an orchestrator detects a copied data directory or a rolled-back machine.

use std::{io, path::Path};

use ::env::{disk::Marker, files::FileTime};
use rustix::fs::CWD;

use crate::files::stat;

/// QEMU's VM generation id: a GUID that the host changes whenever the machine is rolled back ("Virtual Machine
/// Generation ID", Microsoft 2012). Root can read it if the kernel has the driver.
const MACHINE_GENERATION: &str = "/sys/firmware/qemu_fw_cfg/by_name/etc/vmgenid_guid/raw";
/// A generous bound on that file's size.
const MACHINE_GENERATION_BYTES_MAX: u64 = 4096;

/// The fingerprint of a file.
pub fn of(path: &Path) -> io::Result<Marker> {
    let metadata = stat::at(CWD, path.as_os_str())?;
    let nanos = |time: FileTime| i128::from(time.secs) * 1_000_000_000 + i128::from(time.nanos);
    Ok(Marker {
        inode: metadata.inode,
        born_ns: metadata.birth.map(nanos),
        changed_ns: nanos(metadata.ctime),
        machine: machine_generation(),
    })
}

/// The VM generation id, or `None` if it is unreadable or absent, as on most machines.
fn machine_generation() -> Option<Vec<u8>> {
    let file = std::fs::OpenOptions::new().read(true).open(MACHINE_GENERATION).ok()?;
    let mut bytes = Vec::new();
    io::Read::read_to_end(&mut io::Read::take(file, MACHINE_GENERATION_BYTES_MAX), &mut bytes).ok()?;
    (!bytes.is_empty()).then_some(bytes)
}
