//! Checks and creates the target directory of a restore.
//!
//! Invariant: a non-empty target is refused unless an overwrite policy is set. The path is resolved once, and root
//! follows only trusted symbolic links (see `toctou_guard`). After that the restore uses the open directory, even if
//! its path changes.

use std::{io, sync::Arc};

use env::{
    Files,
    files::{Attributes, Directory, Kind, Metadata, Name},
};
use protocol::{path::Path, system::System};

use super::{
    data_dirs::DataDirGuard,
    destination::EntryDestination,
    locks::{self, LiftedLock},
    read_only::TemporarilyWritable,
};
use crate::{
    error::RepoError,
    restore::{
        OverwritePolicy, RestoreAction, RestoreOptions,
        attributes::{platform::RestorePlatforms, privileges::RestoreRights},
        has_unfinished_mode,
        toctou_guard::{self, EntrySwapRisk, KeptAttributes, ResolvedPath, SwapRisk},
    },
};

/// The reason why a target does not get the snapshot's owner and permissions.
const UNRELATED_TARGET: &str = "it keeps its owner and permissions, because it was not empty and its path does not end like \
                       that of the restored directory";

/// The target, ready to be restored into.
pub struct PreparedTarget {
    pub rights: RestoreRights,
    /// The open target. `None` in a dry run if it does not exist.
    pub directory: Option<Arc<dyn Directory>>,
    /// The target's metadata before the restore, if it existed.
    pub existing: Option<Metadata>,
    has_world_writable_parent: bool,
    /// The users who could swap the target. `entry_swap_risk` covers its entries.
    pub swap_risk: SwapRisk,
    pub entry_swap_risk: EntrySwapRisk,
    pub is_empty: bool,
    /// Whether it is empty except for `lost+found`.
    pub has_only_lost_found: bool,
    /// The directories in it that are skipped.
    pub data_dir_guard: DataDirGuard,
    /// Set if the target is read-only, and was made writable for this restore.
    pub made_writable: Option<TemporarilyWritable>,
    /// Set if the target is locked, and was unlocked for this restore.
    _unlocked: Option<LiftedLock>,
    /// The directories that were created, outermost first. The last one is the target.
    pub created_directories: Vec<Arc<dyn Directory>>,
}

impl PreparedTarget {
    /// Fails if another user could have created the target, for example in /tmp, to obtain the restored files, unless
    /// that user is its intended owner. Also fails if a shared directory such as /tmp itself would become private.
    pub fn check_owner(
        &self,
        wanted: Option<&Attributes>,
        is_selected: bool,
        options: &RestoreOptions,
        target: &Path,
    ) -> Result<(), RepoError> {
        // These are the sticky bit and write permission for all users.
        const SHARED_STICKY: u32 = 0o1002;
        let Some(existing) = &self.existing else { return Ok(()) };
        let intended_owner = wanted.and_then(|wanted| Some(wanted.owner?.0));
        let is_foreign = ![Some(0), Some(self.rights.own_ids.0), intended_owner].contains(&Some(existing.uid));
        let would_become_private = is_selected
            && !self.is_empty
            && !options.overwrite.keeps_all_existing()
            && existing.mode & SHARED_STICKY == SHARED_STICKY
            && wanted.is_some_and(|wanted| wanted.mode & SHARED_STICKY != SHARED_STICKY);
        let reason = if self.has_world_writable_parent && is_foreign && !options.trust_directories {
            "belongs to another user, and any user could have created it. Restore to a new directory or, if nobody \
             else is working there, add --trust-directories"
        } else if would_become_private {
            "is shared by all users, and the restore would change its permissions: restore to a new directory inside \
             it"
        } else {
            return Ok(());
        };
        Err(RepoError::invalid(format!("{} {reason}", target.display())))
    }

    /// Returns the attributes that the target keeps instead of `wanted`, those of the snapshot's directory
    /// `stored_path`. `None` means that it gets `wanted`; root then restricts access before anything is written.
    /// `is_selected` is false if the target only leads to the selected entries.
    pub fn decide_kept_attributes(
        &self,
        wanted: &Attributes,
        stored_path: Option<&Path>,
        is_selected: bool,
        options: &RestoreOptions,
        target: &Path,
    ) -> Result<Option<KeptAttributes>, RepoError> {
        // This is a dry run, and the target does not exist.
        let Some(directory) = self.directory.as_deref() else { return Ok(None) };

        // Changing the owner of an empty directory exposes nothing.
        let swap_risk = if self.is_empty { SwapRisk::Nobody } else { self.swap_risk };
        let existing = self.existing.as_ref();
        // A target that is not the restored directory, such as /home for /home/ada, must not get its owner.
        let is_unrelated =
            existing.is_some_and(|existing| self.is_unrelated_directory(existing, wanted, stored_path, target));
        let policy_keeps = existing.is_some_and(|existing| {
            toctou_guard::keeps_attributes(options.overwrite, directory, &self.rights, (existing, wanted), target)
        });

        let kept =
            swap_risk.decide_kept_attributes(directory, &self.rights, wanted, target, policy_keeps || is_unrelated);
        let mut kept = kept.map_err(|error| target_error(target, error))?;
        if let Some(kept) = &mut kept
            && is_unrelated
            && !options.overwrite.keeps_all_existing()
        {
            kept.problem = Some(UNRELATED_TARGET);
        }

        if let Some(existing) = existing
            && !is_selected
            && let Some(current) = KeptAttributes::for_ancestor(directory, &self.rights, existing, target)
        {
            kept = Some(current);
        }

        // A target that may be the wrong directory does not stop the restore, but nothing in it may be deleted.
        if options.is_followed_by_deletion && kept.as_ref().is_some_and(|kept| kept.problem.is_some()) {
            return Err(deletion_refusal(target, wanted, is_unrelated));
        }

        match (&kept, &options.dry_run) {
            (Some(_), _) => {}
            (None, Some(listener)) => {
                let differs = |existing| !toctou_guard::has_wanted_access(directory, &self.rights, existing, wanted);
                if existing.is_some_and(|existing| differs(existing) || locks::lacks_lock(existing, wanted)) {
                    listener.report(RestoreAction::Adjusted, target);
                }
            }
            // The restored files must not be exposed while the target is being filled.
            (None, None) if self.is_empty => toctou_guard::set_attributes_early(directory, &self.rights, wanted),
            (None, None) => toctou_guard::restrict_until_finished(directory, &self.rights, wanted, target),
        }
        Ok(kept)
    }

    /// Whether a non-empty target seems not to be the restored directory, as when /home/ada is restored into /home. It
    /// counts as the same if its path ends with `stored_path` (/mnt/home/ada), a restore left it unfinished, or its
    /// owner and mode match. This matters only to root. If other users could swap it,
    /// `SwapRisk::decide_kept_attributes` decides.
    fn is_unrelated_directory(
        &self,
        existing: &Metadata,
        wanted: &Attributes,
        stored_path: Option<&Path>,
        target: &Path,
    ) -> bool {
        let is_safe_from_swaps = self.swap_risk == SwapRisk::Nobody || self.rights.trusts_directories;
        if !self.rights.is_root || !is_safe_from_swaps || self.has_only_lost_found {
            return false;
        }
        let has_its_path = stored_path
            .is_some_and(|stored_path| target.ends_with(stored_path.strip_prefix("/").unwrap_or(stored_path)));
        if has_its_path || has_same_owner_and_mode(existing, wanted) {
            return false;
        }

        // Any user with write access could forge the marker of an unfinished restore.
        let trusts_marker = self.entry_swap_risk.for_every_entry != SwapRisk::Several;
        let is_unfinished = trusts_marker
            && self
                .directory
                .as_deref()
                .is_some_and(|directory| toctou_guard::is_left_unfinished(directory, existing, target));
        !is_unfinished
    }

    /// Sets the mode of a newly created target that corresponds to no single directory of the snapshot. It is private,
    /// unless the owners of the restored files are to pass through it.
    pub fn set_default_mode(&self, options: &RestoreOptions) {
        let is_shared = options.lets_all_enter_target && self.rights.is_root && self.rights.platform.has_owners();
        let mode = if is_shared { 0o755 } else { 0o700 };
        if options.dry_run.is_some() {
            return;
        }
        let Some(directory) = self.directory.as_deref() else { return };
        if let Some(existing) = directory.metadata().ok().filter(has_unfinished_mode)
            && let Ok(current) = toctou_guard::read_attributes(directory, &existing, &self.rights)
        {
            // If it stayed marked as unfinished, the next restore into it would change its owner.
            let _ = directory.set_attributes(&Attributes { mode, xattrs: Vec::new(), ..current });
        }
    }
}

fn has_same_owner_and_mode(existing: &Metadata, wanted: &Attributes) -> bool {
    existing.mode == wanted.mode && wanted.owner.is_none_or(|owner| owner == (existing.uid, existing.gid))
}

fn deletion_refusal(target: &Path, wanted: &Attributes, is_unrelated: bool) -> RepoError {
    let (cause, step) = match wanted.owner {
        Some((uid, gid)) if is_unrelated => (
            "neither its path nor its owner and permissions are those of the restored directory",
            format!("If it is the right directory, give it the owner {uid}:{gid} and the mode {:o}", wanted.mode),
        ),
        _ => (
            "another user could have swapped it for a different directory",
            "If nobody else is working there, add --trust-directories".to_owned(),
        ),
    };
    RepoError::invalid(format!("--delete cannot be used in {}: {cause}. Nothing was changed. {step}", target.display()))
}

fn target_error(target: &Path, error: io::Error) -> RepoError {
    RepoError::invalid(format!("cannot restore to {}", target.display())).because(error)
}

/// Creates the target directory, or checks that the existing one may be used. A dry run creates nothing.
/// `stored_locks` are those that the snapshot has on the target.
pub fn prepare_target(
    files: &Arc<dyn Files>,
    target: &Path,
    options: &RestoreOptions,
    platform: RestorePlatforms,
    stored_locks: u32,
) -> Result<PreparedTarget, RepoError> {
    let overwrite = options.overwrite;
    let is_dry_run = options.dry_run.is_some();
    let to_target_error = |error| target_error(target, error);
    let data_dir_guard = DataDirGuard::new(&**files, &options.data_dirs);
    data_dir_guard.check_target(&**files, target)?;

    let trusts_directories = options.trust_directories;
    // On Windows, files inherit their owner and rights even if an administrator restores them.
    let has_root_privileges = files.may_set_owner() && platform.target != System::Windows;
    let groups = files.own_groups();
    let own_uid = match files.own_user() {
        Some(uid) if !has_root_privileges => uid,
        _ => 0,
    };
    let own_ids = (own_uid, groups.last().copied().unwrap_or(0));
    let assumed_rights = RestoreRights {
        is_root: has_root_privileges,
        own_ids,
        groups,
        target_stores_modes: true,
        trusts_directories,
        platform,
    };

    let ResolvedPath { mut directory, mut swap_risk, mut entry_swap_risk, missing_names: missing } =
        match open_deepest_existing(&**files, target) {
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
                return Err(RepoError::invalid(format!(
                    "{} or one of its parents is not a directory. To restore a single file, give the directory that it goes into",
                    target.display()
                )));
            }
            resolved => resolved.map_err(to_target_error)?,
        };

    let mut existing = None;
    let mut is_empty = true;
    let mut has_only_lost_found = true;
    let mut made_writable = None;
    let mut created = Vec::new();
    let mut unlocked = None;
    let found_locks = directory.metadata().map_or(0, |deepest| deepest.locks);
    if !missing.is_empty() && found_locks & !locks::APPEND_ONLY != 0 {
        return Err(to_target_error(locks::locked_error(locks::IN_LOCKED_DIRECTORY)));
    }
    if missing.is_empty() && found_locks != 0 {
        if !has_root_privileges || found_locks & !stored_locks != 0 {
            return Err(to_target_error(locks::locked_error(locks::LOCKED)));
        }
        if !is_dry_run {
            unlocked = LiftedLock::new(directory.clone()).map_err(to_target_error)?;
        }
    }
    if missing.is_empty() {
        existing = Some(directory.metadata().map_err(to_target_error)?);
        // Root needs no permission.
        if !is_dry_run && !files.may_set_owner() {
            made_writable = TemporarilyWritable::new(&directory);
        }
        let names = directory.names().map_err(to_target_error)?;
        is_empty = names.is_empty();
        has_only_lost_found = names.iter().all(|name| name == "lost+found");
        if !is_empty && overwrite == OverwritePolicy::Refuse {
            return Err(RepoError::invalid(format!(
                "{} exists and is not empty: restore to another directory, or use --overwrite to choose how to treat \
                 existing files",
                target.display()
            )));
        }
    } else if !is_dry_run {
        for name in &missing {
            let name = Name::new(name).map_err(to_target_error)?;
            let is_target = created.len() + 1 == missing.len();
            let new_directory = if is_target { directory.create_private_dir(name) } else { directory.create_dir(name) };
            directory = new_directory.map_err(to_target_error)?;
            created.push(directory.clone());
        }
        swap_risk = entry_swap_risk.for_every_entry;
        if files.may_set_owner() && swap_risk != SwapRisk::Nobody {
            toctou_guard::mark_unfinished(&*directory, target);
        }
        entry_swap_risk = entry_swap_risk.inside_new_directory();
    }

    // A dry run cannot create the probe file, so it assumes that new files get the ids of this process.
    let is_parent_world_writable = !is_dry_run && has_world_writable_parent(&**files, target);
    let rights = if is_dry_run {
        assumed_rights
    } else {
        probe_rights(assumed_rights, target, &directory).map_err(to_target_error)?
    };
    let directory = (missing.is_empty() || !is_dry_run).then_some(directory);
    Ok(PreparedTarget {
        rights,
        directory,
        existing,
        has_world_writable_parent: is_parent_world_writable,
        swap_risk,
        entry_swap_risk,
        is_empty,
        has_only_lost_found,
        data_dir_guard,
        made_writable,
        _unlocked: unlocked,
        created_directories: created,
    })
}

/// Whether the target's parent is world-writable.
fn has_world_writable_parent(files: &dyn Files, target: &Path) -> bool {
    const ANYBODY_WRITES: u32 = 0o002;
    let parent = files.open_parent(target).and_then(|(parent, _)| parent.metadata());
    parent.is_ok_and(|parent| parent.mode & ANYBODY_WRITES != 0)
}

/// Opens an existing directory as a restore opens its target, so that root follows no link that a user may have placed.
pub fn open_trusted_directory(files: &dyn Files, path: &Path) -> io::Result<Arc<dyn Directory>> {
    let resolved = open_deepest_existing(files, path)?;
    if resolved.missing_names.is_empty() { Ok(resolved.directory) } else { Err(io::ErrorKind::NotFound.into()) }
}

/// Opens the target, or its deepest existing ancestor.
fn open_deepest_existing(files: &dyn Files, target: &Path) -> io::Result<ResolvedPath> {
    let link = files.stat(target).ok().filter(|metadata| metadata.kind == Kind::Symlink);
    // The link may lead to a disk that is not mounted, so its destination is not created.
    if link.is_some() && files.directory(target).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
        return Err(io::Error::other("it is a symbolic link to a directory that does not exist"));
    }
    if files.may_set_owner() {
        return toctou_guard::resolve_trusted(files, target);
    }

    let opened = match (link, target.file_name()) {
        (Some(link), _) if link.uid != 0 && Some(link.uid) != files.own_user() => {
            let reason = "it is a symbolic link that belongs to another user: name the directory to which it leads";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }
        (Some(_), _) | (_, None) => files.directory(target),
        (None, Some(_)) => files.open_parent(target).and_then(|(ancestor, name)| ancestor.directory(name)),
    };

    // A process that cannot change owners needs no guard against swaps.
    let swap_risk = SwapRisk::Nobody;
    let entry_swap_risk = EntrySwapRisk::NOBODY;
    // Walk up to the first ancestor that exists, and collect the names that must be created below it.
    let mut missing = Vec::new();
    let mut opened = opened;
    let mut ancestor = target;
    while opened.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
        missing.insert(0, Name::last_of(ancestor)?.as_os().to_owned());
        ancestor = ancestor.parent().ok_or(io::ErrorKind::NotFound)?;
        opened = files.directory(ancestor);
    }
    Ok(ResolvedPath { directory: opened?, swap_risk, entry_swap_risk, missing_names: missing })
}

/// Corrects the `assumed` rights by creating a file in the target, which shows whether it stores owners and modes.
fn probe_rights(assumed: RestoreRights, target: &Path, directory: &Arc<dyn Directory>) -> io::Result<RestoreRights> {
    // A probe file reveals the owner of new files, and whether the file system supports owners.
    let probe = EntryDestination { directory: directory.clone(), path: target.join("probe") }.temporary();
    probe.remove_if_present()?;
    let mut file = probe.create_file()?;
    let created = file.metadata();
    // Some file systems report success for chown but ignore it.
    let mut can_change_owner = |created: &Metadata| {
        let wanted = with_other_owner(created);
        let _ = file.set_attributes(&wanted);
        file.metadata().is_ok_and(|after_chown| wanted.owner == Some((after_chown.uid, after_chown.gid)))
    };
    let has_root_privileges = assumed.is_root && created.as_ref().is_ok_and(&mut can_change_owner);
    probe.remove()?;
    let created = created?;
    Ok(RestoreRights {
        is_root: has_root_privileges,
        own_ids: (created.uid, created.gid),
        target_stores_modes: has_unfinished_mode(&created),
        ..assumed
    })
}

/// Returns attributes whose owner and group differ from those of `created`.
fn with_other_owner(created: &Metadata) -> Attributes {
    let owner = Some((created.uid ^ 1, created.gid ^ 1));
    Attributes { kind: Kind::File, mode: 0o600, owner, group: None, mtime: created.mtime, xattrs: Vec::new(), flags: 0 }
}
