//! The space of storages and the progress of running backups. Neither is replicated: orchestrators keep both in memory.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{LockStatus, NodeStatus};
use crate::{
    codec::{
        self,
        extensions::{Extensible, Extensions},
    },
    ids::{ClientId, Hash, RepositoryId},
    replicated::{Cause, CopyShortfall, HealthIssue},
    time::UnixMillis,
};

/// Reports the progress of running backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportProgress {
    /// A client's own backup, or those that an orchestrator has received since its last report.
    pub backups: Vec<(ClientId, RunningBackup)>,
}

/// The progress of a backup. Like a report, it holds only codes and counts. Times are by the client's clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningBackup {
    /// The start time.
    pub started: UnixMillis,
    /// The number of files processed.
    pub files: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// The expected size of all files, if it is known.
    pub bytes_expected: Option<u64>,
    /// The bytes that were uploaded.
    pub uploaded: u64,
    /// The reason why it makes no progress, and the start of the wait.
    pub waits: Option<(Cause, UnixMillis)>,
}

impl RunningBackup {
    /// The share that is done. It is unknown once the backup has outgrown its estimate.
    pub fn percent(&self) -> Option<u64> {
        self.bytes_expected.filter(|expected| *expected > self.bytes).map(|expected| percent(self.bytes, expected))
    }
}

/// The state of a storage, as one orchestrator sees it.
#[derive(Debug, Clone, PartialEq, Eq, Extensible)]
pub struct StorageHealth {
    /// Its repository.
    pub repository: RepositoryId,
    /// Its name.
    pub name: String,
    /// The bytes in the repository: the last measurement, and all that was committed since.
    pub stored: u64,
    /// Its space, if it reports that or an admin has stated its capacity.
    pub space: Option<StorageSpace>,
    /// Whether it refuses backups for lack of space.
    pub is_full: bool,
    /// The name of each copy, and the time before which it has every backup.
    pub copies: Vec<(String, Option<UnixMillis>)>,
    /// Its other health issues, each with the name of the storage, domain or copy that has it.
    pub issues: Vec<(String, HealthIssue)>,
    /// Whether the primary is a built-in storage, which one machine serves.
    #[tag(10)]
    pub is_built_in: Option<bool>,
    /// The names of the copies that answer and are always connected, so that they could become the primary.
    #[tag(12)]
    pub standby_copies: Option<Vec<String>>,
    /// The shortfall of each copy that has one, by the copy's name.
    #[tag(20)]
    pub shortfalls: BTreeMap<String, CopyShortfall>,
    /// The locks of each location that renews them, by the location's name.
    #[tag(40)]
    pub locks: BTreeMap<String, LockStatus>,
    /// The names of the copies that have answered the last request.
    #[tag(90)]
    pub answering_copies: Option<Vec<String>>,
    /// The other extensions.
    pub more: Extensions,
}

impl StorageHealth {
    /// The shortfall of a copy, if it cannot restore some snapshot from before its last round.
    pub fn incomplete_copy(&self, name: &str) -> Option<CopyShortfall> {
        self.shortfalls.get(name).copied().filter(|shortfall| shortfall.snapshots > 0)
    }
}

/// The space that a storage has for backups, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageSpace {
    /// The total.
    pub capacity: u64,
    /// The part that is still free.
    pub free: u64,
    /// Whether an admin has stated the capacity. Otherwise the storage has measured its disk.
    pub is_stated: bool,
    /// The repository's recent average growth, if it has enough history.
    pub growth_per_day: Option<u64>,
}

impl StorageSpace {
    /// The part that is in use.
    pub fn used(&self) -> u64 {
        self.capacity.saturating_sub(self.free)
    }

    /// The used part as a percentage of the capacity, from 0 to 100.
    pub fn percent_used(&self) -> u64 {
        percent(self.used(), self.capacity)
    }

    /// The whole days until it is full, if it grows.
    pub fn days_left(&self) -> Option<u64> {
        self.free.checked_div(self.growth_per_day?)
    }
}

/// `part` as a percentage of `whole`, rounded down and at most 100. It is 100 if `whole` is zero.
fn percent(part: u64, whole: u64) -> u64 {
    (u128::from(part) * 100).checked_div(whole.into()).map_or(100, |share| share.min(100) as u64)
}

impl NodeStatus {
    /// Half of what the extensions of a status may hold.
    const STORAGES_BYTES_MAX: usize = 32 << 10;
    /// An eighth of what the extensions of a status may hold.
    const TARGETS_MAX: usize = 256;

    /// The same status, with the ids of the alert targets if they fit.
    pub fn with_target_ids(mut self, ids: &[Hash]) -> Self {
        self.target_ids = (ids.len() <= Self::TARGETS_MAX).then(|| ids.to_vec());
        self
    }

    /// The same status with these storages, or with as many of the first ones as fit.
    pub fn with_storages(mut self, mut storages: Vec<StorageHealth>) -> Self {
        let mut bytes = 0;
        storages.retain(|storage| {
            bytes += codec::encode(storage).len();
            bytes <= Self::STORAGES_BYTES_MAX
        });
        self.storages = Some(storages);
        self
    }
}
