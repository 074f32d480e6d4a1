//! One process on the stage, with helpers to read the script, wait, and retry.

use std::{fmt, sync::MutexGuard, time::Duration};

use env::Env;
use protocol::failure::{Code, Failure};
use repo::{Kind, RepoError};

use super::Shared;
use crate::{kernel::lock, points::sometimes, world::BootInfo};

/// Between two looks at something that others must do first, or after something failed.
const PAUSE: Duration = Duration::from_millis(200);

/// One life of one process, with the script that it shares with the others.
pub struct Player<S> {
    /// Its environment.
    pub env: Env,
    /// Where it runs.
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

    /// The script, for what outlives a look.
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

    /// Waits until something is so.
    pub async fn until(&self, reached: impl Fn(&S) -> bool) {
        while !reached(&lock(&self.script)) {
            self.pause().await;
        }
    }

    /// Waits until something is told.
    pub async fn told<T>(&self, look: impl Fn(&S) -> Option<T>) -> T {
        loop {
            if let Some(told) = look(&lock(&self.script)) {
                return told;
            }
            self.pause().await;
        }
    }

    /// Repeats what may be repeated until it is clear what came of it.
    pub async fn persist<T, E, A>(&self, mut attempt: impl FnMut() -> A) -> Result<T, E>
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

    /// The same for what a majority has to decide. What those who answer now could not decide is tried again as well:
    /// in here they all come back.
    pub async fn decide<T, A>(&self, mut attempt: impl FnMut() -> A) -> Result<T, Failure>
    where
        A: Future<Output = Result<T, Failure>>,
    {
        loop {
            match self.persist(&mut attempt).await {
                Err(failure) if failure.message.contains("no quorum") || failure.message.contains("not a quorum") => {
                    sometimes("a change finds no majority, and is tried again");
                    self.pause().await;
                }
                done => return done,
            }
        }
    }
}

/// An error that tells whether what failed may be tried again.
pub trait MayRetry {
    /// Whether it may.
    fn may_retry(&self) -> bool;
}

impl MayRetry for Failure {
    fn may_retry(&self) -> bool {
        self.code == Code::Retry
    }
}

impl MayRetry for RepoError {
    fn may_retry(&self) -> bool {
        // Somebody will see to it that the storage takes its credentials again.
        matches!(self.kind, Kind::Retry | Kind::Fenced) || self.message.starts_with("the storage refused")
    }
}

impl MayRetry for anyhow::Error {
    fn may_retry(&self) -> bool {
        self.downcast_ref::<RepoError>().is_some_and(MayRetry::may_retry)
            || self.downcast_ref::<Failure>().is_some_and(MayRetry::may_retry)
    }
}
