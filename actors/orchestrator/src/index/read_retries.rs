//! Postpones index work on unreadable objects. Each may take minutes to fail, and must not delay other work.

use std::time::Duration;

use control::index::deferred::{DeferredIndexWork, IndexWorkItem};
use env::{Clock, Env};
use protocol::{
    failure::{Code, Failure},
    names::MARKER,
};

use super::store::{DomainStore, retryable_failure};

/// After so many objects that cannot be read, or so long after the first of them, the rest is not tried.
const FAILURES_MAX: usize = 64;
const FAILURE_TIME_MAX: Duration = Duration::from_secs(60);

/// Lets a series of reads continue past failures. Objects that stay unreadable become suspect on the next attempt.
pub struct FailureBudget<'a> {
    clock: &'a dyn Clock,
    deadline: Duration,
    failures: Vec<Failure>,
}

impl<'a> FailureBudget<'a> {
    pub fn new(env: &'a Env) -> Self {
        Self { clock: &*env.clock, deadline: Duration::MAX, failures: Vec::new() }
    }

    /// Returns the value, None for a tolerated failure, or the error once the limits are reached.
    pub fn tolerate<T>(&mut self, read: Result<T, Failure>) -> Result<Option<T>, Failure> {
        let failure = match read {
            Ok(read) => return Ok(Some(read)),
            Err(failure) => failure,
        };
        let now = self.clock.monotonic();
        if self.failures.len() >= FAILURES_MAX || now >= self.deadline {
            return Err(failure);
        }
        self.deadline = self.deadline.min(now + FAILURE_TIME_MAX);
        self.failures.push(failure);
        Ok(None)
    }

    /// Returns the last tolerated failure as an error, if there was one.
    pub fn into_result(mut self) -> Result<(), Failure> {
        self.failures.pop().map_or(Ok(()), Err)
    }
}

/// Work on several pieces, of which some fail.
pub struct ChoreRound<'a> {
    store: &'a DomainStore,
    /// The start time of the current piece.
    piece_began: Duration,
    time_lost: Duration,
    /// The pieces that failed.
    pub deferred: DeferredIndexWork,
}

impl<'a> ChoreRound<'a> {
    pub fn new(store: &'a DomainStore) -> Self {
        Self {
            store,
            piece_began: store.env.clock.monotonic(),
            time_lost: Duration::ZERO,
            deferred: DeferredIndexWork::default(),
        }
    }

    /// Starts timing the next piece.
    pub fn begin_piece(&mut self) {
        self.piece_began = self.store.env.clock.monotonic();
    }

    /// Defers a failed piece, and returns whether there is time for another before finished work is published. Fails
    /// the whole round if the storage is down or the publisher is fenced.
    pub async fn defer_failed(&mut self, piece: IndexWorkItem, failure: Failure) -> Result<bool, Failure> {
        if failure.code == Code::Fenced {
            return Err(failure);
        }
        self.store.objects.head(MARKER).await.map_err(|error| retryable_failure(&error))?;
        tracing::warn!(%failure, ?piece, "postponing part of the index work");
        let now = self.store.env.clock.monotonic();
        let took = now.saturating_sub(self.piece_began);
        self.deferred.record_failure(piece, took, now);
        self.time_lost += took;
        self.begin_piece();
        Ok(self.time_lost < FAILURE_TIME_MAX)
    }
}
