//! Checks the copies for objects that a client has reported and that the primary has intact. The client may have read
//! them with `--from-copy`, and a report does not name a location.
//!
//! Invariant: a report alone starts no work. The leader is asked for a run only after this orchestrator has seen the
//! damage in the copy, so the requests end with the repair.

use protocol::{
    failure::Failure,
    ids::{ClientId, LeaseId},
    names::ObjectKey,
    record::{Location, Storage, StorageFlag},
    replicated::{Command, CopyRequest},
};

use super::scrub::{Scrubber, Verdict};
use crate::{context::Context, index::store::DomainStore};

/// Asks the leader to repair each copy in which one of these objects is missing or damaged.
pub async fn request_repairs(context: &Context, primary: &DomainStore, client: &ClientId, objects: &[ObjectKey]) {
    let copies = context.records.set().read().storage(&primary.repository).map(Storage::copies).unwrap_or_default();
    for copy in copies.iter().filter(|copy| !copy.storage.has(StorageFlag::Archive)) {
        if let Err(failure) = request_repair(context, primary, copy, client, objects).await {
            tracing::warn!(%failure, copy = copy.storage.name, "cannot check a copy for reported damage");
        }
    }
}

async fn request_repair(
    context: &Context,
    primary: &DomainStore,
    copy: &Location,
    client: &ClientId,
    objects: &[ObjectKey],
) -> Result<(), Failure> {
    let repository = primary.repository;
    let slot = copy.slot;
    if context.log.ledger().read().location_state(&repository, slot).request.read {
        return Ok(());
    }
    let store = context.secrets.location_store(&repository, Some(slot))?;
    let copied = last_copied_lease(context, copy, client);

    let mut request = None;
    for key in objects {
        // The shared scrubber would take these failures for the primary's.
        let is_damaged = match Scrubber::default().scrub(&context.env, &*store, key, &primary.index, &[]).await {
            Verdict::Sound => false,
            Verdict::Bad { suspect, .. } if suspect.is_missing => {
                // A newer object is only waiting for its round.
                if Some(key.name.lease) <= copied {
                    request = Some(CopyRequest::default());
                }
                false
            }
            Verdict::Bad { .. } => true,
            // On a disk this is a bad sector. A provider's passing errors must not cost the download of a whole bucket.
            Verdict::Unknown { again: Some(_), .. } => copy.settings.is_removable,
            Verdict::Unknown { again: None, .. } => break,
        };
        if is_damaged {
            request = Some(CopyRequest { read: true, prune: false });
            break;
        }
    }

    let Some(request) = request else { return Ok(()) };
    tracing::warn!(copy = copy.storage.name, client = client.short(), "a client has found damage in a copy");
    context.log.propose(Command::RequestCopy { repository, slot, request }).await.map(drop)
}

/// The lease of the client's newest snapshot that the copy's last round has covered.
fn last_copied_lease(context: &Context, copy: &Location, client: &ClientId) -> Option<LeaseId> {
    let repository = copy.storage.repository;
    let ledger = context.log.ledger().read();
    let state = ledger.location_state(&repository, copy.slot);
    ledger.history_in(client, &repository).find(|snapshot| state.covers(snapshot)).map(|snapshot| snapshot.commit.lease)
}
