//! Text for the health of clients. The orchestrators judge it; this module only formats it.

use std::{cmp::Reverse, collections::BTreeMap};

use control::health::{is_of_storage, verdict::MachineVerdict};
use node_host::{human, text};
use protocol::{
    replicated::{HealthIssue, IssueKind, Severity},
    wire::ClientStatus,
};

/// The most health issues that are listed for all clients together.
const LISTED_MAX: usize = 20;

/// A health issue of one client, escaped for a terminal.
pub struct Issue {
    /// The client's name and the issue.
    pub text: String,
    /// The remedy, which may be empty.
    pub next_step: String,
}

impl Issue {
    /// The issue and its remedy on one line.
    pub fn line(&self) -> String {
        format!("{} {}", self.text, self.next_step).trim_end().into()
    }
}

/// The health issues that need attention, the worst first, and then the silences, so that none is forgotten. If there
/// are many, the last item counts the rest.
pub fn issues(clients: &[ClientStatus]) -> Vec<Issue> {
    let mut all: Vec<(&str, HealthIssue)> = Vec::new();
    for (client, health) in clients.iter().filter_map(|client| Some((client, client.health()?))) {
        let serious =
            health.issues.into_iter().filter(|it| it.severity > Severity::Info || it.kind == IssueKind::Silenced);
        all.extend(serious.map(|issue| (client.enrollment.name.as_str(), issue)));
    }
    // The issue of a storage is listed once, so that it does not crowd out the others.
    let mut sharing: BTreeMap<String, u64> = BTreeMap::new();
    all.retain(|(_, it)| {
        !is_of_storage(it) || *sharing.entry(it.text.clone()).and_modify(|others| *others += 1).or_default() == 0
    });
    all.sort_by_key(|(_, issue)| Reverse(issue.severity));
    let more = all.len().saturating_sub(LISTED_MAX);
    let more = (more > 0).then(|| Issue {
        text: format!("{} not shown.", human::counted(more as u64, "more issue")),
        next_step: "Run `nuthatch client show NAME` to see all issues of a client.".into(),
    });
    let issue = |(name, issue): (&str, HealthIssue)| {
        let others = sharing.get(&issue.text).filter(|others| **others > 0);
        let others = others.map(|others| format!(" (and {} more)", human::count(*others))).unwrap_or_default();
        Issue {
            text: text::safe(&format!("{name}{others}: {}", issue.text)).into(),
            next_step: text::safe(&issue.advice).into(),
        }
    };
    all.into_iter().take(LISTED_MAX).map(issue).chain(more).collect()
}

/// The number of clients with each verdict.
pub fn counts(clients: &[ClientStatus]) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for health in clients.iter().filter_map(ClientStatus::health) {
        *counts.entry(MachineVerdict::of(&health).word().to_owned()).or_default() += 1;
    }
    counts
}

/// Those counts on one line.
pub fn summary(counts: &BTreeMap<String, u64>) -> String {
    let each: Vec<String> =
        counts.iter().map(|(verdict, count)| format!("{} {}", human::count(*count), text::safe(verdict))).collect();
    if each.is_empty() { "No client is expected to back up.".into() } else { format!("Clients: {}.", each.join(", ")) }
}
