//! The disk of a virtual machine (guest), as a backup reads it.

use std::io;

use super::Metadata;

/// One moment of a guest's disk.
#[derive(Debug, Clone)]
pub struct DiskMoment {
    /// The name of the guest.
    pub guest: String,
    /// The name by which a later backup asks for the changes since.
    pub name: String,
    /// Whether the guest's agent had frozen its file systems.
    pub is_frozen: bool,
    /// The disk as a regular file.
    pub metadata: Metadata,
    /// The knowledge about changes since the moment that the caller has named.
    pub changes: DiskChanges,
}

/// The knowledge about the changes to a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskChanges {
    /// Any block may have changed.
    Unknown,
    /// QEMU has recorded them. Its map can be wrong.
    Mapped,
    /// The image has not been written to.
    None,
}

/// A part of a disk whose bytes are all alike.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskExtent {
    /// The offset at which it ends.
    pub end: u64,
    /// Whether it is known to hold only zeros.
    pub is_zero: bool,
    /// Whether it may have changed.
    pub is_changed: bool,
}

/// A guest's disk at one moment. Everything blocks.
pub trait GuestDisk: Send {
    /// Describes it.
    fn moment(&self) -> &DiskMoment;
    /// The extent that begins at an offset within the disk. It is not empty.
    fn extent_at(&mut self, offset: u64) -> io::Result<DiskExtent>;
    /// Fills the buffer.
    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    /// Fails unless everything that was read belongs to the moment.
    fn confirm(&mut self) -> io::Result<()>;
}
