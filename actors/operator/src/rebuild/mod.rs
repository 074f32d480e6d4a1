//! Rebuilds a lost cluster on new orchestrators from its ledger backup.
//!
//! An incarnation is one life of the ledger: each rebuild starts a higher one, and object names include its number.
//!
//! Invariant: a rebuild can be interrupted at any step and repeated. It trusts only data signed by the root or by an
//! orchestrator in a root-signed keyset. Commits outside the backup need their client's signature.

mod backup;
mod fleet;
mod floors;
mod lagging;
mod later_commits;
mod location;
mod new_cluster;
mod objects;
mod other_locations;
mod promotion;
mod pruned;
mod relocation;
mod rollback;

mod search;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use actors_net::TrustAnchors;
use control::{Ledger, RecordSet};
use env::{Env, ObjectStore};
use protocol::{
    codec,
    crypto::sign::Signer,
    failure::{Code, Failure},
    ids::RepositoryId,
    names::ObjectName,
    record::{Admin, Committed, Keyset, Location, SecretId, Slot, Storage, StorageCredential, StorageFlag, TunnelUrl},
    replicated::{LocationState, PruneOptions, SnapshotRecord, ledger::Item},
    time::UnixMillis,
};

use self::{
    location::RecordedLocation,
    objects::{object_name_of, storage_failure},
    other_locations::LocationComparison,
    rollback::LedgerBackups,
    search::BackupSearch,
};
pub use self::{location::is_local_endpoint, new_cluster::find_surviving_orchestrator, other_locations::OtherLocation};
use super::{ClusterRoster, storages_and_tokens::read_marker_once};

/// The most incarnations accepted beyond a backup's. Without a limit, write access to the storage would be enough to
/// exhaust the counter with one object name.
const INCARNATIONS_LATER_MAX: u32 = 1000;
/// The number of attempts to read a marker, and the delay between them.
const MARKER_READS: usize = 5;
const MARKER_RETRY_DELAY: Duration = Duration::from_secs(3);

/// A storage, and the secret of its credential.
type StorageWithSecret = (Storage, Option<Committed>);

/// The state of a lost cluster, as recovered from storage.
pub struct RecoveredCluster {
    /// The time of the backup.
    pub backed_up_at: UnixMillis,
    /// Its name.
    pub backup_name: ObjectName,
    /// The name of the orchestrator that wrote it.
    pub author: String,
    /// The newest keyset in it, with its number.
    pub keyset: (u64, Keyset),
    /// The incarnation that begins now.
    pub incarnation: u32,
    /// The reasons why newer backups were unusable.
    pub skipped_backups: Vec<String>,
    /// Snapshots that are in the storage and not in the backup: they were committed later.
    pub later_snapshots: usize,
    /// Clients that have something in the storage, and of whom the backup does not know:
    /// they joined later, and have to join again.
    pub unknown_clients: Vec<String>,
    /// Names of clients that got new keys after it.
    pub rekeyed_clients: Vec<String>,
    /// Commits that the storage has damaged, or does not give: if they were snapshots, these are lost.
    pub damaged_commits: Vec<String>,
    /// Whether the lost orchestrators used the credential that was given as well.
    pub has_same_credential: bool,
    /// The storage, if the lost orchestrators knew it by another address.
    pub moved_storage: Option<Storage>,
    /// The storage, if it has kept its address and has another CA.
    pub storage_with_new_ca: Option<Storage>,
    /// The storage's new record, if the location that was read is a copy, which now becomes its primary.
    pub promoted_storage: Option<Storage>,
    /// Snapshots that are in the backup and not in that copy, or in a storage that has moved. They are forgotten.
    pub absent_snapshots: Vec<SnapshotRecord>,
    /// Whether its marker is lost, or cannot be read.
    pub is_unmarked: bool,
    /// Whether the storage also has the backups of a history that a rollback of the orchestrators abandoned.
    pub was_rolled_back: bool,
    /// The other locations of the storage that was read, except those that are left out.
    pub other_locations: Vec<OtherLocation>,
    /// The locations of that storage that are left out. They leave the cluster.
    pub excluded_locations: Vec<Location>,
    /// The public address that the first new orchestrator gets.
    pub public_address: Option<TunnelUrl>,
    /// The options of each storage's weekly pruning, if it was on.
    pub prune_schedules: BTreeMap<RepositoryId, PruneOptions>,
    /// Whether the caller knows a reason why a snapshot or a pin may be missing.
    pub may_lack_backups: bool,
    /// The admins that the new keyset leaves out. Their records are signed again, and the keys of pages are withdrawn.
    pub removed_admins: Vec<Admin>,
    /// The repository of the storage that was read.
    repository: RepositoryId,
    /// That storage's new record, if `relocate` has given it another primary.
    relocated_storage: Option<Storage>,
    /// The state of each location in the backup.
    location_states: BTreeMap<(RepositoryId, Slot), LocationState>,
    records: RecordSet,
    secrets: BTreeMap<SecretId, Committed>,
    items: Vec<Item>,
}

/// Storages and backups to exclude from a rebuild.
#[derive(Debug, Clone, Default)]
pub struct RebuildExclusions {
    /// Names of storages that are lost, and of other locations of the storage that is read.
    pub storages: Vec<String>,
    /// Names of the ledger's backups.
    pub backups: Vec<ObjectName>,
}

/// The result of a rebuild.
pub struct RebuiltCluster {
    /// The roster, once everything is in force.
    pub roster: ClusterRoster,
    /// The new orchestrators' keys and addresses.
    pub trust: TrustAnchors,
}

impl RecoveredCluster {
    /// Reads the ledger backup, and later commits in all storages except those in `exclusions`. `trust` is the
    /// operator's knowledge of the cluster. Nothing is written.
    #[env::boxed]
    pub async fn read(
        env: &Env,
        storage: &Storage,
        credential: &StorageCredential,
        root: &Signer,
        exclusions: &RebuildExclusions,
        trust: &TrustAnchors,
    ) -> Result<Self, Failure> {
        let store = env.storages.store(storage, credential).map_err(storage_failure)?;
        let BackupSearch { heads, newest, skip_reasons: mut skipped } =
            BackupSearch::run(env, &*store, root, exclusions, trust).await?;
        let mut recovered = newest.ok_or_else(|| no_backup_error(storage, skipped.first()))?;
        recovered.raise_incarnation(&heads);
        let marker = read_marker(env, &*store).await?;
        let repository = recovered.identify_repository(storage, marker)?;

        let backups = LedgerBackups { store: &*store, repository, heads: &heads };
        if let Some(later) =
            Box::pin(backups.find_after_rollback(env, &recovered, (&trust.cluster(), root), exclusions)).await?
        {
            recovered.replace_backup(later);
            recovered.was_rolled_back = true;
        }
        let mut comparison = LocationComparison::new(env, repository, (storage, credential), exclusions);
        Box::pin(comparison.take_newest_backup(&mut recovered, root, trust)).await?;
        let storages = recovered.storages();
        let locations = comparison.excluded_locations(&recovered)?;
        // A name in `exclusions` that is not a location of this storage must be that of another storage.
        let names =
            exclusions.storages.iter().filter(|name| locations.iter().all(|location| location.storage.name != **name));
        let left_out: Vec<_> =
            names.map(|name| location::repository_by_name(&storages, name)).collect::<Result<_, _>>()?;
        let is_left_out = |other: &Storage| left_out.contains(&other.repository);
        let is_other = |other: &Storage| other.repository != repository && !is_left_out(other);
        if let Some(newer_skipped) = recovered.search_other_storages(env, is_other, root, exclusions, trust).await? {
            skipped = newer_skipped;
        }
        recovered.skipped_backups = skipped;
        recovered.repository = repository;
        let incarnation_max = recovered.incarnation.saturating_add(INCARNATIONS_LATER_MAX);
        for other in recovered.storages().into_iter().filter(|other| !is_left_out(other)) {
            let store = if other.repository == repository {
                recovered.promoted_storage =
                    recovered.promote_given_copy(&other, (storage, credential), env.clock.now())?;
                let record = recovered.promoted_storage.clone().unwrap_or_else(|| other.clone());
                recovered
                    .match_given_location(env, &record, (storage, credential))
                    .await
                    .unwrap_or_else(|| store.clone())
            } else {
                recovered.open_other_storage(env, &other)?
            };
            recovered.reconcile(env, &*store, &other, incarnation_max).await?;
        }

        recovered.excluded_locations = comparison.excluded_locations(&recovered)?;
        recovered.other_locations = Box::pin(comparison.compare(&recovered)).await?;
        let next_incarnation = recovered.incarnation.checked_add(1);
        recovered.incarnation =
            next_incarnation.ok_or_else(|| Failure::internal("this ledger has been rebuilt too many times"))?;
        Ok(recovered)
    }

    /// Raises the incarnation to the highest plausible one in the names of these backups.
    fn raise_incarnation(&mut self, heads: &[(String, u64)]) {
        let plausible_max = self.incarnation.saturating_add(INCARNATIONS_LATER_MAX);
        for name in heads.iter().filter_map(|(path, _)| object_name_of(path)) {
            if name.lease.incarnation <= plausible_max {
                self.incarnation = self.incarnation.max(name.lease.incarnation);
            }
        }
    }

    /// The repository that the given storage holds. Its marker decides, or its address if the marker is unusable.
    fn identify_repository(
        &mut self,
        storage: &Storage,
        marker: Result<RepositoryId, Failure>,
    ) -> Result<RepositoryId, Failure> {
        let all = self.storages();
        let failure = match marker {
            Ok(repository) if all.iter().any(|recorded| recorded.repository == repository) => return Ok(repository),
            Ok(_) => Failure::invalid("the storage's marker names a repository that is not in the ledger backup"),
            Err(failure) => failure,
        };

        self.is_unmarked = true;
        let is_there = |candidate: &Location| location::has_same_address(&candidate.storage, storage);
        let same = all.iter().find(|recorded| recorded.locations().iter().any(is_there));
        let alike = same.or_else(|| all.iter().find(|recorded| location::has_same_bucket(recorded, storage)));
        alike.map(|recorded| recorded.repository).ok_or(failure)
    }

    /// Continues with the newest backup in the storages that `is_other` accepts. The given storage may have been offline
    /// or rolled back, so others may hold a newer one, with later revocations and storage addresses.
    ///
    /// If it finds one, it returns the reasons why still newer backups in that storage were unusable.
    async fn search_other_storages(
        &mut self,
        env: &Env,
        is_other: impl Fn(&Storage) -> bool,
        root: &Signer,
        exclusions: &RebuildExclusions,
        trust: &TrustAnchors,
    ) -> Result<Option<Vec<String>>, Failure> {
        let mut skipped = None;
        let mut searched: Vec<StorageWithSecret> = Vec::new();
        let mut offline: Vec<(StorageWithSecret, Failure)> = Vec::new();
        // A newer backup can name further storages, so the list is made again after each search.
        while let Some(access) =
            self.storage_accesses().into_iter().find(|access| is_other(&access.0) && !searched.contains(access))
        {
            searched.push(access.clone());
            let search = async {
                BackupSearch::run(env, &*self.open_other_storage(env, &access.0)?, root, exclusions, trust).await
            };
            match search.await {
                Ok(search) => {
                    if let Some(newer) = search.newest.filter(|found| found.recency() > self.recency()) {
                        self.replace_backup(newer);
                        skipped = Some(search.skip_reasons);
                    }
                }
                Err(failure) => offline.push((access, failure)),
            }
        }

        // A failure counts only if the newest backup still has that address and credential.
        match offline.iter().find(|(access, _)| self.storage_accesses().contains(access)) {
            Some(((storage, _), failure)) => Err(storage_lost_error(storage, failure)),
            None => Ok(skipped),
        }
    }

    /// Adds the commits that a storage has gained since the backup, and accounts for the objects that it no longer has.
    async fn reconcile(
        &mut self,
        env: &Env,
        store: &dyn ObjectStore,
        storage: &Storage,
        incarnation_max: u32,
    ) -> Result<(), Failure> {
        let repository = storage.repository;
        let storage_lost = |failure: Failure| storage_lost_error(storage, &failure);
        let mut later_commits = later_commits::find(store, repository, &self.items, &*env.clock, incarnation_max)
            .await
            .map_err(storage_lost)?;
        self.incarnation = self.incarnation.max(later_commits.highest_incarnation);
        self.later_snapshots += later_commits.snapshot_count;
        self.unknown_clients.extend(later_commits.unknown_clients.iter().map(ToString::to_string));
        self.rekeyed_clients.extend(later_commits.rekeyed_clients.iter().cloned());
        self.damaged_commits.extend_from_slice(&later_commits.damaged);
        let covered = std::mem::take(&mut later_commits.below_floor);
        later_commits.add_to(&mut self.items);

        let domains: Vec<_> = self.records.domains().map(|domain| domain.id).collect();
        floors::lower_below_unpurged(store, repository, &domains, covered, &mut self.items)
            .await
            .map_err(storage_lost)?;
        let is_lagging = self.changed_storage().is_some_and(|changed| changed.repository == repository);
        if is_lagging {
            self.absent_snapshots = lagging::match_location(store, repository, &domains, &mut self.items).await?;
        }
        pruned::apply_prune_records(store, repository, &domains, &mut self.items).await.map_err(storage_lost)?;
        Ok(())
    }

    /// Continues with another backup, and keeps what was learned about the storage.
    fn replace_backup(&mut self, newer: Self) {
        let incarnation = self.incarnation.max(newer.incarnation);
        *self = Self { incarnation, is_unmarked: self.is_unmarked, was_rolled_back: self.was_rolled_back, ..newer };
    }

    /// Imports the recovered state into a ledger in memory, as the new orchestrators would.
    pub fn rehearse(&self, trust: &TrustAnchors) -> Result<(), Failure> {
        Ledger::new(trust.cluster(), trust.root, self.incarnation).check_import(&self.items)
    }

    /// A sort key that is greater for newer backups.
    fn recency(&self) -> (u64, UnixMillis) {
        (self.keyset.0, self.backed_up_at)
    }

    /// Opens another storage with the credential that the lost orchestrators had.
    fn open_other_storage(&self, env: &Env, other: &Storage) -> Result<Arc<dyn ObjectStore>, Failure> {
        let name = &other.name;
        let sealed = self.secrets.get(&other.credential_id()).ok_or_else(|| {
            Failure::corrupt(format!(
                "the ledger backup has no credential for {name:?}: skip that storage with --without {name}"
            ))
        })?;
        let credential: StorageCredential = codec::decode("storage credential", sealed.secret())?;
        env.storages.store(other, &credential).map_err(storage_failure)
    }

    /// Compares the `given` location with the `recorded` one, and notes a new address,
    /// CA or credential in `self`. Returns the recorded location's store if it is elsewhere and still works, and `None`
    /// if the given location is to be read.
    async fn match_given_location(
        &mut self,
        env: &Env,
        recorded: &Storage,
        (given, credential): (&Storage, &StorageCredential),
    ) -> Option<Arc<dyn ObjectStore>> {
        let secret = recorded.credential_id();
        let lost_secret = self.secrets.get(&secret).cloned();
        self.has_same_credential = !credential.is_role()
            && lost_secret.as_ref().is_some_and(|lost| lost.secret() == codec::encode(credential));
        let lost_credential =
            lost_secret.and_then(|lost| codec::decode::<StorageCredential>("storage credential", lost.secret()).ok());
        // A storage that stays where it was keeps its role, and the operator's own key is not stored.
        let committed = |mut location: Storage, used: &StorageCredential| {
            Committed::new(env.rng.array(), codec::encode(&location.credential_to_record(used)))
        };
        if !location::is_directory(given) {
            self.storage_with_new_ca = location::with_new_ca(env, recorded, given, credential).await;
        }
        let recorded = &self.storage_with_new_ca.clone().unwrap_or_else(|| recorded.clone());
        if !location::has_same_address(recorded, given) {
            let credentials: Vec<&StorageCredential> = [credential].into_iter().chain(&lost_credential).collect();
            match location::probe_recorded(env, recorded, given, &credentials, !self.is_unmarked).await {
                RecordedLocation::StillWorks(store, credential) => {
                    self.secrets.insert(secret, committed(recorded.clone(), &credential));
                    return Some(store);
                }
                RecordedLocation::UnreachableFromHere => {}
                RecordedLocation::Moved => {
                    let Storage { repository, name, flags, capacity, public, more, .. } = recorded.clone();
                    let mut moved = Storage { repository, name, flags, capacity, public, more, ..given.clone() };
                    moved.set_flag(StorageFlag::PlainHttp, given.has_flag(StorageFlag::PlainHttp));
                    moved.set_flag(StorageFlag::Role, credential.is_role());
                    self.moved_storage = Some(moved);
                    self.storage_with_new_ca = None;
                }
            }
        }
        // The operator's role says nothing about the new orchestrators, so a storage with a key keeps that.
        let has_key = lost_credential.is_some_and(|lost| !lost.is_role());
        if credential.is_role() && has_key && self.moved_storage.is_none() {
            return None;
        }
        // The operator's credential replaces that of the lost orchestrators.
        let location = self.moved_storage.as_ref().unwrap_or(recorded).clone();
        self.secrets.insert(secret, committed(location, credential));
        None
    }

    /// The storages of the cluster.
    fn storages(&self) -> Vec<Storage> {
        self.records.storages().cloned().collect()
    }

    /// Each storage with its credential.
    fn storage_accesses(&self) -> Vec<StorageWithSecret> {
        let secret = |storage: &Storage| self.secrets.get(&storage.credential_id()).cloned();
        self.records.storages().map(|storage| (storage.clone(), secret(storage))).collect()
    }

    /// The lost orchestrators' addresses.
    pub fn lost_addresses(&self) -> Vec<String> {
        self.records.roster().into_iter().map(|node| node.address).collect()
    }

    /// The number of clients.
    pub fn client_count(&self) -> usize {
        self.items.iter().filter(|item| matches!(item, Item::Client { .. })).count()
    }

    /// The number of snapshots that are not forgotten, including those committed after the backup.
    pub fn snapshot_count(&self) -> usize {
        lagging::count_listed(&self.items)
    }

    /// The listed snapshots that still have the files which a rewrite has removed from them.
    pub fn listed_originals(&self) -> Vec<SnapshotRecord> {
        lagging::listed_originals(&self.items)
    }
}

/// Reads a storage's marker, and retries after a temporary failure. The inner result is that of the last attempt.
async fn read_marker(env: &Env, store: &dyn ObjectStore) -> Result<Result<RepositoryId, Failure>, Failure> {
    let mut marker = read_marker_once(store).await?;
    for _ in 1..MARKER_READS {
        if matches!(&marker, Err(failure) if failure.code == Code::Retry) {
            env.clock.sleep(MARKER_RETRY_DELAY).await;
            marker = read_marker_once(store).await?;
        }
    }
    Ok(marker)
}

/// The error for a storage without a usable ledger backup. `skipped` is the reason why its newest one is unusable.
fn no_backup_error(storage: &Storage, skipped: Option<&String>) -> Failure {
    let advice = match skipped {
        Some(why) => format!(" The newest cannot be used: {why}."),
        None => " Use --prefix to name the part of the bucket that contains `cluster` and `domain`. If its \
                 objects were deleted, bring them back first with `nuthatch storage undelete --endpoint URL`, \
                 or on the built-in storage with `nuthatch node restore-trash`. If the storage has a copy, \
                 you can rebuild from that location instead."
            .into(),
    };
    Failure::not_found(format!(
        "{}/{} holds no readable ledger backup of this cluster.{advice}",
        storage.bucket, storage.prefix
    ))
}

/// The error for a storage that cannot be read, with the advice to exclude it.
fn storage_lost_error(other: &Storage, failure: &Failure) -> Failure {
    let name = &other.name;
    let copies = other.copies().into_iter().map(|copy| {
        format!(". Its copy {:?} may still have its data, and can be promoted after the rebuild", copy.storage.name)
    });
    let copies: String = copies.collect();
    Failure::new(
        failure.code,
        format!(
            "{name}: {failure}{copies}; if the storage {name:?} is also lost, add --without {name}. Snapshots stored \
             there after the ledger backup was written will then be missing from the ledger"
        ),
    )
}
