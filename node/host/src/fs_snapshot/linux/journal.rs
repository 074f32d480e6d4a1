//! The journal of the snapshots that may exist, and their removal. The backup lock protects the file.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    time::Duration,
};

use ::env::{Disk, Rng as _, client_files::FS_SNAPSHOTS as JOURNAL};
use serde::{Deserialize, Serialize};

use super::{btrfs, lvm, programs, workspace::SnapshotWorkspace, zfs};
use crate::OsRandom;

/// No snapshot is taken while those of so many backups could not be removed, because they would fill the disk.
const UNREMOVED_BACKUPS_MAX: usize = 4;
/// The time for which a removal is retried. A snapshot can stay busy for a moment after it is unmounted.
const BUSY_TIMEOUT: Duration = Duration::from_secs(3);

/// The locations of one backup's snapshots.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Locations {
    /// The UUIDs of Btrfs file systems. Device names can change at a reboot.
    pub btrfs: BTreeSet<String>,
    pub volume_groups: BTreeSet<String>,
    pub zfs_pools: BTreeSet<String>,
}

/// The content of the journal, by the ids of the backups.
type LocationsByBackup = BTreeMap<u64, Locations>;

fn load(disk: &dyn Disk) -> io::Result<LocationsByBackup> {
    let loaded = match disk.read(JOURNAL) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(LocationsByBackup::new()),
        read => read.and_then(|bytes| Ok(serde_json::from_slice::<LocationsByBackup>(&bytes)?)),
    };
    loaded.map_err(|error| io::Error::other(format!("cannot read {}/{JOURNAL}: {error}", disk.location())))
}

fn save(disk: &dyn Disk, backups: &LocationsByBackup) -> io::Result<()> {
    let saved =
        if backups.is_empty() { disk.remove(JOURNAL) } else { disk.replace(JOURNAL, &serde_json::to_vec(backups)?) };
    saved.map_err(|error| io::Error::other(format!("cannot write {}/{JOURNAL}: {error}", disk.location())))
}

/// The journal, as a running backup adds to it.
pub struct FsSnapshotJournal<'a> {
    disk: &'a dyn Disk,
    backup_id: u64,
    backups: LocationsByBackup,
}

impl<'a> FsSnapshotJournal<'a> {
    /// Records a new backup, and creates its workspace.
    pub fn begin(disk: &'a dyn Disk) -> io::Result<(Self, SnapshotWorkspace)> {
        let mut random = [0; 8];
        OsRandom.fill(&mut random);
        let mut journal = Self { disk, backup_id: u64::from_le_bytes(random), backups: load(disk)? };
        if journal.backups.len() >= UNREMOVED_BACKUPS_MAX {
            return Err(io::Error::other(format!(
                "the snapshots of {UNREMOVED_BACKUPS_MAX} earlier backups are not removed yet"
            )));
        }
        // The id is saved before the workspace exists, so that a crash leaves nothing that the journal does not list.
        journal.record(|_| ())?;
        match SnapshotWorkspace::open(journal.backup_id) {
            Ok(workspace) => Ok((journal, workspace)),
            Err(error) => {
                journal.backups.remove(&journal.backup_id);
                save(disk, &journal.backups).and(Err(error))
            }
        }
    }

    /// Durably adds a location. This must precede the first snapshot there.
    pub fn record<T>(&mut self, add: impl FnOnce(&mut Locations) -> T) -> io::Result<()> {
        add(self.backups.entry(self.backup_id).or_default());
        save(self.disk, &self.backups)
    }
}

/// Removes the snapshots in the journal, and returns a warning for each backup whose snapshots remain.
pub fn remove_all(disk: &dyn Disk) -> Vec<String> {
    let mut errors = Vec::new();
    let updated = load(disk).and_then(|mut backups| {
        // A backup stays in the journal only if its snapshots could not be removed.
        backups.retain(|id, locations| match remove_snapshots(*id, locations) {
            Ok(()) => false,
            Err(error) => {
                errors.push((format!("nuthatch-{id:016x}"), error));
                true
            }
        });
        save(disk, &backups)
    });
    errors.extend(updated.err().map(|error| ("nuthatch-".to_owned(), error)));
    let warning = |(name, error): (String, io::Error)| {
        format!(
            "The file system snapshots {name}* could not be removed: {error}. The next backup tries again. If they no \
             longer exist, delete {}/{JOURNAL}.",
            disk.location()
        )
    };
    errors.into_iter().map(warning).collect()
}

/// Removes as much as possible, and returns the first error.
fn remove_snapshots(id: u64, locations: &Locations) -> io::Result<()> {
    let workspace = SnapshotWorkspace::open(id)?;
    let busy_mounts: Vec<_> = locations.btrfs.iter().filter_map(|uuid| btrfs::keep_busy(uuid)).collect();
    // Btrfs snapshots are deleted through a mount, and the others only without one.
    let mut results: Vec<_> = locations.btrfs.iter().map(|uuid| btrfs::remove(&workspace, uuid)).collect();
    results.push(workspace.unmount_all());
    drop(busy_mounts);
    for group in &locations.volume_groups {
        results.push(programs::retry(BUSY_TIMEOUT, || lvm::remove(&workspace, group)));
    }
    for pool in &locations.zfs_pools {
        results.push(programs::retry(BUSY_TIMEOUT, || zfs::remove(&workspace, pool)));
    }
    results.push(workspace.remove());
    results.into_iter().collect()
}
