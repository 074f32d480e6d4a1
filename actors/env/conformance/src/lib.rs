//! The conformance suite that every object storage must pass. The tests of `node` run it against the built-in storage
//! and others, and those of `sim` against the simulated one. No product code depends on this crate.
//!
//! Invariant: only the guarantees of `env::store` are tested. A failed check panics with the observed result.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "these are tests, and fail by panic, wherever they are called from"
)]

mod listings;
mod names;
mod objects;
mod once;
mod tickets;

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use env::{Clock, ObjectStore, Storages, TicketedStore, store::StoreError};
use protocol::{
    ids::Sha256,
    record::{Storage, StorageCredential},
    time::UnixMillis,
    wire::{PutTicket, ReadTicket},
};

/// Sends requests that a `TicketedStore` would refuse to send.
#[env::boxed]
pub trait Raw: Send + Sync {
    /// Sends `body` with exactly the path and headers of `ticket`, and returns the
    /// status; None if the connection was cut instead.
    async fn put(&self, ticket: &PutTicket, body: Bytes) -> Option<u16>;
    /// Sends a GET and returns the status.
    async fn get(&self, url: &str) -> u16;
}

/// The storage under test.
pub struct Subject {
    /// Connects to it.
    pub storages: Arc<dyn Storages>,
    /// The clock for minting tickets.
    pub clock: Arc<dyn Clock>,
    /// Direct access that bypasses the ticketed store.
    pub raw: Box<dyn Raw>,
    /// An existing bucket and an unused prefix.
    pub storage: Storage,
    /// A credential with full access.
    pub credential: StorageCredential,
}

/// Runs every check.
pub async fn run(subject: Subject) {
    let store = subject.storages.store(&subject.storage, &subject.credential).unwrap();
    let ticketed = subject.storages.ticketed(&subject.storage).unwrap();
    let bench = Bench { store, ticketed, subject };
    objects::run(&bench).await;
    names::run(&bench).await;
    once::run(&bench).await;
    tickets::run(&bench).await;
    listings::run(&bench).await;
}

/// The subject, and both halves of its storage.
struct Bench {
    subject: Subject,
    store: Arc<dyn ObjectStore>,
    ticketed: Arc<dyn TicketedStore>,
}

impl Bench {
    fn now(&self) -> UnixMillis {
        self.subject.clock.now()
    }

    fn put_ticket(&self, path: &str, body: &[u8]) -> PutTicket {
        self.store.mint_put(path, body.len() as u64, &hash(body), self.now()).unwrap()
    }

    fn read_ticket(&self, path: &str) -> ReadTicket {
        self.store.mint_get(path, self.now()).unwrap()
    }

    async fn put(&self, path: &str, body: &Bytes) -> Result<(), StoreError> {
        self.ticketed.put(&self.put_ticket(path, body), body.clone()).await
    }

    /// Reads both by ticket and with the credential, and asserts that the results agree.
    async fn get(&self, path: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        let by_ticket = self.ticketed.get(&self.read_ticket(path), range.clone()).await;
        let own = match range {
            Some(range) => self.store.get_range(path, range).await,
            None => self.store.get(path, protocol::limits::OBJECT_BYTES_MAX).await,
        };
        match (&by_ticket, &own) {
            (Ok(one), Ok(other)) => assert_eq!(one, other, "{path}"),
            (Err(one), Err(other)) => {
                assert_eq!(std::mem::discriminant(one), std::mem::discriminant(other), "{path}: {one} and {other}");
            }
            (one, other) => panic!("{path}: the client got {one:?}, the orchestrator {other:?}"),
        }
        by_ticket
    }

    async fn absent(&self, path: &str) {
        let head = self.store.head(path).await;
        assert!(matches!(head, Err(StoreError::NotFound { .. })), "{path} should not exist: {head:?}");
    }
}

/// The hash that a ticket for these bytes signs.
pub fn hash(body: &[u8]) -> Sha256 {
    Sha256::of(body)
}

/// `len` bytes that differ from those of every other `seed`.
pub fn body(len: usize, seed: u8) -> Bytes {
    (0..len).map(|i| (i * 31 + i / 251) as u8 ^ seed).collect::<Vec<_>>().into()
}

/// The ticket with one header set, added or, with None, dropped.
pub fn with_header(ticket: &PutTicket, name: &str, value: Option<&str>) -> PutTicket {
    let mut changed = ticket.clone();
    changed.headers.retain(|(given, _)| given != name);
    changed.headers.extend(value.map(|value| (name.to_string(), value.to_string())));
    changed
}
