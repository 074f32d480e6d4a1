//! The copies that still hold the data of a purged snapshot, because their delay has not passed.
//!
//! A round is one run that transfers objects between the primary and a copy. A sweep deletes pruned objects from the
//! copy.

use protocol::{record::Location, replicated::LocationState, time::UnixMillis};

/// A copy that keeps the data of a purged snapshot, provided that a round has copied it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetainingCopy {
    /// The copy's name.
    pub name: String,
    /// The end of its delay. The first sweep after that deletes the data.
    pub until: UnixMillis,
}

impl RetainingCopy {
    /// Returns the copy if it may still hold data that was purged at `purged_at`, judged by its settings, which are all
    /// that a client knows. A disk is swept only while it is plugged in, so it may hold the data long after its delay.
    pub fn of(copy: &Location, purged_at: UnixMillis, now: UnixMillis) -> Option<Self> {
        let until = purged_at.plus_secs(copy.settings.delay_secs);
        let was_copy = copy.since <= purged_at;
        let may_remain = now < until || copy.settings.is_removable;
        (was_copy && may_remain).then(|| Self { name: copy.storage.name.clone(), until })
    }

    /// Whether the copy's state shows that it never received a snapshot from `committed_at`, or has deleted it.
    pub fn is_refuted_by(&self, state: &LocationState, committed_at: UnixMillis) -> bool {
        let is_copied = state.round.is_some_and(|round| committed_at < round.began);
        let is_swept = state.sweep.as_ref().is_some_and(|sweep| sweep.at >= self.until && sweep.objects > 0);
        !is_copied || is_swept
    }
}
