//! Judges single commits of a listing, so that prunes and sweeps need not hold all of it.
//!
//! A chain is one client's snapshots in one repository. Its floor is the highest lease among the records that prunes
//! have dropped. A stray commit is a commit object in the storage that is not a snapshot in the ledger.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

use protocol::{
    ids::{ClientId, DomainId, LeaseId, RepositoryId},
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::{Floor, ForgottenBy, SnapshotRecord},
};

use crate::ledger::{Ledger, snapshots::lease::SnapshotChain};

/// The commits that were purged or given up, and of which only their chain's floor is left.
#[derive(Debug, Default)]
pub struct DroppedCommits {
    floors: BTreeMap<ClientId, Floor>,
    /// The commits below the floors that still have records.
    recorded: BTreeSet<ObjectName>,
}

impl DroppedCommits {
    /// Whether this object is a commit that its chain's floor covers, and that has no record.
    pub fn contains(&self, key: &ObjectKey) -> bool {
        let ObjectPrefix::Snapshot(client) = key.prefix else { return false };
        self.floors.get(&client).is_some_and(|floor| floor.covers(key.name.lease)) && !self.recorded.contains(&key.name)
    }
}

impl SnapshotChain {
    /// The record of the commit that ended a lease. Leases rise with the sequence numbers, except where a rebuild followed
    /// a rollback. A record may then be missed, so None must never justify a deletion.
    pub(in crate::ledger) fn committed_under(&self, lease: LeaseId) -> Option<&SnapshotRecord> {
        let mut low = 0;
        let mut high = *self.snapshots.keys().next_back()?;
        while low <= high {
            let middle = u64::midpoint(low, high);
            let (sequence, snapshot) = self.snapshots.range(middle..).next()?;
            match snapshot.commit.lease.cmp(&lease) {
                Ordering::Equal => return Some(snapshot),
                Ordering::Less => low = sequence + 1,
                Ordering::Greater => high = middle.checked_sub(1)?,
            }
        }
        None
    }
}

impl Ledger {
    /// Whether `stray_commits` could report this object, now or later.
    pub fn may_be_stray(&self, repository: &RepositoryId, domain: &DomainId, key: &ObjectKey) -> bool {
        let ObjectPrefix::Snapshot(client) = key.prefix else { return false };
        let is_foreign = self.enrollment(&client).is_some_and(|enrollment| enrollment.domain != *domain);
        !is_foreign && !self.is_below_floor(repository, key) && !self.has_commit_record(repository, key)
    }

    /// Whether this is the commit of a snapshot that a rebuild has forgotten, and that is not purged yet.
    pub fn is_forgotten_by_rebuild(&self, repository: &RepositoryId, key: &ObjectKey) -> bool {
        let ObjectPrefix::Snapshot(client) = key.prefix else { return false };
        let Some(chain) = self.chain(&client, repository) else { return false };
        let snapshot = chain.committed_under(key.name.lease).filter(|snapshot| snapshot.commit.object == key.name);
        let forgotten = snapshot.and_then(|snapshot| chain.forgotten(snapshot.commit.sequence));
        forgotten.is_some_and(|forgotten| forgotten.by == ForgottenBy::Rebuild && forgotten.purged.is_none())
    }

    /// The commits of a repository whose records have been dropped so far.
    pub fn dropped_commits(&self, repository: &RepositoryId) -> DroppedCommits {
        self.dropped_commits_of(repository, self.clients.keys())
    }

    /// The dropped commits of a domain that a prune must look up in the prune records. There are none unless a copy has
    /// returned unlisted backups: a disk that was added after a drop can have some that a floor covers.
    pub fn unconfirmed_dropped_commits(&self, repository: &RepositoryId, domain: &DomainId) -> DroppedCommits {
        let has_returned_backups =
            self.locations.iter().any(|((owner, _), state)| owner == repository && state.returned_backups().is_some());
        if !has_returned_backups {
            return DroppedCommits::default();
        }
        let members = self.clients.iter().filter(|(_, state)| state.enrollment.domain == *domain);
        self.dropped_commits_of(repository, members.map(|(client, _)| client))
    }

    fn dropped_commits_of<'a>(
        &self,
        repository: &RepositoryId,
        clients: impl Iterator<Item = &'a ClientId>,
    ) -> DroppedCommits {
        let mut dropped = DroppedCommits::default();
        for client in clients {
            let Some(floor) = self.floor(client, repository) else { continue };
            dropped.floors.insert(*client, floor);
            let commits = self.history_in(client, repository).map(|snapshot| snapshot.commit.object);
            dropped.recorded.extend(commits.filter(|name| floor.covers(name.lease)));
        }
        dropped
    }

    /// Whether this is a commit that its chain's floor covers.
    pub(super) fn is_below_floor(&self, repository: &RepositoryId, key: &ObjectKey) -> bool {
        let ObjectPrefix::Snapshot(client) = key.prefix else { return false };
        self.floor(&client, repository).is_some_and(|floor| floor.covers(key.name.lease))
    }

    fn has_commit_record(&self, repository: &RepositoryId, key: &ObjectKey) -> bool {
        let ObjectPrefix::Snapshot(client) = key.prefix else { return false };
        let chain = self.chain(&client, repository);
        let snapshot = chain.and_then(|chain| chain.committed_under(key.name.lease));
        snapshot.is_some_and(|snapshot| snapshot.commit.object == key.name)
    }
}
