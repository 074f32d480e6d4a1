//! Finds chunks whose index segment is lost or not published yet.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use actors_net::link::Link;
use env::Clock;
use protocol::{
    ids::{ClientId, RepositoryId},
    names::ObjectName,
    replicated::{SharedSegment, SnapshotRecord, View},
    wire,
};
use repo::{RepoError, Segments};

/// The approximate interval at which orchestrators publish index segments.
const PUBLISHED_INTERVAL: Duration = Duration::from_secs(1);
/// The number of polls for new index segments before a chunk is considered lost.
const PUBLISHED_POLLS: u32 = 20;

/// Supplies more index segments when a reader's segments lack a chunk.
pub(crate) struct FallbackIndex {
    link: Link,
    clock: Arc<dyn Clock>,
    client: ClientId,
    repository: RepositoryId,
    /// The published segments that the reader already has.
    known: Mutex<BTreeSet<ObjectName>>,
}

impl FallbackIndex {
    pub fn new(link: Link, clock: Arc<dyn Clock>, snapshot: &SnapshotRecord, view: &View) -> Self {
        let known_segments = Mutex::new(view.shared.iter().map(|segment| segment.name).collect());
        Self { link, clock, client: snapshot.client, repository: snapshot.repository, known: known_segments }
    }

    /// The index of a reader that has no segments yet.
    pub fn without_view(link: Link, clock: Arc<dyn Clock>, snapshot: &SnapshotRecord) -> Self {
        Self { link, clock, client: snapshot.client, repository: snapshot.repository, known: Mutex::default() }
    }

    async fn fetch_new_segments(&self) -> Result<Vec<SharedSegment>, RepoError> {
        let view = self.link.call(wire::GetView { repository: self.repository }).await?;
        let mut known_segments = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(view.shared.into_iter().filter(|segment| known_segments.insert(segment.name)).collect())
    }
}

impl std::fmt::Debug for FallbackIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "FallbackIndex({:?})", self.client)
    }
}

#[env::boxed]
impl repo::FallbackIndex for FallbackIndex {
    async fn names(&self) -> Result<Vec<ObjectName>, RepoError> {
        let page =
            |last: Option<&SnapshotRecord>| wire::ListSnapshots { client: None, after: last.map(|last| last.id) };
        let all = self.link.list(page).await?;
        Ok(Segments::of_snapshots(&all, &self.client, &self.repository).own)
    }

    async fn published(&self, wait: bool) -> Result<Vec<SharedSegment>, RepoError> {
        for poll in 0..PUBLISHED_POLLS {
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
            self.clock.sleep(PUBLISHED_INTERVAL).await;
        }
        Ok(Vec::new())
    }
}
