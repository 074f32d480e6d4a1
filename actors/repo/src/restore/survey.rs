//! The survey stage of a restore: inspects existing entries, and creates directories and entries without content.
//!
//! It runs ahead of the write stage, in walk order, so that unneeded data is never fetched.
//!
//! Invariant: no symbolic link is followed. A directory is opened before its entries are inspected or created; if that
//! fails, its subtree is skipped.

use std::{io, sync::Arc};

use env::files::{Attributes, Directory, Kind, LOCKS, LinkKind, Metadata};
use protocol::{
    format::tree::What,
    path::{Path, PathBuf},
};

use super::{
    Listing, Overwrite, RestoreAction, RestoreOutcome,
    case_sensitivity::{self, CaseSensitivity},
    data_dirs::DataDirGuard,
    destination::{self, Destination, Identity},
    hard_links::First,
    journals::Journals,
    partial::PartialFile,
    prepare::Prepared,
    privileges::Rights,
    read_only::OWNER_BITS,
    steps::{After, HardLink, Part, PlannedPart, Step, TargetState, Walked, Wave},
    toctou_guard::{self, EntrySwapRisk, Kept, SwapRisk},
};
use crate::{paths, progress::Progress};

/// A file whose write-back was interrupted ends at a multiple of this size.
const PAGE: u64 = 4096;

/// The state of the survey, which persists between waves.
pub struct Survey {
    rights: Rights,
    overwrite: Overwrite,
    protected: DataDirGuard,
    /// Set in a dry run.
    dry: Option<Listing>,
    progress: Arc<Progress>,
    /// The stack of entered directories, starting with the target.
    levels: Vec<DirectoryFrame>,
    /// The file that continues in the next wave.
    going_on: Option<(Destination, TargetState)>,
    /// Its temporary file from an interrupted restore.
    partial: Option<Arc<PartialFile>>,
    /// Whether to skip the rest of the file that the last wave did not finish.
    pub rest_skipped: bool,
    outcome: RestoreOutcome,
}

struct DirectoryFrame {
    path: PathBuf,
    way: DirectoryState,
    kept: Option<Kept>,
    case_sensitivity: CaseSensitivity,
    journals: Journals,
    /// The users who could swap its entries.
    within: EntrySwapRisk,
    /// Whether this restore assigns it or an ancestor to another user, who could swap its entries after an
    /// interruption.
    is_given: bool,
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
    /// Starts at the target, which may keep its attributes (`kept`) or be assigned to another user (`is_given`).
    pub fn new(
        target: PathBuf,
        (kept, is_given): (Option<Kept>, bool),
        prepared: &Prepared,
        overwrite: Overwrite,
        dry: Option<Listing>,
        progress: Arc<Progress>,
    ) -> Self {
        let way = match &prepared.directory {
            None => DirectoryState::Absent,
            Some(directory) if prepared.is_empty => DirectoryState::Made(directory.clone()),
            Some(directory) => DirectoryState::Found(directory.clone()),
        };
        Self {
            rights: prepared.rights,
            overwrite,
            protected: prepared.protected.clone(),
            dry,
            progress,
            levels: vec![DirectoryFrame {
                path: target,
                way,
                kept,
                case_sensitivity: CaseSensitivity::default(),
                journals: Journals::default(),
                within: prepared.within,
                is_given,
            }],
            going_on: None,
            partial: None,
            rest_skipped: false,
            outcome: RestoreOutcome::default(),
        }
    }

    /// The path of the file that continues in the next wave.
    pub fn continuing_file(&self) -> Option<&Path> {
        self.going_on.as_ref().map(|(destination, _)| &*destination.path)
    }

    /// Skips the rest of the unfinished file.
    pub fn skip_rest(&mut self) {
        self.going_on = None;
    }

    /// Runs the walked steps against the target, and returns the work that remains for the write stage.
    pub fn take(&mut self, walked: Walked) -> Wave {
        let Walked { steps, outcome, last } = walked;
        self.outcome = outcome;
        self.rest_skipped = false;
        let mut wave = Wave::default();
        for step in steps {
            match step {
                Step::Enter(path, wanted) => self.enter(path, &wanted),
                Step::Make(path, what, link, wanted, first) => {
                    let made = self.make(&path, &what, link, &wanted, first.as_deref());
                    self.record_failure(&path, made);
                }
                Step::Part(path, part) => wave.parts.extend(self.part(path, part)),
                Step::HardLink(path, link) => wave.after.extend(self.link(path, link)),
                Step::Leave(attributes) => wave.after.extend(self.leave(attributes)),
            }
        }
        if last {
            self.outcome.stale_journals.extend(self.levels.iter_mut().flat_map(|level| level.journals.take_stale()));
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
        if let Some(listing) = &self.dry {
            listing.report(action, path);
        }
        self.dry.is_some()
    }

    fn inspect(&mut self, path: &Path, first: Option<&First>) -> io::Result<Inspection> {
        let destination =
            |directory: &Arc<dyn Directory>| Destination { directory: directory.clone(), path: path.into() };
        let destination = match self.levels.last().map(|level| &level.way) {
            None | Some(DirectoryState::Blocked) => return Ok(Inspection::Blocked),
            Some(DirectoryState::Absent) => return Ok(Inspection::Free(None)),
            Some(DirectoryState::Made(directory)) => return Ok(Inspection::Free(Some(destination(directory)))),
            Some(DirectoryState::Found(directory)) => destination(directory),
        };
        let Some(found) = destination.stat()? else { return Ok(Inspection::Free(Some(destination))) };
        if self.protected.find(&found).is_some() {
            self.outcome.skipped_data_dirs.push(path.into());
            return Ok(Inspection::Blocked);
        }
        if let Some(level) = self.levels.last_mut() {
            level.case_sensitivity.check(&destination)?;
        }
        if let (Some(first), true) = (first, self.dry.is_some()) {
            // A dry run leaves the entry in place, and its hard links may exist already.
            first.is(&destination, Identity::of(&found));
        }
        Ok(Inspection::Taken(destination, found))
    }

    fn enter(&mut self, path: PathBuf, wanted: &Attributes) {
        let (way, kept, within) = self.directory(&path, wanted).unwrap_or_else(|error| {
            self.outcome.failed(&path, &error, "nothing in it was restored: ");
            (DirectoryState::Blocked, None, EntrySwapRisk::SEVERAL)
        });
        if !matches!(way, DirectoryState::Blocked) {
            self.outcome.directories += 1;
            self.progress.directories.add(1);
        }
        let is_given = self.is_given()
            || matches!(way, DirectoryState::Found(_)) && kept.is_none() && self.rights.gives_away(wanted);
        self.levels.push(DirectoryFrame {
            path,
            way,
            kept,
            case_sensitivity: CaseSensitivity::default(),
            journals: Journals::default(),
            within,
            is_given,
        });
    }

    fn is_given(&self) -> bool {
        self.levels.last().is_some_and(|level| level.is_given)
    }

    /// The users who could swap entries of the current directory.
    fn above(&self) -> EntrySwapRisk {
        self.levels.last().map_or(EntrySwapRisk::SEVERAL, |level| level.within)
    }

    /// Opens or creates a directory. Returns its state, any attributes that it keeps, and the swap risk of its entries.
    fn directory(
        &mut self,
        path: &Path,
        wanted: &Attributes,
    ) -> io::Result<(DirectoryState, Option<Kept>, EntrySwapRisk)> {
        let mut action = RestoreAction::Made;
        let destination = match self.inspect(path, None)? {
            Inspection::Blocked => return Ok((DirectoryState::Blocked, None, EntrySwapRisk::SEVERAL)),
            Inspection::Taken(destination, found) if found.kind == Kind::Directory => {
                return self.found(&destination, wanted);
            }
            Inspection::Taken(_, found) if self.overwrite.keeps(&found, wanted) => {
                self.report_if_dry_run(RestoreAction::Kept, path);
                let reason = "what has its name is kept, and is not a directory";
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, reason));
            }
            // Keep the link, which may lead to the real data: /home to another disk, /lib to /usr/lib.
            Inspection::Taken(destination, found) if found.kind == Kind::Symlink => {
                let leads_to = destination.directory.read_link(destination.name()?)?;
                let reason = format!(
                    "a symbolic link to {} is in the way of a directory: remove the link, or restore to its target",
                    Path::new(&leads_to).display()
                );
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, reason));
            }
            Inspection::Taken(destination, _) => {
                action = RestoreAction::Replaced;
                if self.dry.is_none() {
                    destination.remove()?;
                }
                Some(destination)
            }
            Inspection::Free(destination) => destination,
        };
        match destination {
            Some(destination) if !self.report_if_dry_run(action, path) => {
                let made = destination.directory.create_dir(destination.name()?).map_err(case_sensitivity::explain)?;
                if self.rights.all && (self.above().all != SwapRisk::Nobody || self.is_given()) {
                    toctou_guard::begin_at(&*made, &destination.path);
                }
                Ok((DirectoryState::Made(made), None, self.above().made()))
            }
            _ => Ok((DirectoryState::Absent, None, self.above())),
        }
    }

    fn found(
        &mut self,
        destination: &Destination,
        wanted: &Attributes,
    ) -> io::Result<(DirectoryState, Option<Kept>, EntrySwapRisk)> {
        let path = &destination.path;
        let mut directory = destination.directory.directory(destination.name()?)?;
        let found = directory.metadata()?;
        let had = || toctou_guard::attributes(&*directory, &found, &self.rights);
        let swap_risk = self.above().of(&found);
        let within = if self.rights.all { swap_risk.within(&*directory, &found) } else { EntrySwapRisk::NOBODY };
        let keeps = toctou_guard::keeps_attributes(self.overwrite, &*directory, &self.rights, (&found, wanted), path);
        let kept = swap_risk.keep(&*directory, &self.rights, wanted, path, keeps)?;
        match (&kept, &self.dry) {
            (None, None) => toctou_guard::close(&*directory, &self.rights, wanted, path),
            (Some(_), None) if keeps => toctou_guard::warn_if_exposed(&found, wanted, path),
            _ => {}
        }
        // It must be writable for as long as something is restored into it; root needs no permission.
        if !self.rights.all && self.dry.is_none() && found.mode & OWNER_BITS != OWNER_BITS {
            let opened = had().and_then(|had| {
                directory.set_attributes(&Attributes { mode: had.mode | OWNER_BITS, ..had })?;
                destination.directory.directory(destination.name()?)
            });
            // If chmod fails, group permissions may still allow writing. Otherwise each file reports an error.
            directory = opened.unwrap_or(directory);
        }
        Ok((DirectoryState::Found(directory), kept, within))
    }

    fn leave(&mut self, wanted: Attributes) -> Option<After> {
        let DirectoryFrame { path, way, kept, mut journals, .. } = self.levels.pop()?;
        self.outcome.stale_journals.extend(journals.take_stale());
        let (DirectoryState::Found(directory) | DirectoryState::Made(directory)) = way else { return None };
        if let Some(problem) = kept.as_ref().and_then(|kept| kept.problem) {
            self.outcome.problems.add(&path, problem);
        }
        self.dry.is_none().then(|| After::Leave(directory, path, kept.map_or(wanted, |kept| kept.attributes)))
    }

    fn link(&mut self, path: PathBuf, link: HardLink) -> Option<After> {
        let spot = match self.levels.last().map(|level| &level.way) {
            Some(DirectoryState::Made(directory) | DirectoryState::Found(directory)) if self.dry.is_none() => {
                return Some(After::HardLink(Destination { directory: directory.clone(), path }, link));
            }
            _ => self.inspect(&path, None),
        };
        let action = match spot {
            Ok(Inspection::Blocked) => return None,
            Ok(Inspection::Taken(_, found)) if self.overwrite.keeps(&found, &link.attributes) => {
                self.keep(&path, 0);
                return None;
            }
            Ok(Inspection::Taken(_, found)) => match link.first.there() {
                Some((_, first)) if first == Identity::of(&found) => None,
                _ => Some(RestoreAction::Replaced),
            },
            _ => Some(RestoreAction::Made),
        };
        self.outcome.others += 1;
        action.into_iter().for_each(|action| _ = self.report_if_dry_run(action, &path));
        None
    }

    fn keep(&mut self, path: &Path, len: u64) {
        self.outcome.kept += 1;
        self.report_if_dry_run(RestoreAction::Kept, path);
        self.progress.bytes.add(len);
    }

    /// Makes a link, pipe, socket or device.
    fn make(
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
                if self.overwrite.keeps(&found, wanted) {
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
        self.outcome.others += 1;
        let action = if found.is_some() { RestoreAction::Replaced } else { RestoreAction::Made };
        let Some(destination) = destination.filter(|_| !self.report_if_dry_run(action, path)) else { return Ok(()) };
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
        let settled = destination::has_attributes(&*held, &self.rights, found, wanted)?;
        let adjusted = if settled || self.report_if_dry_run(RestoreAction::Adjusted, &destination.path) {
            Ok(())
        } else {
            held.set_attributes(wanted)
        };
        if let Some(first) = first {
            first.is(destination, Identity::of(&held.metadata()?));
        }
        adjusted
    }

    /// Plans a part of a file. Returns `None` if the file is skipped.
    fn part(&mut self, path: PathBuf, part: Part) -> Option<PlannedPart> {
        if part.first {
            self.going_on = self.target_state(&path, &part).unwrap_or_else(|error| {
                self.outcome.failed(&path, &error, "");
                None
            });
            self.rest_skipped = self.going_on.is_none() && !part.last;
            let is_old = matches!(self.levels.last(), Some(DirectoryFrame { way: DirectoryState::Found(_), .. }));
            let written = self.going_on.as_ref().filter(|_| is_old && self.dry.is_none());
            self.partial =
                written.and_then(|(destination, _)| PartialFile::take_over(destination, &part, &self.rights));
        }
        let (destination, target_state) = if part.last { self.going_on.take()? } else { self.going_on.clone()? };
        let partial = if part.last { self.partial.take() } else { self.partial.clone() };
        Some(PlannedPart { destination, target_state, partial, part })
    }

    /// Returns a file's destination and its state, or `None` if nothing needs to be written.
    fn target_state(&mut self, path: &Path, part: &Part) -> io::Result<Option<(Destination, TargetState)>> {
        let inspection = self.inspect(path, part.first_name.as_deref())?;
        if !self.admit(&inspection, part) {
            self.keep(path, part.len);
            return Ok(None);
        }
        match inspection {
            Inspection::Blocked => Ok(None),
            Inspection::Taken(destination, found) => {
                let target_state = self.target_state_of(&destination, part, found)?;
                if target_state.is_none() && !part.last && self.dry.is_none() {
                    // No later restore would resume or remove the large temporary file of an interrupted one.
                    let _ = destination.temporary().remove();
                }
                Ok(target_state.map(|target_state| (destination, target_state)))
            }
            Inspection::Free(destination) => {
                if self.report_if_dry_run(RestoreAction::Made, path) {
                    self.outcome.files += 1;
                    self.outcome.bytes += part.len;
                    return Ok(None);
                }
                Ok(destination.map(|destination| (destination, TargetState::New)))
            }
        }
    }

    /// Tracks databases and their journals. Returns false for a journal that must not be restored.
    fn admit(&mut self, inspection: &Inspection, part: &Part) -> bool {
        let Some(DirectoryFrame { way: DirectoryState::Found(_), journals, .. }) = self.levels.last_mut() else {
            return true;
        };
        match inspection {
            Inspection::Taken(file, found) => {
                let kept = keeps_file(self.overwrite, found, part).then_some(found);
                journals.admit(file, kept, part)
            }
            Inspection::Free(Some(file)) => journals.admit(file, None, part),
            Inspection::Free(None) | Inspection::Blocked => true,
        }
    }

    fn target_state_of(
        &mut self,
        destination: &Destination,
        part: &Part,
        found: Metadata,
    ) -> io::Result<Option<TargetState>> {
        let wanted = &part.attributes;
        if keeps_file(self.overwrite, &found, part) {
            self.keep(&destination.path, part.len);
            return Ok(None);
        }
        if found.kind != Kind::File {
            if found.kind == Kind::Directory && !destination.is_empty_directory()? {
                return Err(destination::in_the_way(io::ErrorKind::DirectoryNotEmpty.into()));
            }
            return Ok(Some(TargetState::Replace(found.kind)));
        }
        // Immutable and append-only flags are set by the write stage, so such files must be compared.
        let seems_same = found.len == part.len && found.mtime == wanted.mtime && wanted.flags & LOCKS == 0;
        // A foreign file, or one with unexpected hard links, is replaced rather than modified.
        let others_share = destination::is_unsafe_in_place(&found, wanted, part.links);
        if self.overwrite == Overwrite::IfChanged
            && seems_same
            && (!others_share || destination.has_attributes(&self.rights, &found, wanted)?)
        {
            self.outcome.unchanged += 1;
            self.progress.files.add(1);
            self.progress.bytes.add(part.len);
            return self.adjust(destination, &found, wanted, part.first_name.as_deref()).map(|()| None);
        }
        Ok(Some(TargetState::Amend(Box::new(found))))
    }
}

/// Whether the entry `found` stays in place of a file of the snapshot.
fn keeps_file(overwrite: Overwrite, found: &Metadata, part: &Part) -> bool {
    // After a power failure, a restored file may have the right mtime but be truncated.
    let is_cut = found.kind == Kind::File
        && found.len < part.len
        && found.len.is_multiple_of(PAGE)
        && found.mtime == part.attributes.mtime;
    !is_cut && overwrite.keeps(found, &part.attributes)
}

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
