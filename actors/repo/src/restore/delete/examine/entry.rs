//! The decision on one name of the target.

use std::{io, ops::Bound};

use env::files::{Directory, Kind, Metadata, Name, is_cloud_only};
use protocol::{
    format::manifest::Omissions,
    limits,
    path::{OsStr, OsStrExt as _, Path},
    system::System,
};

use super::{DeletionDecision, DeletionFrame, DeletionPlanner, EnteredSubdirectory, InheritedRules};
use crate::restore::{
    delete::{FileFingerprint, mounts::MAYBE_UNMOUNTED},
    plan::select::SelectionVerdict,
    survey::journals,
    target::destination::{self, EntryDestination},
};

const OTHER_FILE_SYSTEM: &str = "it is another file system";

impl DeletionPlanner {
    /// Decides whether a name in the target is deleted, entered, ignored, or spared: kept although the snapshot lacks
    /// it.
    pub(super) fn decide_entry(&self, frame: &mut DeletionFrame, name: &OsStr) -> io::Result<DeletionDecision> {
        let stored = frame.stored.as_mut().and_then(|stored| stored.entries.get_mut(name)).map(Option::take);
        let is_stored = stored.is_some();
        let mut entry = stored.flatten();

        let relative = frame.relative.join(name);
        let valid_name = Name::new(name)?;
        let path = self.snapshot_path(&relative);
        let rules = &frame.inherited;
        // The cached attributes do not touch a mount that hangs.
        let cached = frame.directory.stat_cached(valid_name)?;
        let is_dir = cached.kind == Kind::Directory;
        let (verdict, is_included) = self.scope.selector.evaluate(&relative, is_dir, rules.is_included);
        let mut later_sources = self.scope.sources.range::<Path, _>((Bound::Included(&*path), Bound::Unbounded));
        let leads_to_source = entry.is_some() && later_sources.next().is_some_and(|source| source.starts_with(&path));
        // The restore replaces neither a directory with anything else, nor a link with a directory.
        let is_obstacle = is_stored
            && (if entry.is_some() { cached.kind == Kind::Symlink } else { is_dir })
            && (rules.source.is_some() && !leads_to_source && !self.scope.may_keep_existing)
            && [verdict, self.scope.selector.evaluate(&relative, !is_dir, rules.is_included).0]
                == [SelectionVerdict::Selected; 2];
        let may_change = verdict != SelectionVerdict::Excluded;
        // Opening a file that is a mount of its own might hang.
        let is_guest_disk =
            may_change && cached.device == rules.device && frame.directory.guest_use(valid_name, &cached).is_some();
        frame.may_hinder_restore |= is_stored && entry.is_some() != is_dir || cached.locks != 0 && may_change;
        frame.may_hinder_restore |= is_guest_disk;
        let aside = destination::replaced_path(&relative);
        if is_obstacle && !frame.names.contains(aside.file_name().unwrap_or_default()) {
            entry = None;
        } else if verdict == SelectionVerdict::Excluded || is_stored && !(entry.is_some() && is_dir) {
            return Ok(DeletionDecision::Ignore);
        }

        let is_mount = is_dir && cached.device != rules.device || self.scope.mount_points.contains(&relative);
        if is_mount && !leads_to_source {
            return Ok(DeletionDecision::Spare(OTHER_FILE_SYSTEM.into()));
        }
        let metadata = frame.directory.stat(valid_name)?;
        if self.scope.data_dirs.protected_path_of(&metadata).is_some() {
            return Ok(DeletionDecision::Spare("it is the data directory in use".into()));
        }

        let mut spare_reason = self.spare_reason_at(rules, &path, is_dir);
        // The snapshot lacks this name. It is deleted only if the backup would have stored it.
        if entry.is_none() {
            let omitted = frame.stored.as_ref().and_then(|stored| stored.omitted_digests.as_ref());
            let reason = if omitted.is_some_and(|omitted| omitted.contains(&Omissions::digest(name.as_bytes()))) {
                Some("the backup excluded it or could not read it")
            } else if metadata.locks != 0 {
                Some("it is locked")
            } else if is_guest_disk {
                Some("a running virtual machine uses it")
            } else if self.scope.backup_rules.is_too_large(&path, &metadata) {
                Some("it exceeds the backup's size limit")
            } else if self.is_journal_of_kept_database(frame, &relative) {
                Some("it is the journal of a database that the restore may keep")
            } else {
                frame.spare_reason
            };
            if let Some(reason) = spare_reason.or(reason.map(String::from)) {
                return Ok(DeletionDecision::Spare(reason));
            }
            if self.files.system() != System::Linux && is_never_stored(&*frame.directory, valid_name, metadata.kind) {
                return Ok(DeletionDecision::Spare(
                    "a backup stores neither cloud-only files nor links of this kind".into(),
                ));
            }
            if !is_dir {
                return Ok(DeletionDecision::Remove(FileFingerprint::of(&metadata)));
            }
            spare_reason = None;
        }

        if self.stack.len() >= limits::TREE_DEPTH_MAX - 1 || path.as_os_str().len() > limits::PATH_BYTES_MAX {
            return Ok(DeletionDecision::Spare("it is nested too deeply to be backed up".into()));
        }
        let directory = frame.directory.directory(valid_name)?;
        // Opening it may have mounted something.
        let Metadata { device, inode, .. } = directory.metadata()?;
        if device != rules.device && !leads_to_source {
            return Ok(DeletionDecision::Spare(OTHER_FILE_SYSTEM.into()));
        }
        if is_mount || device != rules.device {
            if !entry.as_ref().is_some_and(|entry| self.scope.stored_mounts.was_mounted(&path, entry, inode)) {
                return Ok(DeletionDecision::Spare(MAYBE_UNMOUNTED.into()));
            }
            // It only leads to a source. If it is one, the reason ends there.
            spare_reason = spare_reason.or(Some("it is on another file system".into()));
        }

        let inherited = InheritedRules { device, spare_reason, is_included, ..rules.clone() };
        let will_be_removed = entry.is_none() && verdict == SelectionVerdict::Selected;
        Ok(DeletionDecision::Enter(EnteredSubdirectory {
            directory,
            identity: (device, inode),
            inherited,
            entry,
            will_be_removed,
        }))
    }

    /// Whether a name is the journal of a database that may be neither removed nor replaced. Deleting it would lose
    /// transactions.
    fn is_journal_of_kept_database(&self, frame: &DeletionFrame, relative: &Path) -> bool {
        let Some(path) = journals::database_of(relative) else { return false };
        let name = path.file_name().unwrap_or_default();
        let is_stored = frame.stores(name);
        let is_selected =
            || self.scope.selector.evaluate(&path, false, frame.inherited.is_included).0 == SelectionVerdict::Selected;
        let is_restored = is_stored && !self.scope.may_keep_existing && is_selected();
        let is_removed = frame.removed_files.iter().any(|removed| removed.as_bytes() == name.as_bytes());
        let may_be_kept = !is_restored && !is_removed;
        may_be_kept && journals::is_database(&EntryDestination { directory: frame.directory.clone(), path })
    }
}

/// Whether every backup leaves an entry out. Deleting a cloud-only file would delete its only copy from the cloud.
fn is_never_stored(directory: &dyn Directory, name: Name<'_>, kind: Kind) -> bool {
    match kind {
        Kind::File => directory.file(name).is_err_and(|error| is_cloud_only(&error)),
        Kind::Symlink => directory.read_link(name).is_err_and(|error| error.kind() == io::ErrorKind::Unsupported),
        _ => false,
    }
}
