//! Text for the health of clients. The orchestrators judge it; this module only formats it.

use std::{cmp::Reverse, collections::BTreeMap};

use control::{
    advice::sentences::fold,
    health::{is_of_storage, verdict::MachineVerdict},
    problem::Problem,
};
use node_host::{human, text};
use protocol::{
    replicated::{HealthIssue, IssueKind, Severity},
    wire::ClientStatus,
};

/// The most health issues that are listed for all clients together.
const LISTED_MAX: usize = 20;

/// The line that ends a list of issues whose details are not shown.
pub const FOLD_HINT: &str = "Add --verbose for other causes and further steps.";

/// A health issue, escaped for a terminal.
pub struct Issue {
    /// Its label, its headline and its cause.
    pub text: String,
    /// The next step, which may be empty.
    pub next_step: String,
    /// The folded part, which may be empty.
    pub details: String,
}

impl Issue {
    /// A problem after a label, such as `Warning: ` or a client's name.
    pub fn new(label: &str, problem: &Problem) -> Self {
        Self {
            text: text::safe(&format!("{label}{}", problem.summary())).into(),
            next_step: text::safe(&problem.next_step).into(),
            details: text::safe(&problem.details()).into(),
        }
    }

    /// The issue and its next step on one line.
    pub fn line(&self) -> String {
        format!("{} {}", self.text, self.next_step).trim_end().into()
    }

    /// The same with the details, for scripts.
    pub fn whole_line(&self) -> String {
        fold(&self.line(), &self.details)
    }

    /// The issue, and indented below it the next step and perhaps the details.
    pub fn paragraph(&self, has_details: bool) -> String {
        let details = if has_details { fold("", &self.details) } else { String::new() };
        let below = [&self.next_step, &details].into_iter().filter(|line| !line.is_empty());
        below.fold(self.text.clone(), |text, line| format!("{text}\n  {line}"))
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
        details: String::new(),
    });
    let issue = |(name, issue): (&str, HealthIssue)| {
        let others = sharing.get(&issue.text).filter(|others| **others > 0);
        let others = others.map(|others| format!(" (and {} more)", human::count(*others))).unwrap_or_default();
        Issue::new(&format!("{name}{others}: "), &Problem::from(&issue))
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
