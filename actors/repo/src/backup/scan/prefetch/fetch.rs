//! Makes the file system calls for one entry ahead of the walk.
//!
//! Invariant: it touches only what the walk would touch, and reports nothing. Errors and special cases are left to the
//! walk: sources, mount points, and the contents of a directory that has an ignore file or a marker.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use env::{
    Clock,
    files::{Directory, Kind, Metadata, Name, Names, Xattr},
};
use protocol::{
    codec::blob::Blob,
    path::{Path, PathBuf},
    time::UnixMillis,
};

use super::latency::Latency;
use crate::{
    backup::{
        rules::{
            matcher::{Matcher, Source},
            protected::Identities,
            rule_files::IgnoreFile,
            tool_data,
        },
        scan::{
            directory::OpenDirectory,
            file::{
                file_copy::{FileCopy, read_start},
                is_same_version,
                mapped_files::{TICK_MS, has_rested},
                open_file::HOLE_BYTES_MIN,
            },
            sqlite::journal_files::is_journal_name,
            xattrs_len,
        },
    },
    data_dirs, paths,
};

/// The walk lists a larger directory itself, so that only one such listing is made at a time.
const NAMES_MAX: usize = 2048;
/// Longer paths are left to the walk. This bounds the keys of the window, and keeps below the walk's limit on depth.
pub const PATH_BYTES_MAX: usize = 2048;
/// The weight of an entry, which covers its path and metadata.
pub const ENTRY_WEIGHT: usize = 4 << 10;
/// The further weight of an open directory, which bounds the number of descriptors.
const DESCRIPTOR_WEIGHT: usize = 7 * ENTRY_WEIGHT;

/// The state of the walk that a directory shares with its prefetched subdirectories.
pub struct Scope {
    pub sources: Vec<Source>,
    /// The nearest first.
    pub ignore_files: Vec<Arc<IgnoreFile>>,
    pub source_device: u64,
    pub device: u64,
    /// Whether small files are read, because the walk is certain to need their content.
    pub reads_files: bool,
}

/// A directory whose entries may be prefetched.
pub struct Listing {
    pub scope: Arc<Scope>,
    pub directory: Arc<dyn Directory>,
    pub path: PathBuf,
    pub names: Arc<Names>,
    /// The names that are sources or lead to one.
    pub planned: BTreeSet<Blob>,
}

/// The results for one entry. The walk makes the calls for whatever is missing.
#[derive(Default)]
pub struct Prefetched {
    pub metadata: Option<Metadata>,
    pub detail: Detail,
}

/// The results that depend on the type of an entry.
#[derive(Default)]
pub enum Detail {
    #[default]
    None,
    Directory(Box<ListedDirectory>),
    File(Box<SmallFile>),
    Link {
        target: Blob,
        xattrs: Vec<Xattr>,
    },
}

pub struct ListedDirectory {
    pub opened: OpenDirectory,
    pub names: Names,
    /// The monotonic time of the listing.
    pub listed_at: Duration,
    /// Whether its entries are prefetched too.
    pub is_queued: bool,
}

/// A file that did not change while it was read.
pub struct SmallFile {
    pub copy: FileCopy,
    pub metadata: Metadata,
    /// The time before the call that gave `metadata`.
    pub began: UnixMillis,
}

impl Prefetched {
    /// Its share of the window, in bytes. This is at least its memory.
    pub fn weight(&self) -> usize {
        let detail = match &self.detail {
            Detail::None => 0,
            Detail::Directory(listed_dir) => {
                let names: usize = listed_dir.names.iter().map(|name| name.len() + size_of::<u64>()).sum();
                // The walk and the window each have the names.
                DESCRIPTOR_WEIGHT + 2 * names + listed_dir.opened.xattrs.as_deref().map_or(0, xattrs_len)
            }
            Detail::File(file) => file.copy.memory_bytes(),
            Detail::Link { target, xattrs } => target.0.len() + xattrs_len(xattrs),
        };
        ENTRY_WEIGHT + detail
    }
}

pub struct Fetcher {
    pub clock: Arc<dyn Clock>,
    pub latency: Arc<Latency>,
    pub matcher: Arc<Matcher>,
    pub protected: Arc<Identities>,
}

impl Fetcher {
    /// Fetches an entry. Also returns its listing if it is a directory whose entries may be fetched.
    pub fn fetch(&self, parent: &Listing, index: usize) -> Option<(Prefetched, Option<Listing>)> {
        let name = Name::new(parent.names.get(index)?).ok()?;
        let path = parent.path.join(name.as_os());
        if !self.may_stat(parent, name, &path) {
            return None;
        }
        let stat_time = self.clock.now();
        let metadata = self.latency.time(|| parent.directory.stat(name)).ok()?;

        let detail = match metadata.kind {
            _ if self.protected.of_entry(&*parent.directory, &path, &metadata).is_some() => None,
            Kind::Directory => self.list(parent, name, &path, &metadata),
            Kind::File if parent.scope.reads_files => self.read(parent, name, &path, &metadata, stat_time),
            Kind::Symlink => read_link(&*parent.directory, name),
            _ => None,
        };
        let listing = match &detail {
            Some(Detail::Directory(listed_dir)) if listed_dir.is_queued => Some(Listing {
                scope: parent.scope.clone(),
                directory: listed_dir.opened.directory.clone(),
                path,
                names: Arc::new(listed_dir.names.clone()),
                planned: BTreeSet::new(),
            }),
            _ => None,
        };
        Some((Prefetched { metadata: Some(metadata), detail: detail.unwrap_or_default() }, listing))
    }

    /// Whether an entry may be prefetched. Long paths, sources and the directories that lead to them, excluded names
    /// and excluded mount points are left to the walk.
    fn may_stat(&self, parent: &Listing, name: Name<'_>, path: &Path) -> bool {
        if path.as_os_str().len() > PATH_BYTES_MAX || parent.planned.contains(&paths::blob(name.as_os())) {
            return false;
        }
        let scope = &parent.scope;
        let cached_dir = || parent.directory.stat_cached(name).ok().filter(|cached| cached.kind == Kind::Directory);
        let is_dir = || cached_dir().is_some();
        let ignore_pattern = scope.ignore_files.iter().find_map(|file| file.decide(path, &is_dir));
        if self.matcher.decide(path, &is_dir, &scope.sources, ignore_pattern).is_some_and(|pattern| !pattern.is_negated)
        {
            return false;
        }
        let is_excluded_mount = self.matcher.any_rule_at(path, |rules| rules.one_file_system)
            && parent.names.may_be_directory(name.as_os())
            && cached_dir().is_some_and(|cached| cached.device != scope.source_device);
        !is_excluded_mount
    }

    /// Opens and lists a subdirectory. Returns `None`, which leaves it to the walk, if it is a mount point or another
    /// tool's data, or if a call fails.
    fn list(&self, parent: &Listing, name: Name<'_>, path: &Path, metadata: &Metadata) -> Option<Detail> {
        let parent_dir = &*parent.directory;
        let source = &parent.scope.sources.last()?.path;
        if metadata.device != parent.scope.device
            || tool_data::exclusion(&self.matcher, source, parent_dir, path, metadata).is_some()
        {
            return None;
        }
        let opened = OpenDirectory::new(parent_dir, name, &self.latency).ok()?;
        // Opening may have triggered an automount.
        if opened.metadata.device != metadata.device {
            return None;
        }
        let names = self.latency.sorted_names(&*opened.directory, NAMES_MAX).ok()?;
        let listed_at = self.clock.monotonic();

        let has_marker = self.matcher.markers(path).any(|marker| names.has(marker));
        let has_ignore_file = IgnoreFile::names(&self.matcher, path).iter().any(|file| names.has(file));
        let is_queued = !has_marker && !has_ignore_file && !data_dirs::is_suggested_by(&names);
        Some(Detail::Directory(Box::new(ListedDirectory { opened, names, listed_at, is_queued })))
    }

    /// Reads a file that is too short to have a hole in the snapshot.
    fn read(
        &self,
        parent: &Listing,
        name: Name<'_>,
        path: &Path,
        metadata: &Metadata,
        stat_time: UnixMillis,
    ) -> Option<Detail> {
        let is_eligible = metadata.len < HOLE_BYTES_MIN
            && metadata.links == 1
            && !metadata.is_cloud_only
            && has_rested(metadata, TICK_MS, stat_time)
            && !is_journal_name(name.as_os().as_encoded_bytes())
            && !self.matcher.is_too_large(path, metadata.len);
        if !is_eligible {
            return None;
        }
        let mut file = self.latency.time(|| parent.directory.file(name)).ok()?;
        // A file that is generated on read has content in spite of a length of 0.
        let bytes = read_start(&mut *file, metadata.len.max(1)).ok()?;
        let is_complete = bytes.len() as u64 == metadata.len;
        let copy = FileCopy::new(bytes, &*file, metadata);

        let metadata_after = file.metadata().ok()?;
        let is_intact = is_complete && is_same_version(metadata, &metadata_after);
        is_intact.then(|| Detail::File(Box::new(SmallFile { copy, metadata: metadata_after, began: stat_time })))
    }
}

fn read_link(parent: &dyn Directory, name: Name<'_>) -> Option<Detail> {
    let target = paths::blob(&parent.read_link(name).ok()?);
    let xattrs = parent.open_handle(name).ok()?.xattrs().ok()?;
    Some(Detail::Link { target, xattrs })
}
