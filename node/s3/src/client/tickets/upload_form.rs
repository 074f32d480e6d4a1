//! The optional headers of an upload, and the test that finds out which of them a storage accepts or demands.

use ::env::{ObjectStore as _, store::StoreError};
use bytes::Bytes;
use protocol::record::{Storage, StorageCredential, StorageFlag};

use crate::client::{
    ProbeResult, S3Storages, probe::bucket::read_bucket_setting, transport::response::is_unknown_key,
    versioning::deletion,
};

const TEST_BODY: &[u8] = b"Nuthatch tests which upload headers this storage accepts.\n";

/// The optional headers that tickets for one storage have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UploadForm {
    /// `If-None-Match: *`, which Backblaze B2 rejects.
    pub has_if_none_match: bool,
    /// `x-amz-acl: private`, which buckets without ACLs reject.
    pub has_acl: bool,
    /// `x-amz-checksum-sha256`, which AWS demands under Object Lock.
    pub has_checksum: bool,
}

impl UploadForm {
    /// The form that a storage's record names.
    pub fn of(storage: &Storage) -> Self {
        Self {
            has_if_none_match: !storage.has_flag(StorageFlag::NoCondition),
            has_acl: !storage.has_flag(StorageFlag::NoAcl),
            has_checksum: storage.has_flag(StorageFlag::Checksum),
        }
    }

    /// Notes it in a storage's record.
    pub fn write_to(self, storage: &mut Storage) {
        storage.set_flag(StorageFlag::NoCondition, !self.has_if_none_match);
        storage.set_flag(StorageFlag::NoAcl, !self.has_acl);
        storage.set_flag(StorageFlag::Checksum, self.has_checksum);
    }

    /// All forms, the preferred ones first. `If-None-Match` is given up last, because it stops repeated uploads.
    fn candidates(prefers_checksum: bool) -> impl Iterator<Item = Self> {
        // Each bit gives up one preference. The lowest bit changes first.
        (0..8).map(move |bits| Self {
            has_if_none_match: bits & 4 == 0,
            has_acl: bits & 2 == 0,
            has_checksum: (bits & 1 != 0) != prefers_checksum,
        })
    }

    /// Describes the form, and the protection that it gives up.
    pub fn finding(self) -> ProbeResult {
        const CHECK: &str = "upload_headers";
        let checksum =
            if self.has_checksum { " Uploads carry a SHA-256 checksum, as Object Lock requires." } else { "" };
        let (observation, consequence) = match (self.has_if_none_match, self.has_acl) {
            (true, true) => {
                return ProbeResult::good(CHECK, format!("If-None-Match and x-amz-acl are accepted.{checksum}"));
            }
            (true, false) => (
                "The bucket rejects x-amz-acl, so uploads omit it.",
                "Only the bucket's own settings keep objects private. The check `private` tests them.",
            ),
            (false, true) => (
                "The server rejects If-None-Match, so uploads omit it.",
                "A client can upload one of its own objects a second time, with the same bytes.",
            ),
            (false, false) => (
                "The server rejects If-None-Match and x-amz-acl, so uploads omit both.",
                "A client can upload one of its own objects a second time, with the same bytes, and only the bucket's own settings keep objects private.",
            ),
        };
        ProbeResult::note(CHECK, format!("{observation}{checksum}"), consequence)
    }
}

/// Uploads a small object in each form until one is accepted. If none is, the first refusal is the error.
pub async fn detect(
    storages: &S3Storages,
    storage: &Storage,
    credential: &StorageCredential,
) -> Result<UploadForm, StoreError> {
    // A default retention can be set on such a bucket at any time, and would then stop all uploads without a checksum.
    let (lock_status, _, lock_document) =
        read_bucket_setting(&storages.s3_store(storage, credential)?.with_retries(), "object-lock").await?;
    let can_lock = lock_status == 200 && lock_document.contains("Enabled");
    let mut refusal = None;
    for form in UploadForm::candidates(can_lock) {
        let mut candidate = storage.clone();
        form.write_to(&mut candidate);
        let store = storages.s3_store(&candidate, credential)?.with_retries();
        let path = deletion::fresh_probe_path();
        match store.put_new(&path, Bytes::from_static(TEST_BODY)).await {
            Ok(()) => {
                // The probe reports a credential that may not delete.
                let _ = store.delete(&path).await;
                return Ok(form);
            }
            // A server that has not learned of a new key yet says nothing about the headers.
            Err(error @ StoreError::Refused { .. }) if !is_unknown_key(&error) => refusal = refusal.or(Some(error)),
            Err(error) => return Err(error),
        }
    }
    Err(refusal.unwrap_or_else(|| StoreError::Invalid { reason: "no upload was tried".into() }))
}
