//! The flags by which a listing tells a client about its holds. A client may not evaluate retention itself.

use protocol::{
    ids::{ClientId, LeaseId},
    replicated::SnapshotRecord,
};

use crate::{
    Ledger, RecordSet,
    policy::Selection,
    retention::{Holds, wants_holds},
};

/// The holds of one client, and their last release.
#[derive(Debug)]
pub struct HoldFlags {
    client: ClientId,
    holds: Holds,
    released: Option<LeaseId>,
}

impl HoldFlags {
    /// Derives the holds from the ledger alone. There are none unless the client's policy asks for them.
    pub fn of(records: &RecordSet, ledger: &Ledger, client: &ClientId) -> Self {
        let selection = ledger.enrollment(client).and_then(|enrollment| Selection::of(records, enrollment).ok());
        let has_holds = selection.is_some_and(|selection| wants_holds(&selection.layers().resolve().values()));
        let holds = if has_holds { Holds::of((records, ledger), client) } else { Holds::default() };
        Self { client: *client, holds, released: records.released_holds(client) }
    }

    /// Adds the marks that apply to a listed snapshot.
    pub fn flag(&self, mut snapshot: SnapshotRecord) -> SnapshotRecord {
        if self.holds.held.contains_key(&snapshot.id) {
            snapshot.more.set(SnapshotRecord::HELD, &());
        }
        if snapshot.client == self.client && Some(snapshot.commit.lease) <= self.released {
            snapshot.more.set(SnapshotRecord::LOSS_CONFIRMED, &());
        }
        snapshot
    }
}
