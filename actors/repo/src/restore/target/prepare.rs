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

use super::{data_dirs::DataDirGuard, destination::Destination, read_only::Unlocked};
use crate::{
    error::RepoError,
    restore::{
        Overwrite, RestoreAction, RestoreOptions,
        attributes::{platform::Platform, privileges::Rights},
        is_begun,
        toctou_guard::{self, EntrySwapRisk, Kept, SwapRisk, Way},
    },
};

/// The reason why a target does not get the snapshot's owner and permissions.
const ANOTHER: &str = "it keeps its owner and permissions, because it was not empty and its path does not end like \
                       that of the restored directory";

/// The target, ready to be restored into.
pub struct Prepared {
    pub rights: Rights,
    /// The open target. `None` in a dry run if it does not exist.
    pub directory: Option<Arc<dyn Directory>>,
    /// The target's metadata before the restore, if it existed.
    pub found: Option<Metadata>,
    /// Whether its parent is world-writable.
    is_anybodys: bool,
    /// The users who could swap the target. `within` covers its entries.
    pub swap_risk: SwapRisk,
    pub within: EntrySwapRisk,
    pub is_empty: bool,
    /// Whether it is empty except for `lost+found`.
    pub is_fresh: bool,
    /// The directories in it that are skipped.
    pub protected: DataDirGuard,
    /// Set if the target is read-only, and was made writable for this restore.
    pub unlocked: Option<Unlocked>,
    /// The directories that were created, outermost first. The last one is the target.
    pub created: Vec<Arc<dyn Directory>>,
}

impl Prepared {
    /// Fails if another user could have created the target, for example in /tmp, to obtain the restored files, unless
    /// that user is its intended owner. Also fails if a shared directory such as /tmp itself would become private.
    pub fn check_owner(
        &self,
        wanted: Option<&Attributes>,
        is_selected: bool,
        options: &RestoreOptions,
        target: &Path,
    ) -> Result<(), RepoError> {
        const SHARED_STICKY: u32 = 0o1002;
        let Some(found) = &self.found else { return Ok(()) };
        let intended_owner = wanted.and_then(|wanted| Some(wanted.owner?.0));
        let is_foreign = ![Some(0), Some(self.rights.own.0), intended_owner].contains(&Some(found.uid));
        let would_become_private = is_selected
            && !self.is_empty
            && !options.overwrite.keeps_all()
            && found.mode & SHARED_STICKY == SHARED_STICKY
            && wanted.is_some_and(|wanted| wanted.mode & SHARED_STICKY != SHARED_STICKY);
        let reason = if self.is_anybodys && is_foreign && !options.trust_directories {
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

    /// Returns the attributes that the target keeps instead of `wanted`, those of the snapshot's directory `from`.
    /// `None` means that it gets `wanted`; root then restricts access before anything is written. `is_selected` is
    /// false if the target only leads to the selected entries.
    pub fn keep(
        &self,
        wanted: &Attributes,
        from: Option<&Path>,
        is_selected: bool,
        options: &RestoreOptions,
        target: &Path,
    ) -> Result<Option<Kept>, RepoError> {
        // This is a dry run, and the target does not exist.
        let Some(held) = self.directory.as_deref() else { return Ok(None) };

        // Changing the owner of an empty directory exposes nothing.
        let swap_risk = if self.is_empty { SwapRisk::Nobody } else { self.swap_risk };
        let found = self.found.as_ref();
        let is_another = found.is_some_and(|found| self.is_another(found, wanted, from, target));
        let stays = found.is_some_and(|found| {
            toctou_guard::keeps_attributes(options.overwrite, held, &self.rights, (found, wanted), target)
        });

        let kept = swap_risk.keep(held, &self.rights, wanted, target, stays || is_another);
        let mut kept = kept.map_err(|error| refused(target, error))?;
        if let Some(kept) = &mut kept
            && is_another
            && !options.overwrite.keeps_all()
        {
            kept.problem = Some(ANOTHER);
        }

        if let Some(found) = found
            && !is_selected
            && let Some(own) =
                Kept::on_the_way(held, &self.rights, found, target).map_err(|error| refused(target, error))?
        {
            kept = Some(own);
        }

        match (&kept, &options.dry_run) {
            (Some(_), None) if stays || !is_selected => {
                if let Some(found) = found {
                    toctou_guard::warn_if_exposed(found, wanted, target);
                }
            }
            (Some(_), _) => {}
            (None, Some(listing)) => {
                let differs = |found| !toctou_guard::has_access_of(held, &self.rights, found, wanted).unwrap_or(false);
                if found.is_some_and(differs) {
                    listing.report(RestoreAction::Adjusted, target);
                }
            }
            (None, None) if self.is_empty => toctou_guard::set_attributes_early(held, &self.rights, wanted),
            (None, None) => toctou_guard::close(held, &self.rights, wanted, target),
        }
        Ok(kept)
    }

    /// Whether a non-empty target seems not to be the restored directory, as when /home/ada is restored into /home. It
    /// counts as the same if its path ends with `from` (/mnt/home/ada), a restore left it unfinished, or its owner and
    /// mode match. This matters only to root. If other users could swap it, `SwapRisk::keep` decides.
    fn is_another(&self, found: &Metadata, wanted: &Attributes, from: Option<&Path>, target: &Path) -> bool {
        let is_safe_from_swaps = self.swap_risk == SwapRisk::Nobody || self.rights.trusts_directories;
        if !self.rights.all || !is_safe_from_swaps || self.is_fresh {
            return false;
        }
        let has_its_path = from.is_some_and(|from| target.ends_with(from.strip_prefix("/").unwrap_or(from)));
        if has_its_path || has_same_owner_and_mode(found, wanted) {
            return false;
        }

        // Any user with write access could forge the marker of an unfinished restore.
        let trusts_marker = self.within.all != SwapRisk::Several;
        let is_unfinished =
            trusts_marker && self.directory.as_deref().is_some_and(|held| toctou_guard::is_begun(held, found, target));
        !is_unfinished
    }

    /// Sets the mode of a newly created target that corresponds to no single directory of the snapshot. It is private,
    /// unless the owners of the restored files are to pass through it.
    pub fn set_own_mode(&self, options: &RestoreOptions) {
        let is_shared = options.open_target && self.rights.all && self.rights.platform.has_owners();
        let mode = if is_shared { 0o755 } else { 0o700 };
        if options.dry_run.is_some() {
            return;
        }
        let Some(held) = self.directory.as_deref() else { return };
        if let Some(found) = held.metadata().ok().filter(is_begun)
            && let Ok(had) = toctou_guard::attributes(held, &found, &self.rights)
        {
            // If it stayed marked as unfinished, the next restore into it would change its owner.
            let _ = held.set_attributes(&Attributes { mode, xattrs: Vec::new(), ..had });
        }
    }
}

fn has_same_owner_and_mode(found: &Metadata, wanted: &Attributes) -> bool {
    found.mode == wanted.mode && wanted.owner.is_none_or(|owner| owner == (found.uid, found.gid))
}

fn refused(target: &Path, error: io::Error) -> RepoError {
    RepoError::invalid(format!("cannot restore to {}", target.display())).because(error)
}

/// Creates the target directory, or checks that the existing one may be used. A dry run creates nothing.
pub fn prepare(
    files: &Arc<dyn Files>,
    target: &Path,
    options: &RestoreOptions,
    platform: Platform,
) -> Result<Prepared, RepoError> {
    let overwrite = options.overwrite;
    let is_dry = options.dry_run.is_some();
    let fail = |error| refused(target, error);
    let protected = DataDirGuard::new(&**files, &options.data_dirs);
    protected.check_target(&**files, target)?;

    let trusts_directories = options.trust_directories;
    // On Windows, files inherit their owner and rights even if an administrator restores them.
    let all = files.may_set_owner() && platform.target != System::Windows;
    let groups = files.own_groups();
    let own_uid = match files.own_user() {
        Some(uid) if !all => uid,
        _ => 0,
    };
    let own = (own_uid, groups.last().copied().unwrap_or(0));
    let assumed = Rights { all, own, groups, modes: true, trusts_directories, platform };

    let Way { mut directory, mut swap_risk, mut within, missing } = match open(&**files, target) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            return Err(RepoError::invalid(format!(
                "{} or one of its parents is not a directory. To restore a single file, give the directory that it goes into",
                target.display()
            )));
        }
        resolved => resolved.map_err(fail)?,
    };

    let mut found = None;
    let mut is_empty = true;
    let mut is_fresh = true;
    let mut unlocked = None;
    let mut created = Vec::new();
    if missing.is_empty() {
        found = Some(directory.metadata().map_err(fail)?);
        // Root needs no permission.
        if !is_dry && !files.may_set_owner() {
            unlocked = Unlocked::new(&directory);
        }
        let names = directory.names().map_err(fail)?;
        is_empty = names.is_empty();
        is_fresh = names.iter().all(|name| name == "lost+found");
        if !is_empty && overwrite == Overwrite::Refuse {
            return Err(RepoError::invalid(format!(
                "{} exists and is not empty: restore to another directory, or use --overwrite to choose how to treat \
                 existing files",
                target.display()
            )));
        }
    } else if is_dry {
        let rights = assumed;
        let directory = None;
        let is_anybodys = false;
        return Ok(Prepared {
            rights,
            directory,
            found,
            is_anybodys,
            swap_risk,
            within,
            is_empty,
            is_fresh,
            protected,
            unlocked,
            created,
        });
    } else {
        for name in &missing {
            let name = Name::new(name).map_err(fail)?;
            let is_target = created.len() + 1 == missing.len();
            let made = if is_target { directory.create_private_dir(name) } else { directory.create_dir(name) };
            directory = made.map_err(fail)?;
            created.push(directory.clone());
        }
        swap_risk = within.all;
        if files.may_set_owner() && swap_risk != SwapRisk::Nobody {
            toctou_guard::begin_at(&*directory, target);
        }
        within = within.made();
    }

    // A dry run cannot create the probe file, so it assumes that new files get the ids of this process.
    let is_anybodys = !is_dry && has_world_writable_parent(&**files, target);
    let rights = if is_dry { assumed } else { probe_rights(assumed, target, &directory).map_err(fail)? };
    let directory = Some(directory);
    Ok(Prepared {
        rights,
        directory,
        found,
        is_anybodys,
        swap_risk,
        within,
        is_empty,
        is_fresh,
        protected,
        unlocked,
        created,
    })
}

/// Whether the target's parent is world-writable.
fn has_world_writable_parent(files: &dyn Files, target: &Path) -> bool {
    const ANYBODY_WRITES: u32 = 0o002;
    let above = files.open_parent(target).and_then(|(above, _)| above.metadata());
    above.is_ok_and(|above| above.mode & ANYBODY_WRITES != 0)
}

/// Opens the target, or its deepest existing ancestor.
fn open(files: &dyn Files, target: &Path) -> io::Result<Way> {
    let link = files.stat(target).ok().filter(|found| found.kind == Kind::Symlink);
    // The link may lead to a disk that is not mounted, so its destination is not created.
    if link.is_some() && files.directory(target).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
        return Err(io::Error::other("it is a symbolic link to a directory that does not exist"));
    }
    if files.may_set_owner() {
        return toctou_guard::resolve(files, target);
    }

    let opened = match (link, target.file_name()) {
        (Some(link), _) if link.uid != 0 && Some(link.uid) != files.own_user() => {
            let reason = "it is a symbolic link that belongs to another user: name the directory to which it leads";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }
        (Some(_), _) | (_, None) => files.directory(target),
        (None, Some(_)) => files.open_parent(target).and_then(|(above, name)| above.directory(name)),
    };

    // A process that cannot change owners needs no guard against swaps.
    let swap_risk = SwapRisk::Nobody;
    let within = EntrySwapRisk::NOBODY;
    let mut missing = Vec::new();
    let mut opened = opened;
    let mut above = target;
    while opened.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
        missing.insert(0, Name::last_of(above)?.as_os().to_owned());
        above = above.parent().ok_or(io::ErrorKind::NotFound)?;
        opened = files.directory(above);
    }
    Ok(Way { directory: opened?, swap_risk, within, missing })
}

/// Corrects the `assumed` rights by creating a file in the target, which shows whether it stores owners and modes.
fn probe_rights(assumed: Rights, target: &Path, directory: &Arc<dyn Directory>) -> io::Result<Rights> {
    // A probe file reveals the owner of new files, and whether the file system supports owners.
    let probe = Destination { directory: directory.clone(), path: target.join("probe") }.temporary();
    probe.clear()?;
    let mut file = probe.create_file()?;
    let made = file.metadata();
    // Some file systems report success for chown but ignore it.
    let mut can_change_owner = |made: &Metadata| {
        let wanted = with_other_owner(made);
        let _ = file.set_attributes(&wanted);
        file.metadata().is_ok_and(|given| wanted.owner == Some((given.uid, given.gid)))
    };
    let all = assumed.all && made.as_ref().is_ok_and(&mut can_change_owner);
    probe.remove()?;
    let made = made?;
    Ok(Rights { all, own: (made.uid, made.gid), modes: is_begun(&made), ..assumed })
}

/// Returns attributes whose owner and group differ from those of `made`.
fn with_other_owner(made: &Metadata) -> Attributes {
    let owner = Some((made.uid ^ 1, made.gid ^ 1));
    Attributes { kind: Kind::File, mode: 0o600, owner, group: None, mtime: made.mtime, xattrs: Vec::new(), flags: 0 }
}
