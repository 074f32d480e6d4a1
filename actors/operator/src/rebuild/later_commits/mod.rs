//! Recovers snapshots that were committed after the ledger backup was written, by listing the storage.
//!
//! Invariant: a recovered commit is signed by its client and follows the client's chain in the backup. It is unknown
//! whether the lost log accepted it, or what a gap held; an extra snapshot is better than a lost one.

#[cfg(test)]
pub(super) mod tests;

use std::collections::{BTreeMap, BTreeSet};

use actors_net::unreadable::GIVE_UP_AFTER;
use control::commits::chain::{self, commits_after_tip};
use env::{Clock, ObjectStore};
use futures_util::future::join_all;
use protocol::{
    failure::{Code, Failure},
    format::commit::{CommitBody, CommitObject},
    ids::{ClientId, LeaseId, PublicKey, RepositoryId},
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::{Enrollment, Floor, SnapshotRecord, ledger::Item},
};

use super::objects::{self, storage_failure};

/// Commits that are read at the same time: a large fleet makes tens of thousands between two
/// backups of its ledger, and a storage takes some time for each.
const READS_AT_ONCE: usize = 16;
/// The number of known commits to read when testing whether a storage denies everything.
const KNOWN_READ: usize = 4;

/// The result of scanning one storage.
#[derive(Default)]
pub struct LaterCommits {
    /// The highest incarnation that any name bears.
    pub highest_incarnation: u32,
    /// The number of recovered snapshots.
    pub snapshot_count: usize,
    /// Clients that are not in the backup.
    pub unknown_clients: BTreeSet<ClientId>,
    /// Names of clients with commits under later keys than it has.
    pub rekeyed_clients: BTreeSet<String>,
    /// Commits that cannot be read.
    pub damaged: Vec<String>,
    /// Commits without a record that were not read, because a floor covers them.
    pub below_floor: Vec<(ClientId, ObjectName)>,
    items: Vec<Item>,
    /// The chains that gained a snapshot.
    extended_chains: BTreeSet<(ClientId, RepositoryId)>,
}

impl LaterCommits {
    /// The recovered snapshots and their segments.
    pub fn items(&self) -> &[Item] {
        &self.items
    }

    /// Appends the recovered items to those of the ledger backup.
    pub fn add_to(self, items: &mut Vec<Item>) {
        // A commit adopts the uncommitted leases before it, but only those of its own repository.
        items.retain(|item| match item {
            Item::Left { client, repository, .. } => !self.extended_chains.contains(&(*client, *repository)),
            _ => true,
        });
        items.extend(self.items);
    }
}

/// Scans the clients' commits. Names with an incarnation above `incarnation_max` are ignored.
#[env::boxed]
pub async fn find(
    store: &dyn ObjectStore,
    repository: RepositoryId,
    items: &[Item],
    clock: &dyn Clock,
    incarnation_max: u32,
) -> Result<LaterCommits, Failure> {
    let mut scan = CommitScan::new(repository, items);
    let unrecorded = scan.list_unrecorded(store, incarnation_max).await?;
    scan.read_commits(store, clock, unrecorded).await?;
    Ok(scan.finish(clock))
}

/// A commit object that the ledger backup has no record of: its path, its name and its client.
type UnrecordedCommit<'a> = (String, ObjectName, &'a Enrollment);

/// The ledger backup's state of one repository, and the results of scanning that repository so far.
struct CommitScan<'a> {
    repository: RepositoryId,
    clients: BTreeMap<ClientId, &'a Enrollment>,
    /// The commit keys in each client's key history.
    commit_keys: BTreeMap<ClientId, Vec<PublicKey>>,
    /// Each client's newest snapshot in the backup.
    newest_snapshots: BTreeMap<ClientId, &'a SnapshotRecord>,
    floors: BTreeMap<ClientId, Floor>,
    /// Each client's leases that ended without a commit.
    uncommitted_leases: BTreeMap<ClientId, Vec<LeaseId>>,
    /// The commit objects that have a record, or were read.
    known_commits: BTreeSet<ObjectKey>,
    /// The valid commits that have no record.
    candidates: BTreeMap<ClientId, Vec<SnapshotRecord>>,
    result: LaterCommits,
}

impl<'a> CommitScan<'a> {
    fn new(repository: RepositoryId, items: &'a [Item]) -> Self {
        let mut scan = Self {
            repository,
            clients: BTreeMap::new(),
            commit_keys: BTreeMap::new(),
            newest_snapshots: BTreeMap::new(),
            floors: BTreeMap::new(),
            uncommitted_leases: BTreeMap::new(),
            known_commits: BTreeSet::new(),
            candidates: BTreeMap::new(),
            result: LaterCommits::default(),
        };
        for item in items {
            match item {
                Item::Tenure(client, tenure) => scan.commit_keys.entry(*client).or_default().push(tenure.keys.commit),
                Item::Client { enrollment, .. } => _ = scan.clients.insert(enrollment.client, enrollment),
                Item::Snapshot(snapshot) if snapshot.repository == repository => {
                    scan.known_commits.insert(ObjectPrefix::Snapshot(snapshot.client).object(snapshot.commit.object));
                    scan.newest_snapshots.insert(snapshot.client, snapshot);
                }
                Item::Floor { client, repository: stored_in, floor } if *stored_in == repository => {
                    scan.floors.insert(*client, *floor);
                }
                Item::Left { client, repository: stored_in, lease } if *stored_in == repository => {
                    scan.uncommitted_leases.entry(*client).or_default().push(*lease);
                }
                _ => {}
            }
        }
        scan
    }

    /// Lists the commit objects, and returns those that must be read.
    async fn list_unrecorded(
        &mut self,
        store: &dyn ObjectStore,
        incarnation_max: u32,
    ) -> Result<Vec<UnrecordedCommit<'a>>, Failure> {
        let mut unrecorded = Vec::new();
        for (path, _) in store.list("client").await.map_err(storage_failure)? {
            let Some(key) = path.parse::<ObjectKey>().ok().filter(|key| key.name.lease.incarnation <= incarnation_max)
            else {
                continue;
            };
            self.result.highest_incarnation = self.result.highest_incarnation.max(key.name.lease.incarnation);
            let ObjectPrefix::Snapshot(client) = key.prefix else { continue };
            let Some(&enrollment) = self.clients.get(&client) else {
                self.result.unknown_clients.insert(client);
                continue;
            };
            if self.known_commits.contains(&key) {
                continue;
            }
            if self.floors.get(&client).is_some_and(|floor| floor.covers(key.name.lease)) {
                self.result.below_floor.push((client, key.name));
            } else {
                unrecorded.push((path, key.name, enrollment));
            }
        }
        Ok(unrecorded)
    }

    /// Reads commit objects. Denied reads are retried once after a long delay, in case a setting is being fixed.
    async fn read_commits(
        &mut self,
        store: &dyn ObjectStore,
        clock: &dyn Clock,
        mut unread: Vec<UnrecordedCommit<'a>>,
    ) -> Result<(), Failure> {
        for is_last_attempt in [false, true] {
            let mut denied = Vec::new();
            let mut denial = None;
            for batch in unread.chunks(READS_AT_ONCE) {
                let results = join_all(batch.iter().map(|(path, ..)| objects::read_verified(store, path, clock))).await;
                for ((path, name, enrollment), result) in batch.iter().zip(results) {
                    match result {
                        Ok(bytes) => self.add_commit(enrollment, *name, &bytes),
                        Err(failure) if failure.code == Code::Corrupt => self.result.damaged.push(path.clone()),
                        Err(failure) if failure.code == Code::Invalid => {
                            denial = Some(failure);
                            denied.push((path.clone(), *name, *enrollment));
                        }
                        Err(failure) => return Err(failure),
                    }
                }
            }

            unread = denied;
            let Some(failure) = denial else { break };
            // Single objects may be archived or re-encrypted. If all are denied, access must be fixed first.
            if !can_read_any(store, &self.known_commits).await {
                return Err(failure);
            }
            if !is_last_attempt {
                clock.sleep(GIVE_UP_AFTER).await;
            }
        }
        self.result.damaged.extend(unread.into_iter().map(|(path, ..)| path));
        Ok(())
    }

    /// Makes a commit object a candidate, if its client has signed it for this repository and lease.
    fn add_commit(&mut self, enrollment: &Enrollment, name: ObjectName, bytes: &[u8]) {
        let client = enrollment.client;
        self.known_commits.insert(ObjectPrefix::Snapshot(client).object(name));
        let keys = self.commit_keys.get(&client).map_or(std::slice::from_ref(&enrollment.keys.commit), Vec::as_slice);
        let Ok(body) = CommitObject::verify(bytes, keys) else {
            let certified = CommitBody::verify_self_certified(bytes, &client);
            if certified.is_ok_and(|(_, certificate)| certificate.number > enrollment.certificate_number) {
                self.result.rekeyed_clients.insert(enrollment.name.clone());
            }
            return;
        };

        let Some(record) = chain::record_of(&body, name, enrollment, self.repository) else { return };
        self.candidates.entry(client).or_default().push(record);
    }

    /// Turns the candidates that continue each client's chain into items.
    fn finish(self, clock: &dyn Clock) -> LaterCommits {
        let Self {
            repository, clients, newest_snapshots: tips, mut uncommitted_leases, candidates, mut result, ..
        } = self;
        for (client, commits) in candidates {
            let tip = tips.get(&client).copied();
            let Some(domain) = clients.get(&client).map(|enrollment| enrollment.domain) else { continue };
            let mut latest = tip.map(|tip| tip.at).unwrap_or_default();
            for record in commits_after_tip(tip, commits, clock.now()) {
                let own =
                    record.commit.segments.iter().map(|name| Item::Own { repository, domain, client, name: *name });
                let own: Vec<Item> = own.collect();
                // Uncommitted leases that ended after the backup are unknown.
                let adopted = uncommitted_leases.remove(&client).unwrap_or_default();
                // The client's clock may have been wrong.
                latest = latest.max(record.at).min(clock.now());
                result.items.push(Item::Snapshot(SnapshotRecord { at: latest, adopted, ..record }));
                result.items.extend(own);
                result.snapshot_count += 1;
                result.extended_chains.insert((client, repository));
            }
        }
        result
    }
}

/// Whether the storage can read at least one of the newest of these commits.
async fn can_read_any(store: &dyn ObjectStore, known: &BTreeSet<ObjectKey>) -> bool {
    let mut newest: Vec<&ObjectKey> = known.iter().collect();
    newest.sort_unstable_by_key(|key| std::cmp::Reverse(key.name));
    for key in newest.into_iter().take(KNOWN_READ) {
        if store.get_range(&key.to_string(), 0..1).await.is_ok() {
            return true;
        }
    }
    false
}
