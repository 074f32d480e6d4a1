//! Fills a new primary with the objects of a copy, before any machine can use it.
//!
//! Invariant: the source is only read. Commits follow their data, and the ledger backups and the marker come last, so an
//! unfinished primary is not taken for a cluster. A repeated run sends only what is missing.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use env::{Clock, ObjectStore, store::StoreError};
use futures_util::{StreamExt as _, stream};
use node_host::human;
use node_session::{error::CliError, terminal::output::CommandOutput};
use protocol::{
    format::ledger::HEADS_PREFIX,
    ids::Sha256,
    limits,
    names::{MARKER, ObjectKey},
};

/// The objects in transit. Each is held in memory.
const OBJECTS_AT_ONCE: usize = 4;
/// The attempts at a request without a clear answer, and the delay between them.
const ATTEMPTS_MAX: u32 = 4;
const RETRY_DELAY: Duration = Duration::from_secs(2);
const PROGRESS_EVERY: Duration = Duration::from_secs(10);

/// The position of an object's kind in the order of copying.
fn copy_phase(path: &str) -> u8 {
    match path {
        MARKER => 3,
        _ if path.starts_with(HEADS_PREFIX) => 2,
        _ if path.starts_with("client/") => 1,
        _ => 0,
    }
}

/// A transfer between two locations.
pub struct PrimaryFill<'a> {
    pub from: &'a dyn ObjectStore,
    pub to: &'a dyn ObjectStore,
    pub clock: &'a dyn Clock,
}

impl PrimaryFill<'_> {
    /// Copies the objects, which are the source's listing. Describes those that are damaged or unreadable.
    pub async fn run(&self, objects: &[(String, u64)], output: CommandOutput) -> Result<Vec<String>, CliError> {
        let present: BTreeMap<String, u64> = with_retries(self.clock, || self.to.list("")).await?.into_iter().collect();
        let is_whole = |path: &str, len: u64| present.get(path).is_some_and(|stored_len| *stored_len >= len);
        let missing: Vec<_> = objects.iter().filter(|(path, len)| !is_whole(path, *len)).collect();
        let total: u64 = missing.iter().map(|(_, len)| len).sum();

        let mut unreadable = Vec::new();
        let mut sent = 0;
        let mut printed_at = self.clock.monotonic();
        for phase in 0..=copy_phase(MARKER) {
            let batch = missing.iter().filter(|(path, _)| copy_phase(path) == phase);
            let copies = batch.map(|(path, len)| {
                let is_stored_cut = present.contains_key(path);
                async move { (*len, self.copy_object(path, *len, is_stored_cut).await) }
            });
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
    async fn copy_object(&self, path: &str, len: u64, is_stored_cut: bool) -> Result<Option<String>, CliError> {
        let read = read_object(self.clock, path, len, || self.from.get(path, limits::OBJECT_BYTES_MAX));
        let (body, is_damaged) = match read.await {
            Ok(read) => read,
            Err(error @ (StoreError::Refused { .. } | StoreError::Archived { .. })) => return Err(error.into()),
            // An unplugged disk fails for every object.
            Err(error) if !self.from.list(HEADS_PREFIX).await.is_ok_and(|heads| !heads.is_empty()) => {
                return Err(CliError::retry(format!("the copy can no longer be read: {error}")));
            }
            Err(error) => return Ok(Some(error.to_string())),
        };
        // An earlier release may have stored an object that a dropped connection had cut short.
        if is_stored_cut {
            with_retries(self.clock, || self.to.delete(path)).await?;
        }
        // A damaged pack is copied all the same, because most of its chunks can still be read.
        match with_retries(self.clock, || self.to.put_new(path, body.clone())).await {
            Ok(()) | Err(StoreError::Exists { .. }) => {
                Ok(is_damaged.then(|| format!("{path} does not match its hash")))
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Reads an object that is listed with `len` bytes, and returns whether it is damaged. A shorter answer is repeated like
/// an unclear one. So is a wrong hash, once, because the fault may lie in the transfer.
async fn read_object<F>(
    clock: &dyn Clock,
    path: &str,
    len: u64,
    get: impl Fn() -> F,
) -> Result<(Bytes, bool), StoreError>
where
    F: Future<Output = Result<Bytes, StoreError>>,
{
    let read_whole = || async {
        let body = get().await?;
        if (body.len() as u64) < len {
            return Err(StoreError::unclear(path, format!("only {} of its {len} bytes were read", body.len())));
        }
        let is_damaged = path.parse::<ObjectKey>().is_ok_and(|key| key.name.hash != Sha256::of(&body));
        Ok((body, is_damaged))
    };
    let (body, is_damaged) = with_retries(clock, read_whole).await?;
    if is_damaged { with_retries(clock, read_whole).await } else { Ok((body, false)) }
}

async fn with_retries<T, F>(clock: &dyn Clock, request: impl Fn() -> F) -> Result<T, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    for _ in 1..ATTEMPTS_MAX {
        match request().await {
            Err(StoreError::Unclear { .. }) => clock.sleep(RETRY_DELAY).await,
            done => return done,
        }
    }
    request().await
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::ready};

    use protocol::{
        ids::{DomainId, LeaseId},
        names::{ObjectName, ObjectPrefix},
    };
    use testkit::FakeClock;

    use super::*;

    /// Reads the pack `whole` from a source that gives these answers, and then repeats the last.
    async fn read_from(answers: &[&'static str]) -> Result<(Bytes, bool), StoreError> {
        let name = ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256::of(b"whole") };
        let path = ObjectPrefix::Pack(DomainId([1; 16])).object(name).to_string();
        let requests = Cell::new(0_usize);
        let get = || {
            let index = requests.replace(requests.get() + 1).min(answers.len() - 1);
            ready(Ok(Bytes::from(answers[index])))
        };
        read_object(&FakeClock::default(), &path, 5, get).await
    }

    #[tokio::test]
    async fn short_read_is_repeated_and_never_taken_for_the_object() {
        let whole = (Bytes::from("whole"), false);
        assert_eq!(read_from(&["wh", "", "whole"]).await.unwrap(), whole);
        assert_eq!(read_from(&["wh000", "whole"]).await.unwrap(), whole);
        assert_eq!(read_from(&["whale"]).await.unwrap(), (Bytes::from("whale"), true));
        assert!(matches!(read_from(&["wh"]).await, Err(StoreError::Unclear { .. })));
    }
}
