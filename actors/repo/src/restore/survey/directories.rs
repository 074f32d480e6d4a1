//! The survey of directories: opens or creates each one, and tracks who could swap its entries.
//!
//! Invariant: a directory that only leads to the selected entries gets attributes only if a restore has created it.

use std::io;

use env::files::{Attributes, Kind};
use protocol::path::{Path, PathBuf};

use super::{DirectoryFrame, DirectoryState, Inspection, Survey, journals::Journals};
use crate::restore::{
    RestoreAction,
    plan::select::Verdict,
    steps::After,
    target::{
        case_sensitivity::{self, CaseSensitivity},
        destination::Destination,
        read_only::OWNER_BITS,
    },
    toctou_guard::{self, EntrySwapRisk, Kept, SwapRisk},
};

impl Survey {
    /// Enters a directory. If it cannot be opened or created, its subtree is skipped.
    pub(super) fn enter(&mut self, path: PathBuf, wanted: &Attributes, verdict: Verdict) {
        let (state, kept, entry_swap_risk) = self.open_or_create(&path, wanted, verdict).unwrap_or_else(|error| {
            self.outcome.failed(&path, &error, "nothing in it was restored: ");
            (DirectoryState::Blocked, None, EntrySwapRisk::SEVERAL)
        });
        if !matches!(state, DirectoryState::Blocked) {
            self.outcome.directories += 1;
            self.progress.directories.add(1);
        }

        let is_given_away = self.is_given_away()
            || matches!(state, DirectoryState::Found(_)) && kept.is_none() && self.rights.gives_away(wanted);
        self.stack.push(DirectoryFrame {
            path,
            state,
            kept,
            case_sensitivity: CaseSensitivity::default(),
            journals: Journals::default(),
            within: entry_swap_risk,
            is_given_away,
        });
    }

    fn is_given_away(&self) -> bool {
        self.stack.last().is_some_and(|frame| frame.is_given_away)
    }

    /// The users who could swap entries of the current directory.
    fn swap_risk_here(&self) -> EntrySwapRisk {
        self.stack.last().map_or(EntrySwapRisk::SEVERAL, |frame| frame.within)
    }

    /// Opens or creates a directory. Returns its state, any attributes that it keeps, and the swap risk of its entries.
    fn open_or_create(
        &mut self,
        path: &Path,
        wanted: &Attributes,
        verdict: Verdict,
    ) -> io::Result<(DirectoryState, Option<Kept>, EntrySwapRisk)> {
        let mut action = RestoreAction::Made;
        let destination = match self.inspect(path, None)? {
            Inspection::Blocked => return Ok((DirectoryState::Blocked, None, EntrySwapRisk::SEVERAL)),
            Inspection::Taken(destination, existing) if existing.kind == Kind::Directory => {
                return self.open_existing(&destination, wanted, verdict);
            }
            Inspection::Taken(_, existing) if self.overwrite.keeps(&existing, wanted) => {
                self.report_if_dry_run(RestoreAction::Kept, path);
                let reason = "what has its name is kept, and is not a directory";
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, reason));
            }
            // Keep the link, which may lead to the real data: /home to another disk, /lib to /usr/lib.
            Inspection::Taken(destination, existing) if existing.kind == Kind::Symlink => {
                let link_target = destination.directory.read_link(destination.name()?)?;
                let reason = format!(
                    "a symbolic link to {} is in the way of a directory: remove the link, or restore to its target",
                    Path::new(&link_target).display()
                );
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, reason));
            }
            Inspection::Taken(destination, _) => {
                action = RestoreAction::Replaced;
                if self.dry_run.is_none() {
                    destination.remove()?;
                }
                Some(destination)
            }
            Inspection::Free(destination) => destination,
        };

        match destination {
            Some(destination) if !self.report_if_dry_run(action, path) => {
                let created =
                    destination.directory.create_dir(destination.name()?).map_err(case_sensitivity::explain)?;
                // The marker lets the next restore recognize this directory, although others could have swapped it.
                let could_be_swapped = self.swap_risk_here().all != SwapRisk::Nobody || self.is_given_away();
                if self.rights.all && could_be_swapped {
                    toctou_guard::begin_at(&*created, &destination.path);
                }
                Ok((DirectoryState::Made(created), None, self.swap_risk_here().made()))
            }
            _ => Ok((DirectoryState::Absent, None, self.swap_risk_here())),
        }
    }

    /// Opens a directory that exists in the target, and decides whether it keeps its attributes. Returns its state, the
    /// attributes that it keeps, if any, and the swap risk of its entries.
    fn open_existing(
        &mut self,
        destination: &Destination,
        wanted: &Attributes,
        verdict: Verdict,
    ) -> io::Result<(DirectoryState, Option<Kept>, EntrySwapRisk)> {
        let path = &destination.path;
        let mut directory = destination.directory.directory(destination.name()?)?;
        let existing = directory.metadata()?;
        let current_attributes = || toctou_guard::attributes(&*directory, &existing, &self.rights);

        let swap_risk = self.swap_risk_here().of(&existing);
        let entry_swap_risk =
            if self.rights.all { swap_risk.within(&*directory, &existing) } else { EntrySwapRisk::NOBODY };
        let policy_keeps =
            toctou_guard::keeps_attributes(self.overwrite, &*directory, &self.rights, (&existing, wanted), path);
        let kept_by_guard = swap_risk.keep(&*directory, &self.rights, wanted, path, policy_keeps)?;
        let kept_as_ancestor = match verdict {
            Verdict::Way => Kept::on_the_way(&*directory, &self.rights, &existing, path)?,
            Verdict::In | Verdict::Out => None,
        };
        let is_meant_to_stay = policy_keeps || kept_as_ancestor.is_some();
        let kept = kept_as_ancestor.or(kept_by_guard);
        match (&kept, &self.dry_run) {
            (None, None) => toctou_guard::close(&*directory, &self.rights, wanted, path),
            (None, Some(listener)) => {
                if !toctou_guard::has_access_of(&*directory, &self.rights, &existing, wanted).unwrap_or(false) {
                    listener.report(RestoreAction::Adjusted, path);
                }
            }
            (Some(_), None) if is_meant_to_stay => toctou_guard::warn_if_exposed(&existing, wanted, path),
            (Some(_), _) => {}
        }

        // It must be writable for as long as something is restored into it; root needs no permission.
        if !self.rights.all && self.dry_run.is_none() && existing.mode & OWNER_BITS != OWNER_BITS {
            let reopened = current_attributes().and_then(|current_attributes| {
                directory
                    .set_attributes(&Attributes { mode: current_attributes.mode | OWNER_BITS, ..current_attributes })?;
                destination.directory.directory(destination.name()?)
            });
            // If chmod fails, group permissions may still allow writing. Otherwise each file reports an error.
            directory = reopened.unwrap_or(directory);
        }
        Ok((DirectoryState::Found(directory), kept, entry_swap_risk))
    }

    /// Leaves the current directory, and returns the step that sets its attributes once its files are written.
    pub(super) fn leave(&mut self, wanted: Attributes) -> Option<After> {
        let DirectoryFrame { path, state, kept, mut journals, .. } = self.stack.pop()?;
        self.outcome.stale_journals.extend(journals.take_stale());
        let (DirectoryState::Found(directory) | DirectoryState::Made(directory)) = state else { return None };
        if let Some(problem) = kept.as_ref().and_then(|kept| kept.problem) {
            self.outcome.problems.add(&path, problem);
        }
        self.dry_run.is_none().then(|| After::Leave(directory, path, kept.map_or(wanted, |kept| kept.attributes)))
    }
}
