//! Object storage that speaks S3.
//!
//! Invariant: a `TicketedStore` holds no credential and sends nothing but what a ticket
//! signed; only an `ObjectStore` holds one, and no error text ever contains it.

mod answer;
mod authority;
mod body;
pub(crate) mod built_in;
mod deletion;
mod distrust;
mod line;
mod listing;
mod object_store;
mod place;
mod probe;
mod ticket_signer;
mod ticketed_store;
mod undelete;
mod versions;

use std::{fmt, sync::Arc};

use ::env::{Blocking, Clock, ObjectStore, Storages, TicketedStore, store::StoreError};
use protocol::{
    record::{Storage, StorageCredential},
    time::UnixMillis,
};

#[cfg(fuzzing)]
pub use self::{answer::failure_in, listing::page as listing_page};
pub use self::{
    authority::certificates,
    probe::{Finding, Verdict},
    undelete::{UndeleteError, UndeleteStats},
};
pub(crate) use self::{deletion::PROBES, place::is_bucket};
use self::{line::Line, object_store::S3ObjectStore, place::Place, ticketed_store::S3TicketedStore};

/// Connects to storages over HTTP.
pub struct S3Storages {
    clock: Arc<dyn Clock>,
    blocking: Arc<dyn Blocking>,
}

impl fmt::Debug for S3Storages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("S3Storages")
    }
}

impl S3Storages {
    /// `clock` times transfers out; `blocking` hashes what a store writes itself.
    pub fn new(clock: Arc<dyn Clock>, blocking: Arc<dyn Blocking>) -> Self {
        Self { clock, blocking }
    }

    /// Tries what a storage really enforces, with the credential that is to be used.
    /// `random` makes the names of what it writes, and deletes again, fresh. An error
    /// means that the storage cannot be used at all.
    pub async fn probe(
        &self,
        storage: &Storage,
        credential: &StorageCredential,
        random: [u8; 16],
    ) -> Result<Vec<Finding>, StoreError> {
        let store = self.s3_store(storage, credential)?;
        Box::pin(probe::Probe::new(&store, &*self.clock, random).run()).await
    }

    /// Removes the delete markers below the repository's `domain/` and `client/` that were made at or after `since`.
    /// With `dry_run` it only counts them. An interrupted call can be repeated.
    pub async fn undelete(
        &self,
        storage: &Storage,
        credential: &StorageCredential,
        since: UnixMillis,
        dry_run: bool,
    ) -> Result<UndeleteStats, UndeleteError> {
        undelete::undelete(&self.s3_store(storage, credential)?, since, dry_run).await
    }

    fn s3_store(&self, storage: &Storage, credential: &StorageCredential) -> Result<S3ObjectStore, StoreError> {
        S3ObjectStore::new(Arc::new(Place::of(storage)?), credential, self.clock.clone(), self.blocking.clone())
    }
}

impl Storages for S3Storages {
    fn ticketed(&self, storage: &Storage) -> Result<Arc<dyn TicketedStore>, StoreError> {
        Ok(Arc::new(S3TicketedStore(Arc::new(Line::new(Arc::new(Place::of(storage)?), self.clock.clone())?))))
    }

    fn store(&self, storage: &Storage, credential: &StorageCredential) -> Result<Arc<dyn ObjectStore>, StoreError> {
        Ok(Arc::new(self.s3_store(storage, credential)?))
    }
}
