//! Follows the cluster's issues over time, and turns those that last into the conditions of alerts.

use std::{collections::BTreeMap, time::Duration};

use protocol::{
    ids::Hash,
    replicated::{Condition, HealthIssue, IssueKind},
};

use super::{ClusterIssue, ClusterIssues};
use crate::{alerts::missed_backups::CATCH_UP_SECS, health::table::describe_kind};

/// The time for which most issues may last without an alert, to allow for a restart or an election.
const ALERT_GRACE: Duration = Duration::from_secs(60);
/// A text with figures is replaced at most this often, because each change of an alert is a log entry.
const TEXT_REFRESH_INTERVAL: Duration = Duration::from_secs(600);
/// The limit on a text, of which other machines supply parts.
const TEXT_BYTES_MAX: usize = 2000;

/// The current issues, one for each kind and subject. Times are by the local monotonic clock.
#[derive(Debug, Default)]
pub struct IssueWatchlist {
    entries: BTreeMap<Hash, WatchedIssue>,
    has_quorum: bool,
}

#[derive(Debug)]
struct WatchedIssue {
    condition: Condition,
    /// The time from which it is alerted. None if the alerts of machines already say the same.
    alert_at: Option<Duration>,
    refreshed_at: Duration,
}

impl IssueWatchlist {
    /// Replaces the issues. `cluster` is the cluster's name.
    pub fn update(&mut self, issues: &ClusterIssues, cluster: &str, now: Duration) {
        let mut previous = std::mem::take(&mut self.entries);
        for cluster_issue in issues.problems().chain(issues.warnings()).chain(issues.notes()) {
            let condition = alert_condition(cluster_issue, cluster);
            let key = condition.key();
            let severity = cluster_issue.severity;
            let mut entry = match previous.remove(&key) {
                Some(watched)
                    if watched.condition.issue.severity == severity
                        && now < watched.refreshed_at + TEXT_REFRESH_INTERVAL =>
                {
                    watched
                }
                Some(watched) => WatchedIssue { condition, alert_at: watched.alert_at, refreshed_at: now },
                None => WatchedIssue {
                    condition,
                    alert_at: alert_grace(cluster_issue).map(|grace| now + grace),
                    refreshed_at: now,
                },
            };
            // The cause has its own alert. Once that is over, the consequence gets time to end too.
            if issues.is_consequence(cluster_issue) {
                entry.alert_at = Some(now + Duration::from_secs(CATCH_UP_SECS));
            }
            self.entries.entry(key).or_insert(entry);
        }
        self.has_quorum = issues.can_commit();
    }

    /// All current conditions.
    pub fn conditions(&self) -> impl Iterator<Item = &Condition> {
        self.entries.values().map(|entry| &entry.condition)
    }

    /// Whether there is an issue of this kind about this subject.
    pub fn has_issue(&self, kind: &IssueKind, about: &str) -> bool {
        self.conditions().any(|condition| condition.issue.kind == *kind && condition.about == about)
    }

    /// The conditions that should have an alert now, given those of the cluster's `open` alerts.
    pub fn conditions_to_alert(&self, open: &BTreeMap<Hash, Condition>, now: Duration) -> Vec<Condition> {
        // Only a leader with a quorum asks, so these issues are from before its election.
        if !self.has_quorum {
            return open.values().cloned().collect();
        }

        let mut alerted = Vec::new();
        for (key, entry) in &self.entries {
            let is_due = entry.alert_at.is_some_and(|due| due <= now);
            if is_due || open.contains_key(key) {
                alerted.push(entry.condition.clone());
            }
        }
        // The warning about space is not resolved by the storage filling up, or by its going offline.
        for condition in open.values().filter(|condition| condition.issue.kind == IssueKind::StorageLow) {
            let has_worsened = self.has_issue(&IssueKind::StorageFull, &condition.about)
                || self.has_issue(&IssueKind::StorageUnreachable, &condition.about);
            if has_worsened && !self.entries.contains_key(&condition.key()) {
                alerted.push(condition.clone());
            }
        }
        alerted
    }
}

/// The time for which an issue must last before it is alerted. It is `None` for the cluster's count of cloned clients,
/// because each such machine has its own alert.
fn alert_grace(cluster_issue: &ClusterIssue) -> Option<Duration> {
    match cluster_issue.kind {
        IssueKind::Cloned if cluster_issue.about.is_empty() => None,
        _ if describe_kind(cluster_issue.kind.clone()).is_alerted_at_once => Some(Duration::ZERO),
        _ => Some(ALERT_GRACE),
    }
}

fn alert_condition(cluster_issue: &ClusterIssue, cluster: &str) -> Condition {
    let bounded = |text: &str| text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
    let issue = HealthIssue {
        kind: cluster_issue.kind.clone(),
        severity: cluster_issue.severity,
        text: bounded(&cluster_issue.text),
        advice: bounded(&cluster_issue.advice),
    };
    let about = if cluster_issue.about.is_empty() { cluster.to_owned() } else { bounded(&cluster_issue.about) };
    Condition { client: None, about, tags: Vec::new(), notify: Vec::new(), issue }
}

#[cfg(test)]
mod tests {
    use protocol::replicated::Severity;

    use super::*;
    use crate::health::table::new_issue;

    fn update(list: &mut IssueWatchlist, kind: IssueKind, text: &str, now: Duration) {
        let issue = HealthIssue { kind, severity: Severity::Warning, text: text.into(), advice: String::new() };
        list.update(&ClusterIssues::from_iter([ClusterIssue::of("main", issue)]), "home", now);
    }

    fn opened(list: &IssueWatchlist) -> BTreeMap<Hash, Condition> {
        list.conditions().map(|it| (it.key(), it.clone())).collect()
    }

    #[test]
    fn every_kind_is_alerted_unless_it_leaves_no_leader_to_do_so() {
        for kind in IssueKind::ALL {
            let mut list = IssueWatchlist::default();
            update(&mut list, kind.clone(), "", Duration::ZERO);
            let has_leader = !matches!(kind, IssueKind::NoQuorum | IssueKind::NoLeader | IssueKind::Rebuilding);
            assert_eq!(
                list.conditions_to_alert(&BTreeMap::new(), ALERT_GRACE).len(),
                usize::from(has_leader),
                "{kind}"
            );
            assert!(list.has_issue(&kind, "main"), "{kind}");
        }
    }

    #[test]
    fn brief_issues_and_changing_figures_cause_no_log_entries() {
        let mut list = IssueWatchlist::default();
        update(&mut list, IssueKind::Lagging, "by 300", Duration::ZERO);
        assert!(list.conditions_to_alert(&BTreeMap::new(), ALERT_GRACE / 2).is_empty());
        for (now, expected) in [(ALERT_GRACE, "by 300"), (TEXT_REFRESH_INTERVAL, "by 400")] {
            update(&mut list, IssueKind::Lagging, "by 400", now);
            assert_eq!(list.conditions_to_alert(&BTreeMap::new(), now)[0].issue.text, expected);
        }
    }

    #[test]
    fn ledger_backup_that_fails_with_its_storage_has_no_alert_of_its_own() {
        let mut list = IssueWatchlist::default();
        let mut alerted = |kinds: &[IssueKind], secs: u64| {
            let issue = |kind: &IssueKind| ClusterIssue::of("main", new_issue(kind.clone(), "", ""));
            let now = Duration::from_secs(secs);
            list.update(&kinds.iter().map(issue).collect(), "home", now);
            list.conditions_to_alert(&BTreeMap::new(), now).into_iter().map(|it| it.issue.kind).collect::<Vec<_>>()
        };
        let both = [IssueKind::LedgerBackup, IssueKind::StorageUnreachable];
        assert_eq!(alerted(&both[..1], 0), []);
        assert_eq!(alerted(&both, 30), []);
        assert_eq!(alerted(&both, 9000), both[1..]);
        assert_eq!(alerted(&both[..1], 9100), []);
        assert_eq!(alerted(&both[..1], 9000 + CATCH_UP_SECS), both[..1]);
    }

    #[test]
    fn neither_a_restart_nor_a_full_storage_resolves_the_warning() {
        let mut list = IssueWatchlist::default();
        update(&mut list, IssueKind::StorageLow, "", Duration::ZERO);
        let open = opened(&list);
        assert_eq!(IssueWatchlist::default().conditions_to_alert(&open, Duration::ZERO).len(), 1);
        update(&mut list, IssueKind::StorageFull, "", Duration::ZERO);
        assert_eq!(list.conditions_to_alert(&open, Duration::ZERO).len(), 2);
        list.update(&ClusterIssues::default(), "home", Duration::ZERO);
        assert!(list.conditions_to_alert(&open, Duration::ZERO).is_empty());
    }
}
