//! An undelete stores only original bytes, removes only recent delete markers, and reports every failure.

use protocol::{format::marker, ids::RepositoryId, names::MARKER, time::UnixMillis};

use super::bucket::{Bucket, object_path};
use crate::client::{UndeleteError, UndeleteStats};

const SINCE_MS: u64 = 100;
const ORIGINAL: &str = "original";

async fn undelete(bucket: &Bucket, dry_run: bool) -> Result<UndeleteStats, UndeleteError> {
    bucket.storages.undelete(&bucket.storage, &bucket.credential, UnixMillis(SINCE_MS), dry_run).await
}

/// Stores an object below `directory`, and then these versions, of which `None` is a delete. Returns its path.
fn add_history(bucket: &Bucket, directory: &str, later: &[(Option<&str>, u64)]) -> String {
    let path = object_path(directory, ORIGINAL);
    bucket.put(&path, ORIGINAL, 1);
    for &(body, at_ms) in later {
        match body {
            Some(body) => bucket.put(&path, body, at_ms),
            None => bucket.delete(&path, at_ms),
        }
    }
    path
}

#[tokio::test]
async fn originals_come_back_in_every_directory_and_a_dry_run_changes_nothing() {
    let bucket = Bucket::start().await;
    let originals = [
        add_history(&bucket, "domain/deleted", &[(None, SINCE_MS)]),
        add_history(&bucket, "client/deleted-twice", &[(None, 101), (None, 102)]),
        add_history(&bucket, "cluster/ledger", &[(Some("same len"), 101)]),
        add_history(&bucket, "cluster/volume", &[(Some("other"), 101), (None, 102)]),
        add_history(&bucket, "domain/overwritten-early", &[(Some("other"), 2), (Some("another"), 3)]),
        add_history(&bucket, "domain/repaired", &[(Some("other"), 101), (Some(ORIGINAL), 102)]),
    ];
    let pruned = add_history(&bucket, "domain/pruned", &[(Some("other"), 2), (None, SINCE_MS - 1)]);
    bucket.put("domain/notes.txt", "first", 1);
    bucket.put("domain/notes.txt", "second", 101);

    let before = bucket.state().versions.clone();
    let expected = UndeleteStats { markers: 4, objects: 3, bytes: 21, overwritten: 3, expired: 0 };
    assert_eq!(undelete(&bucket, true).await.unwrap(), expected);
    assert_eq!(bucket.state().versions, before);

    assert_eq!(undelete(&bucket, false).await.unwrap(), expected);
    for path in &originals {
        assert_eq!(bucket.get(path).unwrap(), ORIGINAL, "{path}");
    }
    assert_eq!(bucket.get(&pruned), None);
    assert_eq!(bucket.get("domain/notes.txt").unwrap(), "second");
    assert_eq!(bucket.state().versions.len(), before.len() - 4 + 3);
    assert_eq!(undelete(&bucket, false).await.unwrap(), UndeleteStats::default());
}

#[tokio::test]
async fn an_object_without_its_original_is_counted_as_expired_and_not_written() {
    let bucket = Bucket::start().await;
    for path in [object_path("domain/lost", ORIGINAL), MARKER.to_owned()] {
        bucket.put(&path, "other", 1);
        bucket.put(&path, "another", 101);
    }
    assert_eq!(undelete(&bucket, false).await.unwrap(), UndeleteStats { expired: 2, ..UndeleteStats::default() });
    assert_eq!(bucket.state().versions.len(), 4);
}

#[tokio::test]
async fn the_marker_gets_its_newest_valid_version_from_before_the_time_or_else_its_oldest() {
    // Each version is the marker of the repository with this number, and 0 is no marker at all.
    let body = |number: u8| if number == 0 { b"other".to_vec() } else { marker::encode(&RepositoryId([number; 16])) };
    for (versions, expected, overwritten) in [
        (vec![(1, 10), (2, 20), (0, 30), (3, SINCE_MS), (4, 110)], 2, 1),
        (vec![(0, 101), (1, 102), (2, 103)], 1, 1),
        (vec![(1, 10), (2, 20)], 2, 0),
    ] {
        let bucket = Bucket::start().await;
        for &(number, at_ms) in &versions {
            bucket.put(MARKER, body(number), at_ms);
        }
        assert_eq!(undelete(&bucket, true).await.unwrap().overwritten, overwritten, "{versions:?}");
        assert_eq!(bucket.state().versions.len(), versions.len());
        assert_eq!(undelete(&bucket, false).await.unwrap().overwritten, overwritten, "{versions:?}");
        assert_eq!(bucket.get(MARKER).unwrap(), body(expected), "{versions:?}");
    }
}

#[tokio::test]
async fn a_request_that_fails_for_one_object_fails_the_undelete() {
    let bucket = Bucket::start().await;
    for directory in ["domain/a", "domain/b", "domain/c"] {
        add_history(&bucket, directory, &[(Some("other"), 101), (None, 102)]);
    }
    let before = bucket.state().versions.clone();
    for request in [
        "GET versions client/",
        "GET versions nuthatch",
        "DELETE versionId domain/b",
        "GET object domain/b",
        "GET versionId domain/b",
        "PUT object",
    ] {
        bucket.state().versions.clone_from(&before);
        bucket.fail(request, 403, "AccessDenied");
        let result = undelete(&bucket, false).await;
        assert!(matches!(result, Err(UndeleteError::Store(_))), "{request}: {result:?}");
    }
}

#[tokio::test]
async fn an_original_is_stored_whether_the_bucket_demands_or_rejects_a_checksum() {
    for refused in ["PUT object-with-checksum domain/", "PUT object domain/"] {
        let bucket = Bucket::start().await;
        let path = add_history(&bucket, "domain/a", &[(Some("other"), 101)]);
        bucket.fail(refused, 400, "InvalidRequest");
        assert_eq!(undelete(&bucket, false).await.unwrap().overwritten, 1, "{refused}");
        assert_eq!(bucket.get(&path).unwrap(), ORIGINAL);
    }
}

#[tokio::test]
async fn a_bucket_without_versions_or_markers_is_not_reported_as_undeleted() {
    let bucket = Bucket::start().await;
    add_history(&bucket, "domain/a", &[]);
    for status in [200, 501] {
        bucket.fail("GET versioning", status, "NotImplemented");
        assert!(matches!(undelete(&bucket, false).await, Err(UndeleteError::NotVersioned)), "{status}");
    }
    bucket.fail("GET versioning", 404, "NoSuchBucket");
    assert!(matches!(undelete(&bucket, false).await, Err(UndeleteError::Store(_))));

    // A credential that may not read the setting can still undelete.
    bucket.fail("GET versioning", 403, "AccessDenied");
    assert_eq!(undelete(&bucket, false).await.unwrap(), UndeleteStats::default());
    bucket.state().has_only_old_versions = true;
    assert!(matches!(undelete(&bucket, false).await, Err(UndeleteError::NoMarkers)));
}
