//! Finds the snapshot that still has files in a folder which a newer one has empty.

use protocol::{
    format::tree::{Directory, EntryContent},
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};
use repo::{RepoError, SnapshotView, SnapshotWalk, WalkEvent};

use super::state::view_of;
use crate::SnapshotReader;

/// The most snapshots that are searched. Each costs a few requests, and the folder may always have been empty.
const SEARCHED_MAX: usize = 256;

/// The newest snapshot before `empty` that has a file in one of these folders, if `empty` itself has none. `records`
/// are in the order in which they were taken. A snapshot from the time of an attack does not count.
#[env::boxed]
pub async fn newest_with_files<'a>(
    reader: &mut dyn SnapshotReader,
    records: &[&'a SnapshotRecord],
    empty: &SnapshotRecord,
    folders: &[PathBuf],
) -> Result<Option<&'a SnapshotRecord>, RepoError> {
    let older = records.iter().copied().rev().skip_while(|record| record.id != empty.id).skip(1);
    let is_usable = |record: &&SnapshotRecord| {
        record.commit.complete && !record.is_after_loss() && reader.can_share_context(record, empty)
    };
    let older: Vec<_> = older.filter(is_usable).take(SEARCHED_MAX).collect();

    let view = view_of(reader, empty).await?;
    let mut without_files = Vec::new();
    if has_files(&view, empty, folders, &mut without_files).await? {
        return Ok(None);
    }
    for record in older {
        // A damaged snapshot must not hide an older one.
        if has_files(&view, record, folders, &mut without_files).await.unwrap_or(false) {
            return Ok(Some(record));
        }
    }
    Ok(None)
}

/// Whether a snapshot has anything but directories in one of the folders. `without_files` spares a second walk.
async fn has_files(
    view: &SnapshotView,
    record: &SnapshotRecord,
    folders: &[PathBuf],
    without_files: &mut Vec<Directory>,
) -> Result<bool, RepoError> {
    let snapshot = view.open_snapshot(record.commit.object).await?;
    for folder in folders {
        let is_root = folder.parent().is_none();
        let entry =
            if is_root { Some(snapshot.manifest.root.clone()) } else { view.find_entry(&snapshot, folder).await? };
        let Some(EntryContent::Directory { content }) = entry.map(|entry| entry.what) else { continue };
        if without_files.contains(&content) {
            continue;
        }
        if contains_file(view, folder, content.clone()).await? {
            return Ok(true);
        }
        without_files.push(content);
    }
    Ok(false)
}

async fn contains_file(view: &SnapshotView, folder: &Path, content: Directory) -> Result<bool, RepoError> {
    let mut walk = SnapshotWalk::new(folder.into(), content);
    while let Some(event) = walk.next(&view.trees).await? {
        if matches!(event, WalkEvent::NonDirectory(..)) {
            return Ok(true);
        }
    }
    Ok(false)
}
