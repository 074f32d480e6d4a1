//! Tests of storage probing, against the built-in storage and, if one is configured, another.

use std::collections::BTreeMap;

use env::Storages as _;
use node_s3::client::{ProbeResult, ProbeVerdict};
use protocol::record::{Storage, StorageCredential};
use tempfile::TempDir;

use crate::{
    built_in::{arguments, credential, start_with},
    suite::{Other, storages, variable},
};

async fn probe(storage: &Storage, credential: &StorageCredential) -> BTreeMap<&'static str, ProbeResult> {
    let found = storages().probe(storage, credential, [7; 16]).await.unwrap();
    found.into_iter().map(|finding| (finding.check, finding)).collect()
}

fn verdicts(found: &BTreeMap<&'static str, ProbeResult>) -> Vec<(&'static str, ProbeVerdict)> {
    found.values().map(|finding| (finding.check, finding.verdict)).collect()
}

/// The checks that a good storage must pass.
const ENFORCED: [&str; 8] = [
    "body_hash",
    "clock",
    "conditional_writes",
    "expired_tickets",
    "listing",
    "private",
    "read_after_write",
    "signed_headers",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_built_in_storage_is_strict_and_delays_deletion() {
    let directory = TempDir::new().unwrap();
    let running = start_with(arguments(directory.path(), "127.0.0.1:0")).await;
    let found = probe(&running.storage, &credential()).await;
    for check in ENFORCED.iter().chain(&["unsigned_headers", "overwrite", "delete", "versioning"]) {
        assert_eq!(found[check].verdict, ProbeVerdict::Good, "{:?}", found[check]);
    }
    assert!(found.values().all(|finding| finding.consequence.is_empty() == (finding.verdict == ProbeVerdict::Good)));
    // Nothing stays.
    let store = storages().store(&running.storage, &credential()).unwrap();
    assert_eq!(store.list("").await.unwrap(), []);
    running.stop().await;
}

#[tokio::test]
async fn a_storage_that_cannot_be_used_is_an_error_that_says_why() {
    let directory = TempDir::new().unwrap();
    let running = start_with(arguments(directory.path(), "127.0.0.1:0")).await;
    let elsewhere = Storage { bucket: "no-such-bucket".into(), ..running.storage.clone() };
    let wrong = StorageCredential::new(credential().access_key.clone(), "wrong");
    let unknown = StorageCredential::new("NOBODY", "wrong");
    for (storage, credential, words) in [
        (&elsewhere, &credential(), "Create that bucket"),
        (&running.storage, &wrong, "secret key"),
        (&running.storage, &unknown, "access key"),
    ] {
        let error = storages().probe(storage, credential, [7; 16]).await.unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Ceph RGW"]
async fn probe_detects_the_enforcement_of_an_external_storage() {
    let other = Other::open().await;
    let found = probe(&other.storage, &other.credential).await;
    for check in ["clock", "expired_tickets", "listing", "private", "read_after_write", "signed_headers", "body_hash"] {
        assert_eq!(found[check].verdict, ProbeVerdict::Good, "{:?}", found[check]);
    }
    for check in ["delete", "overwrite"] {
        assert_eq!(found[check].verdict, ProbeVerdict::Warning, "{:?}", verdicts(&found));
    }
    let store = other.store();
    assert_eq!(store.list("").await.unwrap(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Ceph RGW"]
async fn probe_detects_bucket_versioning() {
    let other = Other::open().await;
    let found = probe(&other.storage, &other.credential).await;
    assert!(found["versioning"].observation.starts_with("Off"), "{:?}", found["versioning"]);
    let on = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    other.set("versioning", on.into()).await;
    let found = probe(&other.storage, &other.credential).await;
    assert!(found["versioning"].observation.starts_with("On"), "{:?}", found["versioning"]);
    assert_eq!(found["overwrite"].verdict, ProbeVerdict::Note, "{:?}", found["overwrite"]);
    // The bucket's owner may delete versions too.
    assert_eq!(found["delete"].verdict, ProbeVerdict::Warning, "{:?}", found["delete"]);
}

/// A key that a policy lets only put, get and list, which is enough without pruning.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Ceph RGW"]
async fn probe_detects_a_key_without_delete_permission() {
    let other = Other::open().await;
    let minter = variable("S3_MINTER_ID");
    let bucket = &other.storage.bucket;
    let policy = format!(
        r#"{{"Version":"2012-10-17","Statement":[{{"Effect":"Allow","Principal":{{"AWS":["arn:aws:iam:::user/{minter}"]}},"Action":["s3:PutObject","s3:GetObject","s3:ListBucket"],"Resource":["arn:aws:s3:::{bucket}","arn:aws:s3:::{bucket}/*"]}}]}}"#
    );
    other.set("policy", policy).await;
    let credential = StorageCredential::new(variable("S3_MINTER_ACCESS_KEY"), variable("S3_MINTER_SECRET_KEY"));
    let found = probe(&other.storage, &credential).await;
    assert_eq!(found["delete"].verdict, ProbeVerdict::Note, "{:?}", found["delete"]);
    assert!(found["delete"].observation.contains("remain under cluster/probe/"), "{:?}", found["delete"]);
    assert!(found["versioning"].observation.contains("may not read"), "{:?}", found["versioning"]);
}
