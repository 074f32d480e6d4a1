//! Finds the snapshot that holds a path.

use futures_util::future::join_all;
use protocol::{
    format::{
        manifest::Manifest,
        tree::{Entry, EntryContent},
    },
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};

use crate::{BackupRules, context::RepoContext, error::RepoError, index::IndexSegments, paths, view::SnapshotView};

/// The most manifests that are read at a time. This hides the storage's latency in a search through a long history.
const MANIFESTS_IN_FLIGHT: usize = 16;

/// The result of a search, as positions in the list that was searched.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PathSearch {
    /// The first snapshot that contains the path.
    pub first_containing: Option<usize>,
    /// The first snapshot that backed up the path itself. Others may hold it only as the parent of a source, or as an
    /// empty directory that could not be read.
    pub first_complete: Option<usize>,
    /// A snapshot that reached the path through a symbolic link, and the real path under which it has the files. It
    /// ends the search if no earlier one contains the path.
    pub behind_link: Option<(usize, PathBuf)>,
}

/// Searches `snapshots` in order for the absolute `path`.
///
/// Until the path is found, a snapshot that cannot be read is an error, because skipping it would silently select other
/// data. After that, it only ends the search.
#[env::boxed]
pub async fn search_path(
    context: &RepoContext,
    segments: IndexSegments,
    snapshots: &[&SnapshotRecord],
    path: &Path,
) -> Result<PathSearch, RepoError> {
    let view = SnapshotView::new(context.clone(), segments);
    let names = paths::components(path)?;
    let mut search = PathSearch::default();
    let mut position = 0_usize;
    // Each manifest is read, because a wildcard gives the snapshots of one series different sources. The first
    // snapshot usually ends the search, so the batches start small.
    while position < snapshots.len() {
        let mut reads = Vec::new();
        let batch_len = position.clamp(1, MANIFESTS_IN_FLIGHT);
        for snapshot in snapshots[position..].iter().take(batch_len) {
            reads.push(view.open_snapshot(snapshot.commit.object));
        }
        for snapshot in join_all(reads).await {
            let manifest = match snapshot {
                Ok(snapshot) => snapshot.manifest,
                // Once the path is found, an unreadable snapshot only ends the search.
                Err(_) if search.first_containing.is_some() => return Ok(search),
                Err(error) => return Err(error),
            };
            // Every snapshot has the root.
            if names.is_empty() {
                return Ok(PathSearch {
                    first_containing: Some(position),
                    first_complete: Some(position),
                    behind_link: None,
                });
            }

            let ignores_case = protocol::path::is_windows(path);
            let is_in_source = manifest.paths.iter().any(|source| {
                crate::spelling::starts_with(path, Path::new(&paths::to_os_string(source)), ignores_case)
            });
            // Once the path is found, only a snapshot that has all of it is of interest.
            if search.first_containing.is_some() && !is_in_source {
                position += 1;
                continue;
            }

            let entry = match view.trees.find_typed_path(manifest.root_directory(), &names).await {
                Ok(entry) => entry,
                Err(_) if search.first_containing.is_some() => return Ok(search),
                Err(error) => return Err(error),
            };
            if search.first_containing.is_none()
                && let Some(linked_path) = path_behind_link(&view, &manifest, path, entry.as_ref()).await?
            {
                return Ok(PathSearch { behind_link: Some((position, linked_path)), ..search });
            }
            if let Some(entry) = entry {
                search.first_containing.get_or_insert(position);
                if is_in_source && !was_unreadable(&manifest, &entry.what, path) {
                    return Ok(PathSearch { first_complete: Some(position), ..search });
                }
            }
            position += 1;
        }
    }
    Ok(search)
}

/// The path under which a snapshot has the files of `path`, if its backup followed a link to a source there.
/// `entry` is the snapshot's entry at `path` itself.
async fn path_behind_link(
    view: &SnapshotView,
    manifest: &Manifest,
    path: &Path,
    entry: Option<&Entry>,
) -> Result<Option<PathBuf>, RepoError> {
    // Anything but a link at `path` is the real entry, so no link leads elsewhere.
    if entry.is_some_and(|entry| !matches!(entry.what, EntryContent::Symlink { .. })) {
        return Ok(None);
    }
    // Rules that this release cannot decode must not keep it from restoring.
    let Ok(Some(rules)) = BackupRules::from_manifest(manifest) else { return Ok(None) };
    for (source, link) in &rules.aliases {
        if !crate::spelling::starts_with(path, link, rules.ignores_case) {
            continue;
        }
        let names_below_link = path.iter().skip(link.iter().count());
        let linked_path: PathBuf = source.iter().chain(names_below_link).collect();
        let Ok(names) = paths::components(&linked_path) else { continue };
        if view.trees.find_typed_path(manifest.root_directory(), &names).await?.is_some() {
            return Ok(Some(linked_path));
        }
    }
    Ok(None)
}

/// Whether the entry is a directory that was stored empty with an error, such as a disk that was not mounted.
fn was_unreadable(manifest: &Manifest, entry: &EntryContent, path: &Path) -> bool {
    matches!(entry, EntryContent::Directory { content } if content.is_empty())
        && manifest.problems.iter().any(|problem| Path::new(&problem.path) == path && !problem.is_about_attributes())
}
