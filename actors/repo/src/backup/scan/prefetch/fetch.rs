//! Makes the file system calls for one entry ahead of the walk.
//!
//! Invariant: it touches only what the walk would touch, and reports nothing. Errors and special cases are left to the
//! walk: sources, mount points, and the contents of a directory that has an ignore file or a marker.

use std::{collections::BTreeSet, sync::Arc};

use env::{
    Clock,
    files::{Directory, Kind, Metadata, Name, Names, SourceFile, Xattr},
};
use protocol::{
    codec::blob::Blob,
    path::{Path, PathBuf},
    time::UnixMillis,
};

use super::latency::LatencyScore;
use crate::{
    backup::{
        rules::{matcher::ExclusionMatcher, protected::ProtectedIdentities, rule_files::IgnoreFile, tool_data},
        scan::{
            directory::OpenedSourceDirectory,
            exclusions::pattern_scope::PatternScope,
            file::{
                file_copy::{FileCopy, read_start_and_rewind},
                is_same_version,
                mapped_files::{TIMESTAMP_TICK_MS, is_unchanged_for},
                open_file::HOLE_BYTES_MIN,
            },
            sqlite::journal_files::is_journal_name,
            xattrs_memory_bytes,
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

/// The start of a longer file is fetched into the system's cache, after which its own read-ahead takes over.
const FETCHED_BYTES_MAX: u64 = 1 << 20;

/// The state of the walk that a directory shares with its prefetched subdirectories.
pub struct PrefetchScope {
    pub patterns: PatternScope,
    pub source_device: u64,
    pub device: u64,
    /// Whether small files are read, because the walk is certain to need their content.
    pub reads_files: bool,
}

/// A directory whose entries may be prefetched.
pub struct PrefetchListing {
    pub scope: Arc<PrefetchScope>,
    pub directory: Arc<dyn Directory>,
    pub path: PathBuf,
    pub names: Arc<Names>,
    /// The names that are sources or lead to one.
    pub source_names: BTreeSet<Blob>,
}

/// The results for one entry. The walk makes the calls for whatever is missing.
#[derive(Default)]
pub struct PrefetchedEntry {
    pub metadata: Option<Metadata>,
    pub detail: PrefetchedDetail,
}

/// The results that depend on the type of an entry.
#[derive(Default)]
pub enum PrefetchedDetail {
    #[default]
    None,
    Directory(Box<ListedDirectory>),
    File(Box<PrefetchedFile>),
    /// A small file whose content is on its way from the disk. The walk never sees this.
    OpenedFile(Box<OpenedFile>),
    /// A longer file, of which this many bytes are fetched.
    FetchedFile(usize),
    Symlink {
        target: Blob,
        xattrs: Vec<Xattr>,
    },
}

pub struct ListedDirectory {
    /// Its metadata is from after the listing.
    pub opened: OpenedSourceDirectory,
    pub names: Names,
    /// Whether its entries are prefetched too.
    pub is_queued: bool,
}

/// A file that did not change while it was read.
pub struct PrefetchedFile {
    pub copy: FileCopy,
    pub metadata: Metadata,
    /// The time before the call that gave `metadata`.
    pub stat_time: UnixMillis,
}

pub struct OpenedFile {
    file: Box<dyn SourceFile>,
    metadata: Metadata,
    stat_time: UnixMillis,
}

impl OpenedFile {
    /// Copies the file into memory. Returns `None`, which leaves it to the walk, if it cannot be read or has changed.
    fn read(self) -> Option<PrefetchedFile> {
        let Self { mut file, metadata, stat_time } = self;
        // A file that is generated on read has content in spite of a length of 0.
        let bytes = read_start_and_rewind(&mut *file, metadata.len.max(1)).ok()?;
        let is_complete = bytes.len() as u64 == metadata.len;
        let copy = FileCopy::new(bytes, &*file, &metadata);

        let metadata_after = file.metadata().ok()?;
        let is_intact = is_complete && is_same_version(&metadata, &metadata_after);
        is_intact.then_some(PrefetchedFile { copy, metadata: metadata_after, stat_time })
    }
}

impl PrefetchedEntry {
    /// Whether [`Self::read_opened_file`] must follow.
    pub fn has_opened_file(&self) -> bool {
        matches!(self.detail, PrefetchedDetail::OpenedFile(_))
    }

    /// Replaces an opened file with its content.
    pub fn read_opened_file(self) -> Self {
        let PrefetchedDetail::OpenedFile(opened) = self.detail else { return self };
        let detail = opened.read().map(|file| PrefetchedDetail::File(Box::new(file)));
        Self { metadata: self.metadata, detail: detail.unwrap_or_default() }
    }

    /// Its share of the window, in bytes. This is at least its memory.
    pub fn weight(&self) -> usize {
        let detail = match &self.detail {
            PrefetchedDetail::None => 0,
            PrefetchedDetail::Directory(listed_dir) => {
                let names: usize = listed_dir.names.iter().map(|name| name.len() + size_of::<u64>()).sum();
                // The walk and the window each have the names.
                DESCRIPTOR_WEIGHT + 2 * names + listed_dir.opened.xattrs.as_deref().map_or(0, xattrs_memory_bytes)
            }
            PrefetchedDetail::File(file) => file.copy.memory_bytes(),
            PrefetchedDetail::OpenedFile(opened) => opened.metadata.len as usize,
            // These bytes are in the system's cache, of which the window may take more than of our memory.
            PrefetchedDetail::FetchedFile(len) => len / 4,
            PrefetchedDetail::Symlink { target, xattrs } => target.0.len() + xattrs_memory_bytes(xattrs),
        };
        ENTRY_WEIGHT + detail
    }
}

pub struct EntryFetcher {
    pub clock: Arc<dyn Clock>,
    pub latency: Arc<LatencyScore>,
    pub matcher: Arc<ExclusionMatcher>,
    pub protected_dirs: Arc<ProtectedIdentities>,
}

impl EntryFetcher {
    /// Makes the file system calls for the entry at `index` ahead of the walk. Also returns its listing if it is a
    /// directory whose entries may be fetched too. `None` leaves the entry, and any error, to the walk.
    pub fn fetch(&self, parent: &PrefetchListing, index: usize) -> Option<(PrefetchedEntry, Option<PrefetchListing>)> {
        let name = Name::new(parent.names.get(index)?).ok()?;
        let path = parent.path.join(name.as_os());
        if !self.may_stat(parent, name, &path) {
            return None;
        }
        let stat_time = self.clock.now();
        let metadata = self.latency.time_call(|| parent.directory.stat(name)).ok()?;

        let detail = match metadata.kind {
            _ if self.protected_dirs.protection_of_entry(&*parent.directory, &path, &metadata).is_some() => None,
            Kind::Directory => self.list_subdirectory(parent, name, &path, &metadata),
            Kind::File if parent.scope.reads_files => self.start_fetching(parent, name, &path, &metadata, stat_time),
            Kind::Symlink => read_link(&*parent.directory, name),
            _ => None,
        };
        let listing = match &detail {
            Some(PrefetchedDetail::Directory(listed_dir)) if listed_dir.is_queued => Some(PrefetchListing {
                scope: parent.scope.clone(),
                directory: listed_dir.opened.directory.clone(),
                path,
                names: Arc::new(listed_dir.names.clone()),
                source_names: BTreeSet::new(),
            }),
            _ => None,
        };
        Some((PrefetchedEntry { metadata: Some(metadata), detail: detail.unwrap_or_default() }, listing))
    }

    /// Whether an entry may be prefetched. Long paths, sources and the directories that lead to them, excluded names
    /// and excluded mount points are left to the walk.
    fn may_stat(&self, parent: &PrefetchListing, name: Name<'_>, path: &Path) -> bool {
        if path.as_os_str().len() > PATH_BYTES_MAX || parent.source_names.contains(&paths::to_blob(name.as_os())) {
            return false;
        }
        let scope = &parent.scope;
        let cached_dir = || parent.directory.stat_cached(name).ok().filter(|cached| cached.kind == Kind::Directory);
        let is_dir = || cached_dir().is_some();
        if scope.patterns.excludes(&self.matcher, path, &is_dir) {
            return false;
        }
        let is_excluded_mount = self.matcher.any_rule_at(path, |rules| rules.one_file_system)
            && parent.names.may_be_directory(name.as_os())
            && cached_dir().is_some_and(|cached| cached.device != scope.source_device);
        !is_excluded_mount
    }

    /// Opens and lists a subdirectory. Returns `None`, which leaves it to the walk, if it is a mount point or another
    /// tool's data, or if a call fails.
    fn list_subdirectory(
        &self,
        parent: &PrefetchListing,
        name: Name<'_>,
        path: &Path,
        metadata: &Metadata,
    ) -> Option<PrefetchedDetail> {
        let parent_dir = &*parent.directory;
        let source = &parent.scope.patterns.sources.last()?.path;
        if metadata.device != parent.scope.device
            || tool_data::exclusion_reason(&self.matcher, source, parent_dir, path, metadata).is_some()
        {
            return None;
        }
        let mut opened = OpenedSourceDirectory::new(parent_dir, name, &self.latency).ok()?;
        // Opening may have triggered an automount.
        if opened.metadata.device != metadata.device {
            return None;
        }
        let names = self.latency.timed_sorted_names(&*opened.directory, NAMES_MAX).ok()?;
        opened.metadata = opened.directory.metadata().ok()?;

        // These files change the rules for the contents, so the workers wait until the walk has applied them.
        let has_marker = self.matcher.marker_file_names(path).any(|marker| names.contains(marker));
        let has_ignore_file = IgnoreFile::names_in_effect(&self.matcher, path).iter().any(|file| names.contains(file));
        let is_queued = !has_marker && !has_ignore_file && !data_dirs::may_be_data_dir(&names);
        Some(PrefetchedDetail::Directory(Box::new(ListedDirectory { opened, names, is_queued })))
    }

    /// Opens a file, and has the system fetch its start. Returns `None`, which leaves the file to the walk, if it needs
    /// special handling or cannot be opened.
    fn start_fetching(
        &self,
        parent: &PrefetchListing,
        name: Name<'_>,
        path: &Path,
        metadata: &Metadata,
        stat_time: UnixMillis,
    ) -> Option<PrefetchedDetail> {
        // The walk handles hard links and SQLite journals itself, and a cloud-only file must not be downloaded.
        let is_eligible = metadata.links == 1
            && !metadata.is_cloud_only
            && is_unchanged_for(metadata, TIMESTAMP_TICK_MS, stat_time)
            && !is_journal_name(name.as_os().as_encoded_bytes())
            && !self.matcher.is_too_large(path, metadata.len);
        if !is_eligible {
            return None;
        }
        let file = self.latency.time_call(|| parent.directory.file(name)).ok()?;
        let fetched_len = metadata.len.min(FETCHED_BYTES_MAX);
        self.latency.start_fetching(&*file, fetched_len);
        // The walk reads a file that may have holes itself.
        if metadata.len >= HOLE_BYTES_MIN {
            return Some(PrefetchedDetail::FetchedFile(fetched_len as usize));
        }
        Some(PrefetchedDetail::OpenedFile(Box::new(OpenedFile { file, metadata: metadata.clone(), stat_time })))
    }
}

fn read_link(parent: &dyn Directory, name: Name<'_>) -> Option<PrefetchedDetail> {
    let target = paths::to_blob(&parent.read_link(name).ok()?);
    let xattrs = parent.open_handle(name).ok()?.xattrs().ok()?;
    Some(PrefetchedDetail::Symlink { target, xattrs })
}
