//! Writes an image from a snapshot to a block device.
//!
//! Invariant: nothing is written unless the device is unused and large enough, and its path passes the guard against
//! swaps. The image is written in place and in full, because a device does not read as zeros where it has holes.

use std::{io, sync::Arc};

use env::{
    Files,
    files::{Name, TargetDevice},
};
use protocol::{
    format::tree::EntryContent,
    names::ObjectName,
    path::{Path, PathBuf},
};
use tokio_util::sync::CancellationToken;

use super::{
    OlderEntries, RestoreOutcome,
    toctou_guard::{self, SwapRisk},
};
use crate::{
    ChunkCache, SnapshotFileReader, context::RepoContext, error::RepoError, progress::RunProgress, view::SnapshotView,
};

/// The length of one write. It is a multiple of every sector size, so that the kernel reads nothing back.
const WRITE_BYTES: usize = 4 << 20;

/// Whether a path is among the system's device nodes. A file there is kept in memory, and is gone after a restart.
pub fn is_device_path(path: &Path) -> bool {
    path.starts_with("/dev") && !path.starts_with("/dev/shm")
}

/// An image and the device for it, which are checked and open.
pub struct DeviceRestore {
    context: RepoContext,
    image: SnapshotFileReader,
    device: Box<dyn TargetDevice>,
    target: PathBuf,
    outcome: RestoreOutcome,
}

impl DeviceRestore {
    /// Opens the file at `path` in a snapshot, and the block device at `target`. Nothing is written yet.
    #[env::boxed]
    pub async fn open(
        view: Arc<SnapshotView>,
        commit: ObjectName,
        path: &Path,
        target: &Path,
        trusts_directories: bool,
    ) -> Result<Self, RepoError> {
        let refusal =
            |reason: &str| RepoError::invalid(format!("cannot restore to the device {}{reason}", target.display()));
        let snapshot = view.open_snapshot(commit).await?;
        let entry = view.require_entry(&snapshot, path).await?;
        let mut older = OlderEntries::default();
        older.add_if_older(&entry, target);
        // The entry may have a critical extension of a later release, without which it cannot be restored.
        let is_understood = entry.check_critical().is_ok();
        let (EntryContent::File { len, content }, true) = (entry.what, is_understood) else {
            return Err(refusal(&format!(
                ", because {} is not an image in this snapshot. Name a regular file, or the backup of a device",
                path.display()
            )));
        };

        let context = view.context.clone();
        let files = context.files.clone();
        let device_path = target.to_path_buf();
        let opened = context.run_blocking(move || open_device(&*files, &device_path, trusts_directories)).await;
        let device = opened.map_err(|error| match error.kind() {
            io::ErrorKind::ResourceBusy => refusal(
                ", because it is mounted or in use. Unmount it and its partitions, and stop any virtual machine, swap, \
                 RAID, LVM or encryption on it",
            ),
            _ => refusal("").because(error),
        })?;
        if device.size() < len {
            let size = device.size();
            return Err(refusal(&format!(", because it is too small: it has {size} bytes, and the image has {len}")));
        }

        let outcome = RestoreOutcome {
            files: 1,
            bytes: len,
            older_entries: older,
            flaws: view.flaws(&snapshot, path, &|_, _| true).await?,
            ..RestoreOutcome::default()
        };
        let image = SnapshotFileReader::new(view, ChunkCache::default(), content);
        Ok(Self { context, image, device, target: target.into(), outcome })
    }

    /// The outcome that [`Self::run`] has if it succeeds.
    pub fn preview(&self) -> &RestoreOutcome {
        &self.outcome
    }

    /// The size of the device in bytes.
    pub fn device_bytes(&self) -> u64 {
        self.device.size()
    }

    /// Writes the image. After an error, the device may hold a part of it.
    #[env::boxed]
    pub async fn run(self, progress: &RunProgress, cancel: &CancellationToken) -> Result<RestoreOutcome, RepoError> {
        let Self { context, mut image, mut device, target, outcome } = self;
        let write_error =
            |error: io::Error| RepoError::invalid(format!("cannot write to {}", target.display())).because(error);

        for offset in (0..image.size()).step_by(WRITE_BYTES) {
            let reading = cancel.run_until_cancelled(Box::pin(image.read_at(offset, WRITE_BYTES)));
            let bytes = reading.await.ok_or_else(RepoError::cancelled)??;
            progress.bytes.add(bytes.len() as u64);
            let write = move || device.write_at(offset, &bytes).map(|()| device);
            device = context.run_blocking(write).await.map_err(write_error)?;
        }

        context.run_blocking(move || device.sync()).await.map_err(write_error)?;
        progress.files.add(1);
        Ok(outcome)
    }
}

/// Opens a block device for writing. Root refuses a path that another user could have swapped, unless
/// `trusts_directories` is set.
fn open_device(files: &dyn Files, path: &Path, trusts_directories: bool) -> io::Result<Box<dyn TargetDevice>> {
    let resolved_path = toctou_guard::resolve_device(files, path)?;
    // The device's own name is left unresolved. Any other number of names means that there is no such device.
    let [name] = &resolved_path.missing_names[..] else { return Err(io::ErrorKind::NotFound.into()) };
    if files.may_set_owner() && resolved_path.swap_risk != SwapRisk::Nobody && !trusts_directories {
        let reason = "another user could have swapped it for a different device. Name it by its path in /dev or, if \
                      nobody else is working there, add --trust-directories";
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
    }
    resolved_path.directory.open_device(Name::new(name)?)
}
