//! The input of a prune's mark phase: the snapshots and leases whose data must be kept.

use std::collections::BTreeSet;

use protocol::{
    format::keys::KeeperKey,
    ids::{ClientId, DomainId, LeaseId, PublicKey, RepositoryId, SnapshotId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::{ForgottenBy, Mark, SnapshotRecord},
    time::UnixMillis,
};

use super::{Client, Ledger, lease::Chain};

/// Everything that a mark takes from the ledger, read at one log position.
#[derive(Debug, Clone)]
pub struct MarkInput {
    /// The members that have a chain in the repository.
    pub members: Vec<MemberRoots>,
    /// The first lease or claim that had not been granted yet.
    pub horizon: LeaseId,
    /// Leases that are open, may be resumed, or whose packs await publication.
    pub pending: BTreeSet<LeaseId>,
    /// The ledger's count of committed bytes.
    pub committed: u64,
}

/// The unpurged snapshots of one client.
#[derive(Debug, Clone)]
pub struct MemberRoots {
    /// The client.
    pub client: ClientId,
    /// Its name.
    pub name: String,
    /// The keys that open the references in its tree nodes.
    pub keepers: Vec<KeeperKey>,
    /// The keys that may have signed its commits.
    pub commit_keys: Vec<PublicKey>,
    /// The sequence number of its newest commit.
    pub through: u64,
    /// The snapshots, oldest first.
    pub roots: Vec<Root>,
}

/// An unpurged snapshot.
#[derive(Debug, Clone, Copy)]
pub struct Root {
    /// Its id.
    pub id: SnapshotId,
    /// Its sequence number.
    pub sequence: u64,
    /// Its commit object.
    pub object: ObjectName,
    /// Whether it is forgotten.
    pub is_forgotten: bool,
    /// Whether a rebuild found it in a prune record, so that its data is expected to be gone.
    pub was_purged: bool,
}

/// Commit objects in the storage that are not snapshots in the ledger.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StrayCommits {
    /// Those of interrupted backups, which stored their commit object and never had it accepted.
    pub interrupted: Vec<ObjectKey>,
    /// The rest. They may be snapshots that a lost or outdated ledger had accepted.
    pub unknown: Vec<ObjectKey>,
}

impl StrayCommits {
    /// The names of all of them.
    pub fn names(&self) -> impl Iterator<Item = ObjectName> {
        self.interrupted.iter().chain(&self.unknown).map(|key| key.name)
    }
}

impl Ledger {
    fn members(&self, repository: &RepositoryId, domain: &DomainId) -> impl Iterator<Item = (&Client, &Chain)> {
        let members = self.clients.values().filter(move |client| client.enrollment.domain == *domain);
        members.filter_map(move |client| Some((&**client, client.chains.get(repository)?)))
    }

    /// The input of a mark. The interrupted backups of the `abandoned` clients, which are sorted, protect nothing.
    pub fn mark_input(
        &self,
        repository: &RepositoryId,
        domain: &DomainId,
        abandoned: &[ClientId],
    ) -> Option<MarkInput> {
        let reuse = self.reuse(repository, domain)?;
        let mut pending: BTreeSet<LeaseId> = reuse.lost.iter().map(|(_, lease)| *lease).collect();
        let mut members = Vec::new();
        for (holder, chain) in self.members(repository, domain) {
            let client = holder.enrollment.client;
            pending.extend(chain.lease.as_ref().map(|lease| lease.id));
            let may_resume = abandoned.binary_search(&client).is_err();
            pending.extend(chain.left.iter().filter(|_| may_resume));
            pending.extend(reuse.own_of(&client).flat_map(|segment| chain.sources(segment.lease)));
            let root = |snapshot: &SnapshotRecord| {
                let (sequence, object) = (snapshot.commit.sequence, snapshot.commit.object);
                let forgotten = chain.forgotten(sequence);
                let was_purged = forgotten.is_some_and(|it| it.by == ForgottenBy::Rebuild);
                let root = Root { id: snapshot.id, sequence, object, is_forgotten: forgotten.is_some(), was_purged };
                forgotten.is_none_or(|it| it.purged.is_none()).then_some(root)
            };
            members.push(MemberRoots {
                client,
                name: holder.enrollment.name.clone(),
                keepers: holder.keeping.keepers().to_vec(),
                commit_keys: self.commit_keys(&client),
                through: chain.newest().map_or(0, |newest| newest.commit.sequence),
                roots: chain.snapshots.values().filter_map(root).collect(),
            });
        }
        let next = super::LogPosition { index: self.applied.unwrap_or_default() + 1, position: 0 };
        Some(MarkInput { members, horizon: self.lease_id(next).ok()?, pending, committed: reuse.measured.committed })
    }

    /// The members, in order, whose interrupted backups a run gives up: those that have been silent for long, and those
    /// that `at_once` names.
    pub fn abandonable(
        &self,
        (repository, domain): (&RepositoryId, &DomainId),
        now: UnixMillis,
        at_once: impl Fn(&ClientId) -> bool,
    ) -> Vec<ClientId> {
        let is_silent = |client: &Client, chain: &Chain| {
            let reported = client.reported.as_ref().map(|reported| reported.at);
            let heard = [reported, client.machines.last(), chain.newest().map(|newest| newest.at)];
            let last = heard.into_iter().flatten().fold(client.enrollment.at, UnixMillis::max);
            self.corrected(last).plus_secs(limits::ABANDON_SECS) <= now
        };
        let idle =
            self.members(repository, domain).filter(|(_, chain)| chain.lease.is_none() && !chain.left.is_empty());
        let given_up = idle.filter(|(client, chain)| at_once(&client.enrollment.client) || is_silent(client, chain));
        given_up.map(|(client, _)| client.enrollment.client).collect()
    }

    /// Finds the commit objects that are not snapshots. The listing must be older than this state of the ledger.
    pub fn stray_commits(&self, repository: &RepositoryId, domain: &DomainId, listed: &[ObjectKey]) -> StrayCommits {
        let mut known: BTreeSet<LeaseId> = BTreeSet::new();
        let (mut snapshots, mut left) = (BTreeSet::new(), BTreeSet::new());
        known.extend(self.reuse(repository, domain).iter().flat_map(|reuse| &reuse.pruning.ignored));
        for (_, chain) in self.members(repository, domain) {
            known.extend(chain.lease.as_ref().map(|lease| lease.id));
            left.extend(chain.left.iter().copied());
            // The commit object of a backup that a run has given up may arrive afterwards.
            let mut uncommitted: BTreeSet<LeaseId> = chain.attempts.iter().map(|(_, lease)| *lease).collect();
            for snapshot in chain.snapshots.values() {
                uncommitted.remove(&snapshot.commit.lease);
                known.extend(&snapshot.adopted);
                snapshots.insert(snapshot.commit.object);
            }
            left.extend(uncommitted);
        }
        let mut strays = StrayCommits::default();
        for key in listed.iter().filter(|key| !snapshots.contains(&key.name) && !known.contains(&key.name.lease)) {
            let ObjectPrefix::Snapshot(client) = key.place else { continue };
            // The domain of an unknown client is unknown too.
            if self.enrollment(&client).is_some_and(|enrollment| enrollment.domain != *domain) {
                continue;
            }
            match left.contains(&key.name.lease) {
                true => strays.interrupted.push(*key),
                false => strays.unknown.push(*key),
            }
        }
        strays
    }

    /// The purged snapshots that no prune record names yet.
    pub fn unrecorded(&self, repository: &RepositoryId, domain: &DomainId) -> Vec<SnapshotId> {
        let recorded = self.reuse(repository, domain).and_then(|reuse| reuse.pruning.state.recorded);
        let is_new = move |mark: &Mark| mark.forgotten().is_some_and(|it| it.purged > recorded);
        let purged = self.members(repository, domain).flat_map(move |(_, chain)| {
            let marks = chain.marks.iter().filter(move |(_, mark)| is_new(mark));
            marks.filter_map(|(sequence, _)| chain.snapshots.get(sequence))
        });
        purged.map(|snapshot| snapshot.id).collect()
    }
}
