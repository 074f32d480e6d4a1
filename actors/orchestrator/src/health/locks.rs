//! Finds the locations whose Object Lock is renewed, and reports what this orchestrator last read there.

use std::sync::Arc;

use control::locks::{self, LockFindings};
use protocol::{
    record::Location,
    time::UnixMillis,
    wire::{StorageCopies, StorageHealth},
};

use crate::{context::Context, marker_check::VerifiedStore};

/// The locations that renew their locks, each with whether it is the primary, and with its store.
fn locked_locations(context: &Context) -> Vec<(Location, bool, Arc<VerifiedStore>)> {
    let mut locations = Vec::new();
    let storages: Vec<_> =
        context.records.set().read().storages().filter(|storage| storage.has_locations()).cloned().collect();
    for storage in storages {
        for location in
            storage.locations().into_iter().filter(|location| location.settings.renews_locks_since.is_some())
        {
            let is_primary = location.slot == storage.primary().slot;
            let store = context.secrets.location_store(&storage.repository, (!is_primary).then_some(location.slot));
            locations.extend(store.ok().map(|store| (location, is_primary, store)));
        }
    }
    locations
}

/// The stores of those locations.
pub fn stores(context: &Context) -> Vec<Arc<VerifiedStore>> {
    locked_locations(context).into_iter().map(|(.., store)| store).collect()
}

/// Whether the locks of some location have not been read since this node started, or a new record voided the reading.
pub fn are_some_unread(context: &Context) -> bool {
    stores(context).iter().any(|store| *store.lock_findings.read() == LockFindings::default())
}

/// Adds the last readings of locks to the answer to `GetCopies`. The caller must hold no lock.
pub fn add_status(context: &Context, storages: &mut [StorageCopies]) {
    for (location, _, store) in locked_locations(context) {
        let Some(status) = store.lock_findings.read().status else { continue };
        let Some(storage) = storages.iter_mut().find(|storage| storage.repository == location.storage.repository)
        else {
            continue;
        };
        let mut all = std::iter::once(&mut storage.primary).chain(&mut storage.copies);
        if let Some(listed_location) = all.find(|listed| listed.slot == location.slot) {
            listed_location.state.locks = Some(status);
        }
    }
}

/// Adds those readings, and their issues, to the health of the storages.
pub(super) fn add_health(context: &Context, storages: &mut [StorageHealth], now: UnixMillis) {
    for (location, is_primary, store) in locked_locations(context) {
        let Some(storage) = storages.iter_mut().find(|storage| storage.repository == location.storage.repository)
        else {
            continue;
        };
        let findings = store.lock_findings.read().clone();
        let name = &location.storage.name;
        if let Some(status) = findings.status {
            storage.locks.insert(name.to_owned(), status);
        }
        let about = if is_primary { storage.name.clone() } else { format!("{}/{name}", storage.name) };
        storage.issues.extend(locks::issue(&location, &findings, now).map(|issue| (about, issue)));
    }
}
