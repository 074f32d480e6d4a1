//! The fingerprint with which an orchestrator detects a copied data directory or a rolled-back machine.

use std::{io, path::Path};

use ::env::{disk::CopyFingerprint, files::FileTime};
use rustix::fs::CWD;

use crate::files::stat;

/// QEMU's VM generation id: a GUID that the host changes whenever the machine is rolled back ("Virtual Machine
/// Generation ID", Microsoft 2012). Root can read it if the kernel has the driver.
const VM_GENERATION_FILE: &str = "/sys/firmware/qemu_fw_cfg/by_name/etc/vmgenid_guid/raw";
/// A generous bound on that file's size.
const VM_GENERATION_BYTES_MAX: u64 = 4096;

/// The fingerprint of a file.
pub fn of(path: &Path) -> io::Result<CopyFingerprint> {
    let metadata = stat::at(CWD, path.as_os_str())?;
    let nanos = |time: FileTime| i128::from(time.secs) * 1_000_000_000 + i128::from(time.nanos);
    Ok(CopyFingerprint {
        inode: metadata.inode,
        born_ns: metadata.birth.map(nanos),
        changed_ns: nanos(metadata.ctime),
        machine: vm_generation_id(),
    })
}

/// The VM generation id, or `None` if it is unreadable or absent, as on most machines.
fn vm_generation_id() -> Option<Vec<u8>> {
    let file = std::fs::OpenOptions::new().read(true).open(VM_GENERATION_FILE).ok()?;
    let mut bytes = Vec::new();
    io::Read::read_to_end(&mut io::Read::take(file, VM_GENERATION_BYTES_MAX), &mut bytes).ok()?;
    (!bytes.is_empty()).then_some(bytes)
}
