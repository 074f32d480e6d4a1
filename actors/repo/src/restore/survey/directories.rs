//! The survey of directories: opens or creates each one, and tracks who could swap its entries.
//!
//! Invariant: a directory that only leads to the selected entries gets attributes only if a restore has created it.

use std::io;

use env::files::{Attributes, Kind};
use protocol::path::{Path, PathBuf};

use super::{DestinationState, DirectoryLock, DirectoryState, SurveyFrame, TargetSurvey, journals::JournalTracker};
use crate::restore::{
    RestoreAction,
    attributes::privacy,
    plan::select::SelectionVerdict,
    steps::{FollowUpStep, RestoreStep},
    target::{
        case_sensitivity::{self, NameCollisionGuard},
        destination::EntryDestination,
        locks,
        read_only::OWNER_BITS,
    },
    toctou_guard::{self, EntrySwapRisk, KeptAttributes, SwapRisk},
};

impl TargetSurvey {
    /// Enters a directory. If it cannot be opened or created, its subtree is skipped.
    pub(super) fn enter_directory(&mut self, path: PathBuf, wanted: &Attributes, verdict: SelectionVerdict) {
        let mut lock = DirectoryLock::None;
        let opened = self.open_or_create(&path, wanted, verdict, &mut lock);
        let (state, kept, entry_swap_risk) = opened.unwrap_or_else(|error| {
            self.outcome.record_failure(&path, &error, "nothing in it was restored: ");
            (DirectoryState::Blocked, None, EntrySwapRisk::SEVERAL)
        });
        if !matches!(state, DirectoryState::Blocked) {
            self.outcome.directories += 1;
            self.progress.directories.add(1);
        }

        let is_exposed = match &state {
            DirectoryState::Existing(directory) if self.protects_entries && kept.is_some() => {
                directory.metadata().is_ok_and(|existing| toctou_guard::is_exposed(&**directory, &existing, wanted))
            }
            _ => false,
        };
        if is_exposed {
            self.progress.warn(privacy::warning(&path));
        }

        // A directory that goes to another user lets that user swap its entries after an interruption.
        let is_given_away = self.is_inside_given_away()
            || matches!(state, DirectoryState::Existing(_))
                && kept.is_none()
                && self.rights.transfers_ownership(wanted);
        if let Some(parent) = self.stack.last_mut() {
            parent.has_server_tables |= path.ends_with("mysql");
        }
        self.stack.push(SurveyFrame {
            path,
            state,
            kept_attributes: kept,
            collision_guard: NameCollisionGuard::default(),
            journals: JournalTracker::default(),
            entry_swap_risk,
            is_given_away,
            has_server_tables: false,
            lock,
            is_exposed,
        });
    }

    /// Leaves the step's entry to its owner alone, if its directory is exposed.
    pub(super) fn protect_if_exposed(&self, step: &mut RestoreStep) {
        let (attributes, own_frames) = match step {
            RestoreStep::Enter(_, attributes, _) | RestoreStep::CreateSpecial(_, _, _, attributes, _) => {
                (attributes, 0)
            }
            RestoreStep::WritePart(_, part) => (&mut part.attributes, 0),
            RestoreStep::HardLink(_, link) => (&mut link.attributes, 0),
            RestoreStep::Leave(attributes) => (attributes, 1),
        };
        if self.stack.iter().rev().nth(own_frames).is_some_and(|parent| parent.is_exposed) {
            privacy::narrow(attributes);
        }
    }

    fn is_inside_given_away(&self) -> bool {
        self.stack.last().is_some_and(|frame| frame.is_given_away)
    }

    /// The users who could swap entries of the current directory.
    fn current_swap_risk(&self) -> EntrySwapRisk {
        self.stack.last().map_or(EntrySwapRisk::SEVERAL, |frame| frame.entry_swap_risk)
    }

    /// Opens or creates a directory. Returns its state, any attributes that it keeps, and the swap risk of its entries.
    fn open_or_create(
        &mut self,
        path: &Path,
        wanted: &Attributes,
        verdict: SelectionVerdict,
        lock: &mut DirectoryLock,
    ) -> io::Result<(DirectoryState, Option<KeptAttributes>, EntrySwapRisk)> {
        let mut action = RestoreAction::Made;
        let destination = match self.inspect(path, None)? {
            DestinationState::Blocked => return Ok((DirectoryState::Blocked, None, EntrySwapRisk::SEVERAL)),
            DestinationState::Taken(destination, existing) if existing.kind == Kind::Directory => {
                return self.open_existing(&destination, wanted, verdict, lock);
            }
            DestinationState::Taken(_, existing) if self.overwrite.keeps_entry(&existing, wanted) => {
                self.report_if_dry_run(RestoreAction::Kept, path);
                let reason = "what has its name is kept, and is not a directory";
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, reason));
            }
            // Keep the link, which may lead to the real data: /home to another disk, /lib to /usr/lib.
            DestinationState::Taken(destination, existing) if existing.kind == Kind::Symlink => {
                let link_target = destination.directory.read_link(destination.name()?)?;
                let reason = format!(
                    "a symbolic link to {} is in the way of a directory: remove the link, or restore to its target",
                    Path::new(&link_target).display()
                );
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, reason));
            }
            DestinationState::Taken(..) if verdict == SelectionVerdict::AncestorOnly => {
                let reason =
                    "a file that is not selected is in the way of a directory: move it aside, or select it too";
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, reason));
            }
            DestinationState::Taken(destination, existing) => {
                self.require_unlocked(Some(&existing), wanted)?;
                action = RestoreAction::Replaced;
                if self.dry_run.is_none() {
                    destination.remove()?;
                }
                Some(destination)
            }
            DestinationState::Free(destination) => {
                self.require_unlocked(None, wanted)?;
                destination
            }
        };

        let is_dry_run = self.report_if_dry_run(action, path);
        match destination {
            Some(destination) if !is_dry_run => {
                let created = destination
                    .directory
                    .create_dir(destination.name()?)
                    .map_err(case_sensitivity::explain_name_collision)?;
                // The marker lets the next restore recognize this directory, although others could have swapped it.
                let could_be_swapped =
                    self.current_swap_risk().for_every_entry != SwapRisk::Nobody || self.is_inside_given_away();
                if self.rights.is_root && could_be_swapped {
                    toctou_guard::mark_unfinished(&*created, &destination.path);
                }
                Ok((DirectoryState::Fresh(created), None, self.current_swap_risk().inside_new_directory()))
            }
            // A dry run creates nothing.
            _ => Ok((DirectoryState::Absent, None, self.current_swap_risk())),
        }
    }

    /// Opens a directory that exists in the target, and decides whether it keeps its attributes. Returns its state, the
    /// attributes that it keeps, if any, and the swap risk of its entries.
    fn open_existing(
        &mut self,
        destination: &EntryDestination,
        wanted: &Attributes,
        verdict: SelectionVerdict,
        lock: &mut DirectoryLock,
    ) -> io::Result<(DirectoryState, Option<KeptAttributes>, EntrySwapRisk)> {
        let path = &destination.path;
        let mut directory = destination.directory.directory(destination.name()?)?;
        let existing = directory.metadata()?;
        let current_attributes = || toctou_guard::read_attributes(&*directory, &existing, &self.rights);

        let swap_risk = self.current_swap_risk().for_entry(&existing);
        let entry_swap_risk =
            if self.rights.is_root { swap_risk.for_entries_of(&*directory, &existing) } else { EntrySwapRisk::NOBODY };
        let policy_keeps =
            toctou_guard::keeps_attributes(self.overwrite, &*directory, &self.rights, (&existing, wanted), path);
        let kept_by_guard = swap_risk.decide_kept_attributes(&*directory, &self.rights, wanted, path, policy_keeps)?;
        let kept_as_ancestor = match verdict {
            SelectionVerdict::AncestorOnly => KeptAttributes::for_ancestor(&*directory, &self.rights, &existing, path),
            SelectionVerdict::Selected | SelectionVerdict::Excluded => None,
        };
        let is_meant_to_stay = policy_keeps || kept_as_ancestor.is_some();
        let mut kept = kept_as_ancestor.or(kept_by_guard);
        if locks::stays_locked(&existing, wanted) {
            *lock = DirectoryLock::Stays(existing.locks);
            let differs =
                kept.is_none() && !toctou_guard::has_wanted_access(&*directory, &self.rights, &existing, wanted);
            kept = Some(KeptAttributes { attributes: None, problem: differs.then_some(locks::LOCKED) });
        } else if existing.locks != 0 && self.dry_run.is_none() {
            *lock = DirectoryLock::Liftable(directory.clone());
            if kept.is_none() {
                lock.lift();
            }
        }
        // A directory that will get the snapshot's permissions must not be more open than those while it is filled.
        match (&kept, &self.dry_run) {
            (None, None) => toctou_guard::restrict_until_finished(&*directory, &self.rights, wanted, path),
            (None, Some(listener)) => {
                if !toctou_guard::has_wanted_access(&*directory, &self.rights, &existing, wanted)
                    || locks::lacks_lock(&existing, wanted)
                {
                    listener.report(RestoreAction::Adjusted, path);
                }
            }
            (Some(_), None) if is_meant_to_stay && !self.protects_entries => {
                toctou_guard::warn_if_exposed(&*directory, &existing, wanted, path)
            }
            (Some(_), _) => {}
        }

        // It must be writable for as long as something is restored into it; root needs no permission.
        if !self.rights.is_root && self.dry_run.is_none() && existing.mode & OWNER_BITS != OWNER_BITS {
            let reopened = current_attributes().and_then(|current_attributes| {
                directory
                    .set_attributes(&Attributes { mode: current_attributes.mode | OWNER_BITS, ..current_attributes })?;
                destination.directory.directory(destination.name()?)
            });
            // If chmod fails, group permissions may still allow writing. Otherwise each file reports an error.
            directory = reopened.unwrap_or(directory);
        }
        Ok((DirectoryState::Existing(directory), kept, entry_swap_risk))
    }

    /// Leaves the current directory, and returns the step that sets its attributes once its files are written. There is
    /// none in a dry run, or if the directory was skipped.
    pub(super) fn leave_directory(&mut self, wanted: Attributes) -> Option<FollowUpStep> {
        let SurveyFrame { path, state, kept_attributes: kept, mut journals, lock, .. } = self.stack.pop()?;
        self.outcome.stale_journals.extend(journals.take_stale());
        let (DirectoryState::Existing(directory) | DirectoryState::Fresh(directory)) = state else { return None };
        if let Some(problem) = kept.as_ref().and_then(|kept| kept.problem) {
            self.outcome.problems.add(&path, problem);
        }
        let attributes = kept.map_or(Some(wanted), |kept| kept.attributes);
        let unlocked = if let DirectoryLock::Lifted(lifted) = lock { Some(lifted) } else { None };
        self.dry_run.is_none().then(|| FollowUpStep::FinishDirectory(directory, path, attributes, unlocked))
    }
}
