//! The position of the walk: the stack of open directories, and what it knows about each of them.
//!
//! The functions here examine the current directory. They neither store nor exclude anything.

pub(super) mod frame;
pub(super) mod locked;
pub(super) mod omissions;

use std::{io, sync::Arc};

use env::{
    Files,
    files::{Directory, Metadata, Name, Xattr},
};
use protocol::{
    codec::blob::Blob,
    format::tree::{self, Branch, Entry, EntryContent},
    limits,
    path::{Path, PathBuf},
    system::System,
    time::UnixMillis,
};

use self::frame::{PendingNames, ScanFrame};
use super::{
    ParentNodeRequest, WalkStep, file::unchanged_files::has_same_version, is_directory, output::report::WalkReport,
    prefetch::latency::LatencyScore,
};
use crate::{
    backup::{
        parents::{cursor::ParentCursor, read_ahead::DecodedNodes},
        sources::plan::SourceTree,
    },
    data_dirs::DataDir,
    paths,
};

/// The problem reported for an entry that exists but is not found when opened, such as a failed automount.
pub const CANNOT_BE_OPENED: &str = "it cannot be opened; check that its disk or file server is online";

/// The open directories, from the root down to the current one. It is empty once the walk has finished.
pub struct DirectoryStack {
    files: Arc<dyn Files>,
    system: System,
    /// The path of the current directory.
    path: PathBuf,
    frames: Vec<ScanFrame>,
    /// Directories of the parent snapshot that were decoded before the walk needed them.
    decoded_nodes: DecodedNodes,
    /// The time of the entries that stand in for unreadable ones.
    oldest_parent_time: Option<UnixMillis>,
    /// The device that was last asked whether its inode numbers are stable, and the answer.
    inode_stability: Option<(u64, bool)>,
}

impl DirectoryStack {
    pub fn new(files: Arc<dyn Files>, oldest_parent_time: Option<UnixMillis>) -> Self {
        Self {
            system: files.system(),
            files,
            path: PathBuf::from("/"),
            frames: Vec::new(),
            decoded_nodes: DecodedNodes::default(),
            oldest_parent_time,
            inode_stability: None,
        }
    }

    pub fn files(&self) -> &dyn Files {
        &*self.files
    }

    /// The operating system whose files are walked.
    pub fn system(&self) -> System {
        self.system
    }

    pub fn current_path(&self) -> &Path {
        &self.path
    }

    /// The path of an entry of the current directory.
    pub fn path_of(&self, name: &Blob) -> PathBuf {
        paths::join(&self.path, name)
    }

    pub fn depth(&self) -> usize {
        self.frames.len()
    }

    pub fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Whether every local account can enter the current directory.
    pub fn admits_everyone(&self) -> bool {
        !self.frames.iter().any(|frame| frame.is_private)
    }

    pub fn frames(&self) -> &[ScanFrame] {
        &self.frames
    }

    pub fn frames_mut(&mut self) -> &mut [ScanFrame] {
        &mut self.frames
    }

    pub fn current(&self) -> Option<&ScanFrame> {
        self.frames.last()
    }

    pub fn current_mut(&mut self) -> Option<&mut ScanFrame> {
        self.frames.last_mut()
    }

    pub fn current_with_path_mut(&mut self) -> Option<(&mut ScanFrame, &Path)> {
        Some((self.frames.last_mut()?, &self.path))
    }

    /// The handle of the current directory. One that only leads to a source is opened by its path.
    pub fn current_dir(&self) -> io::Result<Arc<dyn Directory>> {
        match self.current().and_then(|frame| frame.directory.clone()) {
            Some(directory) => Ok(directory),
            None => self.files.directory(&self.path),
        }
    }

    /// Whether the current directory cannot be listed, so that its entries come from the parent snapshots.
    pub fn is_in_kept_directory(&self) -> bool {
        self.current().is_some_and(|frame| frame.keep_reason.is_some())
    }

    /// Adds a frame. `parent_versions` has the directory's contents in the parent snapshots.
    pub fn push(
        &mut self,
        directory: Option<Arc<dyn Directory>>,
        pending_names: PendingNames,
        parent_versions: Vec<tree::Directory>,
    ) {
        let is_new = parent_versions.iter().all(|version| version.is_empty());
        self.frames
            .push(ScanFrame { is_new, ..ScanFrame::new(directory, pending_names, ParentCursor::new(parent_versions)) });
    }

    /// Adds a frame for a directory that is not listed, so that only the names that lead to sources are visited.
    pub fn push_unlisted(&mut self, source_tree: SourceTree, parent_versions: Vec<tree::Directory>) {
        self.push(None, PendingNames::only_sources(source_tree.children), parent_versions);
    }

    /// Makes a subdirectory the current one. `parent_entries` has its entries in the parent snapshots.
    pub fn descend(
        &mut self,
        path: PathBuf,
        directory: Option<Arc<dyn Directory>>,
        pending_names: PendingNames,
        parent_entries: Vec<Entry>,
    ) {
        let is_in_oldest =
            self.current().and_then(|frame| frame.entry_of_oldest_parent(&parent_entries)).is_some_and(is_directory);
        self.path = path;
        self.push(directory, pending_names, directory_contents(parent_entries));
        if let Some(frame) = self.current_mut() {
            frame.is_in_oldest_parent = is_in_oldest;
        }
    }

    /// Closes the current directory, and returns to the one above.
    pub fn pop(&mut self) -> Option<ScanFrame> {
        self.path.pop();
        self.frames.pop()
    }

    /// Returns whether a subdirectory is within the limits on depth and path length, and reports a problem if it is
    /// not.
    pub fn check_nesting_limits(&self, path: &Path, report: &mut WalkReport) -> bool {
        let is_within_limits =
            self.depth() < limits::TREE_DEPTH_MAX && path.as_os_str().len() <= limits::PATH_BYTES_MAX;
        if !is_within_limits {
            report.add_problem(path, "the directories are nested too deeply");
        }
        is_within_limits
    }

    /// Records that the snapshot cannot say which names of the current directory it lacks.
    pub fn mark_omissions_unknown(&mut self) {
        if let Some(frame) = self.current_mut() {
            frame.omitted_names.set_unknown();
        }
    }

    /// Records whether the directory just entered is one of Nuthatch's own data directories, whose keys must not be
    /// backed up. Returns true if it is.
    pub fn recognize_data_dir(&mut self) -> bool {
        let Some(frame) = self.current_mut() else { return false };
        let names = frame.pending_names.all_names();
        frame.data_dir = frame.directory.as_deref().and_then(|directory| DataDir::recognize(directory, Some(names)));
        frame.data_dir.is_some()
    }

    /// Switches to a new lease's parent snapshots. `parent_versions` has each open directory in them, from the root
    /// down.
    pub fn replace_parents(&mut self, parent_versions: Vec<Vec<tree::Directory>>) {
        for (frame, versions) in self.frames.iter_mut().zip(parent_versions) {
            frame.parent_cursor = ParentCursor::new(versions);
        }
        self.decoded_nodes = DecodedNodes::default();
    }

    pub fn set_decoded_nodes(&mut self, decoded_nodes: DecodedNodes) {
        self.decoded_nodes = decoded_nodes;
    }

    /// Gets a tree node of a parent snapshot for the current directory. Returns `None` if it was read ahead and has
    /// been supplied at once, and otherwise the step that asks the caller to fetch it.
    pub fn request_parent_node(&mut self, branch: Branch) -> Option<WalkStep> {
        let Some(names) = self.decoded_nodes.skip_to_and_take(&branch) else {
            return Some(WalkStep::NeedsParentNode(ParentNodeRequest::DirectoryNode(branch)));
        };
        self.current_mut()?.parent_cursor.supply_node(Some(names));
        None
    }

    pub fn oldest_parent_time(&self) -> Option<UnixMillis> {
        self.oldest_parent_time
    }

    /// The entry that can stand in for the name being visited, among its entries in the parent snapshots.
    pub fn previous_version(&self, parent_entries: &[Entry]) -> Option<Entry> {
        // A version that stands in is stored with its date, so one without a date is of no use.
        self.oldest_parent_time?;
        self.current()?.entry_of_oldest_parent(parent_entries).cloned()
    }

    /// The present metadata of an entry of the current directory.
    pub fn stat(&self, name: &Blob) -> io::Result<Metadata> {
        self.current_dir()?.stat(paths::to_entry_name(name)?)
    }

    /// The present metadata of an entry of the current directory, by its full path.
    pub fn stat_path(&self, path: &Path) -> io::Result<Metadata> {
        self.current_dir()?.stat(Name::last_of(path)?)
    }

    pub fn is_mount_point(&self, path: &Path) -> bool {
        let has_other_device = || -> io::Result<bool> {
            let current_dir = self.current_dir()?;
            Ok(current_dir.stat_cached(Name::last_of(path)?)?.device != current_dir.metadata()?.device)
        };
        has_other_device().unwrap_or(false)
    }

    /// Those of the names that the current directory goes on listing, although they cannot be looked up.
    pub fn still_listed(&self, mut unfound_names: Vec<Blob>) -> Vec<Blob> {
        // A file that is often recreated may hit this race once, but is unlikely to do so twice.
        for _ in 0..2 {
            if unfound_names.is_empty() {
                break;
            }
            let Ok(current_dir) = self.current_dir() else { break };
            let Ok(mut listing) = current_dir.names() else { break };
            listing.sort();
            unfound_names.retain(|name| {
                paths::to_entry_name(name)
                    .is_ok_and(|name| listing.contains(name.as_os()) && current_dir.stat(name).is_err())
            });
        }
        unfound_names
    }

    /// Whether a file of the current directory matches a parent snapshot's entry.
    pub fn is_file_unchanged(&mut self, parent_entry: &Entry, metadata: &Metadata) -> bool {
        has_same_version(parent_entry, metadata)
            && (parent_entry.attributes.inode == metadata.inode || !self.has_stable_inodes(metadata.device))
    }

    /// Whether the device of a file in the current directory keeps its inode numbers when it is mounted again.
    pub fn has_stable_inodes(&mut self, device: u64) -> bool {
        if let Some((cached_device, is_stable)) = self.inode_stability
            && cached_device == device
        {
            return is_stable;
        }
        // If in doubt, compare inode numbers: at worst an unchanged file is read again.
        let Ok(current_dir) = self.current_dir() else { return true };
        // The file may be a mount point itself, so that its directory cannot answer for it.
        let is_stable =
            !current_dir.metadata().is_ok_and(|metadata| metadata.device == device) || current_dir.has_stable_inodes();
        self.inode_stability = Some((device, is_stable));
        is_stable
    }

    /// Whether a program may have written to a file whose metadata is unchanged. An update sequence number (USN) would
    /// show its first write.
    pub fn may_have_hidden_writes(&self, name: &Blob, metadata: &Metadata) -> bool {
        metadata.usn == 0 && self.is_open_on_windows(name)
    }

    /// Whether a program on Windows has a file of the current directory open. It is always false on other systems.
    pub fn is_open_on_windows(&self, name: &Blob) -> bool {
        self.system == System::Windows
            && self
                .current_dir()
                .is_ok_and(|directory| paths::to_entry_name(name).is_ok_and(|name| directory.is_in_use(name)))
    }
}

/// The contents of those of the entries that are directories.
pub fn directory_contents(entries: Vec<Entry>) -> Vec<tree::Directory> {
    let content_of = |entry: Entry| match entry.what {
        EntryContent::Directory { content } => Some(content),
        _ => None,
    };
    entries.into_iter().filter_map(content_of).collect()
}

/// An open directory with its attributes.
pub struct OpenedSourceDirectory {
    pub directory: Arc<dyn Directory>,
    pub metadata: Metadata,
    pub flags: u32,
    pub xattrs: io::Result<Vec<Xattr>>,
}

impl OpenedSourceDirectory {
    pub fn new(parent: &dyn Directory, name: Name<'_>, latency: &LatencyScore) -> io::Result<Self> {
        let directory = latency.time_call(|| parent.directory(name))?;
        let metadata = directory.metadata()?;
        Ok(Self { metadata, flags: directory.flags(), xattrs: directory.xattrs(), directory })
    }
}
