//! Recovery of deleted and overwritten objects in a versioned bucket.
//!
//! Invariant: only delete markers are removed, never a version that holds data.

use ::env::store::StoreError;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::Method;
use protocol::{
    format::ledger::{HEADS_PREFIX, VOLUMES_PREFIX},
    names::MARKER,
    time::UnixMillis,
};

use super::{
    histories::{HistoryListing, ObjectHistory},
    overwritten::{self, RepairOutcome},
    versions::ObjectVersion,
};
use crate::client::{
    built_in::TRASH_HEADER,
    probe::bucket::read_bucket_setting,
    stores::object_store::S3ObjectStore,
    transport::response::{failure_in, xml_element},
};

/// The directories of a repository that hold backup data and ledger backups.
const DATA_DIRECTORIES: [&str; 4] = ["domain", "client", VOLUMES_PREFIX, HEADS_PREFIX];
/// The number of concurrent delete requests, which stays far below the providers' rate limits.
const REQUESTS_MAX: usize = 16;
/// The number of overwritten objects that are examined at once. Each may be held in memory.
const OVERWRITTEN_MAX: usize = 4;

/// The result of an undelete, or of its dry run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UndeleteStats {
    /// The delete markers that are removed.
    pub markers: u64,
    /// The objects that this brings back.
    pub objects: u64,
    /// Their total size.
    pub bytes: u64,
    /// The overwritten objects whose originals are stored again.
    pub overwritten: u64,
    /// The deleted or overwritten objects whose originals the bucket no longer keeps.
    pub expired: u64,
}

/// The reason why an undelete failed.
#[derive(Debug)]
pub enum UndeleteError {
    /// This is the built-in storage, whose trash no request can reach.
    BuiltIn,
    /// The bucket never had versioning.
    NotVersioned,
    /// The bucket keeps deleted objects as old versions, but without delete markers.
    NoMarkers,
    /// A request failed.
    Store(StoreError),
}

impl From<StoreError> for UndeleteError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

/// See `S3Storages::undelete`.
#[env::boxed]
pub async fn undelete(store: &S3ObjectStore, since: UnixMillis, dry_run: bool) -> Result<UndeleteStats, UndeleteError> {
    let (status, headers, document) = read_bucket_setting(store, "versioning").await?;
    match status {
        _ if headers.contains_key(TRASH_HEADER) => return Err(UndeleteError::BuiltIn),
        200 if xml_element(&document, "Status").is_none() => return Err(UndeleteError::NotVersioned),
        501 => return Err(UndeleteError::NotVersioned),
        // A credential may be allowed to list versions but not to read settings.
        200 | 403 => {}
        _ => return Err(failure_in("the bucket's versioning", status, document.as_bytes()).into()),
    }
    // The listing is finished first, because a page continues from a version that must still exist.
    let mut plan = UndeletePlan { since, ..UndeletePlan::default() };
    let mut listing = HistoryListing::below(store, &DATA_DIRECTORIES)?;
    while let Some(page) = listing.next_page().await? {
        for history in page {
            plan.add_object(history);
        }
    }
    plan.add_object(HistoryListing::of_object(store, MARKER).await?);
    if plan.has_unmarked && plan.delete_markers.is_empty() {
        return Err(UndeleteError::NoMarkers);
    }
    if !dry_run {
        let removals = stream::iter(plan.delete_markers).map(|marker| remove_delete_marker(store, marker));
        removals.buffer_unordered(REQUESTS_MAX).try_collect::<()>().await?;
    }

    let repairs = stream::iter(plan.maybe_overwritten)
        .map(|history| Box::pin(overwritten::repair(store, history, since, dry_run)));
    let mut repairs = repairs.buffer_unordered(OVERWRITTEN_MAX);
    let mut stats = plan.stats;
    while let Some(outcome) = repairs.try_next().await? {
        match outcome {
            RepairOutcome::Intact => {}
            RepairOutcome::Restored => stats.overwritten += 1,
            RepairOutcome::Lost => stats.expired += 1,
        }
    }
    Ok(stats)
}

async fn remove_delete_marker(store: &S3ObjectStore, marker: ObjectVersion) -> Result<(), StoreError> {
    let what = format!("the delete marker of {}", marker.key);
    let response = store.request(&what, Method::DELETE, &marker.key, &[("versionId", &marker.version_id)], 0).await?;
    match store.require_success(&what, response).await {
        Ok(_) | Err(StoreError::NotFound { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// The markers to remove, and the effect of removing them.
#[derive(Default)]
struct UndeletePlan {
    since: UnixMillis,
    delete_markers: Vec<ObjectVersion>,
    /// The objects that have got a version with other bytes.
    maybe_overwritten: Vec<ObjectHistory>,
    stats: UndeleteStats,
    /// Whether some object has only old versions, and no marker.
    has_unmarked: bool,
}

impl UndeletePlan {
    /// Plans one object: its delete markers from `since` on are removed, and it is examined later if it may have been
    /// overwritten. The time of that does not matter, because no overwrite is ever wanted.
    fn add_object(&mut self, mut history: ObjectHistory) {
        let markers = std::mem::take(&mut history.delete_markers);
        let has_current = history.is_live() || markers.iter().any(|marker| marker.is_latest);
        let (older_markers, recent_markers): (Vec<_>, Vec<_>) =
            markers.into_iter().partition(|marker| marker.last_modified < self.since);
        let is_deleted = recent_markers.iter().any(|marker| marker.is_latest);
        self.stats.markers += recent_markers.len() as u64;
        self.delete_markers.extend(recent_markers);

        let deleted_before = older_markers.iter().map(|marker| marker.last_modified).max();
        let newest = history.versions.iter().map(|version| (version.last_modified, version.size)).max();
        let Some((written_at, size)) = newest else {
            self.stats.expired += u64::from(is_deleted && deleted_before.is_none());
            return;
        };
        self.has_unmarked |= !has_current;
        // An object that was already deleted before `since` stays so.
        let comes_back = is_deleted && deleted_before < Some(written_at);
        if comes_back {
            self.stats.objects += 1;
            self.stats.bytes = self.stats.bytes.saturating_add(size);
        }

        let versions_differ =
            history.versions.windows(2).any(|pair| pair[0].size != pair[1].size || pair[0].etag != pair[1].etag);
        if (comes_back || history.is_live()) && versions_differ {
            self.maybe_overwritten.push(history);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::versioning::histories::grouped;

    #[test]
    fn plan_is_the_same_for_every_page_size() {
        // Each entry is a key, a time, and a size that is 0 for a marker. A key's newest entry comes first.
        let entries: [(&str, u64, u64); 19] = [
            ("deleted", 10, 0),
            ("deleted", 1, 100),
            ("deleted-before", 9, 0),
            ("deleted-before", 1, 1),
            ("deleted-before-and-after", 11, 0),
            ("deleted-before-and-after", 9, 0),
            ("deleted-before-and-after", 1, 1),
            ("deleted-twice", 12, 0),
            ("deleted-twice", 11, 0),
            ("deleted-twice", 1, 20),
            ("expired", 11, 0),
            ("live", 1, 1),
            ("overwritten", 11, 5),
            ("overwritten", 1, 1),
            ("overwritten-before", 9, 5),
            ("overwritten-before", 1, 1),
            ("written-again", 12, 1),
            ("written-again", 11, 0),
            ("written-again", 1, 1),
        ];
        for page_size in 1..=entries.len() {
            let mut plan = UndeletePlan { since: UnixMillis(10), ..UndeletePlan::default() };
            for history in grouped(&entries, page_size) {
                plan.add_object(history);
            }
            let expected = UndeleteStats { markers: 6, objects: 2, bytes: 120, overwritten: 0, expired: 1 };
            assert_eq!(plan.stats, expected, "{page_size}");
            let rewritten: Vec<_> = plan.maybe_overwritten.iter().map(|history| &history.key).collect();
            assert_eq!(rewritten, ["overwritten", "overwritten-before"]);
            assert!(plan.delete_markers.iter().all(|marker| marker.size == 0 && marker.last_modified.0 >= 10));
        }
    }

    #[test]
    fn an_object_that_was_deleted_without_a_marker_is_noticed() {
        for is_latest in [true, false] {
            let only = ObjectVersion { is_latest, size: 1, ..ObjectVersion::default() };
            let mut plan = UndeletePlan::default();
            plan.add_object(ObjectHistory { versions: vec![only], ..ObjectHistory::default() });
            assert_eq!(plan.has_unmarked, !is_latest);
        }
    }
}
