//! Finds a domain's index segments and packs by listing the storage.
//!
//! Only the ledger knows which segments are valid. Reading does not depend on that: every chunk is verified against its
//! id, so a wrong row only costs a request.

use std::{
    collections::BTreeSet,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use protocol::{
    ids::DomainId,
    names::{ObjectKey, ObjectName},
    replicated::SharedSegment,
};
use repo::{FallbackIndex, ListedPack, RepoError};

use super::objects::StoredObjects;

/// A domain's index segments and packs, listed when they are first asked for.
pub struct ListedIndex {
    objects: Arc<StoredObjects>,
    domain: DomainId,
    /// Segments that are asked before all others.
    preferred_segments: BTreeSet<ObjectName>,
    /// Whether the segments have been listed and returned.
    is_listed: AtomicBool,
}

impl ListedIndex {
    /// `preferred_segments` names the snapshot's own segments, which most likely have its chunks.
    pub fn new(objects: Arc<StoredObjects>, domain: DomainId, preferred_segments: Vec<ObjectName>) -> Self {
        Self {
            objects,
            domain,
            preferred_segments: preferred_segments.into_iter().collect(),
            is_listed: AtomicBool::new(false),
        }
    }

    async fn list(&self, what: &str) -> Result<Vec<(ObjectName, u64)>, RepoError> {
        let listed = self.objects.list(&format!("domain/{}/{what}", self.domain)).await?;
        let named = |(path, len): (String, u64)| Some((path.parse::<ObjectKey>().ok()?.name, len));
        Ok(listed.into_iter().filter_map(named).collect())
    }
}

impl fmt::Debug for ListedIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Listing({:?})", self.domain)
    }
}

/// A segment's search priority, highest first.
fn search_priority(
    preferred_segments: &BTreeSet<ObjectName>,
    name: &ObjectName,
    len: u64,
) -> (bool, bool, Option<u32>, ObjectName) {
    (preferred_segments.contains(name), name.lease.is_claim(), len.checked_ilog2(), *name)
}

#[env::boxed]
impl FallbackIndex for ListedIndex {
    async fn replaced_segments(&self) -> Result<Vec<ObjectName>, RepoError> {
        Ok(Vec::new())
    }

    /// Returns all segments, once. Published ones precede clients' own, which may be unvalidated. Larger ones come
    /// first because they result from merges; among similar sizes, the newest.
    async fn newly_published(&self, _: bool) -> Result<Vec<SharedSegment>, RepoError> {
        if self.is_listed.load(Relaxed) {
            return Ok(Vec::new());
        }
        let mut listed = self.list("index").await?;
        self.is_listed.store(true, Relaxed);
        listed.sort_by_key(|(name, len)| std::cmp::Reverse(search_priority(&self.preferred_segments, name, *len)));
        let segment = |(name, _)| SharedSegment { name, first: 0, last: u32::MAX, private: true };
        Ok(listed.into_iter().map(segment).collect())
    }

    async fn list_packs(&self) -> Result<Vec<ListedPack>, RepoError> {
        tracing::warn!("a chunk is in no readable index segment; searching the table of contents of every pack");
        let mut packs = self.list("pack").await?;
        packs.sort_unstable_by_key(|(name, _)| std::cmp::Reverse(*name));
        Ok(packs.into_iter().map(|(name, len)| ListedPack { name, len }).collect())
    }
}

#[cfg(test)]
mod tests {
    use protocol::ids::{LeaseId, Sha256};

    use super::*;

    /// A member can store any number of large segments that lead everybody astray.
    #[test]
    fn client_segments_rank_below_published_ones() {
        let name = |index| ObjectName { lease: LeaseId { incarnation: 1, index }, hash: Sha256([1; 32]) };
        let own = name(1 << 16);
        let published = ObjectName { lease: name(2 << 16).lease.of_claim(), ..name(0) };
        let rank = |name, len| search_priority(&BTreeSet::from([own]), &name, len);
        assert!(rank(own, 10) > rank(published, 1 << 20));
        assert!(rank(published, 10) > rank(name(9 << 16), 1 << 20));
        assert!(rank(name(3 << 16), 1 << 20) > rank(name(9 << 16), 10), "where others were merged into");
    }
}
