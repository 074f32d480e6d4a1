//! The record of the thick snapshots that have overflowed, so that no later backup repeats one.
//!
//! The record only saves time: without it, a backup loses the snapshot once more. Errors are therefore only logged.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use ::env::{Disk, client_files::LVM_OVERFLOWS};

use crate::{DataDir, read_json_or_warn};

/// The size of the largest snapshot that has overflowed, by the `GROUP/NAME` of its origin.
type OverflowSizes = BTreeMap<String, u64>;

/// The record in one data directory.
#[derive(Clone)]
pub struct OverflowRecord {
    data_dir: Option<PathBuf>,
}

impl OverflowRecord {
    pub fn of(disk: &dyn Disk) -> Self {
        Self { data_dir: disk.path().map(Path::to_owned) }
    }

    /// The size of the largest snapshot of this volume that has overflowed.
    pub fn largest_bytes(&self, origin: &str) -> Option<u64> {
        load(&self.open_data_dir().ok()?).get(origin).copied()
    }

    /// Records that a snapshot of this size has overflowed.
    pub fn record(&self, origin: &str, bytes: u64) {
        let saved = self.open_data_dir().and_then(|disk| {
            let mut sizes = load(&disk);
            let largest = sizes.entry(origin.into()).or_default();
            *largest = bytes.max(*largest);
            disk.replace(LVM_OVERFLOWS, &serde_json::to_vec(&sizes)?)
        });
        if let Err(error) = saved {
            tracing::warn!(%error, "cannot record that an LVM snapshot has overflowed");
        }
    }

    fn open_data_dir(&self) -> io::Result<DataDir> {
        DataDir::open(self.data_dir.as_deref().ok_or(io::ErrorKind::Unsupported)?)
    }
}

fn load(disk: &dyn Disk) -> OverflowSizes {
    read_json_or_warn(disk, LVM_OVERFLOWS, "an LVM snapshot may overflow once more").unwrap_or_default()
}
