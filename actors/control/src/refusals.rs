//! Chooses the alerts for a target's next message, after the target has refused earlier ones.
//!
//! Invariant: a refused alert never shares a message with a new one, and never goes before one that was refused less
//! often. Each refusal halves the next attempt, so a message that is too long arrives in parts, and an alert that the
//! target never accepts ends up alone.

use std::collections::BTreeMap;

use protocol::{ids::Hash, replicated::Alert};

/// One target's refusals of the alerts that it is still owed.
#[derive(Debug, Default)]
pub struct RefusedAlerts {
    counts: BTreeMap<AlertStateKey, u32>,
    /// The most refused alerts in one message.
    retry_batch_max: usize,
}

/// One state of one alert.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct AlertStateKey {
    key: Hash,
    entry: u64,
    is_resolved: bool,
}

impl AlertStateKey {
    fn of(alert: &Alert) -> Self {
        Self { key: alert.condition.key(), entry: alert.entry, is_resolved: alert.over.is_some() }
    }
}

impl RefusedAlerts {
    /// Selects the next message: those of the `owed` alerts that were refused least often. It has at most `alerts_max`
    /// new alerts, or `retry_batch_max` refused ones. The refusals of alerts that are no longer owed are forgotten.
    pub fn next_message<'a>(&mut self, owed: impl Iterator<Item = &'a Alert>, alerts_max: usize) -> Vec<Alert> {
        let previous_counts = std::mem::take(&mut self.counts);
        let mut counted = Vec::new();
        for alert in owed {
            let notification = AlertStateKey::of(alert);
            let count = previous_counts.get(&notification).copied();
            self.counts.extend(count.map(|count| (notification, count)));
            counted.push((count.unwrap_or(0), alert));
        }
        let fewest = counted.iter().map(|(count, _)| *count).min().unwrap_or(0);
        let alerts_max = if fewest == 0 { alerts_max } else { self.retry_batch_max };
        counted
            .into_iter()
            .filter(|(count, _)| *count == fewest)
            .take(alerts_max)
            .map(|(_, alert)| alert.clone())
            .collect()
    }

    /// Records that the target has refused a message, and halves the size of retries. A refusal of a single alert
    /// leaves that size alone while refusals of any alert are on record.
    pub fn record_refusal(&mut self, message: &[Alert]) {
        if message.len() > 1 || self.counts.is_empty() {
            self.retry_batch_max = message.len().div_ceil(2);
        }
        for alert in message {
            let count = self.counts.entry(AlertStateKey::of(alert)).or_default();
            *count = count.saturating_add(1);
        }
    }

    /// Whether the target has refused this alert before.
    pub fn was_refused(&self, alert: &Alert) -> bool {
        self.counts.contains_key(&AlertStateKey::of(alert))
    }

    /// Whether the target is owed no refused alert.
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use protocol::{
        replicated::{Condition, HealthIssue, IssueKind, Severity},
        time::UnixMillis,
    };

    use super::*;

    fn alert(number: u64) -> Alert {
        let issue = HealthIssue {
            kind: IssueKind::Late,
            severity: Severity::Critical,
            text: String::new(),
            advice: String::new(),
        };
        let condition =
            Condition { client: None, about: number.to_string(), tags: Vec::new(), notify: Vec::new(), issue };
        Alert { condition, entry: number, since: UnixMillis(1), over: None, notified: Vec::new() }
    }

    /// Sends until nothing is owed or `attempts` are used up, and returns the number of refusals.
    fn deliver(
        refusals: &mut RefusedAlerts,
        owed: &mut Vec<Alert>,
        attempts: u32,
        accepts: fn(&[Alert]) -> bool,
    ) -> u32 {
        let mut refused = 0;
        for _ in 0..attempts {
            let message = refusals.next_message(owed.iter(), 1000);
            if accepts(&message) {
                owed.retain(|alert| !message.contains(alert));
            } else {
                refusals.record_refusal(&message);
                refused += 1;
            }
        }
        refused
    }

    #[test]
    fn a_message_that_is_too_long_arrives_in_parts() {
        let mut refusals = RefusedAlerts::default();
        let mut owed: Vec<Alert> = (0..200).map(alert).collect();
        assert_eq!(deliver(&mut refusals, &mut owed, 20, |message| message.len() <= 30), 3);
        assert!(owed.is_empty() && refusals.is_empty());
    }

    #[test]
    fn an_alert_that_is_always_refused_blocks_no_other() {
        let accepts = |message: &[Alert]| message.iter().all(|alert| alert.entry != 3 || alert.over.is_some());
        let mut refusals = RefusedAlerts::default();
        let mut owed: Vec<Alert> = (0..64).map(alert).collect();
        deliver(&mut refusals, &mut owed, 20, accepts);
        assert_eq!(owed, [alert(3)]);

        owed.extend((100..110).map(alert));
        assert_eq!(deliver(&mut refusals, &mut owed, 1, accepts), 0);
        assert_eq!(owed, [alert(3)]);
        assert!(refusals.was_refused(&owed[0]));

        owed[0].over = Some(UnixMillis(2));
        assert!(!refusals.was_refused(&owed[0]));
    }
}
