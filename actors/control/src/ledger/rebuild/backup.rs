//! The schedule, extent and retention of ledger backups.
//!
//! Invariant: the schedule depends only on the changes since the last backup, its age and its size, and keeps backups
//! to a small share of the orchestrators' bandwidth. The retained backups do not all depend on the same volumes.

use std::{collections::BTreeSet, time::Duration};

use protocol::{ids::Hash, names::ObjectName};

/// The backup interval after changes that cannot be recovered from anywhere else. A machine that enrolls within this
/// time before the loss of all orchestrators must enroll again.
const URGENT_INTERVAL: Duration = Duration::from_secs(2);
/// The interval after changes that a rebuild can recover from the commits in the storage.
const ROUTINE_INTERVAL: Duration = Duration::from_secs(15 * 60);
/// Replaces `ROUTINE_INTERVAL` when somebody has asked for the backup status.
const REQUESTED_INTERVAL: Duration = Duration::from_secs(60);
/// The average bandwidth that backups may use.
const BYTES_PER_SEC: u64 = 256 << 10;
/// The interval between full backups. They run even without changes, to show that backups still work.
const FULL_BACKUP_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The limit on incremental volumes after a full backup.
const INCREMENTS_MAX: usize = 256;

/// A summary of the ledger that shows whether it has changed since a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LedgerFingerprint {
    /// The digest of the records.
    pub records: Hash,
    /// The number of clients.
    pub clients: u64,
    /// The value of `Ledger::urgent_changes`.
    pub urgent_changes: u64,
    /// The number of suspect objects.
    pub suspects: u64,
    /// The last entry that was applied.
    pub applied_index: u64,
}

/// The last backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastLedgerBackup {
    /// The state that it saved.
    pub fingerprint: LedgerFingerprint,
    /// The time since it started.
    pub age: Duration,
    /// The size that delays the next backup. It is 0 after a large full backup, since `BackupChain::needs_full_backup`
    /// spaces those out.
    pub bytes: u64,
}

impl LedgerFingerprint {
    /// The fields that track state which a rebuild cannot recover from commits.
    fn unrecoverable(&self) -> (Hash, u64, u64, u64) {
        (self.records, self.clients, self.urgent_changes, self.suspects)
    }
}

/// Whether a storage's last backup lacks unrecoverable changes, so that it joins any backup written to others.
pub fn lacks_urgent_changes(last: Option<&LastLedgerBackup>, current: &LedgerFingerprint) -> bool {
    last.is_none_or(|last| last.fingerprint.unrecoverable() != current.unrecoverable())
}

/// Whether another backup is due. A status request (`is_requested`) shortens the wait, so that a storage which has
/// filled up, and therefore refuses clients' backups too, is noticed.
pub fn is_backup_due(last: Option<&LastLedgerBackup>, current: &LedgerFingerprint, is_requested: bool) -> bool {
    let Some(last) = last else { return true };
    let min_interval = URGENT_INTERVAL.max(transfer_time(last.bytes));
    let interval = if last.fingerprint.unrecoverable() != current.unrecoverable() {
        min_interval
    } else if last.fingerprint.applied_index != current.applied_index {
        min_interval.max(if is_requested { REQUESTED_INTERVAL } else { ROUTINE_INTERVAL })
    } else {
        FULL_BACKUP_INTERVAL
    };
    last.age >= interval
}

/// The time that `bytes` take at the allowed bandwidth.
pub fn transfer_time(bytes: u64) -> Duration {
    Duration::from_secs(bytes / BYTES_PER_SEC)
}

/// A full backup in one storage, and the incremental backups that build on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupChain {
    /// The age of the full backup.
    pub age: Duration,
    /// The size of the full backup in bytes.
    pub full_bytes: u64,
    /// The total size of the incremental volumes in bytes.
    pub incremental_bytes: u64,
    /// The number of incremental volumes.
    pub incremental_volumes: usize,
}

impl BackupChain {
    /// Whether the next backup is a full one: daily, and once the increments are too many or as large as the full
    /// backup, which bounds what a rebuild reads. A ledger of up to `small_bytes` is always written in full.
    pub fn needs_full_backup(&self, small_bytes: u64) -> bool {
        let Self { age, full_bytes: whole, incremental_bytes: changes, incremental_volumes: volumes } = *self;
        let is_long = changes >= whole || volumes >= INCREMENTS_MAX;
        let fits_bandwidth = age >= transfer_time(whole);
        whole <= small_bytes || age >= FULL_BACKUP_INTERVAL || (is_long && fits_bandwidth)
    }
}

/// Selects the backups to keep: the last `newest`, and the latest backup of each of the last `newest / 4` series. Each
/// backup is given as its list of volumes, oldest backup first.
pub fn backups_to_keep(backups: &[Vec<ObjectName>], newest: usize) -> Vec<bool> {
    let mut full_backups = BTreeSet::new();
    let mut kept = Vec::new();
    for (age, volumes) in backups.iter().rev().enumerate() {
        // The first volume is the full backup that begins the series.
        let is_latest_of_series = full_backups.insert(volumes.first());
        let is_series_recent = full_backups.len() <= newest / 4;
        kept.push(age < newest || (is_latest_of_series && is_series_recent));
    }
    kept.reverse();
    kept
}

#[cfg(test)]
mod tests {
    use protocol::ids::{LeaseId, Sha256};

    use super::*;

    #[test]
    fn series_ends_by_age_size_or_volume_count() {
        let chain = BackupChain {
            age: Duration::from_secs(60),
            full_bytes: 1000,
            incremental_bytes: 0,
            incremental_volumes: 0,
        };
        assert!(!chain.needs_full_backup(999) && chain.needs_full_backup(1000));
        assert!(
            !BackupChain { incremental_bytes: 999, ..chain }.needs_full_backup(0)
                && BackupChain { incremental_bytes: 1000, ..chain }.needs_full_backup(0)
        );
        assert!(
            !BackupChain { incremental_volumes: 255, ..chain }.needs_full_backup(0)
                && BackupChain { incremental_volumes: 256, ..chain }.needs_full_backup(0)
        );
        let large = BackupChain { full_bytes: 61 * BYTES_PER_SEC, incremental_volumes: 256, ..chain };
        assert!(
            !large.needs_full_backup(0) && BackupChain { age: Duration::from_secs(61), ..large }.needs_full_backup(0),
            "wholes are not written often"
        );
        assert!(
            !BackupChain { age: FULL_BACKUP_INTERVAL / 2, ..chain }.needs_full_backup(0)
                && BackupChain { age: FULL_BACKUP_INTERVAL, ..chain }.needs_full_backup(0)
        );
    }

    #[test]
    fn retained_backups_span_several_series() {
        let name = |number| ObjectName { lease: LeaseId { incarnation: 1, index: number }, hash: Sha256([0; 32]) };
        // Backups 0 to 9 begin with volume 0, 10 to 19 with volume 1, and so on.
        let backups: Vec<Vec<ObjectName>> =
            (0..60).map(|number| vec![name(number / 10), name(1000 + number)]).collect();
        let kept = backups_to_keep(&backups, 16);
        let indices: Vec<usize> = (0..60).filter(|index| kept[*index]).collect();
        assert_eq!(indices, [vec![29, 39], (44..60).collect()].concat());
        assert!(super::backups_to_keep(&backups[..16], 16).iter().all(|kept| *kept));
    }

    const NOW: LedgerFingerprint =
        LedgerFingerprint { records: Hash([1; 32]), clients: 3, urgent_changes: 0, suspects: 0, applied_index: 90 };

    fn last(of: LedgerFingerprint, secs: u64, bytes: u64) -> Option<LastLedgerBackup> {
        Some(LastLedgerBackup { fingerprint: of, age: Duration::from_secs(secs), bytes })
    }

    #[test]
    fn unrecoverable_changes_are_backed_up_soon() {
        assert!(is_backup_due(None, &NOW, false));
        assert!(
            !is_backup_due(last(NOW, 86_399, 0).as_ref(), &NOW, false)
                && is_backup_due(last(NOW, 86_400, 0).as_ref(), &NOW, false)
        );
        for before in [
            LedgerFingerprint { records: Hash([2; 32]), ..NOW },
            LedgerFingerprint { clients: 2, ..NOW },
            LedgerFingerprint { urgent_changes: 1, ..NOW },
            LedgerFingerprint { suspects: 1, ..NOW },
        ] {
            assert!(
                !is_backup_due(last(before, 1, 1000).as_ref(), &NOW, false)
                    && is_backup_due(last(before, 2, 1000).as_ref(), &NOW, false)
            );
            assert!(lacks_urgent_changes(last(before, 0, 0).as_ref(), &NOW));
        }
    }

    #[test]
    fn snapshots_can_wait_and_so_can_large_ledgers() {
        let commits = LedgerFingerprint { applied_index: 80, ..NOW };
        assert!(
            !is_backup_due(last(commits, 899, 0).as_ref(), &NOW, false)
                && is_backup_due(last(commits, 900, 0).as_ref(), &NOW, false)
        );
        let asked = |secs, bytes| is_backup_due(last(commits, secs, bytes).as_ref(), &NOW, true);
        assert!(!asked(59, 0) && asked(60, 0) && !asked(60, 3600 * BYTES_PER_SEC), "somebody asks");
        let clients = LedgerFingerprint { clients: 2, ..NOW };
        let large = 3600 * BYTES_PER_SEC;
        assert!(
            !is_backup_due(last(clients, 3599, large).as_ref(), &NOW, false)
                && is_backup_due(last(clients, 3600, large).as_ref(), &NOW, false)
        );
    }
}
