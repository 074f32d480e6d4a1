//! The text output of `cluster status`.

use actors::operator::Roster;
use control::cluster_health::{Coverage, Verdict};
use node_host::{human, text::safe};
use node_session::{render::protection, storage};

use super::{Status, maintenance_advice};
use crate::orchestrator;

/// The overall health, the issues, the orchestrators and the remaining details, separated by empty lines.
pub(super) fn render(status: &Status, verbose: bool) -> String {
    let headline = headline(&status.roster.keyset.name, status.findings.verdict(status.coverage), status.coverage);
    let sections = [headline, issues(status), orchestrators(&status.roster, verbose), details(status, verbose)];
    let sections: Vec<&str> = sections.iter().map(|it| it.trim_end()).filter(|it| !it.is_empty()).collect();
    sections.join("\n\n")
}

fn headline(name: &str, verdict: Verdict, coverage: Option<Coverage>) -> String {
    let health = match verdict {
        Verdict::Rebuilding => return format!("Cluster {name:?} is being rebuilt; backups are blocked."),
        Verdict::NoQuorum => return format!("Cluster {name:?} has no quorum; backups are blocked."),
        Verdict::NoStorage => return format!("Cluster {name:?} has no storage, so nothing can be backed up yet."),
        Verdict::Failing => "has a problem that stops some or all backups",
        Verdict::NeedsAttention => "works but needs attention",
        Verdict::Healthy => "is healthy",
    };
    match coverage {
        None => format!("Cluster {name:?} {health}."),
        Some(Coverage { total: 0, .. }) => format!("Cluster {name:?} {health}; it has no machines to protect."),
        Some(Coverage { protected, total, .. }) => {
            let (protected, total) = (human::count(protected), human::counted(total, "machine"));
            format!("Cluster {name:?} {health}; it protects {protected} of {total}.")
        }
    }
}

fn issues(status: &Status) -> String {
    let mut lines = Vec::new();
    let mut add = |label: &str, text: &str, next_step: &str| {
        lines.push(format!("{label}{}", safe(text)));
        if !next_step.is_empty() {
            lines.push(format!("  {}", safe(next_step)));
        }
    };
    status.findings.problems().for_each(|it| add("Problem: ", &it.text, &it.next_step));
    status.findings.warnings().for_each(|it| add("Warning: ", &it.text, &it.next_step));
    status.client_issues.iter().for_each(|it| add("", &it.text, &it.next_step));
    if lines.is_empty() && status.coverage.is_some_and(|coverage| coverage.total == 0) {
        return "To enroll a machine, run `nuthatch token create` here, then `nuthatch enroll` on the machine.".into();
    }
    lines.join("\n")
}

fn orchestrators(roster: &Roster, verbose: bool) -> String {
    let (voters, width) = (roster.voters(), if verbose { 7 } else { 4 });
    let head = ["ORCHESTRATOR", "ADDRESS", "STATE", "CLIENTS", "TERM", "APPLIED", "RECORDS"];
    let mut rows = vec![head.map(String::from).to_vec()];
    for (node, status) in &roster.nodes {
        let state = orchestrator::state(node, status, voters.contains(&node.id()));
        let mut row = vec![node.name.clone(), node.address.clone(), state.into()];
        if let Ok(status) = status {
            row.extend([status.clients_connected, status.term, status.applied, status.records_count].map(human::count));
        }
        rows.push(row);
    }
    rows.iter_mut().for_each(|row| row.truncate(width));
    human::columns(&rows, &[3, 4, 5, 6])
}

fn details(status: &Status, verbose: bool) -> String {
    let maintenance = maintenance_advice(&status.roster, &status.findings);
    let mut lines = vec![maintenance.to_owned()];
    if let Some((at, backup)) = status.answers.ledger_backup().and_then(|backup| Some((backup.at?, backup))) {
        let (clients, snapshots) =
            (human::counted(backup.clients, "client"), human::counted(backup.snapshots, "snapshot"));
        lines.push(format!("The ledger was last backed up at {}, with {clients} and {snapshots}.", human::time(at)));
    }
    if verbose {
        let version = status.answers.cluster_version().map_or_else(|| "unknown".into(), |it| it.to_string());
        lines.push(format!("Keyset {}, cluster version {version}.", status.roster.record.version().keyset));
        lines.extend(status.client_counts.as_ref().map(protection::summary));
    }
    lines.extend(status.pruning.as_ref().map(storage::pruning::status_text));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headline_counts_protected_machines_if_they_are_known() {
        let of = |protected, total| Some(Coverage { protected, total, with_issues: 0 });
        assert_eq!(headline("c", Verdict::Healthy, of(2, 3)), "Cluster \"c\" is healthy; it protects 2 of 3 machines.");
        assert_eq!(headline("c", Verdict::NeedsAttention, None), "Cluster \"c\" works but needs attention.");
        assert!(headline("c", Verdict::Healthy, of(0, 0)).contains("no machines"));
        assert!(headline("c", Verdict::NoStorage, of(0, 0)).contains("has no storage"));
    }
}
