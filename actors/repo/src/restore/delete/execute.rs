//! Carries out a deletion plan. Anything that has changed since it was examined is kept and reported.

use std::{io, sync::Arc};

use env::{
    Files,
    files::{Attributes, Directory, Kind, Metadata, Name},
};
use protocol::path::{OsStr, PathBuf};
use tokio_util::sync::CancellationToken;

use super::{DeletionPlan, Fingerprint, Step};
use crate::{
    context::Context,
    error::RepoError,
    problems::Problems,
    restore::{RestoreOutcome, target::read_only::Unlocked},
};

/// The totals of a deletion.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeletionOutcome {
    /// Files, directories and other items that were deleted.
    pub deleted: u64,
    /// The length of those files.
    pub bytes: u64,
    /// The paths that could not be examined or deleted.
    pub problems: Problems,
}

impl DeletionOutcome {
    pub(super) fn add(&mut self, bytes: u64) {
        self.deleted += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

impl DeletionPlan {
    /// Deletes the planned paths. Returns `None`, and deletes nothing, if the restore had errors: an extra file may
    /// then be the only good copy.
    #[env::boxed]
    pub async fn execute(
        self,
        context: &Context,
        restored: &RestoreOutcome,
        cancel: CancellationToken,
    ) -> Result<Option<DeletionOutcome>, RepoError> {
        if !self.resolves(restored) {
            return Ok(None);
        }
        let files = context.files.clone();
        context.run(move || self.delete(&*files, &cancel)).await.map(Some)
    }

    fn delete(self, files: &dyn Files, cancel: &CancellationToken) -> Result<DeletionOutcome, RepoError> {
        let mut outcome = DeletionOutcome { problems: self.problems, ..DeletionOutcome::default() };
        if self.steps.is_empty() {
            return Ok(outcome);
        }

        let open_or_report = |opened, identity, path: &PathBuf, problems: &mut Problems| {
            Open::new(opened, identity).inspect_err(|error| problems.add(path, error.to_string())).ok()
        };
        let mut path = self.target;
        // A directory that could not be opened is `None`, and the steps in it are skipped.
        let mut stack = vec![open_or_report(files.directory(&path), self.identity, &path, &mut outcome.problems)];

        for step in self.steps {
            if cancel.is_cancelled() {
                return Err(RepoError::cancelled());
            }
            let (name, file) = match step {
                Step::Enter(name, identity) => {
                    path.push(&name);
                    let parent = stack.last().and_then(Option::as_ref);
                    let opened = parent.map(|parent| parent.directory.directory(Name::new(&name)?));
                    stack
                        .push(opened.and_then(|opened| open_or_report(opened, identity, &path, &mut outcome.problems)));
                    continue;
                }
                Step::Remove(name, file) => (name, Some(file)),
                Step::Leave { remove } => {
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
                Ok(()) => outcome.add(file.map_or(0, |file| file.bytes())),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => outcome.problems.add(&path.join(name), error.to_string()),
            }
        }
        Ok(outcome)
    }
}

/// A directory in which names are removed. When it is dropped, it gets back the mode and time that the restore gave it.
struct Open {
    directory: Arc<dyn Directory>,
    before: Metadata,
    unlocked: Option<Unlocked>,
    is_changed: bool,
}

impl Open {
    fn new(opened: io::Result<Arc<dyn Directory>>, identity: (u64, u64)) -> io::Result<Self> {
        let directory = opened?;
        let original_metadata = directory.metadata()?;
        if (original_metadata.device, original_metadata.inode) != identity {
            return Err(changed());
        }
        Ok(Self { directory, before: original_metadata, unlocked: None, is_changed: false })
    }

    /// Removes a file with this fingerprint, or else an empty directory.
    fn remove(&mut self, name: &OsStr, expected: Option<&Fingerprint>) -> io::Result<()> {
        let name = Name::new(name)?;
        let current = Fingerprint::of(&self.directory.stat(name)?);
        let has_changed = match expected {
            Some(expected) => *expected != current,
            None => current.kind != Kind::Directory,
        };
        if has_changed {
            return Err(changed());
        }
        self.is_changed = true;
        match self.directory.remove(name) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && self.unlocked.is_none() => {
                // The directory may be read-only, so make it writable and try again.
                self.unlocked = Unlocked::new(&self.directory);
                self.directory.remove(name)
            }
            removed => removed,
        }
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.unlocked = None;
        if self.is_changed
            && let Ok(xattrs) = self.directory.xattrs()
        {
            let Metadata { kind, mode, mtime, .. } = self.before;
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

fn changed() -> io::Error {
    io::Error::other("it changed during the restore")
}
