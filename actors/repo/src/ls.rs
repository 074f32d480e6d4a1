//! Lists the contents of a snapshot.

use protocol::{
    format::tree::{Entry, EntryContent},
    path::Path,
};

use crate::{
    error::RepoError,
    sizes::{DirectorySize, DirectorySizer},
    view::{
        SnapshotView,
        snapshot::Snapshot,
        walk::{SnapshotWalk, WalkEvent},
    },
};

/// A callback for each path with its entry, and its size if it is a measured directory. It returns false to stop.
pub type MeasuredVisitor<'a> = dyn FnMut(&Path, &Entry, Option<DirectorySize>) -> bool + Send + 'a;

/// Calls `visit` with the entries of the directory `start` in order, or with anything else itself. It measures each
/// directory as far as `sizes` allows.
#[env::boxed]
pub async fn ls_with_sizes(
    view: &SnapshotView,
    snapshot: &Snapshot,
    start: &Path,
    is_recursive: bool,
    sizes: &mut DirectorySizer,
    visit: &mut MeasuredVisitor<'_>,
) -> Result<(), RepoError> {
    let content = match view.entry_unless_root(snapshot, start).await? {
        // The path is the root, which has no entry unless it was itself a source.
        None => snapshot.manifest.root_directory(),
        Some(Entry { what: EntryContent::Directory { content }, .. }) => content,
        Some(entry) => {
            visit(start, &entry, None);
            return Ok(());
        }
    };
    let mut walk = SnapshotWalk::new(start.into(), content);
    let mut first_damage = None;
    while let Some(event) = walk.next(&view.trees).await? {
        let should_continue = match event {
            WalkEvent::Enter(path, entry) => {
                if !is_recursive {
                    walk.skip_directory();
                }
                let size = sizes.size_of_directory(view, &entry).await?;
                visit(&path, &entry, size)
            }
            WalkEvent::NonDirectory(path, entry) => visit(&path, &entry, None),
            WalkEvent::Leave(_) | WalkEvent::Withheld(_) => true,
            WalkEvent::Damaged(path, error) => {
                // The intact entries are still listed, and the first damage fails the listing at its end.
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
