//! Carries out a deletion plan. Anything that has changed since it was examined is kept and reported.

use std::{io, sync::Arc};

use env::{
    Files,
    files::{Attributes, Directory, Kind, Metadata, Name},
};
use protocol::path::{OsStr, OsString, PathBuf};
use tokio_util::sync::CancellationToken;

use super::{DeletionPlan, DeletionStep, FileFingerprint};
use crate::{
    context::RepoContext,
    error::RepoError,
    problems::FileProblems,
    restore::{
        RestoreOutcome,
        target::{destination, locks::LiftedLock, read_only::TemporarilyWritable},
    },
};

/// The totals of a deletion.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeletionOutcome {
    /// Files, directories and other items that were deleted.
    pub deleted: u64,
    /// The length of those files.
    pub bytes: u64,
    /// The paths that could not be examined or deleted.
    pub problems: FileProblems,
}

impl DeletionOutcome {
    pub(super) fn count_deleted(&mut self, bytes: u64) {
        self.deleted += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

impl DeletionPlan {
    /// Renames the planned paths whose names the restore needs. Like the others, they are deleted only after it.
    pub async fn set_obstacles_aside(&self, context: &RepoContext) -> Result<(), RepoError> {
        for relative in &self.obstacles {
            if let Err(error) = self.rename(context, relative.clone(), destination::replaced_path(relative)).await {
                self.put_obstacles_back(context).await;
                let path = self.target.join(relative);
                return Err(
                    RepoError::invalid(format!("cannot rename {}, which is in the way", path.display())).because(error)
                );
            }
        }
        Ok(())
    }

    /// Undoes that after a restore that has failed, except where it has already taken the name.
    pub async fn put_obstacles_back(&self, context: &RepoContext) {
        for relative in &self.obstacles {
            let _ = self.rename(context, destination::replaced_path(relative), relative.clone()).await;
        }
    }

    async fn rename(&self, context: &RepoContext, from: PathBuf, to: PathBuf) -> io::Result<()> {
        let (files, target) = (context.files.clone(), self.target.clone());
        let rename = move || {
            let (parent, name) = destination::open_parent_below(files.directory(&target)?, &from)?;
            let _unlocked = LiftedLock::new(parent.clone())?;
            let _writable = TemporarilyWritable::new(&parent);
            parent.rename_new(name, Name::last_of(&to)?)
        };
        context.run_blocking(rename).await
    }

    /// Deletes the planned paths. Returns `None`, and deletes nothing, if the restore had errors: an extra file may
    /// then be the only good copy.
    #[env::boxed]
    pub async fn execute(
        self,
        context: &RepoContext,
        restored: &RestoreOutcome,
        cancel: CancellationToken,
    ) -> Result<Option<DeletionOutcome>, RepoError> {
        if !self.resolves_all_problems(restored) {
            self.put_obstacles_back(context).await;
            return Ok(None);
        }
        let files = context.files.clone();
        context.run_blocking(move || self.delete(&*files, &cancel)).await.map(Some)
    }

    /// Runs the steps of the plan. A path that has changed or cannot be removed is reported, and the rest goes on.
    fn delete(self, files: &dyn Files, cancel: &CancellationToken) -> Result<DeletionOutcome, RepoError> {
        let mut outcome = DeletionOutcome { problems: self.problems, ..DeletionOutcome::default() };
        if self.steps.is_empty() {
            return Ok(outcome);
        }

        let open_or_report = |opened, identity, path: &PathBuf, problems: &mut FileProblems| {
            DeletionDirectory::new(opened, identity).inspect_err(|error| problems.add(path, error.to_string())).ok()
        };
        let mut path = self.target.clone();
        let current_name = |parent: &PathBuf, name: OsString| {
            let relative = crate::paths::relative_to(parent, &self.target).join(&name);
            let aside = self.obstacles.contains(&relative).then(|| destination::replaced_path(&relative));
            aside.and_then(|aside| aside.file_name().map(OsStr::to_owned)).unwrap_or(name)
        };
        // A directory that could not be opened is `None`, and the steps in it are skipped.
        let mut stack =
            vec![open_or_report(files.directory(&path), self.target_identity, &path, &mut outcome.problems)];

        for step in self.steps {
            if cancel.is_cancelled() {
                return Err(RepoError::cancelled());
            }
            // `file` is the fingerprint that a file must still have, or `None` for a directory.
            let (name, file) = match step {
                DeletionStep::Enter(name, identity) => {
                    let name = current_name(&path, name);
                    path.push(&name);
                    let parent = stack.last().and_then(Option::as_ref);
                    let opened = parent.map(|parent| parent.directory.directory(Name::new(&name)?));
                    stack
                        .push(opened.and_then(|opened| open_or_report(opened, identity, &path, &mut outcome.problems)));
                    continue;
                }
                DeletionStep::Remove(name, file) => (current_name(&path, name), Some(file)),
                DeletionStep::Leave { remove } => {
                    let was_open = stack.pop().flatten().is_some();
                    let name = path.file_name().map(OsStr::to_owned);
                    path.pop();
                    if !remove || !was_open {
                        continue;
                    }
                    let Some(name) = name else { continue };
                    (name, None)
                }
            };

            let Some(Some(parent)) = stack.last_mut() else { continue };
            match parent.remove(&name, file.as_ref()) {
                Ok(()) => outcome.count_deleted(file.map_or(0, |file| file.file_bytes())),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => outcome.problems.add(&path.join(name), error.to_string()),
            }
        }
        Ok(outcome)
    }
}

/// A directory in which names are removed. When it is dropped, it gets back the mode and time that the restore gave it.
struct DeletionDirectory {
    directory: Arc<dyn Directory>,
    original_metadata: Metadata,
    made_writable: Option<TemporarilyWritable>,
    /// The plan removes nothing from a directory whose lock must stay.
    unlocked: Option<LiftedLock>,
    is_changed: bool,
}

impl DeletionDirectory {
    fn new(opened: io::Result<Arc<dyn Directory>>, identity: (u64, u64)) -> io::Result<Self> {
        let directory = opened?;
        let original_metadata = directory.metadata()?;
        if (original_metadata.device, original_metadata.inode) != identity {
            return Err(changed_error());
        }
        Ok(Self { directory, original_metadata, made_writable: None, unlocked: None, is_changed: false })
    }

    /// Removes a file that still has the `expected` fingerprint, or an empty directory if that is `None`. Fails if the
    /// entry has changed since the deletion was planned.
    fn remove(&mut self, name: &OsStr, expected: Option<&FileFingerprint>) -> io::Result<()> {
        let name = Name::new(name)?;
        let current = FileFingerprint::of(&self.directory.stat(name)?);
        let has_changed = match expected {
            Some(expected) => *expected != current,
            None => current.kind != Kind::Directory,
        };
        if has_changed {
            return Err(changed_error());
        }
        if self.original_metadata.locks != 0 && self.unlocked.is_none() {
            self.unlocked = LiftedLock::new(self.directory.clone())?;
        }
        self.is_changed = true;
        match self.directory.remove(name) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && self.made_writable.is_none() => {
                // The directory may be read-only, so make it writable and try again.
                self.made_writable = TemporarilyWritable::new(&self.directory);
                self.directory.remove(name)
            }
            removed => removed,
        }
    }
}

impl Drop for DeletionDirectory {
    /// Gives the directory back its mode, and the mtime that the deletions have changed.
    fn drop(&mut self) {
        self.made_writable = None;
        if self.is_changed
            && let Ok(xattrs) = self.directory.xattrs()
        {
            let Metadata { kind, mode, mtime, .. } = self.original_metadata;
            // Only the owner may set the time, and a wrong time loses no data.
            let _ = self.directory.set_attributes(&Attributes {
                kind,
                mode,
                owner: None,
                group: None,
                mtime,
                xattrs,
                flags: 0,
            });
        }
    }
}

fn changed_error() -> io::Error {
    io::Error::other("it changed during the restore")
}
