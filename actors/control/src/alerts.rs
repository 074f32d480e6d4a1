//! Alert life cycle and routing: opens and resolves alerts, and selects the targets to notify.
//!
//! Invariant: a target has heard of something only once the log says so. So whoever leads next tells it again, rather
//! than nobody; and an alert goes only when all have heard that it is over, or have not answered for a week.

use std::{collections::BTreeMap, time::Duration};

use protocol::{
    ids::{ClientId, Hash},
    limits,
    record::{Channel, Payload, Silence, Subject, Target},
    replicated::{Alert, AlertChange, Condition, Severity},
    time::UnixMillis,
};

use crate::{Ledger, RecordSet};

/// How long it is tried to tell that an alert is over.
const OVER_SECS: u64 = 7 * 24 * 3600;
/// Between two reminders: long enough for a node that was away to catch up, and a day at most.
const WAIT_SECS: std::ops::RangeInclusive<u64> = 60..=24 * 3600;
/// The kinds that mean, if they are critical, that nobody can tell who is late.
const HIDING: [&str; 3] = ["unfounded", "orchestrator_down", "clocks"];
/// The kinds that a silence does not hold back: they are about the stored snapshots, which a machine's absence does not
/// explain, and waiting can make the loss permanent.
pub const NEVER_SILENCED: [&str; 5] = ["damaged", "unfounded", "forgotten", "held", "copied"];
/// Targets that one alert names.
const NOTIFIED_MAX: usize = 16;

impl RecordSet {
    /// The silence of a client's alerts, if one is in force at `now`.
    pub fn silence(&self, client: &ClientId, now: UnixMillis) -> Option<&Silence> {
        match self.winner(&Subject::Silence(*client))?.payload() {
            Payload::Silence(silence) if now < silence.until => Some(silence),
            _ => None,
        }
    }

    /// Whether a silence holds back the alert about a condition.
    pub fn is_silenced(&self, condition: &Condition, now: UnixMillis) -> bool {
        condition.client.is_some_and(|client| self.silence(&client, now).is_some())
            && !NEVER_SILENCED.contains(&condition.concern.kind.as_str())
    }

    /// Whether a silence keeps targets from hearing of an alert. They still hear that one is over.
    pub fn holds_back(&self, alert: &Alert, now: UnixMillis) -> bool {
        alert.over.is_none() && self.is_silenced(&alert.condition, now)
    }

    /// Where alerts and heartbeats go.
    pub fn targets(&self) -> impl Iterator<Item = (&Target, &Channel)> {
        let all = Subject::Target(Hash([0; 32]))..=Subject::Target(Hash([u8::MAX; 32]));
        self.winners_in(all).filter_map(|record| match record.payload() {
            Payload::Target(target) => Some((target, target.channel.as_ref()?)),
            _ => None,
        })
    }
}

/// Whom alerts go to if a policy names these: anybody rather than nobody, if none of them is a target any more.
pub fn notified(records: &RecordSet, names: &[String]) -> Vec<String> {
    let is_there = |name: &&String| *name == "*" || records.targets().any(|(target, _)| target.name == **name);
    let there: Vec<String> = names.iter().filter(is_there).take(NOTIFIED_MAX).cloned().collect();
    if there.is_empty() && !names.is_empty() { vec!["*".into()] } else { there }
}

/// Whether a target is to hear of a condition.
pub fn hears(target: &Target, condition: &Condition) -> bool {
    let (matcher, concern) = (&target.matcher, &condition.concern);
    let is_anybodys = condition.client.is_none() || condition.notify.iter().any(|name| name == "*");
    // These hide that machines are late: any of them, if they are about the cluster.
    let hides = concern.severity == Severity::Critical && HIDING.contains(&concern.kind.as_str());
    let is_of_kind = |kind: &String| *kind == concern.kind || kind == "late" && hides;
    let is_in_scope = (matcher.tags.is_empty() || matcher.tags.iter().any(|tag| condition.tags.contains(tag)))
        && (condition.notify.contains(&target.name) || is_anybodys && !matcher.only_named);
    !matches!(target.channel, None | Some(Channel::Heartbeat { .. }))
        && concern.severity >= matcher.severity
        && (matcher.kinds.is_empty() || matcher.kinds.iter().any(is_of_kind))
        && (is_in_scope || hides && condition.client.is_none())
}

/// Whether a target has yet to hear how an alert is now.
pub fn is_owed(target: &Target, alert: &Alert) -> bool {
    hears(target, &alert.condition) && !alert.told.contains(&target.name)
}

/// What has to change for the ledger's alerts to be of these conditions, which are by their keys. Of the kinds that are
/// `unknown` just now none is over. A silence opens no alert, and does not resolve one that is open.
pub fn changes(
    ledger: &Ledger,
    records: &RecordSet,
    mut holding: BTreeMap<Hash, Condition>,
    unknown: &[&str],
    now: UnixMillis,
) -> Vec<AlertChange> {
    let (mut changes, mut room) = (Vec::new(), limits::ALERTS_MAX);
    for (key, alert) in ledger.alerts(None) {
        room = room.saturating_sub(1);
        let mut holds = holding.remove(key);
        if let Some(Condition { concern, .. }) = holds.as_mut().filter(|_| alert.over.is_none()) {
            // Who has heard of it at its worst has to hear that it is over.
            concern.severity = concern.severity.max(alert.condition.concern.severity);
        }
        changes.extend(match (holds, alert.over) {
            (Some(same), None) if same == alert.condition => None,
            (Some(condition), _) if records.is_silenced(&condition, now) => None,
            (Some(condition), _) => Some(AlertChange::Holds(condition)),
            (None, None) => {
                (!unknown.contains(&alert.condition.concern.kind.as_str())).then_some(AlertChange::Over(*key))
            }
            (None, Some(over)) => {
                let is_owed = records.targets().any(|(target, _)| is_owed(target, alert));
                (!is_owed || over.plus_secs(OVER_SECS) < now).then_some(AlertChange::Forget(*key))
            }
        });
    }
    let mut new: Vec<Condition> = holding.into_values().filter(|it| !records.is_silenced(it, now)).collect();
    new.sort_by_key(|condition| std::cmp::Reverse(condition.concern.severity));
    changes.extend(new.into_iter().take(room).map(AlertChange::Holds));
    changes
}

/// That a target has heard of an alert as it was.
pub fn told(alert: &Alert, target: &Target) -> AlertChange {
    let (key, over) = (alert.condition.key(), alert.over.is_some());
    AlertChange::Notified { key, entry: alert.entry, over, target: target.name.clone() }
}

/// What an orchestrator that does not lead has seen to be critical, and whom it has told. Each tells once, one after the
/// other; times are its own, monotonic.
#[derive(Debug, Default)]
pub struct Reminders(BTreeMap<Hash, Reminder>);

#[derive(Debug)]
struct Reminder {
    alert: Alert,
    due: Duration,
}

impl Reminder {
    /// The end of what the log has never heard of, nobody else tells.
    fn end(&mut self, time: UnixMillis) {
        let alert = &mut self.alert;
        if alert.over.is_none() && alert.entry == 0 && !alert.told.is_empty() {
            (alert.over, alert.told) = (Some(time), Vec::new());
        }
    }
}

impl Reminders {
    /// Between two reminders of a client whose newest snapshot may be so old.
    pub fn wait(overdue_secs: Option<u64>) -> Duration {
        Duration::from_secs(
            overdue_secs.map_or(*WAIT_SECS.end(), |secs| (secs / 2).clamp(*WAIT_SECS.start(), *WAIT_SECS.end())),
        )
    }

    /// These hold now, each with its `wait`, and no others. So many orchestrators come before this one.
    pub fn note(&mut self, holding: Vec<(Condition, Duration)>, rank: usize, (now, time): (Duration, UnixMillis)) {
        let mut before = std::mem::take(&mut self.0);
        for (condition, wait) in holding {
            let key = condition.key();
            let reminder = match before.remove(&key).filter(|known| known.alert.over.is_none()) {
                Some(known) => Reminder { alert: Alert { condition, ..known.alert }, ..known },
                None => {
                    let alert = Alert { condition, entry: 0, since: time, over: None, told: Vec::new() };
                    Reminder { alert, due: now + wait * (rank as u32 + 1) }
                }
            };
            self.0.entry(key).or_insert(reminder);
        }
        for (key, mut reminder) in before {
            reminder.end(time);
            if reminder.alert.over.is_some_and(|over| time < over.plus_secs(*WAIT_SECS.end())) {
                self.0.insert(key, reminder);
            }
        }
    }

    /// For a node that leads now, and tells in the log's name: ends what it has told in its own. Waits go on, or whoever
    /// can make it lead for a moment would begin them anew.
    pub fn end_told(&mut self, time: UnixMillis) {
        self.0.values_mut().for_each(|reminder| reminder.end(time));
    }

    /// Gives those that nobody has heard of yet the ids that they have in the log. What they say is not the log's.
    pub fn name_as(&mut self, ledger: &Ledger) {
        for (key, noted) in ledger.alerts(None).filter(|(_, noted)| noted.over.is_none()) {
            let alert = self.0.get_mut(key).map(|reminder| &mut reminder.alert);
            if let Some(alert) = alert.filter(|alert| alert.told.is_empty() && alert.over.is_none()) {
                (alert.entry, alert.since) = (noted.entry, noted.since);
            }
        }
    }

    /// What a target is to be reminded of.
    pub fn owed(&self, target: &Target, now: Duration) -> impl Iterator<Item = &Alert> {
        self.0.values().filter(move |it| it.due <= now && is_owed(target, &it.alert)).map(|reminder| &reminder.alert)
    }

    /// It has been.
    pub fn told(&mut self, target: &Target, alerts: &[Alert]) {
        for alert in alerts {
            self.0.entry(alert.condition.key()).and_modify(|reminder| reminder.alert.told.push(target.name.clone()));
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
        let concern = HealthIssue {
            kind: "late".into(),
            severity: Severity::Warning,
            text: "It is.".into(),
            advice: String::new(),
        };
        Condition {
            client: Some(client(0)),
            about: "a".into(),
            tags: vec!["db".into()],
            notify: vec![notify.into()],
            concern,
        }
    }

    fn target(matcher: Matcher) -> Target {
        Target { name: "ops".into(), channel: Some(Channel::Command("page".into())), matcher, more: Default::default() }
    }

    #[test]
    fn matchers_and_the_policy_say_who_hears() {
        let heard =
            |matcher: Matcher| ["*", "ops", "other"].map(|notify| hears(&target(matcher.clone()), &late(notify)));
        let (any, words) = (Matcher::default, |word: &str| vec!["x".to_owned(), word.to_owned()]);
        assert_eq!(heard(Matcher { kinds: words("late"), tags: words("db"), ..any() }), [true, true, false]);
        assert_eq!(heard(Matcher { only_named: true, ..any() }), [false, true, false]);
        for other in [
            Matcher { kinds: words("y"), ..any() },
            Matcher { tags: words("y"), ..any() },
            Matcher { severity: Severity::Critical, ..any() },
        ] {
            assert_eq!(heard(other), [false; 3]);
        }
    }

    #[test]
    fn who_hears_that_some_are_late_hears_that_nobody_can_tell() {
        let scoped =
            Matcher { kinds: vec!["late".into()], tags: vec!["db".into()], only_named: true, ..Matcher::default() };
        let heard = [Severity::Warning, Severity::Critical].map(|severity| {
            let concern = crate::health::issues::of_cluster("orchestrator_down", severity, "");
            hears(&target(scoped.clone()), &Condition { client: None, tags: Vec::new(), concern, ..late("*") })
        });
        assert_eq!(heard, [false, true]);
    }

    #[test]
    fn each_orchestrator_reminds_once_in_its_turn_of_what_it_has_seen_all_along() {
        let (ops, hours) = (target(Matcher::default()), |hours: u64| Duration::from_secs(hours * 3600));
        let reminded = |rank, is_late: fn(u64) -> bool| {
            let mut reminders = Reminders::default();
            let mut look = |hour: &u64| {
                let holding = is_late(*hour).then(|| (late("*"), Reminders::wait(Some(36 * 3600))));
                reminders.note(holding.into_iter().collect(), rank, (hours(*hour), UnixMillis(*hour * 3_600_000)));
                let owed: Vec<Alert> = reminders.owed(&ops, hours(*hour)).cloned().collect();
                reminders.told(&ops, &owed);
                !owed.is_empty()
            };
            (0..100).filter(|hour| look(hour)).collect::<Vec<_>>()
        };
        assert_eq!([0, 2].map(|rank| reminded(rank, |_| true)), [[18], [54]]);
        assert_eq!(reminded(0, |hour| hour != 10 && hour != 50), [29, 50, 69], "and of the end");
    }

    #[test]
    fn who_comes_to_lead_ends_what_it_has_told_in_its_own_name_and_no_wait() {
        let (ops, mut reminders, later) = (target(Matcher::default()), Reminders::default(), Duration::from_secs(9));
        let waiting = (Condition { client: Some(client(1)), ..late("*") }, later);
        reminders.note(vec![(late("*"), Duration::ZERO), waiting], 0, (Duration::ZERO, UnixMillis(1)));
        let told: Vec<Alert> = reminders.owed(&ops, Duration::ZERO).cloned().collect();
        reminders.told(&ops, &told);
        reminders.end_told(UnixMillis(2));
        let owed: BTreeMap<_, _> = reminders.owed(&ops, later).map(|it| (it.condition.client, it.over)).collect();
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
            changes(ledger, &records, [(condition.key(), condition)].into(), &[], UnixMillis(now))
        };
        let mut damaged = late("*");
        damaged.concern.kind = "damaged".into();
        let other_client = Condition { client: Some(client(1)), ..late("*") };
        assert_eq!([late("*"), damaged, other_client].map(|it| changed(&ledger, it, 8).len()), [0, 1, 1]);

        let opened = changed(&ledger, late("*"), 9);
        apply(&mut ledger, 9, Command::UpdateAlerts { changes: opened }).unwrap();
        assert_eq!(changed(&ledger, late("*"), 8), []);
        let open = ledger.alerts(None).next().unwrap().1;
        let over = Alert { over: Some(UnixMillis(8)), ..open.clone() };
        let held = [(open, 8), (open, 9), (&over, 8)].map(|(alert, now)| records.holds_back(alert, UnixMillis(now)));
        assert_eq!(held, [true, false, false]);
    }

    #[test]
    fn what_gets_worse_is_told_again_and_stays_so_for_who_has_heard() {
        let (mut ledger, ops) = (testing::enrolled(1), target(Matcher::default()));
        testing::raise(&mut ledger);
        let records = RecordSet::new(testing::cluster(), testing::key(ROOT));
        assert_eq!(notified(&records, &["opps".into()]), ["*"]);
        let rounds = [Severity::Warning, Severity::Warning, Severity::Critical, Severity::Warning].map(|severity| {
            let mut condition = late("*");
            condition.concern.severity = severity;
            let changes = changes(&ledger, &records, [(condition.key(), condition)].into(), &[], UnixMillis(9));
            apply(&mut ledger, 9, Command::UpdateAlerts { changes }).unwrap();
            let alert = ledger.alerts(None).next().unwrap().1.clone();
            apply(&mut ledger, 9, Command::UpdateAlerts { changes: vec![told(&alert, &ops)] }).unwrap();
            (is_owed(&ops, &alert), alert.condition.concern.severity == Severity::Critical)
        });
        assert_eq!(rounds, [(true, false), (false, false), (true, true), (false, true)]);
    }

    #[test]
    fn a_target_hears_of_the_beginning_and_of_the_end_and_a_late_word_of_either_is_none_of_the_other() {
        let (mut ledger, ops) = (testing::enrolled(1), target(Matcher::default()));
        testing::raise(&mut ledger);
        let mut records = RecordSet::new(testing::cluster(), testing::key(ROOT));
        records.insert_all([testing::keyset(1), testing::record(ADMINS[0], 0, Payload::Target(ops.clone()))]);
        // One round of the leader, who has told this. What is owed then.
        let mut round = |holds: bool, heard: Option<&Alert>| {
            let holding = holds.then(|| (late("*").key(), late("*"))).into_iter().collect();
            let mut changes = changes(&ledger, &records, holding, &[], UnixMillis(9));
            changes.extend(heard.map(|alert| told(alert, &ops)));
            apply(&mut ledger, 9, Command::UpdateAlerts { changes }).unwrap();
            ledger.alerts(None).next().map(|(_, alert)| (is_owed(&ops, alert), alert.clone()))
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
