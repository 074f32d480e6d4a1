//! Health checks of the cluster's storages.

use std::collections::BTreeMap;

use protocol::record::Storage;

use super::{Answers, ClusterView, Findings, Kind};

/// The next step for a storage that fails.
pub(super) const CHECK_STORAGE: &str =
    "Check the storage, or renew its credential with `nuthatch storage add --adopt`.";

impl Findings {
    /// Warns if the cluster has no storage. This is separate from the other checks, because the list of storages may
    /// be unavailable when the cluster is unwell.
    pub fn check_has_storage(&mut self, storages: &[Storage]) {
        if storages.is_empty() {
            self.warn(
                Kind::NoStorage,
                "The cluster has no storage for backups.",
                "Add one with `nuthatch storage add`.",
            );
        }
    }
}

pub(super) fn reachability(view: &ClusterView<'_>, answers: &Answers, findings: &mut Findings) {
    // For each storage, the first error and the orchestrators that cannot reach it.
    let mut unreachable: BTreeMap<&str, (&str, Vec<&str>)> = BTreeMap::new();
    for ((node, _), seen) in view.nodes.iter().zip(&answers.examinations) {
        for storage in seen.iter().flat_map(|seen| &seen.unreachable) {
            unreachable.entry(&storage.storage).or_insert((storage.why.as_str(), Vec::new())).1.push(&node.name);
        }
    }
    let asked = answers.examinations.iter().flatten().count();
    for (storage, (error, names)) in unreachable {
        if names.len() == asked {
            findings.problem(
                Kind::StorageUnreachable,
                format!("No orchestrator reaches the storage {storage} ({error}). Backups to it cannot be committed."),
                CHECK_STORAGE,
            );
        } else {
            let names = names.join(", ");
            findings.warn(
                Kind::StoragePartlyReachable,
                format!("The storage {storage} is unreachable from {names} ({error}). Other orchestrators reach it."),
                format!("Check the network of {names}."),
            );
        }
    }
}
