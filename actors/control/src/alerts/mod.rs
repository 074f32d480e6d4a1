//! Alert life cycle and routing: opens and resolves alerts, and selects the targets to notify.
//!
//! Invariant: a target counts as notified only once the log records it, so a new leader may repeat a notification but
//! never skips one. A resolved alert is deleted when all targets were notified of that, or after a week.

pub mod missed_backups;

use std::{collections::BTreeMap, time::Duration};

use protocol::{
    ids::{ClientId, Hash},
    limits,
    record::{Channel, Payload, Silence, Subject, Target},
    replicated::{Alert, AlertChange, Condition, IssueKind, Severity},
    time::UnixMillis,
    wire::JobHealth,
};

use crate::{Ledger, RecordSet, health::table::describe_kind};

/// The time for which the notification of a resolved alert is retried.
const RESOLVED_RETRY_SECS: u64 = 7 * 24 * 3600;
/// The bounds of the reminder interval. The minimum lets a node that was offline catch up.
const REMINDER_INTERVAL_SECS: std::ops::RangeInclusive<u64> = 60..=24 * 3600;
/// The limit on the targets that one alert names.
const NAMED_TARGETS_MAX: usize = 16;
/// The prefix of the tags that name a condition's jobs.
const JOB_TAG_PREFIX: &str = "job:";

impl RecordSet {
    /// The silence of a client's alerts, if one is in force at `now`.
    pub fn silence(&self, client: &ClientId, now: UnixMillis) -> Option<&Silence> {
        match self.winner(&Subject::Silence(*client))?.payload() {
            Payload::Silence(silence) if now < silence.until => Some(silence),
            _ => None,
        }
    }

    /// Whether a silence suppresses the alert about a condition.
    pub fn is_silenced(&self, condition: &Condition, now: UnixMillis) -> bool {
        condition.client.is_some_and(|client| self.silence(&client, now).is_some())
            && !describe_kind(condition.issue.kind.clone()).is_never_silenced
    }

    /// Whether a silence suppresses the notifications of an alert. Its resolution is always sent.
    pub fn suppresses_alert(&self, alert: &Alert, now: UnixMillis) -> bool {
        alert.over.is_none() && self.is_silenced(&alert.condition, now)
    }

    /// Whether any target receives alerts. A heartbeat does not.
    pub fn has_alert_target(&self) -> bool {
        self.alert_targets().any(|(_, channel)| !matches!(channel, Channel::Heartbeat { .. }))
    }

    /// The active targets of alerts and heartbeats.
    pub fn alert_targets(&self) -> impl Iterator<Item = (&Target, &Channel)> {
        let all = Subject::Target(Hash([0; 32]))..=Subject::Target(Hash([u8::MAX; 32]));
        self.winners_in(all).filter_map(|record| match record.payload() {
            Payload::Target(target) => Some((target, target.channel.as_ref()?)),
            _ => None,
        })
    }
}

/// The names of the kinds that a silence does not suppress.
pub fn never_silenced_kinds() -> Vec<String> {
    let kinds = IssueKind::ALL.into_iter().filter(|kind| describe_kind(kind.clone()).is_never_silenced);
    kinds.map(|kind| kind.to_string()).collect()
}

/// The existing targets among those that a policy names. If none of them exists, alerts go to all targets (`*`).
pub fn targets_to_notify(records: &RecordSet, names: &[String]) -> Vec<String> {
    let exists = |name: &&String| *name == "*" || records.alert_targets().any(|(target, _)| target.name == **name);
    let existing: Vec<String> = names.iter().filter(exists).take(NAMED_TARGETS_MAX).cloned().collect();
    if existing.is_empty() && !names.is_empty() { vec!["*".into()] } else { existing }
}

/// Whether a condition is routed to a target.
pub fn is_routed_to(target: &Target, condition: &Condition) -> bool {
    let matcher = &target.matcher;
    let issue = &condition.issue;
    let takes_alerts = !matches!(target.channel, None | Some(Channel::Heartbeat { .. }));
    if !takes_alerts || issue.severity < matcher.severity {
        return false;
    }

    // An issue that can conceal late clients also matches `late`, and an outage matches each kind that it withholds.
    let description = describe_kind(issue.kind.clone());
    let hides_lateness = issue.severity == Severity::Critical && description.hides_lateness;
    let is_concealed = |kind: &IssueKind| {
        *kind == IssueKind::Late || (description.is_of_storage && missed_backups::is_missed_backup(kind))
    };
    let is_of_kind = |kind: IssueKind| kind == issue.kind || (hides_lateness && is_concealed(&kind));
    let matches_kind = matcher.kinds.is_empty() || matcher.kinds.iter().any(|name| is_of_kind(name.as_str().into()));
    if !matches_kind {
        return false;
    }
    // If such an issue concerns the whole cluster, the filters by tag and name do not apply.
    let is_cluster_wide = condition.client.is_none();
    if hides_lateness && is_cluster_wide {
        return true;
    }

    let matches_tag = matcher.tags.is_empty() || matcher.tags.iter().any(|tag| condition.tags.contains(tag));
    let names_target = condition.notify.contains(&target.name);
    let is_for_all_targets = is_cluster_wide || condition.notify.iter().any(|name| name == "*");
    matches_tag && (names_target || (is_for_all_targets && !matcher.only_named))
}

/// Whether a target must still be notified of an alert's current state.
pub fn needs_notification(target: &Target, alert: &Alert) -> bool {
    is_routed_to(target, &alert.condition) && !alert.notified.contains(&target.name)
}

/// The changes that make the ledger's alerts match the conditions in `present`. Alerts of the `unevaluated_kinds`,
/// which cannot be evaluated now, stay open. A silence opens no alert, and does not resolve one that is open.
pub fn alert_changes(
    ledger: &Ledger,
    records: &RecordSet,
    mut present: BTreeMap<Hash, Condition>,
    unevaluated_kinds: &[IssueKind],
    now: UnixMillis,
) -> Vec<AlertChange> {
    let mut changes = Vec::new();
    let mut free_slots = limits::ALERTS_MAX;
    for (key, alert) in ledger.alerts_after(None) {
        free_slots = free_slots.saturating_sub(1);
        match present.remove(key) {
            Some(condition) => changes.extend(changes_while_present(records, *key, alert, condition, now)),
            None => changes.extend(change_after_end(records, *key, alert, unevaluated_kinds, now)),
        }
    }

    let mut new_conditions: Vec<Condition> =
        present.into_values().filter(|condition| !records.is_silenced(condition, now)).collect();
    new_conditions.sort_by_key(|condition| std::cmp::Reverse(condition.issue.severity));
    changes.extend(new_conditions.into_iter().take(free_slots).map(AlertChange::Holds));
    changes
}

/// The changes to an alert whose condition is present.
fn changes_while_present(
    records: &RecordSet,
    key: Hash,
    alert: &Alert,
    mut condition: Condition,
    now: UnixMillis,
) -> Vec<AlertChange> {
    let is_open = alert.over.is_none();
    if is_open {
        // Never lower the severity: targets that matched the higher one must also get the resolution.
        condition.issue.severity = condition.issue.severity.max(alert.condition.issue.severity);
    }
    if records.is_silenced(&condition, now) {
        return Vec::new();
    }

    let mut changes = Vec::new();
    if is_open && has_further_job(&condition, alert) {
        // The alert opens anew in the same batch, so its targets are notified again and get no resolution.
        changes.push(AlertChange::Over(key));
    }
    if !is_open || condition != alert.condition {
        changes.push(AlertChange::Holds(condition));
    }
    changes
}

/// The change to an alert whose condition has ended. It is resolved first, and forgotten once that was delivered.
fn change_after_end(
    records: &RecordSet,
    key: Hash,
    alert: &Alert,
    unevaluated_kinds: &[IssueKind],
    now: UnixMillis,
) -> Option<AlertChange> {
    let Some(resolved_at) = alert.over else {
        let is_evaluated = !unevaluated_kinds.contains(&alert.condition.issue.kind);
        return is_evaluated.then_some(AlertChange::Over(key));
    };
    let is_delivered = !records.alert_targets().any(|(target, _)| needs_notification(target, alert));
    let is_too_old = resolved_at.plus_secs(RESOLVED_RETRY_SECS) < now;
    (is_delivered || is_too_old).then_some(AlertChange::Forget(key))
}

/// The tags by which a machine's condition names the jobs that have this kind of issue.
pub fn job_tags(jobs: &[JobHealth], kind: &IssueKind) -> Vec<String> {
    let affected = jobs.iter().filter(|job| job.issues.iter().any(|issue| issue.kind == *kind));
    affected.map(|job| format!("{JOB_TAG_PREFIX}{}", job.name)).collect()
}

/// Whether a condition names a job that its open alert does not. A machine has only one alert of each kind.
fn has_further_job(condition: &Condition, alert: &Alert) -> bool {
    condition.tags.iter().any(|tag| tag.starts_with(JOB_TAG_PREFIX) && !alert.condition.tags.contains(tag))
}

/// The change that records that a target was notified of this state of an alert.
pub fn notified_change(alert: &Alert, target: &Target) -> AlertChange {
    let key = alert.condition.key();
    let over = alert.over.is_some();
    AlertChange::Notified { key, entry: alert.entry, over, target: target.name.clone() }
}

/// The critical conditions that a follower has observed, and the targets that it has notified itself. Followers take
/// turns, and each notifies once. Deadlines use the local monotonic clock.
#[derive(Debug, Default)]
pub struct FollowerReminders(BTreeMap<Hash, FollowerReminder>);

#[derive(Debug)]
struct FollowerReminder {
    alert: Alert,
    due_at: Duration,
}

impl FollowerReminder {
    /// Resolves an alert that was sent but never entered the log, because no other node would.
    fn resolve_if_unlogged(&mut self, time: UnixMillis) {
        let alert = &mut self.alert;
        if alert.over.is_none() && alert.entry == 0 && !alert.notified.is_empty() {
            alert.over = Some(time);
            alert.notified = Vec::new();
        }
    }
}

impl FollowerReminders {
    /// The reminder interval for a client that is overdue after `overdue_secs`.
    pub fn interval(overdue_secs: Option<u64>) -> Duration {
        Duration::from_secs(overdue_secs.map_or(*REMINDER_INTERVAL_SECS.end(), |secs| {
            (secs / 2).clamp(*REMINDER_INTERVAL_SECS.start(), *REMINDER_INTERVAL_SECS.end())
        }))
    }

    /// Replaces the current conditions, each with its reminder interval. `rank` orchestrators take their turn before
    /// this one. `now` is the monotonic time, and `wall_time` that of the wall clock.
    pub fn set_conditions(
        &mut self,
        present: Vec<(Condition, Duration)>,
        rank: usize,
        (now, wall_time): (Duration, UnixMillis),
    ) {
        let mut previous = std::mem::take(&mut self.0);
        for (condition, interval) in present {
            let key = condition.key();
            let reminder = match previous.remove(&key).filter(|existing| existing.alert.over.is_none()) {
                Some(existing) => FollowerReminder { alert: Alert { condition, ..existing.alert }, ..existing },
                None => {
                    let alert = Alert { condition, entry: 0, since: wall_time, over: None, notified: Vec::new() };
                    FollowerReminder { alert, due_at: now + interval * (rank as u32 + 1) }
                }
            };
            self.0.entry(key).or_insert(reminder);
        }
        // These conditions have ended. A reminder stays only for a while, and only if this node must send a resolution.
        for (key, mut reminder) in previous {
            reminder.resolve_if_unlogged(wall_time);
            if reminder.alert.over.is_some_and(|over| wall_time < over.plus_secs(*REMINDER_INTERVAL_SECS.end())) {
                self.0.insert(key, reminder);
            }
        }
    }

    /// Resolves the alerts that this node sent on its own, once it is the leader and notifies from the log. Pending
    /// timers keep running, or an attacker could reset them by making the node lead briefly.
    pub fn resolve_sent(&mut self, time: UnixMillis) {
        for reminder in self.0.values_mut() {
            reminder.resolve_if_unlogged(time);
        }
    }

    /// Gives unsent reminders the ids of the matching alerts in the ledger. Their contents stay as observed locally.
    pub fn adopt_ids(&mut self, ledger: &Ledger) {
        for (key, logged) in ledger.alerts_after(None).filter(|(_, logged)| logged.over.is_none()) {
            let alert = self.0.get_mut(key).map(|reminder| &mut reminder.alert);
            if let Some(alert) = alert.filter(|alert| alert.notified.is_empty() && alert.over.is_none()) {
                alert.entry = logged.entry;
                alert.since = logged.since;
            }
        }
    }

    /// The reminders that are due for a target.
    pub fn due_for(&self, target: &Target, now: Duration) -> impl Iterator<Item = &Alert> {
        let due = self.0.values().filter(move |reminder| reminder.due_at <= now);
        due.map(|reminder| &reminder.alert).filter(move |alert| needs_notification(target, alert))
    }

    /// Records that a target was reminded of these alerts.
    pub fn record_reminded(&mut self, target: &Target, alerts: &[Alert]) {
        for alert in alerts {
            self.0
                .entry(alert.condition.key())
                .and_modify(|reminder| reminder.alert.notified.push(target.name.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol::{
        record::Matcher,
        replicated::{Command, HealthIssue},
    };

    use super::*;
    use crate::testing::{self, ADMINS, ROOT, apply, client};

    fn late(notify: &str) -> Condition {
        let issue = HealthIssue {
            kind: IssueKind::Late,
            severity: Severity::Warning,
            text: "It is.".into(),
            advice: String::new(),
        };
        Condition {
            client: Some(client(0)),
            about: "a".into(),
            tags: vec!["db".into()],
            notify: vec![notify.into()],
            issue,
        }
    }

    fn target(matcher: Matcher) -> Target {
        Target { name: "ops".into(), channel: Some(Channel::Command("page".into())), matcher, ..Target::default() }
    }

    #[test]
    fn alerts_are_routed_by_matcher_and_policy() {
        let delivered = |matcher: Matcher| {
            ["*", "ops", "other"].map(|notify| is_routed_to(&target(matcher.clone()), &late(notify)))
        };
        let any = Matcher::default;
        let words = |word: &str| vec!["x".to_owned(), word.to_owned()];
        assert_eq!(delivered(Matcher { kinds: words("late"), tags: words("db"), ..any() }), [true, true, false]);
        assert_eq!(delivered(Matcher { only_named: true, ..any() }), [false, true, false]);
        for other in [
            Matcher { kinds: words("y"), ..any() },
            Matcher { tags: words("y"), ..any() },
            Matcher { severity: Severity::Critical, ..any() },
        ] {
            assert_eq!(delivered(other), [false; 3]);
        }
    }

    #[test]
    fn late_matcher_receives_issues_that_conceal_lateness() {
        let scoped =
            Matcher { kinds: vec!["late".into()], tags: vec!["db".into()], only_named: true, ..Matcher::default() };
        let delivered = [Severity::Warning, Severity::Critical].map(|severity| {
            let issue = crate::health::issues::of_cluster(IssueKind::OrchestratorDown, severity, "");
            is_routed_to(&target(scoped.clone()), &Condition { client: None, tags: Vec::new(), issue, ..late("*") })
        });
        assert_eq!(delivered, [false, true]);
    }

    #[test]
    fn outage_of_a_storage_reaches_the_targets_whose_alerts_it_holds_back() {
        let issue = crate::health::table::new_issue(IssueKind::StorageUnreachable, "", "");
        let outage = Condition { client: None, tags: Vec::new(), issue, ..late("*") };
        let is_delivered = |kind: &str| {
            let matcher = Matcher { kinds: vec![kind.into()], tags: vec!["db".into()], ..Matcher::default() };
            is_routed_to(&target(matcher), &outage)
        };
        assert_eq!(["late", "failing", "held"].map(is_delivered), [true, true, false]);
    }

    #[test]
    fn followers_remind_once_in_turn_of_lasting_conditions() {
        let ops = target(Matcher::default());
        let hours = |hours: u64| Duration::from_secs(hours * 3600);
        let reminded = |rank, is_late: fn(u64) -> bool| {
            let mut reminders = FollowerReminders::default();
            let mut poll = |hour: &u64| {
                let holding = is_late(*hour).then(|| (late("*"), FollowerReminders::interval(Some(36 * 3600))));
                reminders.set_conditions(
                    holding.into_iter().collect(),
                    rank,
                    (hours(*hour), UnixMillis(*hour * 3_600_000)),
                );
                let owed: Vec<Alert> = reminders.due_for(&ops, hours(*hour)).cloned().collect();
                reminders.record_reminded(&ops, &owed);
                !owed.is_empty()
            };
            (0..100).filter(|hour| poll(hour)).collect::<Vec<_>>()
        };
        assert_eq!([0, 2].map(|rank| reminded(rank, |_| true)), [[18], [54]]);
        assert_eq!(reminded(0, |hour| hour != 10 && hour != 50), [29, 50, 69], "and of the end");
    }

    #[test]
    fn new_leader_resolves_its_reminders_and_keeps_timers() {
        let ops = target(Matcher::default());
        let mut reminders = FollowerReminders::default();
        let later = Duration::from_secs(9);
        let waiting = (Condition { client: Some(client(1)), ..late("*") }, later);
        reminders.set_conditions(vec![(late("*"), Duration::ZERO), waiting], 0, (Duration::ZERO, UnixMillis(1)));
        let notified: Vec<Alert> = reminders.due_for(&ops, Duration::ZERO).cloned().collect();
        reminders.record_reminded(&ops, &notified);
        reminders.resolve_sent(UnixMillis(2));
        let owed: BTreeMap<_, _> = reminders.due_for(&ops, later).map(|it| (it.condition.client, it.over)).collect();
        assert_eq!(owed, [(Some(client(0)), Some(UnixMillis(2))), (Some(client(1)), None)].into());
    }

    #[test]
    fn silence_opens_no_alert_and_resolves_none() {
        let mut ledger = testing::enrolled(1);
        testing::raise(&mut ledger);
        let mut records = RecordSet::new(testing::cluster(), testing::key(ROOT));
        let silence =
            Silence { client: client(0), until: UnixMillis(9), reason: String::new(), more: Default::default() };
        records.insert_all([testing::keyset(1), testing::record(ADMINS[0], 0, Payload::Silence(silence))]);
        let changed = |ledger: &Ledger, condition: Condition, now| {
            alert_changes(ledger, &records, [(condition.key(), condition)].into(), &[], UnixMillis(now))
        };
        let mut damaged = late("*");
        damaged.issue.kind = IssueKind::Damaged;
        let other_client = Condition { client: Some(client(1)), ..late("*") };
        assert_eq!([late("*"), damaged, other_client].map(|it| changed(&ledger, it, 8).len()), [0, 1, 1]);

        let opened = changed(&ledger, late("*"), 9);
        apply(&mut ledger, 9, Command::UpdateAlerts { changes: opened }).unwrap();
        assert_eq!(changed(&ledger, late("*"), 8), []);
        let open = ledger.alerts_after(None).next().unwrap().1;
        let over = Alert { over: Some(UnixMillis(8)), ..open.clone() };
        let held =
            [(open, 8), (open, 9), (&over, 8)].map(|(alert, now)| records.suppresses_alert(alert, UnixMillis(now)));
        assert_eq!(held, [true, false, false]);
    }

    #[test]
    fn escalation_notifies_again_and_severity_never_drops() {
        let mut ledger = testing::enrolled(1);
        let ops = target(Matcher::default());
        testing::raise(&mut ledger);
        let records = RecordSet::new(testing::cluster(), testing::key(ROOT));
        assert_eq!(targets_to_notify(&records, &["opps".into()]), ["*"]);
        let rounds = [Severity::Warning, Severity::Warning, Severity::Critical, Severity::Warning].map(|severity| {
            let mut condition = late("*");
            condition.issue.severity = severity;
            let changes = alert_changes(&ledger, &records, [(condition.key(), condition)].into(), &[], UnixMillis(9));
            apply(&mut ledger, 9, Command::UpdateAlerts { changes }).unwrap();
            let alert = ledger.alerts_after(None).next().unwrap().1.clone();
            apply(&mut ledger, 9, Command::UpdateAlerts { changes: vec![notified_change(&alert, &ops)] }).unwrap();
            (needs_notification(&ops, &alert), alert.condition.issue.severity == Severity::Critical)
        });
        assert_eq!(rounds, [(true, false), (false, false), (true, true), (false, true)]);
    }

    #[test]
    fn opening_and_resolution_are_acknowledged_separately() {
        let mut ledger = testing::enrolled(1);
        let ops = target(Matcher::default());
        testing::raise(&mut ledger);
        let mut records = RecordSet::new(testing::cluster(), testing::key(ROOT));
        records.insert_all([testing::keyset(1), testing::record(ADMINS[0], 0, Payload::Target(ops.clone()))]);
        // Runs one leader round after the delivery of `delivered`. Returns the alert and whether a notification is due.
        let mut round = |holds: bool, delivered: Option<&Alert>| {
            let holding = holds.then(|| (late("*").key(), late("*"))).into_iter().collect();
            let mut changes = alert_changes(&ledger, &records, holding, &[], UnixMillis(9));
            changes.extend(delivered.map(|alert| notified_change(alert, &ops)));
            apply(&mut ledger, 9, Command::UpdateAlerts { changes }).unwrap();
            ledger.alerts_after(None).next().map(|(_, alert)| (needs_notification(&ops, alert), alert.clone()))
        };
        let (is_owed, open) = round(true, None).unwrap();
        assert!(is_owed && round(true, None).unwrap().0 && !round(true, Some(&open)).unwrap().0);
        let (is_owed, over) = round(false, Some(&open)).unwrap();
        assert!(is_owed && over.id() == open.id() && round(false, None).unwrap().0);
        let (is_owed, again) = round(true, Some(&open)).unwrap();
        assert!(is_owed && again.id() != open.id());
        let (_, over) = round(false, None).unwrap();
        assert!(!round(false, Some(&over)).unwrap().0);
        assert_eq!(round(false, None), None);
    }
}
