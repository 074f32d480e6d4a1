//! Checks the copies for objects that a client has reported and that the primary has intact. The client may have read
//! them with `--from-copy`, and a report does not name a location.
//!
//! Invariant: a report alone starts no work. The leader is asked for a run only after this orchestrator has seen the
//! damage in the copy, so the requests end with the repair.

use control::copies::{CopyContents, Restorability};
use protocol::{
    failure::Failure,
    ids::{ClientId, LeaseId},
    limits,
    names::ObjectKey,
    record::{Location, Storage, StorageFlag},
    replicated::{Command, CopyRequest, CopyStep},
};

use crate::{
    context::Context,
    index::store::DomainStore,
    scrubber::{ObjectScrubber, ScrubVerdict},
};

/// Asks the leader to repair each copy in which one of these objects is missing or damaged.
pub async fn request_repairs(context: &Context, primary: &DomainStore, client: &ClientId, objects: &[ObjectKey]) {
    let copies = context.records.set().read().storage(&primary.repository).map(Storage::copies).unwrap_or_default();
    for copy in copies.iter().filter(|copy| !copy.storage.has_flag(StorageFlag::Archive)) {
        if let Err(failure) = request_repair(context, primary, copy, client, objects).await {
            tracing::warn!(%failure, copy = copy.storage.name, "cannot check a copy for reported damage");
        }
    }
}

/// Scrubs these objects in one copy, and asks the leader for a run if any is corrupt, or is missing although it should
/// have been copied. It does nothing if a full read of the copy is already requested.
async fn request_repair(
    context: &Context,
    primary: &DomainStore,
    copy: &Location,
    client: &ClientId,
    objects: &[ObjectKey],
) -> Result<(), Failure> {
    let repository = primary.repository;
    let slot = copy.slot;
    let state = context.log.ledger().read().location_state(&repository, slot);
    if state.request.read {
        return Ok(());
    }
    let store = context.secrets.location_store(&repository, Some(slot))?;
    let holdings = CopyContents::of(&state);
    let last_copied = last_copied_lease(context, copy, &holdings, client);

    let mut is_missing = false;
    let mut corrupt = Vec::new();
    // The ledger already has a round repair the objects that it lists.
    for key in objects.iter().filter(|key| !holdings.damage().has_object(key)) {
        // The shared scrubber would take these failures for the primary's.
        match ObjectScrubber::default().scrub(&context.env, &*store, key, &primary.index_keys, &[]).await {
            // A newer object is only waiting for its round.
            ScrubVerdict::Bad { suspect, .. } if suspect.is_missing => {
                is_missing |= Some(key.name.lease) <= last_copied
            }
            ScrubVerdict::Bad { .. } => corrupt.push(*key),
            // On a disk this is a bad sector. A provider's passing errors must raise no alarm.
            ScrubVerdict::Inconclusive { retry_after: Some(_), .. } if copy.settings.is_disk() => corrupt.push(*key),
            ScrubVerdict::Sound | ScrubVerdict::Inconclusive { retry_after: Some(_), .. } => {}
            ScrubVerdict::Inconclusive { retry_after: None, .. } => break,
        }
        if corrupt.len() >= limits::COPY_UNCHECKED_OBJECTS_MAX {
            break;
        }
    }
    if corrupt.is_empty() && !is_missing {
        return Ok(());
    }

    tracing::warn!(copy = copy.storage.name, client = client.short(), "a client has found damage in a copy");
    // Damage that the ledger cannot list is found again by reading the whole copy.
    let mut needs_full_read = !corrupt.is_empty();
    if needs_full_read && let Some(claim) = state.claim {
        let all_fit_in_ledger = corrupt.len() + holdings.damage().unchecked.len() < limits::COPY_UNCHECKED_OBJECTS_MAX;
        let step = CopyStep::Corrupt { slot, objects: corrupt };
        let is_recorded = context.log.propose(Command::Copy { repository, slot, claim, step }).await.is_ok();
        needs_full_read = !is_recorded || !all_fit_in_ledger;
    }
    let request = CopyRequest { read: needs_full_read, prune: false };
    context.log.propose(Command::RequestCopy { repository, slot, request }).await.map(drop)
}

/// The lease of the client's newest snapshot that the copy should be able to restore.
fn last_copied_lease(
    context: &Context,
    copy: &Location,
    holdings: &CopyContents,
    client: &ClientId,
) -> Option<LeaseId> {
    let ledger = context.log.ledger().read();
    let mut history = ledger.history_in(client, &copy.storage.repository);
    let newest = history.find(|snapshot| holdings.restorability_in(&ledger, snapshot) == Restorability::Yes);
    newest.map(|snapshot| snapshot.commit.lease)
}
