//! Decisions about the copies of a storage: their status, the work that is due, and the objects to transfer or delete.
//!
//! `docs/design/copies.md` gives the reasons for the rules.
//!
//! A round is one run that transfers objects between the primary and a copy. A sweep deletes pruned objects from the
//! copy.

mod copied_leases;
mod delay;
mod deletions;
pub mod full;
mod holdings;
#[cfg(test)]
mod holdings_tests;
mod listing;
mod old_commits;
pub mod refill;
mod schedule;
#[cfg(test)]
mod sweep_tests;
#[cfg(test)]
mod tests;

use protocol::{
    failure::Failure,
    ids::ClientId,
    limits,
    record::{Location, Storage, StorageFlag},
    replicated::{CopyPhase, CopyRepairs, ForgottenBy, LocationState, SnapshotRecord},
    time::UnixMillis,
    wire::{LocationStatus, StorageCopies},
};

pub use self::{
    copied_leases::CopiedLeases,
    delay::RetainingCopy,
    deletions::CopyDeletions,
    holdings::{CopyContents, Restorability, commit_key, record_damage},
    listing::{CopiedObject, ListingDifference, LocationListing, ObjectDirectory, TransferStages},
    old_commits::{NewestLeases, OldCommitDigests},
    schedule::{CopyScheduleInputs, DueCopyWork, SCRUB_PREFIXES, is_just_promoted},
};
use crate::{Ledger, RecordSet, advice::Cure};

/// The locations of every storage, with their state.
pub fn location_statuses(records: &RecordSet, ledger: &Ledger) -> Vec<StorageCopies> {
    let location = |Location { slot, storage, settings, since }| {
        let state = ledger.location_state(&storage.repository, slot);
        LocationStatus { slot, url: storage.url(), name: storage.name, settings, since, state }
    };
    let copy = |copy: Location| {
        let repository = copy.storage.repository;
        let mut status = location(copy);
        if let Some(shortfall) = CopyContents::of(&status.state).shortfall(ledger, &repository) {
            status.state.shortfall = Some(shortfall);
        }
        status
    };
    let storages = records.storages().map(|storage| StorageCopies {
        repository: storage.repository,
        name: storage.name.clone(),
        primary: location(storage.primary()),
        copies: storage.copies().into_iter().map(copy).collect(),
    });
    storages.collect()
}

/// The time since a copy's last complete round began.
pub fn age_secs(copy: &LocationStatus, now: UnixMillis) -> Option<u64> {
    copy.state.round.map(|round| now.millis_since(round.began) / 1000)
}

/// Whether a copy, as `location_statuses` describes it, cannot restore some listed snapshot from before its last round.
pub fn is_incomplete(state: &LocationState) -> bool {
    state.shortfall.is_some_and(|shortfall| shortfall.snapshots > 0)
}

/// The start of a copy's last round, unless the copy is empty or incomplete. `state` must come from
/// `location_statuses`.
pub fn complete_as_of(state: &LocationState) -> Option<UnixMillis> {
    state.round.filter(|round| round.stored > 0 && !is_incomplete(state)).map(|round| round.began)
}

/// Whether a copy is older than its settings allow. Until its first round is complete, it ages from when it was added.
pub fn is_late(copy: &LocationStatus, now: UnixMillis) -> bool {
    let fresh_at = copy.state.round.map_or(copy.since, |round| round.began.max(copy.since));
    fresh_at.plus_secs(copy.settings.max_age_secs) < now
}

/// The repairs in a location, if the last one is recent enough to be reported.
pub fn recent_repairs(location: &LocationStatus, now: UnixMillis) -> Option<CopyRepairs> {
    let repairs = location.state.repairs.filter(|repairs| !refill::predates_refill(&location.settings, repairs));
    repairs.filter(|repairs| now < repairs.at.plus_secs(limits::REPAIRS_RECENT_SECS))
}

/// A client's newest complete snapshot that some copy can restore (I25).
pub fn newest_copied<'a>(
    storages: &[StorageCopies],
    ledger: &'a Ledger,
    client: &ClientId,
) -> Option<&'a SnapshotRecord> {
    let mut candidates = Vec::new();
    for storage in storages {
        let filled = storage.copies.iter().filter(|copy| copy.state.round.is_some());
        let copies: Vec<CopyContents> = filled.map(|copy| CopyContents::of(&copy.state)).collect();
        if copies.is_empty() {
            continue;
        }
        // A round may have ended before attestation found that no location ever had these chunks.
        let never_stored = ledger.never_stored_snapshots(client, &storage.repository);
        for snapshot in ledger.history_in(client, &storage.repository) {
            // A snapshot may expire before its successor is copied. One that a person forgot is not wanted.
            let forgotten = ledger.disposition_of(snapshot).and_then(|disposition| disposition.forgotten().copied());
            let is_kept = forgotten
                .is_none_or(|forgotten| forgotten.purged.is_none() && matches!(forgotten.by, ForgottenBy::Policy(_)));
            let is_copied = copies.iter().any(|copy| copy.restorability_in(ledger, snapshot) == Restorability::Yes);
            let is_whole = snapshot.commit.complete && !never_stored.contains(&snapshot.id);
            if is_copied && is_kept && is_whole {
                candidates.push(snapshot);
                // Whatever was committed before the newest backup was also taken before it.
                if snapshot.original_time().is_none() {
                    break;
                }
            }
        }
    }
    candidates.into_iter().max_by_key(|snapshot| snapshot.taken_at())
}

/// Refuses a storage record that drops the locations, or that promotes a copy in which a sweep is deleting.
pub fn check_storage_change(ledger: &Ledger, current: &Storage, new: &Storage) -> Result<(), Failure> {
    if current.has_locations() && !new.has_locations() && !new.has_flag(StorageFlag::Removed) {
        return Err(Failure::invalid(format!(
            "this change would drop the copies and the scrub settings of the storage {:?}: run the command again",
            current.name
        )));
    }
    let primary = new.primary();
    let progress = ledger.location_state(&new.repository, primary.slot).progress;
    let is_promotion = primary.slot != current.primary().slot;
    if is_promotion && progress.is_some_and(|progress| progress.phase == CopyPhase::Deleting) {
        return Err(Failure::retry(format!(
            "pruned objects are being deleted from {:?}: promote it when {} shows that this has ended",
            primary.storage.name,
            Cure::ListCopies
        )));
    }
    Ok(())
}
