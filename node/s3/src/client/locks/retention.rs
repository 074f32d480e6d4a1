//! The requests of Object Lock: a bucket's default retention, and the retention of one version.

use ::env::{locks::LockError, store::StoreError};
use hyper::Method;
use protocol::{
    limits::{PUT_TICKET_SECS, STORE_ERROR_BYTES_MAX},
    time::UnixMillis,
};

use crate::client::{
    location::invalid,
    probe::bucket::read_bucket_setting,
    stores::object_store::S3ObjectStore,
    transport::{
        body::read_error_body,
        response::{failure_in, is_transient, xml_element},
    },
    versioning::versions::ObjectVersion,
};

const COMPLIANCE: &str = "COMPLIANCE";
const DAY_SECS: u64 = 86_400;

/// A bucket's default retention.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DefaultRetention {
    pub is_compliance: bool,
    pub days: u32,
    /// The storage's time when the rule was read, in whole seconds.
    pub read_at: UnixMillis,
}

/// The lock of one version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VersionLock {
    pub is_compliance: bool,
    pub until: UnixMillis,
}

impl DefaultRetention {
    /// Reads the rule and the storage's clock.
    pub async fn read(store: &S3ObjectStore) -> Result<Self, LockError> {
        let (status, headers, document) = read_bucket_setting(store, "object-lock").await?;
        if status == 403 || is_transient(status) {
            let error = failure_in("the bucket's Object Lock", status, document.as_bytes());
            return Err(name_permission(error, "s3:GetBucketObjectLockConfiguration", None));
        }
        let date = headers.get("date").and_then(|date| date.to_str().ok());
        Self::parse(&document, date, store.clock.now())
    }

    fn parse(document: &str, date: Option<&str>, own_time: UnixMillis) -> Result<Self, LockError> {
        if xml_element(document, "ObjectLockEnabled").as_deref() != Some("Enabled") {
            return Err(LockError::NoObjectLock);
        }
        let number = |name: &str| xml_element(document, name)?.trim().parse::<u32>().ok().filter(|number| *number > 0);
        let days = number("Days").or_else(|| number("Years")?.checked_mul(365));
        let (mode, days) = xml_element(document, "Mode").zip(days).ok_or(LockError::NoDefaultRetention)?;
        Ok(Self { is_compliance: mode == COMPLIANCE, days, read_at: storage_time(date, own_time)? })
    }

    /// The lock that an upload got when the rule was read.
    pub fn lock_of_new_upload(self) -> VersionLock {
        VersionLock {
            is_compliance: self.is_compliance,
            until: self.read_at.plus_secs(u64::from(self.days) * DAY_SECS),
        }
    }
}

/// The time in a `Date` header. The storage has just accepted our signature, so a very different time is a proxy's.
fn storage_time(date: Option<&str>, own_time: UnixMillis) -> Result<UnixMillis, StoreError> {
    let date = date.and_then(|date| httpdate::parse_http_date(date).ok());
    let since_epoch = date.and_then(|date| date.duration_since(std::time::UNIX_EPOCH).ok());
    match since_epoch.map(|time| UnixMillis(0).plus_secs(time.as_secs())) {
        Some(time) if time.0.abs_diff(own_time.0) < PUT_TICKET_SECS * 1000 => Ok(time),
        Some(_) => invalid("the storage's clock and the orchestrator's are over 15 minutes apart".into()),
        None => invalid("the storage does not report its time".into()),
    }
}

/// Names the permission that a request needs, if it was denied for lack of one.
pub fn name_permission(error: StoreError, permission: &'static str, period_days: Option<u32>) -> LockError {
    match &error {
        StoreError::Refused { answer, .. } if answer.starts_with("AccessDenied") => {
            LockError::Denied { permission, period_days }
        }
        _ => error.into(),
    }
}

/// Reads the lock of a version. None if it never had one.
pub async fn read(store: &S3ObjectStore, version: &ObjectVersion) -> Result<Option<VersionLock>, StoreError> {
    let what = format!("the lock of {}", version.key);
    let query = [("retention", ""), ("versionId", version.version_id.as_str())];
    let response = store.request(&what, Method::GET, &version.key, &query, STORE_ERROR_BYTES_MAX as u64).await?;
    let status = response.status().as_u16();
    let body = read_error_body(&store.connection, &what, response).await;
    let document = String::from_utf8_lossy(&body);
    match (status, xml_element(&document, "Code").as_deref()) {
        (200, _) if document.contains("Retention") => Ok(parse_lock(&document)),
        (_, Some("NoSuchObjectLockConfiguration" | "ObjectLockConfigurationNotFoundError")) => Ok(None),
        _ => Err(failure_in(&what, status, &body)),
    }
}

fn parse_lock(document: &str) -> Option<VersionLock> {
    let until: jiff::Timestamp = xml_element(document, "RetainUntilDate")?.parse().ok()?;
    let until = UnixMillis(u64::try_from(until.as_millisecond()).ok()?);
    Some(VersionLock { is_compliance: xml_element(document, "Mode")? == COMPLIANCE, until })
}

/// Sets the lock of a version. The storage refuses to shorten one.
pub async fn write(store: &S3ObjectStore, version: &ObjectVersion, retention: VersionLock) -> Result<(), StoreError> {
    let what = format!("the lock of {}", version.key);
    let mode = if retention.is_compliance { COMPLIANCE } else { "GOVERNANCE" };
    let until = i64::try_from(retention.until.0).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    let Some(until) = until else { return invalid("the bucket's default retention is too long".into()) };
    let document = format!(
        "<Retention xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Mode>{mode}</Mode>\
         <RetainUntilDate>{until}</RetainUntilDate></Retention>"
    );
    let id: String = form_urlencoded::byte_serialize(version.version_id.as_bytes()).collect();
    let path = format!("{}?retention=&versionId={id}", store.connection.location.request_path(&version.key));
    match store.put_document(&what, &path, document).await? {
        (200..300, _) => Ok(()),
        (status, body) => Err(failure_in(&what, status, &body)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATE: Option<&str> = Some("Thu, 01 Jan 2026 00:00:00 GMT");
    const NOW: UnixMillis = UnixMillis(1_767_225_600_000);

    fn configuration(retention: &str) -> String {
        format!("<ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>{retention}</DefaultRetention>")
    }

    #[test]
    fn a_lock_lasts_the_buckets_period_by_the_storages_clock() {
        let month = configuration("<Mode>COMPLIANCE</Mode><Days>30</Days>");
        let retention = DefaultRetention::parse(&month, DATE, NOW.plus_secs(600)).unwrap().lock_of_new_upload();
        assert_eq!(retention, VersionLock { is_compliance: true, until: NOW.plus_secs(30 * DAY_SECS) });

        let year = configuration("<Mode>GOVERNANCE</Mode><Days>0</Days><Years>1</Years>");
        assert_eq!(
            DefaultRetention::parse(&year, DATE, NOW),
            Ok(DefaultRetention { is_compliance: false, days: 365, read_at: NOW })
        );

        for (date, own_time) in [(None, NOW), (DATE, UnixMillis(0)), (DATE, NOW.plus_secs(3600))] {
            assert!(matches!(DefaultRetention::parse(&month, date, own_time), Err(LockError::Store(_))));
        }
        assert_eq!(DefaultRetention::parse(&configuration(""), DATE, NOW), Err(LockError::NoDefaultRetention));
        assert_eq!(DefaultRetention::parse("<ListBucketResult/>", DATE, NOW), Err(LockError::NoObjectLock));
    }
}
