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

/// Looks at one object after the other though some cannot be read: what stays so is in doubt the next
/// time.
pub struct Attempts<'a> {
    clock: &'a dyn Clock,
    give_up: Duration,
    failures: Vec<Failure>,
}

impl<'a> Attempts<'a> {
    pub fn new(env: &'a Env) -> Self {
        Self { clock: &*env.clock, give_up: Duration::MAX, failures: Vec::new() }
    }

    /// What was read. None if that failed, and others are to be tried; the failure if they are not.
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

    /// Fails if anything did.
    pub fn end(mut self) -> Result<(), Failure> {
        self.failures.pop().map_or(Ok(()), Err)
    }
}

/// Work on several pieces, of which some fail.
pub struct Round<'a> {
    store: &'a DomainStore,
    /// When it began with the piece that it works on.
    began: Duration,
    lost: Duration,
    /// What failed.
    pub aside: Deferred,
}

impl<'a> Round<'a> {
    pub fn new(store: &'a DomainStore) -> Self {
        Self { store, began: store.env.clock.monotonic(), lost: Duration::ZERO, aside: Deferred::default() }
    }

    /// It begins with the next piece.
    pub fn begin(&mut self) {
        self.began = self.store.env.clock.monotonic();
    }

    /// Sets aside a piece that failed. Whether there is time for another: what is ready is to be published
    /// soon. The failure is everybody's if the storage gives nothing, or this publisher's time is over.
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
