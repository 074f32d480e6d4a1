//! Recovery of deleted objects in a versioned bucket, by removing their delete markers.
//!
//! Invariant: only delete markers are removed, never a version that holds data.

use std::collections::BTreeMap;

use ::env::store::StoreError;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::Method;
use protocol::{
    format::ledger::{HEADS, VOLUMES},
    limits::STORE_LIST_BYTES_MAX,
    names::MARKER,
    time::UnixMillis,
};

use super::{
    body::body_of,
    built_in::TRASH_HEADER,
    location::invalid,
    object_store::{EMPTY_PAGES_MAX, PAGE_KEYS, S3ObjectStore, endless},
    probe::bucket::setting,
    response::{element, failure_in},
    versions::{self, Version, VersionPage},
};

/// The directories of a repository that hold backup data and ledger backups.
const DIRECTORIES: [&str; 4] = ["domain", "client", VOLUMES, HEADS];
/// The number of concurrent delete requests, which stays far below the providers' rate limits.
const REQUESTS_MAX: usize = 16;

/// The result of an undelete, or of its dry run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UndeleteStats {
    /// The delete markers that are removed.
    pub markers: u64,
    /// The objects that this brings back.
    pub objects: u64,
    /// Their total size.
    pub bytes: u64,
    /// The deleted objects of which the bucket keeps no version.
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
pub async fn undelete(store: &S3ObjectStore, since: UnixMillis, dry_run: bool) -> Result<UndeleteStats, UndeleteError> {
    let (status, headers, document) = setting(store, "versioning").await?;
    match status {
        _ if headers.contains_key(TRASH_HEADER) => return Err(UndeleteError::BuiltIn),
        200 if element(&document, "Status").is_none() => return Err(UndeleteError::NotVersioned),
        501 => return Err(UndeleteError::NotVersioned),
        // A credential may be allowed to list versions but not to read settings.
        200 | 403 => {}
        _ => return Err(failure_in("the bucket's versioning", status, document.as_bytes()).into()),
    }
    // The listing is finished first, because a page continues from a version that must still exist.
    let mut plan = Plan { since, ..Plan::default() };
    for directory in DIRECTORIES {
        list(store, &format!("{}/", store.line.location.key(directory)?), &mut plan).await?;
    }
    list(store, &store.line.location.key(MARKER)?, &mut plan).await?;
    if plan.has_unmarked && plan.markers.is_empty() {
        return Err(UndeleteError::NoMarkers);
    }
    if !dry_run {
        let removals = stream::iter(plan.markers).map(|marker| remove(store, marker));
        removals.buffer_unordered(REQUESTS_MAX).try_collect::<()>().await?;
    }
    Ok(plan.stats)
}

async fn remove(store: &S3ObjectStore, marker: Version) -> Result<(), StoreError> {
    let what = format!("the delete marker of {}", marker.key);
    let response = store.ask(&what, Method::DELETE, &marker.key, &[("versionId", &marker.version_id)], 0).await?;
    match store.well(&what, response).await {
        Ok(_) | Err(StoreError::NotFound { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Adds all versions below `prefix` to the plan. A prefix without a final slash names one object.
async fn list(store: &S3ObjectStore, prefix: &str, plan: &mut Plan) -> Result<(), StoreError> {
    let what = format!("the listing of the versions below {prefix:?}");
    let max_keys = PAGE_KEYS.to_string();
    let mut after = None::<(String, String)>;
    let mut pages_without_progress = 0;
    loop {
        let mut query = vec![("versions", ""), ("max-keys", &max_keys), ("prefix", prefix)];
        if let Some((key, version)) = &after {
            query.push(("key-marker", key));
            query.extend((!version.is_empty()).then_some(("version-id-marker", version.as_str())));
        }
        let response = store.ask(&what, Method::GET, "", &query, STORE_LIST_BYTES_MAX as u64).await?;
        let body = body_of(&store.line, &what, store.well(&what, response).await?, STORE_LIST_BYTES_MAX).await?;
        let mut page = versions::parse(&body).map_err(|reason| StoreError::Unclear {
            what: what.clone(),
            reason: format!("its page cannot be read: {reason}"),
        })?;
        if let Some(other) = page.versions.iter().chain(&page.markers).find(|entry| !entry.key.starts_with(prefix)) {
            return invalid(format!("asked for versions below {prefix:?}, the storage lists {:?}", other.key));
        }
        let mut next = page.next.take();
        if !prefix.ends_with('/') {
            // Longer keys belong to somebody else, and are listed last.
            page.versions.retain(|version| version.key == prefix);
            page.markers.retain(|marker| marker.key == prefix);
            next = next.filter(|_| !page.versions.is_empty() || !page.markers.is_empty());
        }
        plan.add(page, next.is_none());
        let Some(next) = next else { return Ok(()) };
        let advances = after.as_ref().is_none_or(|(key, _)| *key < next.0);
        pages_without_progress = if advances { 0 } else { pages_without_progress + 1 };
        if after.as_ref() == Some(&next) || pages_without_progress > EMPTY_PAGES_MAX {
            return endless(what);
        }
        after = Some(next);
    }
}

/// The markers to remove, and the effect of removing them.
#[derive(Default)]
struct Plan {
    since: UnixMillis,
    markers: Vec<Version>,
    stats: UndeleteStats,
    /// Whether some object has only old versions, and no marker.
    has_unmarked: bool,
    /// The objects whose versions may continue on the next page.
    open: BTreeMap<String, History>,
}

/// A summary of one object's versions. Servers differ in the order in which they list them.
#[derive(Default)]
struct History {
    /// Whether the current version is a marker that is removed.
    is_deleted: bool,
    /// Whether any version or marker is the current one.
    has_current: bool,
    /// The time and size of the newest version with data.
    data: Option<(UnixMillis, u64)>,
    /// The time of the newest marker that stays.
    older_marker: Option<UnixMillis>,
}

impl Plan {
    fn add(&mut self, page: VersionPage, is_last: bool) {
        for version in page.versions {
            let history = self.open.entry(version.key).or_default();
            history.has_current |= version.is_latest;
            history.data = history.data.max(Some((version.last_modified, version.size)));
        }
        for marker in page.markers {
            let history = self.open.entry(marker.key.clone()).or_default();
            history.has_current |= marker.is_latest;
            if marker.last_modified < self.since {
                history.older_marker = history.older_marker.max(Some(marker.last_modified));
            } else {
                history.is_deleted |= marker.is_latest;
                self.stats.markers += 1;
                self.markers.push(marker);
            }
        }
        while self.open.len() > usize::from(!is_last)
            && let Some((_, history)) = self.open.pop_first()
        {
            match history {
                History { has_current: false, .. } => self.has_unmarked = true,
                History { is_deleted: false, .. } => {}
                History { data: None, older_marker: None, .. } => self.stats.expired += 1,
                History { data: Some((written, size)), older_marker, .. } if older_marker < Some(written) => {
                    self.stats.objects += 1;
                    self.stats.bytes = self.stats.bytes.saturating_add(size);
                }
                // It was already deleted before `since`.
                History { .. } => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_is_the_same_for_every_page_size() {
        // Each entry is a key, a time, and a size that is 0 for a marker. A key's newest entry comes first.
        let entries: [(&str, u64, u64); 15] = [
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
            ("written-again", 12, 1),
            ("written-again", 11, 0),
            ("written-again", 1, 1),
        ];
        for page_size in 1..=entries.len() {
            let mut plan = Plan { since: UnixMillis(10), ..Plan::default() };
            let mut previous = "";
            for chunk in entries.chunks(page_size) {
                let mut page = VersionPage::default();
                for &(key, time, size) in chunk {
                    let is_latest = std::mem::replace(&mut previous, key) != key;
                    let key = key.to_owned();
                    let version_id = time.to_string();
                    let entry = Version { key, version_id, is_latest, last_modified: UnixMillis(time), size };
                    if size == 0 { &mut page.markers } else { &mut page.versions }.push(entry);
                }
                plan.add(page, false);
            }
            plan.add(VersionPage::default(), true);
            assert_eq!(plan.stats, UndeleteStats { markers: 6, objects: 2, bytes: 120, expired: 1 }, "{page_size}");
            assert!(plan.markers.iter().all(|marker| marker.size == 0 && marker.last_modified.0 >= 10));
        }
    }

    #[test]
    fn an_object_that_was_deleted_without_a_marker_is_noticed() {
        for is_latest in [true, false] {
            let only =
                Version { key: "a".into(), version_id: "1".into(), is_latest, last_modified: UnixMillis(1), size: 1 };
            let mut plan = Plan::default();
            plan.add(VersionPage { versions: vec![only], ..VersionPage::default() }, true);
            assert_eq!(plan.has_unmarked, !is_latest);
        }
    }
}
