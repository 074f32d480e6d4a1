//! The trash of the built-in storage, which keeps deleted objects for fourteen days of running time.
//!
//! Invariant: requests only add to the trash. Objects leave it by expiry or by a local command (`local`).
//!
//! Ages are measured on a clock of the trash's own, which follows the monotonic clock while the storage runs and is
//! saved in `trash/clock`. A crash loses the time since the last save, which only keeps objects for longer. The wall
//! clock merely labels each entry for `restore`.
//!
//! So that an idle disk can sleep, the clock is saved and batches expire soon after an upload or a delete, and
//! otherwise only once a day.
//!
//! A removable disk runs for minutes at a time, so a part of each absence counts too. That part is less than the
//! retention, so one wrong clock cannot expire a recent delete.

mod layout;
mod local;
#[cfg(test)]
mod tests;

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use ::env::{Blocking, Clock, Disk as _, run_blocking};
use node_host::{DataDir, private_dir, sync_dir};
use tokio::sync::watch;

use self::layout::{TRASH_DIRECTORY, batches, entry_path, if_found};
pub use self::local::{
    TrashRestoreStats, TrashStats, empty, empty_locations, has_repository, is_storage, measure_backup_data, restore,
};
use super::{
    directory::{BucketKey, parent},
    served_disk::ServedDisk,
};
pub use crate::client::built_in::RETENTION_DAYS;

/// The deletes of this period share a directory, the batch, and expire together.
const BATCH_SECS: u64 = 3600;
/// The interval at which the clock is saved and expired batches are removed while the disk is in use. Disks wait longer
/// than this before they sleep.
const BUSY_INTERVAL: Duration = Duration::from_secs(240);
/// The same for an idle disk. It exceeds the interval of the daily ledger backup, which wakes the disk anyway.
const IDLE_INTERVAL: Duration = Duration::from_secs(25 * 3600);
/// The file with the running time in seconds.
const CLOCK_FILE: &str = "clock";
/// The file in the storage directory that marks a removable disk.
const REMOVABLE_FILE: &str = "removable";
/// The file with the Unix time, in seconds, at which a removable disk last saved its clock.
const LAST_SEEN_FILE: &str = "last-seen";
/// The most of one absence that counts as running time.
const ABSENCE_SECS_MAX: u64 = 7 * 86_400;
/// A delete is tried this often, because `empty` may remove the batch's directory under it.
const DELETE_TRIES_MAX: usize = 4;

/// Marks the storage directory `root` as one on a removable disk.
pub fn mark_removable(root: &Path) -> io::Result<()> {
    DataDir::open(root)?.replace(REMOVABLE_FILE, b"")
}

/// Whether the storage directory `root` has that mark.
pub(super) fn is_removable(root: &Path) -> bool {
    root.join(REMOVABLE_FILE).exists()
}

/// The trash of a running storage. All its functions block, except the asynchronous one.
pub struct StorageTrash {
    path: PathBuf,
    clock: Arc<dyn Clock>,
    /// The running time in seconds when the trash was opened.
    opened_secs: u64,
    /// The monotonic clock at that moment.
    opened_at: Duration,
    /// Held from choosing an unused name until the rename, so that no entry replaces another.
    naming: Mutex<()>,
    /// The disk whose running time this is. The trash of another disk has a clock of its own.
    disk: ServedDisk,
    /// Whether the storage has started, or was asked to write, since the clock was last saved.
    is_disk_awake: AtomicBool,
}

impl fmt::Debug for StorageTrash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trash").field("path", &self.path).finish_non_exhaustive()
    }
}

impl StorageTrash {
    /// Opens the trash of the storage directory `root`. It writes nothing, because the disk may be full or read-only.
    pub(super) fn open(root: &Path, clock: Arc<dyn Clock>) -> io::Result<Self> {
        let path = root.join(TRASH_DIRECTORY);
        let read = |name: &str| fs::read_to_string(path.join(name)).ok()?.trim().parse::<u64>().ok();
        let absence_secs = match read(LAST_SEEN_FILE) {
            Some(last_seen) if is_removable(root) => {
                (clock.now().0 / 1000).saturating_sub(last_seen).min(ABSENCE_SECS_MAX)
            }
            _ => 0,
        };
        let saved_secs = read(CLOCK_FILE).map(|secs| secs.saturating_add(absence_secs));
        // A batch is named after a time that the clock has reached, even if that time was never saved.
        let newest_batch_secs = batches(&path)?.last().map(|(start_secs, _)| *start_secs);
        let opened_secs = saved_secs.max(newest_batch_secs).unwrap_or(0);
        Ok(Self {
            path,
            opened_secs,
            opened_at: clock.monotonic(),
            clock,
            naming: Mutex::new(()),
            disk: ServedDisk::of(root),
            is_disk_awake: AtomicBool::new(true),
        })
    }

    /// Notes a request that writes to the disk, so that the trash does its own writing before the disk sleeps.
    pub(super) fn note_write(&self) {
        self.is_disk_awake.store(true, Relaxed);
    }

    fn running_secs(&self) -> u64 {
        self.opened_secs.saturating_add(self.clock.monotonic().saturating_sub(self.opened_at).as_secs())
    }

    /// Moves an object's file into the trash and makes its new name durable. Returns false if there is no such file.
    pub(super) fn move_in(&self, file: &Path, bucket: &str, key: &BucketKey) -> io::Result<bool> {
        self.note_write();
        for _ in 0..DELETE_TRIES_MAX {
            if if_found(fs::symlink_metadata(file))?.is_none() {
                return Ok(false);
            }
            if let Some(entry) = if_found(self.move_into_batch(file, bucket, key))? {
                if_found(sync_dir(parent(&entry)?))?;
                return Ok(true);
            }
        }
        Err(io::Error::other("the trash directory keeps disappearing"))
    }

    /// Moves a file into the current batch, and returns its new path. If the name is taken, the time of deletion in it
    /// is advanced.
    fn move_into_batch(&self, file: &Path, bucket: &str, key: &BucketKey) -> io::Result<PathBuf> {
        let _naming = self.naming.lock().unwrap_or_else(PoisonError::into_inner);
        let batch = self.path.join((self.running_secs() / BATCH_SECS * BATCH_SECS).to_string());
        let mut deleted_at = self.clock.now();
        while entry_path(&batch, bucket, key, deleted_at).try_exists()? {
            deleted_at.0 += 1;
        }
        let entry = entry_path(&batch, bucket, key, deleted_at);
        private_dir(parent(&entry)?)?;
        fs::rename(file, &entry)?;
        Ok(entry)
    }

    /// Saves the running time, unless nothing in the trash is ageing.
    fn save_clock(&self) -> io::Result<()> {
        if self.disk.is_swapped() || batches(&self.path)?.is_empty() {
            return Ok(());
        }
        // This comes first, so that a crash in between cannot make an absence count twice.
        if self.path.with_file_name(REMOVABLE_FILE).exists() {
            DataDir::open(&self.path)?
                .replace(LAST_SEEN_FILE, format!("{}\n", self.clock.now().0 / 1000).as_bytes())?;
        }
        DataDir::open(&self.path)?.replace(CLOCK_FILE, format!("{}\n", self.running_secs()).as_bytes())
    }

    /// Removes each batch whose youngest possible entry has been kept long enough.
    fn remove_expired(&self) -> io::Result<()> {
        if self.disk.is_swapped() {
            return Ok(());
        }
        let now_secs = self.running_secs();
        let mut result = Ok(());
        for (start_secs, batch) in batches(&self.path)? {
            if now_secs.saturating_sub(start_secs) >= BATCH_SECS + RETENTION_DAYS * 86_400 {
                // One batch that cannot be removed must not keep the later ones.
                result = result.and(if_found(fs::remove_dir_all(batch)).map(drop));
            }
        }
        result
    }

    /// Waits until the disk is awake anyway, or has been idle for `IDLE_INTERVAL`.
    async fn wait_for_disk(&self) {
        let deadline = self.clock.monotonic() + IDLE_INTERVAL;
        loop {
            self.clock.sleep(BUSY_INTERVAL).await;
            if self.is_disk_awake.swap(false, Relaxed) || self.clock.monotonic() >= deadline {
                return;
            }
        }
    }

    /// Expires batches and saves the clock until the storage stops.
    pub(super) async fn expire_until_stopped(
        self: Arc<Self>,
        blocking: Arc<dyn Blocking>,
        mut stopping: watch::Receiver<bool>,
    ) {
        let mut is_stopping = false;
        while !is_stopping {
            let trash = self.clone();
            if let Err(error) = run_blocking(&*blocking, move || trash.remove_expired()).await {
                tracing::warn!(target: "node::s3_server::trash", %error, "expired objects cannot be removed from the trash");
            }
            is_stopping = tokio::select! {
                _ = stopping.wait_for(|stop| *stop) => true,
                () = self.wait_for_disk() => false,
            };
            let trash = self.clone();
            if let Err(error) = run_blocking(&*blocking, move || trash.save_clock()).await {
                tracing::warn!(target: "node::s3_server::trash", %error, "the age of the trash cannot be saved; after a restart it is kept for longer");
            }
        }
    }
}
