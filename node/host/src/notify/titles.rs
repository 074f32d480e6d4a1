//! The one-line sentences that stand for alerts in subjects and in lists.

use control::health::table::title;
use protocol::replicated::{Alert, IssueKind};

use crate::text::escape_controls;

/// Says what an alert is about, and whether it is resolved.
pub fn headline(alert: &Alert) -> String {
    let kind = &alert.condition.issue.kind;
    // A repair is about `STORAGE/LOCATION`, and the location's name is unique by itself.
    let about = match alert.condition.about.split_once('/') {
        Some((_, location)) if *kind == IssueKind::Repaired => location,
        _ => alert.condition.about.as_str(),
    };
    let sentence = escape_controls(&title(kind, alert.condition.issue.severity, about)).to_string();
    if alert.over.is_some() { format!("Resolved: {sentence}") } else { sentence }
}

/// Sums up alerts by the first one, which is the most severe.
pub fn summary(alerts: &[Alert]) -> String {
    let open_count = alerts.iter().filter(|alert| alert.over.is_none()).count();
    let resolved_count = alerts.len() - open_count;
    let alerts_are = |count: usize, adjective: &str| match count {
        1 => format!("1 {adjective}alert is"),
        _ => format!("{count} {adjective}alerts are"),
    };
    let mut sentence = match (alerts, alerts.iter().find(|alert| alert.over.is_none())) {
        ([only], _) => return headline(only),
        (_, None) => return format!("{} resolved", alerts_are(resolved_count, "")),
        (_, Some(first)) => headline(first),
    };
    if open_count > 1 {
        sentence += &format!(", and {} open", alerts_are(open_count - 1, "more "));
    }
    if resolved_count > 0 {
        sentence += &format!("; {} resolved", alerts_are(resolved_count, ""));
    }
    sentence
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notify::message::sample_notice;

    #[test]
    fn a_repair_names_its_location_once() {
        let mut alert = sample_notice().alerts.remove(0);
        alert.condition.issue.kind = IssueKind::Repaired;
        alert.condition.about = "main/main".into();
        assert_eq!(headline(&alert), "The storage location main had damaged data, which was repaired");
    }

    #[test]
    fn the_summary_names_the_first_alert_and_counts_the_others() {
        let mut open = sample_notice().alerts.remove(0);
        open.condition.about = "pc\r\nBcc: x".into();
        let over = Alert { over: Some(Default::default()), ..open.clone() };
        let of = |alerts: &[&Alert]| summary(&Vec::from_iter(alerts.iter().copied().cloned()));
        let late = r"The backup of pc\r\nBcc: x is late";
        assert_eq!(of(&[&open]), late);
        assert_eq!(of(&[&over]), format!("Resolved: {late}"));
        assert_eq!(of(&[&over, &over]), "2 alerts are resolved");
        assert_eq!(
            of(&[&open, &open, &open, &over]),
            format!("{late}, and 2 more alerts are open; 1 alert is resolved")
        );
    }
}
