//! Chooses the files to read again on a file system without a change time, where a program can put a file's time back.
//!
//! Reading everything in each backup would cost too much on a share or a large disk. An encrypted container, whose
//! program does put the time back, is read in each backup. Every other file has its turn once in each period.

use std::collections::BTreeSet;

use env::files::Metadata;
use protocol::{codec::blob::Blob, path::Path, system::System, time::UnixMillis};

use super::file_copy::read_start_and_rewind;
use crate::{
    backup::{
        pipeline::file_type::{EXAMINED_BYTES, looks_encrypted},
        scan::directory::DirectoryStack,
    },
    paths,
};

const PERIOD_MS: u64 = 30 * 24 * 3600 * 1000;
/// A container consists of sectors, and VeraCrypt's smallest has 292 KiB.
const SECTOR_BYTES: u64 = 512;
const CONTAINER_BYTES_MIN: u64 = 256 << 10;

pub struct FrozenTimes {
    started_at: UnixMillis,
    /// The devices on which a file has shown a change time of its own.
    devices_with_ctime: BTreeSet<u64>,
}

impl FrozenTimes {
    pub fn new(started_at: UnixMillis) -> Self {
        Self { started_at, devices_with_ctime: BTreeSet::new() }
    }

    /// Whether a file of the current directory must be read although its metadata is unchanged.
    pub fn must_read(&mut self, path: &Path, name: &Blob, metadata: &Metadata, stack: &mut DirectoryStack) -> bool {
        // Programs on Windows can set the change time too, which only the update sequence number shows.
        let is_windows = stack.system() == System::Windows;
        if is_windows && metadata.usn != 0 {
            return false;
        }
        if !is_windows && metadata.ctime > metadata.mtime {
            self.devices_with_ctime.insert(metadata.device);
        }
        if self.devices_with_ctime.contains(&metadata.device) {
            return false;
        }
        // The file systems that lack a change time are among those that invent inode numbers.
        if !is_windows && stack.has_stable_inodes(metadata.device) {
            return false;
        }

        let has_sectors = metadata.len >= CONTAINER_BYTES_MIN && metadata.len.is_multiple_of(SECTOR_BYTES);
        self.has_turn(path, stack.oldest_parent_time()) || has_sectors && starts_encrypted(name, stack)
    }

    /// Whether a file's period has begun anew since the previous backup. Its path says when, which spreads the reading.
    fn has_turn(&self, path: &Path, previous_backup: Option<UnixMillis>) -> bool {
        let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(path.as_os_str().as_encoded_bytes()).as_bytes();
        let offset_ms = u64::from_le_bytes([a, b, c, d, e, f, g, h]) % PERIOD_MS;
        let period_at = |time: UnixMillis| time.0.saturating_add(offset_ms) / PERIOD_MS;
        previous_backup.is_some_and(|time| period_at(time) != period_at(self.started_at))
    }
}

fn starts_encrypted(name: &Blob, stack: &DirectoryStack) -> bool {
    let file = stack.current_dir().and_then(|directory| directory.file(paths::to_entry_name(name)?));
    let start = file.and_then(|mut file| read_start_and_rewind(&mut *file, EXAMINED_BYTES.end as u64));
    start.is_ok_and(|start| looks_encrypted(&start))
}
