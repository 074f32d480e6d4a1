//! The effect of a lockout on holds: it holds all snapshots of the machine, and its time raises an alarm.

use std::collections::BTreeMap;

use protocol::{
    ids::ClientId,
    record::{Lockout, Payload, Record, Subject},
    replicated::{Enrollment, LossKind, SnapshotRecord},
    time::UnixMillis,
};

use super::{HoldReleases, LossSign, measured::MeasuredSeries, signs::Step};
use crate::{Ledger, RecordSet};

impl RecordSet {
    /// A client's last lockout.
    pub fn lockout(&self, client: &ClientId) -> Option<Lockout> {
        match self.winner(&Subject::ClientRevocation(*client)).map(Record::payload) {
            Some(Payload::ClientRevocation(revocation)) => revocation.lockout(),
            _ => None,
        }
    }

    /// The lockout of a client for which no replacement has taken over yet.
    pub fn current_lockout(&self, enrollment: &Enrollment) -> Option<Lockout> {
        self.lockout(&enrollment.client).filter(|lockout| enrollment.certificate_number <= lockout.certificate)
    }
}

/// The hold of a lockout that no admin has released.
pub(super) struct LockoutHold {
    /// The time of the replacement's first complete backup. Until then, the hold is open.
    pub replaced_at: Option<UnixMillis>,
    /// One sign for each series that has a snapshot after the admin's time.
    pub signs: Vec<LossSign>,
}

impl LockoutHold {
    /// Only a release that covers a backup of the replacement ends it, because an earlier one may precede the lockout.
    pub fn of(
        (records, ledger): (&RecordSet, &Ledger),
        client: &ClientId,
        releases: &HoldReleases,
        measured: &MeasuredSeries<'_>,
        has_other_alarm: bool,
    ) -> Option<Self> {
        let lockout = records.lockout(client)?;
        let is_replaced = records.current_lockout(ledger.enrollment(client)?).is_none();
        if is_replaced && releases.of_all > lockout.through {
            return None;
        }
        let is_new = |snapshot: &SnapshotRecord| is_replaced && Some(snapshot.commit.lease) > lockout.through;
        let entries = ledger.history_entries(client);
        let complete = || entries.iter().map(|entry| entry.original).filter(|snapshot| snapshot.commit.complete);
        let replaced_at = complete().find(|snapshot| is_new(snapshot)).map(|snapshot| snapshot.at);
        let Some(good_until) = lockout.good_until else { return Some(Self { replaced_at, signs: Vec::new() }) };

        let is_doubted = |snapshot: &SnapshotRecord| snapshot.taken_at() > good_until && !is_new(snapshot);
        // The admin's time overrules an alarm even if no snapshot follows it.
        let last = complete().rfind(|snapshot| has_other_alarm && !is_new(snapshot));
        let mut signs = BTreeMap::new();
        for snapshot in complete().filter(|snapshot| is_doubted(snapshot)).chain(last) {
            signs.entry(snapshot.commit.series).or_insert_with(|| {
                let series = measured.series.get(&(snapshot.repository, snapshot.commit.series));
                let series = series.map_or(&[][..], Vec::as_slice);
                let has_lost =
                    Step::all_of(series).any(|step| is_doubted(&step.after().record) && step.lost().chunks > 0);
                let returned = series.iter().find(|later| is_new(&later.record) && later.returns_to().is_some());
                let at = UnixMillis(good_until.0.saturating_add(1));
                LossSign {
                    before_at: good_until,
                    at,
                    raised_at: Some(at),
                    back_at: if has_lost { returned.map(|later| later.record.at) } else { replaced_at },
                    is_released: is_replaced && releases.released_through(&snapshot.commit.series) > lockout.through,
                    ..LossSign::between(snapshot, snapshot, LossKind::LockedOut)
                }
            });
        }
        Some(Self { replaced_at, signs: signs.into_values().collect() })
    }
}
