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
mod locks;

use std::{collections::BTreeSet, io, sync::Arc};

use env::files::{Attributes, Directory, Kind, LinkKind, Metadata};
use protocol::{
    format::tree::EntryContent,
    path::{Path, PathBuf},
};

pub use self::continuation::{ContinuedRestore, is_same_time};
use self::{journals::JournalTracker, locks::DirectoryLock};
use super::{
    OverwritePolicy, RestoreAction, RestoreListener, RestoreOptions, RestoreOutcome,
    attributes::privileges::RestoreRights,
    plan::hard_links::LinkSource,
    steps::{FollowUpStep, PlannedHardLink, RestoreBatch, RestoreStep, TargetState, WalkedBatch},
    target::{
        case_sensitivity::NameCollisionGuard,
        data_dirs::DataDirGuard,
        destination::{self, EntryDestination, InodeIdentity},
        prepare::PreparedTarget,
    },
    toctou_guard::{EntrySwapRisk, KeptAttributes},
    write::resumable::ResumableFile,
};
use crate::{keys::RepoKeys, paths, progress::RunProgress};

/// The state of the survey, which persists between batches.
pub struct TargetSurvey {
    rights: RestoreRights,
    overwrite: OverwritePolicy,
    keys: Arc<RepoKeys>,
    data_dir_guard: DataDirGuard,
    /// Set in a dry run.
    dry_run: Option<RestoreListener>,
    freed_paths: BTreeSet<PathBuf>,
    progress: Arc<RunProgress>,
    /// The stack of entered directories, starting with the target.
    stack: Vec<SurveyFrame>,
    /// The file that continues in the next batch.
    unfinished_file: Option<(EntryDestination, TargetState)>,
    /// Its temporary file from an interrupted restore.
    resumable: Option<Arc<ResumableFile>>,
    /// Whether to skip the rest of the file that the last batch did not finish.
    pub skips_unfinished_file: bool,
    /// Whether the entries of a directory that stays more open than in the snapshot are made private.
    pub protects_entries: bool,
    /// See [`RestoreBatch::locked_paths`].
    locked_paths: Vec<PathBuf>,
    outcome: RestoreOutcome,
}

struct SurveyFrame {
    path: PathBuf,
    state: DirectoryState,
    kept_attributes: Option<KeptAttributes>,
    collision_guard: NameCollisionGuard,
    journals: JournalTracker,
    /// The users who could swap its entries.
    entry_swap_risk: EntrySwapRisk,
    /// Whether this restore assigns it or an ancestor to another user, who could swap its entries after an
    /// interruption.
    is_given_away: bool,
    /// Whether it gets the system tables of a MariaDB or MySQL server. A dump beside those is a leftover.
    has_server_tables: bool,
    lock: DirectoryLock,
    /// Whether it stays more open than in the snapshot, so that its entries are left to their owners.
    is_exposed: bool,
}

/// The state of a directory in the target.
#[derive(Clone)]
enum DirectoryState {
    /// It existed and may have entries.
    Existing(Arc<dyn Directory>),
    /// It is new or was empty, so its entries need no inspection.
    Fresh(Arc<dyn Directory>),
    /// It is not there, and a dry run does not make it.
    Absent,
    /// It is protected or could not be opened or created, so its subtree is skipped.
    Blocked,
}

impl TargetSurvey {
    /// Starts at the target, which may keep its attributes (`kept`) or be assigned to another user (`is_given_away`).
    pub fn new(
        target: PathBuf,
        (kept, is_given_away): (Option<KeptAttributes>, bool),
        prepared: &PreparedTarget,
        keys: Arc<RepoKeys>,
        options: &RestoreOptions,
        progress: Arc<RunProgress>,
    ) -> Self {
        let state = match &prepared.directory {
            None => DirectoryState::Absent,
            Some(directory) if prepared.is_empty => DirectoryState::Fresh(directory.clone()),
            Some(directory) => DirectoryState::Existing(directory.clone()),
        };
        Self {
            rights: prepared.rights,
            keys,
            overwrite: options.overwrite,
            data_dir_guard: prepared.data_dir_guard.clone(),
            dry_run: options.dry_run.clone(),
            freed_paths: options.freed_paths.clone(),
            progress,
            stack: vec![SurveyFrame {
                path: target,
                state,
                kept_attributes: kept,
                collision_guard: NameCollisionGuard::default(),
                journals: JournalTracker::default(),
                entry_swap_risk: prepared.entry_swap_risk,
                is_given_away,
                has_server_tables: false,
                lock: DirectoryLock::None,
                is_exposed: false,
            }],
            unfinished_file: None,
            resumable: None,
            skips_unfinished_file: false,
            protects_entries: false,
            locked_paths: Vec::new(),
            outcome: RestoreOutcome::default(),
        }
    }

    /// The path of the file that continues in the next batch.
    pub fn unfinished_file_path(&self) -> Option<&Path> {
        self.unfinished_file.as_ref().map(|(destination, _)| &*destination.path)
    }

    /// Skips the rest of the unfinished file.
    pub fn skip_unfinished_file(&mut self) {
        self.unfinished_file = None;
    }

    /// Runs the walked steps against the target, and returns the work that remains for the write stage.
    pub fn plan_batch(&mut self, walked: WalkedBatch) -> RestoreBatch {
        let WalkedBatch { steps, outcome, is_last } = walked;
        self.outcome = outcome;
        self.skips_unfinished_file = false;

        let mut batch = RestoreBatch::default();
        for mut step in steps {
            self.protect_if_exposed(&mut step);
            match step {
                RestoreStep::Enter(path, wanted, verdict) => self.enter_directory(path, &wanted, verdict),
                RestoreStep::CreateSpecial(path, what, link, wanted, link_source) => {
                    let result = self.create_special(&path, &what, link, &wanted, link_source.as_deref());
                    self.record_if_failed(&path, result);
                }
                RestoreStep::WritePart(path, part) => batch.parts.extend(self.plan_part(path, part)),
                RestoreStep::HardLink(path, link) => batch.follow_ups.extend(self.plan_hard_link(path, link)),
                RestoreStep::Leave(attributes) => batch.follow_ups.extend(self.leave_directory(attributes)),
            }
        }

        // Directories without a `Leave` step, such as the target, have yet to report their stale journals.
        if is_last {
            self.outcome.stale_journals.extend(self.stack.iter_mut().flat_map(|frame| frame.journals.take_stale()));
        }
        batch.outcome = std::mem::take(&mut self.outcome);
        batch.locked_paths = std::mem::take(&mut self.locked_paths);
        // The batch may wait in a plan with many others.
        batch.parts.shrink_to_fit();
        batch
    }
}

/// The result of inspecting a destination.
enum DestinationState {
    /// Nothing is restored there.
    Blocked,
    /// The name is unused. `None` in a dry run if the parent is missing too.
    Free(Option<EntryDestination>),
    Taken(EntryDestination, Metadata),
}

impl TargetSurvey {
    fn record_if_failed(&mut self, path: &Path, result: io::Result<()>) {
        if let Err(error) = result {
            self.outcome.record_failure(path, &error, "");
        }
    }

    /// Reports the action if this is a dry run, and returns whether it is one, so that the caller skips the action.
    fn report_if_dry_run(&self, action: RestoreAction, path: &Path) -> bool {
        if let Some(listener) = &self.dry_run {
            listener.report(action, path);
        }
        self.dry_run.is_some()
    }

    /// Finds out whether `path`, in the directory that was entered last, is free, taken or blocked. `link_source` is
    /// given if the entry is the first name of a file with hard links.
    fn inspect(&mut self, path: &Path, link_source: Option<&LinkSource>) -> io::Result<DestinationState> {
        let destination =
            |directory: &Arc<dyn Directory>| EntryDestination { directory: directory.clone(), path: path.into() };
        let destination = match self.stack.last().map(|frame| &frame.state) {
            None | Some(DirectoryState::Blocked) => return Ok(DestinationState::Blocked),
            Some(_) if self.freed_paths.contains(path) => return Ok(DestinationState::Free(None)),
            Some(DirectoryState::Absent) => return Ok(DestinationState::Free(None)),
            Some(DirectoryState::Fresh(directory)) => return Ok(DestinationState::Free(Some(destination(directory)))),
            Some(DirectoryState::Existing(directory)) => destination(directory),
        };

        let Some(existing) = destination.stat()? else { return Ok(DestinationState::Free(Some(destination))) };
        if self.data_dir_guard.protects(&destination, &existing) {
            self.outcome.skipped_data_dirs.push(path.into());
            return Ok(DestinationState::Blocked);
        }
        if let Some(frame) = self.stack.last_mut() {
            // A file system that ignores case may have found another entry, even one that was just restored.
            frame.collision_guard.require_exact_name(&destination)?;
        }
        if let Some(link_source) = link_source
            && self.dry_run.is_some()
        {
            // A dry run leaves the entry in place, and its hard links may exist already.
            link_source.record_restored(&destination, InodeIdentity::of(&existing));
        }
        Ok(DestinationState::Taken(destination, existing))
    }

    /// Returns the step that creates a hard link. A dry run only reports what that step would do.
    fn plan_hard_link(&mut self, path: PathBuf, link: PlannedHardLink) -> Option<FollowUpStep> {
        let inspection = match self.stack.last().map(|frame| &frame.state) {
            Some(DirectoryState::Fresh(directory) | DirectoryState::Existing(directory)) if self.dry_run.is_none() => {
                let destination = EntryDestination { directory: directory.clone(), path };
                // The write stage inspects the entry again, and reports a failure to do so.
                if let Ok(Some(existing)) = destination.stat()
                    && self.data_dir_guard.protects(&destination, &existing)
                {
                    self.outcome.skipped_data_dirs.push(destination.path);
                    return None;
                }
                // The write stage reports a lock that stays, unless the link is there already.
                let _ = self.require_unlocked(None, &link.attributes);
                return Some(FollowUpStep::HardLink(destination, link));
            }
            _ => self.inspect(&path, None),
        };

        let existing = match inspection {
            Ok(DestinationState::Blocked) => return None,
            Ok(DestinationState::Taken(_, existing))
                if self.overwrite.keeps_file(&existing, &link.attributes, link.len) =>
            {
                self.record_kept(&path, 0);
                return None;
            }
            Ok(DestinationState::Taken(destination, existing)) => {
                if link.source.restored_entry().is_some_and(|(_, source)| source == InodeIdentity::of(&existing)) {
                    if self.require_unlocked(Some(&existing), &link.attributes).is_err() {
                        self.locked_paths.push(path);
                    }
                    // Only the comparison shows whether the file that it is linked to stays.
                    return Some(FollowUpStep::HardLink(destination, link));
                }
                if existing.kind == Kind::Directory
                    && let Err(error) = destination.require_empty_directory()
                {
                    self.outcome.record_failure(&path, &error, "");
                    return None;
                }
                Some(existing)
            }
            _ => None,
        };

        let source = link.source.restored_entry().and_then(|(source, _)| source.stat().ok().flatten());
        let mut ends = [existing.as_ref(), source.as_ref()].into_iter();
        if let Err(error) = ends.try_for_each(|end| self.require_unlocked(end, &link.attributes)) {
            self.outcome.record_failure(&path, &error, "");
        } else {
            self.outcome.others += 1;
            self.report_if_dry_run(
                if existing.is_some() { RestoreAction::Replaced } else { RestoreAction::Made },
                &path,
            );
        }
        None
    }

    /// Records that the existing entry at `path` stays as it is, and counts `len` bytes as done.
    fn record_kept(&mut self, path: &Path, len: u64) {
        self.outcome.record_kept(path);
        self.report_if_dry_run(RestoreAction::Kept, path);
        self.progress.bytes.add(len);
    }

    /// Creates a symbolic link, pipe, socket or device. An existing entry stays if the overwrite policy keeps it, and
    /// only gets its attributes if it is already the same.
    fn create_special(
        &mut self,
        path: &Path,
        what: &EntryContent,
        link_kind: Option<LinkKind>,
        wanted: &Attributes,
        link_source: Option<&LinkSource>,
    ) -> io::Result<()> {
        let (destination, existing) = match self.inspect(path, link_source)? {
            DestinationState::Blocked => return Ok(()),
            DestinationState::Free(destination) => (destination, None),
            DestinationState::Taken(destination, existing) => {
                // An earlier run may have created it, and stopped before it set the attributes.
                let is_restored = self.overwrite.may_be_from_earlier_run(&existing)
                    && is_same_special(&destination, &existing, what, wanted)?;
                if !is_restored && self.overwrite.keeps_entry(&existing, wanted) {
                    self.record_kept(path, 0);
                    return Ok(());
                }
                if is_same_special(&destination, &existing, what, wanted)? {
                    self.outcome.unchanged += 1;
                    return self.update_attributes(&destination, &existing, wanted, link_source);
                }
                (Some(destination), Some(existing))
            }
        };
        self.require_unlocked(existing.as_ref(), wanted)?;
        let existing = existing.map(|existing| existing.kind);
        if let Some(destination) = &destination
            && existing == Some(Kind::Directory)
        {
            destination.require_empty_directory()?;
        }

        // A dry run counts the entry here, and a real run once it has created it.
        self.outcome.others += u64::from(self.dry_run.is_some());
        let action = if existing.is_some() { RestoreAction::Replaced } else { RestoreAction::Made };
        if self.report_if_dry_run(action, path) {
            link_source.inspect(|link_source| link_source.record_replaced());
            return Ok(());
        }
        let Some(destination) = destination else { return Ok(()) };

        let created = destination::create_or_replace(&destination, existing, |destination| {
            let directory = &destination.directory;
            let name = destination.name()?;
            let created = match what {
                EntryContent::Symlink { target } => match link_kind {
                    Some(kind) => directory.link(name, &paths::to_os_string(target), kind)?,
                    None => directory.symlink(name, &paths::to_os_string(target))?,
                },
                EntryContent::CharDevice { rdev } | EntryContent::BlockDevice { rdev } => {
                    directory.create_node(name, wanted.kind, *rdev).map_err(|error| match error.kind() {
                        io::ErrorKind::PermissionDenied => {
                            io::Error::new(error.kind(), "only root can create device files")
                        }
                        _ => error,
                    })?
                }
                _ => directory.create_node(name, wanted.kind, 0)?,
            };
            self.outcome.record_attributes_result(path, created.set_attributes(wanted));
            Ok(created)
        })?;
        self.outcome.others += 1;

        if let Some(link_source) = link_source {
            link_source.record_restored(&destination, InodeIdentity::of(&created.metadata()?));
        }
        Ok(())
    }

    /// Sets the attributes of an existing entry, and records it as the source for later hard links.
    fn update_attributes(
        &self,
        destination: &EntryDestination,
        existing: &Metadata,
        wanted: &Attributes,
        link_source: Option<&LinkSource>,
    ) -> io::Result<()> {
        let handle = destination.open_unchanged(existing)?;
        let has_attributes = destination::has_attributes(&*handle, &self.rights, existing, wanted);
        let result = if has_attributes || self.report_if_dry_run(RestoreAction::Adjusted, &destination.path) {
            Ok(())
        } else {
            handle.set_attributes(wanted)
        };
        if let Some(link_source) = link_source {
            link_source.record_restored(destination, InodeIdentity::of(&handle.metadata()?));
        }
        result
    }
}

/// Whether the existing entry is the wanted symbolic link, device, pipe or socket, so that it need not be replaced.
fn is_same_special(
    destination: &EntryDestination,
    existing: &Metadata,
    what: &EntryContent,
    wanted: &Attributes,
) -> io::Result<bool> {
    Ok(match (what, existing.kind) {
        (EntryContent::Symlink { target }, Kind::Symlink) => {
            destination.directory.read_link(destination.name()?)? == paths::to_os_string(target)
        }
        (EntryContent::CharDevice { rdev }, Kind::CharDevice)
        | (EntryContent::BlockDevice { rdev }, Kind::BlockDevice) => existing.rdev == *rdev,
        // Another user who created it may still be listening on it.
        (EntryContent::Fifo, Kind::Fifo) | (EntryContent::Socket, Kind::Socket) => {
            !destination::is_writable_by_outsiders(existing, wanted)
        }
        _ => false,
    })
}
