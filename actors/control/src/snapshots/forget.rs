//! Selection of the snapshots that a request to forget applies to.

use std::collections::BTreeSet;

use protocol::{
    ids::SnapshotId,
    job::JobName,
    replicated::{Disposition, ForgottenBy, SnapshotRecord},
    wire::ReviewedSnapshot,
};

use super::is_of_job;

/// The snapshots of one client that a user wants to forget.
#[derive(Debug, Clone, Default)]
pub struct ForgetSelection<'a> {
    /// Snapshots that were named by id. A complete one brings along the partial snapshots of the same backup.
    pub named: Vec<&'a SnapshotRecord>,
    /// Selects every snapshot.
    pub all: bool,
    /// Selects the snapshots that retention does not keep.
    pub expired: bool,
    /// Selects the snapshots that are already forgotten. It has an effect only with `now`.
    pub forgotten: bool,
    /// Limits the selection to this job.
    pub job: Option<&'a JobName>,
    /// Whether the grace period is waived.
    pub now: bool,
}

impl ForgetSelection<'_> {
    /// The selected snapshots whose mark would change, oldest first. Pinned snapshots are never among them.
    pub fn apply(&self, snapshots: &[ReviewedSnapshot]) -> Vec<SnapshotRecord> {
        let named: BTreeSet<SnapshotId> = self.named.iter().flat_map(|named| with_parts(named, snapshots)).collect();
        let is_selected = |it: &&ReviewedSnapshot| {
            let is_named = self.all || named.contains(&it.record.id);
            let is_expired = self.expired && it.keep.as_ref().is_some_and(Vec::is_empty);
            match it.disposition {
                None => is_named || is_expired,
                Some(Disposition::Forgotten(known)) if known.purged.is_none() && known.by != ForgottenBy::AdminNow => {
                    if self.now {
                        is_named || is_expired || self.forgotten
                    } else {
                        // A change of the policy would bring an expired snapshot back.
                        is_named && matches!(known.by, ForgottenBy::Policy(_))
                    }
                }
                Some(_) => false,
            }
        };
        let is_in_job = |it: &&ReviewedSnapshot| self.job.is_none_or(|job| is_of_job(&it.record, job));
        snapshots.iter().filter(is_in_job).filter(is_selected).map(|it| it.record.clone()).collect()
    }
}

/// The id of a snapshot and, if it is complete, the ids of the partial snapshots that led up to it.
fn with_parts(snapshot: &SnapshotRecord, all: &[ReviewedSnapshot]) -> Vec<SnapshotId> {
    let earlier = all.iter().rev().map(|it| &it.record).filter(|it| {
        (it.repository, it.commit.series) == (snapshot.repository, snapshot.commit.series)
            && it.commit.sequence < snapshot.commit.sequence
    });
    let parts = earlier.take_while(|it| snapshot.commit.complete && !it.commit.complete);
    parts.map(|it| it.id).chain([snapshot.id]).collect()
}

/// Whether forgetting `selected` leaves the client without a visible complete snapshot.
pub fn leaves_no_complete_snapshot(snapshots: &[ReviewedSnapshot], selected: &[SnapshotRecord]) -> bool {
    let ids: BTreeSet<SnapshotId> = selected.iter().map(|snapshot| snapshot.id).collect();
    let mut visible =
        snapshots.iter().filter(|it| it.disposition.is_none_or(|disposition| disposition == Disposition::Pinned));
    !visible.any(|it| it.record.commit.complete && !ids.contains(&it.record.id))
}
