//! Small components of the operator's pages. Templates insert them with `|safe`; each escapes its own text.

use std::ops::Range;

use askama::Template;
use control::{advice::sentences::with_sudo, cluster_health::ClusterIssue, problem::ProblemText};
use node_host::{human, text};
use protocol::{replicated::Severity, system::System, time::UnixMillis, wire::Health};

use crate::page::MessageHtml;

/// The rows on one page of a table.
const PAGE_ROWS: usize = 50;

/// Makes control and bidirectional characters in a name visible.
pub(super) fn safe_text(name: &str) -> String {
    text::escape_controls(name).into_owned()
}

/// Appends the parameters that are not empty to a path.
pub(super) fn with_query(path: &str, parameters: &[(&str, &str)]) -> String {
    let given = parameters.iter().filter(|(_, value)| !value.is_empty());
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(given).finish();
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

/// Whether a command for this machine needs `sudo`. A page that root has set up has its machines enrolled by root.
pub(super) fn machine_needs_sudo(health: &Health) -> bool {
    let system = health.report.as_ref().and_then(|(_, report)| report.system());
    node_session::advice::reader_needs_sudo() && system != Some(System::Windows)
}

/// Adapts advice whose commands are for a machine. `MessageHtml` adapts only those for the server.
pub(super) fn machine_advice(advice: &str, needs_sudo: bool) -> String {
    if needs_sudo { with_sudo(advice) } else { advice.to_owned() }
}

/// The stylesheet's class for a severity.
pub(super) fn severity_tone(severity: Severity) -> &'static str {
    match severity {
        Severity::Info => "info",
        Severity::Warning => "warning",
        Severity::Critical => "critical",
    }
}

/// Turns an identifier such as `file_errors` into the label "File errors".
pub(super) fn to_label(identifier: &str) -> String {
    let mut label = safe_text(identifier).replace('_', " ");
    if let Some(first) = label.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    label
}

/// A status as a word, a symbol and a colour.
#[derive(Template)]
#[template(ext = "html", source = r#"<span class="badge {{ tone }}">{{ text }}</span>"#)]
pub(super) struct StatusBadge {
    tone: &'static str,
    text: String,
}

impl StatusBadge {
    pub(super) fn new(tone: &'static str, text: &str) -> Self {
        Self { tone, text: to_label(text) }
    }
}

/// A time relative to now, with the exact time as its tooltip.
#[derive(Template)]
#[template(ext = "html", source = r#"<span class="nowrap" title="{{ exact }}">{{ relative }}</span>"#)]
pub(crate) struct RelativeTime {
    relative: String,
    exact: String,
}

impl RelativeTime {
    pub(crate) fn new(at: UnixMillis, now: UnixMillis) -> Self {
        let relative = match (at.millis_since(now), now.millis_since(at)) {
            (0..2000, 0..2000) => "just now".into(),
            (0, past) => format!("{} ago", human::rough_duration(past)),
            (future, _) => format!("in {}", human::rough_duration(future)),
        };
        Self { relative, exact: human::time(at) }
    }

    /// The time, or a word in its place.
    pub(super) fn or_placeholder(at: Option<UnixMillis>, now: UnixMillis, word: &str) -> Self {
        at.map_or_else(|| Self { relative: word.into(), exact: String::new() }, |at| Self::new(at, now))
    }
}

/// A health issue and its next step, with the other possibilities folded.
#[derive(Template)]
#[template(path = "fleet/issue.html")]
pub(crate) struct IssueView {
    tone: &'static str,
    headline: MessageHtml,
    cause: Option<MessageHtml>,
    next_step: Option<MessageHtml>,
    details: Option<MessageHtml>,
    /// The address and the label of the page that solves it.
    link: Option<(String, &'static str)>,
}

impl IssueView {
    pub(super) fn of(issue: &ClusterIssue) -> Self {
        Self::new(issue.severity, &issue.text, &issue.advice)
    }

    pub(super) fn new(severity: Severity, text: &str, advice: &str) -> Self {
        let problem = ProblemText::from_issue_text(text, advice);
        let part = |text: &str| (!text.is_empty()).then(|| MessageHtml::new(text));
        Self {
            tone: severity_tone(severity),
            headline: MessageHtml::new(&problem.headline),
            cause: part(&problem.cause),
            next_step: part(&problem.next_step),
            details: part(&problem.details()),
            link: None,
        }
    }

    pub(super) fn with_link(self, link: Option<(String, &'static str)>) -> Self {
        Self { link, ..self }
    }
}

/// The position in a long table, with links to the neighbouring pages.
#[derive(Template)]
#[template(path = "fleet/pager.html")]
pub(super) struct TablePager {
    pub(super) range: Range<usize>,
    position: String,
    previous: Option<String>,
    next: Option<String>,
}

impl TablePager {
    /// `requested_page` is the parameter `page` of the request, and `href` is the table's address without it.
    pub(super) fn new(total: usize, requested_page: &str, href: &str) -> Self {
        let last = total.div_ceil(PAGE_ROWS).max(1);
        let number = requested_page.parse::<usize>().unwrap_or(1).clamp(1, last);
        let range = (number - 1) * PAGE_ROWS..total.min(number * PAGE_ROWS);
        let link = |number: usize| format!("{href}{}page={number}", if href.contains('?') { '&' } else { '?' });
        let [from, to, all] = [range.start + 1, range.end, total].map(|count| human::count(count as u64));
        Self {
            position: format!("{from}–{to} of {all}"),
            previous: (number > 1).then(|| link(number - 1)),
            next: (number < last).then(|| link(number + 1)),
            range,
        }
    }
}

/// The query of a page that has nothing but a long table.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
pub(super) struct PagerQuery {
    pub(super) page: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_issue_has_a_bold_headline_and_folds_its_other_steps() {
        let page = IssueView::new(Severity::Warning, "It is <down>. It rains.", "Wait. Details: Or <go>.").to_string();
        let (shown, folded) = page.split_once("<details").unwrap();
        assert!(shown.contains(".</strong> It rains.") && shown.contains("Wait.") && !shown.contains("Or "), "{page}");
        assert!(folded.contains("Or ") && !page.contains("<down>") && !page.contains("<go>"), "{page}");
    }

    #[test]
    fn any_page_number_gives_a_range_inside_the_table() {
        let range = |total, wanted| TablePager::new(total, wanted, "/x").range;
        assert_eq!([range(0, "3"), range(120, "0"), range(120, "x"), range(120, "99")], [0..0, 0..50, 0..50, 100..120]);
        let pager = TablePager::new(120, "2", &with_query("/x", &[("q", "a&b"), ("tag", "")]));
        assert_eq!(pager.next.as_deref(), Some("/x?q=a%26b&page=3"));
    }
}
