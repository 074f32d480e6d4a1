//! Text for the health of clients. The orchestrators judge it; this module only formats it.

use std::{cmp::Reverse, collections::BTreeMap};

use control::{
    advice::{client_word, sentences::with_details},
    health::{is_storage_issue, verdict::MachineVerdict},
    problem::{self, ProblemText},
};
use node_host::{human, text};
use protocol::{
    replicated::{HealthIssue, IssueKind, Severity},
    wire::ClientStatus,
};

use crate::command;

/// The most health issues that are listed for all clients together.
const LISTED_MAX: usize = 20;

/// The line that ends a list of issues whose details are not shown.
pub const FOLD_HINT: &str = "Add --verbose for other causes and further steps.";

/// A health issue, escaped for a terminal.
pub struct IssueText {
    /// Its label, its headline and its cause.
    pub text: String,
    /// The next step, which may be empty.
    pub next_step: String,
    /// The folded part, which may be empty.
    pub details: String,
}

impl IssueText {
    /// A problem after a label, such as `Warning: ` or a client's name.
    pub fn new(label: &str, problem: &ProblemText) -> Self {
        Self {
            text: text::escape_controls(&format!("{label}{}", problem.summary())).into(),
            next_step: text::escape_controls(&problem.next_step).into(),
            details: text::escape_controls(&problem.details()).into(),
        }
    }

    /// The issue and its next step on one line.
    pub fn line(&self) -> String {
        format!("{} {}", self.text, self.next_step).trim_end().into()
    }

    /// The issue, its next step and its details, for scripts.
    pub fn line_with_details(&self) -> String {
        with_details(&self.line(), &self.details)
    }

    /// The issue, and indented below it the next step and perhaps the details.
    pub fn paragraph(&self, has_details: bool) -> String {
        let details = if has_details { with_details("", &self.details) } else { String::new() };
        let below = [&self.next_step, &details].into_iter().filter(|line| !line.is_empty());
        below.fold(self.text.clone(), |text, line| format!("{text}\n  {line}"))
    }
}

/// The health issues that need attention, the worst first, and then the silences, so that none is forgotten. If there
/// are many, the last item counts the rest.
pub fn issues(clients: &[ClientStatus]) -> Vec<IssueText> {
    let (mut client_issues, repetitions) = without_repeated_storage_issues(notable_issues(clients));
    client_issues.sort_by_key(|(_, issue)| Reverse(issue.severity));

    let mut listed = Vec::new();
    for (name, issue) in client_issues.iter().take(LISTED_MAX) {
        let label = match repetitions.get(&issue.text) {
            Some(&count) if count > 0 => format!("{name} (and {} more): ", human::count(count)),
            _ => format!("{name}: "),
        };
        listed.push(IssueText::new(&label, &ProblemText::from(issue)));
    }
    if client_issues.len() > LISTED_MAX {
        listed.push(IssueText {
            text: format!("{} not shown.", human::counted((client_issues.len() - LISTED_MAX) as u64, "more issue")),
            next_step: format!(
                "Run {} to see all issues of a client.",
                command!("nuthatch client show NAME").as_written()
            ),
            details: String::new(),
        });
    }
    listed
}

/// A client's name and one of its health issues.
type ClientIssue<'a> = (&'a str, HealthIssue);

fn notable_issues(clients: &[ClientStatus]) -> Vec<ClientIssue<'_>> {
    let mut notable = Vec::new();
    for client in clients {
        let Some(health) = &client.health else { continue };
        if health.is_locked_out {
            let problem = problem::locked_out(&client_word(&client.enrollment.name, &client.enrollment.client));
            notable
                .push((client.enrollment.name.as_str(), problem.into_issue_as(IssueKind::Failing, Severity::Warning)));
        }
        for issue in &health.issues {
            if issue.severity > Severity::Info || issue.kind == IssueKind::Silenced {
                notable.push((client.enrollment.name.as_str(), issue.clone()));
            }
        }
    }
    notable
}

/// Keeps each issue of a storage once, so that it does not crowd out the others. Counts the repetitions by their text.
fn without_repeated_storage_issues(all: Vec<ClientIssue<'_>>) -> (Vec<ClientIssue<'_>>, BTreeMap<String, u64>) {
    let mut kept = Vec::new();
    let mut repetitions = BTreeMap::new();
    for (name, issue) in all {
        if is_storage_issue(&issue) {
            if let Some(count) = repetitions.get_mut(&issue.text) {
                *count += 1;
                continue;
            }
            repetitions.insert(issue.text.clone(), 0);
        }
        kept.push((name, issue));
    }
    (kept, repetitions)
}

/// The number of clients with each verdict.
pub fn verdict_counts(clients: &[ClientStatus]) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for health in clients.iter().filter_map(|client| client.health.as_ref()) {
        *counts.entry(MachineVerdict::of(health).name().to_owned()).or_default() += 1;
    }
    counts
}

/// Formats the number of clients with each verdict as one line.
pub fn summary(counts: &BTreeMap<String, u64>) -> String {
    let each: Vec<String> = counts
        .iter()
        .map(|(verdict, count)| format!("{} {}", human::count(*count), text::escape_controls(verdict)))
        .collect();
    if each.is_empty() { "No client is expected to back up.".into() } else { format!("Clients: {}.", each.join(", ")) }
}
