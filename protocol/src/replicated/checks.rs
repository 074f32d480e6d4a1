//! The results of a client's checks, which verify its snapshots and restore a sample of their files.
//!
//! Invariant: a share is rounded down, so that no result claims more than was read.

use serde::{Deserialize, Serialize};

use super::{Cause, ClientReport, OrderAnswer};
use crate::{limits, time::UnixMillis, wire::ClientStatus};

impl Cause {
    /// A check has restored a file correctly, and the original differs from it although its timestamps are unchanged.
    pub const ORIGINAL_DIFFERS: Self = Self(50);
    /// A check has started a guest from its intact backup, and the guest has not come up.
    pub const GUEST_NOT_BOOTED: Self = Self(51);
}

/// The results of the checks that have started one guest from its backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestBoot {
    /// The name of the guest.
    pub guest: String,
    /// The time of the last check that took its turn.
    pub tried_at: Option<UnixMillis>,
    /// The last time at which its agent answered.
    pub booted_at: Option<UnixMillis>,
    /// Whether the last attempt failed, although the guest was expected to answer.
    pub has_failed: bool,
}

impl GuestBoot {
    /// The most guests in a client's report.
    pub const REPORTED_MAX: usize = 100;

    /// Whether its name is fit for a report.
    pub fn is_reportable(&self) -> bool {
        is_location_name(&self.guest)
    }
}

/// A check that found nothing wrong with the stored data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PassedCheck {
    /// Its start time.
    pub at: UnixMillis,
    /// The data that it read. An old report does not say.
    pub scope: Option<CheckScope>,
}

/// The data that a check has read, besides the structure of the snapshots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckScope {
    /// The name of the storage or copy, as the client has reported it.
    pub location: String,
    /// Whether that is a copy.
    pub is_copy: bool,
    /// The bytes of file data that were downloaded and decrypted for verification.
    pub bytes_read: u64,
    /// The bytes of file data in the machine's snapshots. Duplicates count once.
    pub bytes_total: u64,
    /// The number of files that were restored and compared.
    pub files_restored: u64,
}

/// A share of a machine's data, in hundredths of a percent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShareRead(u32);

impl ShareRead {
    /// No file data.
    pub const NONE: Self = Self(0);
    /// All file data.
    pub const ALL: Self = Self(10_000);

    /// The share in hundredths of a percent.
    pub fn basis_points(self) -> u64 {
        self.0.into()
    }
}

/// A percentage such as `0.25%`, `8.3%` or `100%`.
impl std::fmt::Display for ShareRead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let digits = format!("{}.{:02}", self.0 / 100, self.0 % 100);
        write!(f, "{}%", digits.trim_end_matches('0').trim_end_matches('.'))
    }
}

impl CheckScope {
    /// The share of the data that was read. Without any file data, it is zero.
    pub fn share(&self) -> ShareRead {
        let all = u128::from(ShareRead::ALL.0);
        let share = (u128::from(self.bytes_read) * all).checked_div(self.bytes_total.into());
        ShareRead(share.unwrap_or(0).min(all) as u32)
    }
}

fn is_location_name(name: &str) -> bool {
    name.len() <= limits::CHECK_LOCATION_BYTES_MAX && !name.chars().any(char::is_control)
}

impl ClientReport {
    /// The last passed check of each location, newest first. In an old report, that is the last verification
    /// or test restore if it has passed.
    pub fn passed_checks(&self) -> Vec<PassedCheck> {
        let Some(mut checks) = self.claimed_checks.clone() else {
            let passed = self.check.filter(|run| run.failed.is_none());
            return passed.map(|run| PassedCheck { at: run.at, scope: None }).into_iter().collect();
        };
        checks.retain(|check| check.scope.as_ref().is_none_or(|scope| is_location_name(&scope.location)));
        checks.truncate(limits::COPIES_MAX + 1);
        checks
    }

    /// The same report, with these passed checks.
    pub fn with_passed_checks(mut self, checks: &[PassedCheck]) -> Self {
        if !checks.is_empty() {
            self.claimed_checks = Some(checks.to_vec());
        }
        self
    }

    /// The guests in its backups, with the results of their boots.
    pub fn guest_boots(&self) -> Vec<GuestBoot> {
        self.claimed_boots.iter().filter(|boot| boot.is_reportable()).take(GuestBoot::REPORTED_MAX).cloned().collect()
    }

    /// The name of a copy whose last check has found damage.
    pub fn damaged_copy(&self) -> Option<String> {
        self.claimed_damaged_copy.clone().filter(|name| is_location_name(name))
    }
}

impl ClientStatus {
    /// The client's last passed check of each location, newest first.
    pub fn passed_checks(&self) -> Vec<PassedCheck> {
        self.kept_checks.clone().unwrap_or_default()
    }

    /// The guests in the client's backups, with the results of their boots.
    pub fn guest_boots(&self) -> Vec<GuestBoot> {
        let report = self.health.as_ref().and_then(|health| health.report.as_ref());
        report.map(|(_, report)| report.guest_boots()).unwrap_or_default()
    }

    /// The client's last passed check.
    pub fn last_passed_check(&self) -> Option<PassedCheck> {
        self.passed_checks().into_iter().next()
    }
}

impl OrderAnswer {
    /// The share of the data that an order to verify has read. An old answer does not have it.
    ///
    /// An answer has no extensions, and an order misses no scheduled runs, so `missed` holds the share plus one.
    pub fn share_read(&self) -> Option<ShareRead> {
        self.run.missed.checked_sub(1).map(ShareRead).filter(|share| *share <= ShareRead::ALL)
    }

    /// The same answer, with the share that was read if one is given.
    pub fn with_share_read(mut self, share: Option<ShareRead>) -> Self {
        share.iter().for_each(|share| self.run.missed = share.0 + 1);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        ids::OrderId,
        replicated::{Cause, Run},
    };

    fn scope(bytes_read: u64, bytes_total: u64) -> CheckScope {
        CheckScope { location: "usb".into(), is_copy: true, bytes_read, bytes_total, files_restored: 3 }
    }

    #[test]
    fn checks_have_fixed_bytes_and_none_take_none() {
        let checks = [PassedCheck { at: UnixMillis(5), scope: Some(scope(1, 300)) }];
        let mut report = ClientReport::default().with_passed_checks(&checks);
        report.claimed_damaged_copy = Some("b2".into());
        assert_eq!(report.extensions().get(34), Some(&[1, 5, 1, 3, b'u', b's', b'b', 1, 1, 0xac, 2, 3][..]));
        assert_eq!(report.extensions().get(36), Some(&[2, b'b', b'2'][..]));
        assert_eq!(report.passed_checks(), checks);
        assert_eq!(report.damaged_copy().as_deref(), Some("b2"));
        assert_eq!(ClientReport::default().with_passed_checks(&[]), ClientReport::default());
    }

    #[test]
    fn verification_of_an_older_client_counts_without_a_scope() {
        let checks = |failed| {
            let check = Some(Run { at: UnixMillis(5), failed, ..Run::default() });
            ClientReport { check, ..ClientReport::default() }.passed_checks()
        };
        assert_eq!(checks(None), [PassedCheck { at: UnixMillis(5), scope: None }]);
        assert_eq!(checks(Some(Cause::DAMAGED)), []);
    }

    #[test]
    fn names_that_are_unsafe_to_display_are_dropped() {
        for name in ["a\u{1b}[2J".to_owned(), "a".repeat(limits::CHECK_LOCATION_BYTES_MAX + 1)] {
            let scope = Some(CheckScope { location: name.clone(), ..CheckScope::default() });
            let report = ClientReport::default().with_passed_checks(&[PassedCheck { at: UnixMillis(5), scope }]);
            assert_eq!(report.passed_checks(), []);
            assert_eq!(ClientReport { claimed_damaged_copy: Some(name), ..report }.damaged_copy(), None);
        }
    }

    #[test]
    fn share_is_rounded_down() {
        let cases = [(0, 9, "0%"), (1, 400, "0.25%"), (2, 3, "66.66%"), (1, 10, "10%"), (99_999, 100_000, "99.99%")];
        for (read, total, text) in cases.into_iter().chain([(7, 7, "100%"), (8, 7, "100%"), (0, 0, "0%")]) {
            assert_eq!(scope(read, total).share().to_string(), text);
        }
    }

    #[test]
    fn answer_distinguishes_an_unreported_share_from_none() {
        let answer = OrderAnswer { order: OrderId([1; 16]), run: Run::default(), details: None };
        assert_eq!(answer.share_read(), None);
        for (share, missed) in [(ShareRead::NONE, 1), (ShareRead::ALL, 10_001)] {
            let answer = answer.clone().with_share_read(Some(share));
            assert_eq!((answer.share_read(), answer.run.missed), (Some(share), missed));
        }
    }
}
