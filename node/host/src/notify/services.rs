//! The built-in webhook templates, and the size limits of their services.
//!
//! Invariant: a stored target has its template's text and not its name, so a released text never changes.

use ::env::notifier::Notice;
use serde_json::Value;

use super::{message, ntfy};

/// A service that has a built-in template.
pub struct WebhookService {
    /// Its name in `--template`.
    pub name: &'static str,
    /// The Jinja template of the body.
    pub template: &'static str,
    /// The limit of the whole request body. A body has at least as many bytes as its text has characters, however a
    /// service counts those.
    body_bytes_max: usize,
}

const JSON: WebhookService =
    WebhookService { name: "json", template: "{{ notice | tojson }}", body_bytes_max: usize::MAX };

/// ntfy turns a message of 4,096 bytes or more into an attachment, or refuses it.
pub(super) const NTFY: WebhookService = WebhookService { name: "ntfy", template: ntfy::TEMPLATE, body_bytes_max: 4095 };

const GOTIFY: WebhookService = WebhookService {
    name: "gotify",
    template: r#"{"title": {{ title | tojson }}, "message": {{ text | tojson }}, "priority": {{ 8 if severity == "critical" else 4 }}}"#,
    body_bytes_max: usize::MAX,
};

/// A client chooses its own name, and must not be able to mention a whole channel with it. Slack recommends at most
/// 4,000 characters, but Discord accepts this format too, with its own limit.
const SLACK: WebhookService = WebhookService {
    name: "slack",
    template: r#"{"text": {{ (title ~ "\n" ~ text) | replace("&", "&amp;") | replace("<", "&lt;") | replace(">", "&gt;") | tojson }}}"#,
    body_bytes_max: DISCORD.body_bytes_max,
};

/// An event has at most 65,536 bytes, including what the server adds.
const MATRIX: WebhookService = WebhookService {
    name: "matrix",
    template: r#"{"msgtype": "m.text", "m.mentions": {}, "body": {{ (title ~ "\n" ~ text) | tojson }}}"#,
    body_bytes_max: 60_000,
};

/// Discord reads Markdown, so its marks are escaped. Mentions are off, and flag 4 suppresses link previews.
const DISCORD: WebhookService = WebhookService {
    name: "discord",
    template: r#"{"content": {{ (title ~ "\n" ~ text) | replace("\\", "\\\\") | replace("`", "\\`") | replace("*", "\\*") | replace("_", "\\_") | replace("~", "\\~") | replace("|", "\\|") | replace("[", "\\[") | replace("<", "\\<") | tojson }}, "allowed_mentions": {"parse": []}, "flags": 4}"#,
    body_bytes_max: 2000,
};

/// Without a `parse_mode`, Telegram shows the text as it is.
const TELEGRAM: WebhookService = WebhookService {
    name: "telegram",
    template: r#"{"text": {{ (title ~ "\n" ~ text) | tojson }}, "link_preview_options": {"is_disabled": true} }"#,
    body_bytes_max: 4096,
};

/// All services.
pub const SERVICES: [WebhookService; 7] = [JSON, NTFY, GOTIFY, SLACK, MATRIX, DISCORD, TELEGRAM];

/// An HTTP request to a target.
#[derive(Debug)]
pub(super) struct WebhookRequest {
    pub(super) url: String,
    pub(super) headers: Vec<(String, String)>,
    /// Without a body, the address is only fetched.
    pub(super) body: Option<String>,
}

impl WebhookService {
    /// Passes ever shorter forms of the notice's text to `body`, until the result is within the limit.
    pub(super) fn fit_body(
        &self,
        notice: &Notice,
        body: impl Fn(&str) -> Result<String, String>,
    ) -> Result<String, String> {
        let mut budget = self.body_bytes_max;
        loop {
            let text = message::text_within(notice, budget);
            let rendered = body(&text)?;
            if rendered.len() <= self.body_bytes_max || text.is_empty() {
                return Ok(rendered);
            }
            // Escaping expands the text, so it shrinks in proportion. Each round is shorter than the last.
            budget = text.len() * self.body_bytes_max / rendered.len();
        }
    }
}

/// Builds the request for a webhook.
pub(super) fn request(
    url: &str,
    headers: &[(String, String)],
    template: &str,
    notice: &Notice,
) -> Result<WebhookRequest, String> {
    if template == NTFY.template {
        return ntfy::request(url, headers, notice);
    }
    // The limit of a custom template's service is unknown.
    let service = SERVICES.iter().find(|service| service.template == template).unwrap_or(&JSON);
    let mut body = service.fit_body(notice, |text| message::render_template(template, notice, text))?;
    let mut url = url.to_owned();
    if template == TELEGRAM.template {
        body = with_chat_id(&url, &body)?;
    }
    // Without `wait`, Discord reports success even for a message that it does not save.
    if template == DISCORD.template && query_parameter(&url, "wait").is_none() {
        url += if url.contains('?') { "&wait=true" } else { "?wait=true" };
    }
    Ok(WebhookRequest { url, headers: headers.to_vec(), body: Some(body) })
}

/// The advice for when a service refuses a message. Services also answer so if the address names an unknown chat.
pub(super) fn refusal_advice(template: &str) -> &'static str {
    if template == TELEGRAM.template {
        "check the chat_id, and start the bot in that chat or add it to that group"
    } else {
        "check the address and the template"
    }
}

/// Copies the chat from the URL into the body, because Telegram does not document a mix of the two.
fn with_chat_id(url: &str, body: &str) -> Result<String, String> {
    let chat = query_parameter(url, "chat_id").filter(|chat| !chat.is_empty());
    let chat = chat.ok_or("the address must be https://api.telegram.org/botTOKEN/sendMessage?chat_id=CHAT")?;
    let mut message: Value = serde_json::from_str(body).map_err(|error| error.to_string())?;
    message["chat_id"] = chat.replace("%40", "@").into();
    Ok(message.to_string())
}

fn query_parameter<'a>(url: &'a str, name: &str) -> Option<&'a str> {
    url.split(['?', '&']).skip(1).find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

#[cfg(test)]
mod tests {
    use ::env::notifier::RenderedReport;
    use serde_json::json;

    use super::*;
    use crate::notify::message::sample_notice;

    const URL: &str = "https://chat.example.org/hook?chat_id=%40backups";

    fn body(service: &WebhookService, notice: &Notice) -> String {
        request(URL, &[], service.template, notice).unwrap().body.unwrap()
    }

    fn read(service: &WebhookService, notice: &Notice) -> Value {
        serde_json::from_str(&body(service, notice)).unwrap()
    }

    fn alerts(count: usize, name: &str, text: &str) -> Notice {
        let mut notice = sample_notice();
        let mut alert = notice.alerts.remove(0);
        alert.condition.issue.text = text.into();
        for number in 0..count {
            alert.condition.about = format!("{name}{number}");
            notice.alerts.push(alert.clone());
        }
        notice
    }

    #[test]
    fn names_stay_text_in_every_service() {
        let notice = alerts(1, "<!here> \"[a](b)\" *", "It is.");
        let title = message::title(&notice);
        let text = message::text(&notice);
        assert_eq!(read(&JSON, &notice), message::notice_json(&notice, &text));
        assert_eq!(read(&GOTIFY, &notice), json!({ "title": title, "message": text, "priority": 8 }));
        assert_eq!(read(&MATRIX, &notice)["body"], format!("{title}\n{text}"));
        assert!(read(&SLACK, &notice)["text"].as_str().unwrap().contains("of &lt;!here&gt; \""));

        let discord = read(&DISCORD, &notice);
        assert!(discord["content"].as_str().unwrap().contains(r#"of \<!here> "\[a](b)" \*0 is late"#), "{discord}");
        assert_eq!(discord["allowed_mentions"], json!({ "parse": [] }));
        assert!(request(URL, &[], DISCORD.template, &notice).unwrap().url.ends_with("backups&wait=true"));

        let preview = json!({ "is_disabled": true });
        let telegram =
            json!({ "chat_id": "@backups", "text": format!("{title}\n{text}"), "link_preview_options": preview });
        assert_eq!(read(&TELEGRAM, &notice), telegram);
        let without_chat = request("https://chat.example.org/hook", &[], TELEGRAM.template, &notice);
        assert!(without_chat.unwrap_err().contains("chat_id=CHAT"));
    }

    #[test]
    fn no_message_exceeds_the_limit_of_its_service() {
        let long = "&\u{1f4be}_ and some words\n".repeat(2000);
        let report =
            RenderedReport { title: long.clone(), summary: long.clone(), text: long.clone(), html: long.clone() };
        let notices = [
            alerts(8, "office-pc-", &long[..210]),
            alerts(60, &"<".repeat(300), "It is."),
            alerts(1, "pc", &long),
            Notice::of_report("1".into(), "main".into(), report),
        ];
        for notice in &notices {
            let length = |service, key: &str| read(service, notice)[key].as_str().unwrap().encode_utf16().count();
            assert!((200..=2000).contains(&length(&DISCORD, "content")));
            assert!((200..=2000).contains(&length(&SLACK, "text")));
            assert!((200..=4096).contains(&length(&TELEGRAM, "text")));
            assert!((200..4096).contains(&body(&NTFY, notice).len()));
        }
        let one_line = alerts(1, "pc", &"a".repeat(5000));
        assert_eq!(body(&NTFY, &one_line).len(), 4095);
    }

    #[test]
    fn a_shortened_message_names_or_counts_every_alert() {
        let text = "The machine has not been backed up for a long time. ".repeat(5);
        let eight = body(&DISCORD, &alerts(8, "office-pc-", &text));
        assert!(eight.contains(&text) && !eight.contains("nuthatch alert list"), "{eight}");
        for number in 0..8 {
            assert!(eight.contains(&format!("office-pc-{number} is late")), "{eight}");
        }

        let many = read(&SLACK, &alerts(100, "office-pc-", &text));
        let (_title, many) = many["text"].as_str().unwrap().split_once('\n').unwrap();
        let named = many.matches(" is late").count();
        assert!(many.ends_with(&format!("And {} more. To see all alerts, run: nuthatch alert list", 100 - named)));
    }
}
