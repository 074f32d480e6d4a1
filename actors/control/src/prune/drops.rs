//! Plans the steps by which a run drops the records of old purged snapshots.
//!
//! A *round* is a pass that brings a copy up to date. A chain's *floor* is the highest lease among its dropped records.
//!
//! Invariant: a record stays for as long as a copy may hold its snapshot without knowing of the purge, or keeps its
//! data on purpose. A rebuild from such a copy lists the snapshot again, and a restore from it finds the snapshot by
//! its record.

use protocol::{
    ids::{ClientId, RepositoryId},
    limits,
    record::Storage,
    replicated::PruneStep,
    time::UnixMillis,
};

use crate::{
    Ledger, RecordSet,
    ledger::DropCutoffs,
    retention::{UnneededRecords, unneeded_records},
};

impl DropCutoffs {
    /// The times for a run in a repository. None if nothing may be dropped there.
    ///
    /// A round also returns the commits that only its copy has. So a run takes these times before it looks for unknown
    /// commits, and none that a copy holds can end up below a floor unseen.
    pub fn of(records: &RecordSet, ledger: &Ledger, repository: &RepositoryId, now: UnixMillis) -> Option<Self> {
        let mut times = Self::at(now);
        for copy in records.storage(repository).map(Storage::copies)? {
            let round = ledger.location_state(repository, copy.slot).round?;
            times.purged_before = times.purged_before.min(round.began);
            if copy.settings.delay_secs > limits::DROP_PURGED_SECS {
                let delay_ms = copy.settings.delay_secs.saturating_mul(1000);
                times.purged_before = times.purged_before.min(UnixMillis(now.0.saturating_sub(delay_ms)));
            }
        }
        Some(times)
    }
}

/// The steps that drop a client's records. Any of them may be lost or repeated, and their order does not matter.
pub fn drop_steps(
    records: &RecordSet,
    ledger: &Ledger,
    client: &ClientId,
    repository: &RepositoryId,
    cutoffs: DropCutoffs,
) -> Vec<PruneStep> {
    let droppable = ledger.droppable_records(client, repository, cutoffs);
    if droppable.is_empty() {
        return Vec::new();
    }
    let mut steps = Vec::new();
    for UnneededRecords { snapshots, summary } in unneeded_records((records, ledger), (client, repository), &droppable)
    {
        let snapshots: Vec<u64> = snapshots.into_iter().collect();
        for batch in snapshots.chunks(limits::MARKS_AT_ONCE) {
            steps.push(PruneStep::Drop { client: *client, snapshots: batch.to_vec(), summary: summary.clone() });
        }
    }
    steps
}
