//! Downloads an object with a cached ticket, and finds out whether a failure is the object's or the whole storage's.

use std::{collections::BTreeMap, ops::Range, sync::PoisonError, time::Duration};

use bytes::Bytes;
use env::store::StoreError;
use probe::Point;
use protocol::{
    failure::Failure,
    names::ObjectKey,
    wire::{GetView, MintCopyGets, MintGets, ReadTicket, Report},
};
use repo::RepoError;

use super::{
    TicketedObjects, mismatched_ticket_error, no_ticket_error,
    retry::{ATTEMPTS_MAX, AttemptError, RETRY_TIMEOUT, RetryBudget, sleep_with_backoff},
};
use crate::damage::read_failures::outage_error;

/// Attempts at one object when another location may have it.
const BRIEF_ATTEMPTS_MAX: u32 = 3;
/// The time after which no further one of those is made.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(5);
/// A read ticket is not used in its last minute: the storage's clock may differ.
const EXPIRY_MARGIN_MS: u64 = 60_000;
/// Read tickets kept; beyond that all are forgotten and minted anew.
const READ_TICKETS_MAX: usize = 4096;

impl TicketedObjects {
    /// Reads with retries. A backup waits for the end of an outage, but not for an object that alone is unreadable.
    pub(super) async fn download(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        if let Some(error) = self.read_failures.error_if_given_up(key, self.env.clock.monotonic()) {
            return Err(error);
        }

        let deadline = self.env.clock.monotonic() + self.outage_timeout();
        loop {
            let budget = RetryBudget {
                attempts: self.read_failures.attempts_max(key),
                transient_timeout: RETRY_TIMEOUT,
                refusal_timeout: Duration::ZERO,
            };
            let error = match self.retry_within(budget, || self.get_once(key, range.clone())).await {
                Ok(read) => return Ok(read),
                Err(AttemptError::Permanent(error)) => return Err(error),
                Err(AttemptError::Transient(error)) => error,
                Err(AttemptError::Refused(error)) => {
                    // Old tickets may work although new ones do not, so the comparison below must use new ones.
                    self.with_read_tickets(BTreeMap::clear);
                    error
                }
            };

            // The cause may have been a network or storage outage that is now over.
            if self.is_isolated_failure(key).await
                && let Some(last) = self.try_read_once(key, range.clone()).await
            {
                self.report_wait(None);
                return self.read_failures.record_retry(key, last, self.env.clock.monotonic());
            }

            if self.env.clock.monotonic() >= deadline {
                return Err(error);
            }
            self.report_wait(Some(&error));
            // An object that was unreadable before gets one attempt in each round, so this is its only delay.
            sleep_with_backoff(&self.env, ATTEMPTS_MAX).await;
        }
    }

    /// Reads with few retries, for a caller that has other locations to try.
    pub async fn get_with_few_retries(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        let budget = RetryBudget {
            attempts: BRIEF_ATTEMPTS_MAX,
            transient_timeout: BRIEF_TIMEOUT,
            refusal_timeout: Duration::ZERO,
        };
        self.retry_within(budget, || self.get_once(key, range.clone())).await.map_err(AttemptError::into_error)
    }

    /// Fails if the storage does not answer this machine. Any answer counts, so the object need not exist.
    pub async fn check_reachable(&self, key: &ObjectKey) -> Result<(), RepoError> {
        let ticket = self.read_ticket(key).await?;
        match self.store.get(&ticket, Some(0..1)).await {
            Err(error @ StoreError::Unclear { .. }) => Err(error.into()),
            _ => Ok(()),
        }
    }

    async fn get_once(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, AttemptError> {
        // The semaphore is never closed.
        let _permit = self.download_permits.acquire().await;
        self.get_without_permit(key, range).await
    }

    /// Makes one attempt to read, outside the limit on concurrent downloads. A missing object is a transient error if
    /// the whole storage appears empty, and a refused ticket is dropped from the cache.
    pub(super) async fn get_without_permit(
        &self,
        key: &ObjectKey,
        range: Option<Range<u64>>,
    ) -> Result<Bytes, AttemptError> {
        let ticket = self.read_ticket(key).await.map_err(|failure| self.classify_call_failure(failure))?;
        match self.store.get(&ticket, range).await {
            Ok(bytes) => {
                self.read_failures.record_success(key);
                Ok(bytes)
            }
            Err(StoreError::NotFound { .. }) if !self.is_really_missing(key).await => {
                Err(AttemptError::Transient(outage_error(key)))
            }
            Err(error) => {
                if matches!(error, StoreError::Refused { .. }) {
                    self.with_read_tickets(|tickets| tickets.remove(key));
                }
                Err(AttemptError::classify(error))
            }
        }
    }

    /// Reads once. Returns None if no ticket is available.
    async fn try_read_once(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Option<Result<Bytes, StoreError>> {
        let ticket = self.read_ticket(key).await.ok()?;
        Some(self.store.get(&ticket, range).await)
    }

    async fn is_isolated_failure(&self, key: &ObjectKey) -> bool {
        let is_readable = |other| self.is_readable(other);
        self.read_failures.is_isolated_failure(key, is_readable, self.is_confirmed_damaged(key)).await
    }

    async fn is_really_missing(&self, key: &ObjectKey) -> bool {
        self.read_failures.is_really_missing(key, |other| self.is_readable(other), self.is_storage_healthy()).await
    }

    /// Whether an object that was read before can be read now.
    async fn is_readable(&self, key: ObjectKey) -> bool {
        self.try_read_once(&key, Some(0..1)).await.is_some_and(|read| read.is_ok())
    }

    /// Whether an orchestrator finds an object lost or damaged, too.
    async fn is_confirmed_damaged(&self, key: &ObjectKey) -> bool {
        // Several parts of it may have been asked for at the same time.
        let _permit = self.report_lock.lock().await;
        if self.read_failures.is_unreadable(key) {
            return true;
        }
        let report = Report { repository: self.repository, objects: vec![*key] };
        self.copy_slot.is_none() && self.link.call_with_scrub_timeout(report).await.is_ok_and(|bad| bad.contains(key))
    }

    /// Whether an orchestrator says that the storage shows the repository.
    async fn is_storage_healthy(&self) -> bool {
        self.copy_slot.is_some() || self.link.call(GetView { repository: self.repository }).await.is_ok()
    }

    fn with_read_tickets<R>(&self, access: impl FnOnce(&mut BTreeMap<ObjectKey, ReadTicket>) -> R) -> R {
        access(&mut self.read_tickets.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// A cached read ticket that is not about to expire, or else a new one that is verified to name the object.
    async fn read_ticket(&self, key: &ObjectKey) -> Result<ReadTicket, Failure> {
        let fresh_until = self.env.clock.now().0 + EXPIRY_MARGIN_MS;
        let cached = self.with_read_tickets(|tickets| tickets.get(key).cloned());
        let is_fresh = |ticket: &ReadTicket| ticket.expires.0 > fresh_until && !probe::buggify(Point::TicketForgotten);
        if let Some(ticket) = cached.filter(is_fresh) {
            return Ok(ticket);
        }

        let call = MintGets { repository: self.repository, objects: vec![*key] };
        // A ticket for another object would make this one seem damaged, or present although it is missing.
        let names_object =
            |ticket: &ReadTicket| self.store.object_at(&ticket.url).as_deref() == Some(&*key.to_string());
        let check = |tickets: &Vec<ReadTicket>| match &tickets[..] {
            [ticket] if names_object(ticket) => Ok(()),
            _ => Err(mismatched_ticket_error(key)),
        };
        let minted = match self.copy_slot {
            Some(slot) => self.link.call_checked(MintCopyGets { slot, gets: call }, check).await,
            None => self.link.call_checked(call, check).await,
        };
        let ticket = minted?.pop().ok_or_else(no_ticket_error)?;

        self.with_read_tickets(|tickets| {
            if tickets.len() >= READ_TICKETS_MAX {
                tickets.clear();
            }
            tickets.insert(*key, ticket.clone());
        });
        Ok(ticket)
    }
}
