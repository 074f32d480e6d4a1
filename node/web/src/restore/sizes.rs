//! The sizes of the folders on a page, and the listing of a folder by size.

use std::time::Duration;

use protocol::format::tree::{Directory, Entry, EntryContent};
use repo::{DirectorySize, DirectoryStream, LargestItems, RepoError, RepoErrorKind, SnapshotView};

use super::RestorePagesState;

/// The time for which a page in the order of names waits for sizes. The work is kept for the next page.
const MEASURE_TIMEOUT: Duration = Duration::from_millis(1500);

/// The largest entries of a folder.
#[derive(Default)]
pub(super) struct EntriesBySize {
    /// Each with its size if it is a folder, largest first.
    pub(super) entries: Vec<(Entry, Option<DirectorySize>)>,
    /// The number of smaller entries.
    pub(super) omitted: u64,
    pub(super) damage: Option<RepoError>,
}

/// The size of each entry that is a folder and can be measured quickly.
pub(super) async fn measure_briefly(
    state: &RestorePagesState,
    view: &SnapshotView,
    entries: &[Entry],
) -> Vec<Option<DirectorySize>> {
    let mut measured = vec![None; entries.len()];
    let measure = async {
        let mut sizes = state.folder_sizes.lock().await;
        for (entry, size) in entries.iter().zip(&mut measured) {
            // The folder can be shown without sizes, also while the storage does not answer.
            let Ok(folder_size) = sizes.size_of_directory(view, entry).await else { return };
            *size = folder_size;
        }
    };
    let _ = tokio::time::timeout(MEASURE_TIMEOUT, measure).await;
    measured
}

/// Measures all entries of a folder, and returns up to `limit` of them.
pub(super) async fn largest_entries(
    state: &RestorePagesState,
    view: &SnapshotView,
    folder: Directory,
    limit: usize,
) -> Result<EntriesBySize, RepoError> {
    let mut sizes = state.folder_sizes.lock().await;
    let mut largest = LargestItems::new(limit);
    let mut damage = None;
    let mut stream = DirectoryStream::new(folder);
    loop {
        match stream.next(&view.trees).await {
            Ok(Some(entry)) => {
                let size = sizes.size_of_directory(view, &entry).await?;
                let len = if let EntryContent::File { len, .. } = entry.what { len } else { 0 };
                largest.offer(size.map_or(len, |size| size.bytes), (entry, size));
            }
            Ok(None) => {
                return Ok(EntriesBySize { omitted: largest.dropped_count(), entries: largest.into_sorted(), damage });
            }
            Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {
                damage = Some(error)
            }
            Err(error) => return Err(error),
        }
    }
}
