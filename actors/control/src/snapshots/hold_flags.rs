//! The flags by which a listing tells a client about its holds. A client may not evaluate retention itself.

use protocol::{ids::ClientId, replicated::SnapshotRecord};

use super::returned;
use crate::{
    Ledger, RecordSet,
    retention::{Alarm, ClientHolds, HoldReleases, KeepReason},
};

/// The holds of one client, and their releases.
#[derive(Debug)]
pub struct HoldFlags {
    client: ClientId,
    holds: ClientHolds,
    released: HoldReleases,
    /// The present incarnation, if a copy has lately returned backups of an earlier one that cannot be listed.
    returned_before: Option<u32>,
}

impl HoldFlags {
    /// Derives the holds from the ledger alone.
    pub fn of(records: &RecordSet, ledger: &Ledger, client: &ClientId) -> Self {
        let holds = ClientHolds::by_policy((records, ledger), client);
        let name = ledger.enrollment(client).map(|enrollment| records.client_name(enrollment));
        let has_returned = name.is_some_and(|name| {
            ledger.returned_backups().any(|backups| returned::is_warned_of(backups, name, ledger.cluster_time()))
        });
        let returned_before = has_returned.then(|| ledger.incarnation());
        Self { client: *client, holds, released: records.released_holds(client), returned_before }
    }

    /// Gives a listed snapshot the marks of the record by which it is `judged`. That of a replacement is its original's.
    pub fn add_flags(&self, mut listed: SnapshotRecord, judged: &SnapshotRecord) -> SnapshotRecord {
        let reason = self.holds.held.get(&judged.id);
        let is_own = judged.client == self.client;
        let is_confirmed = Some(judged.commit.lease) <= self.released.released_through(&judged.commit.series);
        let flags = [
            (SnapshotRecord::HELD, reason.is_some()),
            (SnapshotRecord::HELD_FOR_GAP, reason.is_some_and(|reason| reason.is_for_gap())),
            (SnapshotRecord::HELD_BY_ALARM, is_own && self.holds.alarm_reasons(judged).any(KeepReason::is_hold)),
            (SnapshotRecord::LOSS_CONFIRMED, is_own && is_confirmed),
            (SnapshotRecord::BEFORE_RETURNED, is_own && Some(listed.commit.lease.incarnation) < self.returned_before),
            (SnapshotRecord::EXAMINED, !self.holds.awaiting_measurement.contains(&judged.id)),
        ];
        for (extension, _) in flags.into_iter().filter(|(_, is_set)| *is_set) {
            listed.more.set(extension, &());
        }
        if is_own {
            Alarm::mark(&mut listed, self.holds.alarm_before(judged));
        }
        listed
    }
}
