//! Lists the contents of a snapshot.

use protocol::{
    format::tree::{Entry, What},
    names::ObjectName,
    path::{Path, PathBuf},
};

use crate::{
    context::Context,
    error::RepoError,
    index::Segments,
    sizes::{Size, Sizes},
    view::{
        View,
        walk::{Event, Walk},
    },
};

/// The snapshot and path to list.
#[derive(Debug, Clone)]
pub struct ListJob {
    /// The commit object of the snapshot.
    pub snapshot: ObjectName,
    /// The segments in which its chunks are.
    pub segments: Segments,
    /// An absolute path in the snapshot. A directory yields its entries, and anything else yields itself.
    pub path: PathBuf,
    /// Whether directories below are listed as well.
    pub recursive: bool,
}

/// A callback for each path with its entry, and its size if it is a measured directory. It returns false to stop.
pub type MeasuredVisitor<'a> = dyn FnMut(&Path, &Entry, Option<Size>) -> bool + Send + 'a;

/// Calls `visit` with the path and entry of everything that the run names, in
/// order, until `visit` returns false.
pub async fn ls(
    context: &Context,
    run: ListJob,
    visit: &mut (dyn FnMut(&Path, &Entry) -> bool + Send),
) -> Result<(), RepoError> {
    ls_measured(context, run, &mut Sizes::within(0), &mut |path, entry, _| visit(path, entry)).await
}

/// Like [`ls`], and measures each directory as far as `sizes` allows.
#[env::boxed]
pub async fn ls_measured(
    context: &Context,
    run: ListJob,
    sizes: &mut Sizes,
    visit: &mut MeasuredVisitor<'_>,
) -> Result<(), RepoError> {
    let view = View::new(context.clone(), run.segments);
    let snapshot = view.snapshot(run.snapshot).await?;
    let content = match view.entry(&snapshot, &run.path).await? {
        None => snapshot.manifest.directory(),
        Some(Entry { what: What::Directory { content }, .. }) => content,
        Some(entry) => {
            visit(&run.path, &entry, None);
            return Ok(());
        }
    };
    let mut walk = Walk::new(run.path, content);
    let mut first_damage = None;
    while let Some(event) = walk.next(&view.trees).await? {
        let should_continue = match event {
            Event::Enter(path, entry) => {
                if !run.recursive {
                    walk.skip();
                }
                let size = sizes.of(&view, &entry).await?;
                visit(&path, &entry, size)
            }
            Event::Other(path, entry) => visit(&path, &entry, None),
            Event::Leave(_) | Event::Withheld(_) => true,
            Event::Damaged(path, error) => {
                let reason = format!("part of {} cannot be read and is not listed", path.display());
                first_damage.get_or_insert(RepoError::corrupt(reason).because(error));
                true
            }
        };
        if !should_continue {
            break;
        }
    }
    first_damage.map_or(Ok(()), Err)
}
