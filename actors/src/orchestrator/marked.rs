//! What it takes to believe a storage that an object is not there.
//!
//! A disk that was not mounted, a bucket of the same name at another provider: such a storage
//! answers every question, and has nothing. It is out of order, not empty.
//!
//! Invariant: `NotFound`, a listing, and a place to write to come only from a storage that
//! shows the repository's marker, and nothing counts as written if it is gone afterwards, or if the
//! storage says that it exists already and does not show it.

use std::{ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use env::{ObjectStore, store::StoreError};
use protocol::{
    ids::Sha256,
    names::MARKER,
    time::UnixMillis,
    wire::{PutTicket, ReadTicket},
};

/// A store whose word on what is missing can be relied upon.
pub struct Believable(pub Arc<dyn ObjectStore>);

impl Believable {
    /// Fails if the storage does not show the repository.
    async fn marked(&self) -> Result<(), StoreError> {
        match self.0.head(MARKER).await {
            Ok(_) => Ok(()),
            Err(StoreError::NotFound { .. }) => {
                Err(StoreError::Unclear { what: MARKER.into(), reason: OUT_OF_ORDER.into() })
            }
            Err(error) => Err(error),
        }
    }

    /// Asks once more if something was not found, in case the storage came back in between.
    async fn sure<T, A>(&self, path: &str, ask: impl Fn() -> A) -> Result<T, StoreError>
    where
        A: Future<Output = Result<T, StoreError>>,
    {
        match ask().await {
            Err(StoreError::NotFound { .. }) if path != MARKER => {
                self.marked().await?;
                ask().await
            }
            answer => answer,
        }
    }
}

/// What a storage is that lacks the marker, for a person.
pub const OUT_OF_ORDER: &str = "it shows nothing of this repository, not even its marker: is its disk mounted, and is it \
                                the right bucket? Nothing is lost by waiting: all is as before when it is back";

#[async_trait]
impl ObjectStore for Believable {
    fn mint_put(&self, path: &str, len: u64, hash: &Sha256, now: UnixMillis) -> Result<PutTicket, StoreError> {
        self.0.mint_put(path, len, hash, now)
    }

    fn mint_get(&self, path: &str, now: UnixMillis) -> Result<ReadTicket, StoreError> {
        self.0.mint_get(path, now)
    }

    async fn head(&self, path: &str) -> Result<u64, StoreError> {
        self.sure(path, || self.0.head(path)).await
    }

    async fn get(&self, path: &str, len_max: usize) -> Result<Bytes, StoreError> {
        self.sure(path, || self.0.get(path, len_max)).await
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        self.sure(path, || self.0.get_range(path, range.clone())).await
    }

    async fn put_new(&self, path: &str, body: Bytes) -> Result<(), StoreError> {
        self.marked().await?;
        let len = body.len() as u64;
        match self.0.put_new(path, body).await {
            // That it has something of this name is to be seen.
            Err(StoreError::Exists { what }) => match self.0.head(path).await {
                Ok(found) if found == len => return Err(StoreError::Exists { what }),
                Ok(_) | Err(StoreError::NotFound { .. }) => {
                    let reason = "it says that it has it, and does not show it, or not whole".into();
                    return Err(StoreError::Unclear { what, reason });
                }
                Err(error) => return Err(error),
            },
            written => written?,
        }
        // The disk may have gone while it was written.
        self.marked().await
    }

    async fn list(&self, path: &str) -> Result<Vec<(String, u64)>, StoreError> {
        self.marked().await?;
        let listed = self.0.list(path).await?;
        self.marked().await?;
        Ok(listed)
    }

    async fn delete(&self, path: &str) -> Result<(), StoreError> {
        self.0.delete(path).await
    }

    async fn deletion(&self) -> Result<env::store::Deletion, StoreError> {
        self.0.deletion().await
    }

    async fn is_full(&self) -> Result<bool, StoreError> {
        self.0.is_full().await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    /// A storage that shows its marker so many times, and takes whatever it is given; unless it says that it
    /// has it already: then it shows one of that length, or none.
    struct Fading(AtomicUsize, Option<u64>);

    #[async_trait]
    impl ObjectStore for Fading {
        fn mint_put(&self, _: &str, _: u64, _: &Sha256, _: UnixMillis) -> Result<PutTicket, StoreError> {
            unreachable!()
        }
        fn mint_get(&self, _: &str, _: UnixMillis) -> Result<ReadTicket, StoreError> {
            unreachable!()
        }
        async fn head(&self, path: &str) -> Result<u64, StoreError> {
            if let (Some(len), true) = (self.1, path != MARKER) {
                return if len > 0 { Ok(len) } else { Err(StoreError::NotFound { what: path.into() }) };
            }
            let left = self.0.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1));
            left.map(|_| 1).map_err(|_| StoreError::NotFound { what: path.into() })
        }
        async fn get(&self, _: &str, _: usize) -> Result<Bytes, StoreError> {
            unreachable!()
        }
        async fn get_range(&self, _: &str, _: Range<u64>) -> Result<Bytes, StoreError> {
            unreachable!()
        }
        async fn put_new(&self, path: &str, _: Bytes) -> Result<(), StoreError> {
            self.1.map_or(Ok(()), |_| Err(StoreError::Exists { what: path.into() }))
        }
        async fn list(&self, _: &str) -> Result<Vec<(String, u64)>, StoreError> {
            Ok(Vec::new())
        }
        async fn delete(&self, _: &str) -> Result<(), StoreError> {
            unreachable!()
        }
    }

    #[tokio::test]
    async fn nothing_is_written_or_listed_where_the_disk_went_meanwhile() {
        for (shown, is_believed) in [(0, false), (1, false), (2, true)] {
            let storage = || Believable(Arc::new(Fading(shown.into(), None)));
            assert_eq!(storage().put_new("a", Bytes::new()).await.is_ok(), is_believed);
            assert_eq!(storage().list("").await.is_ok(), is_believed);
        }
    }

    #[tokio::test]
    async fn what_is_said_to_exist_has_to_be_shown_whole() {
        for (len, exists) in [(0, false), (3, false), (4, true)] {
            let storage = Believable(Arc::new(Fading(2.into(), Some(len))));
            let put = storage.put_new("a", Bytes::from_static(b"four")).await.unwrap_err();
            assert_eq!(matches!(put, StoreError::Exists { .. }), exists, "{len}: {put}");
        }
    }
}
