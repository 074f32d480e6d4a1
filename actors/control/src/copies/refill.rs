//! The date of a refill, which keeps the objects that an empty primary receives from counting as its failures.

use protocol::{
    failure::Failure,
    record::{LocationSettings, Storage},
    replicated::CopyRepairs,
    time::UnixMillis,
};

use crate::Ledger;

/// The longest time for which a refill waits for a copy. One that never returns must not hide a failing disk.
const REFILL_SECS_MAX: u64 = 30 * 86_400;
/// The time in which the leader may return objects before it has the record with the date.
const RECORD_DELAY_SECS: u64 = 60;

/// Records that the primary starts empty now, if it has a copy to be refilled from.
pub fn begin(storage: &mut Storage, now: UnixMillis) -> Result<(), Failure> {
    if storage.copies().is_empty() {
        return Ok(());
    }
    let mut primary = storage.primary();
    primary.settings.begin_refill(now);
    storage.set_location(primary)
}

/// Whether some copy has not completed a round since the primary's refill began.
pub fn is_running(storage: &Storage, ledger: &Ledger, now: UnixMillis) -> bool {
    let Some(began) = storage.primary().settings.refill_began() else { return false };
    let mut rounds =
        storage.copies().into_iter().map(|copy| ledger.location_state(&storage.repository, copy.slot).round);
    now < began.plus_secs(REFILL_SECS_MAX) && rounds.any(|round| round.is_none_or(|round| round.began < began))
}

/// Whether these repairs were those of the disk or bucket that a refill has replaced.
pub fn predates_refill(settings: &LocationSettings, repairs: &CopyRepairs) -> bool {
    settings.refill_began().is_some_and(|began| repairs.at < began.plus_secs(RECORD_DELAY_SECS))
}
