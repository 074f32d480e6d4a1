//! The set of index segments that a job may use.

use std::{collections::BTreeSet, fmt, sync::Arc};

use async_trait::async_trait;
use protocol::{
    ids::{ChunkId, ClientId, RepositoryId},
    names::ObjectName,
    replicated::{SharedSegment, SnapshotRecord, View},
};

use crate::error::RepoError;

/// Where rows may be that none of the segments named at first has. Only for reading.
#[async_trait]
pub trait FallbackIndex: fmt::Debug + Send + Sync {
    /// The client's own segments that published ones have replaced: they lie in the storage
    /// still, and have the same rows. Asked for once.
    async fn names(&self) -> Result<Vec<ObjectName>, RepoError>;

    /// Segments published since this was last asked, or since the first ones were named. If
    /// there are none, it can `wait` a while for some.
    ///
    /// Not every row is published at every moment: a cluster that was rebuilt, or has lost a
    /// published segment, makes them again one by one.
    async fn published(&self, wait: bool) -> Result<Vec<SharedSegment>, RepoError>;

    /// All packs of the domain, the newest first, whose own tables are asked about what is in
    /// no segment. None, where somebody sees to it that every chunk comes to be in one.
    async fn packs(&self) -> Result<Vec<ListedPack>, RepoError> {
        Ok(Vec::new())
    }
}

/// A pack of which nothing is known but that it is there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedPack {
    /// Its name.
    pub name: ObjectName,
    /// Its length in bytes.
    pub len: u64,
}

/// Names of index segments, and of what they must not be believed about.
#[derive(Debug, Clone, Default)]
pub struct Segments {
    /// The client's own, oldest first.
    pub own: Vec<ObjectName>,
    /// Published ones.
    pub shared: Vec<SharedSegment>,
    /// Objects that are never to be used.
    pub doubted: BTreeSet<ObjectName>,
    /// Whether they are used after all where nothing else is left: to read, not to build upon.
    pub last_resort: bool,
    /// What is asked when all of them lack a chunk.
    pub fallback_index: Option<Arc<dyn FallbackIndex>>,
}

impl Segments {
    /// What a lease may reuse.
    pub fn of_view(view: &View) -> Self {
        let doubted = view.doubted.iter().map(|doubted| doubted.name).collect();
        Self { own: view.own.clone(), shared: view.shared.clone(), doubted, last_resort: false, fallback_index: None }
    }

    /// To read by, not to build upon: whatever may have the bytes is tried.
    pub fn reading(self, fallback_index: Arc<dyn FallbackIndex>) -> Self {
        Self { last_resort: true, fallback_index: Some(fallback_index), ..self }
    }

    /// Whether these include every segment of `earlier`.
    pub fn includes(&self, earlier: &Self) -> bool {
        earlier.names().is_subset(&self.names())
    }

    fn names(&self) -> BTreeSet<ObjectName> {
        self.own.iter().copied().chain(self.shared.iter().map(|segment| segment.name)).collect()
    }

    /// What a client's snapshots in one repository wrote.
    pub fn of_snapshots(snapshots: &[SnapshotRecord], client: &ClientId, repository: &RepositoryId) -> Self {
        let mine = snapshots.iter().filter(|snapshot| snapshot.client == *client && snapshot.repository == *repository);
        Self { own: mine.flat_map(|snapshot| snapshot.commit.segments.iter().copied()).collect(), ..Self::default() }
    }
}

/// Where a segment comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The client wrote it.
    Own,
    /// A publisher published it for this client alone.
    Private,
    /// A publisher published it for the whole domain.
    Shared,
}

/// A segment that may be asked.
#[derive(Debug, Clone, Copy)]
pub(super) struct Named {
    pub name: ObjectName,
    pub origin: Origin,
    first: u32,
    last: u32,
}

impl Named {
    pub fn own(name: ObjectName) -> Self {
        Self { name, origin: Origin::Own, first: 0, last: u32::MAX }
    }

    pub fn shared(segment: &SharedSegment) -> Self {
        let origin = if segment.private { Origin::Private } else { Origin::Shared };
        Self { name: segment.name, origin, first: segment.first, last: segment.last }
    }

    /// Whether it is worth asking about this chunk.
    pub fn may_have(&self, id: &ChunkId) -> bool {
        (self.first..=self.last).contains(&id.leading())
    }
}
