//! Searches the stored directories for those that have changed since the walk has read them.
//!
//! Invariant: it opens only what the walk has listed, by one name at a time, so it touches no excluded mount.

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use env::files::{Directory, Kind, Name};
use protocol::path::{OsStrExt as _, PathBuf};

use super::{
    Revisits,
    missing::Identity,
    tree::{DirectoryId, Stamp},
};
use crate::progress::RunProgress;

/// A search that is under way. It can pause after each directory.
pub struct Recheck {
    /// Whether every change to a directory that was quiet so far counts. Otherwise only missing entries do.
    finds_changes: bool,
    /// The monotonic time until which it examines each file too. That bounds its cost on a slow file system.
    examines_files_until: Option<Duration>,
    /// Whether it looks for the missing entries.
    finds_missing: bool,
    open_directories: Vec<OpenDirectory>,
    path: PathBuf,
    pub found: BTreeSet<DirectoryId>,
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
            finds_missing: !revisits.missing.is_empty(),
            open_directories: Vec::new(),
            path: "/".into(),
            found: BTreeSet::new(),
        };
        let is_listed = revisits.tree.get(DirectoryId::ROOT).stamp.is_some();
        let directory = is_listed.then(|| revisits.files.directory(&recheck.path).ok()).flatten();
        if let Some(root) = &directory
            && recheck.has_changed(revisits, DirectoryId::ROOT, &**root).unwrap_or(true)
        {
            recheck.found.insert(DirectoryId::ROOT);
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
                    self.found.insert(parent_id);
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
        let is_plain_leaf =
            walked.children.is_empty() && self.examines_files_until.is_none() && !revisits.active.contains_key(&id);
        if is_plain_leaf && walked.stamp == Some(Stamp::of(&parent_dir.stat(name)?)) {
            return Ok(None);
        }
        let directory = parent_dir.directory(name)?;
        if self.has_changed(revisits, id, &*directory)? {
            self.found.insert(id);
        }
        Ok(Some(directory))
    }

    /// Whether the walk must go through the directory at `self.path` again.
    fn has_changed(&mut self, revisits: &mut Revisits, id: DirectoryId, directory: &dyn Directory) -> io::Result<bool> {
        if directory.is_in_snapshot() {
            return Ok(false);
        }
        let has_other_stamp = revisits.tree.get(id).stamp != Some(Stamp::of(&directory.metadata()?));
        let visit = revisits.active.get(&id);
        // A directory that has settled stays as it is stored, however it goes on.
        let counts_changes = self.finds_changes && !visit.is_some_and(|visit| visit.is_complete);
        if counts_changes && has_other_stamp && revisits.matters_inside(&self.path) {
            return Ok(true);
        }

        self.examines_files_until.take_if(|deadline| revisits.clock.monotonic() > *deadline);
        let examines_files = counts_changes && self.examines_files_until.is_some();
        let may_have_missing = self.finds_missing && (has_other_stamp || visit.is_some());
        if !examines_files && !may_have_missing {
            return Ok(false);
        }

        let mut names = directory.names()?;
        names.sort();
        let is_unknown = |name: &&_| {
            !visit.is_some_and(|visit| visit.has_name(name)) && revisits.tree.child(id, name.as_bytes()).is_none()
        };
        let unknown_names: Vec<_> = names.iter().filter(is_unknown).collect();
        for name in unknown_names {
            let entry_name = Name::new(name)?;
            // An unknown directory may be an excluded mount.
            let stat_result = if names.may_be_directory(name) {
                directory.stat_cached(entry_name)
            } else {
                directory.stat(entry_name)
            };
            let Ok(metadata) = stat_result else { continue };
            let is_recent = revisits.has_changed_during_backup(&metadata);
            let is_found = if metadata.kind == Kind::Directory {
                // A missing entry may be anywhere in a new directory.
                may_have_missing && (is_recent || revisits.missing.recognize(Identity::of_metadata(&metadata)))
            } else {
                examines_files && is_recent
                    || may_have_missing && revisits.missing.recognize(Identity::of_metadata(&metadata))
            };
            if is_found && revisits.matters(&self.path.join(name)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
