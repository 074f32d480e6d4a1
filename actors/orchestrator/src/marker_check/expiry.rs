//! The last known answers to whether a storage deletes live objects by a lifecycle rule, and when its certificate expires.

use std::{
    ops::Range,
    sync::{MutexGuard, PoisonError},
    time::Duration,
};

use control::health::issues;
use protocol::{replicated::HealthIssue, time::UnixMillis};

use super::VerifiedStore;

/// The time between two checks. Rules count in days, and providers charge for requests.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// The same after a check that failed or found a rule.
const RECHECK_INTERVAL: Duration = Duration::from_secs(300);
/// The longest time for which one storage delays the checks of the others.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct ExpiryChecks {
    /// The time of the next check, by the monotonic clock.
    next_check_at: Duration,
    is_rule_known: bool,
    rule: Option<String>,
    certificate: Option<Range<UnixMillis>>,
    was_certificate_checked: bool,
}

impl VerifiedStore {
    /// Asks the storage, if that is due. Without an answer, the last one stands.
    pub async fn check_expiry(&self) {
        let now = self.clock.monotonic();
        if now < self.expiry_state().next_check_at {
            return;
        }
        self.expiry_state().next_check_at = now + RECHECK_INTERVAL;
        tokio::join!(self.check_lifecycle_rule(now), self.check_certificate());
    }

    /// Asks for a lifecycle rule that deletes live objects. After an answer, it schedules the next check, which comes
    /// sooner if there is such a rule.
    async fn check_lifecycle_rule(&self, now: Duration) {
        if let Ok(Ok(rule)) = tokio::time::timeout(CHECK_TIMEOUT, self.store.expiry()).await {
            let mut state = self.expiry_state();
            state.next_check_at = now + if rule.is_some() { RECHECK_INTERVAL } else { CHECK_INTERVAL };
            state.is_rule_known = true;
            state.rule = rule;
        }
    }

    async fn check_certificate(&self) {
        let answer = tokio::time::timeout(CHECK_TIMEOUT, self.store.certificate_validity()).await;
        let mut state = self.expiry_state();
        state.was_certificate_checked = true;
        if let Ok(Ok(validity)) = answer {
            state.certificate = validity;
        }
    }

    /// The validity of the TLS certificate that the storage presented last.
    pub fn certificate(&self) -> Option<Range<UnixMillis>> {
        self.expiry_state().certificate.clone()
    }

    /// Whether a check of the certificate has ended, with or without an answer.
    pub fn was_certificate_checked(&self) -> bool {
        self.expiry_state().was_certificate_checked
    }

    /// Makes the next check due now, because an admin is looking at the cluster.
    pub fn request_expiry_check(&self) {
        self.expiry_state().next_check_at = Duration::ZERO;
    }

    /// Whether any check has had an answer.
    pub fn is_expiry_known(&self) -> bool {
        self.expiry_state().is_rule_known
    }

    /// The description of the rule that the last check found.
    pub fn expiry_rule(&self) -> Option<String> {
        self.expiry_state().rule.clone()
    }

    /// The storage's name and the health issue, if the last check found a rule.
    pub fn expiry_issue(&self) -> Option<(String, HealthIssue)> {
        self.expiry_state().rule.as_ref().map(|rule| (self.name.clone(), issues::expiring_objects(&self.name, rule)))
    }

    fn expiry_state(&self) -> MutexGuard<'_, ExpiryChecks> {
        self.expiry.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
