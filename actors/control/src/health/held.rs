//! The health issues of a machine's alarms and holds, and the time of its last good backup.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    ids::{ClientId, SnapshotId},
    job::JobId,
    limits,
    replicated::{HealthIssue, LossKind},
    time::UnixMillis,
};

use super::MachineFacts;
use crate::{
    Ledger, RecordSet,
    problem::machines::{self, AlarmDetails},
    retention::{Alarm, ClientHolds, KeepReason},
    snapshots::JobNames,
};

/// The holds of a client.
#[derive(Debug, Default)]
pub(crate) struct HeldSnapshots {
    /// The last snapshots before losses, oldest first.
    pub held: Vec<HeldSnapshot>,
    /// The cause and the last good moment of each open alarm, the proposed one first.
    alarms: Vec<(LossKind, UnixMillis)>,
    /// Whether a replacement has taken over since the last backup that has added to an open alarm.
    is_replaced: bool,
    /// The jobs that still lack the data of an alarm.
    alarmed_jobs: BTreeSet<Option<JobId>>,
    /// For each job whose newest intact snapshot is from an alarm that has ended, the time of its last good one.
    before_ended_alarm: BTreeMap<Option<JobId>, UnixMillis>,
}

/// The last snapshot of a series before a loss.
#[derive(Debug, Clone)]
pub(crate) struct HeldSnapshot {
    pub id: SnapshotId,
    pub at: UnixMillis,
    pub job: Option<JobId>,
    pub reason: KeepReason,
    pub is_damaged: bool,
}

impl HeldSnapshots {
    pub(super) fn of((records, ledger): (&RecordSet, &Ledger), client: &ClientId, jobs: &[Option<JobId>]) -> Self {
        let holds = ClientHolds::of_jobs((records, ledger), client, jobs);
        let mut summary = Self::default();
        if holds.held.is_empty() && holds.alarms.is_empty() {
            return summary;
        }
        let open = || holds.alarms.iter().filter(|alarm| alarm.is_open());
        for alarm in Alarm::proposed(&holds.alarms).into_iter().chain(open()) {
            summary.alarmed_jobs.extend(alarm.open_series().map(|series| series.job()));
            if !summary.alarms.contains(&(alarm.kind(), alarm.good_until())) {
                summary.alarms.push((alarm.kind(), alarm.good_until()));
            }
        }
        summary.is_replaced = ledger.recovered_at(client) > open().flat_map(Alarm::signs).map(|sign| sign.at).max();

        let damaged = ledger.incomplete_snapshots(client);
        let mut last_good_at = BTreeMap::new();
        for entry in ledger.history_entries(client) {
            let snapshot = entry.judged_record();
            let (id, at, job) = (snapshot.id, snapshot.at, snapshot.commit.series.job());
            let is_damaged = damaged.contains(&id);
            summary.held.extend(holds.held.get(&id).map(|reason| HeldSnapshot {
                id,
                at,
                job,
                reason: *reason,
                is_damaged,
            }));
            if is_damaged || !entry.is_listed() || !snapshot.commit.complete {
                continue;
            }
            if holds.alarm_before(&snapshot).is_some_and(|(mark, _)| !mark.is_open) {
                summary.before_ended_alarm.extend(last_good_at.get(&job).map(|good_at| (job, *good_at)));
            } else {
                summary.before_ended_alarm.remove(&job);
                last_good_at.insert(job, at);
            }
        }
        summary
    }

    /// The jobs that have an issue.
    pub(super) fn jobs(&self) -> BTreeSet<Option<JobId>> {
        self.held.iter().map(|snapshot| snapshot.job).chain(self.alarmed_jobs.iter().copied()).collect()
    }

    /// The time of the last good snapshot among the jobs that `is_wanted`, if that is not their newest intact one.
    pub(super) fn last_good_at(
        &self,
        ledger: &Ledger,
        is_wanted: impl Fn(Option<JobId>) -> bool,
    ) -> Option<UnixMillis> {
        let held = self
            .held
            .iter()
            .filter(|snapshot| is_wanted(snapshot.job) && snapshot.reason != KeepReason::MostlyExcluded);
        let held_at = held.min_by_key(|snapshot| snapshot.reason.is_for_gap()).map(|snapshot| snapshot.at);
        let before_ended = self.before_ended_alarm.iter().find(|(job, _)| is_wanted(**job)).map(|(_, at)| *at);
        Some(ledger.corrected_time(held_at.or(before_ended)?))
    }
}

impl MachineFacts<'_> {
    /// The issues about the holds of one job. That of an alarm covers all jobs.
    pub(super) fn hold_issues(&self, ledger: &Ledger, holds: &HeldSnapshots, job: Option<JobId>) -> Vec<HealthIssue> {
        let client = self.command_argument();
        let held_for = |reason| holds.held.iter().find(|snapshot| snapshot.job == job && snapshot.reason == reason);
        let mut issues = Vec::new();
        if holds.alarmed_jobs.contains(&job) {
            issues.extend(self.alarm_details(ledger, holds).map(|details| machines::alarm(&client, &details)));
        } else if let Some(held) = held_for(KeepReason::BeforeMissingSource) {
            let at = ledger.corrected_time(held.at);
            issues.push(machines::missing_source(&client, &held.id.short(), at, held.is_damaged));
        }
        if let Some(held) = held_for(KeepReason::MostlyExcluded) {
            issues.push(machines::mostly_excluded(&client, &held.id.short(), ledger.corrected_time(held.at)));
        }
        issues
    }

    fn alarm_details(&self, ledger: &Ledger, holds: &HeldSnapshots) -> Option<AlarmDetails> {
        let ((kind, good_until), others) = holds.alarms.split_first()?;
        let (gaps, last_good): (Vec<_>, Vec<_>) = holds.held.iter().partition(|snapshot| snapshot.reason.is_for_gap());
        let names: JobNames = self.policy.jobs.iter().map(|job| job.name.clone()).collect();
        let describe = |snapshot: &&HeldSnapshot| {
            let job = self.policy.has_named_jobs().then(|| format!(" (job {})", names.label_of(snapshot.job)));
            format!("{}{}", snapshot.id.short(), job.unwrap_or_default())
        };
        let good_at = last_good.iter().map(|snapshot| snapshot.at).max().filter(|_| *kind != LossKind::LockedOut);
        Some(AlarmDetails {
            kind: *kind,
            good_at: ledger.corrected_time(good_at.unwrap_or(*good_until)),
            last_good: last_good.iter().take(limits::JOBS_MAX).map(describe).collect(),
            before_gaps: gaps.iter().take(limits::HOLDS_MAX).map(describe).collect(),
            // A typed time includes all of its second.
            other_alarm_at: others.last().map(|(_, at)| ledger.corrected_time(UnixMillis(at.0.saturating_sub(1000)))),
            only_series: (holds.alarmed_jobs.len() == 1 && last_good.len() == 1 && others.is_empty())
                .then(|| last_good[0].id.short()),
            is_replaced: holds.is_replaced,
            is_damaged: last_good.iter().any(|snapshot| snapshot.is_damaged),
            is_locked_out: self.is_locked_out,
        })
    }

    /// The issue of a lockout that was interrupted before it had replaced the domain's secret.
    pub(super) fn unfinished_lockout_issue(&self, records: &RecordSet) -> Option<HealthIssue> {
        let lockout = records.current_lockout(self.enrollment)?;
        let is_unfinished = records.domain(&self.enrollment.domain)?.generation <= lockout.generation;
        is_unfinished.then(|| machines::unfinished_lockout(&self.command_argument()))
    }
}
