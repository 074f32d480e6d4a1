//! Health checks of the cluster's storages.

use std::collections::BTreeMap;

use protocol::replicated::IssueKind;

use super::{ClusterIssues, ClusterView, OrchestratorAnswers};
use crate::{advice::sentences, problem};

/// Reports the storages that are full, and the issues that an orchestrator has found for each storage.
pub(super) fn check_state(view: &ClusterView<'_>, answers: &OrchestratorAnswers, issues: &mut ClusterIssues) {
    let storages = view.storages();
    // The leader's list is fresher, and also has the buckets that refuse the ledger's backups.
    let full_storages: Vec<String> = match answers.ledger_backup() {
        Some(backup) => backup.full.clone(),
        None => storages.iter().filter(|storage| storage.is_full).map(|storage| storage.name.clone()).collect(),
    };
    for name in &full_storages {
        issues.add(problem::storages::full(name)).set_subject(name);
    }
    for (about, issue) in storages.into_iter().flat_map(|storage| storage.issues) {
        let is_about_space = matches!(issue.kind, IssueKind::StorageLow | IssueKind::StorageFull);
        let is_already_reported = is_about_space && full_storages.contains(&about);
        if !is_already_reported {
            issues.add(issue).set_subject(&about);
        }
    }
}

/// Reports each storage that some orchestrator cannot reach, as an outage if none of those that answered can.
pub(super) fn check_reachability(view: &ClusterView<'_>, answers: &OrchestratorAnswers, issues: &mut ClusterIssues) {
    // For each storage, the first error and the orchestrators that cannot reach it.
    let mut unreachable: BTreeMap<&str, (&str, Vec<&str>)> = BTreeMap::new();
    for ((node, _), diagnostics) in view.nodes.iter().zip(&answers.diagnostics) {
        for storage in diagnostics.iter().flat_map(|diagnostics| &diagnostics.unreachable) {
            let (_, names) = unreachable.entry(&storage.storage).or_insert((storage.why.as_str(), Vec::new()));
            names.push(&node.name);
        }
    }
    let answering_count = answers.diagnostics.iter().flatten().count();
    for (storage, (error, names)) in unreachable {
        if names.len() == answering_count {
            let is_built_in =
                view.storages().iter().any(|health| health.name == storage && health.is_built_in == Some(true));
            let outage = sentences::classify_outage(error);
            let issue = issues.add(problem::storages::unreachable(storage, outage, error, is_built_in));
            issue.outage = Some(outage);
            issue.set_subject(storage);
        } else {
            let names = names.join(", ");
            let issue = issues.add(problem::storages::partly_unreachable(storage, &names, error));
            // Each check of it may take until a timeout.
            issue.is_transient = false;
            issue.set_subject(storage);
        }
    }
}
