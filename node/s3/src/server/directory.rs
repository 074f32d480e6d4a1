//! Buckets and objects as directories and files.
//!
//! Layout: `lock`, `drafts/<number>`, `trash/`, `buckets/<bucket>/<key>=`. The final `=`,
//! which no key contains, tells the object `a` from the directory of `a/b`.
//!
//! Invariant: every name below `buckets` was checked by `BucketKey` or `is_bucket`, so
//! nothing leads out of the directory; and every file there is complete.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use node_host::{FileLock, lock_file, private_dir, remote_fs, sync_dir};
use protocol::{
    limits::{OBJECT_PATH_BYTES_MAX, STORAGE_PATH_DEPTH_MAX},
    names::is_safe_object_path,
};
use rustix::{
    fs::{Mode, OFlags},
    io::Errno,
};

use super::{
    remote::{self, READ_AHEAD_DIRECTORIES},
    reserve::PruningReserve,
    served_disk::ServedDisk,
    temp_file::TempFile,
    trash::StorageTrash,
};
use crate::client::is_bucket_name;

/// The directory of the buckets.
pub const BUCKETS_DIRECTORY: &str = "buckets";
/// Ends the name of every object's file.
const OBJECT_SUFFIX: &str = "=";
/// Longest segment of a key, in bytes: what a file name holds beside the `=`.
const SEGMENT_BYTES_MAX: usize = 254;

/// The key of an object that this storage can hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketKey(String);

impl BucketKey {
    /// Checks a key; None if it cannot be kept here.
    pub fn parse(text: &str) -> Option<Self> {
        let fits = text.len() <= OBJECT_PATH_BYTES_MAX
            && is_safe_object_path(text)
            && text.split('/').count() <= STORAGE_PATH_DEPTH_MAX
            && text.split('/').all(|segment| segment.len() <= SEGMENT_BYTES_MAX);
        fits.then(|| Self(text.to_string()))
    }

    /// The key as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The object's file, below the directory of its bucket.
    pub fn file_in(&self, bucket: &Path) -> PathBuf {
        bucket.join(format!("{}{OBJECT_SUFFIX}", self.0))
    }
}

/// The latest date that S3 can represent. Some file systems allow later ones.
const YEAR_9999: Duration = Duration::from_secs(253_402_300_799);

/// An object's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectMetadata {
    /// Its length in bytes.
    pub len: u64,
    /// Its modification time.
    pub modified_at: SystemTime,
}

impl ObjectMetadata {
    fn of(metadata: &fs::Metadata) -> io::Result<Self> {
        Ok(Self { len: metadata.len(), modified_at: metadata.modified()?.clamp(UNIX_EPOCH, UNIX_EPOCH + YEAR_9999) })
    }

    /// An ETag that distinguishes it from earlier objects with the same key.
    pub fn etag(&self) -> String {
        let written = self.modified_at.duration_since(UNIX_EPOCH).unwrap_or_default();
        format!("{:x}-{:x}", written.as_nanos(), self.len)
    }
}

/// The parameters of a listing.
#[derive(Debug, Clone, Default)]
pub struct ListingQuery {
    /// The required key prefix.
    pub prefix: String,
    /// Only keys that sort after this one are listed.
    pub start_after: String,
    /// The maximum number of keys.
    pub keys_max: usize,
}

impl ListingQuery {
    /// Whether the listing includes this key. For a directory, whose key ends with a slash, whether it may include an
    /// object below it.
    fn may_list(&self, key: &str) -> bool {
        let is_directory = key.ends_with('/');
        let matches = key.starts_with(&self.prefix) || (is_directory && self.prefix.starts_with(key));
        let is_after_start = key > self.start_after.as_str() || (is_directory && self.start_after.starts_with(key));
        matches && is_after_start
    }
}

/// One page of a listing, in the order of the keys' bytes.
#[derive(Debug, Default)]
pub struct ObjectPage {
    /// Keys and facts.
    pub objects: Vec<(String, ObjectMetadata)>,
    /// Whether there are more behind the last one.
    pub is_truncated: bool,
}

/// The directory of one storage. All its functions block.
#[derive(Debug)]
pub struct StorageDirectory {
    buckets: PathBuf,
    /// The directories that temporary files take in turn.
    temp_directories: Vec<PathBuf>,
    next_temp_number: AtomicU64,
    /// Whether it is on a mount of sshfs or rclone.
    is_remote: bool,
    /// The free space that backups may not use.
    pub reserve: PruningReserve,
    /// The disk that it was opened on.
    pub disk: ServedDisk,
    // Opening the directory removes all temporary files, so access must be exclusive.
    _lock: FileLock,
}

impl StorageDirectory {
    /// Opens a directory and removes what a crash left unfinished. `WouldBlock` if
    /// someone else has it open.
    pub fn open(path: &Path) -> io::Result<Self> {
        private_dir(path)?;
        let lock = lock_file(&path.join("lock"))?;
        let buckets = path.join(BUCKETS_DIRECTORY);
        let temp_root = path.join("drafts");
        private_dir(&buckets)?;
        private_dir(&temp_root)?;
        let is_remote = remote_fs::is_remote(path);
        let next_temp_number = AtomicU64::new(remove_temp_files(&temp_root)?);
        let temp_directories = if is_remote { remote::temp_directories(&temp_root)? } else { vec![temp_root] };
        let disk = ServedDisk::of(path);
        Ok(Self {
            buckets,
            temp_directories,
            next_temp_number,
            is_remote,
            reserve: PruningReserve::of(path),
            disk,
            _lock: lock,
        })
    }

    /// Makes a bucket; false if it exists.
    pub fn create_bucket(&self, bucket: &str) -> io::Result<bool> {
        let path = self.bucket_path(bucket)?;
        if path.is_dir() {
            return Ok(false);
        }
        private_dir(&path)?;
        Ok(true)
    }

    /// Whether a bucket exists.
    pub fn has_bucket(&self, bucket: &str) -> bool {
        self.bucket_path(bucket).is_ok_and(|path| path.is_dir())
    }

    /// Creates the temporary file for an upload.
    pub fn create_temp_file(&self) -> io::Result<TempFile> {
        let number = self.next_temp_number.fetch_add(1, Relaxed);
        let directory = &self.temp_directories[(number % self.temp_directories.len() as u64) as usize];
        TempFile::create(directory.join(number.to_string()))
    }

    /// Whether an object exists. If so, syncs its directory: the caller will treat it as durable, but its uploader may
    /// not have synced yet.
    pub fn has_durable_object(&self, bucket: &str, key: &BucketKey) -> io::Result<bool> {
        let mut metadata = self.object_metadata(bucket, key);
        if self.is_remote && metadata.is_ok() {
            // The mount's cache may remember a file that somebody has deleted. Opening it asks the remote.
            metadata = self.open_object(bucket, key).map(|(_, object_metadata)| object_metadata);
        }
        match metadata {
            Ok(_) => sync_dir(parent(&self.object_path(bucket, key)?)?).map(|()| true),
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.has_bucket(bucket) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Publishes a temporary file as an object. Fails with `AlreadyExists` instead of overwriting.
    pub fn publish(&self, mut temp_file: TempFile, bucket: &str, key: &BucketKey) -> io::Result<()> {
        let path = self.object_path(bucket, key)?;
        let directory = parent(&path)?;
        temp_file.finish()?;
        // Uploads that were admitted together may have used the reserve between them.
        self.reserve.admit(key, 0)?;
        match temp_file.link(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.has_bucket(bucket) => {
                private_dir(directory)?;
                // A missing temporary file must not reach the client as `NoSuchKey`.
                temp_file
                    .link(&path)
                    .map_err(|error| io::Error::other(format!("its temporary file cannot be linked: {error}")))?;
            }
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                sync_dir(directory)?;
                return Err(error);
            }
            linked => linked?,
        }
        sync_dir(directory)
    }

    /// An object's metadata, or `NotFound`.
    pub fn object_metadata(&self, bucket: &str, key: &BucketKey) -> io::Result<ObjectMetadata> {
        ObjectMetadata::of(&fs::symlink_metadata(self.object_path(bucket, key)?)?)
    }

    /// Opens an object for reading; `NotFound` if there is none.
    pub fn open_object(&self, bucket: &str, key: &BucketKey) -> io::Result<(File, ObjectMetadata)> {
        let file = open_without_atime(&self.object_path(bucket, key)?)?;
        let object_metadata = ObjectMetadata::of(&file.metadata()?)?;
        Ok((file, object_metadata))
    }

    /// Moves an object to the trash, durably. It is no error if there is none.
    pub fn delete(&self, bucket: &str, key: &BucketKey, trash: &StorageTrash) -> io::Result<()> {
        let path = self.object_path(bucket, key)?;
        if trash.move_in(&path, bucket, key)? { sync_dir(parent(&path)?) } else { Ok(()) }
    }

    /// Lists objects.
    pub fn list(&self, bucket: &str, query: &ListingQuery) -> io::Result<ObjectPage> {
        let mut page = ObjectPage::default();
        fill_page(&self.bucket_path(bucket)?, "", query, self.is_remote, &mut page)?;
        Ok(page)
    }

    fn bucket_path(&self, bucket: &str) -> io::Result<PathBuf> {
        if is_bucket_name(bucket) {
            Ok(self.buckets.join(bucket))
        } else {
            Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{bucket:?} is not a bucket name")))
        }
    }

    fn object_path(&self, bucket: &str, key: &BucketKey) -> io::Result<PathBuf> {
        Ok(key.file_in(&self.bucket_path(bucket)?))
    }
}

/// Removes the temporary files below a directory. Returns a number above those of all that stay.
fn remove_temp_files(directory: &Path) -> io::Result<u64> {
    let mut next = 0;
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if name.starts_with(remote::TEMP_DIRECTORY_PREFIX) && path.is_dir() {
            next = next.max(remove_temp_files(&path)?);
        } else if let Err(error) = fs::remove_file(&path) {
            // A leftover must not prevent startup.
            tracing::warn!(target: "node::s3_server::directory", path = %path.display(), %error, "an unfinished object cannot be removed");
            next = next.max(name.parse::<u64>().map_or(0, |number| number.saturating_add(1)));
        }
    }
    Ok(next)
}

/// The directory of a file.
pub fn parent(path: &Path) -> io::Result<&Path> {
    path.parent().ok_or_else(|| io::ErrorKind::InvalidInput.into())
}

/// Adds the matching objects below `path`, whose keys start with `key_prefix`, to `page` in key order until it is full.
/// With `reads_ahead`, subdirectories are fetched in concurrent batches, for a remote mount.
fn fill_page(
    path: &Path,
    key_prefix: &str,
    query: &ListingQuery,
    reads_ahead: bool,
    page: &mut ObjectPage,
) -> io::Result<()> {
    // With a slash behind each directory, the order of these is the order of the keys.
    let mut entries: Vec<Reverse<String>> = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        let is_dir = match entry.file_type() {
            // Some file systems need a `stat` for the type, and the entry has been deleted since.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            kind => kind?.is_dir(),
        };
        let key = match name.strip_suffix(OBJECT_SUFFIX) {
            _ if is_dir => format!("{key_prefix}{name}/"),
            Some(name) => format!("{key_prefix}{name}"),
            None => continue,
        };
        if query.may_list(&key) {
            entries.push(Reverse(key));
        }
    }
    let mut subdirectories = Vec::new();
    if reads_ahead {
        subdirectories.extend(
            entries.iter().filter_map(|key| key.0[key_prefix.len()..].strip_suffix('/')).map(|name| path.join(name)),
        );
        subdirectories.sort_unstable();
    }
    let mut batches = subdirectories.chunks(READ_AHEAD_DIRECTORIES);
    let mut visited_count = 0_usize;
    // Each page rereads its directories and needs few of their entries, so a heap avoids a full sort.
    let mut entries = BinaryHeap::from(entries);
    while let Some(Reverse(entry)) = entries.pop()
        && !page.is_truncated
    {
        let name = &entry[key_prefix.len()..];
        if let Some(name) = name.strip_suffix('/') {
            if visited_count.is_multiple_of(READ_AHEAD_DIRECTORIES)
                && let Some(batch) = batches.next().filter(|batch| batch.len() > 1)
            {
                remote::read_ahead(batch);
            }
            visited_count += 1;
            fill_page(&path.join(name), &entry, query, reads_ahead, page)?;
            continue;
        }
        if page.objects.len() == query.keys_max {
            page.is_truncated = true;
            break;
        }
        match fs::symlink_metadata(path.join(format!("{name}{OBJECT_SUFFIX}"))) {
            Ok(metadata) => page.objects.push((entry, ObjectMetadata::of(&metadata)?)),
            // Deleted since its directory was read.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // List an unreadable object as empty, so that it does not hide the others.
            Err(error) => {
                tracing::error!(target: "node::s3_server::directory", key = entry, %error, "cannot stat an object's file: check the disk");
                page.objects.push((entry, ObjectMetadata { len: 0, modified_at: UNIX_EPOCH }));
            }
        }
    }
    Ok(())
}

/// Opens a file for reading. The orchestrator reads the marker every few seconds, and on a file system that records
/// every access, as ZFS may, that would keep the disk from sleeping.
pub(super) fn open_without_atime(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let opened = match rustix::fs::open(path, flags | OFlags::NOATIME, Mode::empty()) {
        // Only the owner may ask for that.
        Err(Errno::PERM) => rustix::fs::open(path, flags, Mode::empty()),
        opened => opened,
    };
    Ok(opened?.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(directory: &StorageDirectory, key: &str) -> io::Result<()> {
        let mut temp_file = directory.create_temp_file()?;
        temp_file.write(&[bytes::Bytes::copy_from_slice(key.as_bytes())])?;
        directory.publish(temp_file, "bucket", &BucketKey::parse(key).unwrap())
    }

    #[test]
    fn keys_lead_nowhere_else() {
        let long = "a".repeat(SEGMENT_BYTES_MAX + 1);
        let deep = "a/".repeat(STORAGE_PATH_DEPTH_MAX) + "a";
        for key in [
            "", "/", "a/", "/a", "a//b", ".", "..", "a/../b", "a/.", "a\0b", "a=", "a b", "ä", "a\\b", "a%2fb", &long,
            &deep,
        ] {
            assert_eq!(BucketKey::parse(key), None, "{key:?}");
        }
        assert!(BucketKey::parse(".hidden/..two/three...").is_some());
        let root = tempfile::TempDir::new().unwrap();
        let directory = StorageDirectory::open(root.path()).unwrap();
        for bucket in ["", "..", "../a", "a/b", "A", "ab", ".abc"] {
            assert!(directory.create_bucket(bucket).is_err(), "{bucket:?}");
            assert!(!directory.has_bucket(bucket));
        }
    }

    #[test]
    fn a_disk_that_is_exchanged_while_an_object_comes_is_trouble_of_the_storage() {
        let root = tempfile::TempDir::new().unwrap();
        let directory = StorageDirectory::open(root.path()).unwrap();
        directory.create_bucket("bucket").unwrap();
        let temp_file = directory.create_temp_file().unwrap();
        fs::remove_file(directory.temp_directories[0].join("0")).unwrap();
        let error = directory.publish(temp_file, "bucket", &BucketKey::parse("a").unwrap()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::Other, "{error}");
    }

    #[test]
    fn a_start_removes_the_temporary_files_of_a_remote_too() {
        let root = tempfile::TempDir::new().unwrap();
        let leftover = remote::temp_directories(&root.path().join("drafts")).unwrap()[1].join("5");
        std::mem::forget(TempFile::create(leftover.clone()).unwrap());
        StorageDirectory::open(root.path()).unwrap();
        assert!(!leftover.exists());
    }

    #[test]
    fn every_page_size_lists_the_same_in_order() {
        let root = tempfile::TempDir::new().unwrap();
        let directory = StorageDirectory::open(root.path()).unwrap();
        assert!(directory.create_bucket("bucket").unwrap());
        let mut keys = ["a", "a-", "a/b", "a/b/c", "a/b0", "a0", "b/x/y/z", "b/x/y0", "c"];
        for key in keys.iter().rev() {
            put(&directory, key).unwrap();
            assert_eq!(put(&directory, key).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        }
        // Directories stay when what was in them is deleted, and are no reason to end a page.
        for gone in ["a/a/b", "a/b/a/a", "b/w/z"] {
            put(&directory, gone).unwrap();
            fs::remove_file(directory.object_path("bucket", &BucketKey::parse(gone).unwrap()).unwrap()).unwrap();
        }
        keys.sort_unstable();
        for prefix in ["", "a", "a/", "a/b", "b/x", "b/x/y/", "z"] {
            let expected: Vec<&str> = keys.iter().copied().filter(|key| key.starts_with(prefix)).collect();
            for max in 1..=keys.len() {
                let mut query = ListingQuery { prefix: prefix.into(), start_after: String::new(), keys_max: max };
                let mut listed = Vec::new();
                loop {
                    let page = directory.list("bucket", &query).unwrap();
                    assert!(page.objects.len() <= max);
                    listed.extend(page.objects.into_iter().map(|(key, _)| key));
                    if !page.is_truncated {
                        break;
                    }
                    query.start_after = listed.last().unwrap().clone();
                }
                assert_eq!(listed, expected, "{prefix:?} in pages of {max}");
            }
        }
        assert_eq!(fs::read_dir(root.path().join("drafts")).unwrap().count(), 0);
    }
}
