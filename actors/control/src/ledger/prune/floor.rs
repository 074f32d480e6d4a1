//! Dropping the records of old purged snapshots, so that the ledger does not grow with every backup.
//!
//! Invariant: dropping a record changes no list of kept snapshots, ends no hold, and hides no commit that the ledger
//! has lost (I23). A chain's floor covers all of its dropped records, lies below its newest one, and never falls. This
//! module refuses what the ledger alone shows to be unsafe, and `prune::drops` adds what depends on signed records.

use std::collections::{BTreeMap, BTreeSet};

use probe::Limit;
use protocol::{
    failure::Failure,
    ids::{ClientId, LeaseId, RepositoryId, SeriesId},
    limits,
    replicated::{Floor, SeriesSummary, SnapshotRecord},
    time::UnixMillis,
    wire::RecordCounts,
};

use crate::ledger::{Ledger, index::publish::DedupState, is_complete_backup, snapshots::lease::SnapshotChain};

/// The time after a purge for which integrity checks judge it, and for which its record therefore stays.
pub(crate) fn purged_memory_secs() -> u64 {
    probe::limit(Limit::DropPurgedSecs, limits::DROP_PURGED_SECS as usize) as u64
}

/// The times up to which a snapshot must have been committed and purged for its record to be dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DropCutoffs {
    /// The latest time of its commit.
    pub committed_before: UnixMillis,
    /// The latest time of its purge.
    pub purged_before: UnixMillis,
}

impl DropCutoffs {
    /// The times that the ledger enforces at `now`.
    pub fn at(now: UnixMillis) -> Self {
        let age_secs = probe::limit(Limit::DropAgeSecs, limits::DROP_AGE_SECS as usize) as u64;
        let ago = |secs: u64| UnixMillis(now.0.saturating_sub(secs * 1000));
        Self { committed_before: ago(age_secs), purged_before: ago(purged_memory_secs()) }
    }
}

/// The records that must still follow the last snapshot of a series that is not due.
#[derive(Default)]
struct NeededSuccessors {
    /// Whether the next complete snapshot is needed.
    needs_complete: bool,
    /// The number of further measured snapshots that are needed.
    measured_count: usize,
}

impl SnapshotChain {
    /// The records that describe the chain as a whole.
    ///
    /// The next commit signs the newest as its predecessor. The newest complete one of a series explains earlier
    /// expiries to voters. The first ones tell when the client began to back up, and a repeated import would bring
    /// imports back.
    fn landmark_records(&self) -> impl Iterator<Item = u64> {
        let first = self.snapshots.values().next();
        let backups = || self.snapshots.values().filter(|snapshot| is_complete_backup(snapshot));
        let newest_of_series: BTreeMap<SeriesId, &SnapshotRecord> =
            backups().map(|snapshot| (snapshot.commit.series, snapshot)).collect();

        let mut landmarks: Vec<&SnapshotRecord> =
            [first, backups().next(), self.newest()].into_iter().flatten().collect();
        landmarks.extend(newest_of_series.into_values());
        landmarks.extend(self.snapshots.values().filter(|snapshot| snapshot.original_time().is_some()));
        landmarks.into_iter().map(|snapshot| snapshot.commit.sequence)
    }

    /// The records that follow a snapshot which is not due. Holds compare a snapshot with its next measured ones, and
    /// the next complete one separates a partial snapshot from later backups.
    fn needed_successors(&self, due: &BTreeSet<u64>) -> Vec<u64> {
        let mut owed = BTreeMap::<SeriesId, NeededSuccessors>::new();
        let mut needed = Vec::new();
        for (sequence, snapshot) in self.snapshots.iter().filter(|(_, snapshot)| snapshot.original_time().is_none()) {
            let owed = owed.entry(snapshot.commit.series).or_default();
            if snapshot.commit.complete {
                let is_compared = owed.measured_count > 0 && self.extent(snapshot).is_some();
                if is_compared {
                    owed.measured_count -= 1;
                }
                if owed.needs_complete || is_compared {
                    needed.push(*sequence);
                }
                owed.needs_complete = false;
            }
            if !due.contains(sequence) {
                *owed = NeededSuccessors { needs_complete: true, measured_count: limits::SUDDEN_BACKUPS };
            }
        }
        needed
    }

    /// The records whose segments await publication or repair, and their predecessors. See `Ledger::pack_sources`.
    fn records_awaiting_index(&self, client: &ClientId, dedup: &DedupState) -> Vec<u64> {
        let suspects = dedup.suspects.all().filter(|entry| entry.unindexed_owner == Some(*client));
        let mut leases: BTreeSet<LeaseId> = suspects.map(|entry| entry.suspect.key.name.lease).collect();
        leases.extend(dedup.unpublished_of(client).map(|segment| segment.lease));

        let mut needed = Vec::new();
        let mut previous = None;
        for (sequence, snapshot) in &self.snapshots {
            let lease = snapshot.commit.lease;
            if leases.contains(&lease) || dedup.leases_to_reindex.contains(&(*client, lease)) {
                needed.extend(previous);
                needed.push(*sequence);
            }
            previous = Some(*sequence);
        }
        needed
    }

    /// Whether a record's comparison, if it has one, is included in the summary of its series.
    fn is_summarized(&self, snapshot: &SnapshotRecord) -> bool {
        let summary = self.summaries.get(&snapshot.commit.series);
        summary.is_some_and(|summary| summary.through >= snapshot.commit.sequence)
            || self.comparison(snapshot).is_none()
    }

    /// Stores a summary, unless a later one is stored.
    fn store_summary(&mut self, summary: &SeriesSummary) -> Result<(), Failure> {
        if self.summaries.get(&summary.series).is_some_and(|stored| stored.through >= summary.through) {
            return Ok(());
        }
        let last = self.snapshots.get(&summary.through);
        let fits = last.is_some_and(|last| (last.commit.series, last.commit.lease) == (summary.series, summary.lease));
        if !fits || summary.changes.0.len() > limits::SUMMARY_BYTES_MAX {
            return Err(Failure::invalid(
                "the summary of a series is too long, or ends with a snapshot of another one",
            ));
        }
        self.summaries.insert(summary.series, summary.clone());
        Ok(())
    }

    /// Removes a record with all that belongs to it, and raises the floor.
    fn drop_record(&mut self, sequence: u64) {
        let Some(snapshot) = self.snapshots.remove(&sequence) else { return };
        probe::sometimes("the records of purged snapshots are dropped");
        self.dispositions.remove(&sequence);
        self.extents.remove(&sequence);
        self.comparisons.remove(&sequence);

        let floor = self.floor.get_or_insert(Floor { lease: snapshot.commit.lease, at: snapshot.at, dropped: 0 });
        floor.lease = floor.lease.max(snapshot.commit.lease);
        floor.at = floor.at.max(snapshot.at);
        floor.dropped = floor.dropped.saturating_add(1);
    }

    /// Whether drops can have led from the floor of an earlier state to this one.
    pub(in crate::ledger) fn has_floor_after(&self, earlier: Option<Floor>) -> bool {
        let Some(floor) = self.floor else { return earlier.is_none() };
        let is_below_newest = self.newest().is_some_and(|newest| floor.lease < newest.commit.lease);
        let has_not_fallen = earlier.is_none_or(|earlier| floor.lease >= earlier.lease);
        has_not_fallen && (is_below_newest || self.floor == earlier)
    }
}

impl Ledger {
    /// The floor of a client's chain in a repository. None if no record was dropped.
    pub fn floor(&self, client: &ClientId, repository: &RepositoryId) -> Option<Floor> {
        self.chain(client, repository)?.floor
    }

    /// The corrected time from which the ledger has all of a client's records. None if it has always had them.
    pub fn records_complete_from(&self, client: &ClientId) -> Option<UnixMillis> {
        let latest = self.chains(client).filter_map(|chain| chain.floor).map(|floor| floor.at).max()?;
        Some(UnixMillis(self.corrected_time(latest).0.saturating_add(1)))
    }

    /// The summary from which the holds of a series continue.
    pub fn series_summary(
        &self,
        client: &ClientId,
        repository: &RepositoryId,
        series: &SeriesId,
    ) -> Option<&SeriesSummary> {
        self.chain(client, repository)?.summaries.get(series)
    }

    /// The number of records that the ledger has, and has dropped, for one repository.
    pub fn record_counts(&self, repository: &RepositoryId) -> RecordCounts {
        let mut counts = RecordCounts { records: 0, dropped: 0 };
        for chain in self.clients.values().filter_map(|client| client.chains.get(repository)) {
            counts.records += chain.snapshots.len() as u64;
            counts.dropped = counts.dropped.saturating_add(chain.floor.map_or(0, |floor| floor.dropped));
        }
        counts
    }

    /// Sequence numbers of the records that are old enough at these times, and that the ledger needs no longer.
    pub fn droppable_records(
        &self,
        client: &ClientId,
        repository: &RepositoryId,
        cutoffs: DropCutoffs,
    ) -> BTreeSet<u64> {
        let Some(client_state) = self.clients.get(client) else { return BTreeSet::new() };
        let Some(chain) = client_state.chains.get(repository) else { return BTreeSet::new() };
        let newest = chain.newest().map(|newest| newest.commit.lease);
        let is_purged_long_ago = |sequence: u64| {
            let purge = chain.forgotten(sequence).filter(|forgotten| forgotten.purged.is_some());
            purge.is_some_and(|purge| self.corrected_time(purge.at) < cutoffs.purged_before)
        };
        // Retention judges a replacement by the record of its original.
        let replacements = chain.replacements();
        let is_due = |snapshot: &&SnapshotRecord| {
            let sequence = snapshot.commit.sequence;
            is_purged_long_ago(sequence)
                && replacements.get(&sequence).copied().is_none_or(is_purged_long_ago)
                && self.corrected_time(snapshot.at) < cutoffs.committed_before
        };
        let due: BTreeSet<u64> =
            chain.snapshots.values().filter(is_due).map(|snapshot| snapshot.commit.sequence).collect();
        if due.is_empty() {
            return due;
        }

        let mut needed: BTreeSet<u64> = chain.landmark_records().chain(chain.needed_successors(&due)).collect();
        if let Some(dedup) = self.dedup_state(repository, &client_state.enrollment.domain) {
            needed.extend(chain.records_awaiting_index(client, dedup));
        }
        // A rebuild after a rollback can leave an earlier record with a higher lease than the newest.
        let later_leases = chain.snapshots.values().filter(|snapshot| Some(snapshot.commit.lease) >= newest);
        needed.extend(later_leases.map(|snapshot| snapshot.commit.sequence));
        &due - &needed
    }

    /// Stores a summary, and drops those of these records that may be dropped.
    pub(super) fn drop_records(
        &mut self,
        (client, repository): (&ClientId, &RepositoryId),
        snapshots: &[u64],
        summary: Option<&SeriesSummary>,
    ) -> Result<(), Failure> {
        let droppable = self.droppable_records(client, repository, DropCutoffs::at(self.cluster_clock.wall_time()));
        let Some(chain) = self.enrolled_client_mut(client)?.chains.get_mut(repository) else { return Ok(()) };
        if let Some(summary) = summary {
            chain.store_summary(summary)?;
        }

        for sequence in snapshots.iter().filter(|sequence| droppable.contains(sequence)) {
            if chain.snapshots.get(sequence).is_some_and(|snapshot| chain.is_summarized(snapshot)) {
                chain.drop_record(*sequence);
            }
        }
        Ok(())
    }
}
