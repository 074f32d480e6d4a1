//! Finds chunks whose index segment is lost or not published yet.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use actors_net::link::ClusterLink;
use env::Clock;
use protocol::{
    ids::{ClientId, RepositoryId},
    names::ObjectName,
    replicated::{SharedSegment, SnapshotRecord, View},
    wire,
};
use repo::{IndexSegments, RepoError};

/// The approximate interval at which orchestrators publish index segments.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// The number of polls for new index segments before a chunk is considered lost.
const PUBLISH_POLLS_MAX: u32 = 20;

/// Supplies more index segments when a reader's segments lack a chunk.
pub(crate) struct LedgerFallbackIndex {
    link: ClusterLink,
    clock: Arc<dyn Clock>,
    client: ClientId,
    repository: RepositoryId,
    /// The published segments that the reader already has.
    known_segments: Mutex<BTreeSet<ObjectName>>,
}

impl LedgerFallbackIndex {
    pub fn new(link: ClusterLink, clock: Arc<dyn Clock>, snapshot: &SnapshotRecord, view: &View) -> Self {
        let known_segments = Mutex::new(view.shared.iter().map(|segment| segment.name).collect());
        Self { link, clock, client: snapshot.client, repository: snapshot.repository, known_segments }
    }

    /// The index of a reader that has no segments yet.
    pub fn without_view(link: ClusterLink, clock: Arc<dyn Clock>, snapshot: &SnapshotRecord) -> Self {
        Self { link, clock, client: snapshot.client, repository: snapshot.repository, known_segments: Mutex::default() }
    }

    async fn fetch_new_segments(&self) -> Result<Vec<SharedSegment>, RepoError> {
        let view = self.link.call(wire::GetView { repository: self.repository }).await?;
        let mut known_segments = self.known_segments.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(view.shared.into_iter().filter(|segment| known_segments.insert(segment.name)).collect())
    }
}

impl std::fmt::Debug for LedgerFallbackIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "FallbackIndex({:?})", self.client)
    }
}

#[env::boxed]
impl repo::FallbackIndex for LedgerFallbackIndex {
    async fn replaced_segments(&self) -> Result<Vec<ObjectName>, RepoError> {
        let page =
            |last: Option<&SnapshotRecord>| wire::ListSnapshots { client: None, after: last.map(|last| last.id) };
        let all = self.link.list_all_pages(page).await?;
        Ok(IndexSegments::of_snapshots(&all, &self.client, &self.repository).own)
    }

    async fn newly_published(&self, wait: bool) -> Result<Vec<SharedSegment>, RepoError> {
        for poll in 0..PUBLISH_POLLS_MAX {
            let segments = self.fetch_new_segments().await?;
            if !segments.is_empty() || !wait {
                return Ok(segments);
            }
            if poll == 0 {
                probe::sometimes("a chunk is waited for that is in no index segment yet");
                tracing::warn!(
                    "a chunk is in no index segment; waiting, because the orchestrators may be reindexing it"
                );
            }
            self.clock.sleep(PUBLISH_INTERVAL).await;
        }
        Ok(Vec::new())
    }
}
