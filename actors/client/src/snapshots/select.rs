//! Resolution of a snapshot address to one snapshot and its cautions.
//!
//! An id prefix is looked up directly. `latest~N` is resolved in three steps: list the complete snapshots, newest
//! first; narrow them by the filter and the path; skip N of them.

use control::snapshots::{
    Caution, NoMatch, OlderForPath, SnapshotAddress, SnapshotRef, find_by_prefix, find_forgotten, in_time_order,
    latest_candidates,
};
use protocol::{path::Path, replicated::SnapshotRecord};
use repo::{PathSearch, RepoError};

use super::{Scope, cautions};
use crate::Reader;

/// A selected snapshot, with all that the user must learn about it.
#[derive(Debug, Clone)]
#[must_use]
pub struct Selection {
    /// The snapshot.
    pub snapshot: SnapshotRecord,
    /// The reasons why it may not have the files that the user expects.
    pub cautions: Vec<Caution>,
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
/// Only the losses count that can affect `focus`, which defaults to the path of the address. A reader learns of new
/// clones through [`Reader::detect_clones`], so call that before resolving `latest`.
pub async fn select(
    reader: &mut dyn Reader,
    scope: &Scope<'_>,
    address: &SnapshotAddress,
    focus: Option<&Path>,
) -> Result<Selection, SelectError> {
    let mut cautions = Vec::new();
    let snapshot = choose(reader, scope, address, &mut cautions).await?;

    let unreadable = cautions::of_unlisted(reader, scope, Some(&snapshot), address.path.is_some());
    let is_outdated = !unreadable.is_empty() && !matches!(address.snapshot, SnapshotRef::IdPrefix(_));
    cautions.extend(unreadable);
    cautions.extend(cautions::of_snapshot(reader, scope, &snapshot, focus.or(address.path.as_deref())).await);
    Ok(Selection { snapshot, cautions, is_outdated })
}

/// Finds the snapshot, and adds the cautions about the ones that it passes over.
pub(super) async fn choose(
    reader: &mut dyn Reader,
    scope: &Scope<'_>,
    address: &SnapshotAddress,
    cautions: &mut Vec<Caution>,
) -> Result<SnapshotRecord, SelectError> {
    let steps = match &address.snapshot {
        SnapshotRef::Latest => 0,
        SnapshotRef::BeforeLatest(steps) => *steps,
        SnapshotRef::IdPrefix(prefix) => {
            let snapshot = by_prefix(reader, scope, prefix).await?;
            cautions.extend((!scope.filter.is_empty()).then_some(Caution::FilterIgnored(snapshot.id)));
            return Ok(snapshot);
        }
    };

    refuse_outdated_keys(reader, scope)?;
    let candidates = candidates(reader, scope, cautions)?;
    let (matching, unreadable) = narrow_by_manifest(reader, scope, candidates).await?;
    match (count_back(reader, &matching, address.path.as_deref(), steps, cautions).await, unreadable) {
        (Err(SelectError::NoMatch(_)), Some(error)) => Err(SelectError::Search(error)),
        (selected, _) => Ok(selected?.clone()),
    }
}

/// Looks up an id. That is the only way to select an uncommitted or a purged snapshot.
async fn by_prefix(reader: &mut dyn Reader, scope: &Scope<'_>, prefix: &str) -> Result<SnapshotRecord, SelectError> {
    let uncommitted = reader.uncommitted();
    match find_by_prefix(scope.snapshots.iter().chain(&uncommitted), prefix) {
        Err(NoMatch::UnknownId(_)) => {
            let forgotten = reader.forgotten_matching(prefix).await.map_err(SelectError::Access)?;
            Ok(find_forgotten(&forgotten, prefix)?.clone())
        }
        found => Ok(found?.clone()),
    }
}

fn refuse_outdated_keys(reader: &dyn Reader, scope: &Scope<'_>) -> Result<(), NoMatch> {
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
    reader: &dyn Reader,
    scope: &Scope<'a>,
    cautions: &mut Vec<Caution>,
) -> Result<Vec<&'a SnapshotRecord>, NoMatch> {
    let is_shared = reader.is_shared();
    let is_in_time = |snapshot: &&SnapshotRecord| snapshot.commit.complete && scope.filter.accepts_time(snapshot);
    let newest = in_time_order(scope.snapshots).into_iter().rfind(is_in_time);
    let foreign = newest.filter(|newest| !reader.made(newest)).map(|newest| newest.id);
    cautions.extend(foreign.map(if is_shared { Caution::SkippedClone } else { Caution::UnknownOrigin }));

    // A cloned machine must not get the files of its clone.
    let own = latest_candidates(scope.snapshots, |snapshot| !is_shared || reader.made(snapshot));
    match (own, foreign) {
        (Err(NoMatch::NoSnapshots), Some(newest)) => Err(NoMatch::OnlyOfClones { newest }),
        (own, _) => Ok(own?.into_iter().filter(is_in_time).collect()),
    }
}

/// Keeps the candidates whose tags and sources match the filter.
///
/// If a manifest cannot be read, the list ends there and the error is returned with it. Skipping that snapshot could
/// silently select older data.
async fn narrow_by_manifest<'a>(
    reader: &mut dyn Reader,
    scope: &Scope<'_>,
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
        match read.get(position).or_else(|| scope.contents(candidate)) {
            Some(Ok(snapshot)) if scope.filter.accepts_manifest(&snapshot.manifest) => matching.push(candidate),
            Some(Err(error)) => return Ok((matching, Some(error.clone()))),
            // A listing leaves out the snapshots that do not match.
            Some(Ok(_)) | None => {}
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
    cautions: &mut Vec<Caution>,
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

    let passing_over =
        |newer| OlderForPath { path: path.into(), newer, selected: selected.id, at: selected.taken_at() };
    if steps == 0 && selected.id != first.id {
        cautions.push(Caution::PathPartlyInNewer(passing_over(first.id)));
    } else if steps == 0 && selected.id != newest.id {
        cautions.push(Caution::PathOnlyInOlder(passing_over(newest.id)));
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
        if let Some((position, real)) = found.behind_link {
            if first.is_some() {
                break;
            }
            return Err(NoMatch::BehindLink { path: path.to_owned(), real, snapshot: group[position].id }.into());
        }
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
