//! Resolution of a snapshot address to one snapshot and its cautions.
//!
//! An id prefix is looked up directly. `latest~N` is resolved in three steps: list the complete snapshots, newest
//! first; narrow them by the filter and the paths; skip N of those in the series of the newest.

use std::collections::BTreeSet;

use control::snapshots::{
    NoMatch, SnapshotAddress, SnapshotCaution, SnapshotFilter, SnapshotRef, find_by_prefix, find_forgotten,
    in_time_order, is_same_job, latest_candidates,
};
use protocol::{
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};
use repo::RepoError;

use super::{SelectionScope, cautions, path_search::newest_with_paths};
use crate::SnapshotReader;

/// A selected snapshot, with all that the user must learn about it.
#[derive(Debug, Clone)]
#[must_use]
pub struct SelectedSnapshot {
    /// The snapshot.
    pub snapshot: SnapshotRecord,
    /// The reasons why it may not have the files that the user expects.
    pub cautions: Vec<SnapshotCaution>,
    /// Whether the user asked for `latest`, and a newer snapshot exists that cannot be read.
    pub is_outdated: bool,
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
/// `paths` are the absolute paths that the command reads, and default to the path of the address. `latest` means a
/// snapshot that has them, and only the losses count that can affect them. A reader learns of new clones through
/// [`SnapshotReader::detect_clones`], so call that before resolving `latest`.
#[env::boxed]
pub async fn select(
    reader: &mut dyn SnapshotReader,
    scope: &SelectionScope<'_>,
    address: &SnapshotAddress,
    paths: &[PathBuf],
) -> Result<SelectedSnapshot, SelectError> {
    let mut paths = if paths.is_empty() { address.path.as_slice() } else { paths }.to_vec();
    // Every snapshot has the root.
    paths.retain(|path| path.as_path() != Path::new("/"));
    let is_by_id = matches!(address.snapshot, SnapshotRef::IdPrefix(_));
    let is_bare = paths.is_empty() && !is_by_id;
    // The whole machine has a state even at a moment at which `main` has no snapshot.
    let own = scope.filter.moment().snapshots(scope.own_snapshots(reader));
    let filter = if is_bare { scope.filter.for_bare_latest(&own) } else { scope.filter.clone() };

    let mut cautions = Vec::new();
    let snapshot = resolve_reference(reader, scope, &filter, &address.snapshot, &paths, &mut cautions).await?;

    let unreadable = cautions::of_unlisted(reader, scope, &scope.filter, Some(&snapshot), !paths.is_empty());
    let is_outdated = (!unreadable.is_empty() || reader.is_stopped_share()) && !is_by_id;
    cautions.extend(unreadable);
    let focus = if let [only] = &paths[..] { Some(only.as_path()) } else { address.path.as_deref() };
    cautions.extend(cautions::of_snapshot(reader, scope, &snapshot, focus).await);
    Ok(SelectedSnapshot { snapshot, cautions, is_outdated })
}

/// Finds the snapshot, and adds the cautions about the ones that it passes over. `filter` is that of the scope, with
/// the job that `latest` implies.
pub(super) async fn resolve_reference(
    reader: &mut dyn SnapshotReader,
    scope: &SelectionScope<'_>,
    filter: &SnapshotFilter,
    reference: &SnapshotRef,
    paths: &[PathBuf],
    cautions: &mut Vec<SnapshotCaution>,
) -> Result<SnapshotRecord, SelectError> {
    let steps = match reference {
        SnapshotRef::Latest => 0,
        SnapshotRef::BeforeLatest(steps) => *steps,
        SnapshotRef::IdPrefix(prefix) => {
            let snapshot = select_by_prefix(reader, scope, prefix).await?;
            if !scope.filter.is_empty() {
                cautions.push(SnapshotCaution::FilterIgnored(snapshot.id));
            }
            return Ok(snapshot);
        }
    };

    refuse_outdated_keys(reader, scope)?;
    let candidates = candidates(reader, scope, filter, cautions)?;
    let (matching, unreadable) = narrow_by_manifest(reader, scope, candidates).await?;
    match (count_back(reader, &matching, paths, steps, cautions).await, unreadable) {
        (Err(SelectError::NoMatch(_)), Some(error)) => Err(SelectError::Search(error)),
        (selected, _) => Ok(selected?.clone()),
    }
}

/// Looks up an id. That is the only way to select an uncommitted or a purged snapshot.
async fn select_by_prefix(
    reader: &mut dyn SnapshotReader,
    scope: &SelectionScope<'_>,
    prefix: &str,
) -> Result<SnapshotRecord, SelectError> {
    let uncommitted = reader.uncommitted();
    match find_by_prefix(scope.snapshots.iter().chain(&uncommitted), prefix) {
        Err(NoMatch::UnknownId(_)) => {
            let forgotten = reader.forgotten_matching(prefix).await.map_err(SelectError::Access)?;
            Ok(find_forgotten(&forgotten, prefix)?.clone())
        }
        found => Ok(found?.clone()),
    }
}

/// Fails if some snapshots need newer keys than the reader has, because `latest` would then select older data.
fn refuse_outdated_keys(reader: &dyn SnapshotReader, scope: &SelectionScope<'_>) -> Result<(), NoMatch> {
    let mut undecryptable = reader.unlisted();
    undecryptable.retain(|snapshot| snapshot.obstacle.refuses_latest());
    let Some(first) = undecryptable.first() else { return Ok(()) };

    let readable = in_time_order(scope.snapshots).into_iter().rfind(|snapshot| snapshot.commit.complete);
    Err(NoMatch::OutdatedKeys {
        count: undecryptable.len() as u64,
        obstacle: first.obstacle.clone(),
        readable: readable.map(|snapshot| (snapshot.id, snapshot.taken_at())),
    })
}

/// The snapshots that `latest` can mean by their records, newest first.
fn candidates<'a>(
    reader: &dyn SnapshotReader,
    scope: &SelectionScope<'a>,
    filter: &SnapshotFilter,
    cautions: &mut Vec<SnapshotCaution>,
) -> Result<Vec<&'a SnapshotRecord>, NoMatch> {
    let is_shared = reader.has_clone();
    let of_moment: BTreeSet<_> =
        filter.moment().snapshots(scope.snapshots).iter().map(|snapshot| snapshot.id).collect();
    let is_accepted = |snapshot: &&SnapshotRecord| {
        snapshot.commit.complete && of_moment.contains(&snapshot.id) && filter.accepts_record(snapshot)
    };
    let newest = in_time_order(scope.snapshots).into_iter().rfind(is_accepted);
    let foreign = newest.filter(|newest| !reader.is_own_snapshot(newest)).map(|newest| newest.id);
    cautions.extend(foreign.map(if is_shared {
        SnapshotCaution::SkippedClone
    } else {
        SnapshotCaution::UnknownOrigin
    }));

    // A cloned machine must not get the files of its clone.
    let own = latest_candidates(scope.snapshots, |snapshot| !is_shared || reader.is_own_snapshot(snapshot));
    match (own, foreign) {
        (Err(NoMatch::NoSnapshots), Some(newest)) => Err(NoMatch::OnlyOfClones { newest }),
        (own, _) => Ok(own?.into_iter().filter(is_accepted).collect()),
    }
}

/// Keeps the candidates whose tags and sources match the filter.
///
/// If a manifest cannot be read, the list ends there and the error is returned with it. Skipping that snapshot could
/// silently select older data.
async fn narrow_by_manifest<'a>(
    reader: &mut dyn SnapshotReader,
    scope: &SelectionScope<'_>,
    candidates: Vec<&'a SnapshotRecord>,
) -> Result<(Vec<&'a SnapshotRecord>, Option<RepoError>), SelectError> {
    if !scope.filter.needs_manifest() {
        return Ok((candidates, None));
    }
    let mut read = Vec::new();
    if !scope.has_listing() {
        let records: Vec<SnapshotRecord> = candidates.iter().copied().cloned().collect();
        read = reader.show_all(&records).await.map_err(SelectError::Access)?;
    }

    let mut matching = Vec::new();
    for (position, candidate) in candidates.into_iter().enumerate() {
        match read.get(position).or_else(|| scope.listed_manifest(candidate)) {
            Some(Ok(snapshot)) if scope.filter.accepts_manifest(&snapshot.manifest) => matching.push(candidate),
            Some(Err(error)) => return Ok((matching, Some(error.clone()))),
            // A listing leaves out the snapshots that do not match.
            Some(Ok(_)) | None => {}
        }
    }
    Ok((matching, None))
}

/// Finds `latest` among the candidates, and goes back `steps` in its series. Only snapshots with all `paths` count.
async fn count_back<'a>(
    reader: &mut dyn SnapshotReader,
    candidates: &[&'a SnapshotRecord],
    paths: &[PathBuf],
    steps: usize,
    cautions: &mut Vec<SnapshotCaution>,
) -> Result<&'a SnapshotRecord, SelectError> {
    if candidates.is_empty() {
        return Err(NoMatch::FilteredOut.into());
    }
    let (position, caution) = newest_with_paths(reader, candidates, paths).await?;
    if steps == 0 {
        cautions.extend(caution);
    }

    let mut series = candidates[position..].to_vec();
    series.retain(|snapshot| snapshot.commit.series == candidates[position].commit.series);
    let mut selected = 0;
    for available in 1..=steps {
        let older = &series[selected + 1..];
        if older.is_empty() {
            return Err(too_few_snapshots_error(candidates, series[selected], available));
        }
        selected += match newest_with_paths(reader, older, paths).await {
            Err(SelectError::NoMatch(_)) => {
                return Err(too_few_snapshots_error(candidates, series[selected], available));
            }
            found => found?.0 + 1,
        };
    }
    Ok(series[selected])
}

/// The error for a step beyond `oldest`. It names the job's snapshot before that one, which only its id can select.
fn too_few_snapshots_error(candidates: &[&SnapshotRecord], oldest: &SnapshotRecord, available: usize) -> SelectError {
    let mut earlier = candidates.iter().skip_while(|snapshot| snapshot.id != oldest.id).skip(1);
    let older = earlier.find(|snapshot| is_same_job(snapshot, oldest));
    NoMatch::TooFewSnapshots { available, older: older.map(|snapshot| (snapshot.id, snapshot.taken_at())) }.into()
}
