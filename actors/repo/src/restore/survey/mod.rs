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

/// The state of the survey, which persists between waves.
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
    /// The file that continues in the next wave.
    continuing: Option<(Destination, TargetState)>,
    /// Its temporary file from an interrupted restore.
    partial: Option<Arc<PartialFile>>,
    /// Whether to skip the rest of the file that the last wave did not finish.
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

    /// The path of the file that continues in the next wave.
    pub fn continuing_file(&self) -> Option<&Path> {
        self.continuing.as_ref().map(|(destination, _)| &*destination.path)
    }

    /// Skips the rest of the unfinished file.
    pub fn skip_rest(&mut self) {
        self.continuing = None;
    }

    /// Runs the walked steps against the target, and returns the work that remains for the write stage.
    pub fn plan_wave(&mut self, walked: Walked) -> Wave {
        let Walked { steps, outcome, last } = walked;
        self.outcome = outcome;
        self.rest_skipped = false;

        let mut wave = Wave::default();
        for step in steps {
            match step {
                Step::Enter(path, wanted, verdict) => self.enter(path, &wanted, verdict),
                Step::Make(path, what, link, wanted, first) => {
                    let made = self.create_special(&path, &what, link, &wanted, first.as_deref());
                    self.record_failure(&path, made);
                }
                Step::Part(path, part) => wave.parts.extend(self.plan_part(path, part)),
                Step::HardLink(path, link) => wave.after.extend(self.plan_hard_link(path, link)),
                Step::Leave(attributes) => wave.after.extend(self.leave(attributes)),
            }
        }

        if last {
            self.outcome.stale_journals.extend(self.stack.iter_mut().flat_map(|frame| frame.journals.take_stale()));
        }
        wave.outcome = std::mem::take(&mut self.outcome);
        wave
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
    fn record_failure(&mut self, path: &Path, done: io::Result<()>) {
        if let Err(error) = done {
            self.outcome.failed(path, &error, "");
        }
    }

    /// In a dry run, reports the action and returns true.
    fn report_if_dry_run(&self, action: RestoreAction, path: &Path) -> bool {
        if let Some(listing) = &self.dry_run {
            listing.report(action, path);
        }
        self.dry_run.is_some()
    }

    /// Finds out whether `path`, in the directory that was entered last, is free, taken or blocked. `first` is given if
    /// the entry is the first name of a file with hard links.
    fn inspect(&mut self, path: &Path, first: Option<&First>) -> io::Result<Inspection> {
        let destination =
            |directory: &Arc<dyn Directory>| Destination { directory: directory.clone(), path: path.into() };
        let destination = match self.stack.last().map(|frame| &frame.state) {
            None | Some(DirectoryState::Blocked) => return Ok(Inspection::Blocked),
            Some(DirectoryState::Absent) => return Ok(Inspection::Free(None)),
            Some(DirectoryState::Made(directory)) => return Ok(Inspection::Free(Some(destination(directory)))),
            Some(DirectoryState::Found(directory)) => destination(directory),
        };

        let Some(found) = destination.stat()? else { return Ok(Inspection::Free(Some(destination))) };
        if self.protected.protects(&destination, &found) {
            self.outcome.skipped_data_dirs.push(path.into());
            return Ok(Inspection::Blocked);
        }
        if let Some(frame) = self.stack.last_mut() {
            frame.case_sensitivity.check(&destination)?;
        }
        if let Some(first) = first
            && self.dry_run.is_some()
        {
            // A dry run leaves the entry in place, and its hard links may exist already.
            first.is(&destination, Identity::of(&found));
        }
        Ok(Inspection::Taken(destination, found))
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
            Ok(Inspection::Taken(_, found)) if self.overwrite.keeps_file(&found, &link.attributes, link.len) => {
                self.keep(&path, 0);
                return None;
            }
            Ok(Inspection::Taken(_, found)) => match link.first.there() {
                Some((_, source_identity)) if source_identity == Identity::of(&found) => None,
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
        link: Option<LinkKind>,
        wanted: &Attributes,
        first: Option<&First>,
    ) -> io::Result<()> {
        let (destination, found) = match self.inspect(path, first)? {
            Inspection::Blocked => return Ok(()),
            Inspection::Free(destination) => (destination, None),
            Inspection::Taken(destination, found) => {
                // An earlier run may have created it, and stopped before it set the attributes.
                let is_restored = self.overwrite.may_have_made(&found) && is_same(&destination, &found, what, wanted)?;
                if !is_restored && self.overwrite.keeps(&found, wanted) {
                    self.keep(path, 0);
                    return Ok(());
                }
                if is_same(&destination, &found, what, wanted)? {
                    self.outcome.others += 1;
                    return self.adjust(&destination, &found, wanted, first);
                }
                (Some(destination), Some(found.kind))
            }
        };

        // A dry run counts the entry here, and a real run once it has created it.
        self.outcome.others += u64::from(self.dry_run.is_some());
        let action = if found.is_some() { RestoreAction::Replaced } else { RestoreAction::Made };
        let Some(destination) = destination else { return Ok(()) };
        if self.report_if_dry_run(action, path) {
            return Ok(());
        }

        let made = destination::replace(&destination, found, |destination| {
            let directory = &destination.directory;
            let name = destination.name()?;
            let made = match what {
                What::Symlink { target } => match link {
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
            self.outcome.attributes_set(path, made.set_attributes(wanted));
            Ok(made)
        })?;
        self.outcome.others += 1;

        if let Some(first) = first {
            first.is(&destination, Identity::of(&made.metadata()?));
        }
        Ok(())
    }

    /// Sets the attributes of an existing entry, and records it as the source for later hard links.
    fn adjust(
        &self,
        destination: &Destination,
        found: &Metadata,
        wanted: &Attributes,
        first: Option<&First>,
    ) -> io::Result<()> {
        let held = destination.hold_found(found)?;
        let has_attributes = destination::has_attributes(&*held, &self.rights, found, wanted)?;
        let adjusted = if has_attributes || self.report_if_dry_run(RestoreAction::Adjusted, &destination.path) {
            Ok(())
        } else {
            held.set_attributes(wanted)
        };
        if let Some(first) = first {
            first.is(destination, Identity::of(&held.metadata()?));
        }
        adjusted
    }
}

/// Whether the existing entry is the wanted symbolic link, device, pipe or socket, so that it need not be replaced.
fn is_same(destination: &Destination, found: &Metadata, what: &What, wanted: &Attributes) -> io::Result<bool> {
    Ok(match (what, found.kind) {
        (What::Symlink { target }, Kind::Symlink) => {
            destination.directory.read_link(destination.name()?)? == paths::os(target)
        }
        (What::CharDevice { rdev }, Kind::CharDevice) | (What::BlockDevice { rdev }, Kind::BlockDevice) => {
            found.rdev == *rdev
        }
        // Another user who created it may still be listening on it.
        (What::Fifo, Kind::Fifo) | (What::Socket, Kind::Socket) => !destination::is_foreign(found, wanted),
        _ => false,
    })
}
