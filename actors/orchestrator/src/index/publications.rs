//! Writes and publishes the validated rows of clients' segments. Among strangers each member has a publication of its
//! own, and several are written at once.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use protocol::{failure::Failure, ids::ClientId, names::ObjectName};

use super::{
    heads::SegmentHeads,
    run_writer::IndexRunWriter,
    share_packs::share_packs,
    store::{IndexLocation, IndexPublisher},
};

/// Publications that are written at the same time.
const WRITES_IN_FLIGHT: usize = 8;

/// The valid rows of some segments, which become one publication.
#[derive(Default)]
pub struct ValidatedRows {
    pub rows: Vec<IndexLocation>,
    /// The segments that the publication replaces.
    pub covers_own: Vec<(ClientId, ObjectName)>,
}

impl ValidatedRows {
    /// Whether the two have a chunk in common. The rows of `other` are sorted.
    fn overlaps(&self, other: &Self) -> bool {
        self.rows.iter().any(|row| other.rows.binary_search_by_key(&row.id, |theirs| theirs.id).is_ok())
    }
}

/// The only client that may use a publication, or `None` for all members.
type PublicationScope = Option<ClientId>;

/// Publishes the rows of each scope.
pub async fn publish(
    publisher: &IndexPublisher,
    all: BTreeMap<PublicationScope, ValidatedRows>,
    heads: &SegmentHeads,
) -> Result<(), Failure> {
    if all.keys().any(Option::is_some) {
        heads.retain_published(publisher);
    }
    let mut ready: Vec<(PublicationScope, ValidatedRows)> = Vec::new();
    for (scope, ValidatedRows { rows, covers_own }) in all {
        let validated = ValidatedRows { rows: publisher.run_blocking(move || sorted(rows)).await, covers_own };
        // Members find their common chunks only in published segments.
        let must_wait = ready.iter().any(|(_, earlier)| validated.overlaps(earlier));
        if must_wait || ready.len() == WRITES_IN_FLIGHT {
            write_all(publisher, std::mem::take(&mut ready)).await?;
        }
        if let Some(client) = scope
            && let Err(failure) = share_packs(publisher, client, &validated.rows, heads).await
        {
            // One member's failure must not cancel the publications of those before it.
            return write_all(publisher, ready).await.and(Err(failure));
        }
        ready.push((scope, validated));
    }
    write_all(publisher, ready).await
}

fn sorted(mut rows: Vec<IndexLocation>) -> Vec<IndexLocation> {
    rows.sort_unstable();
    rows
}

/// Writes and publishes these publications concurrently. One that fails does not cancel the others.
async fn write_all(publisher: &IndexPublisher, all: Vec<(PublicationScope, ValidatedRows)>) -> Result<(), Failure> {
    let writes = all.into_iter().map(|(scope, validated)| write_publication(publisher, scope, validated));
    join_all(writes).await.into_iter().collect()
}

async fn write_publication(
    publisher: &IndexPublisher,
    scope: PublicationScope,
    validated: ValidatedRows,
) -> Result<(), Failure> {
    let mut writer = IndexRunWriter::new(publisher);
    for row in validated.rows {
        writer.push(row).await?;
    }
    let mut publication = publisher.new_publication(scope);
    publication.covers_own = validated.covers_own;
    publication.segments = writer.finish().await?;
    publisher.publish(publication).await
}
