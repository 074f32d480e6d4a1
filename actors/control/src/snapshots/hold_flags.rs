//! The flags by which a listing tells a client about its holds. A client may not evaluate retention itself.

use protocol::{ids::ClientId, replicated::SnapshotRecord};

use crate::{
    Ledger, RecordSet,
    policy::SelectedPolicies,
    retention::{ClientHolds, HoldReleases, RetentionByJob},
};

/// The holds of one client, and their releases.
#[derive(Debug)]
pub struct HoldFlags {
    client: ClientId,
    holds: ClientHolds,
    released: HoldReleases,
}

impl HoldFlags {
    /// Derives the holds from the ledger alone. There are none unless the client's policy asks for them.
    pub fn of(records: &RecordSet, ledger: &Ledger, client: &ClientId) -> Self {
        let selection = ledger.enrollment(client).and_then(|enrollment| SelectedPolicies::of(records, enrollment).ok());
        let jobs =
            selection.map(|selection| RetentionByJob::of(&selection.layers()).jobs_with_holds()).unwrap_or_default();
        let holds = ClientHolds::of_jobs((records, ledger), client, &jobs);
        Self { client: *client, holds, released: records.released_holds(client) }
    }

    /// Adds the marks that apply to a listed snapshot.
    pub fn add_flags(&self, mut snapshot: SnapshotRecord) -> SnapshotRecord {
        if let Some(reason) = self.holds.held.get(&snapshot.id) {
            snapshot.more.set(SnapshotRecord::HELD, &());
            if reason.is_for_gap() {
                snapshot.more.set(SnapshotRecord::HELD_FOR_GAP, &());
            }
        }
        if self.holds.is_after_loss(&snapshot) {
            snapshot.more.set(SnapshotRecord::AFTER_LOSS, &());
        }
        if snapshot.client == self.client
            && Some(snapshot.commit.lease) <= self.released.released_through(&snapshot.commit.series)
        {
            snapshot.more.set(SnapshotRecord::LOSS_CONFIRMED, &());
        }
        snapshot
    }
}
