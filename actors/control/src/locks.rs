//! Decides when the Object Lock of a location is renewed, and when its end is a health issue.
//!
//! Both follow from the dates in the bucket, so the ledger has no state that a change of leader could lose.

use protocol::{record::Location, replicated::HealthIssue, time::UnixMillis, wire::LockStatus};

use crate::problem::storages;

/// The number of passes in one period.
pub const PASSES_PER_PERIOD: u64 = 3;
const DAY_SECS: u64 = 86_400;
/// The time that the first pass gets, after an admin has turned renewal on.
const FIRST_PASS_SECS: u64 = DAY_SECS;

/// An orchestrator's knowledge of one location's locks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LockFindings {
    /// The last reading, which stands during an outage.
    pub status: Option<LockStatus>,
    /// The setting of the bucket or the credential that prevents renewal, as a clause that follows "because".
    pub obstacle: Option<String>,
}

impl LockFindings {
    /// The findings that still hold after a new record has changed the location from `old` to `new`. The record may
    /// have removed an obstacle, so the locks then count as unread.
    pub fn after_change(&self, old: &Location, new: &Location) -> Self {
        let is_same_bucket = old.storage.url() == new.storage.url();
        let is_same_renewal = old.settings.renews_locks_since == new.settings.renews_locks_since;
        if is_same_bucket && is_same_renewal && self.obstacle.is_none() { self.clone() } else { Self::default() }
    }
}

/// The length of a full lock.
pub fn period_secs(status: &LockStatus) -> u64 {
    u64::from(status.period_days) * DAY_SECS
}

/// Whether the leader should renew the locks now: an object is not locked, or a third of the lock period has passed.
pub fn is_renewal_due(status: &LockStatus, now: UnixMillis) -> bool {
    let period = period_secs(status);
    status.until < Some(now.plus_secs(period - period / PASSES_PER_PERIOD))
}

/// The end of the locks, unless some object is not locked any more.
pub fn locked_until(status: &LockStatus, now: UnixMillis) -> Option<UnixMillis> {
    status.until.filter(|until| now < *until)
}

/// A sentence about the locks of a location. `time` formats their end.
pub fn sentence(name: &str, status: &LockStatus, now: UnixMillis, time: impl Fn(UnixMillis) -> String) -> String {
    match locked_until(status, now) {
        Some(until) => format!("The backups in {name} are locked until {}.", time(until)),
        None => format!("Some backups in {name} are not locked."),
    }
}

/// The issue of a location whose locks cannot be renewed, or have less than half of their period left.
pub fn issue(location: &Location, findings: &LockFindings, now: UnixMillis) -> Option<HealthIssue> {
    let since = location.settings.renews_locks_since?;
    let name = &location.storage.name;
    if let Some(obstacle) = &findings.obstacle {
        return Some(storages::locks_blocked(name, obstacle));
    }
    let status = findings.status?;
    let is_short = status.until < Some(now.plus_secs(period_secs(&status) / 2));
    if !is_short || now < since.plus_secs(FIRST_PASS_SECS) {
        return None;
    }
    Some(storages::locks_late(name, &sentence(name, &status, now, UnixMillis::utc)))
}

#[cfg(test)]
mod tests {
    use protocol::{
        ids::RepositoryId,
        record::{LocationSettings, Storage},
    };

    use super::*;

    fn location(since: Option<UnixMillis>) -> Location {
        let storage = Storage {
            repository: RepositoryId([1; 16]),
            name: "b2".into(),
            endpoint: "https://s3.example.org".into(),
            region: "north".into(),
            bucket: "backups".into(),
            prefix: "home".into(),
            virtual_host: false,
            ca_certificates: Vec::new(),
            credential: Default::default(),
            flags: 0,
            capacity: None,
            public: None,
            more: Default::default(),
        };
        let settings = LocationSettings { renews_locks_since: since, ..LocationSettings::default() };
        Location { slot: 1, storage, settings, since: UnixMillis(0) }
    }

    #[test]
    fn a_pass_is_due_after_a_third_of_the_period_and_an_issue_after_half() {
        let day = UnixMillis::of_day;
        let status = LockStatus { period_days: 30, until: Some(day(130)) };
        let findings = LockFindings { status: Some(status), obstacle: None };
        let issue_on = |number| issue(&location(Some(day(1))), &findings, day(number));

        assert_eq!([100, 110, 111].map(|number| is_renewal_due(&status, day(number))), [false, false, true]);
        assert_eq!(issue_on(115), None);
        assert!(issue_on(116).unwrap().text.contains("are locked until"));
        assert!(issue_on(130).unwrap().text.contains("are not locked"));
        assert_eq!(issue(&location(None), &findings, day(130)), None);
    }

    #[test]
    fn a_reading_outlasts_a_new_delay_but_not_a_new_bucket() {
        let day = UnixMillis::of_day;
        let status = LockStatus { period_days: 30, until: Some(day(130)) };
        let mut findings = LockFindings { status: Some(status), obstacle: None };
        let old = location(Some(day(1)));
        let mut new = old.clone();
        new.settings.delay_secs = 0;
        assert_eq!(findings.after_change(&old, &new), findings);
        assert_eq!(findings.after_change(&old, &location(Some(day(2)))), LockFindings::default());
        new.storage.bucket = "other".into();
        assert_eq!(findings.after_change(&old, &new), LockFindings::default());

        findings.obstacle = Some("its bucket has no default retention".into());
        assert_eq!(findings.after_change(&old, &old), LockFindings::default());
    }

    #[test]
    fn the_first_pass_gets_a_day_unless_something_prevents_it() {
        let day = UnixMillis::of_day;
        let location = location(Some(day(100)));
        let status = LockStatus { period_days: 30, until: None };
        let mut findings = LockFindings { status: Some(status), obstacle: None };
        assert!(is_renewal_due(&status, day(100)));
        assert_eq!(issue(&location, &findings, day(100)), None);
        assert!(issue(&location, &findings, day(101)).is_some());

        findings.obstacle = Some("its bucket has no default retention".into());
        let found = issue(&location, &findings, day(100)).unwrap();
        assert!(found.advice.contains("`nuthatch storage copy set b2 --renew-locks`"), "{found:?}");
    }
}
