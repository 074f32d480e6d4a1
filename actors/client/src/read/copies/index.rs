//! Supplies the index segments that copies hold, because the ledger's view names segments that they lack so far.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use actors_net::ClusterLink;
use env::Clock;
use protocol::{
    failure::Failure,
    ids::RepositoryId,
    names::ObjectName,
    record::{Location, Slot},
    replicated::{SharedSegment, SnapshotRecord},
    wire,
};
use repo::{FallbackIndex, RepoError};

use super::{LastOutage, StorageLocations};

/// The time to wait for the listing of a copy that the reader may be able to do without, such as an unplugged disk.
const LISTING_TIMEOUT: Duration = Duration::from_secs(20);
/// The time to wait for the listing of a copy that has just failed a read, while the primary answers.
const OFFLINE_LISTING_TIMEOUT: Duration = Duration::from_secs(2);

/// The segments of a domain in some copies, listed when they are first needed.
pub struct CopyIndex {
    link: ClusterLink,
    clock: Arc<dyn Clock>,
    repository: RepositoryId,
    /// Each copy, with its last outage.
    copies: Vec<(Slot, LastOutage)>,
    /// The snapshot's own segments, which most likely have its chunks.
    preferred_segments: Vec<ObjectName>,
    /// The primary's further segments, unless a copy is read alone.
    primary_index: Option<Arc<dyn FallbackIndex>>,
    primary_outage: LastOutage,
    is_listed: AtomicBool,
}

impl CopyIndex {
    pub fn new(
        locations: &StorageLocations,
        snapshot: &SnapshotRecord,
        copies: &[Location],
        primary: Option<Arc<dyn FallbackIndex>>,
    ) -> Self {
        Self {
            link: locations.link.clone(),
            clock: locations.env.clock.clone(),
            repository: snapshot.repository,
            copies: copies.iter().map(|copy| (copy.slot, locations.copy_outage(copy))).collect(),
            preferred_segments: snapshot.commit.segments.clone(),
            primary_index: primary,
            primary_outage: locations.primary_outage.clone(),
            is_listed: AtomicBool::new(false),
        }
    }

    /// Lists the segments. Published ones precede other clients' own, which nobody has validated.
    async fn list(&self) -> Result<Vec<SharedSegment>, Failure> {
        let repository = self.repository;
        let mut names = Vec::new();
        for &(slot, ref outage) in &self.copies {
            let timeout = listing_timeout(outage, &self.primary_outage, self.clock.monotonic());
            let page = |last: Option<&ObjectName>| wire::ListCopySegments { repository, slot, after: last.copied() };
            let listing = self.link.list_all_pages(page);
            if self.primary_index.is_none() {
                names.extend(listing.await?);
            } else if let Ok(Ok(listed)) = tokio::time::timeout(timeout, listing).await {
                names.extend(listed);
            }
        }
        names.sort_by_key(|name: &ObjectName| {
            std::cmp::Reverse((self.preferred_segments.contains(name), name.lease.is_claim(), *name))
        });
        names.dedup();
        Ok(names.into_iter().map(|name| SharedSegment { name, first: 0, last: u32::MAX, private: true }).collect())
    }
}

/// The timeout for listing a copy. It is short for a copy that has just failed, unless the primary is offline too and
/// the reader therefore depends on the copies.
fn listing_timeout(copy: &LastOutage, primary: &LastOutage, now: Duration) -> Duration {
    if copy.is_recent(now) && !primary.is_recent(now) { OFFLINE_LISTING_TIMEOUT } else { LISTING_TIMEOUT }
}

impl fmt::Debug for CopyIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CopyIndex({:?})", self.copies)
    }
}

#[env::boxed]
impl FallbackIndex for CopyIndex {
    async fn replaced_segments(&self) -> Result<Vec<ObjectName>, RepoError> {
        match &self.primary_index {
            Some(primary) => primary.replaced_segments().await,
            None => Ok(Vec::new()),
        }
    }

    /// Lists the segments in the copies. After one successful listing, it returns none.
    async fn segments_of_copies(&self) -> Result<Vec<SharedSegment>, RepoError> {
        if self.is_listed.load(Relaxed) {
            return Ok(Vec::new());
        }
        let listed = self.list().await?;
        self.is_listed.store(true, Relaxed);
        Ok(listed)
    }

    /// Returns the segments of the copies first if the caller would wait or the primary is offline, and otherwise those
    /// of the primary. An offline primary is asked only if the caller would wait.
    async fn newly_published(&self, wait: bool) -> Result<Vec<SharedSegment>, RepoError> {
        let is_offline = self.primary_index.is_none() || self.primary_outage.is_recent(self.clock.monotonic());
        if wait || is_offline {
            let listed = self.segments_of_copies().await?;
            if !listed.is_empty() {
                return Ok(listed);
            }
        }
        match &self.primary_index {
            Some(primary) if wait || !is_offline => primary.newly_published(wait).await,
            _ => Ok(Vec::new()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offline_copy_is_waited_for_only_if_the_primary_is_offline_too() {
        let [copy, primary] = [LastOutage::default(), LastOutage::default()];
        let now = Duration::from_secs(1);
        assert_eq!(listing_timeout(&copy, &primary, now), LISTING_TIMEOUT);
        copy.record(now);
        assert_eq!(listing_timeout(&copy, &primary, now), OFFLINE_LISTING_TIMEOUT);
        copy.clear();
        assert_eq!(listing_timeout(&copy, &primary, now), LISTING_TIMEOUT);
        copy.record(now);
        primary.record(now);
        assert_eq!(listing_timeout(&copy, &primary, now), LISTING_TIMEOUT);
    }
}
