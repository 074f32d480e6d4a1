//! Decides when a machine's missed backups open an alert, so that one cause sends one message.
//!
//! Invariant: this only delays the opening of alerts. It changes no machine's health, and resolves no alert.

use std::collections::BTreeMap;

use protocol::{
    ids::ClientId,
    record::{Payload, Task},
    replicated::{Condition, Enrollment, IssueKind},
    time::UnixMillis,
    wire::{Health, JobHealth},
};

use crate::{Ledger, RecordSet, health::is_storage_issue, ledger::StoredOrder, policy::SelectedPolicies};

/// The time that machines get to catch up after an outage or a pause.
pub(crate) const CATCH_UP_SECS: u64 = 3600;
/// The longest time for which a late machine waits for others, so that they share a message.
const GATHER_SECS_MAX: u64 = 300;
/// A machine waits for at most this fraction of its `overdue` limit.
const GATHER_DIVISOR: u64 = 10;

/// Whether an issue of this kind follows when a machine cannot back up.
pub fn is_missed_backup(kind: &IssueKind) -> bool {
    matches!(kind, IssueKind::Late | IssueKind::Unscheduled | IssueKind::Failing)
}

/// When the conditions about a machine's missed backups open their alerts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AlertTiming {
    /// At once.
    Now,
    /// Its lateness is new, so that alert opens only together with that of another machine.
    WithOthers,
    /// Not yet, because an admin knows the cause.
    Withheld,
}

/// The machines whose storage has an alert or has just had one, each with the end of its time to catch up. A new leader
/// knows of no outage that has ended, and alerts sooner.
#[derive(Debug, Default)]
pub struct RecentOutages(BTreeMap<ClientId, UnixMillis>);

impl RecentOutages {
    /// Decides for one machine. `alerted` are the conditions of the cluster that have an alert.
    pub fn alert_timing(
        &mut self,
        (records, ledger): (&RecordSet, &Ledger),
        enrollment: &Enrollment,
        health: &Health,
        alerted: &[Condition],
        now: UnixMillis,
    ) -> AlertTiming {
        let client = enrollment.client;
        let mut outages = health.issues.iter().filter(|issue| is_storage_issue(issue));
        let is_outage_alerted =
            outages.any(|outage| alerted.iter().any(|condition| condition.issue.kind == outage.kind));
        if is_outage_alerted {
            self.0.insert(client, now.plus_secs(CATCH_UP_SECS));
        }

        let is_catching_up = self.0.get(&client).is_some_and(|until| now < *until);
        if is_catching_up || is_paused_by_admin((records, ledger), enrollment, health, now) {
            AlertTiming::Withheld
        } else if is_newly_late(health, ledger.corrected_time(enrollment.at), now) {
            AlertTiming::WithOthers
        } else {
            AlertTiming::Now
        }
    }
}

/// Whether an admin's pause, or the time to catch up after it, explains a machine's missed backups. Other people's
/// pauses do not, because their keys must not be able to stop backups unnoticed.
pub fn is_paused_by_admin(
    (records, ledger): (&RecordSet, &Ledger),
    enrollment: &Enrollment,
    health: &Health,
    now: UnixMillis,
) -> bool {
    if !health.issues.iter().any(|issue| is_missed_backup(&issue.kind)) {
        return false;
    }
    // A pause does not stop the backups that cron starts.
    let has_missed = |job: &JobHealth| job.issues.iter().any(|issue| is_missed_backup(&issue.kind));
    if health.jobs().iter().any(|job| job.is_manual && has_missed(job)) {
        return false;
    }
    let Ok(selection) = SelectedPolicies::of(records, enrollment) else { return false };
    let is_about_pause = |stored: &&StoredOrder| matches!(stored.order.task, Task::Pause(_) | Task::Resume);
    let mut orders: Vec<&StoredOrder> = ledger.orders().filter(is_about_pause).collect();
    orders.retain(|stored| stored.applies_to(enrollment, &selection.attributes));
    orders.sort_by_key(|stored| stored.order.given);

    let resumed = orders.pop_if(|stored| stored.order.task == Task::Resume);
    let Some(pause) = orders.last() else { return false };
    let Task::Pause(until) = pause.order.task else { return false };
    let reported_pause_end = health.report.as_ref().and_then(|(_, report)| report.paused);
    let pause_end = match resumed {
        Some(resumed) => until.min(resumed.order.given),
        None if reported_pause_end >= Some(until) => until,
        // The machine has not received the order, or its owner has ended the pause.
        None => return false,
    };
    now < pause_end.plus_secs(CATCH_UP_SECS) && is_signed_by_admin(records, pause)
}

/// Checks the signature again, because a follower's ledger may come from a leader that lies.
fn is_signed_by_admin(records: &RecordSet, stored: &StoredOrder) -> bool {
    let Some((_, keyset)) = records.keyset() else { return false };
    let Ok(record) = records.open(stored.record.clone()) else { return false };
    let is_same_order = matches!(record.payload(), Payload::Order(order) if *order == stored.order);
    is_same_order && keyset.admins.iter().any(|admin| admin.key == *record.author())
}

/// Whether all late jobs of a machine have only just turned late.
fn is_newly_late(health: &Health, enrolled_at: UnixMillis, now: UnixMillis) -> bool {
    let is_new = |newest: Option<UnixMillis>, overdue_secs: Option<u64>| {
        let Some(overdue_secs) = overdue_secs else { return false };
        let late_from = newest.unwrap_or(enrolled_at).plus_secs(overdue_secs);
        let gather_secs = GATHER_SECS_MAX.min(overdue_secs / GATHER_DIVISOR);
        (late_from..late_from.plus_secs(gather_secs)).contains(&now)
    };
    let jobs = health.jobs();
    if jobs.is_empty() {
        return is_new(health.newest, health.overdue_secs);
    }
    let mut late = jobs.iter().filter(|job| job.issues.iter().any(|issue| issue.kind == IssueKind::Late));
    late.all(|job| is_new(job.newest, job.overdue_secs))
}

/// Selects those of the machines' conditions that have an alert or open one now. The alert of a withheld one stays as
/// it is.
pub fn select_alerted(
    (records, ledger): (&RecordSet, &Ledger),
    conditions: Vec<(Condition, AlertTiming)>,
    now: UnixMillis,
) -> Vec<Condition> {
    let open_alerts: BTreeMap<_, _> = ledger.alerts_after(None).filter(|(_, alert)| alert.over.is_none()).collect();
    let mut selected = Vec::new();
    let mut waiting = Vec::new();
    let mut is_lateness_sent = false;
    for (condition, timing) in conditions {
        let alert = open_alerts.get(&condition.key());
        let is_new_lateness = condition.issue.kind == IssueKind::Late && alert.is_none();
        match timing {
            AlertTiming::Withheld if is_missed_backup(&condition.issue.kind) => {
                selected.extend(alert.map(|alert| alert.condition.clone()));
            }
            AlertTiming::WithOthers if is_new_lateness => waiting.push(condition),
            _ => {
                is_lateness_sent |= is_new_lateness && !records.is_silenced(&condition, now);
                selected.push(condition);
            }
        }
    }
    if is_lateness_sent {
        selected.append(&mut waiting);
    }
    selected
}

#[cfg(test)]
mod tests;
