//! Recovers snapshots that were committed after the ledger backup was written, by listing the storage.
//!
//! Invariant: a recovered commit is signed by its client and follows the client's chain in the backup. It is unknown
//! whether the lost log accepted it, or what a gap held; an extra snapshot is better than a lost one.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use actors_net::unreadable::UNREAD_MIN;
use control::commits::chain::{self, Dates};
use env::{Clock, ObjectStore};
use futures_util::future::join_all;
use protocol::{
    failure::{Code, Failure},
    format::commit::{CommitBody, CommitObject},
    ids::{ClientId, LeaseId, PublicKey, RepositoryId, SnapshotId},
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::{Enrollment, Floor, SnapshotRecord, ledger::Item},
    time::UnixMillis,
};

use super::objects::{self, unusable};

/// Commits that are read at the same time: a large fleet makes tens of thousands between two
/// backups of its ledger, and a storage takes some time for each.
const READS_AT_ONCE: usize = 16;
/// The largest accepted gap in sequence numbers, so that a malicious client cannot exhaust the counter.
const GAP_MAX: u64 = 1 << 20;
/// The number of known commits to read when testing whether a storage denies everything.
const KNOWN_READ: usize = 4;

/// The result of scanning one storage.
#[derive(Default)]
pub struct Roots {
    /// The highest incarnation that any name bears.
    pub incarnation: u32,
    /// The number of recovered snapshots.
    pub snapshots: usize,
    /// Clients that are not in the backup.
    pub unknown: BTreeSet<ClientId>,
    /// Names of clients with commits under later keys than it has.
    pub succeeded: BTreeSet<String>,
    /// Commits that cannot be read.
    pub damaged: Vec<String>,
    /// Commits without a record that were not read, because a floor covers them.
    pub covered: Vec<(ClientId, ObjectName)>,
    items: Vec<Item>,
    /// The chains that gained a snapshot.
    gained: BTreeSet<(ClientId, RepositoryId)>,
}

impl Roots {
    /// The recovered snapshots and their segments.
    pub fn items(&self) -> &[Item] {
        &self.items
    }

    /// Adds what was found to what the backup holds.
    pub fn add_to(self, items: &mut Vec<Item>) {
        // A commit adopts the uncommitted leases before it, but only those of its own repository.
        items.retain(|item| match item {
            Item::Left { client, repository, .. } => !self.gained.contains(&(*client, *repository)),
            _ => true,
        });
        items.extend(self.items);
    }
}

/// Scans the clients' commits. Names with an incarnation above `last` are ignored.
pub async fn find(
    store: &dyn ObjectStore,
    repository: RepositoryId,
    items: &[Item],
    clock: &dyn Clock,
    last: u32,
) -> Result<Roots, Failure> {
    let mut clients: BTreeMap<ClientId, &Enrollment> = BTreeMap::new();
    let mut tips: BTreeMap<ClientId, &SnapshotRecord> = BTreeMap::new();
    let mut known = BTreeSet::new();
    let mut floors: BTreeMap<ClientId, Floor> = BTreeMap::new();
    let mut left: BTreeMap<ClientId, Vec<LeaseId>> = BTreeMap::new();
    let mut earlier: BTreeMap<ClientId, Vec<PublicKey>> = BTreeMap::new();
    for item in items {
        match item {
            Item::Tenure(client, tenure) => earlier.entry(*client).or_default().push(tenure.keys.commit),
            Item::Client { enrollment, .. } => _ = clients.insert(enrollment.client, enrollment),
            Item::Snapshot(snapshot) if snapshot.repository == repository => {
                known.insert(ObjectPrefix::Snapshot(snapshot.client).object(snapshot.commit.object));
                tips.insert(snapshot.client, snapshot);
            }
            Item::Floor { client, repository: at, floor } if *at == repository => _ = floors.insert(*client, *floor),
            Item::Left { client, repository: at, lease } if *at == repository => {
                left.entry(*client).or_default().push(*lease);
            }
            _ => {}
        }
    }
    let mut roots = Roots::default();
    let mut candidates: BTreeMap<ClientId, Vec<SnapshotRecord>> = BTreeMap::new();
    let mut later: Vec<(String, ObjectName, &Enrollment)> = Vec::new();
    for (path, _) in store.list("client").await.map_err(unusable)? {
        let Some(key) = path.parse::<ObjectKey>().ok().filter(|key| key.name.lease.incarnation <= last) else {
            continue;
        };
        roots.incarnation = roots.incarnation.max(key.name.lease.incarnation);
        let ObjectPrefix::Snapshot(client) = key.prefix else { continue };
        let Some(enrollment) = clients.get(&client) else {
            roots.unknown.insert(client);
            continue;
        };
        if known.contains(&key) {
            continue;
        }
        if floors.get(&client).is_some_and(|floor| floor.covers(key.name.lease)) {
            roots.covered.push((client, key.name));
        } else {
            later.push((path, key.name, enrollment));
        }
    }
    // Retry denied reads once after a long pause, in case a setting is being fixed.
    for is_last in [false, true] {
        let mut again = Vec::new();
        let mut refused = None;
        for some in later.chunks(READS_AT_ONCE) {
            let all_read = join_all(some.iter().map(|(path, ..)| objects::read(store, path, clock))).await;
            for ((path, name, enrollment), read) in some.iter().zip(all_read) {
                let bytes = match read {
                    Ok(bytes) => bytes,
                    Err(failure) if failure.code == Code::Corrupt => {
                        roots.damaged.push(path.clone());
                        continue;
                    }
                    Err(failure) if failure.code == Code::Invalid => {
                        refused = Some(failure);
                        again.push((path.clone(), *name, *enrollment));
                        continue;
                    }
                    Err(failure) => return Err(failure),
                };
                known.insert(ObjectPrefix::Snapshot(enrollment.client).object(*name));
                // Only a commit that its client signed is a snapshot.
                let keys = earlier
                    .get(&enrollment.client)
                    .map_or(std::slice::from_ref(&enrollment.keys.commit), Vec::as_slice);
                let Ok(body) = CommitObject::open(&bytes, keys) else {
                    let later = CommitBody::with_key_certificate(&bytes, &enrollment.client);
                    if later.is_ok_and(|(_, key_certificate)| key_certificate.number > enrollment.certificate_number) {
                        roots.succeeded.insert(enrollment.name.clone());
                    }
                    continue;
                };
                let its = (enrollment.client, repository, enrollment.domain, name.lease);
                // The ledger enforces the same rule.
                let is_own = body.segments.iter().all(|segment| segment.lease == name.lease);
                if (body.client, body.repository, body.domain, body.lease) == its && is_own {
                    let found = SnapshotRecord {
                        id: SnapshotId(name.hash.0),
                        client: enrollment.client,
                        repository,
                        at: body.at,
                        epoch: 0,
                        commit: body.facts(*name),
                        adopted: Vec::new(),
                        more: Default::default(),
                    };
                    candidates.entry(enrollment.client).or_default().push(found.with_imported(body.imported()));
                }
            }
        }
        later = again;
        let Some(failure) = refused else { break };
        // Single objects may be archived or re-encrypted. If all are denied, access must be fixed first.
        if !gives_any(store, &known).await {
            return Err(failure);
        }
        if !is_last {
            clock.sleep(UNREAD_MIN).await;
        }
    }
    roots.damaged.extend(later.into_iter().map(|(path, ..)| path));
    for (client, commits) in candidates {
        let tip = tips.remove(&client);
        let Some(domain) = clients.get(&client).map(|enrollment| enrollment.domain) else { continue };
        let mut latest = tip.map(|tip| tip.at).unwrap_or_default();
        for found in after(tip, commits, clock.now()) {
            let own = found.commit.segments.iter().map(|name| Item::Own { repository, domain, client, name: *name });
            let own: Vec<Item> = own.collect();
            // Uncommitted leases that ended after the backup are unknown.
            let adopted = left.remove(&client).unwrap_or_default();
            // The client's clock may have been wrong.
            latest = latest.max(found.at).min(clock.now());
            roots.items.push(Item::Snapshot(SnapshotRecord { at: latest, adopted, ..found }));
            roots.items.extend(own);
            roots.snapshots += 1;
            roots.gained.insert((client, repository));
        }
    }
    Ok(roots)
}

/// The commits that come after the last snapshot in the backup, in their order. Some between may be lost.
fn after(tip: Option<&SnapshotRecord>, mut commits: Vec<SnapshotRecord>, now: UnixMillis) -> Vec<SnapshotRecord> {
    let tip_id = tip.map(|tip| tip.id);
    let tip_sequence = tip.map_or(0, |tip| tip.commit.sequence);
    commits.retain(|found| tip.is_none_or(|tip| tip.commit.lease != found.commit.lease));
    commits.extend(tip.cloned());
    // A rolled-back ledger grants leases again, so they alone give no order. The cluster's time in a commit is
    // encrypted.
    let sorted = chain::sorted(commits, &Dates { now, ..Dates::default() });

    let mut chain: Vec<SnapshotRecord> = Vec::new();
    for found in sorted.into_iter().rev().take_while(|found| Some(found.id) != tip_id) {
        let commit = &found.commit;
        // A client's leases do not overlap. If a later commit builds on an earlier snapshot, the commits in between
        // were never accepted, or only by a ledger that was lost.
        let is_before = chain.last().is_none_or(|next| match next.commit.sequence.checked_sub(commit.sequence) {
            None | Some(0) => false,
            Some(1) => next.commit.previous == Some(found.id),
            Some(_) => true,
        });
        let is_after = match commit.sequence.checked_sub(tip_sequence) {
            None | Some(0) => false,
            Some(1) => commit.previous == tip_id,
            Some(gap) => gap <= GAP_MAX,
        };
        if is_before && is_after {
            chain.push(found);
        }
    }
    chain.reverse();
    chain
}

/// Whether the storage gives one of the newest of these commits.
async fn gives_any(store: &dyn ObjectStore, known: &BTreeSet<ObjectKey>) -> bool {
    let mut newest: Vec<&ObjectKey> = known.iter().collect();
    newest.sort_unstable_by_key(|key| std::cmp::Reverse(key.name));
    for key in newest.into_iter().take(KNOWN_READ) {
        if store.get_range(&key.to_string(), 0..1).await.is_ok() {
            return true;
        }
    }
    false
}
