//! Reads the locks by which QEMU shows that it has an image open.
//!
//! QEMU holds a shared lock on one byte of the image for each permission that it has: 100 to read, and 101 to write.

use std::os::fd::BorrowedFd;

use ::env::files::{GuestUse, Kind, Metadata, Name};
use rustix::process::{Flock, FlockType};

use super::regular;

/// Smaller files are not opened. The smallest images are those of firmware variables.
const IMAGE_BYTES_MIN: u64 = 128 << 10;

/// The use of an entry of a directory.
pub fn use_at(directory: BorrowedFd<'_>, name: Name<'_>, metadata: &Metadata) -> Option<GuestUse> {
    if metadata.kind != Kind::File || metadata.len < IMAGE_BYTES_MIN {
        return None;
    }
    let file = regular::open(directory, name).ok()?;
    let is_locked = |byte: u64| {
        let wanted = Flock { start: byte, length: 1, ..FlockType::WriteLock.into() };
        // A lock that starts earlier is another program's.
        rustix::process::fcntl_getlk(&file, &wanted).is_ok_and(|held| held.is_some_and(|held| held.start >= 100))
    };
    if is_locked(101) { Some(GuestUse::Writes) } else { is_locked(100).then_some(GuestUse::Reads) }
}
