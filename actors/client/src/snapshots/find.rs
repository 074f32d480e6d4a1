//! Searches through all snapshots of a [`SnapshotCatalog`], by name or for the versions of one path.

use protocol::{
    format::tree::Entry,
    ids::SnapshotId,
    path::{Path, PathBuf},
};
use repo::{CancellationToken, FoundPath, NamePattern, PathVersion, RepoError, SnapshotSearch};

use super::{ListedSnapshot, SnapshotCatalog, SnapshotListing};

/// Receives each matching path as soon as it is found, with the newest snapshot that has it and its entry there.
type MatchVisitor<'a> = dyn FnMut(SnapshotId, &Path, &Entry) + Send + 'a;

/// The result of [`find`] or [`versions`].
#[derive(Debug)]
pub struct SearchResults {
    /// The snapshots that were searched, oldest first. [`PathVersion::snapshots`] holds positions in this list.
    pub listing: SnapshotListing,
    /// The matching paths in order, each with its distinct versions, newest first.
    pub paths: Vec<FoundPath>,
    /// Whether more paths match than the limit allows. The versions of those in `paths` are still complete.
    pub is_truncated: bool,
    /// The snapshots and directories that could not be searched.
    pub unreadable: Vec<UnsearchedPath>,
}

/// A directory, or a whole snapshot, that could not be searched.
#[derive(Debug)]
pub struct UnsearchedPath {
    /// The newest snapshot that is affected.
    pub snapshot: SnapshotId,
    /// The directory, which is `/` for a whole snapshot.
    pub path: PathBuf,
    /// The reason.
    pub error: RepoError,
}

impl SearchResults {
    /// The snapshots that contain a version, oldest first.
    pub fn snapshots_of<'a>(&'a self, version: &'a PathVersion) -> impl DoubleEndedIterator<Item = &'a ListedSnapshot> {
        version.snapshots.iter().filter_map(|position| self.listing.get(position))
    }

    /// The snapshot to restore a version from: the newest complete one of this machine, or else the newest.
    pub fn snapshot_to_restore<'a>(&'a self, version: &'a PathVersion) -> Option<&'a ListedSnapshot> {
        self.snapshots_of(version)
            .rfind(|listed| listed.can_be_latest())
            .or_else(|| self.snapshots_of(version).next_back())
    }
}

/// Finds up to `limit` paths that match `pattern`, at or below the absolute path `under`, in all snapshots.
///
/// Newer snapshots are searched first, so the limit favors their paths. All states of a directory count as one version.
#[env::boxed]
pub async fn find(
    catalog: &SnapshotCatalog,
    pattern: NamePattern,
    under: &Path,
    limit: usize,
    on_match: &mut MatchVisitor<'_>,
    cancel: &CancellationToken,
) -> Result<SearchResults, RepoError> {
    search_until_cancelled(catalog, SnapshotSearch::by_pattern(pattern, under, limit)?, on_match, cancel).await
}

/// Finds the distinct versions of the absolute `path` in all snapshots. The result has one path, or none.
#[env::boxed]
pub async fn versions(
    catalog: &SnapshotCatalog,
    path: &Path,
    cancel: &CancellationToken,
) -> Result<SearchResults, RepoError> {
    search_until_cancelled(catalog, SnapshotSearch::by_path(path)?, &mut |_, _, _| {}, cancel).await
}

async fn search_until_cancelled(
    catalog: &SnapshotCatalog,
    search: SnapshotSearch,
    on_match: &mut MatchVisitor<'_>,
    cancel: &CancellationToken,
) -> Result<SearchResults, RepoError> {
    let searched = cancel.run_until_cancelled(Box::pin(search_all(catalog, search, on_match))).await;
    searched.unwrap_or_else(|| Err(RepoError::cancelled()))
}

async fn search_all(
    catalog: &SnapshotCatalog,
    mut search: SnapshotSearch,
    on_match: &mut MatchVisitor<'_>,
) -> Result<SearchResults, RepoError> {
    let listing = catalog.snapshots();
    let mut unreadable = Vec::new();
    for position in (0..listing.len()).rev() {
        let ListedSnapshot { record, contents, .. } = &listing[position];
        let failures = match contents {
            Ok(snapshot) => {
                let view = catalog.view(record).await?;
                search
                    .search_snapshot(&view, snapshot, position, &mut |path, entry| on_match(record.id, path, entry))
                    .await?
            }
            Err(error) => vec![(PathBuf::from("/"), error.clone())],
        };
        unreadable.extend(failures.into_iter().map(|(path, error)| UnsearchedPath {
            snapshot: record.id,
            path,
            error,
        }));
    }
    Ok(SearchResults { listing, is_truncated: search.is_truncated(), paths: search.finish(), unreadable })
}
