//! Finds the guests in a snapshot, and opens their disks.

use std::{io, sync::Arc};

use bytes::Bytes;
use env::guests::{StoredDisk, StoredFile, StoredGuest};
use protocol::{
    format::{
        guest::{self, DEFINITION_FILE},
        tree::{Entry, EntryContent},
    },
    path::{OsStr, OsStrExt as _, PathBuf},
};
use repo::{ChunkCache, RepoError, Snapshot, SnapshotFileReader, SnapshotView};

/// No guest has more files besides its disks.
const FILES_MAX: usize = 1000;
/// libvirt accepts no longer definition.
const DEFINITION_BYTES_MAX: usize = 10 << 20;

struct SnapshotFile(SnapshotFileReader);

#[env::boxed]
impl StoredFile for SnapshotFile {
    fn size(&self) -> u64 {
        self.0.size()
    }

    async fn read_at(&mut self, offset: u64, len: usize) -> io::Result<Bytes> {
        self.0.read_at(offset, len).await.map_err(|error| io::Error::other(error.full_message()))
    }
}

/// The names of the guests in a snapshot.
pub fn guest_names(snapshot: &Snapshot) -> Vec<String> {
    let name_of = |source: PathBuf| guest::name_in(&source).filter(|name| *name != guest::ALL).map(String::from);
    repo::sources(snapshot).filter_map(name_of).collect()
}

/// Opens a guest. It lacks the disks that the snapshot does not have as one moment.
#[env::boxed]
pub async fn open_guest(view: &Arc<SnapshotView>, snapshot: &Snapshot, name: &str) -> Result<StoredGuest, RepoError> {
    let top = guest::directory(name);
    let cache = ChunkCache::default();
    let reader = |entry: &Entry| {
        let content = entry.contents().next().cloned().unwrap_or_default();
        SnapshotFileReader::new(view.clone(), cache.clone(), content)
    };
    let definition = view.require_entry(snapshot, &top.join(DEFINITION_FILE)).await?;
    let definition = reader(&definition).read_at(0, DEFINITION_BYTES_MAX).await?;
    let definition = String::from_utf8_lossy(&definition).into_owned();
    let mut guest =
        StoredGuest { name: name.into(), definition, kept_from: None, disks: Vec::new(), files: Vec::new() };

    let mut moment = None;
    let mut pending = vec![(PathBuf::new(), view.require_entry(snapshot, &top).await?)];
    while let Some((relative, entry)) = pending.pop().filter(|_| guest.files.len() < FILES_MAX) {
        let (path, entry) = match &entry.what {
            EntryContent::Directory { content } => {
                let page = view.list_page(content.clone(), None, FILES_MAX).await?;
                page.damage.map_or(Ok(()), Err)?;
                let with_path = |entry: Entry| (relative.join(OsStr::from_bytes(&entry.name.0)), entry);
                pending.extend(page.entries.into_iter().rev().map(with_path));
                continue;
            }
            EntryContent::Symlink { target } => {
                let path = PathBuf::from(OsStr::from_bytes(target.0.strip_prefix(b"..").unwrap_or(&target.0)));
                let Some(image) = view.find_entry(snapshot, &path).await? else { continue };
                (path, image)
            }
            _ => (top.join(&relative), entry),
        };

        let file = Box::new(SnapshotFile(reader(&entry)));
        match (relative.to_str().and_then(guest::split_disk_name), entry.disk_record()) {
            (Some((target, format)), Some(record)) => {
                if *moment.get_or_insert_with(|| record.moment.clone()) != record.moment {
                    let message = format!(
                        "the disks of the guest {name} in snapshot {} are from different moments, because the backup \
                         could not read one of them: choose another snapshot",
                        snapshot.id.short()
                    );
                    return Err(RepoError::invalid(message));
                }
                guest.kept_from = entry.kept_from();
                guest.disks.push(StoredDisk { target: target.into(), format: format.into(), path, image: file });
            }
            (Some(_), None) => {}
            (None, _) => guest.files.push((relative, file)),
        }
    }
    if guest.disks.is_empty() {
        let message = format!(
            "snapshot {} has no disk of the guest {name} as one moment: choose another snapshot or job",
            snapshot.id.short()
        );
        return Err(RepoError::invalid(message));
    }
    Ok(guest)
}
