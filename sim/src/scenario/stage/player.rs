//! One process on the stage, with helpers to read the script, wait, and retry.

use std::{fmt, sync::MutexGuard, time::Duration};

use env::Env;
use protocol::failure::{Code, Failure};
use repo::{RepoError, RepoErrorKind};

use super::Shared;
use crate::{kernel::lock, points::sometimes, world::BootInfo};

/// The interval for polling the script and for retries.
const PAUSE: Duration = Duration::from_millis(200);

/// One run of a machine's process, with the script that all machines share.
pub struct Player<S> {
    /// Its environment.
    pub env: Env,
    /// Its machine and boot count.
    pub info: BootInfo,
    script: Shared<S>,
}

impl<S> Player<S> {
    pub(super) fn new(env: Env, info: BootInfo, script: Shared<S>) -> Self {
        Self { env, info, script }
    }

    /// The script.
    pub fn script(&self) -> MutexGuard<'_, S> {
        lock(&self.script)
    }

    /// A handle to the script that can be kept without holding its lock.
    pub fn shared(&self) -> Shared<S> {
        self.script.clone()
    }

    /// Adds a line to the trace.
    pub fn note(&self, what: fmt::Arguments<'_>) {
        self.info.tracer.note(what);
    }

    /// Waits for a moment.
    pub async fn pause(&self) {
        self.env.clock.sleep(PAUSE).await;
    }

    /// Waits until the script satisfies `reached`.
    pub async fn until(&self, reached: impl Fn(&S) -> bool) {
        while !reached(&lock(&self.script)) {
            self.pause().await;
        }
    }

    /// Waits until `look` finds a value in the script, and returns it.
    pub async fn wait_for_value<T>(&self, access: impl Fn(&S) -> Option<T>) -> T {
        loop {
            if let Some(value) = access(&lock(&self.script)) {
                return value;
            }
            self.pause().await;
        }
    }

    /// Repeats `attempt` until it succeeds or fails with an error that is not retryable.
    pub async fn retry<T, E, A>(&self, mut attempt: impl FnMut() -> A) -> Result<T, E>
    where
        E: MayRetry,
        A: Future<Output = Result<T, E>>,
    {
        loop {
            match attempt().await {
                Err(error) if error.may_retry() => self.pause().await,
                done => return done,
            }
        }
    }

    /// Like `persist`, but also retries when there is no quorum, because simulated orchestrators always return.
    pub async fn decide<T, A>(&self, mut attempt: impl FnMut() -> A) -> Result<T, Failure>
    where
        A: Future<Output = Result<T, Failure>>,
    {
        loop {
            match self.retry(&mut attempt).await {
                Err(failure) if failure.message.contains("no quorum") || failure.message.contains("not a quorum") => {
                    sometimes("a change finds no majority, and is tried again");
                    self.pause().await;
                }
                done => return done,
            }
        }
    }
}

/// Classifies errors as retryable or final.
pub trait MayRetry {
    /// Whether the failed operation may be retried.
    fn may_retry(&self) -> bool;
}

impl MayRetry for Failure {
    fn may_retry(&self) -> bool {
        self.code == Code::Retry
    }
}

impl MayRetry for RepoError {
    fn may_retry(&self) -> bool {
        // In the simulation, the storage refuses credentials only temporarily.
        matches!(self.kind, RepoErrorKind::Retry | RepoErrorKind::Fenced)
            || self.message.starts_with("the storage refused")
    }
}

impl MayRetry for anyhow::Error {
    fn may_retry(&self) -> bool {
        self.downcast_ref::<RepoError>().is_some_and(MayRetry::may_retry)
            || self.downcast_ref::<Failure>().is_some_and(MayRetry::may_retry)
    }
}
