//! The fingerprint with which an orchestrator detects a copied data directory or a rolled-back machine.

use std::{io, path::Path};

use ::env::disk::Marker;
use rustix::fs::{AtFlags, CWD, StatxFlags};

/// QEMU's VM generation id: a GUID that the host changes whenever the machine is rolled back ("Virtual Machine
/// Generation ID", Microsoft 2012). Root can read it if the kernel has the driver.
const MACHINE_GENERATION: &str = "/sys/firmware/qemu_fw_cfg/by_name/etc/vmgenid_guid/raw";
/// A generous bound on that file's size.
const MACHINE_GENERATION_BYTES_MAX: u64 = 4096;

/// The fingerprint of a file.
pub fn of(path: &Path) -> io::Result<Marker> {
    let wanted = StatxFlags::INO | StatxFlags::CTIME | StatxFlags::BTIME;
    let found = rustix::fs::statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, wanted)?;
    let nanos = |secs: i64, nanos: u32| i128::from(secs) * 1_000_000_000 + i128::from(nanos);
    let has_birth = found.stx_mask & StatxFlags::BTIME.bits() != 0;
    Ok(Marker {
        inode: found.stx_ino,
        born_ns: has_birth.then(|| nanos(found.stx_btime.tv_sec, found.stx_btime.tv_nsec)),
        changed_ns: nanos(found.stx_ctime.tv_sec, found.stx_ctime.tv_nsec),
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
