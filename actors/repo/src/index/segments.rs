//! The set of index segments that a run may use.

use std::{collections::BTreeSet, fmt, sync::Arc};

use protocol::{
    ids::{ClientId, RepositoryId},
    names::ObjectName,
    replicated::{SharedSegment, SnapshotRecord, View},
};

use crate::error::RepoError;

/// Further sources for chunks that the initial segments lack. Only read-only runs use it.
#[env::boxed]
pub trait FallbackIndex: fmt::Debug + Send + Sync {
    /// The client's own segments that published ones have replaced but that are still stored. Called once.
    async fn replaced_segments(&self) -> Result<Vec<ObjectName>, RepoError>;

    /// The segments published since the last call or the start of the run. With `wait`, it waits a while for some.
    ///
    /// The index can be temporarily incomplete while a cluster republishes it after a rebuild or the loss of a segment.
    async fn newly_published(&self, wait: bool) -> Result<Vec<SharedSegment>, RepoError>;

    /// The segments of the storage's copies, unless `newly_published` or an earlier call has returned them. A copy that
    /// has missed a prune holds chunks in packs that the primary's index no longer names.
    async fn segments_of_copies(&self) -> Result<Vec<SharedSegment>, RepoError> {
        Ok(Vec::new())
    }

    /// All packs of the domain, newest first, whose tables are searched for unindexed chunks. Empty if orchestrators
    /// maintain the index.
    async fn list_packs(&self) -> Result<Vec<ListedPack>, RepoError> {
        Ok(Vec::new())
    }
}

/// A pack known only from the storage's listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedPack {
    /// Its name.
    pub name: ObjectName,
    /// Its length in bytes.
    pub len: u64,
}

/// The index segments that a run may use, and the objects that it must avoid.
#[derive(Debug, Clone, Default)]
pub struct IndexSegments {
    /// The client's own, oldest first.
    pub own: Vec<ObjectName>,
    /// Published ones.
    pub shared: Vec<SharedSegment>,
    /// The suspect objects.
    pub suspects: BTreeSet<ObjectName>,
    /// Whether to use suspect objects when there is no other copy. Only for read-only runs.
    pub may_use_suspects: bool,
    /// Consulted when no segment has a chunk.
    pub fallback_index: Option<Arc<dyn FallbackIndex>>,
}

impl IndexSegments {
    /// The segments that a lease may reuse.
    pub fn of_view(view: &View) -> Self {
        let suspects = view.suspects.iter().map(|suspect| suspect.name).collect();
        Self {
            own: view.own.clone(),
            shared: view.shared.clone(),
            suspects,
            may_use_suspects: false,
            fallback_index: None,
        }
    }

    /// Enables the fallbacks of a read-only run, which tries every possible copy.
    pub fn with_read_fallbacks(self, fallback_index: Arc<dyn FallbackIndex>) -> Self {
        Self { may_use_suspects: true, fallback_index: Some(fallback_index), ..self }
    }

    /// Whether these include every segment of `earlier`.
    pub fn includes(&self, earlier: &Self) -> bool {
        earlier.names().is_subset(&self.names())
    }

    fn names(&self) -> BTreeSet<ObjectName> {
        self.own.iter().copied().chain(self.shared.iter().map(|segment| segment.name)).collect()
    }

    /// The segments that a client's snapshots in one repository wrote.
    pub fn of_snapshots(snapshots: &[SnapshotRecord], client: &ClientId, repository: &RepositoryId) -> Self {
        let own_snapshots =
            snapshots.iter().filter(|snapshot| snapshot.client == *client && snapshot.repository == *repository);
        Self {
            own: own_snapshots.flat_map(|snapshot| snapshot.commit.segments.iter().copied()).collect(),
            ..Self::default()
        }
    }
}

/// The source of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SegmentOrigin {
    /// The client wrote it.
    Own,
    /// A publisher published it for this client alone.
    Private,
    /// A publisher published it for the whole domain.
    Shared,
}

/// A segment's name, origin and range of chunk ids.
#[derive(Debug, Clone, Copy)]
pub(super) struct ListedSegment {
    pub name: ObjectName,
    pub origin: SegmentOrigin,
    pub first_id_prefix: u32,
    pub last_id_prefix: u32,
}

impl ListedSegment {
    pub fn own(name: ObjectName) -> Self {
        Self { name, origin: SegmentOrigin::Own, first_id_prefix: 0, last_id_prefix: u32::MAX }
    }

    pub fn shared(segment: &SharedSegment) -> Self {
        let origin = if segment.private { SegmentOrigin::Private } else { SegmentOrigin::Shared };
        Self { name: segment.name, origin, first_id_prefix: segment.first, last_id_prefix: segment.last }
    }
}
