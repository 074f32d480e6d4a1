//! Finds the newest snapshot that has the paths which a command reads.

use control::snapshots::{NoMatch, OlderForPath, SnapshotCaution, is_same_job};
use protocol::{
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};
use repo::PathSearch;

use super::SelectError;
use crate::SnapshotReader;

/// The result of the search for one path, as positions among the candidates.
struct PathMatches {
    /// The first candidate that contains the path.
    first_with_any: usize,
    /// The first that backed up all of it, and not only sources below it.
    first_with_all: Option<usize>,
}

/// Returns the position of the first candidate that has all `paths`, and the caution about those that it passes over.
/// The candidates are newest first, and there is at least one.
pub(super) async fn newest_with_paths(
    reader: &mut dyn SnapshotReader,
    candidates: &[&SnapshotRecord],
    paths: &[PathBuf],
) -> Result<(usize, Option<SnapshotCaution>), SelectError> {
    let mut position = 0;
    let mut caution = None;
    // `confirmed` counts the paths in a row that the candidate at `position` has. A path that moves the search to an
    // older candidate restarts the count, so the other paths are checked again.
    let mut confirmed = 0;
    let mut remaining = paths.iter().cycle();
    while confirmed < paths.len()
        && let Some(path) = remaining.next()
    {
        let matches = match search_one_path(reader, &candidates[position..], path).await {
            Err(SelectError::NoMatch(NoMatch::PathNotFound(path))) if position > 0 => {
                return Err(NoMatch::PathApart(path).into());
            }
            matches => matches?,
        };
        let skipped = match matches.first_with_all {
            Some(whole) => whole,
            None => prefer_main(reader, &candidates[position..], path, matches.first_with_any).await,
        };
        if position == 0 || skipped > 0 {
            caution = caution_for_skipped(&candidates[position..], path, &matches, skipped).or(caution);
        }
        confirmed = if skipped == 0 { confirmed + 1 } else { 1 };
        position += skipped;
    }
    Ok((position, caution))
}

/// Chooses among candidates that each have only a part of the path. `main` wins, and not the job that ran last.
async fn prefer_main(
    reader: &mut dyn SnapshotReader,
    candidates: &[&SnapshotRecord],
    path: &Path,
    first: usize,
) -> usize {
    if candidates[first].commit.series.job().is_none() {
        return first;
    }
    let mut of_main = candidates.to_vec();
    of_main.retain(|snapshot| snapshot.commit.series.job().is_none());
    let Ok(matches) = search_one_path(reader, &of_main, path).await else { return first };
    candidates.iter().position(|snapshot| snapshot.id == of_main[matches.first_with_any].id).unwrap_or(first)
}

/// Explains why a newer candidate was not selected. It is no news that another job lacks the path.
fn caution_for_skipped(
    candidates: &[&SnapshotRecord],
    path: &Path,
    matches: &PathMatches,
    selected: usize,
) -> Option<SnapshotCaution> {
    let chosen = candidates[selected];
    let older_than = |newer: &SnapshotRecord| OlderForPath {
        path: path.into(),
        newer: newer.id,
        selected: chosen.id,
        at: chosen.taken_at(),
    };
    if matches.first_with_all.is_some_and(|whole| whole != matches.first_with_any) {
        return Some(SnapshotCaution::PathPartlyInNewer(older_than(candidates[matches.first_with_any])));
    }
    let newest = candidates[..selected].iter().find(|newer| is_same_job(newer, chosen))?;
    Some(SnapshotCaution::PathOnlyInOlder(older_than(newest)))
}

/// Searches for one path. Neighbors with the same keys and repository share one search.
async fn search_one_path(
    reader: &mut dyn SnapshotReader,
    candidates: &[&SnapshotRecord],
    path: &Path,
) -> Result<PathMatches, SelectError> {
    let groups: Vec<_> = candidates.chunk_by(|one, next| reader.can_share_context(one, next)).collect();
    let mut first = None;
    let mut start = 0;
    for group in groups {
        let matches = match search_group(reader, group, path).await {
            Err(_) if first.is_some() => break,
            matches => matches?,
        };
        if let Some((position, real)) = matches.behind_link {
            if first.is_some() {
                break;
            }
            return Err(NoMatch::BehindLink { path: path.to_owned(), real, snapshot: group[position].id }.into());
        }
        first = first.or(matches.first_containing.map(|position| start + position));
        if let (Some(first), Some(whole)) = (first, matches.first_complete) {
            return Ok(PathMatches { first_with_any: first, first_with_all: Some(start + whole) });
        }
        start += group.len();
    }
    let first = first.ok_or_else(|| NoMatch::PathNotFound(path.to_owned()))?;
    Ok(PathMatches { first_with_any: first, first_with_all: None })
}

async fn search_group(
    reader: &mut dyn SnapshotReader,
    group: &[&SnapshotRecord],
    path: &Path,
) -> Result<PathSearch, SelectError> {
    let context = reader.context_to_read(group[0]).await.map_err(SelectError::Access)?;
    let segments = reader.segments(group[0]).await.map_err(SelectError::Access)?;
    repo::search_path(&context, segments, group, path).await.map_err(SelectError::Search)
}
