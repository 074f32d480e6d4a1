//! The marker's lock may claim a complete pass only if every other lock was renewed.

use ::env::{
    ObjectStore as _,
    locks::{LockError, LockReport, LockTask},
    store::StoreError,
};
use protocol::{names::MARKER, time::UnixMillis};

use super::bucket::{Bucket, NOW, object_path};
use crate::client::locks::retention::VersionLock;

fn in_days(days: u64) -> UnixMillis {
    NOW.plus_secs(days * 86_400)
}

fn compliance(days: u64) -> Option<VersionLock> {
    Some(VersionLock { is_compliance: true, until: in_days(days) })
}

fn governance(days: u64) -> Option<VersionLock> {
    Some(VersionLock { is_compliance: false, until: in_days(days) })
}

fn denied(permission: &'static str) -> Result<LockReport, LockError> {
    Err(LockError::Denied { permission, period_days: Some(21) })
}

async fn run(bucket: &Bucket, task: LockTask) -> Result<LockReport, LockError> {
    let store = bucket.storages.s3_store(&bucket.storage, &bucket.credential).unwrap();
    store.locks(task).await
}

/// The locks of an object's versions, from the oldest on.
fn locks_of(bucket: &Bucket, path: &str) -> Vec<Option<VersionLock>> {
    bucket.state().versions.iter().filter(|version| version.path == path).map(|version| version.lock).collect()
}

/// A bucket with the marker and an object in each directory, whose locks end tomorrow.
async fn repository() -> (Bucket, [String; 3]) {
    let bucket = Bucket::start().await;
    let paths = ["domain/a", "client/a", "cluster/ledger"].map(|directory| object_path(directory, "data"));
    bucket.put_locked(MARKER, compliance(1));
    for path in &paths {
        bucket.put_locked(path, compliance(1));
    }
    (bucket, paths)
}

#[tokio::test]
async fn a_pass_renews_every_version_of_our_live_objects_and_nothing_else() {
    let (bucket, paths) = repository().await;
    for path in [MARKER, paths[0].as_str(), paths[0].as_str()] {
        bucket.put_locked(path, None);
    }
    let deleted = object_path("domain/deleted", "data");
    let unsafe_path = object_path("domain/a+b", "data");
    let left_alone = [deleted.as_str(), unsafe_path.as_str(), "domain/notes.txt", "nuthatch.txt"];
    for path in left_alone {
        bucket.put_locked(path, compliance(1));
    }
    bucket.delete(&deleted, 100);
    // The bucket's clock has whole seconds, so only the later upload is certain to have a new lock.
    let uploads = ["domain/x", "domain/y"].map(|directory| object_path(directory, "data"));
    bucket.put(&uploads[0], "data", NOW.0 + 1000);
    bucket.put(&uploads[1], "data", NOW.0 + 1001);

    let report = run(&bucket, LockTask::Renew).await.unwrap();
    assert_eq!((report.marker_until, report.until, report.objects), (Some(in_days(21)), Some(in_days(21)), 9));
    assert_eq!((report.is_compliance, report.period_days), (true, 21));
    for (path, count) in [(MARKER, 2), (paths[0].as_str(), 3), (paths[1].as_str(), 1), (paths[2].as_str(), 1)] {
        assert_eq!(locks_of(&bucket, path), vec![compliance(21); count], "{path}");
    }
    for path in left_alone {
        assert_eq!(locks_of(&bucket, path)[0], compliance(1), "{path}");
    }
    assert_eq!(uploads.map(|path| locks_of(&bucket, &path)[0]), [compliance(21), None]);
}

#[tokio::test]
async fn one_failed_renewal_fails_the_pass_and_spares_the_marker_but_not_the_other_objects() {
    for failing in 0..3 {
        let (bucket, paths) = repository().await;
        bucket.fail(&format!("PUT retention {}", paths[failing]), 403, "AccessDenied");
        assert_eq!(run(&bucket, LockTask::Renew).await, denied("s3:PutObjectRetention"));
        assert_eq!(locks_of(&bucket, MARKER), [compliance(1)]);
        for (index, path) in paths.iter().enumerate() {
            assert_eq!(locks_of(&bucket, path), [compliance(if index == failing { 1 } else { 21 })], "{path}");
        }
    }
}

#[tokio::test]
async fn a_pass_gives_up_at_the_hundredth_failure() {
    let (bucket, paths) = repository().await;
    bucket.state().page_size = 1000;
    bucket.fail("PUT retention domain/", 400, "InvalidRequest");
    for (added, days) in [(98, 21), (1, 1)] {
        for _ in 0..added {
            bucket.put_locked(&paths[0], None);
        }
        for version in &mut bucket.state().versions {
            version.lock = compliance(1);
        }
        let result = run(&bucket, LockTask::Renew).await;
        assert!(matches!(result, Err(LockError::Store(StoreError::Refused { .. }))), "{result:?}");
        assert_eq!(locks_of(&bucket, &paths[1]), [compliance(days)]);
        assert_eq!(locks_of(&bucket, MARKER), [compliance(1)]);
    }
}

#[tokio::test]
async fn a_task_fails_with_the_permission_that_a_request_lacks() {
    let (bucket, _) = repository().await;
    for (task, request, permission) in [
        (LockTask::Renew, "GET versions client/", "s3:ListBucketVersions"),
        (LockTask::Renew, "GET versions nuthatch", "s3:ListBucketVersions"),
        (LockTask::Renew, "PUT retention nuthatch", "s3:PutObjectRetention"),
        (LockTask::ReadMarker, "GET retention nuthatch", "s3:GetObjectRetention"),
        (LockTask::ReadSample, "GET retention client/", "s3:GetObjectRetention"),
        (LockTask::ReadSample, "GET versions cluster/", "s3:ListBucketVersions"),
        (LockTask::Test, "PUT retention cluster/probe/", "s3:PutObjectRetention"),
        (LockTask::Test, "GET retention cluster/probe/", "s3:GetObjectRetention"),
    ] {
        bucket.fail(request, 403, "AccessDenied");
        assert_eq!(run(&bucket, task).await, denied(permission), "{request}");
        assert_eq!(locks_of(&bucket, MARKER), [compliance(1)], "{request}");
    }
    bucket.fail("GET object-lock", 403, "AccessDenied");
    let expected = LockError::Denied { permission: "s3:GetBucketObjectLockConfiguration", period_days: None };
    assert_eq!(run(&bucket, LockTask::Renew).await, Err(expected));
}

#[tokio::test]
async fn a_refused_renewal_counts_only_if_the_lock_is_long_enough_afterwards() {
    let bucket = Bucket::start().await;
    let path = object_path("domain/a", "data");
    bucket.put_locked(MARKER, None);
    bucket.put_locked(&path, None);
    let refusal = Some(("PUT retention domain/", 403, "AccessDenied"));
    let gone = Some(("PUT retention domain/", 404, "NoSuchVersion"));
    let unreadable = Some(("GET retention domain/", 403, "AccessDenied"));
    for (before, failure, after, succeeds) in [
        (compliance(30), None, compliance(30), true),
        (governance(30), None, governance(30), true),
        (governance(1), None, governance(21), true),
        (compliance(21), refusal, compliance(21), true),
        (compliance(20), refusal, compliance(20), false),
        (governance(1), refusal, governance(1), false),
        (None, refusal, None, false),
        (governance(1), unreadable, governance(1), false),
        (compliance(1), gone, compliance(1), true),
    ] {
        bucket.state().versions[1].lock = before;
        bucket.state().failures.clear();
        if let Some((request, status, code)) = failure {
            bucket.fail(request, status, code);
        }
        let result = run(&bucket, LockTask::Renew).await;
        assert_eq!((result.is_ok(), locks_of(&bucket, &path)[0]), (succeeds, after), "{before:?}, {failure:?}");
    }
}

#[tokio::test]
async fn the_markers_lock_ends_with_that_of_its_earliest_version() {
    let bucket = Bucket::start().await;
    for (added, expected) in
        [(compliance(9), Some(9)), (compliance(5), Some(5)), (compliance(21), Some(5)), (None, None)]
    {
        bucket.put_locked(MARKER, added);
        let report = run(&bucket, LockTask::ReadMarker).await.unwrap();
        assert_eq!([report.marker_until, report.until], [expected.map(in_days); 2]);
    }

    bucket.delete(MARKER, 100);
    for task in [LockTask::ReadMarker, LockTask::ReadSample, LockTask::Renew, LockTask::Test] {
        let result = run(&bucket, task).await;
        assert!(matches!(result, Err(LockError::Store(StoreError::NotFound { .. }))), "{task:?}: {result:?}");
    }
}

#[tokio::test]
async fn a_sample_reports_the_earliest_lock_of_the_marker_and_of_each_original() {
    let (bucket, paths) = repository().await;
    // This overwrites an original with a version whose lock is long.
    bucket.put_locked(&paths[1], compliance(21));
    for earliest in 0..4 {
        for (lock, expected) in [(compliance(2), Some(in_days(2))), (None, None)] {
            for (index, version) in bucket.state().versions.iter_mut().enumerate() {
                version.lock = if index == earliest { lock } else { compliance(21) };
            }
            let report = run(&bucket, LockTask::ReadSample).await.unwrap();
            let marker_until = if earliest == 0 { expected } else { Some(in_days(21)) };
            assert_eq!((report.until, report.marker_until, report.objects), (expected, marker_until, 4), "{earliest}");
        }
    }
}

#[tokio::test]
async fn a_test_needs_a_long_period_and_a_bucket_that_keeps_the_new_lock() {
    let (bucket, _) = repository().await;
    let report = run(&bucket, LockTask::Test).await.unwrap();
    assert_eq!((report.objects, report.bytes, report.is_partial, report.until), (3, 12, false, None));
    assert_eq!(locks_of(&bucket, MARKER), [compliance(1)]);
    let probe = bucket.state().versions[4].path.clone();
    assert_eq!(bucket.get(&probe), None);

    bucket.state().drops_locks = true;
    let result = run(&bucket, LockTask::Test).await;
    assert!(matches!(result, Err(LockError::Store(StoreError::Invalid { .. }))), "{result:?}");

    bucket.state().retention_days = 20;
    for task in [LockTask::Test, LockTask::Renew, LockTask::ReadMarker] {
        assert_eq!(run(&bucket, task).await, Err(LockError::ShortPeriod(20)));
    }
}
