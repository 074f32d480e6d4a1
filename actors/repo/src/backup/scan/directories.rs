//! Opens and enters the directories of the walk.

use std::{io, sync::Arc};

use env::files::{Directory, Metadata, Name, Names, Xattr, is_cloud_only};
use protocol::{
    codec::blob::Blob,
    format::tree::{self, Entry, What},
    limits,
    path::{Path, PathBuf},
    system::System,
};

use super::{
    Scanner, describe,
    exclusions::OTHER_FILE_SYSTEM,
    frame::{Frame, Waiting},
    kept::is_directory,
    prefetch::{Detail, Latency},
    walk::UNREACHABLE,
    xattrs_len,
};
use crate::{
    backup::{batch::Item, parent::Parents, plan::Plan},
    paths,
};

const LOCKED: &str = "it is encrypted and locked";

/// An open directory with its attributes.
pub struct OpenDirectory {
    pub directory: Arc<dyn Directory>,
    pub metadata: Metadata,
    pub flags: u32,
    pub xattrs: io::Result<Vec<Xattr>>,
}

impl OpenDirectory {
    pub fn new(parent: &dyn Directory, name: Name<'_>, latency: &Latency) -> io::Result<Self> {
        let directory = latency.time(|| parent.directory(name))?;
        let metadata = directory.metadata()?;
        Ok(Self { metadata, flags: directory.flags(), xattrs: directory.xattrs(), directory })
    }
}

impl Scanner {
    /// Handles a directory that cannot be opened. Sources at or below it are reported, because a failed automount
    /// appears to exist until it is opened.
    fn unopened(&mut self, path: PathBuf, name: Blob, plan: Plan, before: Vec<Entry>, error: &io::Error) {
        let named = plan.clone().sources(path.clone());
        if is_cloud_only(error) && named.is_empty() {
            return self.cloud_only_directory(path, name, before);
        }
        if is_cloud_only(error) {
            return self.report_missing_sources(named, &error.to_string());
        }
        let reason = self.reason_if_unreadable(&path, error);
        if reason.as_ref().is_some_and(|reason| self.keep_directory(&path, &plan, &before, reason)) {
            return;
        }
        if reason.is_none() && named.is_empty() {
            self.note_vanished(&name, &before);
        }
        if error.kind() != io::ErrorKind::NotFound || named.is_empty() {
            for source in named.iter() {
                self.record_emptied(source);
            }
            return self.unvisited(&path, error);
        }
        self.report_missing_sources(named, UNREACHABLE);
    }

    /// Keeps and reports the previous contents of an unreadable directory. Returns false if it had none.
    fn keep_directory(&mut self, path: &Path, plan: &Plan, before: &[Entry], reason: &str) -> bool {
        self.keep_previous(path, self.previous(before).filter(is_directory), plan, reason)
    }

    /// Opens, lists and enters a subdirectory.
    pub(super) fn directory(
        &mut self,
        here: &dyn Directory,
        path: PathBuf,
        name: Blob,
        plan: Plan,
        before: Vec<Entry>,
        detail: Detail,
    ) {
        if !self.fits(&path) {
            return;
        }

        let (opened, names, is_queued) = match detail {
            Detail::Directory(listed) => (Ok(listed.opened), Some(listed.names), listed.is_queued),
            _ => (paths::name(&name).and_then(|name| OpenDirectory::new(here, name, &self.latency)), None, false),
        };
        let OpenDirectory { directory, metadata, flags, xattrs } = match opened {
            Ok(opened) => opened,
            Err(error) => return self.unopened(path, name, plan, before, &error),
        };

        let depth = self.stack.len() + 1;
        let is_source = self.within.last().is_some_and(|within| within.depth == depth);
        if let Some(source) = self.within.last_mut().filter(|_| is_source) {
            // Opening triggers an automount but stat does not, so the device may have changed.
            source.device = metadata.device;
        }

        let listed = self.list(&path, &*directory, &metadata, names);
        let listed = match listed {
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_cloud_only(&error) => {
                return self.unopened(path, name, plan, before, &error);
            }
            Err(error) => Err(describe(&error)),
            Ok((names, true)) if self.is_locked(&*directory, flags, &names, &before) => Err(LOCKED.into()),
            Ok(listed) => Ok(listed),
        };
        let is_listed = listed.is_ok();
        let (names, has_all) = match listed {
            Ok(listed) => listed,
            Err(reason) if self.keep_directory(&path, &plan, &before, &reason) => return,
            Err(reason) => {
                if reason == LOCKED {
                    self.count_locked_files(&*directory);
                }
                self.problem(&path, format!("cannot list the directory, so nothing in it is backed up: {reason}"));
                (Names::default(), false)
            }
        };
        if is_listed && !has_all {
            self.note_excluded_contents(&path, &before);
        }
        if has_all && (!names.is_empty() || self.disks.is_expected(&path)) {
            self.record_mount(here, &path, &metadata);
        }

        // Report an emptied directory in every backup, because one report from an unattended machine is easily missed.
        let attributes = self.attributes_at(&path, &metadata);
        let unsettled = names.is_empty()
            && (before.iter().any(had_names) || is_source && self.was_emptied(&path))
            && (is_source
                || self.volumes.is_gone(&path)
                || before.iter().any(|was| was.unsettled && was.attributes.ctime == attributes.ctime));
        if unsettled {
            self.record_emptied(&path);
        }
        if unsettled && is_listed {
            let remedy = if is_source { "remove it from the sources" } else { "run `touch` on it" };
            self.problem(
                &path,
                format!(
                    "it is empty but was not empty before; check that its disk is mounted. If it is meant to be \
                     empty, {remedy}"
                ),
            );
        }

        let xattrs = self.xattrs(&path, xattrs);
        // Windows marks the root of a drive as hidden, which would hide the directory to which it is restored.
        let flags = if self.system == System::Windows && self.stack.len() == 1 { 0 } else { flags };
        let entry = Entry { name, attributes, unsettled, xattrs, ..Entry::default() }.with_flags(self.system, flags);
        self.enter(path, Some(directory), entry, Waiting::listed(names, plan.names), before);
        self.note_listing(has_all && !unsettled);
        if has_all {
            self.watch_for_moves(&metadata);
            if !self.recognize_data_dir() {
                self.allow_prefetch(metadata.device, is_queued);
            }
        }
    }

    /// Stores an excluded mount point as an empty directory, without opening it.
    pub(super) fn mount_point(&mut self, path: PathBuf, name: Blob, metadata: &Metadata, before: &[Entry]) {
        if self.fits(&path) {
            let unsettled = self.report_new_mount(&path, before);
            self.skipped.excluded += 1;
            self.report_emptied(&path, None, OTHER_FILE_SYSTEM);
            let entry = Entry { name, attributes: self.attributes_at(&path, metadata), unsettled, ..Entry::default() };
            self.enter(path, None, entry, Waiting::named(Default::default()), Vec::new());
            self.note_listing(false);
        }
    }

    /// Makes a directory the current one of the walk, and adds its entry to the batch. `before` has its entries in the
    /// parent snapshots.
    pub(super) fn enter(
        &mut self,
        path: PathBuf,
        directory: Option<Arc<dyn Directory>>,
        entry: Entry,
        waiting: Waiting,
        before: Vec<Entry>,
    ) {
        let len = xattrs_len(&entry.xattrs);
        self.item(Item::Enter(entry), len);
        let content = |entry: Entry| match entry.what {
            What::Directory { content } => Some(content),
            _ => None,
        };
        let is_in_oldest = self.stack.last().and_then(|above| above.previous(&before)).is_some_and(is_directory);
        self.path = path;
        self.push_frame(directory, waiting, before.into_iter().filter_map(content).collect());
        if let Some(frame) = self.stack.last_mut() {
            frame.is_in_oldest = is_in_oldest;
        }
    }

    pub(super) fn push_frame(
        &mut self,
        directory: Option<Arc<dyn Directory>>,
        waiting: Waiting,
        parents: Vec<tree::Directory>,
    ) {
        let is_new = parents.iter().all(|parent| parent.is_empty());
        self.stack.push(Frame { is_new, ..Frame::new(directory, waiting, Parents::new(parents)) });
    }

    /// Whether a directory is within the limits on depth and path length. If it is not, this reports a problem.
    pub(super) fn fits(&mut self, path: &Path) -> bool {
        let fits = self.stack.len() < limits::TREE_DEPTH_MAX && path.as_os_str().len() <= limits::PATH_BYTES_MAX;
        if !fits {
            self.problem(path, "the directories are nested too deeply");
        }
        fits
    }
}

/// Whether the entry is a directory that was non-empty, or was already flagged as emptied.
fn had_names(entry: &Entry) -> bool {
    matches!(&entry.what, What::Directory { content } if entry.unsettled || !content.is_empty())
}
