//! The limits that a storage's locations put on purging, beyond those of the ledger.
//!
//! A takeover is a rebuild of the cluster, the promotion of a copy or a refill. The primary may then lack the listed
//! snapshots, and have only those that were given up in their favour.
//!
//! Invariant: no prune takes a location's last version of a rewritten snapshot (I27), or a job's only restorable
//! snapshots after a takeover (I28).

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    ids::{ClientId, RepositoryId},
    job::JobId,
    record::Storage,
    replicated::{Forgotten, ForgottenBy, SnapshotRecord},
    time::UnixMillis,
};

use crate::{
    Ledger, RecordSet,
    copies::{CopyContents, Restorability},
    snapshots::fallback_originals,
};

/// The forgotten snapshots of one client whose grace period is over, by their sequence numbers.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DuePurges {
    /// Those that a prune purges now.
    pub snapshots: BTreeSet<u64>,
    /// Those that stay, each with the name of a copy that may have it and lack its replacement.
    pub awaiting_copy: BTreeMap<u64, String>,
}

impl DuePurges {
    /// Finds them. A copy with a waiver is not waited for. The original of a damaged replacement is in neither set.
    pub fn of(
        (records, ledger): (&RecordSet, &Ledger),
        client: &ClientId,
        repository: &RepositoryId,
        now: UnixMillis,
    ) -> Self {
        let mut due = Self { snapshots: ledger.purgeable_snapshots(client, repository, now), ..Self::default() };
        if due.snapshots.is_empty() {
            return due;
        }
        let history: Vec<&SnapshotRecord> = ledger.history_in(client, repository).collect();
        for sequence in originals_of_damaged_replacements(ledger, client, &history) {
            due.snapshots.remove(&sequence);
        }

        let marked = ledger.marked_history(client, repository);
        let copies = records.storage(repository).map(Storage::copies).unwrap_or_default();
        for copy in copies.iter().filter(|copy| !copy.settings.has_waiver(now)) {
            let contents = CopyContents::of(&ledger.location_state(repository, copy.slot));
            for pair in contents.awaited_rewrites(&marked, &|snapshot| ledger.corrected_time(snapshot.at)) {
                let sequence = pair.original.record.commit.sequence;
                if due.snapshots.remove(&sequence) {
                    due.awaiting_copy.insert(sequence, copy.storage.name.clone());
                }
            }
        }
        due
    }
}

/// The sequence numbers of the originals that may be the only whole version of a listed snapshot. An admin gives one up
/// by skipping its grace period, because it may have the same damage and could otherwise never be erased.
fn originals_of_damaged_replacements(ledger: &Ledger, client: &ClientId, history: &[&SnapshotRecord]) -> Vec<u64> {
    let damaged = ledger.incomplete_snapshots(client);
    let is_given_up = |snapshot: &SnapshotRecord| {
        let forgotten = ledger.disposition_of(snapshot).and_then(|disposition| disposition.forgotten().copied());
        forgotten.is_some_and(|forgotten| forgotten.purged.is_some() || forgotten.by == ForgottenBy::AdminNow)
    };
    let is_listed = |snapshot: &SnapshotRecord| !ledger.is_forgotten(snapshot);
    let may_be_whole = |snapshot: &SnapshotRecord| !damaged.contains(&snapshot.id) && !is_given_up(snapshot);
    let fallbacks = fallback_originals(history, &is_listed, &may_be_whole);
    fallbacks.iter().map(|fallback| fallback.original.commit.sequence).collect()
}

impl Restorability {
    /// Whether the copy has the snapshot, as far as anybody knows.
    pub fn is_possible(self) -> bool {
        matches!(self, Self::Yes | Self::Unknown)
    }
}

/// The complete snapshots of one job that has not backed up since a takeover. Only the storage can tell
/// which of them it has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InheritedSnapshots {
    /// The job. None is `main`.
    pub job: Option<JobId>,
    /// The listed ones without known damage, newest first.
    pub listed: Vec<SnapshotRecord>,
    /// Those that were given up before the takeover and whose data a prune would delete now, newest first.
    pub given_up: Vec<(SnapshotRecord, ForgottenBy)>,
}

impl InheritedSnapshots {
    /// Those of each job whose last snapshots a prune could take against an admin's will. Jobs are judged apart,
    /// because an old copy may have a listed snapshot of one job, and only purged ones of a job with shorter rules.
    pub fn of(
        (records, ledger): (&RecordSet, &Ledger),
        client: &ClientId,
        repository: &RepositoryId,
        now: UnixMillis,
    ) -> Vec<Self> {
        let Some(storage) = records.storage(repository) else { return Vec::new() };
        let primary = storage.primary();
        let replaced_at = primary.since.max(primary.settings.refill_began().unwrap_or_default());
        let has_had_takeover = ledger.is_rebuilt() || replaced_at != UnixMillis(0);
        if !has_had_takeover {
            return Vec::new();
        }
        let predates_rebuild = |incarnation: u32| incarnation < ledger.incarnation();
        let is_inherited = |snapshot: &SnapshotRecord, forgotten: &Forgotten| {
            // A rebuild dates its dispositions anew, and leaves none of `AdminNow` unpurged.
            let is_from_lost_ledger = match forgotten.purged {
                Some(purge) => predates_rebuild(purge.incarnation),
                None => forgotten.by != ForgottenBy::AdminNow && predates_rebuild(snapshot.commit.lease.incarnation),
            };
            is_from_lost_ledger || ledger.corrected_time(forgotten.at) < replaced_at
        };

        let damaged = ledger.incomplete_snapshots(client);
        let due = ledger.purgeable_snapshots(client, repository, now);
        // Each job's snapshots, and whether any of them was listed at the takeover.
        let mut by_job = BTreeMap::<Option<JobId>, (Self, bool)>::new();
        let mut backed_up_jobs = BTreeSet::new();
        for snapshot in ledger.history_in(client, repository).filter(|snapshot| snapshot.commit.complete) {
            let job = snapshot.commit.series.job();
            if backed_up_jobs.contains(&job) {
                continue;
            }
            let (inherited, was_any_listed) = by_job.entry(job).or_default();
            let disposition = ledger.disposition_of(snapshot);
            match disposition.as_ref().and_then(|disposition| disposition.forgotten()) {
                Some(forgotten) if is_inherited(snapshot, forgotten) => {
                    *was_any_listed |= forgotten.by == ForgottenBy::Rebuild;
                    if forgotten.purged.is_some() || due.contains(&snapshot.commit.sequence) {
                        inherited.given_up.push((snapshot.clone(), forgotten.by));
                    }
                }
                None if !damaged.contains(&snapshot.id) => {
                    let is_new = !predates_rebuild(snapshot.commit.lease.incarnation)
                        && ledger.corrected_time(snapshot.at) > replaced_at;
                    if is_new {
                        backed_up_jobs.insert(job);
                    }
                    *was_any_listed = true;
                    inherited.listed.push(snapshot.clone());
                }
                _ => *was_any_listed = true,
            }
        }
        // If none was listed at the takeover, an admin had forgotten them all.
        by_job.retain(|_, (inherited, was_any_listed)| *was_any_listed && !inherited.given_up.is_empty());
        by_job.retain(|job, _| !backed_up_jobs.contains(job) && !ledger.is_given_up_since(client, *job, replaced_at));
        by_job.into_iter().map(|(job, (inherited, _))| Self { job, ..inherited }).collect()
    }
}
