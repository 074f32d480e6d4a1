//! The deletion probe and undelete, against the built-in storage, a scripted server, and the S3 under test.

use std::time::Duration;

use env::{
    Storages as _,
    store::{DeleteEffect, StoreError},
};
use futures_util::{StreamExt as _, stream};
use node_s3::client::{ProbeVerdict, UndeleteError, UndeleteStats};
use protocol::{names::MARKER, record::StorageCredential, time::UnixMillis};
use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use crate::{
    built_in::{arguments, credential, start_with},
    suite::{Other, now, storage, storages, variable},
};

#[tokio::test]
async fn built_in_storage_delays_deletion() {
    let directory = TempDir::new().unwrap();
    let running = start_with(arguments(directory.path(), "127.0.0.1:0")).await;
    let store = storages().store(&running.storage, &credential()).unwrap();
    assert_eq!(store.deletion().await, Ok(DeleteEffect::Delayed));
    assert_eq!(store.list("").await.unwrap(), []);
    assert_eq!(node_s3::server::trash::empty(directory.path(), true).unwrap().objects, 1);
    let undeleted = storages().undelete(&running.storage, &credential(), UnixMillis(0), false).await;
    assert!(matches!(undeleted, Err(UndeleteError::BuiltIn)), "{undeleted:?}");
    running.stop().await;
}

/// An HTTP answer. `headers` ends with a line break unless it is empty.
fn answer(status: u16, headers: &str, code: &str) -> String {
    let body = if code.is_empty() { String::new() } else { format!("<Error><Code>{code}</Code></Error>") };
    format!("HTTP/1.1 {status} X\r\nconnection: close\r\n{headers}content-length: {}\r\n\r\n{body}", body.len())
}

/// Probes a server that gives these answers in turn. An empty answer closes the connection.
async fn probe_scripted(answers: &[String]) -> Result<DeleteEffect, StoreError> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let storage = storage(format!("http://{}", listener.local_addr().unwrap()), "bucket", "");
    let store = storages().store(&storage, &credential()).unwrap();
    let serve = async {
        for answer in answers {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _ = stream.read(&mut [0; 4096]).await;
            let _ = stream.write_all(answer.as_bytes()).await;
            let _ = stream.shutdown().await;
            let _ = stream.read_to_end(&mut Vec::new()).await;
        }
        listener.accept().await.unwrap();
    };
    tokio::select! {
        verdict = store.deletion() => verdict,
        () = serve => panic!("the probe made more than {} requests", answers.len()),
    }
}

/// The answers of a bucket that delays deletion: to PUT, HEAD, DELETE, the deletes of the marker and the version,
/// and the request for its lifecycle rules.
fn delaying_bucket() -> [String; 6] {
    [
        answer(200, "", ""),
        answer(200, "x-amz-version-id: data\r\n", ""),
        answer(204, "x-amz-version-id: marker\r\nx-amz-delete-marker: true\r\n", ""),
        answer(403, "", "AccessDenied"),
        answer(403, "", "AccessDenied"),
        answer(403, "", "AccessDenied"),
    ]
}

#[tokio::test]
async fn failed_request_is_never_a_verdict() {
    assert_eq!(probe_scripted(&delaying_bucket()).await, Ok(DeleteEffect::Delayed));
    for step in 0..5 {
        for failure in [
            String::new(),
            answer(500, "", "InternalError"),
            answer(503, "", "SlowDown"),
            answer(403, "", "RequestTimeTooSkewed"),
        ] {
            let mut answers = delaying_bucket().to_vec();
            answers[step].clone_from(&failure);
            // A read is repeated once if its connection closes, so the repetition has to fail too.
            answers.insert(step, failure.clone());
            let verdict = probe_scripted(&answers).await;
            assert!(verdict.is_err(), "request {step} answered with {failure:?}: {verdict:?}");
        }
    }
}

#[tokio::test]
async fn bucket_at_its_quota_is_judged_by_its_delete_marker() {
    let [_, _, marker, denied, _, rules] = delaying_bucket();
    let full = answer(403, "", "QuotaExceeded");
    assert_eq!(probe_scripted(&[full.clone(), marker, denied, rules]).await, Ok(DeleteEffect::Delayed));
    let verdict = probe_scripted(&[full, answer(204, "", "")]).await;
    assert!(matches!(verdict, Err(StoreError::Full { .. })), "{verdict:?}");
}

#[tokio::test]
async fn object_lock_does_not_hide_the_right_to_delete_versions() {
    let [put, head, marker, denied, ..] = delaying_bucket();
    let verdict = probe_scripted(&[put, head, marker.clone(), answer(204, "", ""), denied, marker]).await;
    assert!(matches!(verdict, Ok(DeleteEffect::Immediate(_))), "{verdict:?}");
}

fn document(body: &str) -> String {
    format!("HTTP/1.1 200 X\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

#[tokio::test]
async fn one_day_of_old_versions_is_not_delayed_deletion() {
    let mut answers = delaying_bucket();
    answers[5] = document(
        "<LifecycleConfiguration><Rule><Status>Enabled</Status><NoncurrentVersionExpiration>\
         <NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration></Rule></LifecycleConfiguration>",
    );
    let verdict = probe_scripted(&answers).await;
    assert!(matches!(&verdict, Ok(DeleteEffect::Immediate(why)) if why.contains("after 1 day")), "{verdict:?}");
    answers[5] = answer(503, "", "SlowDown");
    probe_scripted(&answers).await.unwrap_err();
}

#[tokio::test]
async fn versioning_without_delete_markers_is_recognised() {
    for (status, words) in [("Enabled", "is versioned"), ("Suspended", "Turn on bucket versioning")] {
        let setting =
            document(&format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>"));
        let verdict = probe_scripted(&[answer(200, "", ""), answer(200, "", ""), answer(204, "", ""), setting]).await;
        assert!(matches!(&verdict, Ok(DeleteEffect::Immediate(why)) if why.contains(words)), "{verdict:?}");
    }
}

async fn set_versioning(other: &Other, status: &str) {
    let document = format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
    other.set("versioning", document).await;
}

/// One of the JSON documents with which the manual sets up a bucket.
fn documented(index: usize) -> String {
    let manual = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/storage/storage.md")).unwrap();
    let (_, section) = manual.split_once("## Delayed deletion").unwrap();
    let block = section.split("```json\n").nth(index + 1).unwrap();
    block.split_once("```").unwrap().0.to_owned()
}

/// Converts a JSON value of the AWS tools to the XML that they send.
fn xml(value: &Value) -> String {
    match value {
        Value::Object(fields) => {
            fields.iter().map(|(name, value)| format!("<{name}>{}</{name}>", xml(value))).collect()
        }
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// The lifecycle configuration that the manual gives.
fn documented_lifecycle() -> String {
    let document: Value = serde_json::from_str(&documented(1)).unwrap();
    format!("<LifecycleConfiguration><Rule>{}</Rule></LifecycleConfiguration>", xml(&document["Rules"][0]))
}

/// The bucket policy that the manual gives, for this bucket and the user `S3_MINTER_ID`.
fn documented_policy(other: &Other) -> String {
    documented(0)
        .replace("user/nuthatch", &format!("user/{}", variable("S3_MINTER_ID")))
        .replace(":::backups", &format!(":::{}", other.storage.bucket))
}

fn minter() -> StorageCredential {
    StorageCredential::new(variable("S3_MINTER_ACCESS_KEY"), variable("S3_MINTER_SECRET_KEY"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Ceph RGW"]
async fn verdict_follows_versioning_and_permissions() {
    let other = Other::open().await;
    let owner = other.store();
    let limited = storages().store(&other.storage, &minter()).unwrap();
    let is_immediate =
        |verdict, words: &str| matches!(verdict, Ok(DeleteEffect::Immediate(why)) if why.contains(words));

    other.set("policy", documented_policy(&other)).await;
    assert!(is_immediate(limited.deletion().await, "If versioning is off"));

    set_versioning(&other, "Enabled").await;
    // A versioned bucket without this rule gets a warning.
    other.set("lifecycle", documented_lifecycle()).await;
    assert_eq!(limited.deletion().await, Ok(DeleteEffect::Delayed));
    assert!(is_immediate(owner.deletion().await, "may delete old versions"));
    let findings = storages().probe(&other.storage, &minter(), [7; 16]).await.unwrap();
    assert!(findings.iter().all(|finding| finding.verdict < ProbeVerdict::Warning), "{findings:?}");

    set_versioning(&other, "Suspended").await;
    assert!(is_immediate(limited.deletion().await, "If versioning is off"));
    assert_eq!(owner.list("").await.unwrap(), []);

    other.set("policy", documented_policy(&other).replace(", \"s3:DeleteObject\"", "")).await;
    let verdict = limited.deletion().await;
    assert!(matches!(verdict, Ok(DeleteEffect::Refused(_))), "{verdict:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Ceph RGW"]
async fn documented_lifecycle_rule_is_good() {
    let other = Other::open().await;
    set_versioning(&other, "Enabled").await;
    other.set("policy", documented_policy(&other)).await;
    other.set("lifecycle", documented_lifecycle()).await;

    let limited = storages().store(&other.storage, &minter()).unwrap();
    limited.put_new(MARKER, "x".into()).await.unwrap();
    assert_eq!(limited.expiry().await, Ok(None));
    let findings = storages().probe(&other.storage, &minter(), [7; 16]).await.unwrap();
    let lifecycle = findings.iter().find(|finding| finding.check == "lifecycle").unwrap();
    assert!(
        lifecycle.verdict == ProbeVerdict::Good && lifecycle.observation.contains("after 14 days"),
        "{lifecycle:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Ceph RGW"]
async fn undelete_restores_recent_deletes_across_pages() {
    let other = Other::open().await;
    let s3 = storages();
    let store = other.store();
    let undelete = |since, dry_run| s3.undelete(&other.storage, &other.credential, since, dry_run);
    assert!(matches!(undelete(UnixMillis(0), true).await, Err(UndeleteError::NotVersioned)));

    store.put_new("client/older-than-versioning", "x".into()).await.unwrap();
    set_versioning(&other, "Enabled").await;
    // With its marker, each of these takes two of a page's thousand entries.
    let many: Vec<String> = (0..520).map(|number| format!("domain/{number:03}")).collect();
    let others = ["domain/-live", "domain/deleted-earlier", "cluster/elsewhere"].map(String::from);
    let put = async |path: &String| store.put_new(path, "x".into()).await.unwrap();
    stream::iter(many.iter().chain(&others)).for_each_concurrent(8, put).await;
    store.delete("domain/deleted-earlier").await.unwrap();
    // Some servers keep times in whole seconds.
    let since = UnixMillis(now().plus_secs(1).0 / 1000 * 1000);
    tokio::time::sleep(Duration::from_millis(since.millis_since(now()) + 1)).await;
    let more = ["client/older-than-versioning", "cluster/elsewhere"].map(String::from);
    let delete = async |path: &String| store.delete(path).await.unwrap();
    stream::iter(many.iter().chain(&more)).for_each_concurrent(8, delete).await;

    let expected = UndeleteStats { markers: 521, objects: 521, bytes: 521, overwritten: 0, expired: 0 };
    assert_eq!(undelete(since, true).await.unwrap(), expected);
    assert_eq!(store.list("").await.unwrap().len(), 1, "a dry run changes nothing");
    assert_eq!(undelete(since, false).await.unwrap(), expected);
    let listed: Vec<String> = store.list("").await.unwrap().into_iter().map(|(path, _)| path).collect();
    assert_eq!(listed, [&more[..1], &others[..1], &many[..]].concat());
    assert_eq!(store.get("client/older-than-versioning", 1).await.unwrap(), "x");
    assert_eq!(undelete(since, false).await.unwrap(), UndeleteStats::default());
}
