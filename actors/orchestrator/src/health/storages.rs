//! Asks every location of each storage for its free space, which also shows whether it is reachable and still holds the
//! repository, and keeps the last answers.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use control::{
    advice::sentences::classify_outage,
    cluster_health::{LocationFindings, describe_storages, space::SpaceReading},
    health::{StorageAvailability, storage_access::LocationAccess},
    problem::{NamedLocation, renewal_fails},
};
use env::ObjectStore as _;
use futures_util::{StreamExt as _, stream};
use protocol::{
    failure::Failure,
    format::ledger::HEADS_PREFIX,
    ids::RepositoryId,
    record::{Slot, Storage, StorageFlag},
    replicated::{HealthIssue, IssueKind},
    time::UnixMillis,
    wire::{StorageCopies, StorageHealth, Unreachable},
};

use crate::{
    context::Context,
    marker_check::{MarkerReading, VerifiedStore},
    state::health::LocationProbe,
};

/// The time between two requests to a bucket that answers, because providers charge for them.
const BUCKET_INTERVAL: Duration = Duration::from_secs(300);
/// The shortest time between two requests to a copy, which may be unplugged for weeks.
const COPY_INTERVAL: Duration = Duration::from_secs(60);
/// A busy disk must not look like an outage.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// Machines count as unprotected once their storage has been unreachable for longer than a restart takes.
const OUTAGE_GRACE: Duration = Duration::from_secs(30);
/// The number of locations that are asked concurrently.
pub(super) const PROBES_IN_FLIGHT: usize = 16;

/// The locations that `refresh` asks.
#[derive(Clone, Copy)]
pub enum RefreshScope {
    /// The primaries that are due.
    Primaries,
    /// The primaries that have yet to answer for the first time, and may still be starting.
    StartingPrimaries,
    /// The copies that are due.
    Copies,
    /// All primaries, and the copies that answered last time. A person must not wait for an unplugged disk. A copy with a
    /// role is always asked, because its provider may have been corrected since.
    Online,
    /// One location.
    Location(RepositoryId, Slot),
}

/// A location, with its state.
struct WatchedLocation {
    repository: RepositoryId,
    slot: Slot,
    /// The name of its storage.
    storage_name: String,
    is_primary: bool,
    is_removable: bool,
    has_role: bool,
    probe: LocationProbe,
}

impl WatchedLocation {
    fn store(&self, context: &Context) -> Result<Arc<VerifiedStore>, Failure> {
        context.secrets.location_store(&self.repository, (!self.is_primary).then_some(self.slot))
    }

    fn is_in(&self, scope: RefreshScope, now: Duration) -> bool {
        match scope {
            RefreshScope::Primaries => self.is_primary && self.is_due(now),
            RefreshScope::StartingPrimaries => self.is_primary && !self.probe.has_ever_answered && !self.is_down(now),
            RefreshScope::Copies => !self.is_primary && self.is_due(now),
            RefreshScope::Online => self.is_primary || self.has_role || self.probe.outage.is_none(),
            RefreshScope::Location(repository, slot) => self.repository == repository && self.slot == slot,
        }
    }

    fn is_down(&self, now: Duration) -> bool {
        self.probe.outage.as_ref().is_some_and(|(since, _)| *since + OUTAGE_GRACE <= now)
    }

    /// Whether to ask this location again. A bucket that answers is asked rarely. A built-in or unreachable location is
    /// asked every time if it is the primary, and after `COPY_INTERVAL` if it is a copy.
    fn is_due(&self, now: Duration) -> bool {
        let reading = self.probe.findings.space;
        let is_built_in = reading.disk.is_some() || reading.is_full;
        let interval = if !is_built_in && self.probe.outage.is_none() {
            BUCKET_INTERVAL
        } else if self.is_primary {
            Duration::ZERO
        } else {
            COPY_INTERVAL
        };
        self.probe.asked_at.is_none_or(|at| at + interval <= now)
    }
}

/// Every location of every storage.
fn watched_locations(context: &Context) -> Vec<WatchedLocation> {
    let mut probes = context.health.location_probes.read().clone();
    let mut watched = Vec::new();
    for storage in context.records.set().read().storages() {
        let primary = storage.primary().slot;
        watched.extend(storage.locations().into_iter().map(|location| WatchedLocation {
            repository: storage.repository,
            slot: location.slot,
            storage_name: storage.name.clone(),
            is_primary: location.slot == primary,
            is_removable: location.settings.is_removable,
            has_role: location.storage.has_flag(StorageFlag::Role),
            probe: probes.remove(&(storage.repository, location.slot)).unwrap_or_default(),
        }));
    }
    watched
}

fn primaries(context: &Context) -> impl Iterator<Item = WatchedLocation> + use<> {
    watched_locations(context).into_iter().filter(|location| location.is_primary)
}

/// The stores of all locations whose credential this orchestrator has.
pub fn stores(context: &Context) -> Vec<Arc<VerifiedStore>> {
    watched_locations(context).iter().filter_map(|location| location.store(context).ok()).collect()
}

/// Asks these locations. The caller must hold no lock.
pub async fn refresh(context: &Context, scope: RefreshScope) {
    let now = context.env.clock.monotonic();
    let mut due = watched_locations(context);
    due.retain(|location| location.is_in(scope, now));
    stream::iter(due).for_each_concurrent(PROBES_IN_FLIGHT, |location| probe_location(context, location)).await;
}

/// Asks one location for its space, and records the reading or the outage. For a copy that has been emptied, it also
/// records that its last round no longer counts.
async fn probe_location(context: &Context, location: WatchedLocation) {
    // The state is read first, so that a round that ends during the request is not taken for lost.
    let state = context.log.ledger().read().location_state(&location.repository, location.slot);
    let answer = read_space(context, &location).await;
    let is_emptied = answer.is_err() && !location.is_primary && is_emptied(context, &location).await;
    let now = context.env.clock.monotonic();
    context.health.location_probes.write(|probes| {
        let probe = probes.entry((location.repository, location.slot)).or_default();
        probe.asked_at = Some(now);
        match answer {
            Ok(reading) => {
                probe.outage = None;
                probe.has_ever_answered = true;
                probe.findings.space = reading;
                probe.findings.is_emptied = false;
                // The marker is the first object of a copy that is filled again, and shows nothing about the others.
                if state.error.is_none() && state.progress.is_none() {
                    probe.findings.lost_round_end = None;
                }
            }
            Err(why) => {
                let since = probe.outage.as_ref().map_or(now, |(since, _)| *since);
                probe.outage = Some((since, why));
            }
        }
        if is_emptied {
            probe.findings.is_emptied = true;
            probe.findings.lost_round_end = state.round.map(|round| round.ended);
        }
    });
}

async fn read_space(context: &Context, location: &WatchedLocation) -> Result<SpaceReading, String> {
    let store = location.store(context).map_err(|failure| failure.message)?;
    let answer = tokio::time::timeout(PROBE_TIMEOUT, store.space()).await.map_err(|_| "the request timed out")?;
    let space = answer.map_err(|error| error.to_string())?;
    Ok(SpaceReading { disk: space.disk.map(|disk| (disk.total, disk.free)), is_full: space.is_full })
}

/// Whether a copy whose request has failed is known to lack the repository.
async fn is_emptied(context: &Context, copy: &WatchedLocation) -> bool {
    let Ok(store) = copy.store(context) else { return false };
    match store.last_marker() {
        MarkerReading::Ours => false,
        _ if !copy.is_removable => true,
        // Another disk is plugged in.
        MarkerReading::Foreign(_) => false,
        // A disk that was unmounted while it was served lacks its bucket too, so it cannot be listed.
        MarkerReading::Missing => {
            matches!(tokio::time::timeout(PROBE_TIMEOUT, store.unchecked().list(HEADS_PREFIX)).await, Ok(Ok(_)))
        }
    }
}

/// The names of the storages whose primary says that it is full.
pub(super) fn full_names(context: &Context) -> Vec<String> {
    primaries(context)
        .filter(|primary| primary.probe.findings.space.is_full)
        .map(|primary| primary.storage_name)
        .collect()
}

/// The storages whose primary did not answer the last request.
pub(super) fn unreachable_primaries(context: &Context) -> Vec<Unreachable> {
    primaries(context)
        .filter_map(|primary| Some(Unreachable { storage: primary.storage_name, why: primary.probe.outage?.1 }))
        .collect()
}

/// The free space of the storages whose primary reports it.
pub(super) fn free_bytes(context: &Context) -> BTreeMap<RepositoryId, u64> {
    primaries(context).filter_map(|primary| Some((primary.repository, primary.probe.findings.space.disk?.1))).collect()
}

/// Whether each storage accepts backups, as far as that is known.
pub(super) fn storage_states(context: &Context) -> BTreeMap<RepositoryId, StorageAvailability> {
    let all = primaries(context);
    let now = context.env.clock.monotonic();
    let issues = context.health.issues.read();
    let state = |primary: WatchedLocation| {
        let reading = primary.probe.findings.space;
        let state = if primary.is_down(now) && issues.has_issue(&IssueKind::StorageUnreachable, &primary.storage_name) {
            StorageAvailability::Unreachable
        } else if reading.is_full {
            StorageAvailability::Full
        } else if reading.disk.is_some() {
            StorageAvailability::HasSpace
        } else if issues.has_issue(&IssueKind::StorageFull, &primary.storage_name) {
            // A bucket does not say that it is full, so only a health issue shows it.
            StorageAvailability::Full
        } else {
            return None;
        };
        Some((primary.repository, state))
    };
    all.filter_map(state).collect()
}

/// Removes the last round of each emptied copy, so that no snapshot counts as copied because of it.
pub(super) fn withdraw_lost_rounds(context: &Context, storages: &mut [StorageCopies]) {
    let probes = context.health.location_probes.read();
    for storage in storages {
        for copy in &mut storage.copies {
            let probe = probes.get(&(storage.repository, copy.slot));
            if probe.is_some_and(|probe| probe.findings.has_lost_round(&copy.state)) {
                copy.state.round = None;
            }
        }
    }
}

/// The space, the copies and the issues of each storage. The caller must hold no lock.
pub fn describe(context: &Context) -> Vec<StorageHealth> {
    let now = context.now();
    let mut findings = BTreeMap::new();
    let mut access: BTreeMap<RepositoryId, Vec<_>> = BTreeMap::new();
    for location in watched_locations(context) {
        let store = location.store(context).ok();
        let issues = store.as_ref().and_then(|store| access_issues(context, &location, store, now));
        access.entry(location.repository).or_default().extend(issues.unwrap_or_default());
        let expiry = store.and_then(|store| store.expiry_rule());
        // A copy that was promoted is judged as a primary.
        let is_emptied = location.probe.findings.is_emptied && !location.is_primary;
        findings.insert(
            (location.repository, location.slot),
            LocationFindings { lifecycle_rule: expiry, is_emptied, ..location.probe.findings },
        );
    }
    let mut storages =
        describe_storages((&*context.records.set().read(), &*context.log.ledger().read()), &findings, now);
    for storage in &mut storages {
        storage.issues.extend(access.remove(&storage.repository).unwrap_or_default());
    }
    super::locks::add_health(context, &mut storages, now);
    storages
}

/// The issues of a location's certificate and credential. None if the location has just been removed.
fn access_issues(
    context: &Context,
    watched: &WatchedLocation,
    store: &VerifiedStore,
    now: UnixMillis,
) -> Option<Vec<(String, HealthIssue)>> {
    let location = context.records.set().read().storage(&watched.repository)?.location(watched.slot)?;
    let access = LocationAccess {
        storage: &watched.storage_name,
        location: &location.storage,
        is_primary: watched.is_primary,
        certificate: store.certificate(),
        is_credential_temporary: store.is_credential_temporary,
        outage: watched.probe.outage.as_ref().map(|(_, error)| classify_outage(error)),
    };
    Some(access.issues(now))
}

/// The issues of the locations for which this orchestrator gets no new credential from its role.
pub(super) fn renewal_issues(context: &Context) -> Vec<HealthIssue> {
    let storages: Vec<Storage> = context.records.set().read().storages().cloned().collect();
    let mut issues = Vec::new();
    for storage in &storages {
        for location in storage.locations().iter().filter(|location| location.storage.has_flag(StorageFlag::Role)) {
            let Some(failure) = context.env.storages.renewal_failure(&location.storage) else { continue };
            let subject = if location.slot == storage.primary().slot {
                NamedLocation::Primary(&storage.name)
            } else {
                NamedLocation::Copy(&location.storage.name)
            };
            issues.push(renewal_fails(subject, &failure.cause, failure.has_credential, failure.usable_until));
        }
    }
    issues
}

/// Adds to each storage whether one machine serves it, which copies answer, and which could replace the primary.
pub(super) fn with_redundancy(context: &Context, storages: Vec<StorageHealth>) -> Vec<StorageHealth> {
    let watched = watched_locations(context);
    let records = context.records.set().read();
    let has_answered =
        |location: &WatchedLocation| location.probe.asked_at.is_some() && location.probe.outage.is_none();

    let mut described = Vec::new();
    for health in storages {
        let its_locations: Vec<&WatchedLocation> =
            watched.iter().filter(|location| location.repository == health.repository).collect();
        let is_built_in =
            its_locations.iter().any(|location| location.is_primary && location.probe.findings.space.disk.is_some());

        let copies = records.storage(&health.repository).map(|storage| storage.copies()).unwrap_or_default();
        let mut standbys = Vec::new();
        let mut answering = Vec::new();
        for copy in copies {
            let answered = its_locations.iter().find(|location| location.slot == copy.slot && has_answered(location));
            let Some(location) = answered else { continue };
            if !location.is_removable {
                standbys.push(copy.storage.name.clone());
            }
            answering.push(copy.storage.name);
        }
        described.push(StorageHealth {
            is_built_in: Some(is_built_in),
            standby_copies: Some(standbys),
            answering_copies: Some(answering),
            ..health
        });
    }
    described
}
