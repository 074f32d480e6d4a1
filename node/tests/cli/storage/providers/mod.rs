//! Storage providers that differ from the built-in storage, imitated by one proxy.

mod archive_pruning;
mod downloads;
mod first_hour;
pub mod proxy;

use std::time::Duration;

use env::{Storages as _, store::StoreError};
use protocol::record::StorageCredential;
use serde_json::{Value, json};

use self::proxy::{Proxy, Quirk};
use crate::{
    backup::deduplication::{number, published},
    emergencies::recovery_kits::keep,
    storage::slow_polls,
    support::{
        fleet::{Done, Fleet, nuthatch, run},
        trees::{Noise, put_noise_files},
    },
};

/// A cluster without a storage, and the proxy before one.
fn start(quirks: &[Quirk]) -> (Fleet, Proxy) {
    let fleet = Fleet::waiting();
    fleet.init(&fleet.orchestrator.said[1]).well();
    let proxy = Proxy::start(&fleet.storage.said[0], quirks);
    (fleet, proxy)
}

fn add(fleet: &Fleet, proxy: &Proxy, more: &[&str]) -> Done {
    fleet.add_storage("main", &[&["--endpoint", &proxy.endpoint], more].concat())
}

fn join(fleet: &Fleet) {
    fleet.operator(&["domain", "create", "laptops"]).well();
    fleet.enroll("a", &fleet.token(&[])).well();
    put_noise_files(&fleet.path("source"), Noise { mebibytes: 1, seed: 1 });
}

fn listed(fleet: &Fleet) -> Value {
    fleet.operator(&["storage", "list"]).well()["storages"][0].clone()
}

fn verdict(done: &Value, check: &str) -> Value {
    done["checks"].as_array().unwrap().iter().find(|it| it["check"] == check).unwrap()["verdict"].clone()
}

fn restore_by_kit(fleet: &Fleet, endpoint: &str) -> std::process::Command {
    let mut command = nuthatch();
    command.args(["restore", "latest", &fleet.file("by-kit"), "--json", "--kit-file", &fleet.file("kit")]);
    command.args(["--from-storage", &format!("s3:{endpoint}/bucket/fleet")]);
    command.args(["--access-key-file", &fleet.file("access"), "--secret-key-file", &fleet.file("secret")]);
    command
}

#[test]
fn backup_prune_and_restore_work_with_all_quirks_at_once() {
    let (fleet, proxy) =
        start(&[Quirk::NoConditional, Quirk::NoAcl, Quirk::ObjectLock, Quirk::Unsorted, Quirk::Region]);
    let added = add(&fleet, &proxy, &[]).well();
    assert!(added["notes"].to_string().contains("a second time"), "{added}");
    let storage = listed(&fleet);
    assert_eq!(
        (&storage["flags"], &storage["region"]),
        (&json!(["no_if_none_match", "no_acl", "checksum"]), &json!("garage"))
    );
    join(&fleet);
    let old = fleet.back_up("a").well()["snapshot"].as_str().unwrap().to_owned();
    put_noise_files(&fleet.path("source"), Noise { mebibytes: 1, seed: 2 });
    fleet.back_up("a").well();
    keep(&fleet, "a", "kit");
    published(&fleet);
    fleet.operator(&["snapshot", "forget", "--client", "a", &old, "--now", "--yes"]).well();
    assert!(number(&fleet.operator(&["storage", "prune", "--now"]).well(), "bytes_freed") > 1 << 19);
    fleet.client("a", &["restore", "latest", &fleet.file("back")]).well();
    fleet.assert_restored("source", "back");

    // Nothing listens at this address: only the HTTP proxy knows the way.
    let mut restore = restore_by_kit(&fleet, "http://127.0.0.2:1");
    run(restore.env("HTTP_PROXY", &proxy.endpoint)).well();
    fleet.assert_restored("source", "by-kit");
}

#[test]
#[ignore = "variation"]
fn a_prune_fails_if_only_some_of_its_deletions_are_refused() {
    let (fleet, proxy) = start(&[Quirk::UndeletablePacks]);
    add(&fleet, &proxy, &[]).well();
    join(&fleet);
    let old = fleet.back_up("a").well()["snapshot"].as_str().unwrap().to_owned();
    put_noise_files(&fleet.path("source"), Noise { mebibytes: 1, seed: 2 });
    fleet.back_up("a").well();
    published(&fleet);
    fleet.operator(&["snapshot", "forget", "--client", "a", &old, "--now", "--yes"]).well();

    let stopped = fleet.operator(&["storage", "prune", "--now"]);
    stopped.fails(1, "invalid", &["the prune did not finish", "it stopped", "AccessDenied"]);
}

#[test]
#[ignore = "variation"]
fn each_upload_header_is_adapted_alone_and_again_when_the_bucket_changes() {
    let (fleet, proxy) = start(&[]);
    add(&fleet, &proxy, &[]).well();
    assert_eq!(listed(&fleet)["flags"], json!([]));
    let check =
        ["storage", "check", "--access-key-file", &fleet.file("access"), "--secret-key-file", &fleet.file("secret")];
    for (quirk, flag) in
        [(Quirk::NoAcl, "no_acl"), (Quirk::ObjectLock, "checksum"), (Quirk::NoConditional, "no_if_none_match")]
    {
        proxy.set(&[quirk]);
        fleet.operator(&check).fails(1, "denied", &["different upload headers", "--adopt"]);
        add(&fleet, &proxy, &["--adopt"]).well();
        assert_eq!(listed(&fleet)["flags"], json!([flag]));
    }
}

#[test]
#[ignore = "variation"]
fn a_busy_storage_can_be_added_and_its_copy_weakness_stays_in_the_status() {
    let (fleet, proxy) = start(&[Quirk::Busy, Quirk::CopySource]);
    let added = add(&fleet, &proxy, &[]).well();
    assert_eq!([verdict(&added, "unsigned_headers"), verdict(&added, "signed_headers")], ["bad", "good"], "{added}");
    assert!(added["notes"].to_string().contains("Deny"), "{added}");
    proxy.set(&[]);
    let is_warned =
        || fleet.operator(&["cluster", "status"]).json()["warnings"].to_string().contains("x-amz-copy-source");
    assert!(is_warned());
    let policy = fleet.operator(&["storage", "policy"]).well()["policy"].clone();
    let deny = policy["Statement"].as_array().unwrap().iter().find(|it| it["Condition"].is_object()).unwrap();
    assert_eq!((&deny["Effect"], &deny["Resource"]), (&json!("Deny"), &json!(["arn:aws:s3:::bucket/fleet/*"])));
    let mut denials = policy["Statement"].as_array().unwrap().iter().filter(|it| it["Effect"] == "Deny");
    let on_bucket = denials.find(|it| it["Resource"] == json!(["arn:aws:s3:::bucket"])).unwrap()["Action"].to_string();
    for action in ["PutLifecycleConfiguration", "PutBucketVersioning", "PutBucketPolicy", "DeleteBucketPolicy"] {
        assert!(on_bucket.contains(action), "{policy}");
    }
    add(&fleet, &proxy, &["--adopt"]).well();
    assert!(!is_warned());
}

#[test]
#[ignore = "variation"]
fn a_body_limit_and_a_quota_are_named() {
    let (fleet, proxy) = start(&[Quirk::BodyLimit]);
    add(&fleet, &proxy, &[]).fails(1, "invalid", &["413", "client_max_body_size", "Nothing was added"]);
    proxy.set(&[Quirk::Quota]);
    add(&fleet, &proxy, &[]).well();
    join(&fleet);
    let refused = fleet.client("a", &["snapshot", "create", &fleet.file("source"), "--retry-for", "1s"]);
    refused.fails(1, "denied", &["no space", "raise the quota"]);
}

#[test]
#[ignore = "variation"]
fn an_announced_expiry_is_critical_until_the_rule_is_removed() {
    let (fleet, proxy) = start(&[Quirk::Expiration]);
    let added = add(&fleet, &proxy, &[]).well();
    assert_eq!(verdict(&added, "lifecycle"), "bad");
    assert!(added["warnings"].to_string().contains("s3:GetLifecycleConfiguration"), "{added}");
    join(&fleet);
    fleet.back_up("a").well();
    let is_critical = || fleet.operator(&["cluster", "status"]).json()["problems"].to_string().contains("old-backups");
    assert!(slow_polls().any(|()| is_critical()));
    proxy.set(&[]);
    assert!(slow_polls().any(|()| !is_critical()));

    // An expiry that is announced for old versions is harmless.
    proxy.set(&[Quirk::Expiration, Quirk::OldVersionsRule]);
    assert_eq!(verdict(&add(&fleet, &proxy, &["--adopt"]).well(), "lifecycle"), "good");
}

#[test]
fn arns_follow_the_partition_of_the_region() {
    for (more, partition) in [
        (&[][..], "aws-cn"),
        (&["--region=us-gov-east-1"], "aws-us-gov"),
        (&["--region=eu-west-1"], "aws"),
        (&["--principal=arn:aws-us-gov:iam::1:user/a"], "aws-us-gov"),
    ] {
        let done =
            run(nuthatch().args(["storage", "policy", "--bucket=backups"]).args(more).env("AWS_REGION", "cn-north-1"));
        assert_eq!(done.stdout.matches(&format!("arn:{partition}:s3:::backups")).count(), 5, "{done:?}");
    }
}

#[tokio::test]
async fn retry_after_holds_back_the_next_request() {
    let fleet = Fleet::waiting();
    let proxy = Proxy::start(&fleet.storage.said[0], &[Quirk::RetryAfter]);
    let bucket = node_s3::client::BucketAddress {
        endpoint: proxy.endpoint.clone(),
        name: "bucket".into(),
        ..Default::default()
    };
    let credential = StorageCredential::new("the-access-key", "the-secret-key");
    let store =
        node_s3::client::S3Storages::standalone().unwrap().store(&bucket.into_storage("main"), &credential).unwrap();
    assert!(matches!(store.head("a").await, Err(StoreError::Unclear { .. })));
    tokio::time::timeout(Duration::from_millis(500), store.head("a")).await.unwrap_err();
    assert_eq!(proxy.requests(), 1);
}

#[test]
#[ignore = "variation"]
fn archived_packs_are_reported_and_a_restore_says_how_to_thaw_them() {
    let (fleet, proxy) = start(&[]);
    add(&fleet, &proxy, &[]).well();
    join(&fleet);
    let old = fleet.back_up("a").well()["snapshot"].as_str().unwrap().to_owned();
    published(&fleet);
    proxy.archive();
    let failed = fleet.client("a", &["restore", &old, &fleet.file("failed")]);
    assert!(failed.code != 0 && failed.stdout.contains("Thaw"), "{failed:?}");
    let is_damaged = || fleet.operator(&["client", "list"]).well()["clients"][0]["health"] == "damaged";
    assert!(slow_polls().any(|()| is_damaged()));
    let status = fleet.operator(&["cluster", "status"]);
    assert!(status.stdout.contains("archive class"), "{status:?}");
    assert!(number(&fleet.back_up("a").well(), "bytes_stored") > 1 << 19, "it does not rely on them");
    fleet.client("a", &["restore", "latest", &fleet.file("back")]).well();
    fleet.assert_restored("source", "back");
}
