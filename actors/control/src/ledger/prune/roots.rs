//! The input of a prune's mark phase: the snapshots and leases whose data must be kept.

use std::collections::BTreeSet;

use protocol::{
    format::{commit::CommitFacts, keys::KeeperKey},
    ids::{ClientId, DomainId, LeaseId, PublicKey, RepositoryId, SnapshotId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::{Forgotten, ForgottenBy, SnapshotRecord},
    time::UnixMillis,
};

use crate::ledger::{ClientState, Ledger, LogPosition, snapshots::lease::SnapshotChain};

/// Everything that a mark takes from the ledger, read at one log position.
#[derive(Debug, Clone)]
pub struct MarkInput {
    /// The members that have a chain in the repository.
    pub members: Vec<MemberRoots>,
    /// The first lease or claim that had not been granted yet.
    pub horizon: LeaseId,
    /// Leases that are open, may be resumed, or whose packs await publication.
    pub pending_leases: BTreeSet<LeaseId>,
    /// The ledger's count of committed bytes.
    pub committed_bytes: u64,
}

/// The unpurged snapshots of one client.
#[derive(Debug, Clone)]
pub struct MemberRoots {
    /// The client.
    pub client: ClientId,
    /// Its name.
    pub name: String,
    /// The keys that open the references in its tree nodes.
    pub keeper_keys: Vec<KeeperKey>,
    /// The keys that may have signed its commits.
    pub commit_keys: Vec<PublicKey>,
    /// The sequence number of its newest commit.
    pub newest_sequence: u64,
    /// The snapshots, oldest first.
    pub roots: Vec<MarkRoot>,
}

/// An unpurged snapshot.
#[derive(Debug, Clone, Copy)]
pub struct MarkRoot {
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

impl MarkRoot {
    /// The root from which a mark walks this snapshot. Returns `None` if the snapshot is purged.
    fn of(chain: &SnapshotChain, snapshot: &SnapshotRecord) -> Option<Self> {
        let sequence = snapshot.commit.sequence;
        let forgotten = chain.forgotten(sequence);
        if forgotten.is_some_and(|forgotten| forgotten.purged.is_some()) {
            return None;
        }
        Some(Self {
            id: snapshot.id,
            sequence,
            object: snapshot.commit.object,
            is_forgotten: forgotten.is_some(),
            was_purged: forgotten.is_some_and(|forgotten| forgotten.by == ForgottenBy::Rebuild),
        })
    }
}

impl SnapshotChain {
    /// The known leases that have no commit of their own.
    fn uncommitted_leases(&self) -> BTreeSet<LeaseId> {
        // The commit object of a backup that a run has given up may arrive afterwards, so the attempts count too.
        let mut uncommitted: BTreeSet<LeaseId> = self.attempts.iter().map(|(_, lease)| *lease).collect();
        uncommitted.extend(&self.closed_leases);
        for snapshot in self.snapshots.values() {
            uncommitted.remove(&snapshot.commit.lease);
            uncommitted.extend(&snapshot.adopted);
        }
        uncommitted
    }
}

/// Commit objects in the storage that are not snapshots in the ledger.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StrayCommits {
    /// Those that an earlier run has given up.
    pub abandoned: Vec<ObjectKey>,
    /// Those whose lease ended without a commit. See `Ledger::may_be_lost_snapshot`.
    pub interrupted: Vec<ObjectKey>,
    /// The rest. They may be snapshots that a lost or outdated ledger had accepted.
    pub unknown: Vec<ObjectKey>,
}

impl StrayCommits {
    /// The names of those that no run has given up yet.
    pub fn names(&self) -> impl Iterator<Item = ObjectName> {
        self.interrupted.iter().chain(&self.unknown).map(|key| key.name)
    }
}

impl Ledger {
    fn member_chains(
        &self,
        repository: &RepositoryId,
        domain: &DomainId,
    ) -> impl Iterator<Item = (&ClientState, &SnapshotChain)> {
        let members = self.clients.values().filter(move |client| client.enrollment.domain == *domain);
        members.filter_map(move |client| Some((&**client, client.chains.get(repository)?)))
    }

    /// Collects the snapshots and leases whose data a prune must keep. The interrupted backups of the `abandoned`
    /// clients, which must be sorted, are left out. Returns `None` if the domain has stored nothing here.
    pub fn mark_input(
        &self,
        repository: &RepositoryId,
        domain: &DomainId,
        abandoned: &[ClientId],
    ) -> Option<MarkInput> {
        let dedup = self.dedup_state(repository, domain)?;
        let mut pending: BTreeSet<LeaseId> = dedup.leases_to_reindex.iter().map(|(_, lease)| *lease).collect();
        let mut members = Vec::new();
        for (client_state, chain) in self.member_chains(repository, domain) {
            let client = client_state.enrollment.client;
            pending.extend(chain.open_lease.as_ref().map(|lease| lease.id));
            let may_resume = abandoned.binary_search(&client).is_err();
            if may_resume {
                pending.extend(&chain.closed_leases);
            }
            pending.extend(dedup.unpublished_of(&client).flat_map(|segment| chain.pack_source_leases(segment.lease)));

            members.push(MemberRoots {
                client,
                name: client_state.enrollment.name.clone(),
                keeper_keys: client_state.attestation.keeper_keys().to_vec(),
                commit_keys: self.commit_keys(&client),
                newest_sequence: chain.newest().map_or(0, |newest| newest.commit.sequence),
                roots: chain.snapshots.values().filter_map(|snapshot| MarkRoot::of(chain, snapshot)).collect(),
            });
        }

        let next = LogPosition { index: self.applied_index.unwrap_or_default() + 1, position: 0 };
        Some(MarkInput {
            members,
            horizon: self.lease_id_at(next).ok()?,
            pending_leases: pending,
            committed_bytes: dedup.usage_state.committed_bytes,
        })
    }

    /// The members, in order, whose interrupted backups a run gives up: those that have been silent for long, and those
    /// that `is_abandoned_at_once` names.
    pub fn abandonable_clients(
        &self,
        (repository, domain): (&RepositoryId, &DomainId),
        now: UnixMillis,
        is_abandoned_at_once: impl Fn(&ClientId) -> bool,
    ) -> Vec<ClientId> {
        let is_silent = |client: &ClientState, chain: &SnapshotChain| {
            let reported = client.last_report.as_ref().map(|reported| reported.received_at);
            let contacts = [reported, client.clone_tracker.last_seen(), chain.newest().map(|newest| newest.at)];
            let last_contact = contacts.into_iter().flatten().fold(client.enrollment.at, UnixMillis::max);
            self.corrected_time(last_contact).plus_secs(limits::ABANDON_UPLOADS_SECS) <= now
        };
        let idle = self
            .member_chains(repository, domain)
            .filter(|(_, chain)| chain.open_lease.is_none() && !chain.closed_leases.is_empty());
        let given_up =
            idle.filter(|(client, chain)| is_abandoned_at_once(&client.enrollment.client) || is_silent(client, chain));
        given_up.map(|(client, _)| client.enrollment.client).collect()
    }

    /// Finds the commit objects that are not snapshots. The listing must be older than this state of the ledger.
    /// Commits at or below their chain's floor are skipped, because they were known or given up when their records were
    /// dropped.
    pub fn stray_commits(&self, repository: &RepositoryId, domain: &DomainId, listed: &[ObjectKey]) -> StrayCommits {
        let ignored = self.dedup_state(repository, domain).map(|dedup| &dedup.pruning.ignored_commits);
        // A ledger that went back in time grants the same lease ids again, so a lease counts only with its client.
        let mut unmatched: BTreeSet<ObjectName> = listed.iter().map(|key| key.name).collect();
        let mut open = BTreeSet::new();
        let mut uncommitted = BTreeSet::new();
        for (client_state, chain) in self.member_chains(repository, domain) {
            let client = client_state.enrollment.client;
            open.extend(chain.open_lease.as_ref().map(|lease| (client, lease.id)));
            uncommitted.extend(chain.uncommitted_leases().into_iter().map(|lease| (client, lease)));
            for snapshot in chain.snapshots.values() {
                unmatched.remove(&snapshot.commit.object);
            }
        }

        let mut strays = StrayCommits::default();
        for key in listed.iter().filter(|key| unmatched.contains(&key.name) && !self.is_below_floor(repository, key)) {
            let ObjectPrefix::Snapshot(client) = key.prefix else { continue };
            if self.is_foreign_commit(domain, key) || open.contains(&(client, key.name.lease)) {
                continue;
            }
            if ignored.is_some_and(|ignored| ignored.contains(&key.name.lease)) {
                strays.abandoned.push(*key);
            } else if uncommitted.contains(&(client, key.name.lease)) {
                strays.interrupted.push(*key);
            } else {
                strays.unknown.push(*key);
            }
        }
        strays
    }

    /// Whether an interrupted commit may be a snapshot that the ledger has lost. `signed_at` is the date in the commit.
    ///
    /// The client may have crashed before it registered the commit, or the backup succeeded and the ledger was rolled
    /// back to a time when it still ran. The two cannot be distinguished. So that a crash does not stop pruning for
    /// good, the commit counts only until the next complete snapshot of its series, or for `ABANDON_UPLOADS_SECS`.
    pub fn may_be_lost_snapshot(
        &self,
        (client, repository): (&ClientId, &RepositoryId),
        (commit, signed_at): (&CommitFacts, UnixMillis),
        now: UnixMillis,
    ) -> bool {
        let newest_first = || self.snapshots_newest_first(client, repository);
        let later = || newest_first().take_while(|snapshot| snapshot.commit.lease > commit.lease);
        let is_replaced = later().any(|snapshot| snapshot.commit.complete && snapshot.commit.series == commit.series);

        // The client's clock may be wrong, so the ledger's dates on both sides bound it.
        let previous = newest_first().find(|snapshot| snapshot.commit.lease < commit.lease);
        let enrolled_at = self.enrollment(client).map(|enrollment| enrollment.at);
        let mut made_at = signed_at;
        if let Some(earliest) = previous.map(|previous| previous.at).or(enrolled_at) {
            made_at = made_at.max(self.corrected_time(earliest));
        }
        for snapshot in later() {
            made_at = made_at.min(self.corrected_time(snapshot.at));
        }
        commit.complete && !is_replaced && now < made_at.plus_secs(limits::ABANDON_UPLOADS_SECS)
    }

    /// The snapshots of a domain that this ledger, or the one before a rebuild, has purged.
    pub fn purged_snapshots(&self, repository: &RepositoryId, domain: &DomainId) -> Vec<SnapshotId> {
        let is_purged = |forgotten: &Forgotten| forgotten.purged.is_some() || forgotten.by == ForgottenBy::Rebuild;
        let mut purged = Vec::new();
        for (_, chain) in self.member_chains(repository, domain) {
            for snapshot in chain.snapshots.values() {
                if chain.forgotten(snapshot.commit.sequence).is_some_and(is_purged) {
                    purged.push(snapshot.id);
                }
            }
        }
        purged
    }
}
