//! Read-only access to a repository in a directory: the built-in storage's own, or a copy of a bucket.
//!
//! Invariant: nothing is written, so the directory may be read-only, or in use by a running storage.

use std::{
    fs,
    io::{self, Read, Seek},
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

use ::env::{Blocking, ObjectStore, run_blocking, store::StoreError};
use bytes::Bytes;
use node_host::os;
use protocol::{
    codec::DecodeError,
    format::marker,
    ids::Sha256,
    limits,
    names::{MARKER, is_safe_object_path},
    record::Storage,
    time::UnixMillis,
    wire::{PutTicket, ReadTicket},
};

use crate::client::{BucketAddress, location::invalid};

/// The start of the endpoint of a directory.
pub const SCHEME: &str = "file://";
/// The ends of object files: the built-in storage adds one, and a copy of a bucket has none.
const OBJECT_SUFFIXES: [&str; 2] = ["=", ""];
/// Bounds of the search for a repository below the directory that a person names.
const SEARCH_DEPTH_MAX: usize = 6;
const SEARCH_DIRECTORIES_MAX: usize = 10_000;

/// Describes the only repository in or below a directory. The error is for a person.
pub fn directory_storage(path: &Path, name: &str) -> Result<Storage, String> {
    let shown = path.display();
    let path = os::canonical(path).map_err(|error| format!("cannot read {shown}: {error}"))?;
    match &find_repositories(&path)[..] {
        [repository] => {
            let repository =
                repository.to_str().ok_or_else(|| format!("the name of {} is not UTF-8", repository.display()))?;
            Ok(BucketAddress {
                endpoint: format!("{SCHEME}{repository}"),
                name: repository.into(),
                ..BucketAddress::default()
            }
            .into_storage(name))
        }
        [] => Err(format!(
            "{shown} holds no repository that this user can read. Check that its disk is mounted, and try as root"
        )),
        several => {
            let all: Vec<String> = several.iter().map(|path| path.display().to_string()).collect();
            Err(format!("{shown} holds several repositories. Name one of them: {}", all.join(", ")))
        }
    }
}

/// The repositories at or below `top`. It searches breadth first, and stops at the first depth that has one.
fn find_repositories(top: &Path) -> Vec<PathBuf> {
    let mut level = vec![top.to_path_buf()];
    let mut budget = SEARCH_DIRECTORIES_MAX;
    for _ in 0..=SEARCH_DEPTH_MAX {
        let repositories: Vec<PathBuf> =
            level.iter().filter(|path| object_suffix_in(path).is_some()).cloned().collect();
        if !repositories.is_empty() {
            return repositories;
        }
        let entries = level.iter().filter_map(|path| fs::read_dir(path).ok()).flatten().flatten();
        let directories = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        level = directories.map(|entry| entry.path()).take(budget).collect();
        level.sort();
        budget -= level.len();
    }
    Vec::new()
}

/// The suffix of the object files in `root`, or `None` if that is no repository. The name of the marker shows the
/// suffix. Without a valid marker, the three top directories must exist, and the files in `cluster` show it.
fn object_suffix_in(root: &Path) -> Option<&'static str> {
    let is_marked = |suffix: &&str| {
        let read = read_file_range(&root.join(format!("{MARKER}{suffix}")), 0..limits::MARKER_BYTES_MAX as u64);
        // A repository in format 1 is found too, because it can be imported.
        read.is_ok_and(|bytes| matches!(marker::decode(&bytes), Ok(_) | Err(DecodeError::Draft { .. })))
    };
    OBJECT_SUFFIXES.into_iter().find(is_marked).or_else(|| {
        let is_repository = ["client", "cluster", "domain"].iter().all(|name| root.join(name).is_dir());
        if !is_repository {
            return None;
        }
        let mut files = Vec::new();
        collect_files(root, "cluster", &mut files).ok()?;
        OBJECT_SUFFIXES.into_iter().find(|suffix| files.iter().any(|(name, _)| name.ends_with(suffix)))
    })
}

/// A repository in a directory.
pub struct DirectoryStore {
    root: PathBuf,
    suffix: &'static str,
    blocking: Arc<dyn Blocking>,
}

impl DirectoryStore {
    /// Opens the repository whose marker is in `root`.
    pub fn open(root: &str, blocking: Arc<dyn Blocking>) -> Result<Self, StoreError> {
        let Some(suffix) = object_suffix_in(Path::new(root)) else {
            return invalid(format!("{root} holds no repository"));
        };
        Ok(Self { root: root.into(), suffix, blocking })
    }

    async fn with_file<T: Send + 'static>(
        &self,
        path: &str,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        if !is_safe_object_path(path) {
            return invalid(format!("{path:?} is not the path of an object"));
        }
        let file = self.root.join(format!("{path}{}", self.suffix));
        run_blocking(&*self.blocking, move || work(&file)).await.map_err(|error| store_error(path, &error))
    }
}

fn store_error(path: &str, error: &io::Error) -> StoreError {
    match error.kind() {
        io::ErrorKind::NotFound => StoreError::NotFound { what: path.into() },
        io::ErrorKind::PermissionDenied => StoreError::Refused { what: path.into(), answer: error.to_string() },
        _ => StoreError::unclear(path, error.to_string()),
    }
}

fn read_file_range(path: &Path, range: Range<u64>) -> io::Result<Bytes> {
    let file = os::open_for_reading(path)?;
    let file_len = file.metadata()?.len();
    read_range(file, file_len, range)
}

/// Reads the part of `range` that a file of `file_len` bytes has. An earlier end is an error, because sshfs presents a
/// dropped connection as the end of the file.
fn read_range(mut file: impl Read + Seek, file_len: u64, range: Range<u64>) -> io::Result<Bytes> {
    let len = range.end.min(file_len).saturating_sub(range.start);
    let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
    file.seek(io::SeekFrom::Start(range.start))?;
    file.read_exact(&mut bytes)?;
    Ok(bytes.into())
}

/// Adds all files below `root/path`, by their paths from `root`.
fn collect_files(root: &Path, path: &str, files: &mut Vec<(String, u64)>) -> io::Result<()> {
    let entries = match fs::read_dir(root.join(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        let name = if path.is_empty() { name } else { format!("{path}/{name}") };
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => collect_files(root, &name, files)?,
            Ok(metadata) => files.push((name, metadata.len())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn read_only_error<T>() -> Result<T, StoreError> {
    invalid("a directory can only be read from. To back up to it, use `nuthatch setup --dir`".into())
}

#[env::boxed]
impl ObjectStore for DirectoryStore {
    fn mint_put(&self, _: &str, _: u64, _: &Sha256, _: UnixMillis) -> Result<PutTicket, StoreError> {
        read_only_error()
    }

    fn mint_get(&self, _: &str, _: UnixMillis) -> Result<ReadTicket, StoreError> {
        read_only_error()
    }

    async fn head(&self, path: &str) -> Result<u64, StoreError> {
        self.with_file(path, |file| Ok(fs::metadata(file)?.len())).await
    }

    async fn get(&self, path: &str, len_max: usize) -> Result<Bytes, StoreError> {
        match self.get_range(path, 0..len_max as u64 + 1).await? {
            bytes if bytes.len() > len_max => Err(StoreError::TooLong { what: path.into(), len_max }),
            bytes => Ok(bytes),
        }
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        self.with_file(path, move |file| read_file_range(file, range)).await
    }

    async fn put_new(&self, _: &str, _: Bytes) -> Result<(), StoreError> {
        read_only_error()
    }

    async fn list(&self, path: &str) -> Result<Vec<(String, u64)>, StoreError> {
        let root = self.root.clone();
        let below = path.trim_end_matches('/').to_owned();
        let suffix = self.suffix;
        let listed = run_blocking(&*self.blocking, move || {
            let mut files = Vec::new();
            collect_files(&root, &below, &mut files)?;
            let objects =
                files.into_iter().filter_map(|(name, len)| Some((name.strip_suffix(suffix)?.to_owned(), len)));
            let mut objects: Vec<(String, u64)> = objects.filter(|(name, _)| is_safe_object_path(name)).collect();
            objects.sort_unstable();
            Ok(objects)
        });
        listed.await.map_err(|error: io::Error| store_error(path, &error))
    }

    async fn delete(&self, _: &str) -> Result<(), StoreError> {
        read_only_error()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_read_is_an_error_to_retry() {
        let read = |file_len, range| read_range(io::Cursor::new(b"01234"), file_len, range);
        assert_eq!(read(5, 2..100).unwrap(), "234");
        assert_eq!(read(5, 7..100).unwrap(), "");
        assert_eq!(read(9, 0..4).unwrap(), "0123");
        let cut = read(9, 0..100).unwrap_err();
        assert!(matches!(store_error("pack", &cut), StoreError::Unclear { .. }), "{cut}");
    }
}
