//! Leases and commits: a client's permission to write, and the snapshots that result.
//!
//! Invariant: a client has at most one open lease in a repository. A lease ends
//! once, by `Commit`, by `Close` or by the next `Grant`; its expiry only prompts
//! others to close it. The snapshots of one client in one repository are a chain,
//! which has gaps only where records were dropped (`floor`). An attempt at a lease
//! has one answer, however often and however late its command comes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use protocol::{
    failure::{Code, Failure},
    format::commit::CommitFacts,
    ids::{AttemptId, ClientId, DomainId, LeaseId, RepositoryId, SeriesId, SnapshotId},
    limits,
    names::ObjectName,
    replicated::{
        ClientUsage, Comparison, Disposition, Extent, Floor, Lease, ParentSnapshot, SeriesSummary, SnapshotRecord,
        View, cluster_version,
    },
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

use super::{Ledger, LogPosition, publish::Reuse};

/// Bits of a lease id's `index` that number the commands within one entry.
const POSITION_BITS: u32 = 16;
const _: () = assert!(limits::COMMANDS_PER_ENTRY_MAX <= LeaseId::CLAIM as usize);

/// A lease that has not ended. Its view is not stored, but derived from `epoch`, `index` and the client's chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenLease {
    /// Its id.
    pub id: LeaseId,
    /// The client that holds it.
    pub client: ClientId,
    /// The repository that it writes to.
    pub repository: RepositoryId,
    /// The domain whose packs it may write.
    pub domain: DomainId,
    /// The cluster time of the grant.
    pub granted: UnixMillis,
    /// The time from which orchestrators propose to close it.
    pub expires: UnixMillis,
    /// The suspect epoch of its view.
    pub epoch: u64,
    /// The log index of the grant.
    pub index: u64,
    /// The series that it continues.
    pub series: SeriesId,
    /// The snapshot it builds on, pinned.
    pub parent: Option<ParentSnapshot>,
    /// While the parent is partial: the last complete one, pinned as well.
    pub parent_complete: Option<ParentSnapshot>,
    /// The newest commit of the chain, which the next one follows.
    pub previous: Option<SnapshotId>,
    /// The sequence number of the commit that ends it.
    pub sequence: u64,
}

/// The arguments of `Command::GrantLease`.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaseRequest<'a> {
    pub client: &'a ClientId,
    pub repository: &'a RepositoryId,
    pub series: &'a SeriesId,
    pub attempt: &'a AttemptId,
    pub after: &'a Option<LeaseId>,
}

/// One client's leases and snapshots in one repository.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Chain {
    pub lease: Option<OpenLease>,
    /// Committed snapshots by sequence number, from 1.
    pub snapshots: BTreeMap<u64, SnapshotRecord>,
    /// The newest `LEFT_LEASES_MAX` leases that were closed since the last commit, oldest first. The list does not
    /// change while a lease is open, so that lease's view can be derived from it.
    pub left: Vec<LeaseId>,
    /// The attempts at leases, oldest first, and what was granted for each: the newest
    /// `ATTEMPTS_KEPT_MAX`.
    pub attempts: Vec<(AttemptId, LeaseId)>,
    /// The dispositions of snapshots, by sequence number. Level 5.
    pub dispositions: BTreeMap<u64, Disposition>,
    /// The space that the snapshots took when it was last measured. Level 5.
    pub usage: Option<ClientUsage>,
    /// The extents of the snapshots that were measured, by sequence number. Level 7.
    pub extents: BTreeMap<u64, Extent>,
    /// The comparisons that were recorded with extents, by sequence number. Level 9.
    pub comparisons: BTreeMap<u64, Comparison>,
    /// The bounds of the dropped records. Level 9.
    pub floor: Option<Floor>,
    /// The summaries of the series whose earlier comparisons were dropped. Level 9.
    pub summaries: BTreeMap<SeriesId, SeriesSummary>,
}

impl Chain {
    /// Opens a lease, and closes the one that is open.
    fn open(&mut self, attempt: AttemptId, lease: OpenLease) -> Option<LeaseId> {
        let closed = self.close();
        self.attempts.push((attempt, lease.id));
        keep_newest(&mut self.attempts, limits::ATTEMPTS_KEPT_MAX);
        self.lease = Some(lease);
        closed
    }

    /// Ends the open lease without a commit. Its uploads remain available for reuse.
    pub fn close(&mut self) -> Option<LeaseId> {
        let closed = self.lease.take()?.id;
        self.left.push(closed);
        keep_newest(&mut self.left, limits::LEFT_LEASES_MAX);
        Some(closed)
    }

    fn granted_last(&self) -> Option<LeaseId> {
        self.attempts.last().map(|(_, lease)| *lease)
    }

    /// The lease that was granted for this attempt, if that is remembered.
    fn granted_for(&self, attempt: &AttemptId) -> Option<LeaseId> {
        self.attempts.iter().rev().find(|(known, _)| known == attempt).map(|(_, lease)| *lease)
    }

    pub fn newest(&self) -> Option<&SnapshotRecord> {
        self.snapshots.values().next_back()
    }

    /// The newest complete snapshot that is not an import.
    pub fn newest_whole(&self) -> Option<&SnapshotRecord> {
        self.visible().rev().find(|snapshot| snapshot.commit.complete && snapshot.imported().is_none())
    }

    /// The leases whose packs this lease's segments may refer to: those it adopted, and itself.
    pub fn sources(&self, lease: LeaseId) -> impl Iterator<Item = LeaseId> {
        let snapshot = self.snapshots.values().rev().find(|snapshot| snapshot.commit.lease == lease);
        snapshot.into_iter().flat_map(|snapshot| snapshot.adopted.iter().copied()).chain([lease])
    }

    /// All index segments that the client ever committed, oldest first.
    pub fn segments(&self) -> impl Iterator<Item = ObjectName> {
        self.snapshots.values().flat_map(|snapshot| snapshot.commit.segments.iter().copied())
    }
}

pub(super) fn keep_newest<T>(list: &mut Vec<T>, most: usize) {
    list.drain(..list.len().saturating_sub(most));
}

fn parent(snapshot: &SnapshotRecord) -> ParentSnapshot {
    ParentSnapshot { id: snapshot.id, object: snapshot.commit.object, epoch: snapshot.epoch }
}

impl Ledger {
    /// Grants a lease and closes the client's open one in this repository, unless the attempt is repeated or stale.
    pub(super) fn grant(
        &mut self,
        log_position: LogPosition,
        lease_request: LeaseRequest<'_>,
    ) -> Result<Lease, Failure> {
        let LeaseRequest { client, repository, series, attempt, after } = lease_request;
        let id = self.lease_id(log_position)?;
        let Some(holder) = self.clients.get_mut(client).map(Arc::make_mut) else {
            return Err(Failure::denied(format!("client {} is not enrolled: enroll it first", client.short())));
        };
        let domain = holder.enrollment.domain;
        let hollow = holder.keeping.never_stored(repository);
        let chain = holder.chains.entry(*repository).or_default();
        let reuse = self.reuse.entry((*repository, domain)).or_default();
        if let Some(granted) = chain.granted_for(attempt) {
            probe::sometimes("a lease is asked for again, by the same attempt");
            return match &chain.lease {
                Some(lease) if lease.id == granted && lease.series == *series => Ok(with_view(lease, chain, reuse)),
                Some(lease) if lease.id == granted => {
                    Err(Failure::invalid("this lease request was already used for another series"))
                }
                _ => Err(self.ended(client, &granted)),
            };
        }
        if let Some(after) = after.filter(|after| chain.granted_last().is_some_and(|last| last > *after)) {
            probe::sometimes("a lease is refused, since another backup has begun");
            return Err(superseded(&after));
        }
        // A backup that slept through a prune may rely on chunks that it reused before, and that no snapshot holds.
        if after.is_some_and(|after| {
            Some(after) < reuse.pruning.state.fence && !chain.visible().rev().any(|it| it.commit.lease == after)
        }) {
            return Err(Failure::fenced(
                "a prune began while this backup was paused or waiting: start it again, and it keeps what it has uploaded",
            ));
        }
        let now = self.time.cluster_time();
        if let Some(one) = chain.snapshots.values().nth_back(limits::SNAPSHOTS_A_DAY_MAX - 1)
            && one.at.plus_secs(86_400) > now
        {
            return Err(Failure::denied(format!(
                "this client has made {} snapshots within a day, which is the limit: back up less often",
                limits::SNAPSHOTS_A_DAY_MAX
            )));
        }
        let newest = chain.newest();
        // A parent with chunks that were never stored would pass its dangling references on to the new snapshot.
        let is_whole = |snapshot: &&SnapshotRecord| !hollow.contains(&snapshot.id);
        let newest_first = || chain.visible().rev().filter(is_whole);
        let of_series = || newest_first().filter(|snapshot| snapshot.commit.series == *series);
        // A new series builds on the machine's own backups if it can: only they have its inode numbers.
        let own = || newest_first().find(|snapshot| snapshot.imported().is_none());
        let latest_import = || {
            let complete = newest_first().filter(|snapshot| snapshot.commit.complete);
            complete.max_by_key(|snapshot| (snapshot.taken_at(), snapshot.commit.sequence))
        };
        let base = of_series().next().or_else(|| own().or_else(latest_import));
        let lease = OpenLease {
            id,
            client: *client,
            repository: *repository,
            domain,
            granted: self.time.cluster_time(),
            expires: self.time.cluster_time().plus_secs(limits::LEASE_SECS_MAX),
            epoch: reuse.epoch,
            index: log_position.index,
            series: *series,
            parent: base.map(parent),
            parent_complete: match base {
                Some(partial) if !partial.commit.complete => {
                    let whole = |snapshot: &&SnapshotRecord| {
                        snapshot.commit.complete && snapshot.commit.series == partial.commit.series
                    };
                    newest_first().find(whole).map(parent)
                }
                _ => None,
            },
            previous: newest.map(|snapshot| snapshot.id),
            sequence: newest.map_or(0, |snapshot| snapshot.commit.sequence) + 1,
        };
        if let Some(closed) = chain.open(*attempt, lease.clone()) {
            self.open.remove(&closed);
        }
        let granted = with_view(&lease, chain, reuse);
        self.open.insert(id, (*client, *repository));
        Ok(granted)
    }

    /// Makes a commit object a snapshot and ends its lease. An import has an `original` time.
    pub(super) fn commit(
        &mut self,
        client: &ClientId,
        commit: &CommitFacts,
        original: Option<UnixMillis>,
    ) -> Result<SnapshotId, Failure> {
        let id = SnapshotId(commit.object.hash.0);
        let lease = match self.open_lease(&commit.lease) {
            Some(lease) if lease.client == *client => lease,
            _ => return self.late_commit_outcome(client, commit),
        };
        check(lease, commit)?;
        if self.chains(client).any(|chain| chain.snapshots.values().any(|snapshot| snapshot.id == id)) {
            return Err(Failure::invalid(format!("commit {} was made under another lease", id.short())));
        }
        let repository = lease.repository;
        let domain = lease.domain;
        let epoch = lease.epoch;
        let at = self.time.cluster_time();
        let own = self.reuse.get(&(repository, domain)).map_or(0, |reuse| reuse.own_of(client).count());
        if own + commit.segments.len() > limits::VIEW_SEGMENTS_MAX {
            return Err(Failure::new(
                Code::Unavailable,
                format!("{own} index segments of this client must be published first: try again in a few minutes"),
            ));
        }
        let Some(chain) =
            self.clients.get_mut(client).and_then(|client| Arc::make_mut(client).chains.get_mut(&repository))
        else {
            return Err(fenced(&commit.lease));
        };
        chain.lease = None;
        // The commit has adopted all useful packs of the closed leases.
        let adopted = std::mem::take(&mut chain.left);
        self.open.remove(&commit.lease);
        let snapshot = SnapshotRecord {
            id,
            client: *client,
            repository,
            at,
            epoch,
            commit: commit.clone(),
            adopted,
            more: Default::default(),
        };
        chain.snapshots.insert(commit.sequence, snapshot.with_imported(original));
        let is_counted = self.cluster_version() >= cluster_version::RETENTION;
        let reuse = self.reuse.entry((repository, domain)).or_default();
        reuse.queue_segments(client, &commit.segments);
        if is_counted {
            reuse.measured.committed = reuse.measured.committed.saturating_add(commit.bytes_stored);
        }
        self.sample_usage(repository, domain);
        Ok(id)
    }

    /// The outcome of a commit whose lease is not open: it is a snapshot already, or never will be one.
    pub fn late_commit_outcome(&self, client: &ClientId, commit: &CommitFacts) -> Result<SnapshotId, Failure> {
        if self.is_committed(client, commit) {
            probe::sometimes("a commit is proposed again after it was decided");
            return Ok(SnapshotId(commit.object.hash.0));
        }
        probe::sometimes("a commit comes after its lease has ended");
        Err(self.ended(client, &commit.lease))
    }

    /// Ends a lease without a snapshot. Ending it again is no failure.
    pub(super) fn close(&mut self, log_position: LogPosition, client: &ClientId, id: &LeaseId) -> Result<(), Failure> {
        let Some((holder, repository)) = self.open.get(id).copied() else {
            return if *id < self.lease_id(log_position)? {
                Ok(())
            } else {
                Err(Failure::not_found(format!("no lease {id} was ever granted")))
            };
        };
        if holder != *client {
            return Err(Failure::denied(format!("lease {id} belongs to another client")));
        }
        if let Some(chain) =
            self.clients.get_mut(client).and_then(|client| Arc::make_mut(client).chains.get_mut(&repository))
        {
            chain.close();
        }
        self.open.remove(id);
        Ok(())
    }

    /// The error for a client that uses a lease it does not hold. `Superseded` means that a later lease was granted, so
    /// the backup must stop. `Fenced` lets it continue under a new lease.
    pub fn ended(&self, client: &ClientId, lease: &LeaseId) -> Failure {
        let granted_last = || self.chains(client).filter_map(Chain::granted_last);
        let newest = self.open.contains_key(lease) || granted_last().any(|last| last == *lease);
        if !newest && granted_last().any(|last| last > *lease) { superseded(lease) } else { fenced(lease) }
    }

    /// The data that an open lease may reuse, as of its grant. Segments published since then stand in for those they
    /// replaced. Objects that have become suspect since are listed too, which only prevents a bad reuse.
    pub fn view(&self, lease: &OpenLease) -> Option<View> {
        let chain = self.clients.get(&lease.client)?.chains.get(&lease.repository)?;
        let reuse = self.reuse.get(&(lease.repository, lease.domain))?;
        Some(with_view(lease, chain, reuse).view)
    }

    /// The newest snapshots of a client in a repository, the last first.
    pub fn newest_of(&self, client: &ClientId, repository: &RepositoryId) -> impl Iterator<Item = &SnapshotRecord> {
        let chain = self.clients.get(client).and_then(|client| client.chains.get(repository));
        chain.into_iter().flat_map(|chain| chain.snapshots.values().rev())
    }

    /// The newest snapshots of a domain in a repository, at most one of each member.
    pub fn newest(&self, repository: &RepositoryId, domain: &DomainId, count: usize) -> Vec<&SnapshotRecord> {
        let members = self.clients.values().filter(|client| client.enrollment.domain == *domain);
        let mut newest: Vec<_> = members.filter_map(|client| client.chains.get(repository)?.newest()).collect();
        let count = count.min(newest.len());
        if count < newest.len() {
            newest.select_nth_unstable_by_key(count, |snapshot| std::cmp::Reverse(snapshot.commit.lease));
        }
        newest.truncate(count);
        newest
    }

    /// The id of a lease granted here. Ids grow with the log.
    pub(super) fn lease_id(&self, log_position: LogPosition) -> Result<LeaseId, Failure> {
        if log_position.index >> (u64::BITS - POSITION_BITS) != 0 {
            return Err(Failure::internal("the log has run out of lease numbers: rebuild the ledger"));
        }
        Ok(LeaseId {
            incarnation: self.incarnation,
            index: log_position.index << POSITION_BITS | log_position.position as u64,
        })
    }

    /// Whether exactly this commit of this client is a snapshot already.
    fn is_committed(&self, client: &ClientId, commit: &CommitFacts) -> bool {
        self.chains(client)
            .any(|chain| chain.snapshots.get(&commit.sequence).is_some_and(|snapshot| snapshot.commit == *commit))
    }
}

fn with_view(lease: &OpenLease, chain: &Chain, reuse: &Reuse) -> Lease {
    Lease {
        id: lease.id,
        repository: lease.repository,
        domain: lease.domain,
        granted: lease.granted,
        expires: lease.expires,
        view: reuse.view(&lease.client, lease.epoch, lease.index, &chain.left),
        series: lease.series,
        parent: lease.parent,
        parent_complete: lease.parent_complete,
        previous: lease.previous,
        sequence: lease.sequence,
    }
}

fn fenced(lease: &LeaseId) -> Failure {
    Failure::fenced(format!(
        "lease {lease} has ended because it expired or was closed: start the backup again, and it resumes where it \
         stopped"
    ))
}

fn superseded(lease: &LeaseId) -> Failure {
    Failure::superseded(format!(
        "lease {lease} has ended because another backup of this client has started, so this backup stops"
    ))
}

/// Whether a commit fits the open lease under which it was made.
fn check(lease: &OpenLease, commit: &CommitFacts) -> Result<(), Failure> {
    let invalid = |message: String| Err(Failure::invalid(message));
    if commit.sequence != lease.sequence {
        return invalid(format!(
            "this commit has sequence number {}, but {} was expected",
            commit.sequence, lease.sequence
        ));
    }
    if commit.previous != lease.previous {
        return invalid("this commit does not follow the newest snapshot of its client".into());
    }
    if commit.series != lease.series {
        return invalid("this commit belongs to another series than its lease".into());
    }
    if commit.object.lease != lease.id {
        return invalid(format!("the commit object {} belongs to another lease", commit.object));
    }
    if commit.segments.len() > limits::SEGMENTS_PER_COMMIT_MAX {
        return invalid(format!(
            "a commit adds at most {} index segments, and this one has {}: commit in parts",
            limits::SEGMENTS_PER_COMMIT_MAX,
            commit.segments.len()
        ));
    }
    if let Some(foreign) = commit.segments.iter().find(|segment| segment.lease != lease.id) {
        return invalid(format!("the index segment {foreign} belongs to another lease"));
    }
    if commit.segments.iter().collect::<BTreeSet<_>>().len() < commit.segments.len() {
        return invalid("this commit names an index segment twice".into());
    }
    Ok(())
}
