//! Leases, which are a client's permission to write, and the chains of snapshots that result.
//!
//! Invariant: a client has at most one open lease in a repository. A lease ends
//! once, by `Commit`, by `Close` or by the next `Grant`; its expiry only prompts
//! others to close it. The snapshots of one client in one repository are a chain,
//! which has gaps only where records were dropped (`floor`). An attempt at a lease
//! has one answer, however often and however late its command comes.

use std::{collections::BTreeMap, sync::Arc};

use protocol::{
    failure::Failure,
    ids::{AttemptId, ClientId, DomainId, LeaseId, RepositoryId, SeriesId, SnapshotId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::{
        ClientUsage, Comparison, Disposition, Extent, Floor, Lease, ParentSnapshot, SeriesSummary, SnapshotRecord, View,
    },
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

use crate::ledger::{HistoryEntry, Ledger, LogPosition, index::publish::DedupState, is_complete_backup};

/// Bits of a lease id's `index` that number the commands within one entry.
const POSITION_BITS: u32 = 16;
const _: () = assert!(limits::COMMANDS_PER_ENTRY_MAX <= LeaseId::CLAIM as usize);

/// A lease that has not ended. Its view is not stored, but derived from `suspect_epoch`, `log_index` and the client's
/// chain.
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
    pub granted_at: UnixMillis,
    /// The time from which orchestrators propose to close it.
    pub expires: UnixMillis,
    /// The suspect epoch of its view.
    pub suspect_epoch: u64,
    /// The log index of the grant.
    pub log_index: u64,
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
pub(in crate::ledger) struct LeaseRequest<'a> {
    pub client: &'a ClientId,
    pub repository: &'a RepositoryId,
    pub series: &'a SeriesId,
    pub attempt: &'a AttemptId,
    pub after: &'a Option<LeaseId>,
}

/// One client's leases and snapshots in one repository.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::ledger) struct SnapshotChain {
    pub open_lease: Option<OpenLease>,
    /// Committed snapshots by sequence number, from 1.
    pub snapshots: BTreeMap<u64, SnapshotRecord>,
    /// The newest `LEFT_LEASES_MAX` leases that were closed since the last commit, oldest first. The list does not
    /// change while a lease is open, so that lease's view can be derived from it.
    pub closed_leases: Vec<LeaseId>,
    /// The attempts at leases, oldest first, and what was granted for each: the newest
    /// `ATTEMPTS_KEPT_MAX`.
    pub attempts: Vec<(AttemptId, LeaseId)>,
    /// The dispositions of snapshots, by sequence number.
    pub dispositions: BTreeMap<u64, Disposition>,
    /// The space that the snapshots took when it was last measured.
    pub usage: Option<ClientUsage>,
    /// The extents of the snapshots that were measured, by sequence number.
    pub extents: BTreeMap<u64, Extent>,
    /// The comparisons that were recorded with extents, by sequence number.
    pub comparisons: BTreeMap<u64, Comparison>,
    /// The bounds of the dropped records.
    pub floor: Option<Floor>,
    /// The summaries of the series whose earlier comparisons were dropped.
    pub summaries: BTreeMap<SeriesId, SeriesSummary>,
}

impl SnapshotChain {
    /// Opens a lease for this attempt. If another lease was still open, closes it and returns its id.
    fn begin_lease(&mut self, attempt: AttemptId, lease: OpenLease) -> Option<LeaseId> {
        let closed = self.close_lease();
        self.attempts.push((attempt, lease.id));
        keep_newest(&mut self.attempts, limits::ATTEMPTS_KEPT_MAX);
        self.open_lease = Some(lease);
        closed
    }

    /// Ends the open lease without a commit. Its uploads remain available for reuse.
    pub fn close_lease(&mut self) -> Option<LeaseId> {
        let closed = self.open_lease.take()?.id;
        self.closed_leases.push(closed);
        keep_newest(&mut self.closed_leases, limits::LEFT_LEASES_MAX);
        Some(closed)
    }

    fn last_granted_lease(&self) -> Option<LeaseId> {
        self.attempts.last().map(|(_, lease)| *lease)
    }

    /// The lease that was granted for this attempt, if the attempt is recent enough to be kept.
    fn lease_of_attempt(&self, attempt: &AttemptId) -> Option<LeaseId> {
        self.attempts.iter().rev().find(|(recorded, _)| recorded == attempt).map(|(_, lease)| *lease)
    }

    pub fn newest(&self) -> Option<&SnapshotRecord> {
        self.snapshots.values().next_back()
    }

    /// The newest complete snapshot that is not an import, and that is listed itself or through a replacement.
    pub fn newest_complete_backup(&self) -> Option<&SnapshotRecord> {
        self.listed_originals().find(|snapshot| is_complete_backup(snapshot))
    }

    /// The time at which the newest complete snapshot was taken. An import counts with its original time.
    pub fn last_taken_at(&self) -> Option<UnixMillis> {
        let mut last = None;
        for snapshot in self.visible_snapshots().rev().filter(|snapshot| snapshot.commit.complete) {
            last = last.max(Some(snapshot.taken_at()));
            // Imports that were committed before the newest backup were also taken before it.
            if snapshot.original_time().is_none() {
                break;
            }
        }
        last
    }

    /// The time of each series' newest complete backup, forgotten or not.
    pub fn last_backup_times(&self) -> BTreeMap<SeriesId, UnixMillis> {
        let backups = self.snapshots.values().filter(|snapshot| is_complete_backup(snapshot));
        backups.map(|backup| (backup.commit.series, backup.at)).collect()
    }

    /// The leases whose packs this lease's segments may refer to: those it adopted, and itself.
    pub fn pack_source_leases(&self, lease: LeaseId) -> impl Iterator<Item = LeaseId> {
        let snapshot = self.snapshots.values().rev().find(|snapshot| snapshot.commit.lease == lease);
        snapshot.into_iter().flat_map(|snapshot| snapshot.adopted.iter().copied()).chain([lease])
    }

    /// All index segments that the client ever committed, oldest first.
    pub fn committed_segments(&self) -> impl Iterator<Item = ObjectName> {
        self.snapshots.values().flat_map(|snapshot| snapshot.commit.segments.iter().copied())
    }

    /// Fails if the client has reached the limit of snapshots within a day.
    fn check_daily_limit(&self, now: UnixMillis) -> Result<(), Failure> {
        let oldest_counted = self.snapshots.values().nth_back(limits::SNAPSHOTS_A_DAY_MAX - 1);
        if oldest_counted.is_some_and(|snapshot| snapshot.at.plus_secs(86_400) > now) {
            return Err(Failure::denied(format!(
                "this client has made {} snapshots within a day, which is the limit: back up less often",
                limits::SNAPSHOTS_A_DAY_MAX
            )));
        }
        Ok(())
    }

    /// Chooses the snapshot that a backup builds on and, if that is partial, the last complete one of its series.
    fn choose_parents(
        &self,
        series: &SeriesId,
        has_rewrites: bool,
        is_usable: impl Fn(&SnapshotRecord) -> bool,
    ) -> (Option<ParentSnapshot>, Option<ParentSnapshot>) {
        let newest_first = || self.history_entries().filter(|entry| entry.is_listed() && is_usable(entry.current));
        let members = || newest_first().filter(|entry| entry.original.commit.series == *series);
        let is_backup = |entry: &HistoryEntry<'_>| entry.original.original_time().is_none();
        // A rewritten snapshot without a link is committed after the backups that followed its original, so an import
        // counts only if it was taken after the series' last backup.
        let last_backup = if has_rewrites { members().find(is_backup) } else { None };
        let backup_at = last_backup.map(|backup| backup.original.at);
        let of_series = || members().filter(|member| is_backup(member) || Some(member.original.taken_at()) > backup_at);
        // A new series builds on the machine's own backups if it can: only they have its inode numbers.
        let own = || newest_first().find(is_backup);
        let latest_import = || {
            let complete = newest_first().filter(|entry| entry.original.commit.complete);
            complete.max_by_key(|entry| (entry.original.taken_at(), entry.original.commit.sequence))
        };
        let base = of_series().next().or_else(|| own().or_else(latest_import)).map(|entry| entry.current);

        let partial = base.filter(|base| !base.commit.complete);
        let last_complete = partial.and_then(|partial| {
            let mut snapshots = newest_first().map(|entry| entry.current);
            snapshots.find(|snapshot| snapshot.commit.complete && snapshot.commit.series == partial.commit.series)
        });
        (base.map(parent_reference), last_complete.map(parent_reference))
    }
}

pub(in crate::ledger) fn keep_newest<T>(list: &mut Vec<T>, len_max: usize) {
    list.drain(..list.len().saturating_sub(len_max));
}

fn parent_reference(snapshot: &SnapshotRecord) -> ParentSnapshot {
    ParentSnapshot { id: snapshot.id, object: snapshot.commit.object, epoch: snapshot.epoch }
}

impl Ledger {
    /// Grants a lease and closes the client's open one in this repository, unless the attempt is repeated or stale.
    pub(in crate::ledger) fn grant_lease(
        &mut self,
        log_position: LogPosition,
        request: LeaseRequest<'_>,
    ) -> Result<Lease, Failure> {
        let LeaseRequest { client, repository, series, attempt, after } = request;
        let id = self.lease_id_at(log_position)?;
        let has_rewrites = self.rules().has_rewrites;
        let Some(client_state) = self.clients.get_mut(client).map(Arc::make_mut) else {
            return Err(Failure::denied(format!("client {} is not enrolled: enroll it first", client.short())));
        };
        let domain = client_state.enrollment.domain;
        let never_stored = client_state.attestation.never_stored(repository);
        let chain = client_state.chains.entry(*repository).or_default();
        let dedup = self.dedup_states.entry((*repository, domain)).or_default();

        if let Some(granted) = chain.lease_of_attempt(attempt) {
            probe::sometimes("a lease is asked for again, by the same attempt");
            return match &chain.open_lease {
                Some(lease) if lease.id == granted && lease.series == *series => {
                    Ok(lease_with_view(lease, chain, dedup))
                }
                Some(lease) if lease.id == granted => {
                    Err(Failure::invalid("this lease request was already used for another series"))
                }
                _ => Err(self.lease_ended_failure(client, &granted)),
            };
        }

        if let Some(after) = after.filter(|after| chain.last_granted_lease().is_some_and(|last| last > *after)) {
            probe::sometimes("a lease is refused, since another backup has begun");
            return Err(superseded_failure(&after));
        }
        // A backup that slept through a prune may rely on chunks that it reused before, and that no snapshot holds.
        let has_missed_prune = after.is_some_and(|after| {
            Some(after) < dedup.pruning.core.fence
                && !chain.visible_snapshots().rev().any(|snapshot| snapshot.commit.lease == after)
        });
        if has_missed_prune {
            return Err(Failure::fenced(
                "a prune began while this backup was paused or waiting: start it again, and it keeps what it has uploaded",
            ));
        }
        let now = self.cluster_clock.cluster_time();
        chain.check_daily_limit(now)?;

        // A parent with chunks that were never stored would pass its dangling references on to the new snapshot.
        let (parent, parent_complete) =
            chain.choose_parents(series, has_rewrites, |snapshot| !never_stored.contains(&snapshot.id));
        let newest = chain.newest();
        let lease = OpenLease {
            id,
            client: *client,
            repository: *repository,
            domain,
            granted_at: now,
            expires: now.plus_secs(limits::LEASE_SECS_MAX),
            suspect_epoch: dedup.suspect_epoch,
            log_index: log_position.index,
            series: *series,
            parent,
            parent_complete,
            previous: newest.map(|snapshot| snapshot.id),
            sequence: newest.map_or(0, |snapshot| snapshot.commit.sequence) + 1,
        };

        if let Some(closed) = chain.begin_lease(*attempt, lease.clone()) {
            self.open_lease_index.remove(&closed);
        }
        let granted = lease_with_view(&lease, chain, dedup);
        self.open_lease_index.insert(id, (*client, *repository));
        Ok(granted)
    }

    /// Ends a lease without a snapshot. Closing a lease that has already ended succeeds.
    pub(in crate::ledger) fn close_lease(
        &mut self,
        log_position: LogPosition,
        client: &ClientId,
        id: &LeaseId,
    ) -> Result<(), Failure> {
        let Some((holder, repository)) = self.open_lease_index.get(id).copied() else {
            // Ids grow with the log, so only one from before this command can belong to a lease that has ended.
            return if *id < self.lease_id_at(log_position)? {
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
            chain.close_lease();
        }
        self.open_lease_index.remove(id);
        Ok(())
    }

    /// The error for a client that uses a lease it does not hold. `Superseded` means that a later lease was granted, so
    /// the backup must stop. `Fenced` lets it continue under a new lease.
    pub fn lease_ended_failure(&self, client: &ClientId, lease: &LeaseId) -> Failure {
        let granted_last = || self.chains(client).filter_map(SnapshotChain::last_granted_lease);
        let is_latest = self.open_lease_index.contains_key(lease) || granted_last().any(|last| last == *lease);
        let is_superseded = !is_latest && granted_last().any(|last| last > *lease);
        if is_superseded { superseded_failure(lease) } else { fenced_failure(lease) }
    }

    /// The data that an open lease may reuse, as of its grant. Segments published since then stand in for those they
    /// replaced. Objects that have become suspect since are listed too, which only prevents a bad reuse.
    pub fn lease_view(&self, lease: &OpenLease) -> Option<View> {
        let chain = self.clients.get(&lease.client)?.chains.get(&lease.repository)?;
        let dedup = self.dedup_states.get(&(lease.repository, lease.domain))?;
        Some(lease_with_view(lease, chain, dedup).view)
    }

    /// Whether this is a commit under a later lease than any that this ledger has granted to its client, which proves
    /// that the ledger was rolled back. A client cannot fake one, because it gets tickets only under its open lease.
    pub fn is_commit_of_ungranted_lease(&self, repository: &RepositoryId, key: &ObjectKey) -> bool {
        let ObjectPrefix::Snapshot(client) = key.prefix else { return false };
        let last_granted = self.chain(&client, repository).and_then(SnapshotChain::last_granted_lease);
        let lease = key.name.lease;
        // A rebuild keeps no record of the leases before it.
        lease.incarnation == self.incarnation && self.clients.contains_key(&client) && Some(lease) > last_granted
    }

    /// The newest snapshots of a client in a repository, the last first.
    pub fn snapshots_newest_first(
        &self,
        client: &ClientId,
        repository: &RepositoryId,
    ) -> impl Iterator<Item = &SnapshotRecord> {
        let chain = self.chain(client, repository);
        chain.into_iter().flat_map(|chain| chain.snapshots.values().rev())
    }

    /// The newest snapshots of a domain in a repository, at most one of each member.
    pub fn newest_in_domain(&self, repository: &RepositoryId, domain: &DomainId, count: usize) -> Vec<&SnapshotRecord> {
        let members = self.clients.values().filter(|client| client.enrollment.domain == *domain);
        let mut newest: Vec<_> = members.filter_map(|client| client.chains.get(repository)?.newest()).collect();
        let count = count.min(newest.len());
        if count < newest.len() {
            newest.select_nth_unstable_by_key(count, |snapshot| std::cmp::Reverse(snapshot.commit.lease));
        }
        newest.truncate(count);
        newest
    }

    /// The id of a lease granted at this log position. Ids grow with the log.
    pub(in crate::ledger) fn lease_id_at(&self, log_position: LogPosition) -> Result<LeaseId, Failure> {
        if log_position.index >> (u64::BITS - POSITION_BITS) != 0 {
            return Err(Failure::internal("the log has run out of lease numbers: rebuild the ledger"));
        }
        Ok(LeaseId {
            incarnation: self.incarnation,
            index: (log_position.index << POSITION_BITS) | log_position.position as u64,
        })
    }
}

/// The lease as its client receives it, with the view: the list of stored data that its backup may reuse.
fn lease_with_view(lease: &OpenLease, chain: &SnapshotChain, dedup: &DedupState) -> Lease {
    Lease {
        id: lease.id,
        repository: lease.repository,
        domain: lease.domain,
        granted: lease.granted_at,
        expires: lease.expires,
        view: dedup.view(&lease.client, lease.suspect_epoch, lease.log_index, &chain.closed_leases),
        series: lease.series,
        parent: lease.parent,
        parent_complete: lease.parent_complete,
        previous: lease.previous,
        sequence: lease.sequence,
    }
}

pub(in crate::ledger) fn fenced_failure(lease: &LeaseId) -> Failure {
    Failure::fenced(format!(
        "lease {lease} has ended because it expired or was closed: start the backup again, and it resumes where it \
         stopped"
    ))
}

fn superseded_failure(lease: &LeaseId) -> Failure {
    Failure::superseded(format!(
        "lease {lease} has ended because another backup of this client has started, so this backup stops"
    ))
}
