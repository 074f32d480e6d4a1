//! The space of storages and the progress of running backups. Neither is replicated: orchestrators keep both in memory.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Health, NodeStatus};
use crate::{
    codec::{self, extensions::Extensions},
    ids::{ClientId, Hash, RepositoryId},
    record::Storage,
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Extension fields.
    pub more: Extensions,
}

impl StorageHealth {
    const IS_BUILT_IN: u32 = 10;
    const STANDBY_COPIES: u32 = 12;
    const SHORTFALLS: u32 = 20;
    const ANSWERING_COPIES: u32 = 90;

    /// Whether the primary is a built-in storage, which one machine serves.
    pub fn is_built_in(&self) -> bool {
        self.more.read("storage health", Self::IS_BUILT_IN).ok().flatten().unwrap_or(false)
    }

    /// The names of the copies that answer and are always connected, so that they could become the primary.
    pub fn standby_copies(&self) -> Vec<String> {
        self.more.read("storage health", Self::STANDBY_COPIES).ok().flatten().unwrap_or_default()
    }

    /// The same state, with whether the primary is a built-in storage, and the copies that could become the primary.
    pub fn with_redundancy(mut self, is_built_in: bool, standby_copies: &[String]) -> Self {
        self.more.set(Self::IS_BUILT_IN, &is_built_in);
        self.more.set(Self::STANDBY_COPIES, &standby_copies);
        self
    }

    /// The names of the copies that have answered the last request. Orchestrators up to 0.7.0 do not say.
    pub fn answering_copies(&self) -> Option<Vec<String>> {
        self.more.read("storage health", Self::ANSWERING_COPIES).ok().flatten()
    }

    /// The same state, with the copies that have answered the last request.
    pub fn with_answering_copies(mut self, names: &[String]) -> Self {
        self.more.set(Self::ANSWERING_COPIES, &names);
        self
    }

    /// The shortfall of each copy that has one, by the copy's name.
    pub fn shortfalls(&self) -> BTreeMap<String, CopyShortfall> {
        self.more.read("storage health", Self::SHORTFALLS).ok().flatten().unwrap_or_default()
    }

    /// The shortfall of a copy, if it cannot restore some snapshot from before its last round.
    pub fn incomplete_copy(&self, name: &str) -> Option<CopyShortfall> {
        self.shortfalls().remove(name).filter(|shortfall| shortfall.snapshots > 0)
    }

    /// Adds a copy's shortfall.
    pub fn add_shortfall(&mut self, name: &str, shortfall: CopyShortfall) {
        let mut shortfalls = self.shortfalls();
        shortfalls.insert(name.to_owned(), shortfall);
        self.more.set(Self::SHORTFALLS, &shortfalls);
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
    const STORAGES: u32 = 6;
    /// Half of what the extensions of a status may hold.
    const STORAGES_BYTES_MAX: usize = 32 << 10;
    const HAS_ALERT_TARGET: u32 = 20;
    const ACKNOWLEDGING: u32 = 22;
    const TARGETS: u32 = 24;
    /// An eighth of what the extensions of a status may hold.
    const TARGETS_MAX: usize = 256;

    /// The `Target::id_of` each alert target. None from an older program, or if there are very many.
    pub fn target_ids(&self) -> Option<Vec<Hash>> {
        self.more.read("status", Self::TARGETS).ok().flatten()
    }

    /// The same status, with the ids of the alert targets if they fit.
    pub fn with_target_ids(mut self, ids: &[Hash]) -> Self {
        if ids.len() <= Self::TARGETS_MAX {
            self.more.set(Self::TARGETS, &ids);
        }
        self
    }

    /// The voters that have recently acknowledged this orchestrator's leader. None from an older program.
    pub fn acknowledging_voters(&self) -> Option<BTreeSet<u64>> {
        self.more.read("status", Self::ACKNOWLEDGING).ok().flatten()
    }

    /// The same status, with the voters that have recently acknowledged this orchestrator's leader.
    pub fn with_acknowledging_voters(mut self, voters: &BTreeSet<u64>) -> Self {
        self.more.set(Self::ACKNOWLEDGING, voters);
        self
    }

    /// Whether any target receives alerts, which only admins can see in the records. None from an older program.
    pub fn has_alert_target(&self) -> Option<bool> {
        self.more.read("status", Self::HAS_ALERT_TARGET).ok().flatten()
    }

    /// The same status, which says whether any target receives alerts.
    pub fn with_alert_target(mut self, has_any: bool) -> Self {
        self.more.set(Self::HAS_ALERT_TARGET, &has_any);
        self
    }

    /// The state of each storage. None if the orchestrator runs an older program.
    pub fn storages(&self) -> Option<Vec<StorageHealth>> {
        self.more.read("status", Self::STORAGES).ok().flatten()
    }

    /// The same status with these storages, or with as many of the first ones as fit.
    pub fn with_storages(mut self, mut storages: Vec<StorageHealth>) -> Self {
        let mut bytes = 0;
        storages.retain(|storage| {
            bytes += codec::encode(storage).len();
            bytes <= Self::STORAGES_BYTES_MAX
        });
        self.more.set(Self::STORAGES, &storages);
        self
    }
}

impl Health {
    const RUNNING: u32 = 4;
    const NEWEST_COPIED: u32 = 6;

    /// The progress of the client's running backup, if it reports that.
    pub fn running(&self) -> Option<RunningBackup> {
        self.more.read("health", Self::RUNNING).ok().flatten()
    }

    /// The same health, with a running backup if one is given.
    pub fn with_running(mut self, running: Option<RunningBackup>) -> Self {
        running.iter().for_each(|running| self.more.set(Self::RUNNING, running));
        self
    }

    /// The time of the client's newest snapshot that a copy holds. The outer option is none if there are no copies.
    pub fn newest_copied(&self) -> Option<Option<UnixMillis>> {
        self.more.read("health", Self::NEWEST_COPIED).ok().flatten()
    }

    /// The same health, with the time of the client's newest snapshot in a copy. The outer `None` means that there are
    /// no copies.
    pub fn with_newest_copied(mut self, newest: Option<Option<UnixMillis>>) -> Self {
        newest.iter().for_each(|newest| self.more.set(Self::NEWEST_COPIED, newest));
        self
    }
}

impl Storage {
    const CAPACITY: u32 = 6;

    /// The capacity in bytes that an admin has stated. It causes warnings, and refuses nothing.
    pub fn capacity(&self) -> Option<u64> {
        self.more.read("storage", Self::CAPACITY).ok().flatten()
    }

    /// Sets or clears the stated capacity.
    pub fn set_capacity(&mut self, capacity: Option<u64>) {
        match capacity {
            Some(bytes) => self.more.set(Self::CAPACITY, &bytes),
            None => self.more.remove(Self::CAPACITY),
        }
    }
}
