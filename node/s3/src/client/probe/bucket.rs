//! Probes of a bucket's versioning, Object Lock, clock and public access.

use std::time::Duration;

use ::env::store::StoreError;
use hyper::{HeaderMap, Method};
use protocol::limits::{PUT_TICKET_SECS, STORE_ERROR_BYTES_MAX, STORE_LIST_BYTES_MAX};

use super::{ProbeResult, StorageProbe};
use crate::client::{
    built_in,
    location::region,
    stores::object_store::S3ObjectStore,
    transport::{
        body::{read_body, read_error_body},
        response::{is_transient, xml_element},
    },
    versioning::deletion,
};

/// A larger clock skew is reported.
const CLOCK_SKEW_WARNING: Duration = Duration::from_secs(60);

/// The findings about a bucket's settings.
pub struct SettingsFindings {
    /// The skew between its clock and ours.
    pub clock: ProbeResult,
    /// Whether it keeps what is overwritten or deleted.
    pub versioning: ProbeResult,
    /// Its Object Lock configuration.
    pub object_lock: ProbeResult,
    /// Whether versioning is enabled.
    pub keeps_versions: bool,
    /// Whether it is the built-in storage, without a reverse proxy before it.
    pub is_built_in: bool,
    /// Whether it is the built-in storage, with or without a reverse proxy.
    pub has_trash: bool,
}

/// Reads the bucket's settings.
pub async fn check_settings(probe: &StorageProbe<'_>) -> Result<SettingsFindings, StoreError> {
    let before = probe.clock.now();
    let (status, headers, versioning) = read_bucket_setting(probe.store, "versioning").await?;
    let date = headers.get("date").and_then(|date| date.to_str().ok());
    let clock = clock_finding(date, before.0, probe.clock.now().0);
    let is_versioned = xml_element(&versioning, "Status").as_deref() == Some("Enabled");
    let versioning = match (status, is_versioned) {
        _ if headers.contains_key(built_in::TRASH_HEADER) => ProbeResult::good(
            "versioning",
            "The built-in storage needs no versioning: it never overwrites, and keeps deleted objects in its trash.",
        ),
        (200, true) => ProbeResult::note(
            "versioning",
            "On: deleted and overwritten objects are kept as old versions.",
            "Pruning frees space only when a lifecycle rule expires old versions. Keep them for at least 14 days, so \
             that a delete can be undone. Some servers ignore If-None-Match here.",
        ),
        _ if region::is_r2(&probe.store.connection.location.endpoint) => {
            ProbeResult::note("versioning", "The storage has no versioning.", deletion::R2_HAS_NO_VERSIONING)
        }
        (200, false) => ProbeResult::note(
            "versioning",
            "Off: deleted and overwritten objects are lost.",
            "Turn it on, with a lifecycle rule that expires old versions after at least 14 days. Pruning needs that, \
             and it protects against a stolen credential.",
        ),
        (403, _) => unknown_finding("versioning", "The credential may not read the versioning setting."),
        (status, _) => ProbeResult::note(
            "versioning",
            format!("The storage has no versioning (HTTP status {status})."),
            "Deleted and overwritten objects are lost.",
        ),
    };
    let (status, _, lock) = read_bucket_setting(probe.store, "object-lock").await?;
    let lock = match (status, xml_element(&lock, "Mode")) {
        (200, Some(mode)) => {
            let period = ["Days", "Years"].map(|unit| xml_element(&lock, unit).map(|count| format!("{count} {unit}")));
            let period = period.into_iter().flatten().next().unwrap_or_else(|| "a time".into()).to_lowercase();
            ProbeResult::note(
                "object_lock",
                format!("Every object is locked for {period} ({}).", mode.to_lowercase()),
                "Nobody can destroy a younger object, and pruning frees its space only after that time.",
            )
        }
        (200, None) => ProbeResult::note(
            "object_lock",
            "Object Lock is available, but no default retention is set.",
            "A default retention would keep even the bucket's owner from destroying recent objects.",
        ),
        (403, _) => unknown_finding("object_lock", "The credential may not read the Object Lock setting."),
        _ => ProbeResult::note(
            "object_lock",
            "Objects are not locked.",
            "Only the credentials' permissions protect them.",
        ),
    };
    let has_trash = headers.contains_key(built_in::TRASH_HEADER);
    let is_built_in = has_trash && !headers.contains_key("server");
    Ok(SettingsFindings { clock, versioning, object_lock: lock, keeps_versions: is_versioned, is_built_in, has_trash })
}

fn unknown_finding(check: &'static str, observation: &str) -> ProbeResult {
    ProbeResult::note(check, observation, "Check this yourself with the credential of the bucket's owner.")
}

/// The status, headers and document of one of a bucket's settings.
pub async fn read_bucket_setting(store: &S3ObjectStore, name: &str) -> Result<(u16, HeaderMap, String), StoreError> {
    let what = format!("the bucket's {name}");
    let response = store.request(&what, Method::GET, "", &[(name, "")], STORE_ERROR_BYTES_MAX as u64).await?;
    let status = response.status().as_u16();
    let headers = response.headers().clone();
    let document = match status {
        // A bucket can have a thousand lifecycle rules.
        200 => read_body(&store.connection, &what, response, STORE_LIST_BYTES_MAX).await?,
        _ => read_error_body(&store.connection, &what, response).await,
    };
    Ok((status, headers, String::from_utf8_lossy(&document).into_owned()))
}

/// Rates the clock skew. `before` and `after` are our Unix times around the request, in milliseconds.
fn clock_finding(date: Option<&str>, before: u64, after: u64) -> ProbeResult {
    const CHECK: &str = "clock";
    let Some(date) = date.and_then(|date| httpdate::parse_http_date(date).ok()) else {
        return unknown_finding(CHECK, "The storage does not report its time.");
    };
    let millis = date.duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_millis();
    let storage_ms = u64::try_from(millis).unwrap_or(u64::MAX);
    // The skew is the distance of the storage's time from `before..after`. `Date` drops up to 999 milliseconds.
    let behind_ms = before.saturating_sub(storage_ms.saturating_add(999));
    let ahead_ms = storage_ms.saturating_sub(after);
    let skew = Duration::from_millis(behind_ms.max(ahead_ms));
    let observation = format!("The storage's clock and this machine's are {} seconds apart.", skew.as_secs());
    if skew >= Duration::from_secs(PUT_TICKET_SECS) {
        ProbeResult::bad(CHECK, observation, "Tickets do not work. Correct the clock that is wrong.")
    } else if skew > CLOCK_SKEW_WARNING {
        ProbeResult::warning(
            CHECK,
            observation,
            "Tickets stop working at a difference of 15 minutes. Correct the clock that is wrong.",
        )
    } else {
        ProbeResult::good(CHECK, "The storage's clock and this machine's agree.")
    }
}

/// Checks that anonymous reads are denied.
pub async fn check_private(probe: &StorageProbe<'_>) -> Result<ProbeResult, StoreError> {
    let (path, _) = probe.write_test_object("private").await?;
    Ok(if is_publicly_readable(probe, &path).await? {
        ProbeResult::warning(
            "private",
            "Anyone can read the bucket without a ticket.",
            "All data is encrypted, but anyone can copy it and see object sizes and times. Turn off public access to \
             the bucket.",
        )
    } else {
        ProbeResult::good("private", "Nothing can be read without a ticket.")
    })
}

/// Whether an object can be read anonymously.
pub async fn is_publicly_readable(probe: &StorageProbe<'_>, path: &str) -> Result<bool, StoreError> {
    let connection = &probe.store.connection;
    let path = connection.location.request_path(&connection.location.key_of(path)?);
    let response = probe.store.send("a test object", Method::GET, &path, STORE_ERROR_BYTES_MAX as u64).await?;
    match response.status().as_u16() {
        status if is_transient(status) => probe.store.require_success("a test object", response).await.map(|_| false),
        status => Ok((200..300).contains(&status)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::probe::ProbeVerdict;

    #[test]
    fn clocks_are_compared_both_ways() {
        // 2026-01-01T00:00:00Z
        let date = Some("Thu, 01 Jan 2026 00:00:00 GMT");
        let noon = 1_767_225_600_000_u64;
        for (ours, verdict) in [
            (noon, ProbeVerdict::Good),
            (noon + 999, ProbeVerdict::Good),
            (noon + 60_999, ProbeVerdict::Good),
            (noon + 61_000, ProbeVerdict::Warning),
            (noon - 61_000, ProbeVerdict::Warning),
            (noon - 900_000, ProbeVerdict::Bad),
            (noon + 3_600_000, ProbeVerdict::Bad),
        ] {
            let found = clock_finding(date, ours, ours);
            assert_eq!(found.verdict, verdict, "{found:?}");
        }
        assert_eq!(clock_finding(None, noon, noon).verdict, ProbeVerdict::Note);
        assert_eq!(clock_finding(Some("yesterday"), noon, noon).verdict, ProbeVerdict::Note);
    }
}
