//! The list of a client's snapshots, each with its manifest and state.

use control::snapshots::{DataState, SnapshotFilter};
use protocol::replicated::SnapshotRecord;
use repo::{RepoError, Snapshot};

use crate::SnapshotReader;

/// One snapshot of a listing.
#[derive(Debug, Clone)]
pub struct ListedSnapshot {
    /// The ledger's record.
    pub record: SnapshotRecord,
    /// The commit and the manifest, or the reason why they cannot be read.
    pub contents: Result<Snapshot, RepoError>,
    /// False for a commit that reached the storage and that the orchestrators never accepted.
    pub is_committed: bool,
    /// False if a clone of this machine created the snapshot.
    pub is_own: bool,
    /// The presence of its data in the storage.
    pub data_state: DataState,
}

impl ListedSnapshot {
    /// Whether `latest` can mean this snapshot: it is complete, committed, and not a clone's.
    pub fn can_be_latest(&self) -> bool {
        self.record.commit.complete && self.is_committed && self.is_own
    }
}

/// Describes `snapshots`, the result of [`SnapshotReader::snapshots`], in the order in which they were taken, followed by the
/// `uncommitted` ones that a storage shows. Snapshots that do not match `filter` are left out.
///
/// A snapshot whose manifest cannot be read is listed with its error, because its tags and sources are unknown.
#[env::boxed]
pub async fn list(
    reader: &mut dyn SnapshotReader,
    snapshots: &[SnapshotRecord],
    uncommitted: &[SnapshotRecord],
    filter: &SnapshotFilter,
) -> Result<Vec<ListedSnapshot>, RepoError> {
    let records = filter.moment().snapshots(snapshots).into_iter().chain(uncommitted);
    let records: Vec<_> = records.filter(|record| filter.accepts_record(record)).cloned().collect();
    let contents = reader.show_all(&records).await?;
    let attests = reader.attests().await;
    let is_shared = reader.has_clone();
    let listed = records.into_iter().zip(contents).map(|(record, contents)| ListedSnapshot {
        is_committed: !uncommitted.iter().any(|other| other.id == record.id),
        is_own: !is_shared || reader.is_own_snapshot(&record),
        data_state: DataState::of(&record, &attests),
        record,
        contents,
    });
    let is_accepted = |listed: &ListedSnapshot| match &listed.contents {
        Ok(snapshot) => filter.accepts_manifest(&snapshot.manifest),
        Err(_) => true,
    };
    Ok(listed.filter(is_accepted).collect())
}
