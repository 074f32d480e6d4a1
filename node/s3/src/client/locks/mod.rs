//! Reads and renews the Object Lock of a repository's objects.
//!
//! Locks are set by version, because a request by name misses an original that was overwritten. Invariants: no lock is
//! longer than the bucket's default retention, only objects with our names get one, and the marker is renewed only after
//! all others were.
//!
//! The marker is the object that identifies a repository. A pass is one run that renews the locks of all objects.

pub mod retention;

use std::time::Duration;

use ::env::{
    ObjectStore as _, Rng,
    locks::{LockError, LockReport, LockTask},
    store::StoreError,
};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use node_host::OsRandom;
use protocol::{
    limits::LOCK_DAYS_MIN,
    names::{MARKER, is_safe_object_path},
    time::UnixMillis,
};

use self::retention::{DefaultRetention, VersionLock, name_permission};
use super::{
    location::invalid,
    stores::object_store::S3ObjectStore,
    versioning::{
        deletion,
        histories::{HistoryListing, ObjectHistory},
        overwritten::object_name,
        versions::ObjectVersion,
    },
};

/// The directories of a repository.
const REPOSITORY_DIRECTORIES: [&str; 3] = ["domain", "client", "cluster"];
/// The number of concurrent requests, which stays far below the providers' rate limits.
const REQUESTS_MAX: usize = 16;
/// The size of a sample. It finds a pass that has left out one object in twenty with a chance of over 99%.
const SAMPLE_OBJECTS: usize = 100;
/// The failures after which a pass gives up. One bad object must not keep the later ones from being renewed.
const FAILURES_MAX: usize = 100;
/// The pages after which a test stops counting, because a person waits for it.
const COUNTED_PAGES_MAX: usize = 20;
/// The time after which a lock from now on is longer than that of the test object. `Date` has whole seconds.
pub(super) const TEST_DELAY: Duration = Duration::from_millis(1500);
const TEST_BODY: &[u8] = b"Nuthatch tests whether it can renew a lock.\n";

/// See `ObjectStore::locks`.
pub async fn run(store: &S3ObjectStore, task: LockTask) -> Result<LockReport, LockError> {
    let rule = DefaultRetention::read(store).await?;
    if rule.days < LOCK_DAYS_MIN {
        return Err(LockError::ShortPeriod(rule.days));
    }
    let bucket = LockedBucket { store, rule };
    let report = LockReport { is_compliance: rule.is_compliance, period_days: rule.days, ..LockReport::default() };
    match task {
        LockTask::Test => {
            Box::pin(bucket.test_renewal()).await?;
            Box::pin(bucket.count_versions(report)).await
        }
        LockTask::ReadMarker => Box::pin(bucket.read_marker(report)).await,
        LockTask::ReadSample => Box::pin(bucket.read_sample(report)).await,
        LockTask::Renew => Box::pin(bucket.renew(report)).await,
    }
}

/// A store whose bucket has a suitable default retention.
struct LockedBucket<'a> {
    store: &'a S3ObjectStore,
    rule: DefaultRetention,
}

impl LockedBucket<'_> {
    /// Extends the lock of a new object. The marker is not used, because its date would claim a complete pass.
    async fn test_renewal(&self) -> Result<(), LockError> {
        // A credential that may not list versions is refused before anything is written.
        self.versions_of(MARKER).await?;
        let path = deletion::fresh_probe_path();
        self.store.put_new(&path, Bytes::from_static(TEST_BODY)).await?;
        let result = self.test_object(&path).await;
        // A credential that may not delete can still renew locks.
        let _ = self.store.delete(&path).await;
        result
    }

    /// Extends the lock of the test object at `path`, and fails unless the storage then reports the longer lock.
    async fn test_object(&self, path: &str) -> Result<(), LockError> {
        self.store.clock.sleep(TEST_DELAY).await;
        let wanted = DefaultRetention::read(self.store).await?.lock_of_new_upload();
        let versions = self.versions_of(path).await?;
        for version in &versions {
            let written = retention::write(self.store, version, wanted).await;
            written.map_err(|error| self.name_permission(error, "s3:PutObjectRetention"))?;
        }
        if self.earliest_lock_end(versions).await? < Some(wanted.until) {
            return Ok(invalid("the storage accepts a longer lock, but does not keep it".into())?);
        }
        Ok(())
    }

    /// Adds the versions of live objects and their bytes to the report. After `COUNTED_PAGES_MAX` pages, it stops and
    /// marks the report as partial.
    async fn count_versions(&self, mut report: LockReport) -> Result<LockReport, LockError> {
        let mut listing = HistoryListing::below(self.store, &REPOSITORY_DIRECTORIES)?;
        for _ in 0..COUNTED_PAGES_MAX {
            let Some(page) = self.next_objects(&mut listing).await? else { return Ok(report) };
            for version in page.iter().flat_map(|history| &history.versions) {
                report.objects += 1;
                report.bytes = report.bytes.saturating_add(version.size);
            }
        }
        Ok(LockReport { is_partial: true, ..report })
    }

    /// Reports when the marker's lock ends. It takes the earliest end of all versions, so that overwriting the marker
    /// does not pass for a renewal.
    async fn read_marker(&self, report: LockReport) -> Result<LockReport, LockError> {
        let until = self.earliest_lock_end(self.versions_of(MARKER).await?).await?;
        Ok(LockReport { marker_until: until, until, objects: 1, ..report })
    }

    /// Reports the earliest end among the locks of the marker and of up to `SAMPLE_OBJECTS` random objects (reservoir
    /// sampling).
    async fn read_sample(&self, report: LockReport) -> Result<LockReport, LockError> {
        let marker = self.read_marker(report).await?;
        let mut sample = Vec::new();
        let mut seen_count: u64 = 0;
        let mut listing = HistoryListing::below(self.store, &REPOSITORY_DIRECTORIES)?;
        while let Some(page) = self.next_objects(&mut listing).await? {
            for history in page {
                // The oldest version is the original, and has the oldest default lock.
                let Some(oldest) = history.versions.into_iter().min_by_key(|version| version.last_modified) else {
                    continue;
                };
                seen_count += 1;
                if sample.len() < SAMPLE_OBJECTS {
                    sample.push(oldest);
                } else if let Some(replaced) = random_index(seen_count).and_then(|index| sample.get_mut(index)) {
                    *replaced = oldest;
                }
            }
        }
        let objects = marker.objects + sample.len() as u64;
        let until = self.earliest_lock_end(sample).await?.min(marker.until);
        Ok(LockReport { until, objects, ..marker })
    }

    /// Extends the locks of all versions of all live objects, and then those of the marker. If any object fails, the
    /// marker is left as it is, and the first error is returned.
    async fn renew(&self, mut report: LockReport) -> Result<LockReport, LockError> {
        let mut failures = Vec::new();
        let mut listing = HistoryListing::below(self.store, &REPOSITORY_DIRECTORIES)?;
        while failures.len() < FAILURES_MAX
            && let Some(page) = self.next_objects(&mut listing).await?
        {
            let mut versions = Vec::new();
            for history in page {
                versions.extend(history.versions);
            }
            let mut results = stream::iter(versions)
                .map(|version| Box::pin(self.extend_lock(version)))
                .buffer_unordered(REQUESTS_MAX);
            while failures.len() < FAILURES_MAX
                && let Some(result) = results.next().await
            {
                report.objects += 1;
                failures.extend(result.err());
            }
        }
        if let Some(error) = failures.into_iter().next() {
            return Err(error);
        }

        for version in self.versions_of(MARKER).await? {
            self.extend_lock(version).await?;
            report.objects += 1;
        }
        let until = Some(self.rule.lock_of_new_upload().until);
        Ok(LockReport { marker_until: until, until, ..report })
    }

    /// Makes the lock of a version last for a full period from the start of the pass.
    async fn extend_lock(&self, version: ObjectVersion) -> Result<(), LockError> {
        // An earlier upload may be from before the rule was set, so its age says nothing about its lock.
        if version.last_modified > self.rule.read_at.plus_secs(1) {
            return Ok(());
        }
        let wanted = self.rule.lock_of_new_upload();
        let mut result = retention::write(self.store, &version, wanted).await;
        if matches!(result, Err(StoreError::Refused { .. })) {
            // The storage refuses to shorten a lock, and to change its mode.
            match retention::read(self.store, &version).await {
                Ok(Some(current)) if current.until >= wanted.until => return Ok(()),
                Ok(Some(current)) if current.is_compliance != wanted.is_compliance => {
                    result =
                        retention::write(self.store, &version, VersionLock { until: wanted.until, ..current }).await;
                }
                _ => {}
            }
        }
        match result {
            Ok(()) | Err(StoreError::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.name_permission(error, "s3:PutObjectRetention")),
        }
    }

    /// The end of the earliest lock. None if a version has no lock, and the end of time if there is no version.
    async fn earliest_lock_end(&self, versions: Vec<ObjectVersion>) -> Result<Option<UnixMillis>, LockError> {
        let mut ends =
            stream::iter(versions).map(|version| Box::pin(self.lock_end(version))).buffer_unordered(REQUESTS_MAX);
        let mut earliest = Some(UnixMillis(u64::MAX));
        while let Some(end) = ends.try_next().await? {
            earliest = earliest.min(end);
        }
        Ok(earliest)
    }

    async fn lock_end(&self, version: ObjectVersion) -> Result<Option<UnixMillis>, LockError> {
        let lock = retention::read(self.store, &version).await;
        Ok(lock.map_err(|error| self.name_permission(error, "s3:GetObjectRetention"))?.map(|retention| retention.until))
    }

    /// The versions of an object that must exist.
    async fn versions_of(&self, path: &str) -> Result<Vec<ObjectVersion>, LockError> {
        let history = HistoryListing::of_object(self.store, path).await;
        let history = history.map_err(|error| self.name_permission(error, "s3:ListBucketVersions"))?;
        if history.is_live() { Ok(history.versions) } else { Err(StoreError::NotFound { what: path.into() }.into()) }
    }

    /// The objects on the next page that are ours and not deleted. A bucket may hold the files of others too.
    async fn next_objects(&self, listing: &mut HistoryListing<'_>) -> Result<Option<Vec<ObjectHistory>>, LockError> {
        let mut page =
            listing.next_page().await.map_err(|error| self.name_permission(error, "s3:ListBucketVersions"))?;
        if let Some(page) = &mut page {
            page.retain(|history| {
                history.is_live() && is_safe_object_path(&history.key) && object_name(&history.key).is_some()
            });
        }
        Ok(page)
    }

    fn name_permission(&self, error: StoreError, permission: &'static str) -> LockError {
        name_permission(error, permission, Some(self.rule.days))
    }
}

/// A random number below `count`.
fn random_index(count: u64) -> Option<usize> {
    usize::try_from(u64::from_le_bytes((&OsRandom as &dyn Rng).array()) % count).ok()
}
