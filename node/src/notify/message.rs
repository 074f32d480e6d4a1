//! What people and programs are told of alerts.

use ::env::notifier::Notice;
use minijinja::{Environment, UndefinedBehavior, value::Serde};
use protocol::decided::{Alert, Severity};
use serde_json::{Value, json};

use crate::terminal::text::safe;

/// The templates that there are, by their names.
pub const TEMPLATES: [(&str, &str); 5] = [
    ("json", "{{ notice | tojson }}"),
    ("ntfy", "{{ title }}\n\n{{ text }}"),
    (
        "gotify",
        r#"{"title": {{ title | tojson }}, "message": {{ text | tojson }}, "priority": {{ 8 if severity == "critical" else 4 }}}"#,
    ),
    // A client says itself what it is called, and must not address a channel with that.
    (
        "slack",
        r#"{"text": {{ (title ~ "\n" ~ text) | replace("&", "&amp;") | replace("<", "&lt;") | replace(">", "&gt;") | tojson }}}"#,
    ),
    ("matrix", r#"{"msgtype": "m.text", "m.mentions": {}, "body": {{ (title ~ "\n" ~ text) | tojson }}}"#),
];
/// Alerts that the text tells of: chat programs take a few thousand letters.
const TOLD_MAX: usize = 10;
/// Steps that a template may take.
const FUEL: u64 = 1_000_000;

/// One line.
pub fn title(notice: &Notice) -> String {
    let open = notice.alerts.iter().filter(|alert| alert.over.is_none()).count();
    let what = match (&notice.alerts[..], open) {
        ([one], _) => headline(one),
        (all, 0) => format!("{} alerts are over", all.len()),
        (all, _) if all.len() == open => format!("{open} alerts"),
        (all, _) => format!("{} alerts, {} of them over", all.len(), all.len() - open),
    };
    format!("[nuthatch {}] {what}", safe(&notice.cluster))
}

fn headline(alert: &Alert) -> String {
    let (about, concern) = (safe(&alert.condition.about), &alert.condition.concern);
    format!("{about}: {} ({})", concern.kind, if alert.over.is_some() { "over" } else { concern.severity.name() })
}

/// A paragraph for each.
pub fn text(notice: &Notice) -> String {
    let paragraph = |alert: &Alert| {
        let (concern, id) = (&alert.condition.concern, alert.id());
        match alert.over {
            None => {
                format!("{}\n{}\n{}\nSince {}, event {id}", headline(alert), concern.text, concern.advice, alert.since)
            }
            Some(over) => format!(
                "{}\nThis holds no more: {}\nFrom {} to {over}, event {id}",
                headline(alert),
                concern.text,
                alert.since
            ),
        }
    };
    let mut paragraphs: Vec<String> = notice.alerts.iter().take(TOLD_MAX).map(paragraph).collect();
    let more = notice.alerts.len().saturating_sub(TOLD_MAX);
    paragraphs.extend((more > 0).then(|| format!("And {more} more: nuthatch alert list")));
    paragraphs.join("\n\n")
}

/// All of it, for programs.
pub fn object(notice: &Notice) -> Value {
    let open = notice.alerts.iter().filter(|alert| alert.over.is_none());
    json!({
        "id": notice.id,
        "cluster": notice.cluster,
        "title": title(notice),
        "text": text(notice),
        "severity": open.map(|alert| alert.condition.concern.severity).max().unwrap_or(Severity::Info).name(),
        "alerts": notice.alerts.iter().map(alert_object).collect::<Vec<_>>(),
    })
}

/// One alert, for programs.
pub fn alert_object(alert: &Alert) -> Value {
    let (condition, concern) = (&alert.condition, &alert.condition.concern);
    json!({
        "id": alert.id(),
        "state": if alert.over.is_some() { "over" } else { "open" },
        "kind": concern.kind,
        "severity": concern.severity.name(),
        "about": condition.about,
        "client": condition.client.map(|client| client.to_string()),
        "tags": condition.tags,
        "text": concern.text,
        "advice": concern.advice,
        "since_ms": alert.since.0,
        "over_ms": alert.over.map(|over| over.0),
    })
}

/// What a template makes of a notice: it knows the fields of its `object`, and all of them as `notice`.
pub fn render(template: &str, notice: &Notice) -> Result<String, String> {
    let mut known = object(notice);
    known["notice"] = known.clone();
    let mut jinja = Environment::new();
    jinja.set_fuel(Some(FUEL));
    jinja.set_undefined_behavior(UndefinedBehavior::Strict);
    jinja.render_str(template, Serde(&known)).map_err(|error| format!("the template cannot be used: {error}"))
}

/// A notice of one alert, to try templates on.
pub fn sample() -> Notice {
    use protocol::decided::{Concern, Condition};
    let concern =
        Concern { kind: "late".into(), severity: Severity::Critical, text: "It is.".into(), advice: "Look.".into() };
    let condition =
        Condition { client: None, about: "<!here> \"a\"".into(), tags: Vec::new(), notify: Vec::new(), concern };
    let alert = Alert { condition, entry: 1, since: Default::default(), over: None, told: Vec::new() };
    Notice { id: "1".into(), cluster: "main".into(), alerts: vec![alert] }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_templates_make_what_their_receivers_take_whatever_a_client_is_called() {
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
