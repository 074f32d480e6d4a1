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
    /// Selects the snapshots that are already forgotten. An expired one counts only if the review confirms that retention
    /// does not keep it. It has an effect only with `skips_grace`.
    pub forgotten: bool,
    /// Leaves the expired snapshots out of those, as a prune does while retention is paused.
    pub spares_expired: bool,
    /// Limits the selection to this job.
    pub job: Option<&'a JobName>,
    /// Whether the grace period is waived.
    pub skips_grace: bool,
}

impl ForgetSelection<'_> {
    /// The selected snapshots whose mark would change, oldest first. Pinned snapshots are never among them.
    pub fn apply(&self, snapshots: &[ReviewedSnapshot]) -> Vec<SnapshotRecord> {
        let named: BTreeSet<SnapshotId> =
            self.named.iter().flat_map(|named| with_partial_snapshots(named, snapshots)).collect();
        let mut selected = Vec::new();
        for snapshot in snapshots {
            let is_in_job = self.job.is_none_or(|job| is_of_job(&snapshot.record, job));
            let is_named = self.all || named.contains(&snapshot.record.id);
            if is_in_job && self.would_change(snapshot, is_named) {
                selected.push(snapshot.record.clone());
            }
        }
        selected
    }

    /// Whether the selection includes this snapshot, and forgetting it would change its disposition.
    fn would_change(&self, snapshot: &ReviewedSnapshot, is_named: bool) -> bool {
        let is_unkept = snapshot.keep.as_ref().is_some_and(Vec::is_empty);
        let is_expired = self.expired && is_unkept;
        let Some(disposition) = &snapshot.disposition else { return is_named || is_expired };
        let Disposition::Forgotten(forgotten) = disposition else { return false };
        if forgotten.purged.is_some() || forgotten.by == ForgottenBy::AdminNow {
            return false;
        }

        let is_by_policy = matches!(forgotten.by, ForgottenBy::Policy(_));
        if self.skips_grace {
            // The marks lag behind a longer rule until the leader has applied it.
            let is_given_up = !is_by_policy || (is_unkept && !self.spares_expired);
            is_named || is_expired || (self.forgotten && is_given_up)
        } else {
            // A change of the policy would bring an expired snapshot back.
            is_named && is_by_policy
        }
    }
}

/// The id of a snapshot and, if it is complete, the ids of the partial snapshots that led up to it.
fn with_partial_snapshots(snapshot: &SnapshotRecord, all: &[ReviewedSnapshot]) -> Vec<SnapshotId> {
    if !snapshot.commit.complete {
        return vec![snapshot.id];
    }
    let is_earlier_in_series = |other: &&SnapshotRecord| {
        other.repository == snapshot.repository
            && other.commit.series == snapshot.commit.series
            && other.commit.sequence < snapshot.commit.sequence
    };
    let newest_first = all.iter().rev().map(|reviewed| &reviewed.record);
    let parts = newest_first.filter(is_earlier_in_series).take_while(|earlier| !earlier.commit.complete);
    parts.map(|part| part.id).chain([snapshot.id]).collect()
}

/// Whether any of these has expired and is not purged yet, so that a longer rule could keep it again.
pub fn has_expired_snapshots(snapshots: &[ReviewedSnapshot]) -> bool {
    snapshots.iter().filter_map(|snapshot| snapshot.disposition.as_ref()?.forgotten()).any(crate::retention::is_expired)
}

/// Whether forgetting `selected` leaves the client without a visible complete snapshot.
pub fn leaves_no_complete_snapshot(snapshots: &[ReviewedSnapshot], selected: &[SnapshotRecord]) -> bool {
    let ids: BTreeSet<SnapshotId> = selected.iter().map(|snapshot| snapshot.id).collect();
    let mut visible =
        snapshots.iter().filter(|snapshot| matches!(snapshot.disposition, None | Some(Disposition::Pinned)));
    !visible.any(|snapshot| snapshot.record.commit.complete && !ids.contains(&snapshot.record.id))
}
