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
    store::{DeleteEffect, StoreError},
};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use futures_util::future::{FutureExt as _, join_all, ok};
use protocol::{ids::Sha256, wire::PutTicket};

pub use self::result::{ProbeResult, ProbeVerdict};
use super::{
    built_in::TRASH_NAME_BYTES_MAX,
    stores::object_store::S3ObjectStore,
    versioning::{deletion, lifecycle},
};

/// The check of whether the server obeys headers that were not signed.
pub const UNSIGNED_HEADERS_CHECK: &str = "unsigned_headers";

const NEW_VERSIONING: &str = "the storage does not find an object that it has just accepted. At AWS, that can happen \
    for 15 minutes after versioning is first turned on, so try again after that time";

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
pub struct StorageProbe<'a> {
    store: &'a S3ObjectStore,
    clock: &'a dyn Clock,
    test_prefix: String,
    path_count: AtomicU32,
    used_paths: Mutex<Vec<String>>,
}

impl<'a> StorageProbe<'a> {
    /// `random` makes the test objects' names unique.
    pub fn new(store: &'a S3ObjectStore, clock: &'a dyn Clock, random: [u8; 16]) -> Self {
        let test_prefix = format!("{}/{}", deletion::PROBE_DIRECTORY, HEXLOWER.encode(&random));
        Self { store, clock, test_prefix, path_count: AtomicU32::new(0), used_paths: Mutex::default() }
    }

    /// Tries everything. An error means that the storage cannot be used at all.
    #[env::boxed]
    pub async fn run(&self) -> Result<Vec<ProbeResult>, StoreError> {
        let settings = bucket::check_settings(self).await?;
        let is_versioned = settings.keeps_versions;
        Box::pin(self.run_with(settings)).await.map_err(|error| match error {
            StoreError::NotFound { .. } if is_versioned => StoreError::Invalid { reason: NEW_VERSIONING.into() },
            error => error,
        })
    }

    async fn run_with(&self, settings: bucket::SettingsFindings) -> Result<Vec<ProbeResult>, StoreError> {
        let deletion = deletion::probe(self.store, &self.new_padded_path(TRASH_NAME_BYTES_MAX)).await?;
        // The credential may not be allowed to read the bucket's settings.
        let keeps_versions = settings.keeps_versions || deletion == DeleteEffect::Delayed;
        let checked = Box::pin(self.run_checks(bucket::SettingsFindings { keeps_versions, ..settings })).await;
        let delete_finding = self.delete_all(deletion).await;
        let mut findings = checked?;
        findings.push(delete_finding?);
        Ok(findings)
    }

    async fn run_checks(&self, settings: bucket::SettingsFindings) -> Result<Vec<ProbeResult>, StoreError> {
        let mut findings = vec![settings.clock, self.store.connection.location.upload_form.finding()];
        findings.extend(writes::check_read_after_write(self).await?);
        if !settings.is_built_in {
            findings.push(writes::check_large_upload(self).await?);
        }
        let lifecycle = lifecycle::finding(self.store, settings.keeps_versions, settings.has_trash);
        // These checks are independent. All must end before their objects are deleted, even if one fails.
        let checks = [
            writes::check_conditional_writes(self).boxed(),
            or_untested("body_hash", writes::check_body_hash(self)).boxed(),
            or_untested("signed_headers", writes::check_signed_headers(self)).boxed(),
            or_untested(UNSIGNED_HEADERS_CHECK, writes::check_unsigned_headers(self)).boxed(),
            or_untested("expired_tickets", writes::check_expired_ticket(self)).boxed(),
            or_untested("private", bucket::check_private(self)).boxed(),
            ok(settings.versioning).boxed(),
            or_untested("lifecycle", lifecycle).boxed(),
            ok(settings.object_lock).boxed(),
            or_untested("overwrite", writes::check_overwrite(self, settings.keeps_versions)).boxed(),
        ];
        for finding in join_all(checks).await {
            findings.push(finding?);
        }
        Ok(findings)
    }

    /// Returns an unused path, and records it so that `delete_all` removes its object.
    fn new_path(&self) -> String {
        self.new_padded_path(1)
    }

    /// Like `new_path`, with at least this many bytes in the last name, because some file systems allow only short
    /// ones.
    fn new_padded_path(&self, name_bytes: usize) -> String {
        let number = self.path_count.fetch_add(1, Relaxed);
        let path = format!("{}/{number:0name_bytes$}", self.test_prefix);
        self.used_paths.lock().unwrap_or_else(PoisonError::into_inner).push(path.clone());
        path
    }

    /// A small body that no other check writes, of always the same length.
    fn test_body(&self, word: &str) -> Bytes {
        format!("nuthatch tries what this storage does: {word:>12} {}\n", self.test_prefix).into()
    }

    fn ticket(&self, path: &str, body: &[u8]) -> Result<PutTicket, StoreError> {
        self.store.mint_put(path, body.len() as u64, &Sha256::of(body), self.clock.now())
    }

    async fn write_test_object(&self, word: &str) -> Result<(String, Bytes), StoreError> {
        let path = self.new_path();
        let body = self.test_body(word);
        self.store.put_new(&path, body.clone()).await?;
        Ok((path, body))
    }

    async fn read_if_exists(&self, path: &str, len: usize) -> Result<Option<Bytes>, StoreError> {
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
    async fn delete_all(&self, deletion: DeleteEffect) -> Result<ProbeResult, StoreError> {
        const CHECK: &str = "delete";
        let written = std::mem::take(&mut *self.used_paths.lock().unwrap_or_else(PoisonError::into_inner));
        let mut remaining_count = 0;
        for is_gone in join_all(written.iter().map(|path| self.delete(path))).await {
            remaining_count += u32::from(!is_gone?);
        }
        let remaining_text = format!("{remaining_count} small test objects remain under {}", self.test_prefix);
        Ok(match (deletion, remaining_count) {
            (DeleteEffect::Refused(_), _) => ProbeResult::note(
                CHECK,
                format!("The credential may not delete; {remaining_text}."),
                "Backups work, but pruning cannot free space. To prune, turn on bucket versioning and allow \
                 s3:DeleteObject, but not s3:DeleteObjectVersion.",
            ),
            (DeleteEffect::Delayed, 0) => ProbeResult::good(
                CHECK,
                "Deletion is delayed: the credential may delete, but cannot remove the copy that the storage keeps.",
            ),
            (DeleteEffect::Immediate(why), 0) => ProbeResult::warning(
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
