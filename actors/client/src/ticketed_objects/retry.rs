//! Classifies the errors of requests to the storage, and retries the requests with backoff.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use env::{Env, store::StoreError};
use protocol::{
    backoff::Backoff,
    failure::{Code, Failure},
};
use repo::{RepoError, RepoErrorKind};

use super::TicketedObjects;

/// Attempts at one object before the storage is given up: about a minute of delays.
pub const ATTEMPTS_MAX: u32 = 10;
/// No further attempt is made after this long: attempts that stall are slow to fail.
pub const RETRY_TIMEOUT: Duration = Duration::from_secs(180);
/// Retries with a fresh ticket, in case the last had expired. Beyond these, only a backup that may wait continues.
const REFUSALS_MAX: u32 = 2;
const BACKOFF_FIRST: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(20);

impl TicketedObjects {
    /// Retries until success, a permanent error or the timeout.
    pub(super) async fn retry<T, A>(&self, attempt: impl Fn() -> A) -> Result<T, RepoError>
    where
        A: Future<Output = Result<T, AttemptError>>,
    {
        let refusal_timeout = self.outage_timeout();
        let budget = if refusal_timeout > RETRY_TIMEOUT {
            RetryBudget { attempts: u32::MAX, transient_timeout: refusal_timeout, refusal_timeout }
        } else {
            RetryBudget { attempts: ATTEMPTS_MAX, transient_timeout: RETRY_TIMEOUT, refusal_timeout }
        };
        self.retry_within(budget, attempt).await.map_err(AttemptError::into_error)
    }

    /// The backup's outage timeout, or zero for a read-only operation.
    pub(super) fn outage_timeout(&self) -> Duration {
        self.upload_settings.as_ref().map_or(Duration::ZERO, |upload_settings| upload_settings.timeout)
    }

    /// Retries with backoff until success, a permanent error or the end of the budget. Transient errors and refusals
    /// are counted separately.
    pub(super) async fn retry_within<T, A>(
        &self,
        budget: RetryBudget,
        attempt: impl Fn() -> A,
    ) -> Result<T, AttemptError>
    where
        A: Future<Output = Result<T, AttemptError>>,
    {
        let mut failures = 0;
        let mut refusals = 0;
        let began = self.env.clock.monotonic();
        let deadline = began + budget.transient_timeout;
        let refusal_deadline = began + budget.refusal_timeout;

        loop {
            let link_before = self.link.report();
            let error = match attempt().await {
                Ok(done) => {
                    if failures + refusals > 0 {
                        self.report_wait(None);
                    }
                    return Ok(done);
                }
                Err(AttemptError::Permanent(error)) => return Err(AttemptError::Permanent(error)),
                Err(AttemptError::Refused(error)) => {
                    refusals += 1;
                    // An orchestrator whose clock is wrong gives tickets that no storage takes.
                    if refusals == REFUSALS_MAX {
                        self.link.fail_over(&link_before).await;
                    }
                    // Keep waiting until the deadline, because an admin may be replacing the credential.
                    if refusals > REFUSALS_MAX && self.env.clock.monotonic() >= refusal_deadline {
                        return Err(AttemptError::Refused(error));
                    }
                    error
                }
                Err(AttemptError::Transient(error)) => {
                    failures += 1;
                    self.retries.fetch_add(1, Relaxed);
                    if failures >= budget.attempts || self.env.clock.monotonic() >= deadline {
                        return Err(AttemptError::Transient(error));
                    }
                    probe::sometimes("an object is tried again, after no clear answer");
                    error
                }
            };

            tracing::debug!(%error, "retrying");
            self.report_wait(Some(&error));
            sleep_with_backoff(&self.env, failures + refusals - 1).await;
        }
    }

    /// Classifies a failed orchestrator call. The link has already retried, so only a backup retries further.
    pub(super) fn classify_call_failure(&self, failure: Failure) -> AttemptError {
        match self.upload_settings {
            Some(_) if matches!(failure.code, Code::Retry | Code::Unavailable) => {
                AttemptError::Transient(failure.into())
            }
            _ => AttemptError::Permanent(failure.into()),
        }
    }

    /// Shows the reason for a wait, or its end if `error` is `None`. A reader logs only the start of each wait.
    pub(super) fn report_wait(&self, error: Option<&RepoError>) {
        match &self.upload_settings {
            Some(upload_settings) => upload_settings.progress.set_wait_reason(error.map(RepoError::full_message)),
            None => {
                let was_logged = self.is_wait_logged.swap(error.is_some(), Relaxed);
                if !was_logged && let Some(error) = error {
                    self.log_wait(error);
                }
            }
        }
    }

    fn log_wait(&self, error: &RepoError) {
        let reason = match &self.serving_advice {
            Some(advice) if error.is_unconnected() => format!("{}. {advice}", error.full_message()),
            _ => error.full_message(),
        };
        match &self.copy_name {
            Some(name) if self.is_fallback => tracing::warn!("the copy {name:?} does not answer: {reason}"),
            Some(name) => tracing::warn!(
                "waiting for the copy {name:?}: {reason}. If the copy is a disk that is mounted on this machine, stop \
                 this command, and give --from-storage MOUNT_POINT instead of --from-copy and --orchestrator"
            ),
            None => tracing::warn!("waiting for the storage: {reason}"),
        }
    }
}

/// Sleeps with exponential backoff and jitter, so that clients do not retry together.
#[env::boxed]
pub async fn sleep_with_backoff(env: &Env, attempt: u32) {
    let longest = Backoff::new(BACKOFF_FIRST, BACKOFF_MAX).delay(attempt);
    let share = f64::from(u32::from_le_bytes(env.rng.array())) / f64::from(u32::MAX);
    env.clock.sleep(longest.mul_f64(0.5 + share / 2.0)).await;
}

/// Retry limits.
pub(super) struct RetryBudget {
    /// The maximum number of attempts with transient errors.
    pub attempts: u32,
    /// The time limit for transient errors.
    pub transient_timeout: Duration,
    /// The time limit for refusals.
    pub refusal_timeout: Duration,
}

/// The error of one attempt.
pub(super) enum AttemptError {
    /// It may work the next time.
    Transient(RepoError),
    /// It may work with a fresh ticket.
    Refused(RepoError),
    /// It will not work.
    Permanent(RepoError),
}

impl AttemptError {
    pub(super) fn into_error(self) -> RepoError {
        let (Self::Transient(error) | Self::Refused(error) | Self::Permanent(error)) = self;
        error
    }

    /// Classifies a PUT error. `NotFound` is retried: the storage's disk is unmounted or being replaced.
    pub(super) fn classify_put(error: StoreError) -> Self {
        match error {
            StoreError::NotFound { what } => Self::Transient(RepoError::new(
                RepoErrorKind::Retry,
                format!("the storage cannot find the location for {what}: check that its disk is mounted"),
            )),
            error => Self::classify(error),
        }
    }

    pub(super) fn classify(error: StoreError) -> Self {
        match error {
            // A full storage is retried, so that the backup resumes once space is freed.
            StoreError::Unclear { .. } | StoreError::Full { .. } => Self::Transient(error.into()),
            StoreError::Refused { .. } => Self::Refused(error.into()),
            _ => Self::Permanent(error.into()),
        }
    }
}
