//! Holds, which keep snapshots whatever the rules say, because later backups lack their data.
//!
//! An alarm holds every snapshot that the machine has when it is raised, in all jobs, so a wrong guess about the last
//! good one loses nothing. A missing disk, which only the client can see, holds the snapshots that have it. Holds are
//! derived from the ledger, and only ever keep more.
//!
//! A snapshot is *judged* if retention still applies to it: no person has forgotten it, and it is not purged.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    ids::{ClientId, LeaseId, SeriesId, SnapshotId},
    job::JobId,
    limits,
    record::{Payload, Record, Subject},
    replicated::{AlarmMark, LossKind, SnapshotRecord},
    time::UnixMillis,
};

use super::{
    Alarm, KeepReason, LossSign, RetentionByJob, SeriesChanges,
    changes::KEEP_AFTER_CHANGE_MS,
    exclusions, is_judged,
    lockout::LockoutHold,
    measured::{MeasuredSeries, MeasuredSnapshot},
    signs::{joining_signs, raising_signs},
    thresholds::is_about_as_large,
};
use crate::{Ledger, RecordSet, policy::SelectedPolicies};

/// The holds of one client.
#[derive(Debug, Clone, Default)]
pub struct ClientHolds {
    /// The last snapshot before each missing disk, and the last good one of each series that lacks data.
    pub held: BTreeMap<SnapshotId, KeepReason>,
    /// Its alarms, including those that have ended.
    pub(crate) alarms: Vec<Alarm>,
    /// For each reason that keeps all snapshots up to a time, that time.
    kept_through: BTreeMap<KeepReason, UnixMillis>,
    /// The snapshots that cannot be compared yet: the unmeasured ones, and those directly before them.
    pub(crate) awaiting_measurement: BTreeSet<SnapshotId>,
    /// The snapshots that stay without an alert: a loss in slices may go on, large directories were replaced, or a disk
    /// has come back only in snapshots that are damaged or forgotten by now.
    pub(super) kept_without_alert: BTreeSet<SnapshotId>,
    /// The snapshots that stay without an alert, because the policy has recently excluded a part of them.
    pub(super) before_exclusion: BTreeSet<SnapshotId>,
    /// For each disk that a later snapshot lacks, the snapshots that have it. The rules apply to each set by itself.
    pub(super) snapshots_by_lost_disk: Vec<BTreeSet<SnapshotId>>,
}

/// The ids of the judged snapshots with these sequence numbers, oldest first.
fn judged_ids(series: &[MeasuredSnapshot<'_>], sequences: &BTreeSet<u64>) -> impl Iterator<Item = SnapshotId> {
    let named = series.iter().filter(|snapshot| snapshot.is_judged && sequences.contains(&snapshot.sequence()));
    named.map(|snapshot| snapshot.record.id)
}

/// The losses of one client that an admin has confirmed by releasing their holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HoldReleases {
    pub(super) of_all: Option<LeaseId>,
    pub(super) by_series: BTreeMap<SeriesId, LeaseId>,
}

impl HoldReleases {
    /// The last lease whose losses are confirmed in this series.
    pub fn released_through(&self, series: &SeriesId) -> Option<LeaseId> {
        self.by_series.get(series).copied().max(self.of_all)
    }
}

impl RecordSet {
    /// The releases of a client's holds.
    pub fn released_holds(&self, client: &ClientId) -> HoldReleases {
        match self.winner(&Subject::ReleasedHolds(*client)).map(Record::payload) {
            Some(Payload::ReleasedHolds(released_through)) => {
                HoldReleases { of_all: Some(released_through.through), by_series: released_through.series.clone() }
            }
            _ => HoldReleases::default(),
        }
    }
}

impl ClientHolds {
    /// Derives the holds of the jobs whose policies ask for them.
    pub fn by_policy((records, ledger): (&RecordSet, &Ledger), client: &ClientId) -> Self {
        let selection = ledger.enrollment(client).and_then(|enrollment| SelectedPolicies::of(records, enrollment).ok());
        let jobs = selection.map(|selection| RetentionByJob::of(&selection.layers()).jobs_with_holds());
        Self::of_jobs((records, ledger), client, &jobs.unwrap_or_default())
    }

    /// Derives the holds that the losses of these jobs cause, and that an admin has not released.
    pub fn of_jobs((records, ledger): (&RecordSet, &Ledger), client: &ClientId, jobs: &[Option<JobId>]) -> Self {
        let releases = records.released_holds(client);
        Self::with_inputs((records, ledger), client, jobs, &releases, &ledger.incomplete_snapshots(client))
    }

    /// Like `of_jobs`, with these `releases`, and if exactly these snapshots were `damaged`.
    pub(super) fn with_inputs(
        (records, ledger): (&RecordSet, &Ledger),
        client: &ClientId,
        jobs: &[Option<JobId>],
        releases: &HoldReleases,
        damaged: &BTreeSet<SnapshotId>,
    ) -> Self {
        let mut measured = MeasuredSeries::with_inputs(ledger, client, releases, damaged);
        measured
            .series
            .retain(|(repository, series), _| jobs.contains(&series.job()) && !records.is_storage_removed(repository));
        let mut holds =
            Self { awaiting_measurement: std::mem::take(&mut measured.awaiting_measurement), ..Self::default() };
        if !holds.awaiting_measurement.is_empty() {
            for other in
                ledger.history(client).into_iter().filter(|snapshot| !jobs.contains(&snapshot.commit.series.job()))
            {
                holds.awaiting_measurement.remove(&other.id);
            }
        }

        let mut signs = Vec::new();
        for ((_, id), series) in &mut measured.series {
            let released_through = releases.released_through(id);
            let changes = SeriesChanges::replay(ledger, series, released_through);
            for snapshot in series.iter_mut() {
                snapshot.looks_attacked |= changes.attacked.contains(&snapshot.sequence());
                snapshot.was_attacked |= snapshot.looks_attacked;
            }
            signs.extend(raising_signs(series, &changes));
            holds.add_lost_disks(series, released_through);
            holds.add_replaced_disks(series, released_through);
            holds.add_precautions(series, &changes);
            holds.add_mostly_excluded(series, released_through);
            holds.add_intact_predecessors(series);
        }
        if !signs.is_empty() {
            signs.extend(measured.series.values().flat_map(|series| joining_signs(series)));
        }
        let lockout = LockoutHold::of((records, ledger), client, releases, &measured, !signs.is_empty());
        signs.extend(lockout.iter().flat_map(|lockout| &lockout.signs));
        holds.alarms = Alarm::all_of(signs);
        if !holds.alarms.is_empty() || lockout.is_some() {
            holds.add_alarms(ledger, client, damaged, lockout.as_ref());
        }
        holds
    }

    /// The reasons for which alarms and lockouts keep a judged snapshot.
    pub(crate) fn alarm_reasons(&self, snapshot: &SnapshotRecord) -> impl Iterator<Item = KeepReason> {
        let taken_at = snapshot.taken_at();
        self.kept_through.iter().filter(move |(_, through)| taken_at <= **through).map(|(reason, _)| *reason)
    }

    /// The result of [`Alarm::after`] for a judged snapshot.
    pub(crate) fn alarm_before(&self, snapshot: &SnapshotRecord) -> Option<(AlarmMark, bool)> {
        Alarm::after(&self.alarms, snapshot.commit.series, snapshot.taken_at())
    }

    /// Holds all snapshots up to each open alarm, keeps those up to a recent end, and names the last good ones.
    fn add_alarms(
        &mut self,
        ledger: &Ledger,
        client: &ClientId,
        damaged: &BTreeSet<SnapshotId>,
        lockout: Option<&LockoutHold>,
    ) {
        let mut entries = ledger.history_entries(client);
        entries.retain(|entry| is_judged(entry.disposition) && entry.original.commit.complete);
        let judged: Vec<_> = entries.iter().map(|entry| entry.judged_record()).collect();
        let intact = || judged.iter().filter(|snapshot| !damaged.contains(&snapshot.id));
        // The days are counted by backups, so a machine that has stopped loses nothing.
        let newest_at = judged.last().map(|newest| ledger.corrected_time(newest.at)).unwrap_or_default();
        let is_recent = |at: UnixMillis| newest_at.millis_since(ledger.corrected_time(at)) <= KEEP_AFTER_CHANGE_MS;
        let is_back_only_in_damage = |sign: &LossSign| {
            let has_data = |at| intact().any(|later| later.commit.series == sign.series && later.at >= at);
            sign.raised_at.is_some() && sign.kind != LossKind::LockedOut && !sign.back_at.is_none_or(has_data)
        };

        let mut kept = Vec::new();
        for alarm in &self.alarms {
            if alarm.is_open() {
                kept.push((KeepReason::Alarm, alarm.last_event_at()));
            } else if is_recent(alarm.last_event_at()) || alarm.signs().iter().any(is_back_only_in_damage) {
                kept.push((KeepReason::AfterAlarm, alarm.last_event_at()));
            }
        }
        if let Some(LockoutHold { replaced_at, signs }) = lockout {
            let is_open = signs.iter().any(|sign| sign.back_at.is_none() && !sign.is_released);
            match *replaced_at {
                None => kept.push((KeepReason::Lockout, UnixMillis(u64::MAX))),
                Some(at) if is_open => kept.push((KeepReason::Lockout, at)),
                Some(at) if is_recent(at) => kept.push((KeepReason::AfterAlarm, at)),
                Some(_) => {}
            }
        }
        kept.sort_unstable();
        self.kept_through = kept.into_iter().collect();

        let Some(proposed) = Alarm::proposed(&self.alarms) else { return };
        let reason =
            if proposed.kind() == LossKind::Deleted { KeepReason::BeforeDeletion } else { KeepReason::BeforeChange };
        for series in proposed.open_series() {
            let is_good = |snapshot: &SnapshotRecord| {
                snapshot.commit.series == series
                    && !self.alarm_before(snapshot).is_some_and(|(_, is_excluded)| is_excluded)
            };
            let last_good = intact().rfind(|snapshot| is_good(snapshot));
            let last_good = last_good.or_else(|| judged.iter().rfind(|snapshot| is_good(snapshot)));
            self.held.extend(last_good.map(|snapshot| (snapshot.id, reason)));
        }
    }

    /// A damaged snapshot may lack the data for which it is held, so the last intact one before it is held too.
    fn add_intact_predecessors(&mut self, series: &[MeasuredSnapshot<'_>]) {
        for (index, damaged) in series.iter().enumerate() {
            if !damaged.is_judged || damaged.is_good {
                continue;
            }
            let Some(reason) = self.held.get(&damaged.record.id).copied() else { continue };
            if let Some(intact) = series[..index].iter().rfind(|earlier| earlier.is_intact()) {
                self.held.entry(intact.record.id).or_insert(reason);
            }
        }
    }

    /// Whether `before` still needs a hold, because no snapshot is `with_data_back`. If only damaged or forgotten ones
    /// are, it needs none, but is recorded as at risk so that it stays without an alert.
    pub(super) fn needs_hold<'s, 'a: 's>(
        &mut self,
        before: &MeasuredSnapshot<'_>,
        with_data_back: impl Iterator<Item = &'s MeasuredSnapshot<'a>>,
    ) -> bool {
        let mut with_data_back = with_data_back.filter(|snapshot| !snapshot.is_skipped_as_base).peekable();
        if with_data_back.peek().is_none() {
            return true;
        }
        if !with_data_back.any(|snapshot| snapshot.is_good) {
            self.kept_without_alert.insert(before.record.id);
        }
        false
    }

    /// Holds the snapshots from which a change of the policy has left almost nothing, until that is undone.
    fn add_mostly_excluded(&mut self, series: &[MeasuredSnapshot<'_>], released_through: Option<LeaseId>) {
        let mut held = Vec::new();
        let unreleased =
            series.iter().enumerate().filter(|(_, snapshot)| Some(snapshot.record.commit.lease) > released_through);
        for (index, after) in unreleased {
            let Some(excluded) = &after.excluded else { continue };
            let Some(before) = series[..index].iter().rfind(|earlier| earlier.sequence() == excluded.base) else {
                continue;
            };
            let size = before.extent.size;
            let back = series[index + 1..].iter().filter(|later| is_about_as_large(size, later.extent.size));
            if before.is_judged && exclusions::is_nearly_all(excluded, size) && self.needs_hold(before, back) {
                held.push(before.record.id);
            }
        }
        for id in held.into_iter().take(limits::HOLDS_MAX) {
            self.held.entry(id).or_insert(KeepReason::MostlyExcluded);
        }
    }

    /// Keeps the snapshots before changes that raise no alarm, or none yet.
    fn add_precautions(&mut self, series: &[MeasuredSnapshot<'_>], changes: &SeriesChanges) {
        self.kept_without_alert.extend(judged_ids(series, &changes.partly_lost_bases()));
        self.kept_without_alert.extend(judged_ids(series, &changes.before_wiped_directories()).take(limits::HOLDS_MAX));
        self.before_exclusion.extend(judged_ids(series, &changes.before_exclusions()));
    }
}
