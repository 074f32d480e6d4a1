//! Operations that empty the trash or restore from it, for commands that run on the storage's machine.
//!
//! Every step is one atomic file operation, so the storage may be running, and an interrupted command can be repeated.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Read as _},
    path::Path,
};

use node_host::{private_dir, sync_dir};
use protocol::{
    format::marker,
    ids::Sha256,
    limits::{MARKER_BYTES_MAX, OBJECT_BYTES_MAX},
    names::{MARKER, ObjectName},
    record::Storage,
    time::UnixMillis,
};

use super::layout::{TRASH_DIRECTORY, TrashEntry, batches, for_each_entry, if_found};
use crate::{
    client::PROBE_DIRECTORY,
    server::{
        directory::{BUCKETS_DIRECTORY, BucketKey, parent},
        temp_file::link_or_move,
    },
};

/// The directories at the top of a repository.
const TOP_LEVEL_DIRECTORIES: [&str; 3] = ["client", "cluster", "domain"];

/// A number of objects and their total size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TrashStats {
    /// The number of objects.
    pub objects: u64,
    /// Their size in bytes.
    pub bytes: u64,
}

impl TrashStats {
    fn add(&mut self, entry: &TrashEntry) {
        self.objects += 1;
        self.bytes += entry.len;
    }
}

impl std::iter::Sum for TrashStats {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, stats| Self {
            objects: sum.objects + stats.objects,
            bytes: sum.bytes + stats.bytes,
        })
    }
}

/// The result of a restore, or of its dry run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TrashRestoreStats {
    /// The objects that are moved back.
    pub restored: TrashStats,
    /// The number of objects that stay in the trash because the storage has them again.
    pub already_present: u64,
}

/// Whether a storage has ever served the directory `root`.
pub fn is_storage(root: &Path) -> io::Result<bool> {
    root.join(BUCKETS_DIRECTORY).try_exists()
}

/// Whether the storage directory `root` has the marker of this storage's repository, in its bucket and prefix.
pub fn has_repository(root: &Path, storage: &Storage) -> io::Result<bool> {
    let Some(key) = BucketKey::parse(format!("{}/{MARKER}", storage.prefix).trim_start_matches('/')) else {
        return Ok(false);
    };
    let path = key.file_in(&root.join(BUCKETS_DIRECTORY).join(&storage.bucket));
    let Some(file) = if_found(fs::OpenOptions::new().read(true).open(path))? else { return Ok(false) };
    let mut bytes = Vec::new();
    file.take(MARKER_BYTES_MAX as u64).read_to_end(&mut bytes)?;
    Ok(marker::decode(&bytes).is_ok_and(|repository| repository == storage.repository))
}

/// Removes every object from the trash of the storage directory `root`. With `dry_run` it only counts them.
pub fn empty(root: &Path, dry_run: bool) -> io::Result<TrashStats> {
    Ok(empty_locations(root, None, dry_run)?.into_values().sum())
}

/// Empties the trash of `only_location`, which is written as `BUCKET/PREFIX`, or else of all locations, because several
/// clusters may share a storage. Returns the figures of each location. With `dry_run` it only counts.
pub fn empty_locations(
    root: &Path,
    only_location: Option<&str>,
    dry_run: bool,
) -> io::Result<BTreeMap<String, TrashStats>> {
    let mut stats = BTreeMap::<String, TrashStats>::new();
    for (_, batch) in batches(&root.join(TRASH_DIRECTORY))? {
        for_each_entry(&batch, &mut |entry| {
            let location = location_of(&entry);
            if !is_selected(&location, only_location) {
                return Ok(());
            }
            if dry_run || if_found(fs::remove_file(&entry.file))?.is_some() {
                stats.entry(location).or_default().add(&entry);
            }
            Ok(())
        })?;
        if !dry_run {
            if_found(sync_dir(&batch))?;
            remove_empty_directories(&batch);
        }
    }
    Ok(stats)
}

/// Removes the directories at and below `top` that hold no file. The others expire as usual.
fn remove_empty_directories(top: &Path) {
    for entry in fs::read_dir(top).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_empty_directories(&entry.path());
        }
    }
    let _ = fs::remove_dir(top);
}

/// Measures the backup data in the trash of `only_location`, or else of all locations. Everything counts except the
/// cluster's own records, such as ledger backups, which the cluster keeps replacing.
pub fn measure_backup_data(root: &Path, only_location: Option<&str>) -> io::Result<TrashStats> {
    let mut stats = TrashStats::default();
    for (_, batch) in batches(&root.join(TRASH_DIRECTORY))? {
        for_each_entry(&batch, &mut |entry| {
            if is_selected(&location_of(&entry), only_location) && !is_cluster_record(&entry.key) {
                stats.add(&entry);
            }
            Ok(())
        })?;
    }
    Ok(stats)
}

fn is_selected(location: &str, only_location: Option<&str>) -> bool {
    only_location.is_none_or(|only| only.trim_matches('/') == location)
}

/// Whether a key is below the directory `cluster` of its repository.
fn is_cluster_record(key: &BucketKey) -> bool {
    let mut segments = key.as_str().rsplit('/');
    let is_marker = segments.next() == Some(MARKER);
    !is_marker && segments.find(|segment| TOP_LEVEL_DIRECTORIES.contains(segment)) == Some("cluster")
}

/// The bucket and the prefix of the repository that an entry belonged to. A prefix may contain the name of a top-level
/// directory, but the rest of an object's path never does.
fn location_of(entry: &TrashEntry) -> String {
    let mut segments: Vec<&str> = entry.key.as_str().split('/').collect();
    let is_marker = segments.pop() == Some(MARKER);
    let top_level = segments.iter().rposition(|segment| TOP_LEVEL_DIRECTORIES.contains(segment));
    // The marker lies directly below the prefix, so all of its directories belong to that.
    if !is_marker && let Some(top_level) = top_level {
        segments.truncate(top_level);
    }
    segments.insert(0, &entry.bucket);
    segments.join("/")
}

/// Moves back the objects that were deleted at or after `since`, except probe objects. With `dry_run` it only counts
/// them.
pub fn restore(root: &Path, since: UnixMillis, dry_run: bool) -> io::Result<TrashRestoreStats> {
    let mut stats = TrashRestoreStats::default();
    // An object that was deleted several times has several entries, and counts once.
    let mut restored = BTreeSet::new();
    for (_, batch) in batches(&root.join(TRASH_DIRECTORY))? {
        for_each_entry(&batch, &mut |entry| {
            if entry.deleted_at < since || is_probe(&entry.key) {
                return Ok(());
            }
            let file = entry.key.file_in(&root.join(BUCKETS_DIRECTORY).join(&entry.bucket));
            // A missing file means that the entry has just expired.
            let Some(is_moved_back) = if_found(restore_entry(&entry, &file, dry_run))? else { return Ok(()) };
            if !is_moved_back {
                stats.already_present += u64::from(!restored.contains(&file));
            } else if restored.insert(file) {
                stats.restored.add(&entry);
            }
            Ok(())
        })?;
    }
    Ok(stats)
}

/// Moves an entry back to `file`, and returns false if an object that is there already stays. That object is replaced
/// only if the entry has the hash in its name, and the object does not.
fn restore_entry(entry: &TrashEntry, file: &Path, dry_run: bool) -> io::Result<bool> {
    let exists = file.try_exists()?;
    // Someone with the credential can delete an object and then store other bytes under its name.
    if exists {
        let is_only_entry_genuine = has_named_hash(&entry.file, &entry.key)? && !has_named_hash(file, &entry.key)?;
        if !is_only_entry_genuine {
            return Ok(false);
        }
    }
    if dry_run {
        return Ok(true);
    }
    private_dir(parent(file)?)?;
    if exists {
        fs::rename(&entry.file, file)?;
    } else {
        // Unlike a rename, a link does not replace an object that was stored a moment ago.
        match link_or_move(&entry.file, file) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(false),
            linked => linked?,
        }
    }
    sync_dir(parent(file)?)?;
    if_found(fs::remove_file(&entry.file))?;
    Ok(true)
}

/// Whether the key ends in an object name, and the file has the SHA-256 that this name contains.
fn has_named_hash(file: &Path, key: &BucketKey) -> io::Result<bool> {
    let name = key.as_str().rsplit('/').next().and_then(|name| name.parse::<ObjectName>().ok());
    let Some(name) = name else { return Ok(false) };
    let mut bytes = Vec::new();
    fs::OpenOptions::new().read(true).open(file)?.take(OBJECT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(Sha256::of(&bytes) == name.hash)
}

/// Whether a key is `<prefix>/cluster/probe/<id>`, with or without a number behind it.
fn is_probe(key: &BucketKey) -> bool {
    let key = format!("/{}", key.as_str());
    key.rsplit_once(&format!("/{PROBE_DIRECTORY}/")).is_some_and(|(_, rest)| {
        let id = rest.split('/').next().unwrap_or(rest);
        id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}
