//! Compares the location that a rebuild reads with the storage's other locations, which may be newer.
//!
//! Invariant: nothing is written to them, and one that does not answer fails nothing here. A former primary may be in
//! an attacker's hands, so its ledger backups are never used.

use std::{sync::Arc, time::Duration};

use actors_net::TrustAnchors;
use control::copies::{CopyContents, Restorability};
use env::{Env, ObjectStore};
use futures_util::future::join_all;
use protocol::{
    codec,
    crypto::sign::Signer,
    failure::{Code, Failure},
    ids::RepositoryId,
    record::{Location, Slot, Storage, StorageCredential},
};

use super::{
    INCARNATIONS_LATER_MAX, RebuildExclusions, RecoveredCluster, lagging, later_commits,
    objects::{object_name_of, storage_failure},
    search::BackupSearch,
};
use crate::{RETRY_DELAY, storages_and_tokens::read_marker_once};

/// The time for which a location is waited for. After a fire, most of them never answer.
const LOCATION_TIMEOUT: Duration = Duration::from_secs(15);
/// The number of attempts to read a location's marker.
const ATTEMPTS: usize = 3;

/// Another location of the storage that a rebuild reads.
#[derive(Debug, Clone)]
pub struct OtherLocation {
    /// Its entry in the ledger backup.
    pub location: Location,
    /// Whether it was the primary, which a rebuild from a copy drops.
    pub was_primary: bool,
    /// The least number of snapshots that it has and that the rebuilt cluster would lack.
    pub newer_snapshots: usize,
    /// The reason why it could not be read. `newer_snapshots` then comes from the ledger backup's record of its last
    /// round.
    pub unreachable: Option<String>,
}

type OpenedStore = Result<Arc<dyn ObjectStore>, Failure>;

/// The comparison for one rebuild. It tries to reach each location only once.
pub struct LocationComparison<'a> {
    env: &'a Env,
    repository: RepositoryId,
    /// The address and the credential that the operator gave.
    given: (&'a Storage, &'a StorageCredential),
    exclusions: &'a RebuildExclusions,
    opened: Vec<(Location, OpenedStore)>,
}

impl<'a> LocationComparison<'a> {
    pub fn new(
        env: &'a Env,
        repository: RepositoryId,
        given: (&'a Storage, &'a StorageCredential),
        exclusions: &'a RebuildExclusions,
    ) -> Self {
        Self { env, repository, given, exclusions, opened: Vec::new() }
    }

    /// The number of absent snapshots that a copy could restore according to the ledger backup.
    fn count_recorded(&self, recovered: &RecoveredCluster, slot: Slot) -> usize {
        let Some(state) = recovered.location_states.get(&(self.repository, slot)) else { return 0 };
        let holdings = CopyContents::of(state);
        recovered
            .absent_snapshots
            .iter()
            .filter(|snapshot| holdings.restorability(snapshot, snapshot.at) == Restorability::Yes)
            .count()
    }

    /// Continues with the newest ledger backup in any copy. A disk's may lack the revocations since its last round.
    pub async fn take_newest_backup(
        &mut self,
        recovered: &mut RecoveredCluster,
        root: &Signer,
        trust: &TrustAnchors,
    ) -> Result<(), Failure> {
        let primary = self.primary_slot(recovered);
        let incarnation_max = recovered.incarnation.saturating_add(INCARNATIONS_LATER_MAX);
        for (location, opened) in self.open_others(recovered).await? {
            if Some(location.slot) == primary {
                continue;
            }
            let Ok(store) = opened else { continue };
            let search = match BackupSearch::run(self.env, &*store, root, self.exclusions, trust).await {
                Ok(search) => search,
                Err(failure) => {
                    self.opened.retain(|(other, _)| *other != location);
                    self.opened.push((location, Err(failure)));
                    continue;
                }
            };
            // The new cluster would not write to a copy that has a backup of a later incarnation.
            let incarnations =
                search.heads.iter().filter_map(|(path, _)| object_name_of(path)).map(|name| name.lease.incarnation);
            recovered.incarnation = incarnations
                .filter(|incarnation| *incarnation <= incarnation_max)
                .fold(recovered.incarnation, u32::max);
            if let Some(newer) = search.newest.filter(|found| found.is_later_state_of(recovered)) {
                recovered.replace_backup(newer);
            }
        }
        Ok(())
    }

    /// The locations that the operator has left out by name.
    pub fn excluded_locations(&self, recovered: &RecoveredCluster) -> Result<Vec<Location>, Failure> {
        let source = self.given_slot(recovered)?;
        let mut locations = self.locations(recovered);
        locations.retain(|location| self.is_excluded(location));
        match locations.iter().find(|location| Some(location.slot) == source) {
            Some(location) => Err(Failure::invalid(format!(
                "--without names {:?}, which is the location that this command reads: give the address of another one",
                location.storage.name
            ))),
            None => Ok(locations),
        }
    }

    /// Counts the snapshots that only the other locations have. The items must be complete by now.
    pub async fn compare(&mut self, recovered: &RecoveredCluster) -> Result<Vec<OtherLocation>, Failure> {
        let primary = self.primary_slot(recovered);
        let mut others = Vec::new();
        for (location, opened) in self.open_others(recovered).await? {
            let counted = match opened {
                Ok(store) => self.count_newer(recovered, &*store).await,
                Err(failure) => Err(failure),
            };
            let was_primary = Some(location.slot) == primary;
            let (newer, unreachable) = match counted {
                Ok(count) => (count, None),
                Err(failure) if was_primary => (0, Some(failure.message)),
                Err(failure) => (self.count_recorded(recovered, location.slot), Some(failure.message)),
            };
            others.push(OtherLocation { location, was_primary, newer_snapshots: newer, unreachable });
        }
        Ok(others)
    }

    /// Counts the snapshots that `store` has and the rebuilt cluster would lack. Each client that only this location
    /// knows counts as one snapshot.
    async fn count_newer(&self, recovered: &RecoveredCluster, store: &dyn ObjectStore) -> Result<usize, Failure> {
        let incarnation_max = recovered.incarnation.saturating_add(INCARNATIONS_LATER_MAX);
        let later =
            later_commits::find(store, self.repository, &recovered.items, &*self.env.clock, incarnation_max).await?;
        let new_clients =
            later.unknown_clients.iter().filter(|client| !recovered.unknown_clients.contains(&client.to_string()));

        let commits = lagging::list_object_names(store, "client").await?;
        let absent = recovered.absent_snapshots.iter().filter(|snapshot| commits.contains(&snapshot.commit.object));
        Ok(later.snapshot_count + new_clients.count() + absent.count())
    }

    /// Opens the locations other than the given one, except those that are left out.
    async fn open_others(&mut self, recovered: &RecoveredCluster) -> Result<Vec<(Location, OpenedStore)>, Failure> {
        let source = self.given_slot(recovered)?;
        let mut others = self.locations(recovered);
        others.retain(|location| Some(location.slot) != source && !self.is_excluded(location));

        let mut unopened = others.clone();
        unopened.retain(|location| self.opened.iter().all(|(known, _)| known != location));
        let stores = join_all(unopened.iter().map(|location| self.open(recovered, location))).await;
        self.opened.extend(unopened.into_iter().zip(stores));
        Ok(self.opened.iter().filter(|(location, _)| others.contains(location)).cloned().collect())
    }

    /// Opens a location with the lost orchestrators' credential, and checks that it holds the repository.
    async fn open(&self, recovered: &RecoveredCluster, location: &Location) -> OpenedStore {
        let secret = recovered.secrets.get(&location.credential_id());
        let secret = secret.ok_or_else(|| Failure::not_found("the ledger backup has no credential for it"))?;
        let credential: StorageCredential = codec::decode("storage credential", secret.secret())?;
        let store = self.env.storages.store(&location.storage, &credential).map_err(storage_failure)?;

        let marker = tokio::time::timeout(LOCATION_TIMEOUT, self.read_marker(&*store)).await;
        let repository = marker.map_err(|_| Failure::retry("it does not answer"))??;
        if repository == self.repository { Ok(store) } else { Err(Failure::invalid("it holds another repository")) }
    }

    async fn read_marker(&self, store: &dyn ObjectStore) -> Result<RepositoryId, Failure> {
        for _ in 1..ATTEMPTS {
            match read_marker_once(store).await? {
                Err(failure) if failure.code == Code::Retry => self.env.clock.sleep(RETRY_DELAY).await,
                read => return read,
            }
        }
        read_marker_once(store).await?
    }

    fn is_excluded(&self, location: &Location) -> bool {
        self.exclusions.storages.contains(&location.storage.name)
    }

    fn locations(&self, recovered: &RecoveredCluster) -> Vec<Location> {
        recovered.records.storage(&self.repository).map(Storage::locations).unwrap_or_default()
    }

    fn primary_slot(&self, recovered: &RecoveredCluster) -> Option<Slot> {
        recovered.records.storage(&self.repository).map(|storage| storage.primary().slot)
    }

    /// The slot of the given location.
    fn given_slot(&self, recovered: &RecoveredCluster) -> Result<Option<Slot>, Failure> {
        let Some(storage) = recovered.records.storage(&self.repository) else { return Ok(None) };
        let promoted = recovered.promote_given_copy(storage, self.given, self.env.clock.now())?;
        Ok(Some(promoted.as_ref().unwrap_or(storage).primary().slot))
    }
}

impl RecoveredCluster {
    /// Whether this backup is a later state of the same ledger. That of another incarnation may be from a drill.
    fn is_later_state_of(&self, other: &Self) -> bool {
        self.backup_name.lease.incarnation == other.backup_name.lease.incarnation
            && self.backup_name.lease >= other.backup_name.lease
            && self.keyset.0 >= other.keyset.0
            && self.backed_up_at > other.backed_up_at
    }
}
