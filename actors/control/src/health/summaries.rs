//! A cache of the results that take a pass over a client's records, so that a check of the fleet follows the number of
//! clients.
//!
//! Invariant: a result is reused only while the client's stamp and all other inputs are equal, so the cache changes no
//! answer. Results hold uncorrected times, which their users compare with the present.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use protocol::{
    codec,
    ids::{ClientId, Hash, RepositoryId, SnapshotId},
    job::JobId,
    record::Lockout,
    replicated::{CopyDamage, ForgottenBy},
    time::UnixMillis,
    wire::{Activity, Health, StorageCopies},
};

use super::{
    held::HeldSnapshots,
    recurring::{self, RecentSeries},
    verdict::{LastGoodBackup, MachineVerdict, leading_job},
};
use crate::{Ledger, RecordSet, copies, ledger::ClientStamp, retention::HoldReleases};

/// The summaries of all clients. Clones share them. There is at most one of each kind for an enrolled client.
#[derive(Debug, Clone, Default)]
pub struct ClientSummaries {
    totals: PerClientCache<(), Arc<ClientTotals>>,
    held: PerClientCache<HoldInputs, Arc<HeldSnapshots>>,
    activity: PerClientCache<(DayInputs, Option<Option<JobId>>), Activity>,
    recurring: PerClientCache<DayInputs, Arc<Vec<RecentSeries>>>,
    newest_copied: PerClientCache<CopyInputs, Option<UnixMillis>>,
}

/// The figures that follow from a client's part of the ledger alone.
#[derive(Debug, PartialEq, Eq)]
pub struct ClientTotals {
    /// The number of its snapshots, without the forgotten ones.
    pub snapshots: u64,
    /// The bytes that count against its quota.
    pub bytes: u64,
    /// The time of its newest complete backup.
    pub(super) last_commit_at: Option<UnixMillis>,
    /// The time of its last snapshot by policy, if several complete ones followed it.
    pub(super) overtaken_backup_at: Option<UnixMillis>,
    /// The times at which its owner forgot the snapshots that are not purged yet.
    pub(super) forgotten_by_owner: Vec<UnixMillis>,
}

/// The inputs of `ClientHolds::of_jobs` that a stamp does not cover.
#[derive(Debug, Clone, PartialEq)]
struct HoldInputs {
    jobs: Vec<Option<JobId>>,
    released: HoldReleases,
    lockout: Option<Lockout>,
    incomplete: BTreeSet<SnapshotId>,
    removed_storages: Vec<RepositoryId>,
}

/// The inputs of a result about recent days that a stamp does not cover.
#[derive(Debug, Clone, PartialEq)]
struct DayInputs {
    today: u32,
    correction: Option<u64>,
}

impl DayInputs {
    fn of(ledger: &Ledger, now: UnixMillis) -> Self {
        Self { today: now.day(), correction: ledger.correction_stamp() }
    }
}

/// The inputs of `copies::newest_copied` that a stamp does not cover.
#[derive(Debug, Clone, PartialEq)]
struct CopyInputs {
    /// The start of each copy's last round, and a hash of its damage, which is too large to keep for every client.
    copies: Vec<(RepositoryId, UnixMillis, Option<Hash>)>,
    correction: Option<u64>,
}

impl ClientSummaries {
    /// A client's totals.
    pub fn totals(&self, ledger: &Ledger, client: &ClientId) -> Arc<ClientTotals> {
        self.totals.get_or_compute(ledger, client, (), || {
            let by_owner = ledger
                .forgotten_snapshots(client)
                .filter(|forgotten| forgotten.by == ForgottenBy::Owner && forgotten.purged.is_none());
            Arc::new(ClientTotals {
                snapshots: ledger.snapshots_count(client) as u64,
                bytes: ledger.bytes_of_client(client),
                overtaken_backup_at: overtaken_backup_at(ledger, client),
                last_commit_at: ledger
                    .newest_complete_backup(client)
                    .map(|snapshot| ledger.corrected_time(snapshot.at)),
                forgotten_by_owner: by_owner.map(|forgotten| forgotten.at).collect(),
            })
        })
    }

    /// A client's recent days. With its `health`, the good ones are those of its leading job up to the current
    /// failures.
    pub fn activity(&self, ledger: &Ledger, client: &ClientId, health: Option<&Health>, now: UnixMillis) -> Activity {
        let job = health.map(|health| leading_job(health).and_then(|job| job.name.id()));
        let mut activity =
            self.activity.get_or_compute(ledger, client, (DayInputs::of(ledger, now), job), || match job {
                Some(job) => ledger.activity_by(client, now, |series| series.job() == job),
                None => ledger.activity(client, now),
            });
        if let Some(LastGoodBackup::BeforeFailures(at)) = health.map(|health| MachineVerdict::of(health).last_good) {
            let age = at.map_or(Activity::DAYS, |at| activity.today.saturating_sub(at.day()));
            // Bit `n` stands for the day `n` days ago, so this clears the days after the last good backup.
            activity.good &= u32::MAX << age.min(Activity::DAYS);
        }
        activity
    }

    /// The result of `recurring::regular_series`.
    pub(super) fn recurring_series(
        &self,
        ledger: &Ledger,
        client: &ClientId,
        now: UnixMillis,
    ) -> Arc<Vec<RecentSeries>> {
        let find = || Arc::new(recurring::regular_series(ledger, client, now.day()));
        self.recurring.get_or_compute(ledger, client, DayInputs::of(ledger, now), find)
    }

    /// A client's held snapshots in these jobs.
    pub(crate) fn held_snapshots(
        &self,
        (records, ledger): (&RecordSet, &Ledger),
        client: &ClientId,
        jobs: &[Option<JobId>],
    ) -> Arc<HeldSnapshots> {
        let inputs = HoldInputs {
            jobs: jobs.to_vec(),
            released: records.released_holds(client),
            lockout: records.lockout(client),
            incomplete: ledger.incomplete_snapshots(client),
            removed_storages: ledger
                .repositories_of(client)
                .filter(|repository| records.is_storage_removed(repository))
                .collect(),
        };
        self.held
            .get_or_compute(ledger, client, inputs, || Arc::new(HeldSnapshots::of((records, ledger), client, jobs)))
    }

    /// The time at which the snapshot that `copies::newest_copied` finds was taken.
    pub(crate) fn newest_copied(
        &self,
        storages: &[StorageCopies],
        ledger: &Ledger,
        client: &ClientId,
    ) -> Option<UnixMillis> {
        let mut inputs = CopyInputs { copies: Vec::new(), correction: ledger.correction_stamp() };
        for storage in storages {
            for state in storage.copies.iter().map(|copy| &copy.state) {
                let Some(round) = state.round else { continue };
                let contents = copies::CopyContents::of(state);
                let damage = Some(contents.damage()).filter(|damage| **damage != CopyDamage::default());
                let hash = damage.map(|damage| Hash::of(&codec::encode(damage)));
                inputs.copies.push((storage.repository, round.began, hash));
            }
        }
        let find = || copies::newest_copied(storages, ledger, client).map(|snapshot| snapshot.taken_at());
        self.newest_copied.get_or_compute(ledger, client, inputs, find)
    }
}

/// The time of the snapshot that a client's report is about, if several complete ones of `main` followed it.
fn overtaken_backup_at(ledger: &Ledger, client: &ClientId) -> Option<UnixMillis> {
    let reported = ledger.last_report(client)?.newest_at_backup?;
    if ledger.newest_of_main(client)?.id == reported {
        return None;
    }
    let newest_first = ledger.visible_snapshots(client).into_iter().rev();
    let of_main = newest_first.filter(|snapshot| snapshot.commit.series.job().is_none());
    let backups = of_main.filter(|snapshot| snapshot.commit.complete && snapshot.original_time().is_none());
    let overtaken = backups.skip(2).find(|snapshot| snapshot.id == reported)?;
    Some(overtaken.at)
}

/// One result for each client.
#[derive(Debug, Clone)]
struct PerClientCache<I, R>(Arc<Mutex<BTreeMap<ClientId, CachedResult<I, R>>>>);

#[derive(Debug)]
struct CachedResult<I, R> {
    stamp: ClientStamp,
    inputs: I,
    result: R,
}

impl<I, R> Default for PerClientCache<I, R> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<I: PartialEq, R: Clone> PerClientCache<I, R> {
    /// The cached result, or else a new one. The lock is not held while `compute` runs.
    fn get_or_compute(&self, ledger: &Ledger, client: &ClientId, inputs: I, compute: impl FnOnce() -> R) -> R {
        let Some(stamp) = ledger.client_stamp(client) else { return compute() };
        if let Some(entry) =
            self.entries().get(client).filter(|cached| cached.stamp == stamp && cached.inputs == inputs)
        {
            return entry.result.clone();
        }
        let result = compute();
        self.entries().insert(*client, CachedResult { stamp, inputs, result: result.clone() });
        result
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<ClientId, CachedResult<I, R>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
