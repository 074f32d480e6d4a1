//! Fills a new primary with the objects of a copy, before any machine can use it.
//!
//! Invariant: the source is only read. Commits follow their data, and the ledger backups and the marker come last, so an
//! unfinished primary is not taken for a cluster. A repeated run sends only what is missing.

use std::{collections::BTreeMap, time::Duration};

use env::{Clock, ObjectStore, store::StoreError};
use futures_util::{StreamExt as _, stream};
use node_host::human;
use node_session::{error::CliError, terminal::output::Output};
use protocol::{
    format::ledger::HEADS,
    ids::Sha256,
    limits,
    names::{MARKER, ObjectKey},
};

/// The objects in transit. Each is held in memory.
const OBJECTS_AT_ONCE: usize = 4;
/// The attempts at a request without a clear answer, and the pause between them.
const ATTEMPTS_MAX: u32 = 4;
const PAUSE: Duration = Duration::from_secs(2);
const PROGRESS_EVERY: Duration = Duration::from_secs(10);

/// The position of an object's kind in the order of copying.
fn rank(path: &str) -> u8 {
    match path {
        MARKER => 3,
        _ if path.starts_with(HEADS) => 2,
        _ if path.starts_with("client/") => 1,
        _ => 0,
    }
}

/// A transfer between two locations.
pub struct Fill<'a> {
    pub from: &'a dyn ObjectStore,
    pub to: &'a dyn ObjectStore,
    pub clock: &'a dyn Clock,
}

impl Fill<'_> {
    /// Copies the objects, which are the source's listing. Describes those that are damaged or unreadable.
    pub async fn run(&self, objects: &[(String, u64)], output: Output) -> Result<Vec<String>, CliError> {
        let present: BTreeMap<String, u64> = self.with_retries(|| self.to.list("")).await?.into_iter().collect();
        let missing: Vec<_> = objects.iter().filter(|(path, _)| !present.contains_key(path)).collect();
        let total: u64 = missing.iter().map(|(_, len)| len).sum();

        let mut unreadable = Vec::new();
        let mut sent = 0;
        let mut printed_at = self.clock.monotonic();
        for phase in 0..=rank(MARKER) {
            let batch = missing.iter().filter(|(path, _)| rank(path) == phase);
            let copies = batch.map(|(path, len)| async move { (*len, self.copy(path).await) });
            let mut copies = stream::iter(copies).buffer_unordered(OBJECTS_AT_ONCE);
            while let Some((len, copied)) = copies.next().await {
                unreadable.extend(copied?);
                sent += len;
                if self.clock.monotonic().saturating_sub(printed_at) >= PROGRESS_EVERY {
                    output.status(&format!("Copied {} of {}.", human::bytes(sent), human::bytes(total)));
                    printed_at = self.clock.monotonic();
                }
            }
        }
        Ok(unreadable)
    }

    /// Copies one object. Returns a description if it is damaged or unreadable, because one bad sector must not prevent
    /// the rebuild. Fails if the copy as a whole can no longer be read.
    async fn copy(&self, path: &str) -> Result<Option<String>, CliError> {
        let body = match self.with_retries(|| self.from.get(path, limits::OBJECT_BYTES_MAX)).await {
            Ok(body) => body,
            Err(error @ (StoreError::Refused { .. } | StoreError::Archived { .. })) => return Err(error.into()),
            // An unplugged disk fails for every object.
            Err(error) if !self.from.list(HEADS).await.is_ok_and(|heads| !heads.is_empty()) => {
                return Err(CliError::retry(format!("the copy can no longer be read: {error}")));
            }
            Err(error) => return Ok(Some(error.to_string())),
        };
        // A damaged pack is copied all the same, because most of its chunks can still be read.
        let is_damaged = path.parse::<ObjectKey>().is_ok_and(|key| key.name.hash != Sha256::of(&body));
        match self.with_retries(|| self.to.put_new(path, body.clone())).await {
            Ok(()) | Err(StoreError::Exists { .. }) => {
                Ok(is_damaged.then(|| format!("{path} does not match its hash")))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn with_retries<T, F>(&self, request: impl Fn() -> F) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        for _ in 1..ATTEMPTS_MAX {
            match request().await {
                Err(StoreError::Unclear { .. }) => self.clock.sleep(PAUSE).await,
                done => return done,
            }
        }
        request().await
    }
}
