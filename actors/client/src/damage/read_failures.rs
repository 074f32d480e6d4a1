//! Distinguishes an unreadable object from an outage of the whole storage.
//!
//! A storage with an unmounted disk reports every object as missing, while a bad sector makes one object fail
//! permanently. Rereading a recently read object shows which case applies.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use actors_net::unreadable::UnreadableObjects;
use env::store::StoreError;
use protocol::names::ObjectKey;
use repo::{RepoError, RepoErrorKind};

use crate::ticketed_objects::ATTEMPTS_MAX;

/// Recent read successes and failures.
#[derive(Debug, Default)]
pub struct ReadFailures {
    /// The last two objects read, so that one is left for comparison if the other fails.
    last_read: Mutex<[Option<ObjectKey>; 2]>,
    /// Those that could not be read, though others could.
    unreadable: UnreadableObjects,
}

/// The time before a given-up object is tried again. A failing disk can take a minute for each range of it.
const GIVEN_UP_DELAY: Duration = Duration::from_secs(600);

impl ReadFailures {
    fn with_last_read<R>(&self, access: impl FnOnce(&mut [Option<ObjectKey>; 2]) -> R) -> R {
        access(&mut self.last_read.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Whether an object could not be read, though others could.
    pub fn is_unreadable(&self, key: &ObjectKey) -> bool {
        self.unreadable.failed_reads(key).is_some()
    }

    /// Returns an error if the object has been given up and should not be tried now.
    pub fn error_if_given_up(&self, key: &ObjectKey, now: Duration) -> Option<RepoError> {
        let failed_reads = self.unreadable.failed_reads(key)?;
        let is_given_up = failed_reads.time_left().is_none() && now.saturating_sub(failed_reads.last) < GIVEN_UP_DELAY;
        is_given_up.then(|| {
            unreadable_error().because(RepoError::new(RepoErrorKind::Retry, "retries failed for several minutes"))
        })
    }

    /// The retry budget for reading an object.
    pub fn attempts_max(&self, key: &ObjectKey) -> u32 {
        if self.is_unreadable(key) { 1 } else { ATTEMPTS_MAX }
    }

    /// Records a successful read.
    pub fn record_success(&self, key: &ObjectKey) {
        self.unreadable.record_success(key);
        self.with_last_read(|last| {
            if last[0] != Some(*key) {
                *last = [Some(*key), last[0]];
            }
        });
    }

    fn recently_read_except(&self, key: &ObjectKey) -> Option<ObjectKey> {
        self.with_last_read(|last| last.iter().flatten().find(|other| *other != key).copied())
    }

    /// Whether a "not found" can be trusted. It is checked by rereading another object: that one must still be
    /// readable, or else the storage must be healthy and have lost both. If no other has been read, the answer is
    /// trusted.
    pub async fn is_really_missing<F: Future<Output = bool>>(
        &self,
        key: &ObjectKey,
        is_readable: impl Fn(ObjectKey) -> F,
        is_storage_healthy: impl Future<Output = bool>,
    ) -> bool {
        let Some(other) = self.recently_read_except(key) else { return true };
        if is_readable(other).await {
            return true;
        }
        let is_lost = is_storage_healthy.await;
        if is_lost {
            // A lost object cannot show later whether the storage works.
            self.with_last_read(|recent| *recent = recent.map(|entry| entry.filter(|read| *read != other)));
        }
        is_lost
    }

    /// Whether other objects are readable while this one is not. If no other has been read,
    /// `is_confirmed_damaged` decides.
    pub async fn is_isolated_failure<F: Future<Output = bool>>(
        &self,
        key: &ObjectKey,
        is_readable: impl Fn(ObjectKey) -> F,
        is_confirmed_damaged: impl Future<Output = bool>,
    ) -> bool {
        match self.recently_read_except(key) {
            Some(other) => is_readable(other).await,
            None => is_confirmed_damaged.await,
        }
    }

    /// Records the result of a retry that was made while other objects were readable.
    pub fn record_retry<T>(&self, key: &ObjectKey, read: Result<T, StoreError>, now: Duration) -> Result<T, RepoError> {
        match read {
            Ok(read) => {
                self.record_success(key);
                Ok(read)
            }
            Err(error) => Err(self.record_failure(key, error, now)),
        }
    }

    /// Classifies the error of such a retry, and marks the object as unreadable if it applies.
    fn record_failure(&self, key: &ObjectKey, error: StoreError, now: Duration) -> RepoError {
        let is_unreadable = matches!(error, StoreError::Unclear { .. } | StoreError::Refused { .. });
        let error = RepoError::from(error);
        if !is_unreadable {
            return error;
        }
        self.unreadable.record_failure(key, now);
        unreadable_error().because(error)
    }
}

fn unreadable_error() -> RepoError {
    RepoError::corrupt("the storage cannot read this object, although it can read others")
}

/// The error for a storage that reports all objects as missing.
pub fn outage_error(key: &ObjectKey) -> RepoError {
    let reason = format!(
        "{key} is missing from the storage, as are objects that it had a moment ago: check that its disk is mounted"
    );
    RepoError::new(RepoErrorKind::Retry, reason)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use protocol::{
        ids::{DomainId, LeaseId, Sha256},
        names::{ObjectName, ObjectPrefix},
    };

    use super::*;

    #[tokio::test]
    async fn second_object_distinguishes_damage_from_outage() {
        let key = |number| {
            let name = ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256([number; 32]) };
            ObjectPrefix::Pack(DomainId([0; 16])).object(name)
        };
        let read_failures = ReadFailures::default();
        let is_isolated_failure =
            async |answers: bool| read_failures.is_isolated_failure(&key(1), |_| ready(answers), ready(!answers)).await;
        // First nothing has been read, then only the object itself.
        for _ in 0..2 {
            assert!(read_failures.is_really_missing(&key(1), |_| ready(false), ready(false)).await);
            assert!(!is_isolated_failure(true).await && is_isolated_failure(false).await);
            read_failures.record_success(&key(1));
        }
        read_failures.record_success(&key(2));
        assert!(read_failures.is_really_missing(&key(1), |other| ready(other == key(2)), ready(false)).await);
        assert!(!read_failures.is_really_missing(&key(1), |_| ready(false), ready(false)).await);
        assert!(is_isolated_failure(true).await && !is_isolated_failure(false).await);
        // Both are lost, which leaves no object to compare with.
        assert!(read_failures.is_really_missing(&key(1), |_| ready(false), ready(true)).await);
        assert!(read_failures.is_really_missing(&key(1), |_| ready(false), ready(false)).await);
        let what = String::new();
        let answer = String::new();
        let reason = String::new();
        let minutes = |minutes: u64| Duration::from_secs(60 * minutes);
        let gone = StoreError::NotFound { what: what.clone() };
        assert_eq!(read_failures.record_failure(&key(1), gone, minutes(0)).kind, RepoErrorKind::NotFound);
        assert_eq!(read_failures.attempts_max(&key(1)), ATTEMPTS_MAX);
        let unclear = StoreError::unclear(what.clone(), reason);
        assert_eq!(read_failures.record_failure(&key(1), unclear, minutes(0)).kind, RepoErrorKind::Corrupt);
        assert!(
            read_failures.attempts_max(&key(1)) == 1 && read_failures.error_if_given_up(&key(1), minutes(0)).is_none()
        );
        let refused = StoreError::Refused { what, answer };
        assert_eq!(read_failures.record_failure(&key(1), refused, minutes(2)).kind, RepoErrorKind::Corrupt);
        assert!(
            read_failures
                .error_if_given_up(&key(1), minutes(3))
                .is_some_and(|error| error.kind == RepoErrorKind::Corrupt)
        );
        assert!(read_failures.error_if_given_up(&key(1), minutes(12)).is_none(), "it may be well again");
        read_failures.record_success(&key(1));
        assert!(read_failures.error_if_given_up(&key(1), minutes(3)).is_none());
    }
}
