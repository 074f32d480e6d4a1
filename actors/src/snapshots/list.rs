//! The list of a client's snapshots, each with its manifest and state.

use control::snapshots::DataState;
use protocol::replicated::SnapshotRecord;
use repo::{RepoError, Snapshot};

use crate::client::Reader;

/// One snapshot of a listing.
#[derive(Debug)]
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
    pub data: DataState,
}

/// Describes `snapshots`, the result of [`Reader::snapshots`], followed by the `uncommitted` ones that a storage shows.
///
/// A snapshot whose manifest cannot be read is listed with its error.
pub async fn list(
    reader: &mut dyn Reader,
    snapshots: &[SnapshotRecord],
    uncommitted: &[SnapshotRecord],
) -> Result<Vec<ListedSnapshot>, RepoError> {
    let records = [snapshots, uncommitted].concat();
    let contents = reader.show_all(&records).await?;
    let (attests, is_shared) = (reader.attests().await, reader.is_shared());
    let listed = records.into_iter().zip(contents).map(|(record, contents)| ListedSnapshot {
        is_committed: !uncommitted.iter().any(|other| other.id == record.id),
        is_own: !is_shared || reader.made(&record),
        data: DataState::of(&record, &attests),
        record,
        contents,
    });
    Ok(listed.collect())
}
