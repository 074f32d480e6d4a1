//! The survey stage of a restore: inspects existing entries, and creates directories and entries without content.
//!
//! It runs ahead of the write stage, in walk order, so that unneeded data is never fetched.
//!
//! Invariant: no symbolic link is followed. A directory is opened before its entries are inspected or created; if that
//! fails, its subtree is skipped.

mod continuation;
mod directories;
mod files;
pub(super) mod journals;

use std::{io, sync::Arc};

use env::files::{Attributes, Directory, Kind, LinkKind, Metadata};
use protocol::{
    format::tree::What,
    limits,
    path::{Path, PathBuf},
};

pub use self::continuation::{Continuation, is_same_time};
use self::journals::Journals;
use super::{
    Listing, Overwrite, RestoreAction, RestoreOutcome,
    attributes::privileges::Rights,
    plan::hard_links::First,
    steps::{After, HardLink, Step, TargetState, Walked, Wave},
    target::{
        case_sensitivity::CaseSensitivity,
        data_dirs::DataDirGuard,
        destination::{self, Destination, Identity},
        prepare::Prepared,
    },
    toctou_guard::{EntrySwapRisk, Kept},
    write::resumable::PartialFile,
};
use crate::{keys::Keys, paths, progress::Progress};

/// The state of the survey, which persists between batches.
pub struct Survey {
    rights: Rights,
    overwrite: Overwrite,
    keys: Arc<Keys>,
    protected: DataDirGuard,
    /// Set in a dry run.
    dry_run: Option<Listing>,
    progress: Arc<Progress>,
    /// The stack of entered directories, starting with the target.
    stack: Vec<DirectoryFrame>,
    /// The file that continues in the next batch.
    continuing: Option<(Destination, TargetState)>,
    /// Its temporary file from an interrupted restore.
    partial: Option<Arc<PartialFile>>,
    /// Whether to skip the rest of the file that the last batch did not finish.
    pub rest_skipped: bool,
    outcome: RestoreOutcome,
}

struct DirectoryFrame {
    path: PathBuf,
    state: DirectoryState,
    kept: Option<Kept>,
    case_sensitivity: CaseSensitivity,
    journals: Journals,
    /// The users who could swap its entries.
    within: EntrySwapRisk,
    /// Whether this restore assigns it or an ancestor to another user, who could swap its entries after an
    /// interruption.
    is_given_away: bool,
}

/// The state of a directory in the target.
#[derive(Clone)]
enum DirectoryState {
    /// It existed and may have entries.
    Found(Arc<dyn Directory>),
    /// It is new or was empty, so its entries need no inspection.
    Made(Arc<dyn Directory>),
    /// It is not there, and a dry run does not make it.
    Absent,
    /// It is protected or could not be opened or created, so its subtree is skipped.
    Blocked,
}

impl Survey {
    /// Starts at the target, which may keep its attributes (`kept`) or be assigned to another user (`is_given_away`).
    pub fn new(
        target: PathBuf,
        (kept, is_given_away): (Option<Kept>, bool),
        prepared: &Prepared,
        keys: Arc<Keys>,
        overwrite: Overwrite,
        dry_run: Option<Listing>,
        progress: Arc<Progress>,
    ) -> Self {
        let state = match &prepared.directory {
            None => DirectoryState::Absent,
            Some(directory) if prepared.is_empty => DirectoryState::Made(directory.clone()),
            Some(directory) => DirectoryState::Found(directory.clone()),
        };
        Self {
            rights: prepared.rights,
            keys,
            overwrite,
            protected: prepared.protected.clone(),
            dry_run,
            progress,
            stack: vec![DirectoryFrame {
                path: target,
                state,
                kept,
                case_sensitivity: CaseSensitivity::default(),
                journals: Journals::default(),
                within: prepared.within,
                is_given_away,
            }],
            continuing: None,
            partial: None,
            rest_skipped: false,
            outcome: RestoreOutcome::default(),
        }
    }

    /// The path of the file that continues in the next batch.
    pub fn continuing_file(&self) -> Option<&Path> {
        self.continuing.as_ref().map(|(destination, _)| &*destination.path)
    }

    /// Skips the rest of the unfinished file.
    pub fn skip_rest(&mut self) {
        self.continuing = None;
    }

    /// Runs the walked steps against the target, and returns the work that remains for the write stage.
    pub fn plan_wave(&mut self, walked: Walked) -> Wave {
        let Walked { steps, outcome, last: is_last } = walked;
        self.outcome = outcome;
        self.rest_skipped = false;

        let mut batch = Wave::default();
        for step in steps {
            match step {
                Step::Enter(path, wanted, verdict) => self.enter(path, &wanted, verdict),
                Step::Make(path, what, link, wanted, link_source) => {
                    let result = self.create_special(&path, &what, link, &wanted, link_source.as_deref());
                    self.record_failure(&path, result);
                }
                Step::Part(path, part) => batch.parts.extend(self.plan_part(path, part)),
                Step::HardLink(path, link) => batch.after.extend(self.plan_hard_link(path, link)),
                Step::Leave(attributes) => batch.after.extend(self.leave(attributes)),
            }
        }

        if is_last {
            self.outcome.stale_journals.extend(self.stack.iter_mut().flat_map(|frame| frame.journals.take_stale()));
        }
        batch.outcome = std::mem::take(&mut self.outcome);
        batch
    }
}

/// The result of inspecting a destination.
enum Inspection {
    /// Nothing is restored there.
    Blocked,
    /// The name is unused. `None` in a dry run if the parent is missing too.
    Free(Option<Destination>),
    Taken(Destination, Metadata),
}

impl Survey {
    fn record_failure(&mut self, path: &Path, result: io::Result<()>) {
        if let Err(error) = result {
            self.outcome.failed(path, &error, "");
        }
    }

    /// In a dry run, reports the action and returns true.
    fn report_if_dry_run(&self, action: RestoreAction, path: &Path) -> bool {
        if let Some(listener) = &self.dry_run {
            listener.report(action, path);
        }
        self.dry_run.is_some()
    }

    /// Finds out whether `path`, in the directory that was entered last, is free, taken or blocked. `link_source` is
    /// given if the entry is the first name of a file with hard links.
    fn inspect(&mut self, path: &Path, link_source: Option<&First>) -> io::Result<Inspection> {
        let destination =
            |directory: &Arc<dyn Directory>| Destination { directory: directory.clone(), path: path.into() };
        let destination = match self.stack.last().map(|frame| &frame.state) {
            None | Some(DirectoryState::Blocked) => return Ok(Inspection::Blocked),
            Some(DirectoryState::Absent) => return Ok(Inspection::Free(None)),
            Some(DirectoryState::Made(directory)) => return Ok(Inspection::Free(Some(destination(directory)))),
            Some(DirectoryState::Found(directory)) => destination(directory),
        };

        let Some(existing) = destination.stat()? else { return Ok(Inspection::Free(Some(destination))) };
        if self.protected.protects(&destination, &existing) {
            self.outcome.skipped_data_dirs.push(path.into());
            return Ok(Inspection::Blocked);
        }
        if let Some(frame) = self.stack.last_mut() {
            frame.case_sensitivity.check(&destination)?;
        }
        if let Some(link_source) = link_source
            && self.dry_run.is_some()
        {
            // A dry run leaves the entry in place, and its hard links may exist already.
            link_source.is(&destination, Identity::of(&existing));
        }
        Ok(Inspection::Taken(destination, existing))
    }

    /// Returns the step that creates a hard link. A dry run only reports what that step would do.
    fn plan_hard_link(&mut self, path: PathBuf, link: HardLink) -> Option<After> {
        let inspection = match self.stack.last().map(|frame| &frame.state) {
            Some(DirectoryState::Made(directory) | DirectoryState::Found(directory)) if self.dry_run.is_none() => {
                return Some(After::HardLink(Destination { directory: directory.clone(), path }, link));
            }
            _ => self.inspect(&path, None),
        };

        let action = match inspection {
            Ok(Inspection::Blocked) => return None,
            Ok(Inspection::Taken(_, existing)) if self.overwrite.keeps_file(&existing, &link.attributes, link.len) => {
                self.keep(&path, 0);
                return None;
            }
            Ok(Inspection::Taken(_, existing)) => match link.first.there() {
                Some((_, source_identity)) if source_identity == Identity::of(&existing) => None,
                _ => Some(RestoreAction::Replaced),
            },
            _ => Some(RestoreAction::Made),
        };

        self.outcome.others += 1;
        if let Some(action) = action {
            self.report_if_dry_run(action, &path);
        }
        None
    }

    /// Records that the existing entry at `path` stays as it is, and counts `len` bytes as done.
    fn keep(&mut self, path: &Path, len: u64) {
        self.outcome.kept += 1;
        if self.outcome.kept_paths.len() < limits::PROBLEMS_NAMED_MAX {
            self.outcome.kept_paths.push(path.into());
        }
        self.report_if_dry_run(RestoreAction::Kept, path);
        self.progress.bytes.add(len);
    }

    /// Creates a symbolic link, pipe, socket or device. An existing entry stays if the overwrite policy keeps it, and
    /// only gets its attributes if it is already the same.
    fn create_special(
        &mut self,
        path: &Path,
        what: &What,
        link_kind: Option<LinkKind>,
        wanted: &Attributes,
        link_source: Option<&First>,
    ) -> io::Result<()> {
        let (destination, existing) = match self.inspect(path, link_source)? {
            Inspection::Blocked => return Ok(()),
            Inspection::Free(destination) => (destination, None),
            Inspection::Taken(destination, existing) => {
                // An earlier run may have created it, and stopped before it set the attributes.
                let is_restored =
                    self.overwrite.may_have_made(&existing) && is_same(&destination, &existing, what, wanted)?;
                if !is_restored && self.overwrite.keeps(&existing, wanted) {
                    self.keep(path, 0);
                    return Ok(());
                }
                if is_same(&destination, &existing, what, wanted)? {
                    self.outcome.others += 1;
                    return self.adjust(&destination, &existing, wanted, link_source);
                }
                (Some(destination), Some(existing.kind))
            }
        };

        // A dry run counts the entry here, and a real run once it has created it.
        self.outcome.others += u64::from(self.dry_run.is_some());
        let action = if existing.is_some() { RestoreAction::Replaced } else { RestoreAction::Made };
        let Some(destination) = destination else { return Ok(()) };
        if self.report_if_dry_run(action, path) {
            return Ok(());
        }

        let created = destination::replace(&destination, existing, |destination| {
            let directory = &destination.directory;
            let name = destination.name()?;
            let created = match what {
                What::Symlink { target } => match link_kind {
                    Some(kind) => directory.link(name, &paths::os(target), kind)?,
                    None => directory.symlink(name, &paths::os(target))?,
                },
                What::CharDevice { rdev } | What::BlockDevice { rdev } => {
                    directory.create_node(name, wanted.kind, *rdev).map_err(|error| match error.kind() {
                        io::ErrorKind::PermissionDenied => {
                            io::Error::new(error.kind(), "only root can create device files")
                        }
                        _ => error,
                    })?
                }
                _ => directory.create_node(name, wanted.kind, 0)?,
            };
            self.outcome.attributes_set(path, created.set_attributes(wanted));
            Ok(created)
        })?;
        self.outcome.others += 1;

        if let Some(link_source) = link_source {
            link_source.is(&destination, Identity::of(&created.metadata()?));
        }
        Ok(())
    }

    /// Sets the attributes of an existing entry, and records it as the source for later hard links.
    fn adjust(
        &self,
        destination: &Destination,
        existing: &Metadata,
        wanted: &Attributes,
        link_source: Option<&First>,
    ) -> io::Result<()> {
        let handle = destination.hold_found(existing)?;
        let has_attributes = destination::has_attributes(&*handle, &self.rights, existing, wanted)?;
        let result = if has_attributes || self.report_if_dry_run(RestoreAction::Adjusted, &destination.path) {
            Ok(())
        } else {
            handle.set_attributes(wanted)
        };
        if let Some(link_source) = link_source {
            link_source.is(destination, Identity::of(&handle.metadata()?));
        }
        result
    }
}

/// Whether the existing entry is the wanted symbolic link, device, pipe or socket, so that it need not be replaced.
fn is_same(destination: &Destination, existing: &Metadata, what: &What, wanted: &Attributes) -> io::Result<bool> {
    Ok(match (what, existing.kind) {
        (What::Symlink { target }, Kind::Symlink) => {
            destination.directory.read_link(destination.name()?)? == paths::os(target)
        }
        (What::CharDevice { rdev }, Kind::CharDevice) | (What::BlockDevice { rdev }, Kind::BlockDevice) => {
            existing.rdev == *rdev
        }
        // Another user who created it may still be listening on it.
        (What::Fifo, Kind::Fifo) | (What::Socket, Kind::Socket) => !destination::is_foreign(existing, wanted),
        _ => false,
    })
}
