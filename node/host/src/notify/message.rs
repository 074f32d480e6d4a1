//! The text and JSON of alert messages, and the webhook templates.

use ::env::notifier::Notice;
use minijinja::{Environment, UndefinedBehavior, value::Serde};
use protocol::replicated::{Alert, Severity};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use crate::text::safe;

/// The built-in templates, by name.
pub const TEMPLATES: [(&str, &str); 5] = [
    ("json", "{{ notice | tojson }}"),
    ("ntfy", super::ntfy::TEMPLATE),
    (
        "gotify",
        r#"{"title": {{ title | tojson }}, "message": {{ text | tojson }}, "priority": {{ 8 if severity == "critical" else 4 }}}"#,
    ),
    // A client chooses its own name, and must not be able to mention a whole channel with it.
    (
        "slack",
        r#"{"text": {{ (title ~ "\n" ~ text) | replace("&", "&amp;") | replace("<", "&lt;") | replace(">", "&gt;") | tojson }}}"#,
    ),
    ("matrix", r#"{"msgtype": "m.text", "m.mentions": {}, "body": {{ (title ~ "\n" ~ text) | tojson }}}"#),
];
/// The most alerts that a message describes, because chat services accept only a few thousand characters.
const LISTED_MAX: usize = 10;
/// Steps that a template may take.
const FUEL: u64 = 1_000_000;

/// Returns the one-line subject.
pub fn title(notice: &Notice) -> String {
    let open = notice.alerts.iter().filter(|alert| alert.over.is_none()).count();
    let what = match (&notice.alerts[..], open) {
        ([one], _) => headline(one),
        (all, 0) => format!("{} alerts resolved", all.len()),
        (all, _) if all.len() == open => format!("{open} alerts"),
        (all, _) => format!("{} alerts: {open} open, {} resolved", all.len(), all.len() - open),
    };
    format!("[nuthatch {}] {what}", safe(&notice.cluster))
}

fn headline(alert: &Alert) -> String {
    format!("{}: {} ({})", safe(&alert.condition.about), alert.condition.issue.kind, label(alert))
}

/// Returns the severity of an open alert, or "resolved".
pub fn label(alert: &Alert) -> &'static str {
    if alert.over.is_some() { "resolved" } else { alert.condition.issue.severity.name() }
}

/// Returns the body, with one paragraph for each alert. Times are in UTC, because the reader's time zone is unknown.
pub fn text(notice: &Notice) -> String {
    let paragraph = |alert: &Alert| {
        let headline = headline(alert);
        let issue = &alert.condition.issue;
        let id = alert.id();
        let since = alert.since;
        match alert.over {
            None => format!("{headline}\n{}\n{}\nStarted at {since} (alert {id}).", issue.text, issue.advice),
            Some(over) => format!(
                "{headline}\nThis alert is resolved. It reported: {}\n\
                 Started at {since}, resolved at {over} (alert {id}).",
                issue.text
            ),
        }
    };
    let mut paragraphs: Vec<String> = notice.alerts.iter().take(LISTED_MAX).map(paragraph).collect();
    let more = notice.alerts.len().saturating_sub(LISTED_MAX);
    paragraphs.extend((more > 0).then(|| format!("And {more} more. To see all alerts, run: nuthatch alert list")));
    paragraphs.join("\n\n")
}

/// A notice as webhooks, templates and commands receive it.
#[derive(Serialize)]
struct NoticeJson<'a> {
    id: &'a str,
    cluster: &'a str,
    title: String,
    text: String,
    severity: &'static str,
    alerts: Vec<AlertJson>,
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
pub(super) fn severity(notice: &Notice) -> Option<Severity> {
    let open = notice.alerts.iter().filter(|alert| alert.over.is_none());
    open.map(|alert| alert.condition.issue.severity).max()
}

/// Returns the whole notice as JSON.
pub fn object(notice: &Notice) -> Value {
    json!(NoticeJson {
        id: &notice.id,
        cluster: &notice.cluster,
        title: title(notice),
        text: text(notice),
        severity: severity(notice).unwrap_or(Severity::Info).name(),
        alerts: notice.alerts.iter().map(AlertJson::new).collect(),
    })
}

/// Renders a template. Its variables are the keys of [`object`], and `notice` for the whole object.
pub fn render(template: &str, notice: &Notice) -> Result<String, String> {
    let mut known = object(notice);
    known["notice"] = known.clone();
    let mut jinja = Environment::new();
    jinja.set_fuel(Some(FUEL));
    jinja.set_undefined_behavior(UndefinedBehavior::Strict);
    jinja.render_str(template, Serde(&known)).map_err(|error| format!("the template is invalid: {error}"))
}

/// A notice of one alert, to try templates on.
pub fn sample() -> Notice {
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
    Notice { id: "1".into(), cluster: "main".into(), alerts: vec![alert] }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_render_valid_payloads_for_any_client_name() {
        let body =
            |name: &str| render(TEMPLATES.iter().find(|(known, _)| *known == name).unwrap().1, &sample()).unwrap();
        let read = |name| serde_json::from_str::<Value>(&body(name)).unwrap();
        assert_eq!(read("json"), object(&sample()));
        assert_eq!(read("gotify"), json!({ "title": title(&sample()), "message": text(&sample()), "priority": 8 }));
        assert!(
            read("slack")["text"]
                .as_str()
                .unwrap()
                .starts_with("[nuthatch main] &lt;!here&gt; \"a\": late (critical)\n")
        );
        assert!(read("matrix")["body"].as_str().unwrap().contains("It is.") && body("ntfy").contains("Look."));
        for wrong in
            ["{{ titel }}", "{% for", "{% for a in range(9999) %}{% for b in range(9999) %}{% endfor %}{% endfor %}"]
        {
            render(wrong, &sample()).unwrap_err();
        }
    }
}
