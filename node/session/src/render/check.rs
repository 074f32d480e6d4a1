//! A machine's passed checks, as text and as JSON.

use node_host::{human, text};
use protocol::{
    replicated::{CheckScope, PassedCheck, ShareRead},
    time::UnixMillis,
    wire::ClientStatus,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::activity;

/// A passed check. Clients before 0.4.0 report only its time.
#[derive(Serialize, JsonSchema)]
pub struct CheckJson {
    at_ms: u64,
    location: Option<String>,
    is_copy: Option<bool>,
    bytes_read: Option<u64>,
    bytes_total: Option<u64>,
    files_restored: Option<u64>,
}

impl From<&PassedCheck> for CheckJson {
    fn from(check: &PassedCheck) -> Self {
        let scope = check.scope.as_ref();
        Self {
            at_ms: check.at.0,
            location: scope.map(|scope| scope.location.clone()),
            is_copy: scope.map(|scope| scope.is_copy),
            bytes_read: scope.map(|scope| scope.bytes_read),
            bytes_total: scope.map(|scope| scope.bytes_total),
            files_restored: scope.map(|scope| scope.files_restored),
        }
    }
}

/// The word for a client of which no passed check is known.
pub fn placeholder(client: &ClientStatus) -> &'static str {
    if client.health.as_ref().is_some_and(activity::is_report_lost) { "unknown" } else { "never" }
}

/// The age of a check and the share that it read, for a table.
pub fn cell(check: &PassedCheck, now: UnixMillis) -> String {
    let age = format!("{} ago", human::rough_duration(now.millis_since(check.at)));
    match share_text(check) {
        Some(share) => format!("{age}, {share}"),
        None => age,
    }
}

/// The share that a check read, if it is known. A test restore reads none, so its files are counted instead.
pub fn share_text(check: &PassedCheck) -> Option<String> {
    let scope = check.scope.as_ref()?;
    if scope.bytes_read == 0 && scope.files_restored > 0 {
        return Some(format!("{} restored", human::counted(scope.files_restored, "file")));
    }
    if scope.bytes_total == 0 {
        return Some("no data to read".into());
    }
    Some(format!("{} read", human::share(scope.share())))
}

/// The time of a check, and what it read.
pub fn line(check: &PassedCheck) -> String {
    format!("{}: {}", human::time(check.at), scope_text(check))
}

/// Describes the data that a check read, and its source.
pub fn scope_text(check: &PassedCheck) -> String {
    let Some(scope) = &check.scope else { return "an older version ran it, without reporting how much it read".into() };
    let CheckScope { location, is_copy, bytes_read, bytes_total, files_restored } = scope;
    let location = format!("{} {}", if *is_copy { "the copy" } else { "the storage" }, text::escape_controls(location));
    let restored = match files_restored {
        0 => "no file".into(),
        count => human::counted(*count, "file"),
    };
    if *bytes_read == 0 && scope.share() == ShareRead::NONE {
        return format!("verified the structure in {location}, and restored {restored}");
    }
    let amount = format!("{} of {}", human::bytes(*bytes_read), human::bytes(*bytes_total));
    format!("read {} of the data ({amount}) from {location}, and restored {restored}", human::share(scope.share()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(bytes_read: u64, files_restored: u64) -> PassedCheck {
        let scope = CheckScope { location: "usb".into(), is_copy: true, bytes_read, bytes_total: 300, files_restored };
        PassedCheck { at: UnixMillis(0), scope: Some(scope) }
    }

    #[test]
    fn text_states_what_was_read_and_nothing_more() {
        let text = scope_text(&check(200, 1));
        assert_eq!(text, "read 67% of the data (200 B of 300 B) from the copy usb, and restored 1 file");
        assert_eq!(scope_text(&check(0, 0)), "verified the structure in the copy usb, and restored no file");

        let now = UnixMillis(600_000);
        assert_eq!(cell(&check(3, 0), now), "10 minutes ago, 1% read");
        assert_eq!(cell(&PassedCheck { at: UnixMillis(0), scope: None }, now), "10 minutes ago");
        assert_eq!(cell(&check(0, 8), now), "10 minutes ago, 8 files restored");
    }

    #[test]
    fn check_without_data_claims_no_share() {
        let scope = CheckScope { location: "main".into(), ..CheckScope::default() };
        let check = PassedCheck { at: UnixMillis(0), scope: Some(scope) };
        assert_eq!(share_text(&check).as_deref(), Some("no data to read"));
        assert_eq!(scope_text(&check), "verified the structure in the storage main, and restored no file");
    }
}
