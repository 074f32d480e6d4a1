//! Health checks of the ledger: its backup, and its counts of tokens, clones, leases and damaged objects.

use super::{ClusterIssues, ClusterView, IssueFormatters, OrchestratorAnswers};
use crate::{
    damage::Rescue,
    problem::{self, cluster},
};

/// Checks the ledger backup, which is all that remains if every orchestrator is lost.
pub(super) fn check_backup(answers: &OrchestratorAnswers, wording: &IssueFormatters, issues: &mut ClusterIssues) {
    if answers.inspections.iter().flatten().any(|inspection| inspection.importing) {
        issues.add(cluster::rebuilding());
        return;
    }
    let Some(backup) = answers.ledger_backup() else { return };
    if let Some(error) = &backup.trouble {
        let last = backup.at.map(wording.time);
        issues.add(cluster::ledger_backup(error, last.as_deref(), backup.full.first().map(String::as_str)));
    }
}

/// Reports overused tokens, cloned clients, overdue leases and suspect objects. Overdue leases count only if every
/// orchestrator that has answered sees some.
pub(super) fn check_counters(view: &ClusterView<'_>, wording: &IssueFormatters, issues: &mut ClusterIssues) {
    let counted = wording.counted;
    let overused = view.highest(|status| status.tokens_overused);
    if overused > 0 {
        issues.add(cluster::tokens_overused(&counted(overused, "token")));
    }
    let cloned = view.highest(|status| status.clients_shared);
    if cloned > 0 {
        let subject = if cloned == 1 { "A client is".to_owned() } else { format!("{} are", counted(cloned, "client")) };
        issues.add(cluster::clients_cloned(&subject));
    }
    let overdue = view.statuses().map(|(_, status)| status.leases_overdue).min().unwrap_or(0);
    if overdue > 0 {
        issues.add(cluster::leases_overdue(&counted(overdue, "lease")));
    }
    let suspect = view.highest(|status| status.suspect_objects);
    if suspect > 0 {
        let storages = view.storages();
        let storage = if let [only] = &storages[..] { only.name.as_str() } else { "NAME" };
        let rescue = Rescue::of_health(&storages);
        issues.add(problem::storages::damaged_objects(&counted(suspect, "object"), suspect == 1, storage, &rescue));
    }
}
