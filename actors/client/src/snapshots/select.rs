//! Resolution of a snapshot address to one snapshot.
//!
//! An id prefix is looked up directly. `latest~N` is resolved in three steps: list the complete snapshots, newest
//! first; narrow them by the filter and the path; skip N of them.

use control::snapshots::{
    NoMatch, SnapshotAddress, SnapshotFilter, SnapshotRef, find_by_prefix, find_forgotten, in_time_order,
    latest_candidates,
};
use protocol::{
    ids::SnapshotId,
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
    time::UnixMillis,
};
use repo::{PathSearch, RepoError};

use crate::Reader;

/// A fact that the user should know about the selection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// The newest complete snapshot was skipped, because a clone of this machine created it.
    SkippedClone(SnapshotId),
    /// This machine has no record of creating the newest complete snapshot, although no clone is known.
    UnknownOrigin(SnapshotId),
    /// The filter had no effect, because the snapshot was named by its id.
    FilterIgnored(SnapshotId),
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
/// then fails. A reader learns of new clones through [`Reader::detect_clones`], so call that before resolving `latest`.
///
/// `filter` narrows the meaning of `latest`. An id is selected whether it matches or not.
pub async fn select(
    reader: &mut dyn Reader,
    snapshots: &[SnapshotRecord],
    uncommitted: &[SnapshotRecord],
    address: &SnapshotAddress,
    filter: &SnapshotFilter,
    notify: &mut (dyn FnMut(Notice) + Send),
) -> Result<SnapshotRecord, SelectError> {
    let steps = match &address.snapshot {
        SnapshotRef::Latest => 0,
        SnapshotRef::BeforeLatest(steps) => *steps,
        SnapshotRef::IdPrefix(prefix) => {
            let selected = match find_by_prefix(snapshots.iter().chain(uncommitted), prefix) {
                Err(NoMatch::UnknownId(_)) => {
                    let forgotten = reader.forgotten_matching(prefix).await.map_err(SelectError::Access)?;
                    find_forgotten(&forgotten, prefix)?.clone()
                }
                found => found?.clone(),
            };
            if !filter.is_empty() {
                notify(Notice::FilterIgnored(selected.id));
            }
            return Ok(selected);
        }
    };
    let (candidates, unreadable) = candidates(reader, snapshots, filter, notify).await?;
    match (count_back(reader, &candidates, address.path.as_deref(), steps, notify).await, unreadable) {
        (Err(SelectError::NoMatch(_)), Some(error)) => Err(SelectError::Search(error)),
        (selected, _) => Ok(selected?.clone()),
    }
}

/// The snapshots that `latest` can mean, newest first.
///
/// If the filter needs a manifest that cannot be read, the list ends there and the error is returned with it. Skipping
/// that snapshot could silently select older data.
async fn candidates<'a>(
    reader: &mut dyn Reader,
    snapshots: &'a [SnapshotRecord],
    filter: &SnapshotFilter,
    notify: &mut (dyn FnMut(Notice) + Send),
) -> Result<(Vec<&'a SnapshotRecord>, Option<RepoError>), SelectError> {
    let is_shared = reader.is_shared();
    if let Some(newest) = in_time_order(snapshots).into_iter().rfind(|it| it.commit.complete && filter.accepts_time(it))
        && !reader.made(newest)
    {
        notify(if is_shared { Notice::SkippedClone(newest.id) } else { Notice::UnknownOrigin(newest.id) });
    }
    // A cloned machine must not get the files of its clone.
    let mut candidates = latest_candidates(snapshots, |snapshot| !is_shared || reader.made(snapshot))?;
    candidates.retain(|snapshot| filter.accepts_time(snapshot));
    if !filter.needs_manifest() {
        return Ok((candidates, None));
    }
    let records: Vec<SnapshotRecord> = candidates.iter().copied().cloned().collect();
    let contents = reader.show_all(&records).await.map_err(SelectError::Access)?;
    let mut matching = Vec::new();
    for (candidate, contents) in candidates.into_iter().zip(contents) {
        match contents {
            Ok(snapshot) if filter.accepts_manifest(&snapshot.manifest) => matching.push(candidate),
            Ok(_) => {}
            Err(error) => return Ok((matching, Some(error))),
        }
    }
    Ok((matching, None))
}

/// Goes back `steps` from the newest candidate. With a path, only the candidates that contain it count.
async fn count_back<'a>(
    reader: &mut dyn Reader,
    candidates: &[&'a SnapshotRecord],
    path: Option<&Path>,
    steps: usize,
    notify: &mut (dyn FnMut(Notice) + Send),
) -> Result<&'a SnapshotRecord, SelectError> {
    let newest = *candidates.first().ok_or(NoMatch::FilteredOut)?;
    let Some(path) = path else {
        return Ok(candidates.get(steps).copied().ok_or(NoMatch::TooFewSnapshots { available: candidates.len() })?);
    };
    let (first, mut selected) = search(reader, candidates, path).await?;
    for available in 1..=steps {
        let older = candidates.iter().position(|it| it.id == selected.id).map_or(candidates.len(), |at| at + 1);
        selected = match search(reader, &candidates[older..], path).await {
            Err(SelectError::NoMatch(_)) => return Err(NoMatch::TooFewSnapshots { available }.into()),
            found => found?.1,
        };
    }
    let path = path.to_owned();
    let at = selected.taken_at();
    if steps == 0 && selected.id != first.id {
        notify(Notice::PathPartlyInNewer { path, newer: first.id, selected: selected.id, at });
    } else if steps == 0 && selected.id != newest.id {
        notify(Notice::PathOnlyInOlder { path, newest: newest.id, selected: selected.id, at });
    }
    Ok(selected)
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
