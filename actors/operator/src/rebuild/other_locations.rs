//! Compares the location that a rebuild reads with the storage's other locations, which may be newer.
//!
//! Invariant: nothing is written to them, and one that does not answer fails nothing here. A former primary may be in
//! an attacker's hands, so its ledger backups are never used.

use std::{sync::Arc, time::Duration};

use actors_net::Trust;
use control::copies::{Holdings, Restorable};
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
    INCARNATIONS_LATER_MAX, Remains, Without, lagging, later_commits,
    objects::{named, unusable},
    search::Search,
};
use crate::{PAUSE, storages_and_tokens::marked};

/// The time for which a location is waited for. After a fire, most of them never answer.
const TIMEOUT: Duration = Duration::from_secs(15);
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
    pub newer: usize,
    /// The reason why it could not be read. `newer_snapshots` then comes from the ledger backup's record of its last
    /// round.
    pub unreachable: Option<String>,
}

type Opened = Result<Arc<dyn ObjectStore>, Failure>;

/// The comparison for one rebuild. It tries to reach each location only once.
pub struct Survey<'a> {
    env: &'a Env,
    repository: RepositoryId,
    /// The address and the credential that the operator gave.
    given: (&'a Storage, &'a StorageCredential),
    without: &'a Without,
    opened: Vec<(Location, Opened)>,
}

impl<'a> Survey<'a> {
    pub fn new(
        env: &'a Env,
        repository: RepositoryId,
        given: (&'a Storage, &'a StorageCredential),
        exclusions: &'a Without,
    ) -> Self {
        Self { env, repository, given, without: exclusions, opened: Vec::new() }
    }

    /// The number of absent snapshots that a copy could restore according to the ledger backup.
    fn count_recorded(&self, recovered: &Remains, slot: Slot) -> usize {
        let Some(state) = recovered.location_states.get(&(self.repository, slot)) else { return 0 };
        let holdings = Holdings::of(state);
        recovered.absent.iter().filter(|snapshot| holdings.restorable(snapshot, snapshot.at) == Restorable::Yes).count()
    }

    /// Continues with the newest ledger backup in any copy. A disk's may lack the revocations since its last round.
    pub async fn take_newest_backup(
        &mut self,
        recovered: &mut Remains,
        root: &Signer,
        trust: &Trust,
    ) -> Result<(), Failure> {
        let primary = self.primary(recovered);
        let incarnation_max = recovered.incarnation.saturating_add(INCARNATIONS_LATER_MAX);
        for (location, opened) in self.open_others(recovered).await? {
            if Some(location.slot) == primary {
                continue;
            }
            let Ok(store) = opened else { continue };
            let search = match Search::of(self.env, &*store, root, self.without, trust).await {
                Ok(search) => search,
                Err(failure) => {
                    self.opened.retain(|(other, _)| *other != location);
                    self.opened.push((location, Err(failure)));
                    continue;
                }
            };
            // The new cluster would not write to a copy that has a backup of a later incarnation.
            let incarnations =
                search.heads.iter().filter_map(|(path, _)| named(path)).map(|name| name.lease.incarnation);
            recovered.incarnation = incarnations
                .filter(|incarnation| *incarnation <= incarnation_max)
                .fold(recovered.incarnation, u32::max);
            if let Some(newer) = search.found.filter(|found| found.continues(recovered)) {
                recovered.replace_backup(newer);
            }
        }
        Ok(())
    }

    /// The locations that the operator has left out by name.
    pub fn left_out(&self, recovered: &Remains) -> Result<Vec<Location>, Failure> {
        let source = self.source(recovered)?;
        let mut locations = self.locations(recovered);
        locations.retain(|location| self.is_left_out(location));
        match locations.iter().find(|location| Some(location.slot) == source) {
            Some(location) => Err(Failure::invalid(format!(
                "--without names {:?}, which is the location that this command reads: give the address of another one",
                location.storage.name
            ))),
            None => Ok(locations),
        }
    }

    /// Counts the snapshots that only the other locations have. The items must be complete by now.
    pub async fn compare(&mut self, recovered: &Remains) -> Result<Vec<OtherLocation>, Failure> {
        let primary = self.primary(recovered);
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
            others.push(OtherLocation { location, was_primary, newer, unreachable });
        }
        Ok(others)
    }

    /// Counts the snapshots that `store` has and the rebuilt cluster would lack. Each client that only this location
    /// knows counts as one snapshot.
    async fn count_newer(&self, recovered: &Remains, store: &dyn ObjectStore) -> Result<usize, Failure> {
        let incarnation_max = recovered.incarnation.saturating_add(INCARNATIONS_LATER_MAX);
        let later =
            later_commits::find(store, self.repository, &recovered.items, &*self.env.clock, incarnation_max).await?;
        let new_clients = later.unknown.iter().filter(|client| !recovered.unknown.contains(&client.to_string()));

        let commits = lagging::names(store, "client").await?;
        let absent = recovered.absent.iter().filter(|snapshot| commits.contains(&snapshot.commit.object));
        Ok(later.snapshots + new_clients.count() + absent.count())
    }

    /// Opens the locations other than the given one, except those that are left out.
    async fn open_others(&mut self, recovered: &Remains) -> Result<Vec<(Location, Opened)>, Failure> {
        let source = self.source(recovered)?;
        let mut others = self.locations(recovered);
        others.retain(|location| Some(location.slot) != source && !self.is_left_out(location));

        let mut unopened = others.clone();
        unopened.retain(|location| self.opened.iter().all(|(known, _)| known != location));
        let stores = join_all(unopened.iter().map(|location| self.open(recovered, location))).await;
        self.opened.extend(unopened.into_iter().zip(stores));
        Ok(self.opened.iter().filter(|(location, _)| others.contains(location)).cloned().collect())
    }

    /// Opens a location with the lost orchestrators' credential, and checks that it holds the repository.
    async fn open(&self, recovered: &Remains, location: &Location) -> Opened {
        let secret = recovered.secrets.get(&location.secret());
        let secret = secret.ok_or_else(|| Failure::not_found("the ledger backup has no credential for it"))?;
        let credential: StorageCredential = codec::decode("storage credential", secret.secret())?;
        let store = self.env.storages.store(&location.storage, &credential).map_err(unusable)?;

        let marker = tokio::time::timeout(TIMEOUT, self.read_marker(&*store)).await;
        let repository = marker.map_err(|_| Failure::retry("it does not answer"))??;
        if repository == self.repository { Ok(store) } else { Err(Failure::invalid("it holds another repository")) }
    }

    async fn read_marker(&self, store: &dyn ObjectStore) -> Result<RepositoryId, Failure> {
        for _ in 1..ATTEMPTS {
            match marked(store).await? {
                Err(failure) if failure.code == Code::Retry => self.env.clock.sleep(PAUSE).await,
                read => return read,
            }
        }
        marked(store).await?
    }

    fn is_left_out(&self, location: &Location) -> bool {
        self.without.storages.contains(&location.storage.name)
    }

    fn locations(&self, recovered: &Remains) -> Vec<Location> {
        recovered.records.storage(&self.repository).map(Storage::locations).unwrap_or_default()
    }

    fn primary(&self, recovered: &Remains) -> Option<Slot> {
        recovered.records.storage(&self.repository).map(|storage| storage.primary().slot)
    }

    /// The slot of the given location.
    fn source(&self, recovered: &Remains) -> Result<Option<Slot>, Failure> {
        let Some(storage) = recovered.records.storage(&self.repository) else { return Ok(None) };
        let promoted = recovered.promote(storage, self.given, self.env.clock.now())?;
        Ok(Some(promoted.as_ref().unwrap_or(storage).primary().slot))
    }
}

impl Remains {
    /// Whether this backup is a later state of the same ledger. That of another incarnation may be from a drill.
    fn continues(&self, other: &Self) -> bool {
        self.backup.lease.incarnation == other.backup.lease.incarnation
            && self.backup.lease >= other.backup.lease
            && self.keyset.0 >= other.keyset.0
            && self.at > other.at
    }
}
