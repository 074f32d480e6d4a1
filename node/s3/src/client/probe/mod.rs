//! The storage probe, which tests the guarantees that a storage enforces. Some servers answer 200 to requests that they
//! do not carry out, so the effect of each request is verified.
//!
//! Invariant: all that is written lies below one fresh name in `cluster/probe`, and
//! is deleted in the end, however the checks went, as far as the credential may.

pub(crate) mod bucket;
pub(crate) mod result;
pub(crate) mod writes;

use std::sync::{
    Mutex, PoisonError,
    atomic::{AtomicU32, Ordering::Relaxed},
};

use ::env::{
    Clock, ObjectStore as _,
    store::{Deletion, StoreError},
};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use futures_util::future::{FutureExt as _, join_all, ok};
use protocol::{ids::Sha256, wire::PutTicket};

pub use self::result::{ProbeResult, Verdict};
use super::{
    built_in::NAME_BYTES_MAX,
    stores::object_store::S3ObjectStore,
    versioning::{deletion, lifecycle},
};

/// The check of whether the server obeys headers that were not signed.
pub const UNSIGNED_HEADERS: &str = "unsigned_headers";

/// Runs a test, and turns an unclear answer into a warning. Such an answer proves nothing, but does not make the
/// storage unusable either.
async fn or_untested(
    check: &'static str,
    test: impl Future<Output = Result<ProbeResult, StoreError>>,
) -> Result<ProbeResult, StoreError> {
    match test.await {
        Err(StoreError::Unclear { reason, .. }) => Ok(ProbeResult::warning(
            check,
            format!("The test {check} got no clear answer: {reason}."),
            "Run `nuthatch storage check` again later.",
        )),
        tested => tested,
    }
}

/// One run of the checks against a storage.
pub struct Probe<'a> {
    store: &'a S3ObjectStore,
    clock: &'a dyn Clock,
    below: String,
    made: AtomicU32,
    written: Mutex<Vec<String>>,
}

impl<'a> Probe<'a> {
    /// `random` makes the test objects' names unique.
    pub fn new(store: &'a S3ObjectStore, clock: &'a dyn Clock, random: [u8; 16]) -> Self {
        let test_prefix = format!("{}/{}", deletion::PROBES, HEXLOWER.encode(&random));
        Self { store, clock, below: test_prefix, made: AtomicU32::new(0), written: Mutex::default() }
    }

    /// Tries everything. An error means that the storage cannot be used at all.
    #[env::boxed]
    pub async fn run(&self) -> Result<Vec<ProbeResult>, StoreError> {
        let settings = bucket::settings(self).await?;
        let deletion = deletion::probe(self.store, &self.path_with_name_of(NAME_BYTES_MAX)).await?;
        // The credential may not be allowed to read the bucket's settings.
        let keeps_versions = settings.keeps_versions || deletion == Deletion::Delayed;
        let checked = Box::pin(self.try_all(bucket::Settings { keeps_versions, ..settings })).await;
        let delete_finding = self.delete_all(deletion).await;
        let mut findings = checked?;
        findings.push(delete_finding?);
        Ok(findings)
    }

    async fn try_all(&self, settings: bucket::Settings) -> Result<Vec<ProbeResult>, StoreError> {
        let mut findings = vec![settings.clock, self.store.line.location.form.finding()];
        findings.extend(writes::kept(self).await?);
        if !settings.is_built_in {
            findings.push(writes::large(self).await?);
        }
        let lifecycle = lifecycle::finding(self.store, settings.keeps_versions, settings.has_trash);
        // These checks are independent. All must end before their objects are deleted, even if one fails.
        let checks = [
            writes::written_once(self).boxed(),
            or_untested("body_hash", writes::hash(self)).boxed(),
            or_untested("signed_headers", writes::signed_headers(self)).boxed(),
            or_untested(UNSIGNED_HEADERS, writes::unsigned_headers(self)).boxed(),
            or_untested("expired_tickets", writes::expired(self)).boxed(),
            or_untested("private", bucket::private(self)).boxed(),
            ok(settings.versioning).boxed(),
            or_untested("lifecycle", lifecycle).boxed(),
            ok(settings.lock).boxed(),
            or_untested("overwrite", writes::overwriting(self, settings.keeps_versions)).boxed(),
        ];
        for finding in join_all(checks).await {
            findings.push(finding?);
        }
        Ok(findings)
    }

    /// Returns an unused path, and records it so that `delete_all` removes its object.
    fn path(&self) -> String {
        self.path_with_name_of(1)
    }

    /// Like `new_path`, with at least this many bytes in the last name, because some file systems allow only short
    /// ones.
    fn path_with_name_of(&self, name_bytes: usize) -> String {
        let number = self.made.fetch_add(1, Relaxed);
        let path = format!("{}/{number:0name_bytes$}", self.below);
        self.written.lock().unwrap_or_else(PoisonError::into_inner).push(path.clone());
        path
    }

    /// A small body that no other check writes, of always the same length.
    fn body(&self, word: &str) -> Bytes {
        format!("nuthatch tries what this storage does: {word:>12} {}\n", self.below).into()
    }

    fn ticket(&self, path: &str, body: &[u8]) -> Result<PutTicket, StoreError> {
        self.store.signer.put(path, body.len() as u64, &Sha256::of(body), self.clock.now())
    }

    /// Writes a test object.
    async fn write(&self, word: &str) -> Result<(String, Bytes), StoreError> {
        let path = self.path();
        let body = self.body(word);
        self.store.put_new(&path, body.clone()).await?;
        Ok((path, body))
    }

    /// Reads an object, if it exists.
    async fn found(&self, path: &str, len: usize) -> Result<Option<Bytes>, StoreError> {
        match self.store.get(path, len.max(1) * 4).await {
            Ok(body) => Ok(Some(body)),
            Err(StoreError::NotFound { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Deletes a test object if it exists. Returns whether it is gone.
    async fn delete(&self, path: &str) -> Result<bool, StoreError> {
        let is_gone = || async { matches!(self.store.head(path).await, Err(StoreError::NotFound { .. })) };
        if is_gone().await {
            return Ok(true);
        }
        match self.store.delete(path).await {
            Ok(()) => Ok(is_gone().await),
            Err(StoreError::Refused { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Deletes what was written, and reports what a delete does here.
    async fn delete_all(&self, deletion: Deletion) -> Result<ProbeResult, StoreError> {
        const CHECK: &str = "delete";
        let written = std::mem::take(&mut *self.written.lock().unwrap_or_else(PoisonError::into_inner));
        let mut remaining_count = 0;
        for is_gone in join_all(written.iter().map(|path| self.delete(path))).await {
            remaining_count += u32::from(!is_gone?);
        }
        let remaining_text = format!("{remaining_count} small test objects remain under {}", self.below);
        Ok(match (deletion, remaining_count) {
            (Deletion::Refused(_), _) => ProbeResult::note(
                CHECK,
                format!("The credential may not delete; {remaining_text}."),
                "Backups work, but pruning cannot free space. To prune, turn on bucket versioning and allow \
                 s3:DeleteObject, but not s3:DeleteObjectVersion.",
            ),
            (Deletion::Delayed, 0) => ProbeResult::good(
                CHECK,
                "Deletion is delayed: the credential may delete, but cannot remove the copy that the storage keeps.",
            ),
            (Deletion::Immediate(why), 0) => ProbeResult::warning(
                CHECK,
                "The credential may delete objects permanently.",
                &format!("One compromised orchestrator could destroy this repository. {why}"),
            ),
            _ => ProbeResult::note(
                CHECK,
                format!("Deleting succeeds, but deletes nothing; {remaining_text}."),
                "Pruning may not free any space. Check the bucket's rules.",
            ),
        })
    }
}
