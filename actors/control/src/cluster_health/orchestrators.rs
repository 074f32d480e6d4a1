//! Health checks of single orchestrators: availability, disk space and program version.

use protocol::{
    record::Orchestrator,
    replicated::{HealthIssue, IssueKind},
    wire::{DiskSpaceReport, Readiness},
};

use super::{ClusterIssues, ClusterView, IssueFormatters, OrchestratorAnswers};
use crate::problem::cluster;

/// The number of issues that are taken from one orchestrator.
const REPORTED_MAX: usize = 32;
/// A disk is nearly full if it has less free space than both this and a tenth of its size.
const FREE_BYTES_MIN: u64 = 512 << 20;

/// Explains why each orchestrator that returned no status did not.
pub(super) fn check_offline(view: &ClusterView<'_>, answers: &OrchestratorAnswers, issues: &mut ClusterIssues) {
    for ((node, status), inspection) in view.nodes.iter().zip(&answers.inspections) {
        let Err(failure) = status else { continue };
        let name = &node.name;
        let error = &failure.message;
        let issue = match inspection {
            Ok(inspection) if inspection.readiness == Readiness::Unfit => {
                issues.add(cluster::unfit(name, &inspection.why))
            }
            Ok(inspection) if inspection.readiness == Readiness::Waiting && !view.keyset.orchestrators.is_empty() => {
                issues.add(cluster::waiting(name))
            }
            Ok(inspection) if inspection.readiness == Readiness::Removed => issues.add(cluster::removed(name)),
            // A running orchestrator must not be replaced. Its peers notice within seconds if it has stopped.
            _ if is_seen_alive(view, node) => issues.add(cluster::unreachable_from_here(name, error)),
            _ => issues.add(cluster::down(name, error)),
        };
        issue.is_transient |= inspection.as_ref().is_ok_and(|inspection| inspection.readiness == Readiness::Waiting);
        issue.set_subject(name);
    }
}

fn is_seen_alive(view: &ClusterView<'_>, node: &Orchestrator) -> bool {
    view.statuses().flat_map(|(_, status)| &status.peers).any(|peer| peer.node == node.id() && peer.alive)
}

/// Passes on the health issues that only one orchestrator can detect.
pub(super) fn add_reported_issues(view: &ClusterView<'_>, issues: &mut ClusterIssues) {
    let storages = view.storages();
    let has_storages = !storages.is_empty();
    // Followers report expiring locks only as a fallback for the leader's report.
    let mut storage_issues = storages.iter().flat_map(|storage| &storage.issues);
    let is_lock_reported = storage_issues.any(|(_, issue)| issue.kind == IssueKind::Lock);
    let is_repeated = |issue: &HealthIssue| match issue.kind {
        // A lifecycle rule is an issue of its storage, and is repeated by each node that sees it.
        IssueKind::Lifecycle => has_storages,
        IssueKind::Lock => is_lock_reported,
        _ => false,
    };

    for (node, status) in view.statuses() {
        for issue in status.health_issues.iter().filter(|issue| !is_repeated(issue)).take(REPORTED_MAX).cloned() {
            // Whichever orchestrator leads reports the limits of the cluster, and a new leader must keep their alert.
            if issue.kind == IssueKind::Limit {
                issues.add(issue);
                continue;
            }
            let text = format!("{}: {}", node.name, issue.text);
            issues.add(HealthIssue { text, ..issue }).set_subject(&node.name);
        }
    }
}

pub(super) fn check_disks(
    view: &ClusterView<'_>,
    answers: &OrchestratorAnswers,
    wording: &IssueFormatters,
    issues: &mut ClusterIssues,
) {
    let is_nearly_full = |disk: &&DiskSpaceReport| disk.free < FREE_BYTES_MIN.min(disk.total / 10);
    for ((node, _), diagnostics) in view.nodes.iter().zip(&answers.diagnostics) {
        let Some(disk) =
            diagnostics.as_ref().ok().and_then(|diagnostics| diagnostics.disk.as_ref()).filter(is_nearly_full)
        else {
            continue;
        };
        let free = (wording.bytes)(disk.free);
        let total = (wording.bytes)(disk.total);
        issues.add(cluster::disk_nearly_full(&node.name, &free, &total, &disk.directory)).set_subject(&node.name);
    }
}

/// Reports orchestrators that run an older release than the others.
pub(super) fn check_versions(view: &ClusterView<'_>, answers: &OrchestratorAnswers, issues: &mut ClusterIssues) {
    let mut versions: Vec<&str> =
        answers.inspections.iter().flatten().map(|inspection| inspection.agent.as_str()).collect();
    // As text, 0.10.0 would sort before 0.9.0.
    let parse_version = |agent: &str| semver::Version::parse(agent.strip_prefix("nuthatch/")?).ok();
    versions.sort_unstable_by_key(|agent| (parse_version(agent), *agent));
    versions.dedup();
    let [oldest, .., newest] = versions[..] else { return };

    let mut outdated = Vec::new();
    for ((node, _), inspection) in view.nodes.iter().zip(&answers.inspections) {
        if inspection.as_ref().is_ok_and(|inspection| inspection.agent != newest) {
            outdated.push(node.name.as_str());
        }
    }
    issues.add(cluster::different_programs(oldest, newest, &outdated.join(", ")));
}
