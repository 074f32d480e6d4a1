//! Object storage interfaces: a client's `TicketedStore`, which can only make requests for which it has a ticket, and
//! an orchestrator's `ObjectStore`, which holds the credential and issues the tickets.
//!
//! Both are made for one storage; retries, tickets about to expire and the choice
//! of an orchestrator are the caller's business.

pub mod locks;

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use protocol::{
    ids::Sha256,
    record::{Storage, StorageCredential},
    time::UnixMillis,
    wire::{PutTicket, ReadTicket},
};

use self::locks::{LockError, LockReport, LockTask};

/// Why a request to storage failed, by what the caller should do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// Nothing of that name.
    #[error("{what} is not in the storage")]
    NotFound {
        /// The object concerned.
        what: String,
    },
    /// Something of that name exists (412). As names commit to their bytes, it is
    /// most likely what the caller wants: it should check the length.
    #[error("{what} already exists")]
    Exists {
        /// The object concerned.
        what: String,
    },
    /// The storage refused the credential, ticket or signature (400, 401, 403).
    #[error("the storage refused {what}: {answer}")]
    Refused {
        /// The object concerned.
        what: String,
        /// The answer of the storage, with advice for the user.
        answer: String,
    },
    /// An upload was refused because the storage is full or at its quota. No other request fails in this way.
    #[error("the storage has no space for {what}: {answer}")]
    Full {
        /// The object concerned.
        what: String,
        /// The answer of the storage, with advice for the user.
        answer: String,
    },
    /// The request may or may not have taken effect: connection broken, time-out,
    /// 5xx, a reply cut short. Look, then try again.
    #[error("the storage request for {what} failed: {reason}")]
    Unclear {
        /// The object concerned.
        what: String,
        /// A description of the failure.
        reason: String,
        /// Whether no connection could be opened, as when nothing serves the storage.
        is_unconnected: bool,
    },
    /// The object is in an archive class, and cannot be read until it is thawed.
    #[error(
        "{what} is in an archive storage class such as Glacier. Thaw the repository first, for example with `rclone \
         backend restore REMOTE:BUCKET/PREFIX -o lifetime=7 -o priority=Standard`, and wait until the provider is done"
    )]
    Archived {
        /// The object concerned.
        what: String,
        /// Whether an admin has said that this storage archives objects on purpose.
        is_intended: bool,
    },
    /// The object is longer than whatever may have this name.
    #[error("{what} is longer than {len_max} bytes")]
    TooLong {
        /// The object concerned.
        what: String,
        /// The length limit in bytes.
        len_max: usize,
    },
    /// The request cannot be made at all: a broken address, a body that does not fit its ticket.
    #[error("{reason}")]
    Invalid {
        /// A description of the mistake.
        reason: String,
    },
}

impl StoreError {
    /// An `Unclear` error for any reason but a connection that could not be opened.
    pub fn unclear(what: impl Into<String>, reason: impl Into<String>) -> Self {
        Self::Unclear { what: what.into(), reason: reason.into(), is_unconnected: false }
    }
}

/// The advice for a storage that refuses uploads for lack of space, and for nothing else. It has no final full stop.
pub const HOW_TO_FREE_SPACE: &str = "Enlarge the disk or raise the quota, or run `nuthatch storage free` on the server to \
    see what can go today. Do not delete objects by hand, because snapshots share them";

/// The space of a storage. Only the built-in storage reports it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreSpace {
    /// The part of its disk that backups may use.
    pub disk: Option<crate::disk::DiskSpace>,
    /// Whether it refuses backups for lack of space.
    pub is_full: bool,
}

/// The effect of a delete request that is made with a store's credential.
///
/// Each string is one or two sentences for a person: the reason, and what to change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeleteEffect {
    /// The storage keeps deleted objects for a while, and the credential cannot remove them from there.
    Delayed,
    /// The credential can destroy an object at once.
    Immediate(String),
    /// The credential may not delete objects.
    Refused(String),
}

/// The client's half: sends exactly what a ticket allows.
#[env::boxed]
pub trait TicketedStore: Send + Sync {
    /// One attempt to store `body` as the ticket says. The caller guarantees that
    /// the body has the ticket's hash; the length is checked here.
    async fn put(&self, ticket: &PutTicket, body: Bytes) -> Result<(), StoreError>;
    /// Like `put`, but sends no faster than the throttle allows.
    async fn put_throttled(
        &self,
        ticket: &PutTicket,
        body: Bytes,
        throttle: Arc<dyn Throttle>,
    ) -> Result<(), StoreError> {
        throttle.admit(body.len()).await;
        self.put(ticket, body).await
    }
    /// The path of the object that a request's address stands for: a `PutTicket`'s path, or a
    /// `ReadTicket`'s URL. None if it leads out of the repository.
    fn object_at(&self, address: &str) -> Option<String>;
    /// One attempt to read an object, or the bytes `range` of it. The result has
    /// exactly the length of the range, or is shorter only if the object is.
    async fn get(&self, ticket: &ReadTicket, range: Option<Range<u64>>) -> Result<Bytes, StoreError>;
}

/// Keeps all that is sent through it to a rate.
#[env::boxed]
pub trait Throttle: Send + Sync {
    /// Waits until so many bytes may go.
    async fn admit(&self, bytes: usize);
}

/// Receives the path and length of each listed object.
pub type ListVisitor<'a> = dyn FnMut(&str, u64) + Send + 'a;

/// The orchestrator's half: holds the credential.
#[env::boxed]
pub trait ObjectStore: Send + Sync {
    /// Mints the right to one PUT. `path` is relative to the repository's prefix;
    /// `len` is not 0. Computes only; no request is made.
    fn mint_put(&self, path: &str, len: u64, hash: &Sha256, now: UnixMillis) -> Result<PutTicket, StoreError>;
    /// Mints the right to read one object for a while. Computes only.
    fn mint_get(&self, path: &str, now: UnixMillis) -> Result<ReadTicket, StoreError>;
    /// Length of an object. It fails with `Archived` if the object cannot be read and no admin intends that.
    async fn head(&self, path: &str) -> Result<u64, StoreError>;
    /// A whole object of at most `len_max` bytes.
    async fn get(&self, path: &str, len_max: usize) -> Result<Bytes, StoreError>;
    /// The bytes `range` of an object. The result has exactly the length of the
    /// range, or is shorter only if the object is.
    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes, StoreError>;
    /// One attempt to store an object that must not exist yet.
    async fn put_new(&self, path: &str, body: Bytes) -> Result<(), StoreError>;
    /// Like `put_new`, for a body whose SHA-256 the caller already has, so that it is not hashed again.
    async fn put_hashed(&self, path: &str, body: Bytes, _hash: &Sha256) -> Result<(), StoreError> {
        self.put_new(path, body).await
    }
    /// Names below `path`, relative to the prefix, with their lengths, in order.
    async fn list(&self, path: &str) -> Result<Vec<(String, u64)>, StoreError>;
    /// Like `list`, but need not hold the listing in memory. Names may come in any order, and more than once.
    async fn list_each(&self, path: &str, visit: &mut ListVisitor<'_>) -> Result<(), StoreError> {
        self.list(path).await?.iter().for_each(|(path, len)| visit(path, *len));
        Ok(())
    }
    /// Like `list`, but omits the objects that are listed in an archive class, unless an admin intends that class.
    async fn list_readable(&self, path: &str) -> Result<Vec<(String, u64)>, StoreError> {
        self.list(path).await
    }
    /// Like `list`, for all names that begin with `start`, which may end in the middle of a name.
    async fn list_prefix(&self, start: &str) -> Result<Vec<(String, u64)>, StoreError> {
        let (directory, _) = start.rsplit_once('/').unwrap_or_default();
        let mut listed = self.list(directory).await?;
        listed.retain(|(path, _)| path.starts_with(start));
        Ok(listed)
    }
    /// Deletes an object. It is no error if it does not exist.
    async fn delete(&self, path: &str) -> Result<(), StoreError>;
    /// Finds out whether a delete can be undone. It may write and delete one small object below `cluster/probe`.
    /// A request without a clear answer is an error, never a verdict.
    async fn deletion(&self) -> Result<DeleteEffect, StoreError> {
        Ok(DeleteEffect::Immediate("This storage does not keep deleted objects. Use a versioned bucket.".into()))
    }
    /// Whether the storage says that it refuses backups for lack of space, although it may still accept the
    /// orchestrators' writes. Only the built-in storage says so.
    async fn is_full(&self) -> Result<bool, StoreError> {
        Ok(false)
    }
    /// Whether the storage is full, with its capacity and free space if it reports them.
    async fn space(&self) -> Result<StoreSpace, StoreError> {
        Ok(StoreSpace { disk: None, is_full: self.is_full().await? })
    }
    /// Describes, in one sentence, a lifecycle rule that deletes live objects of the repository, if there is one.
    async fn expiry(&self) -> Result<Option<String>, StoreError> {
        Ok(None)
    }
    /// Reads or extends the Object Lock of the repository's objects. It repeats requests that get no clear answer.
    async fn locks(&self, _task: LockTask) -> Result<LockReport, LockError> {
        Err(LockError::NoObjectLock)
    }
    /// The period in which the server's TLS certificate is valid. None if the storage is reached without TLS.
    async fn certificate_validity(&self) -> Result<Option<Range<UnixMillis>>, StoreError> {
        Ok(None)
    }
}

/// The reason why this node gets no new credential from a storage's role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenewalFailure {
    /// The provider's error, for a person.
    pub cause: String,
    /// Whether an earlier credential is still valid.
    pub has_credential: bool,
    /// The end of that credential, if it has one.
    pub usable_until: Option<UnixMillis>,
}

/// Connects to storages.
pub trait Storages: Send + Sync {
    /// Opens a storage for a client, which makes requests only with tickets.
    fn ticketed(&self, storage: &Storage) -> Result<Arc<dyn TicketedStore>, StoreError>;
    /// Opens a storage for an orchestrator, which holds the credential.
    fn store(&self, storage: &Storage, credential: &StorageCredential) -> Result<Arc<dyn ObjectStore>, StoreError>;
    /// For a storage that is used with a role, the failure of this node to renew its credential, if that lasts.
    fn renewal_failure(&self, _storage: &Storage) -> Option<RenewalFailure> {
        None
    }
}
