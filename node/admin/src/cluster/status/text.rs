//! The text output of `cluster status`.

use actors_operator::ClusterRoster;
use control::{
    cluster_health::{ClusterIssue, ClusterIssues, ClusterVerdict},
    health::verdict::FleetCoverage,
};
use node_host::{human, text::escape_controls};
use node_session::{
    command,
    render::{
        protection::{self, FOLD_HINT, IssueText},
        space,
    },
    storage,
};
use protocol::replicated::IssueKind;

use super::ClusterOverview;
use crate::orchestrator;

/// The overall health, the issues, the orchestrators and the remaining details, separated by empty lines.
pub(super) fn render(status: &ClusterOverview, verbose: bool) -> String {
    let coverage = settled_coverage(&status.cluster_issues, status.coverage);
    let headline = headline(&status.roster.keyset.name, status.verdict(), coverage);
    let sections = [
        headline,
        issues_section(&status.cluster_issues, &status.client_issues, status.coverage, verbose),
        sheet_reminder(status),
        storages_section(status),
        orchestrators_table(&status.roster, verbose),
        details_section(status, verbose),
    ];
    let sections: Vec<&str> =
        sections.iter().map(|section| section.trim_end()).filter(|section| !section.is_empty()).collect();
    sections.join("\n\n")
}

/// Withholds a count that an unreachable storage contradicts. This command sees an outage at once, but each orchestrator
/// first waits out a possible restart before it calls the machines unprotected.
pub(super) fn settled_coverage(
    cluster_issues: &ClusterIssues,
    coverage: Option<FleetCoverage>,
) -> Option<FleetCoverage> {
    let has_outage = cluster_issues.problems().any(|issue| issue.kind == IssueKind::StorageUnreachable);
    coverage.filter(|coverage| !has_outage || coverage.protected == 0)
}

pub(super) fn headline(name: &str, verdict: ClusterVerdict, coverage: Option<FleetCoverage>) -> String {
    let health = match verdict {
        ClusterVerdict::Rebuilding => return format!("Cluster {name:?} is being rebuilt; backups are blocked."),
        ClusterVerdict::NoQuorum => return format!("Cluster {name:?} has no quorum; backups are blocked."),
        ClusterVerdict::NoStorage => {
            return format!("Cluster {name:?} has no storage, so nothing can be backed up yet.");
        }
        ClusterVerdict::Failing => "has a problem that stops some or all backups",
        ClusterVerdict::AwaitingBackups => "is ready and waits for first backups",
        ClusterVerdict::Unprotected | ClusterVerdict::NeedsAttention => "works but needs attention",
        ClusterVerdict::Healthy => "is healthy",
    };
    match coverage {
        None => format!("Cluster {name:?} {health}."),
        Some(FleetCoverage { total: 0, .. }) => format!("Cluster {name:?} {health}; it has no machines to protect."),
        Some(FleetCoverage { protected, total, manual, .. }) => {
            let protected = human::count(protected);
            let total = human::counted(total, "machine");
            let mut text = format!("Cluster {name:?} {health}; it protects {protected} of {total}.");
            if manual > 0 {
                text += &format!(
                    "\nNo backup is scheduled on {}; see {}.",
                    human::counted(manual, "machine"),
                    command!("nuthatch client list")
                );
            }
            text
        }
    }
}

/// Lists the problems, warnings and notes. Unless `verbose` is set, it omits the problems that only follow from another
/// one.
pub(super) fn issues_section(
    cluster_issues: &ClusterIssues,
    of_clients: &[IssueText],
    coverage: Option<FleetCoverage>,
    verbose: bool,
) -> String {
    let is_shown = |issue: &&ClusterIssue| verbose || !cluster_issues.is_consequence(issue);
    let problems =
        cluster_issues.problems().filter(is_shown).map(|issue| IssueText::new("Problem: ", &issue.problem()));
    let warnings = cluster_issues.warnings().map(|issue| IssueText::new("Warning: ", &issue.problem()));
    let of_cluster: Vec<IssueText> = problems.chain(warnings).collect();
    let serious = || of_cluster.iter().chain(of_clients);

    let mut lines: Vec<String> = serious().map(|issue| issue.paragraph(verbose)).collect();
    lines.extend(cluster_issues.notes().map(|note| IssueText::new("Note: ", &note.problem()).paragraph(verbose)));
    if !verbose && serious().any(|issue| !issue.details.is_empty()) {
        lines.push(FOLD_HINT.into());
    }
    let has_no_machines = coverage.is_some_and(|coverage| coverage.total == 0);
    if cluster_issues.verdict(coverage) == ClusterVerdict::Healthy && has_no_machines {
        lines.insert(
            0,
            format!(
                "To enroll a machine, run {} here, then {} on the machine.",
                command!("nuthatch token create"),
                command!("nuthatch enroll")
            ),
        );
    }
    lines.join("\n")
}

fn sheet_reminder(status: &ClusterOverview) -> String {
    if !status.lacks_sheet {
        return String::new();
    }
    format!(
        "Reminder: No current recovery sheet is confirmed, and a lost server cannot be rebuilt without one.\n\
         Run {}, and follow its last paragraph.",
        command!("nuthatch sheet")
    )
}

fn storages_section(status: &ClusterOverview) -> String {
    let mut lines = Vec::new();
    for storage in super::storage_health(&status.roster) {
        lines.push(space::line(&storage));
        lines.extend(space::copy_lines(&storage, status.now));
    }
    lines.join("\n")
}

fn orchestrators_table(roster: &ClusterRoster, verbose: bool) -> String {
    let voters = roster.voters();
    let width = if verbose { 7 } else { 4 };
    let head = ["ORCHESTRATOR", "ADDRESS", "STATE", "CLIENTS", "TERM", "APPLIED", "RECORDS"];
    let mut rows = vec![head.map(String::from).to_vec()];
    for (node, status) in &roster.nodes {
        let state = orchestrator::state_word(node, status, voters.contains(&node.id()));
        let mut row = vec![node.name.clone(), node.address.clone(), state.into()];
        if let Ok(status) = status {
            row.extend([status.clients_connected, status.term, status.applied, status.records_count].map(human::count));
        }
        rows.push(row);
    }
    for row in &mut rows {
        row.truncate(width);
    }
    human::columns(&rows, &[3, 4, 5, 6])
}

fn details_section(status: &ClusterOverview, verbose: bool) -> String {
    // The owner of a single server has no choice to make about it, and a failing ledger backup is an issue.
    let shows_upkeep = verbose || status.roster.nodes.len() > 1;
    let mut lines = Vec::new();
    if shows_upkeep {
        lines.push(escape_controls(&status.maintenance_advice).into_owned());
    }
    if shows_upkeep
        && let Some(backup) = status.answers.ledger_backup()
        && let Some(at) = backup.at
    {
        let clients = human::counted(backup.clients, "client");
        let snapshots = human::counted(backup.snapshots, "snapshot");
        lines.push(format!("The ledger was last backed up at {}, with {clients} and {snapshots}.", human::time(at)));
    }
    if verbose {
        let version = status.answers.cluster_version().map_or_else(|| "unknown".into(), |version| version.to_string());
        lines.push(format!("Keyset {}, cluster version {version}.", status.roster.keyset_record.version().keyset));
        lines.extend(status.client_counts.as_ref().map(protection::summary));
    }
    lines.extend(status.pruning.as_ref().map(|pruning| storage::pruning::status_text(pruning, &status.storages)));
    lines.join("\n")
}
