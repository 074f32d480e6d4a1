//! Finds the snapshot that contains a path.

use std::path::Path;

use protocol::names::ObjectName;

use crate::{context::Context, error::RepoError, index::Segments, paths, view::View};

/// The position of the first of `snapshots` that contains the absolute `path`.
///
/// A snapshot that cannot be read is an error, because skipping it would silently select other data.
pub async fn first_containing(
    context: &Context,
    segments: Segments,
    snapshots: &[ObjectName],
    path: &Path,
) -> Result<Option<usize>, RepoError> {
    let (view, names) = (View::new(context.clone(), segments), paths::components(path)?);
    for (position, object) in snapshots.iter().enumerate() {
        let root = view.snapshot(*object).await?.manifest.directory();
        if names.is_empty() || view.trees.find(root, &names).await?.is_some() {
            return Ok(Some(position));
        }
    }
    Ok(None)
}
