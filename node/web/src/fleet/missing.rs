//! The safeguards that a cluster still lacks. Backups work without them, so nothing else would point them out.

use control::health::verdict::Grade;
use node_host::{human, text};
use protocol::replicated::IssueKind;

use super::{health::ClusterHealth, standing::Machine};
use crate::page::Prose;

/// The most machines that a step names. It counts the others.
const NAMED_MAX: usize = 3;

/// One missing safeguard, and how to add it.
pub(super) struct Missing {
    pub(super) name: &'static str,
    pub(super) step: Prose,
}

impl Missing {
    fn new(name: &'static str, step: &str) -> Self {
        Self { name, step: Prose::new(step) }
    }
}

/// Lists what is missing. `cluster` is `None` while it is being checked.
pub(super) fn find(machines: &[Machine<'_>], cluster: Option<&ClusterHealth>) -> Vec<Missing> {
    let those = |lacks: fn(&Machine<'_>) -> bool| {
        let judged = machines.iter().filter(|it| !matches!(it.verdict.grade, Grade::Revoked | Grade::Unknown));
        names(&Vec::from_iter(judged.filter(|it| lacks(it)).map(|it| it.client.enrollment.name.as_str())))
    };
    let mut missing = Vec::new();

    if let Some(names) = those(|it| it.health.issues.iter().any(|issue| issue.kind == IssueKind::NoKit)) {
        let step = format!("On {names}, run `nuthatch key export`, then `nuthatch key check`.");
        missing.push(Missing::new("a saved recovery kit", &step));
    }
    let storages = cluster.iter().flat_map(|cluster| &cluster.storages);
    if let Some(names) = names(&Vec::from_iter(storages.filter(|it| it.copies.is_empty()).map(|it| it.name.as_str()))) {
        let step =
            format!("To copy the storage {names} to a disk or a bucket, see `nuthatch storage copy add --help`.");
        missing.push(Missing::new("a second copy", &step));
    }
    if cluster.is_some_and(|cluster| cluster.has_alert_target == Some(false)) {
        let step = "To hear of failed backups by email or chat, see `nuthatch alert add --help`.";
        missing.push(Missing::new("an alert target", step));
    }
    if let Some(names) = those(|it| it.client.last_passed_check().is_none()) {
        let step = format!("No check has proved yet that {names} can be restored. One follows the first backup.");
        missing.push(Missing::new("a passed check", &step));
    }
    missing
}

/// Returns "a, b and 3 others", or `None` if there are no names.
fn names(all: &[&str]) -> Option<String> {
    // A backtick in a name would mark it as a command.
    let mut parts: Vec<String> = all.iter().take(NAMED_MAX).map(|name| text::safe(name).replace('`', "'")).collect();
    if all.len() > NAMED_MAX {
        parts.push(human::counted((all.len() - NAMED_MAX) as u64, "other"));
    }
    let last = parts.pop()?;
    Some(if parts.is_empty() { last } else { format!("{} and {last}", parts.join(", ")) })
}
