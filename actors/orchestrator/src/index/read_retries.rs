//! Postpones index work on unreadable objects. Each may take minutes to fail, and must not delay other work.

use std::time::Duration;

use control::index::deferred::{Deferred, Piece};
use env::{Clock, Env};
use protocol::{
    failure::{Code, Failure},
    names::MARKER,
};

use super::store::{DomainStore, unanswered};

/// After so many objects that cannot be read, or so long after the first of them, the rest is not tried.
const FAILURES_MAX: usize = 64;
const FAILURES_TIME: Duration = Duration::from_secs(60);

/// Lets a series of reads continue past failures. Objects that stay unreadable become suspect on the next attempt.
pub struct Attempts<'a> {
    clock: &'a dyn Clock,
    give_up: Duration,
    failures: Vec<Failure>,
}

impl<'a> Attempts<'a> {
    pub fn new(env: &'a Env) -> Self {
        Self { clock: &*env.clock, give_up: Duration::MAX, failures: Vec::new() }
    }

    /// Returns the value, None for a tolerated failure, or the error once the limits are reached.
    pub fn take<T>(&mut self, read: Result<T, Failure>) -> Result<Option<T>, Failure> {
        let failure = match read {
            Ok(read) => return Ok(Some(read)),
            Err(failure) => failure,
        };
        let now = self.clock.monotonic();
        if self.failures.len() >= FAILURES_MAX || now >= self.give_up {
            return Err(failure);
        }
        self.give_up = self.give_up.min(now + FAILURES_TIME);
        self.failures.push(failure);
        Ok(None)
    }

    /// Returns the last tolerated failure as an error, if there was one.
    pub fn end(mut self) -> Result<(), Failure> {
        self.failures.pop().map_or(Ok(()), Err)
    }
}

/// Work on several pieces, of which some fail.
pub struct Round<'a> {
    store: &'a DomainStore,
    /// The start time of the current piece.
    began: Duration,
    lost: Duration,
    /// The pieces that failed.
    pub aside: Deferred,
}

impl<'a> Round<'a> {
    pub fn new(store: &'a DomainStore) -> Self {
        Self { store, began: store.env.clock.monotonic(), lost: Duration::ZERO, aside: Deferred::default() }
    }

    /// Starts timing the next piece.
    pub fn begin(&mut self) {
        self.began = self.store.env.clock.monotonic();
    }

    /// Defers a failed piece, and returns whether there is time for another before finished work is published. Fails
    /// the whole round if the storage is down or the publisher is fenced.
    pub async fn failed(&mut self, piece: Piece, failure: Failure) -> Result<bool, Failure> {
        if failure.code == Code::Fenced {
            return Err(failure);
        }
        self.store.objects.head(MARKER).await.map_err(|error| unanswered(&error))?;
        tracing::warn!(%failure, ?piece, "postponing part of the index work");
        let now = self.store.env.clock.monotonic();
        let took = now.saturating_sub(self.began);
        self.aside.failed(piece, took, now);
        self.lost += took;
        self.begin();
        Ok(self.lost < FAILURES_TIME)
    }
}
