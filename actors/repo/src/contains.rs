//! Finds the snapshot that holds a path.

use std::{collections::BTreeSet, path::Path};

use protocol::{
    format::{manifest::Manifest, tree::What},
    replicated::SnapshotRecord,
};

use crate::{context::Context, error::RepoError, index::Segments, paths, view::View};

/// The result of a search, as positions in the list that was searched.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PathSearch {
    /// The first snapshot that contains the path.
    pub first: Option<usize>,
    /// The first snapshot that backed up the path itself. Others may hold it only as the parent of a source, or as an
    /// empty directory that could not be read.
    pub whole: Option<usize>,
}

/// Searches `snapshots` in order for the absolute `path`.
///
/// Until the path is found, a snapshot that cannot be read is an error, because skipping it would silently select other
/// data. After that, it only ends the search.
pub async fn search_path(
    context: &Context,
    segments: Segments,
    snapshots: &[&SnapshotRecord],
    path: &Path,
) -> Result<PathSearch, RepoError> {
    let (view, names) = (View::new(context.clone(), segments), paths::components(path)?);
    // The snapshots of a lineage have the same sources, so one of them speaks for all.
    let (mut found, mut not_covering) = (PathSearch::default(), BTreeSet::new());
    for (position, snapshot) in snapshots.iter().enumerate() {
        if found.first.is_some() && not_covering.contains(&snapshot.commit.lineage) {
            continue;
        }
        let read = async {
            let manifest = view.snapshot(snapshot.commit.object).await?.manifest;
            let entry = if names.is_empty() { None } else { view.trees.find(manifest.directory(), &names).await? };
            Ok::<_, RepoError>((manifest, entry))
        };
        let (manifest, entry) = match read.await {
            Err(_) if found.first.is_some() => break,
            read => read?,
        };
        if names.is_empty() {
            return Ok(PathSearch { first: Some(position), whole: Some(position) });
        }
        let is_covered = manifest.paths.iter().any(|source| path.starts_with(paths::os(source)));
        if !is_covered {
            not_covering.insert(snapshot.commit.lineage);
        }
        let Some(entry) = entry else { continue };
        found.first.get_or_insert(position);
        if is_covered && !was_unreadable(&manifest, &entry.what, path) {
            found.whole = Some(position);
            break;
        }
    }
    Ok(found)
}

/// Whether the entry is a directory that was stored empty with an error, such as a disk that was not mounted.
fn was_unreadable(manifest: &Manifest, entry: &What, path: &Path) -> bool {
    matches!(entry, What::Directory { content } if content.is_empty())
        && manifest.problems.iter().any(|problem| Path::new(&problem.path) == path)
}
