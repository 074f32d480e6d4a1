//! Merges sorted runs of index segments into one.
//!
//! One segment of each run is in memory at a time, and the one that is being
//! written: 25 MiB each at the very most.

use std::{collections::BTreeSet, vec};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use protocol::{failure::Failure, ids::ClientId, names::ObjectName, replicated::Suspect};

use super::{
    run_writer::IndexRunWriter,
    store::{DomainStore, IndexLocation, IndexPublisher, ObjectRead, READS_IN_FLIGHT, WholeSegment},
};

/// The number of rows to merge before yielding.
const ROWS_PER_YIELD: usize = 4096;

/// Merges these runs into one, and publishes it as their replacement.
pub async fn merge_runs(
    publisher: &IndexPublisher,
    scope: Option<ClientId>,
    runs: Vec<Vec<ObjectName>>,
) -> Result<(), Failure> {
    merge_without(publisher, scope, runs, &BTreeSet::new()).await
}

/// Merges these runs into one without the rows of `packs`, and publishes it as their replacement. If a segment is
/// missing or damaged, it marks that as suspect and publishes nothing.
pub async fn merge_without(
    publisher: &IndexPublisher,
    scope: Option<ClientId>,
    runs: Vec<Vec<ObjectName>>,
    packs: &BTreeSet<ObjectName>,
) -> Result<(), Failure> {
    probe::sometimes("index segments are merged");
    let covers = runs.concat();
    let opening = stream::iter(runs).map(|run| RunCursor::begin(publisher, run)).buffered(READS_IN_FLIGHT);
    let (mut cursors, lost): (Vec<RunCursor>, Vec<Vec<Suspect>>) = opening.try_collect().await?;
    let mut lost = lost.concat();
    let mut writer = IndexRunWriter::new(publisher);
    let mut rows_merged = 0;
    while lost.is_empty()
        && let Some(smallest) =
            cursors.iter_mut().filter(|cursor| cursor.location.is_some()).min_by_key(|cursor| cursor.location)
    {
        if let Some(location) = smallest.location.filter(|location| !packs.contains(&location.pack.name)) {
            writer.push(location).await?;
        }
        smallest.advance(publisher, &mut lost).await?;
        rows_merged += 1;
        if rows_merged % ROWS_PER_YIELD == 0 {
            tokio::task::yield_now().await;
        }
    }
    if !lost.is_empty() {
        // The segments written so far stay unpublished. The rows of a suspect segment are indexed again.
        return publisher.mark_suspect(&lost).await;
    }
    let mut publication = publisher.new_publication(scope);
    publication.segments = writer.finish().await?;
    publication.covers = covers;
    publisher.publish(publication).await
}

/// A position in a run.
struct RunCursor {
    unread_segments: vec::IntoIter<ObjectName>,
    current_segment: Option<(WholeSegment, usize)>,
    rows: vec::IntoIter<IndexLocation>,
    location: Option<IndexLocation>,
}

impl RunCursor {
    /// Returns a cursor at the first row, and the segments before it that cannot be read.
    async fn begin(store: &DomainStore, run: Vec<ObjectName>) -> Result<(Self, Vec<Suspect>), Failure> {
        let mut cursor = Self {
            unread_segments: run.into_iter(),
            current_segment: None,
            rows: Vec::new().into_iter(),
            location: None,
        };
        let mut lost = Vec::new();
        cursor.advance(store, &mut lost).await?;
        Ok((cursor, lost))
    }

    /// Goes to the next row. A segment that cannot be read is added to `lost`.
    async fn advance(&mut self, store: &DomainStore, lost: &mut Vec<Suspect>) -> Result<(), Failure> {
        loop {
            if let Some(location) = self.rows.next() {
                if self.location.is_some_and(|last| last.id > location.id) {
                    return Err(Failure::internal("the index segments of a sorted run are out of order"));
                }
                self.location = Some(location);
                return Ok(());
            }
            match self.current_segment.take() {
                Some((whole, block)) if block < whole.block_count() => {
                    // The segment's hash was verified, and this program wrote it.
                    self.rows = whole.block_locations(block)?.into_iter();
                    self.current_segment = Some((whole, block + 1));
                }
                _ => {
                    let Some(name) = self.unread_segments.next() else {
                        self.location = None;
                        return Ok(());
                    };
                    match store.read_verified(store.segment_key(name)).await? {
                        ObjectRead::Sound(bytes) => {
                            self.current_segment = Some((WholeSegment::open(bytes, &store.index_keys)?, 0))
                        }
                        ObjectRead::Bad { suspect, reason } => {
                            tracing::warn!(segment = %name, reason, "a published index segment is suspect");
                            lost.push(suspect);
                        }
                    }
                }
            }
        }
    }
}
