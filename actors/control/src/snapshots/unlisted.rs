//! Snapshots that a reader knows of but cannot list, and the rule for when one of them may be the true `latest`.

use protocol::{ids::LeaseId, replicated::SnapshotRecord};

use super::{Moment, SnapshotFilter, is_same_job};

/// The reason why a reader cannot read a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum UnreadableReason {
    /// It was made after the reader's recovery kit was replaced.
    ReplacedKit,
    /// It was made under later keys than the reader's.
    LaterKeys,
    /// Its commit is damaged or missing in the storage.
    Damaged,
    /// The copy with this name does not have it.
    NotInCopy(String),
    /// This machine has committed it, but the orchestrator that answers has not received it and has no quorum.
    NotReplicated,
    /// It is in another storage, to which the machine has moved.
    Moved,
    /// A copy has returned it after a rebuild, when the machine had already backed up again.
    Returned,
}

impl UnreadableReason {
    /// Whether `latest` is refused, because the user only has to give other keys. Otherwise the newest readable
    /// snapshot may be all that is left, so it is selected.
    pub fn refuses_latest(&self) -> bool {
        matches!(self, Self::ReplacedKit | Self::LaterKeys)
    }
}

/// A snapshot that is absent from a reader's list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnlistedSnapshot {
    /// The reason.
    pub obstacle: UnreadableReason,
    /// Its lease. For a missing commit, this is the lease of the next snapshot.
    pub lease: LeaseId,
    /// Its record, if orchestrators have supplied one.
    pub record: Option<SnapshotRecord>,
}

impl UnlistedSnapshot {
    /// A snapshot that the orchestrators list.
    pub fn of(record: SnapshotRecord, obstacle: UnreadableReason) -> Self {
        Self { obstacle, lease: record.commit.lease, record: Some(record) }
    }

    /// Whether it is newer than `selected`, and nothing shows that the filter or the path would have ruled it out.
    pub fn may_supersede(
        &self,
        selected: &SnapshotRecord,
        listed: &[SnapshotRecord],
        filter: &SnapshotFilter,
        has_path: bool,
    ) -> bool {
        let Some(record) = &self.record else {
            let mut earlier = listed.iter().filter(|snapshot| snapshot.commit.lease < self.lease);
            let is_after_until =
                matches!(filter.moment(), Moment::At(until) if earlier.any(|snapshot| snapshot.taken_at() > until));
            return self.lease > selected.commit.lease && !is_after_until;
        };

        let has_import = record.original_time().or(selected.original_time()).is_some();
        let is_newer =
            if has_import { record.taken_at() > selected.taken_at() } else { self.lease > selected.commit.lease };
        let selects_by_source = has_path || !filter.sources.is_empty();
        let has_other_sources = selects_by_source && is_of_passed_over_series(record, selected, listed);
        record.commit.complete && is_newer && filter.accepts_record(record) && !has_other_sources
    }
}

/// Whether the choice of `selected` has passed over a listed snapshot of this record's series. The record's sources are
/// unknown without its manifest, so that snapshot stands in for it.
fn is_of_passed_over_series(record: &SnapshotRecord, selected: &SnapshotRecord, listed: &[SnapshotRecord]) -> bool {
    if record.commit.series == selected.commit.series {
        return false;
    }
    let mut of_series =
        listed.iter().filter(|other| other.commit.complete && other.commit.series == record.commit.series);
    // Jobs alternate, so an older snapshot of another job counts as passed over too.
    of_series.any(|other| other.commit.lease > selected.commit.lease || !is_same_job(other, selected))
}
