//! Resolution of a snapshot address to one snapshot.
//!
//! An id prefix is looked up directly. `latest` is resolved in `select_latest`, in three steps: list the candidates,
//! newest first; narrow them by criteria that need the storage; take the first. A new criterion is a field of
//! `SnapshotAddress` and a filter in that function.

use std::path::{Path, PathBuf};

use control::snapshots::{NoMatch, SnapshotAddress, SnapshotRef, find_by_prefix, find_forgotten, latest_candidates};
use protocol::{ids::SnapshotId, replicated::SnapshotRecord, time::UnixMillis};
use repo::{PathSearch, RepoError};

use crate::client::Reader;

/// A fact that the user should know about the resolution of `latest`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// The newest complete snapshot was skipped, because a clone of this machine created it.
    SkippedClone(SnapshotId),
    /// This machine has no record of creating the newest complete snapshot, although no clone is known.
    UnknownOrigin(SnapshotId),
    /// An older snapshot was selected, because the newest does not contain the path.
    PathOnlyInOlder {
        /// The path of the address.
        path: PathBuf,
        /// The snapshot that `latest` means without the path.
        newest: SnapshotId,
        /// The selected snapshot.
        selected: SnapshotId,
        /// The time of the selected snapshot.
        at: UnixMillis,
    },
    /// An older snapshot was selected, because a newer one holds only a part of the path.
    PathPartlyInNewer {
        /// The path of the address.
        path: PathBuf,
        /// The newest snapshot that holds a part of it.
        newer: SnapshotId,
        /// The selected snapshot.
        selected: SnapshotId,
        /// The time of the selected snapshot.
        at: UnixMillis,
    },
}

/// The reason why no snapshot was selected.
#[derive(Debug)]
pub enum SelectError {
    /// No snapshot matches the address.
    NoMatch(NoMatch),
    /// The keys or the index that the search needs could not be obtained.
    Access(RepoError),
    /// The search through the snapshots' trees failed.
    Search(RepoError),
}

impl From<NoMatch> for SelectError {
    fn from(reason: NoMatch) -> Self {
        Self::NoMatch(reason)
    }
}

/// Selects the snapshot that `address` names.
///
/// `snapshots` is the result of [`Reader::snapshots`], so that a caller can resolve many addresses against one listing.
/// The `uncommitted` ones that a storage shows can be selected only by id. `notify` may be called even if the selection
/// then fails. A reader learns of new clones through [`Reader::company`], so call that before resolving `latest`.
pub async fn select(
    reader: &mut dyn Reader,
    snapshots: &[SnapshotRecord],
    uncommitted: &[SnapshotRecord],
    address: &SnapshotAddress,
    notify: &mut (dyn FnMut(Notice) + Send),
) -> Result<SnapshotRecord, SelectError> {
    match &address.snapshot {
        SnapshotRef::Latest => select_latest(reader, snapshots, address, notify).await,
        SnapshotRef::IdPrefix(prefix) => match find_by_prefix(snapshots.iter().chain(uncommitted), prefix) {
            Err(NoMatch::UnknownId(_)) => {
                let forgotten = reader.forgotten().await.unwrap_or_default();
                Ok(find_forgotten(&forgotten, prefix)?.clone())
            }
            found => Ok(found?.clone()),
        },
    }
}

async fn select_latest(
    reader: &mut dyn Reader,
    snapshots: &[SnapshotRecord],
    address: &SnapshotAddress,
    notify: &mut (dyn FnMut(Notice) + Send),
) -> Result<SnapshotRecord, SelectError> {
    let is_shared = reader.is_shared();
    if let Some(newest) = snapshots.iter().rfind(|snapshot| snapshot.commit.complete)
        && !reader.made(newest)
    {
        notify(if is_shared { Notice::SkippedClone(newest.id) } else { Notice::UnknownOrigin(newest.id) });
    }
    // A cloned machine must not get the files of its clone.
    let candidates = latest_candidates(snapshots, |snapshot| !is_shared || reader.made(snapshot))?;
    let newest = *candidates.first().ok_or(NoMatch::NoSnapshots)?;
    let Some(path) = &address.path else { return Ok(newest.clone()) };
    let (first, selected) = search(reader, &candidates, path).await?;
    let path = path.clone();
    if selected.id != first.id {
        notify(Notice::PathPartlyInNewer { path, newer: first.id, selected: selected.id, at: selected.at });
    } else if selected.id != newest.id {
        notify(Notice::PathOnlyInOlder { path, newest: newest.id, selected: selected.id, at: selected.at });
    }
    Ok(selected.clone())
}

/// Returns the first candidate that contains `path`, and the first that backed up all of it, or else the former again.
/// Neighbors with the same keys and repository share one search.
async fn search<'a>(
    reader: &mut dyn Reader,
    candidates: &[&'a SnapshotRecord],
    path: &Path,
) -> Result<(&'a SnapshotRecord, &'a SnapshotRecord), SelectError> {
    let groups: Vec<_> = candidates.chunk_by(|one, next| reader.reads_alike(one, next)).collect();
    let mut first = None;
    for group in groups {
        let found = match search_group(reader, group, path).await {
            Err(_) if first.is_some() => break,
            found => found?,
        };
        first = first.or(found.first.map(|position| group[position]));
        if let (Some(first), Some(whole)) = (first, found.whole) {
            return Ok((first, group[whole]));
        }
    }
    first.map(|first| (first, first)).ok_or_else(|| NoMatch::PathNotFound(path.to_owned()).into())
}

async fn search_group(
    reader: &mut dyn Reader,
    group: &[&SnapshotRecord],
    path: &Path,
) -> Result<PathSearch, SelectError> {
    let context = reader.reading(group[0]).await.map_err(SelectError::Access)?;
    let segments = reader.segments(group[0]).await.map_err(SelectError::Access)?;
    Box::pin(repo::search_path(&context, segments, group, path)).await.map_err(SelectError::Search)
}
