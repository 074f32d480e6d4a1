//! Requests to ntfy, which takes the title and the priority of a message from HTTP headers.

use ::env::notifier::Notice;
use data_encoding::BASE64;
use protocol::replicated::Severity;

use super::{
    message,
    services::{NTFY, WebhookRequest},
};

/// The text by which a stored target is recognized as ntfy's.
pub const TEMPLATE: &str = "{{ title }}\n\n{{ text }}";

/// Builds the request. A title, priority or link in the target's own headers or URL takes precedence.
pub(super) fn request(
    url: &str,
    target_headers: &[(String, String)],
    notice: &Notice,
) -> Result<WebhookRequest, String> {
    let query = url.split(['?', '&']).skip(1).filter_map(|pair| pair.split('=').next());
    let names: Vec<String> =
        target_headers.iter().map(|(name, _)| name.as_str()).chain(query).map(str::to_lowercase).collect();
    let is_set = |aliases: &[&str]| names.iter().any(|name| aliases.contains(&name.trim_start_matches("x-")));
    let mut headers = target_headers.to_vec();
    let title = message::title(notice);
    if !is_set(&["priority", "prio", "p"]) {
        let priority = match message::highest_severity(notice) {
            Some(Severity::Critical) => "high",
            Some(Severity::Warning | Severity::Info) => "default",
            None if notice.report.is_some() => "default",
            None => "low",
        };
        headers.push(("x-priority".into(), priority.into()));
    }
    if let Some((alert, page)) = notice.alerts.first().zip(notice.page.as_ref())
        && !is_set(&["click"])
    {
        headers.push(("x-click".into(), encode_header_value(&message::alert_url(alert, page))));
    }
    let body = if is_set(&["title", "t"]) {
        NTFY.fit_body(notice, |text| Ok(format!("{title}\n\n{text}")))?
    } else {
        headers.push(("x-title".into(), encode_header_value(&title)));
        NTFY.fit_body(notice, |text| Ok(text.into()))?
    };
    Ok(WebhookRequest { url: url.into(), headers, body: Some(body) })
}

/// Encodes a header's value as in RFC 2047, unless it is printable ASCII that cannot be mistaken for that encoding.
fn encode_header_value(text: &str) -> String {
    let is_plain = text.bytes().all(|byte| matches!(byte, b' '..=b'~')) && !text.contains("=?");
    if is_plain { text.into() } else { format!("=?UTF-8?B?{}?=", BASE64.encode(text.as_bytes())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "https://ntfy.example.org/backups";

    #[test]
    fn the_title_and_the_priority_are_headers() {
        let mut notice = message::sample_notice();
        let headers = vec![("x-priority".into(), "high".into()), ("x-title".into(), message::title(&notice))];
        let sent = request(URL, &[], &notice).unwrap();
        assert_eq!(sent.headers, headers);
        assert_eq!(sent.body, Some(message::text(&notice)));
        notice.alerts[0].over = Some(Default::default());
        assert_eq!(request(URL, &[], &notice).unwrap().headers[0].1, "low");
        assert_eq!(encode_header_value("caf\u{e9}"), "=?UTF-8?B?Y2Fmw6k=?=");
    }

    #[test]
    fn the_settings_of_a_target_take_precedence() {
        let own = vec![("Title".to_owned(), "Backups".to_owned())];
        let notice = message::sample_notice();
        let sent = request(&format!("{URL}?priority=5"), &own, &notice).unwrap();
        assert_eq!(sent.headers, own);
        assert_eq!(sent.body, message::render_template(TEMPLATE, &notice, &message::text(&notice)).ok());
    }
}
