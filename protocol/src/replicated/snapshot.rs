//! The ledger's records of snapshots.

use serde::{Deserialize, Serialize};

use super::{AlarmMark, Findings};
use crate::{
    codec::extensions::Extensions,
    format::commit::CommitFacts,
    ids::{ClientId, LeaseId, RepositoryId, SnapshotId},
    limits,
    time::UnixMillis,
};

/// The ledger's record of a committed snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRecord {
    /// Its id.
    pub id: SnapshotId,
    /// The client.
    pub client: ClientId,
    /// The repository.
    pub repository: RepositoryId,
    /// The cluster time of the commit.
    pub at: UnixMillis,
    /// The suspect epoch of its lease. The snapshot needs no object that was suspect then.
    pub epoch: u64,
    /// The commit.
    pub commit: CommitFacts,
    /// Leases of its client that had ended without a commit before it: its segments may name packs
    /// that were stored under them.
    pub adopted: Vec<LeaseId>,
    /// Extension fields.
    pub more: Extensions,
}

impl SnapshotRecord {
    /// The extension, empty, that a pinned snapshot has in the answer to `ListSnapshots`.
    pub const PINNED: u32 = 2;
    /// The extension that marks an imported snapshot and holds its original time.
    const IMPORTED: u32 = 4;
    /// The extension, empty, that the last snapshot of a series before a loss has in the answer to `ListSnapshots`.
    pub const HELD: u32 = 60;
    /// The extension, empty, that a snapshot has in that answer if an admin has released the holds that it causes.
    pub const LOSS_CONFIRMED: u32 = 62;
    /// The extension that holds the `Findings`, unless there are none.
    const FINDINGS: u32 = 64;
    /// The extension that holds the sequence number of the snapshot that this one replaces.
    const REPLACES: u32 = 66;
    /// The extension, empty, that the import of a pinned snapshot has in the preview of its acceptance.
    pub const PIN_REQUESTED: u32 = 68;
    /// The extension, empty, that a held snapshot also has if the later ones lack only a source, a disk or excluded files.
    pub const HELD_FOR_GAP: u32 = 74;
    /// The extension, empty, that a listed snapshot has if it is no part of the last good state.
    pub const AFTER_LOSS: u32 = 76;
    /// The extension, empty, that a listed snapshot has if an open alarm or a lockout holds it.
    pub const HELD_BY_ALARM: u32 = 110;
    /// The extension that holds the `AlarmMark` of a listed snapshot.
    const ALARM: u32 = 112;
    /// The extension, empty, that a listed snapshot has unless it still has to be examined for a loss.
    pub const EXAMINED: u32 = 114;
    /// The extension that holds the time at which a copy has returned it after a rebuild.
    pub const RELISTED: u32 = 116;
    /// The extension, empty, that a listed snapshot has if a copy has returned newer backups that cannot be listed.
    pub const BEFORE_RETURNED: u32 = 118;

    /// The time at which it reached the primary, if that was long after its commit.
    pub fn relisted_at(&self) -> Option<UnixMillis> {
        self.more.read("snapshot", Self::RELISTED).ok().flatten()
    }

    /// The sequence number of the snapshot that an admin has declared this one to replace.
    pub fn replaces(&self) -> Option<u64> {
        self.more.read("snapshot", Self::REPLACES).ok().flatten()
    }

    /// Records that this snapshot replaces the one with that sequence number.
    pub fn set_replaces(&mut self, sequence: u64) {
        self.more.set(Self::REPLACES, &sequence);
    }

    /// Whether this can be the result of rewriting `original`: a later import with its series and its time.
    pub fn may_replace(&self, original: &Self) -> bool {
        let series = |record: &Self| (record.client, record.repository, record.commit.series);
        series(self) == series(original)
            && self.commit.sequence > original.commit.sequence
            && self.commit.complete
            && original.commit.complete
            && self.original_time().is_some()
            && self.taken_at().0.abs_diff(original.taken_at().0) <= limits::REPLACEMENT_TIME_TOLERANCE_MS
    }

    /// The facts that an orchestrator established when it measured the snapshot.
    pub fn findings(&self) -> Findings {
        self.more.read("snapshot", Self::FINDINGS).ok().flatten().unwrap_or_default()
    }

    /// Records the facts that an orchestrator established when it measured the snapshot.
    pub fn set_findings(&mut self, findings: &Findings) {
        self.more.set(Self::FINDINGS, findings);
    }

    /// Whether a listed snapshot may have the effects of an attack, so that no advice may lead to it.
    pub fn is_after_loss(&self) -> bool {
        self.more.get(Self::AFTER_LOSS).is_some()
    }

    /// The alarm that a listed snapshot comes after.
    pub fn alarm(&self) -> Option<AlarmMark> {
        self.more.read("snapshot", Self::ALARM).ok().flatten()
    }

    /// Marks a listed snapshot as one that comes after an alarm.
    pub fn set_alarm(&mut self, mark: &AlarmMark) {
        self.more.set(Self::ALARM, mark);
    }

    /// Whether a listed snapshot has all the marks that its losses call for.
    pub fn is_examined(&self) -> bool {
        self.more.get(Self::EXAMINED).is_some()
    }

    /// The original time of the backup, if it was imported from elsewhere.
    pub fn original_time(&self) -> Option<UnixMillis> {
        self.more.read("snapshot", Self::IMPORTED).ok().flatten()
    }

    /// The same record, marked as an import if an original time is given.
    pub fn with_imported(mut self, original: Option<UnixMillis>) -> Self {
        original.iter().for_each(|original| self.more.set(Self::IMPORTED, original));
        self
    }

    /// The time at which the files were backed up: the original time of an import, and otherwise that of the commit.
    /// It is never later than the commit, so an import cannot stay the latest snapshot by claiming a future date.
    pub fn taken_at(&self) -> UnixMillis {
        self.original_time().map_or(self.at, |original| original.min(self.at))
    }

    /// Whether the orchestrator that listed it said that it is pinned.
    pub fn is_pinned(&self) -> bool {
        self.more.get(Self::PINNED).is_some()
    }

    /// Whether the orchestrator that listed it said that a hold keeps it.
    pub fn is_held(&self) -> bool {
        self.is_before_loss() || self.more.get(Self::HELD_BY_ALARM).is_some()
    }

    /// Whether it is held as the last snapshot of its series with data, a source or a disk that later ones lack.
    pub fn is_before_loss(&self) -> bool {
        self.more.get(Self::HELD).is_some()
    }

    /// Whether the later snapshots of its series lack one of its sources or disks, or nearly all of it is excluded now.
    pub fn is_before_gap(&self) -> bool {
        self.more.get(Self::HELD_FOR_GAP).is_some()
    }

    /// Whether the orchestrator that listed it said that an admin has confirmed the loss of any data that it lacks.
    pub fn is_loss_confirmed(&self) -> bool {
        self.more.get(Self::LOSS_CONFIRMED).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        ids::{SeriesId, Sha256},
        names::ObjectName,
    };

    const TOLERANCE_MS: u64 = limits::REPLACEMENT_TIME_TOLERANCE_MS;
    const TAKEN_AT: u64 = 10 * TOLERANCE_MS;

    fn backup(sequence: u64) -> SnapshotRecord {
        let lease = LeaseId { incarnation: 1, index: sequence };
        let commit = CommitFacts {
            lease,
            object: ObjectName { lease, hash: Sha256([1; 32]) },
            sequence,
            previous: None,
            series: SeriesId([1; 16]),
            complete: true,
            segments: Vec::new(),
            bytes_stored: 0,
        };
        SnapshotRecord {
            id: SnapshotId([1; 32]),
            client: ClientId([1; 16]),
            repository: RepositoryId([1; 16]),
            at: UnixMillis(TAKEN_AT),
            epoch: 0,
            commit,
            adopted: Vec::new(),
            more: Extensions::default(),
        }
    }

    fn import(taken_at: u64) -> SnapshotRecord {
        SnapshotRecord { at: UnixMillis(2 * TAKEN_AT), ..backup(2) }.with_imported(Some(UnixMillis(taken_at)))
    }

    #[test]
    fn only_a_later_complete_import_of_the_same_series_and_time_may_replace() {
        for distance in [0, TOLERANCE_MS, TOLERANCE_MS + 1] {
            for taken_at in [TAKEN_AT - distance, TAKEN_AT + distance] {
                assert_eq!(import(taken_at).may_replace(&backup(1)), distance <= TOLERANCE_MS, "{taken_at}");
            }
        }
        assert!(!backup(2).may_replace(&backup(1)));
        assert!(!import(TAKEN_AT).may_replace(&backup(2)));

        let changes: [fn(&mut SnapshotRecord); 4] = [
            |record| record.client = ClientId([2; 16]),
            |record| record.repository = RepositoryId([2; 16]),
            |record| record.commit.series = SeriesId([2; 16]),
            |record| record.commit.complete = false,
        ];
        for (number, change) in changes.into_iter().enumerate() {
            let mut original = backup(1);
            let mut replacement = import(TAKEN_AT);
            change(&mut original);
            change(&mut replacement);
            assert!(!import(TAKEN_AT).may_replace(&original), "change {number} of the original");
            assert!(!replacement.may_replace(&backup(1)), "change {number} of the replacement");
        }
    }
}
