//! The interface through which runs read and write storage objects.

pub(crate) mod uplink;

use std::ops::Range;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use protocol::names::ObjectKey;

use self::uplink::MeteredUpload;
use crate::error::{RepoError, RepoErrorKind};

/// The number of objects checked concurrently. Each request reads one byte.
const CHECKS_IN_FLIGHT: usize = 32;

/// An object store as the data plane sees it. Tickets, retries and the choice of
/// another orchestrator are the implementor's: an error that comes out ends the run.
#[env::boxed]
pub trait RepoObjects: Send + Sync {
    /// Stores an object. The key's name carries the SHA-256 of `body`. An object
    /// that exists already under that name is a success.
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError>;
    /// The same, reporting each attempt's bytes to `transfer` as they are sent. The caller may abandon it.
    async fn put_metered(&self, key: ObjectKey, body: Bytes, _transfer: &MeteredUpload) -> Result<(), RepoError> {
        self.put(key, body).await
    }
    /// Reads an object, or the bytes `range` of it. The result has exactly the
    /// length of the range, or is shorter only if the object is.
    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError>;
    /// The number of requests that have had to be repeated so far. A run makes fewer at once when it rises.
    fn retry_count(&self) -> u64 {
        0
    }
    /// Looks in the storage's copies for an object whose bytes have failed a check. Returns whether later reads of it
    /// come from an intact copy.
    async fn switch_to_intact_copy(&self, _key: &ObjectKey) -> bool {
        false
    }
    /// Returns those of these objects that are missing or have the wrong length. A storage that is
    /// out of order is waited for, because it would report every object as missing.
    async fn find_lost(&self, objects: &[ExpectedObject]) -> Result<Vec<ExpectedObject>, RepoError> {
        probe_lost_objects(self, objects).await
    }
}

/// An object that the storage should hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExpectedObject {
    /// Its name.
    pub key: ObjectKey,
    /// Its length in bytes. If that is not known, any length but zero is accepted.
    pub len: Option<u64>,
}

impl ExpectedObject {
    /// Returns the range that yields exactly one byte if the object is whole. It holds the last byte and
    /// the position after it, so a truncated object yields none and a longer one yields two.
    fn length_probe_range(&self) -> Range<u64> {
        self.len.map_or(0..1, |len| len.saturating_sub(1)..len.saturating_add(1))
    }
}

/// Returns those of these objects that are missing, unreadable or of the wrong length right now.
pub async fn probe_lost_objects<O: RepoObjects + ?Sized>(
    storage: &O,
    objects: &[ExpectedObject],
) -> Result<Vec<ExpectedObject>, RepoError> {
    // The probed range starts at the expected last byte, so only an object of the right length yields exactly one.
    let checks = stream::iter(objects.to_vec()).map(|object| async move {
        match storage.get(&object.key, Some(object.length_probe_range())).await {
            Ok(bytes) => Ok((bytes.len() != 1).then_some(object)),
            Err(error) if matches!(error.kind, RepoErrorKind::NotFound | RepoErrorKind::Corrupt) => Ok(Some(object)),
            Err(error) => Err(error),
        }
    });
    let missing: Vec<Option<ExpectedObject>> = checks.buffer_unordered(CHECKS_IN_FLIGHT).try_collect().await?;
    Ok(missing.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use protocol::{
        ids::{DomainId, LeaseId, Sha256},
        names::{ObjectName, ObjectPrefix},
    };

    use super::*;

    const MISSING: u64 = 100;
    const UNANSWERED: u64 = 101;

    /// A storage in which each object is as long as the number of its lease.
    struct Numbered;

    #[env::boxed]
    impl RepoObjects for Numbered {
        async fn put(&self, _: ObjectKey, _: Bytes) -> Result<(), RepoError> {
            Ok(())
        }
        async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
            match key.name.lease.index {
                MISSING => Err(RepoError::new(RepoErrorKind::NotFound, "there is none")),
                UNANSWERED => Err(RepoError::new(RepoErrorKind::Retry, "the storage does not answer")),
                len => Ok(range.unwrap_or(0..len).filter(|at| *at < len).map(|_| 0).collect()),
            }
        }
    }

    async fn is_gone(index: u64, len: Option<u64>) -> Result<bool, RepoErrorKind> {
        let name = ObjectName { lease: LeaseId { incarnation: 1, index }, hash: Sha256([0; 32]) };
        let object = ExpectedObject { key: ObjectPrefix::Pack(DomainId([1; 16])).object(name), len };
        Numbered.find_lost(&[object]).await.map(|gone| gone == [object]).map_err(|error| error.kind)
    }

    #[tokio::test]
    async fn an_object_of_any_other_length_is_gone() {
        for stored in [0, 1, 9, 10, 11, MISSING] {
            assert_eq!(is_gone(stored, Some(10)).await, Ok(stored != 10), "{stored}");
        }
    }

    #[tokio::test]
    async fn an_object_of_unknown_length_must_not_be_empty() {
        for (stored, expected) in
            [(0, Ok(true)), (5, Ok(false)), (MISSING, Ok(true)), (UNANSWERED, Err(RepoErrorKind::Retry))]
        {
            assert_eq!(is_gone(stored, None).await, expected, "{stored}");
        }
    }
}
