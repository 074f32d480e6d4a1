//! The table cache: the encrypted tails of a domain's packs, in one file of the data directory.
//!
//! An entry is `length ‖ pack name and length ‖ tail ‖ checksum`, and the checksum also covers the file's name. Each mark
//! reads the file from its start, closes the gaps that deleted packs leave, cuts it off at the first bad entry, and
//! appends the tables that it had to download.
//!
//! Invariant: no error of this file reaches a caller, and it is never synced. Losing it costs only requests.

use std::io;

use env::Disk;
use protocol::{
    failure::Failure,
    ids::{DomainId, RepositoryId},
    limits,
};
use redb::StorageBackend;

use super::spool::{FixedRecord as _, PackEntry};

const LENGTH_LEN: usize = 4;
/// The bytes that one blocking call reads, so that other work gets the thread in between.
const STEP_BYTES: u64 = 4 << 20;

/// The name of a domain's table cache in the data directory.
pub fn cache_name(repository: &RepositoryId, domain: &DomainId) -> String {
    format!("pack-tables-{repository}-{domain}")
}

/// An open cache. Its methods block.
pub struct TableCache {
    file: Box<dyn StorageBackend>,
    checksum_key: [u8; 32],
    /// The offset of the next entry to read.
    read_offset: u64,
    /// The end of the entries that stay.
    write_offset: u64,
}

impl TableCache {
    /// Returns None if the file cannot be opened, for example because another mark is loading the same domain.
    pub fn open(disk: &dyn Disk, name: &str) -> Option<Self> {
        let file = disk.file(name).inspect_err(|error| tracing::info!(name, %error, "marking without the table cache"));
        let checksum_key = blake3::derive_key("nuthatch v1 table cache", name.as_bytes());
        Some(Self { file: file.ok()?, checksum_key, read_offset: 0, write_offset: 0 })
    }

    /// Offers the next entries to `keep`, and drops those that it refuses. Returns false after the last one.
    pub fn retain_some(
        &mut self,
        mut keep: impl FnMut(PackEntry, &[u8]) -> Result<bool, Failure>,
    ) -> Result<bool, Failure> {
        let step_end = self.read_offset + STEP_BYTES;
        while self.read_offset < step_end {
            let Ok(entry) = self.read_entry() else {
                // If this fails, the next mark skips the leftovers again.
                let _ = self.file.set_len(self.write_offset);
                return Ok(false);
            };
            let (pack, tail) = entry[LENGTH_LEN..entry.len() - blake3::OUT_LEN].split_at(PackEntry::LEN);
            if !keep(PackEntry::decode(pack), tail)? {
                probe::sometimes("a cached table is dropped");
            } else if self.write_offset == self.read_offset {
                // No earlier entry was dropped, so this one need not move.
                self.write_offset += entry.len() as u64;
            } else {
                self.write_entry(&entry);
            }
            self.read_offset += entry.len() as u64;
        }
        Ok(true)
    }

    /// Adds a pack, after `retain_some` has returned false.
    pub fn append(&mut self, pack: PackEntry, tail: &[u8]) {
        let mut entry = (tail.len() as u32).to_le_bytes().to_vec();
        pack.encode(&mut entry);
        entry.extend_from_slice(tail);
        let checksum = blake3::keyed_hash(&self.checksum_key, &entry);
        entry.extend_from_slice(checksum.as_bytes());
        self.write_entry(&entry);
    }

    fn write_entry(&mut self, entry: &[u8]) {
        if self.file.write(self.write_offset, entry).is_ok() {
            self.write_offset += entry.len() as u64;
        }
    }

    fn read_entry(&self) -> io::Result<Vec<u8>> {
        let mut tail_len = [0; LENGTH_LEN];
        self.file.read(self.read_offset, &mut tail_len)?;
        let tail_len = u32::from_le_bytes(tail_len) as usize;
        if tail_len > limits::OBJECT_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut entry = vec![0; LENGTH_LEN + PackEntry::LEN + tail_len + blake3::OUT_LEN];
        self.file.read(self.read_offset, &mut entry)?;
        let (content, checksum) = entry.split_at(entry.len() - blake3::OUT_LEN);
        let is_intact = blake3::keyed_hash(&self.checksum_key, content) == *checksum;
        if is_intact { Ok(entry) } else { Err(io::ErrorKind::InvalidData.into()) }
    }
}
