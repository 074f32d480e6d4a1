//! Finds the snapshots that have the last consistent version of a path which later backups have stored torn.
//!
//! Invariant: the torn paths are the client's word, so they only ever keep more, and at most
//! `limits::LAST_CONSISTENT_MAX` snapshots of a series.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{ids::SnapshotId, limits, replicated::TornPaths};

use super::{RetentionHistory, SignedCommits};

/// A complete and undamaged backup whose commit can be read.
struct IntactBackup<'a> {
    sequence: u64,
    id: SnapshotId,
    torn_paths: &'a TornPaths,
}

impl RetentionHistory {
    /// The snapshots that have the last consistent version of a torn path.
    pub(super) fn last_consistent_snapshots(&self, signed: &SignedCommits) -> BTreeSet<SnapshotId> {
        let mut by_series = BTreeMap::<_, Vec<IntactBackup<'_>>>::new();
        for (snapshot, _) in self.judged_snapshots() {
            let is_backup = snapshot.commit.complete && snapshot.original_time().is_none();
            if is_backup
                && !self.damaged.contains(&snapshot.id)
                && let Some(facts) = signed.get(&snapshot.id)
            {
                let backup =
                    IntactBackup { sequence: snapshot.commit.sequence, id: snapshot.id, torn_paths: &facts.torn_paths };
                by_series.entry((snapshot.repository, snapshot.commit.series)).or_default().push(backup);
            }
        }

        let mut kept = BTreeSet::new();
        for series in by_series.values() {
            let mut found = last_consistent_of(series.iter());
            // After ransomware or with a missing disk, a path is no longer torn because it is gone.
            for (index, backup) in series.iter().enumerate() {
                if self.holds.held.contains_key(&backup.id) {
                    found.extend(last_consistent_of(series[..=index].iter()));
                }
            }
            for having_disk in &self.holds.snapshots_by_lost_disk {
                found.extend(last_consistent_of(series.iter().filter(|backup| having_disk.contains(&backup.id))));
            }
            // Beyond the limit the oldest stay, so that paths which tear later cannot displace them.
            kept.extend(found.into_values().take(limits::LAST_CONSISTENT_MAX));
        }
        kept
    }
}

/// For each torn path of the last of these backups, finds the newest one in which that path is not torn. They are given
/// oldest first, and returned by their sequence numbers.
///
/// The newest backup without any torn path is among them, because the torn files of one database can have other names
/// in each backup.
fn last_consistent_of<'a>(
    mut backups: impl DoubleEndedIterator<Item = &'a IntactBackup<'a>>,
) -> BTreeMap<u64, SnapshotId> {
    let mut found = BTreeMap::new();
    let Some(last) = backups.next_back().filter(|last| !last.torn_paths.is_empty()) else { return found };

    let mut always_torn = last.torn_paths.clone();
    for backup in backups.rev() {
        let still_torn = always_torn.intersection(backup.torn_paths);
        if still_torn != always_torn || backup.torn_paths.is_empty() {
            found.insert(backup.sequence, backup.id);
        }
        if backup.torn_paths.is_empty() {
            break;
        }
        always_torn = still_torn;
    }
    found
}
