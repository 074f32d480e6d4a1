//! The text and JSON of messages, and the rendering of webhook templates.

use ::env::notifier::Notice;
use control::{advice::sentences::with_sudo, problem::ProblemText};
use minijinja::{Environment, UndefinedBehavior, value::Serde};
use protocol::{
    record::ServedPage,
    replicated::{Alert, Severity},
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::titles;
use crate::text::escape_controls;

/// The most alerts that a message describes, and the most that it only names. Nobody reads more.
const DESCRIBED_MAX: usize = 10;
const NAMED_MAX: usize = 40;
/// The longest title. It leaves most of the smallest service's limit to the text.
const TITLE_BYTES_MAX: usize = 250;
/// Steps that a template may take.
const TEMPLATE_STEPS_MAX: u64 = 1_000_000;

/// The commands that a machine's alert advises for that machine. It may run Windows, which has no `sudo`.
const MACHINE_COMMANDS: [&str; 12] = [
    "backup",
    "enroll",
    "escrow consent",
    "key ",
    "node service",
    "recover",
    "restore ",
    "schedule ",
    "self-test",
    "separate",
    "snapshot show",
    "verify",
];

/// Returns the one-line subject.
pub fn title(notice: &Notice) -> String {
    let sentence = match &notice.report {
        Some(report) => escape_controls(&report.title).into_owned(),
        None => titles::summary(&notice.alerts),
    };
    shorten(&format!("[nuthatch {}] {sentence}", escape_controls(&notice.cluster)), TITLE_BYTES_MAX)
}

/// Returns the severity of an open alert, or "resolved".
pub fn label(alert: &Alert) -> &'static str {
    if alert.over.is_some() { "resolved" } else { alert.condition.issue.severity.name() }
}

/// Returns the body: a report's summary, or one paragraph for each alert.
pub fn text(notice: &Notice) -> String {
    text_within(notice, usize::MAX)
}

/// Returns a body of at most `budget` bytes. Alerts first lose their paragraph, and then their line.
pub(super) fn text_within(notice: &Notice, budget: usize) -> String {
    if let Some(report) = &notice.report {
        return shorten(&report.summary, budget);
    }
    let mut described_count = notice.alerts.len().min(DESCRIBED_MAX);
    let mut named_count = (notice.alerts.len() - described_count).min(NAMED_MAX);
    loop {
        let text = list_alerts(notice, described_count, named_count);
        if text.len() <= budget || (described_count <= 1 && named_count == 0) {
            return shorten(&text, budget);
        }
        if described_count > 1 {
            described_count -= 1;
            named_count = (named_count + 1).min(NAMED_MAX);
        } else {
            named_count -= 1;
        }
    }
}

/// Describes the first alerts, names the next ones, and counts the rest.
fn list_alerts(notice: &Notice, described_count: usize, named_count: usize) -> String {
    let alerts = &notice.alerts;
    let page = notice.page.as_ref();
    let needs_sudo = page.is_some_and(|page| page.needs_sudo);
    let describe = |alert: &Alert| {
        let paragraph = alert_paragraph(alert, page);
        if needs_sudo { with_sudo_on_server(alert, &paragraph) } else { paragraph }
    };
    let mut paragraphs: Vec<String> = alerts.iter().take(described_count).map(describe).collect();
    if named_count > 0 {
        let lines: Vec<String> = alerts.iter().skip(described_count).take(named_count).map(titles::headline).collect();
        paragraphs.push(lines.join("\n"));
    }
    let omitted_count = alerts.len() - described_count - named_count;
    if omitted_count > 0 {
        let line = format!("And {omitted_count} more. To see all alerts, run: nuthatch alert list");
        paragraphs.push(if needs_sudo { with_sudo(&line) } else { line });
    }
    paragraphs.join("\n\n")
}

/// Puts `sudo` before the commands of an alert's paragraph that are for the server.
fn with_sudo_on_server(alert: &Alert, paragraph: &str) -> String {
    let mut text = with_sudo(paragraph);
    if alert.condition.client.is_some() {
        for command in MACHINE_COMMANDS {
            text = text.replace(&format!("`sudo nuthatch {command}"), &format!("`nuthatch {command}"));
        }
    }
    text
}

/// The address of the page that shows an alert's issue: that of its machine, or else the first page.
pub(super) fn alert_url(alert: &Alert, page: &ServedPage) -> String {
    let origin = escape_controls(&page.url);
    match alert.condition.client {
        Some(client) => format!("{origin}/fleet/{client}"),
        None => format!("{origin}/fleet"),
    }
}

/// Describes one alert in a few lines. Times are in UTC, because the time zone of the reader is unknown.
fn alert_paragraph(alert: &Alert, page: Option<&ServedPage>) -> String {
    let headline = titles::headline(alert);
    let issue = &alert.condition.issue;
    let since = alert.since;
    let reference = format!("{}, {}, alert {}", issue.severity.name(), issue.kind, alert.id());
    let problem = ProblemText::from(issue);
    let summary = problem.summary();
    let next_step = &problem.next_step;
    let details_hint = if problem.details().is_empty() { "" } else { " For more, run: nuthatch status --verbose" };
    let link = page.map(|page| format!("\n{}", alert_url(alert, page))).unwrap_or_default();
    match alert.over {
        None => format!("{headline}\n{summary}\n{next_step}{link}\nStarted at {since} ({reference}).{details_hint}"),
        Some(over) => {
            format!("{headline}\nIt reported: {summary}\nStarted at {since}, resolved at {over} ({reference}).")
        }
    }
}

/// Cuts a text to `budget` bytes, including an ellipsis. It keeps whole lines, unless that loses more than half.
fn shorten(text: &str, budget: usize) -> String {
    const ELLIPSIS: &str = "…";
    if text.len() <= budget {
        return text.into();
    }
    let Some(budget) = budget.checked_sub(ELLIPSIS.len()) else { return String::new() };
    let kept = &text[..text.floor_char_boundary(budget)];
    let end = kept.rfind('\n').filter(|at| *at >= budget / 2).map_or(kept.len(), |at| at + 1);
    format!("{}{ELLIPSIS}", &kept[..end])
}

/// A notice as webhooks, templates and commands receive it.
#[derive(Serialize)]
struct NoticeJson<'a> {
    id: &'a str,
    cluster: &'a str,
    title: String,
    text: &'a str,
    severity: &'static str,
    alerts: Vec<AlertJson>,
    report: Option<ReportJson<'a>>,
}

/// The whole report, of which the notice's `text` is the summary.
#[derive(Serialize)]
struct ReportJson<'a> {
    text: &'a str,
    html: &'a str,
}

/// One alert in a notice, or in `alert list --json`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct AlertJson {
    id: String,
    state: &'static str,
    kind: String,
    severity: &'static str,
    about: String,
    client: Option<String>,
    tags: Vec<String>,
    text: String,
    advice: String,
    since_ms: u64,
    over_ms: Option<u64>,
}

impl AlertJson {
    /// Converts an alert from the ledger.
    pub fn new(alert: &Alert) -> Self {
        let condition = &alert.condition;
        let issue = &alert.condition.issue;
        Self {
            id: alert.id(),
            state: if alert.over.is_some() { "over" } else { "open" },
            kind: issue.kind.to_string(),
            severity: issue.severity.name(),
            about: condition.about.clone(),
            client: condition.client.map(|client| client.to_string()),
            tags: condition.tags.clone(),
            text: issue.text.clone(),
            advice: issue.advice.clone(),
            since_ms: alert.since.0,
            over_ms: alert.over.map(|over| over.0),
        }
    }
}

/// Returns the highest severity of the open alerts, or `None` if all are resolved.
pub(super) fn highest_severity(notice: &Notice) -> Option<Severity> {
    let open = notice.alerts.iter().filter(|alert| alert.over.is_none());
    open.map(|alert| alert.condition.issue.severity).max()
}

/// Returns the whole notice as JSON, with `text` as its body.
pub fn notice_json(notice: &Notice, text: &str) -> Value {
    json!(NoticeJson {
        id: &notice.id,
        cluster: &notice.cluster,
        title: title(notice),
        text,
        severity: highest_severity(notice).unwrap_or(Severity::Info).name(),
        alerts: notice.alerts.iter().map(AlertJson::new).collect(),
        report: notice.report.as_ref().map(|report| ReportJson { text: &report.text, html: &report.html }),
    })
}

/// Renders a template. Its variables are the keys of [`notice_json`], and `notice` for the whole object.
pub fn render_template(template: &str, notice: &Notice, text: &str) -> Result<String, String> {
    let mut variables = notice_json(notice, text);
    variables["notice"] = variables.clone();
    let mut jinja = Environment::new();
    jinja.set_fuel(Some(TEMPLATE_STEPS_MAX));
    jinja.set_undefined_behavior(UndefinedBehavior::Strict);
    jinja.render_str(template, Serde(&variables)).map_err(|error| format!("the template is invalid: {error}"))
}

/// A notice of one alert, to try templates on.
pub fn sample_notice() -> Notice {
    use protocol::replicated::{Condition, HealthIssue};
    let issue = HealthIssue {
        kind: "late".into(),
        severity: Severity::Critical,
        text: "It is.".into(),
        advice: "Look.".into(),
    };
    let condition =
        Condition { client: None, about: "<!here> \"a\"".into(), tags: Vec::new(), notify: Vec::new(), issue };
    let alert = Alert { condition, entry: 1, since: Default::default(), over: None, notified: Vec::new() };
    Notice::of_alerts("1".into(), "main".into(), vec![alert])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_alert_links_to_its_page_and_its_commands_get_sudo_where_root_has_set_that_up() {
        let mut notice = sample_notice();
        notice.alerts[0].condition.issue.advice = "Run `nuthatch storage free main`. Details: Or wait.".into();
        let client = protocol::ids::ClientId([7; 16]);
        notice.alerts.push(notice.alerts[0].clone());
        notice.alerts[1].condition.client = Some(client);
        assert!(!text(&notice).contains("/fleet") && !text(&notice).contains("sudo"));

        for (needs_sudo, sudo_count) in [(false, 0), (true, 4)] {
            notice.page = Some(ServedPage { url: "https://nas:8600".into(), needs_sudo });
            let text = text(&notice);
            let links: Vec<&str> = text.lines().filter(|line| line.starts_with("https:")).collect();
            assert_eq!(links, ["https://nas:8600/fleet", &format!("https://nas:8600/fleet/{client}")]);
            assert_eq!(text.matches("sudo nuthatch ").count(), sudo_count, "{text}");
        }
    }

    #[test]
    fn a_command_for_the_machine_gets_no_sudo() {
        let mut alert = sample_notice().alerts.remove(0);
        alert.condition.client = Some(protocol::ids::ClientId([7; 16]));
        let text = with_sudo_on_server(&alert, "Run `nuthatch key export` there, or `nuthatch order backup pc`.");
        assert_eq!(text, "Run `nuthatch key export` there, or `sudo nuthatch order backup pc`.");
    }

    #[test]
    fn a_wrong_or_endless_template_is_an_error() {
        for wrong in
            ["{{ titel }}", "{% for", "{% for a in range(9999) %}{% for b in range(9999) %}{% endfor %}{% endfor %}"]
        {
            render_template(wrong, &sample_notice(), "").unwrap_err();
        }
    }
}
