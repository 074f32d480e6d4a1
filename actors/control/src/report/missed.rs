//! Counts the scheduled backups that a machine has missed.
//!
//! A run is missed if the next one comes due before a complete backup is committed. It counts for the period in which
//! that happens, and by the schedule that was in force at the time. Each job is counted by its own schedule and
//! backups. A job that waits for a path misses nothing, because its disk may rightly be away. It can still become late.
//!
//! The orchestrators do not know a machine's time zone. Unless its policy names one, the count is that of the zone in
//! which it has missed the fewest runs, so that a machine which keeps its schedule never shows a miss.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use jiff::tz::TimeZone;
use protocol::{
    ids::{ClientId, Hash},
    job::JobName,
    limits,
    record::{Payload, PolicyIndex},
    replicated::Enrollment,
    time::UnixMillis,
    wire::{Amendment, ReportPeriod},
};

use crate::{
    Ledger, RecordSet,
    policy::{SelectedPolicies, Values},
    schedule::Timetable,
};

const HOUR_MS: u64 = 3_600_000;
/// No time zone is further from UTC.
const OFFSET_MS_MAX: u64 = 14 * HOUR_MS;
/// The distance between the offsets that are tried.
const OFFSET_STEP_MS: usize = 1_800_000;

/// The policies from one change to the next.
struct RevisionInForce {
    since: UnixMillis,
    /// None before the first policy was set.
    index: Option<PolicyIndex>,
}

/// The values of each job of a machine.
type ValuesByJob = BTreeMap<JobName, Arc<Values>>;

/// A span of time in which a job had one schedule.
pub(super) struct SchedulePeriod {
    since: UnixMillis,
    until: UnixMillis,
    /// None if the job did not exist, or the policies of that time are not known.
    values: Option<Arc<Values>>,
}

/// The schedules that were in force during a period.
pub(super) struct ScheduleHistory<'a> {
    records: &'a RecordSet,
    period: ReportPeriod,
    /// Oldest first.
    revisions: Vec<RevisionInForce>,
    cache: BTreeMap<Vec<Hash>, Arc<ValuesByJob>>,
    work_done: usize,
}

impl<'a> ScheduleHistory<'a> {
    pub fn new(records: &'a RecordSet, ledger: &Ledger, period: ReportPeriod) -> Self {
        Self { records, period, revisions: revisions(records, ledger, period), cache: BTreeMap::new(), work_done: 0 }
    }

    /// The number of slots and revisions that were evaluated so far.
    pub fn work_done(&self) -> usize {
        self.work_done
    }

    /// The runs that a job has missed among those due from `known_from` on. `backups` are in ascending order, and
    /// include the last one before the period. None if nothing was scheduled, or too much to count.
    pub fn count_missed(
        &mut self,
        client: &ClientId,
        periods: Vec<SchedulePeriod>,
        known_from: UnixMillis,
        backups: &[UnixMillis],
    ) -> Option<u64> {
        let mut total = None;
        for SchedulePeriod { since, until, values } in periods {
            let Some(values) = values.filter(|values| !values.schedule.is_manual() && values.wait_for.is_none()) else {
                continue;
            };
            let margin = if values.time_zone.is_some() { 0 } else { OFFSET_MS_MAX };
            let counted =
                CountedRuns { since: since.max(known_from), from: self.period.from, until, margin_ms: margin };
            let slots = counted.slots(&values.backup_timetable(client, TimeZone::UTC));
            self.work_done += slots.len();
            if slots.len() > limits::REPORT_SLOTS_MAX {
                return None;
            }
            *total.get_or_insert(0) += counted.fewest_missed(&slots, backups);
        }
        total
    }

    /// The jobs that a machine has had in the period, each with the stretches of its schedule.
    pub fn periods_by_job(&mut self, enrollment: &Enrollment) -> Vec<(JobName, Vec<SchedulePeriod>)> {
        let mut history = Vec::new();
        for revision in &self.revisions {
            let selection = SelectedPolicies::in_index(self.records, enrollment, revision.index.as_ref()).ok();
            let jobs = selection.map(|selection| {
                let key = selection.policies.iter().map(|(_, record, _)| *record.hash()).collect();
                self.cache.entry(key).or_insert_with(|| Arc::new(resolve_jobs(&selection))).clone()
            });
            history.push((revision.since, jobs.unwrap_or_default()));
        }

        let names: BTreeSet<&JobName> = history.iter().flat_map(|(_, jobs)| jobs.keys()).collect();
        self.work_done += history.len() * names.len().max(1);
        names.into_iter().map(|name| (name.clone(), schedule_periods(&history, name, self.period.until))).collect()
    }
}

fn resolve_jobs(selection: &SelectedPolicies<'_>) -> ValuesByJob {
    selection.layers().jobs().into_iter().map(|job| (job.name, Arc::new(job.values))).collect()
}

/// Divides the time up to `until` at the changes of a job's schedule.
fn schedule_periods(
    history: &[(UnixMillis, Arc<ValuesByJob>)],
    job: &JobName,
    until: UnixMillis,
) -> Vec<SchedulePeriod> {
    let mut stretches: Vec<SchedulePeriod> = Vec::new();
    for (since, jobs) in history {
        let values = jobs.get(job).cloned();
        if let Some(last) = stretches.last_mut() {
            if last.values.as_ref().zip(values.as_ref()).is_some_and(|(old, new)| is_same_schedule(old, new)) {
                continue;
            }
            last.until = *since;
        }
        stretches.push(SchedulePeriod { since: *since, until, values });
    }
    stretches
}

fn is_same_schedule(old: &Values, new: &Values) -> bool {
    old.schedule == new.schedule
        && old.time_zone == new.time_zone
        && old.windows == new.windows
        && old.jitter == new.jitter
        && old.wait_for == new.wait_for
}

/// The revisions that were in force during a period, as far as the ledger remembers them.
fn revisions(records: &RecordSet, ledger: &Ledger, period: ReportPeriod) -> Vec<RevisionInForce> {
    let index_of = |amendment: &Amendment| match records.open(amendment.index.clone()).ok()?.payload() {
        Payload::Policies(index) => Some(index.clone()),
        _ => None,
    };
    let Some(oldest) = ledger.amendments_after(0).next() else {
        // Either no policy was ever set, or a rebuild has dropped the history.
        return vec![RevisionInForce { since: UnixMillis(0), index: records.policy_index().ok().flatten().cloned() }];
    };

    let mut revisions = Vec::new();
    for amendment in ledger.amendments_after(0).rev() {
        let since = ledger.corrected_time(amendment.at);
        if since < period.until {
            revisions.extend(index_of(amendment).map(|index| RevisionInForce { since, index: Some(index) }));
        }
        if since <= period.from {
            revisions.reverse();
            return revisions;
        }
    }
    // Before the first revision, the defaults were in force.
    if index_of(oldest).is_some_and(|index| index.number == 1) {
        revisions.push(RevisionInForce { since: UnixMillis(0), index: None });
    }
    revisions.reverse();
    revisions
}

/// Selects the runs that count: those due at `since` or later, whose successor is due after `from` and by `until`.
struct CountedRuns {
    since: UnixMillis,
    from: UnixMillis,
    until: UnixMillis,
    /// The time in milliseconds by which the machine's slots may differ from the computed ones.
    margin_ms: u64,
}

impl CountedRuns {
    /// The times at which those runs and their successors may be due. It stops after one more than the limit.
    fn slots(&self, timetable: &Timetable) -> Vec<UnixMillis> {
        let next = |last: &UnixMillis| Some(timetable.next_allowed_time(timetable.slot_after(*last)?));
        let earliest = UnixMillis(self.since.0.saturating_sub(self.margin_ms + 1));
        let from = UnixMillis(self.from.0.saturating_sub(self.margin_ms));
        let until = UnixMillis(self.until.0.saturating_add(self.margin_ms));

        // A timetable looks only forward, so step back until the last slot before the period lies ahead.
        let mut start = from;
        let mut step = HOUR_MS;
        while start > earliest && next(&start).is_none_or(|slot| slot > from) {
            start = UnixMillis(start.0.saturating_sub(step));
            step = step.saturating_mul(2);
        }
        let slots = std::iter::successors(next(&start.max(earliest)), next);
        slots.take_while(|slot| *slot <= until).take(limits::REPORT_SLOTS_MAX + 1).collect()
    }

    /// The lowest number of missed runs among all time zone offsets within the margin, tried in steps of half an hour.
    fn fewest_missed(&self, slots: &[UnixMillis], backups: &[UnixMillis]) -> u64 {
        let distances = (0..=self.margin_ms as i64).step_by(OFFSET_STEP_MS);
        let mut fewest = u64::MAX;
        for shift in distances.flat_map(|distance| [distance, -distance]) {
            fewest = fewest.min(self.count_missed(slots, shift, backups));
            if fewest == 0 {
                break;
            }
        }
        fewest
    }

    /// The missed runs if each slot is `shift` milliseconds later.
    fn count_missed(&self, slots: &[UnixMillis], shift: i64, mut backups: &[UnixMillis]) -> u64 {
        let mut missed = 0;
        for pair in slots.windows(2) {
            let due = UnixMillis(pair[0].0.saturating_add_signed(shift));
            let next_due = UnixMillis(pair[1].0.saturating_add_signed(shift));
            while let [first, rest @ ..] = backups
                && *first < due
            {
                backups = rest;
            }
            let counts = due >= self.since && self.from < next_due && next_due <= self.until;
            if counts && backups.first().is_none_or(|at| *at >= next_due) {
                missed += 1;
            }
        }
        missed
    }
}
