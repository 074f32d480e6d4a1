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
    replicated::{Floor, ForgottenBy, ReturnedBackups, SnapshotRecord},
};

use crate::ledger::{Ledger, snapshots::lease::SnapshotChain};

/// The commits that were purged or given up, and of which only their chain's floor is left.
#[derive(Debug, Default)]
pub struct DroppedCommits {
    floors: BTreeMap<ClientId, Floor>,
    /// The commits below the floors that still have records.
    recorded: BTreeSet<ObjectName>,
    /// The ledger's incarnation.
    incarnation: u32,
}

impl DroppedCommits {
    /// Whether this object is a commit that its chain's floor covers, and that has no record.
    pub fn contains(&self, key: &ObjectKey) -> bool {
        let ObjectPrefix::Snapshot(client) = key.prefix else { return false };
        self.floors.get(&client).is_some_and(|floor| floor.covers(key.name.lease)) && !self.recorded.contains(&key.name)
    }

    /// Whether this is such a commit from before the last rebuild, which the ledger may never have known. Records are
    /// dropped only after a round of every copy, but a disk that is added later can have newer backups of the lost cluster.
    pub fn may_hide(&self, key: &ObjectKey) -> bool {
        key.name.lease.incarnation < self.incarnation && self.contains(key)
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
        let is_own = matches!(key.prefix, ObjectPrefix::Snapshot(_)) && !self.is_foreign_commit(domain, key);
        is_own && !self.is_below_floor(repository, key) && !self.has_commit_record(repository, key)
    }

    /// Whether this is a commit of a client in another domain. The domain of an unknown client is unknown too.
    pub fn is_foreign_commit(&self, domain: &DomainId, key: &ObjectKey) -> bool {
        let ObjectPrefix::Snapshot(client) = key.prefix else { return false };
        self.enrollment(&client).is_some_and(|enrollment| enrollment.domain != *domain)
    }

    /// Whether this is the commit of a snapshot that a rebuild has forgotten, and that is not purged yet.
    pub fn is_forgotten_by_rebuild(&self, repository: &RepositoryId, key: &ObjectKey) -> bool {
        let ObjectPrefix::Snapshot(client) = key.prefix else { return false };
        let Some(chain) = self.chain(&client, repository) else { return false };
        let snapshot = chain.committed_under(key.name.lease).filter(|snapshot| snapshot.commit.object == key.name);
        let forgotten = snapshot.and_then(|snapshot| chain.forgotten(snapshot.commit.sequence));
        forgotten.is_some_and(|forgotten| forgotten.by == ForgottenBy::Rebuild && forgotten.purged.is_none())
    }

    /// Whether a copy has ever returned backups that the ledger does not list. A commit that a floor may hide
    /// then counts as purged only if a prune record names it.
    pub fn has_returned_backups(&self, repository: &RepositoryId) -> bool {
        self.locations.iter().any(|((owner, _), state)| owner == repository && state.returned_backups.is_some())
    }

    /// The last such backups of each copy.
    pub fn returned_backups(&self) -> impl Iterator<Item = &ReturnedBackups> {
        self.locations.values().filter_map(|state| state.returned_backups.as_ref())
    }

    /// The commits of a repository whose records have been dropped so far.
    pub fn dropped_commits(&self, repository: &RepositoryId) -> DroppedCommits {
        let mut dropped = DroppedCommits { incarnation: self.incarnation(), ..DroppedCommits::default() };
        for client in self.clients.keys() {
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
