//! Searches the stored directories for those that have changed since the walk has read them.
//!
//! Invariant: it opens only what the walk has listed, by one name at a time, so it touches no excluded mount.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use env::files::{Directory, Kind, Name};
use protocol::path::{OsStrExt as _, PathBuf};

use super::{
    Revisits,
    missing::Identity,
    tree::{DirectoryId, Stamp},
    visit::DirectoryVisit,
};
use crate::progress::RunProgress;

/// The files beside active directories that a recheck examines in any case. It is small, because a log makes its
/// directory active.
const NEARBY_FILES_MAX: u32 = 1000;

/// The reason why a directory must be read again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    /// It has changed, and must match its neighbours.
    Changed,
    /// It has a missing entry.
    Arrival,
}

/// A search that is under way. It can pause after each directory.
pub struct Recheck {
    /// Whether every change to a directory that was quiet so far counts. Otherwise only missing entries do.
    finds_changes: bool,
    /// The monotonic time until which it examines each file too. That bounds its cost on a slow file system.
    examines_files_until: Option<Duration>,
    /// The active directories and their parents. Their files and those of their subdirectories are nearby.
    centres: BTreeSet<DirectoryId>,
    nearby_files_left: u32,
    /// Whether it looks for the missing entries.
    finds_missing: bool,
    open_directories: Vec<OpenDirectory>,
    path: PathBuf,
    pub found: BTreeMap<DirectoryId, Finding>,
}

struct OpenDirectory {
    id: DirectoryId,
    next_child: usize,
    /// `None` if it only leads to sources, and none of them has been examined.
    directory: Option<Arc<dyn Directory>>,
}

impl Recheck {
    pub fn start(revisits: &mut Revisits, finds_changes: bool, examines_files_until: Option<Duration>) -> Self {
        let mut recheck = Self {
            finds_changes,
            examines_files_until,
            centres: revisits.active.keys().flat_map(|id| [*id, revisits.tree.get(*id).parent]).collect(),
            nearby_files_left: NEARBY_FILES_MAX,
            finds_missing: !revisits.missing.is_empty(),
            open_directories: Vec::new(),
            path: "/".into(),
            found: BTreeMap::new(),
        };
        let is_listed = revisits.tree.get(DirectoryId::ROOT).stamp.is_some();
        let directory = is_listed.then(|| revisits.files.directory(&recheck.path).ok()).flatten();
        if let Some(root) = &directory
            && let Some(finding) =
                recheck.examine(revisits, DirectoryId::ROOT, &**root).unwrap_or(Some(Finding::Changed))
        {
            recheck.found.insert(DirectoryId::ROOT, finding);
        }
        recheck.open_directories.push(OpenDirectory { id: DirectoryId::ROOT, next_child: 0, directory });
        recheck
    }

    /// Examines the next directory. Returns false if none is left.
    pub fn advance(&mut self, revisits: &mut Revisits, progress: &RunProgress) -> bool {
        let Some(parent) = self.open_directories.last_mut() else { return false };
        let Some(id) = revisits.tree.get(parent.id).children.get(parent.next_child).copied() else {
            self.open_directories.pop();
            self.path.pop();
            return true;
        };
        parent.next_child += 1;
        let is_listed = revisits.tree.get(id).stamp.is_some();
        if is_listed && parent.directory.is_none() {
            parent.directory = revisits.files.directory(&self.path).ok();
        }
        let parent_id = parent.id;
        let parent_dir = parent.directory.clone().filter(|_| is_listed);

        self.path.push(revisits.tree.get(id).name());
        progress.record_access(Some(&self.path));
        match parent_dir.map(|parent_dir| self.open_and_examine(revisits, id, &*parent_dir)).transpose() {
            Ok(directory) => {
                self.open_directories.push(OpenDirectory { id, next_child: 0, directory: directory.flatten() });
            }
            // It has gone, so the listing of its parent is out of date.
            Err(_) => {
                let may_count = self.finds_changes && revisits.tree.get(parent_id).stamp.is_some();
                if may_count && !revisits.active.contains_key(&id) && revisits.matters(&self.path) {
                    self.found.insert(parent_id, Finding::Changed);
                }
                self.path.pop();
            }
        }
        true
    }

    /// Returns the open directory, unless one `stat` was enough for it.
    fn open_and_examine(
        &mut self,
        revisits: &mut Revisits,
        id: DirectoryId,
        parent_dir: &dyn Directory,
    ) -> io::Result<Option<Arc<dyn Directory>>> {
        let walked = revisits.tree.get(id);
        let name = Name::new(walked.name())?;
        let is_plain_leaf = walked.children.is_empty()
            && self.examines_files_until.is_none()
            && !self.is_nearby(revisits, id)
            && !revisits.active.contains_key(&id);
        if is_plain_leaf && walked.stamp == Some(Stamp::of(&parent_dir.stat(name)?)) {
            return Ok(None);
        }
        let directory = parent_dir.directory(name)?;
        if let Some(finding) = self.examine(revisits, id, &*directory)? {
            self.found.insert(id, finding);
        }
        Ok(Some(directory))
    }

    /// Whether the files of a directory are examined because it is beside an active one. A file that seems to be a log
    /// may have been emptied into them, and have grown again since.
    fn is_nearby(&self, revisits: &Revisits, id: DirectoryId) -> bool {
        let walked = revisits.tree.get(id);
        (1..=self.nearby_files_left).contains(&walked.totals.files())
            && (self.centres.contains(&id) || self.centres.contains(&walked.parent))
    }

    /// Says whether the walk must go through the directory at `self.path` again.
    fn examine(
        &mut self,
        revisits: &mut Revisits,
        id: DirectoryId,
        directory: &dyn Directory,
    ) -> io::Result<Option<Finding>> {
        if directory.is_in_snapshot() {
            return Ok(None);
        }
        let has_other_stamp = revisits.tree.get(id).stamp != Some(Stamp::of(&directory.metadata()?));
        let visit = revisits.active.get(&id);
        // A directory that has settled stays as it is stored, unless another may have passed data to it since.
        let settled_visit = visit.filter(|visit| visit.is_complete);
        let may_have_gained = |visit: &DirectoryVisit| {
            visit.round < revisits.last_unlinked_loss
                || visit.round == revisits.last_unlinked_loss && !visit.has_dropped_old_name
        };
        let is_changed = self.finds_changes
            && has_other_stamp
            && settled_visit.is_none_or(may_have_gained)
            && !revisits.unsettled.contains(&id)
            && revisits.matters_inside(&self.path);
        if is_changed {
            return Ok(Some(Finding::Changed));
        }

        self.examines_files_until.take_if(|deadline| revisits.clock.monotonic() > *deadline);
        let may_examine_files = self.finds_changes && settled_visit.is_none();
        let is_nearby = may_examine_files && self.is_nearby(revisits, id);
        if is_nearby {
            self.nearby_files_left -= revisits.tree.get(id).totals.files();
        }
        let examines_files = is_nearby || may_examine_files && self.examines_files_until.is_some();
        let may_have_missing = self.finds_missing && (has_other_stamp || visit.is_some());
        if !examines_files && !may_have_missing {
            return Ok(None);
        }

        let mut names = directory.names()?;
        names.sort();
        for name in names.iter() {
            if visit.is_some_and(|visit| visit.has_skipped(name)) || revisits.tree.child(id, name.as_bytes()).is_some()
            {
                continue;
            }
            let entry_name = Name::new(name)?;
            // An unknown directory may be an excluded mount.
            let stat_result = if names.may_be_directory(name) {
                directory.stat_cached(entry_name)
            } else {
                directory.stat(entry_name)
            };
            let Ok(metadata) = stat_result else { continue };
            if visit.and_then(|visit| visit.reading_of(name)).is_some_and(|reading| reading.inode == metadata.inode) {
                continue;
            }

            let is_recent = revisits.has_changed_during_backup(&metadata);
            let is_directory = metadata.kind == Kind::Directory;
            // A missing entry may be anywhere in a new directory.
            let finding = if may_have_missing
                && (revisits.missing.recognize(Identity::of_metadata(&metadata)) || is_directory && is_recent)
            {
                Finding::Arrival
            } else if examines_files && is_recent && !is_directory {
                Finding::Changed
            } else {
                continue;
            };
            if revisits.matters(&self.path.join(name)) {
                return Ok(Some(finding));
            }
        }
        Ok(None)
    }
}
