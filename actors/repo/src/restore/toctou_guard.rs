//! Guards a root restore against directory and symlink swaps by other users (TOCTOU).
//!
//! If other users can rename entries, a directory may not be the one that its path suggests, and a symbolic link may
//! lead anywhere.
//!
//! Invariant: the owner or permissions of an existing directory change only if no user who would benefit could have
//! swapped it, or with `--trust-directories`. A symbolic link in the target's path is followed only if root owns it and
//! no other user could have placed it.

use std::{collections::VecDeque, io, sync::Arc};

use env::{
    Files,
    files::{
        Attributes, Directory, FileTime, Kind, Metadata, Name, UNFINISHED_DIRECTORY_MODE, Xattr, access_list,
        is_access_list,
    },
};
use protocol::{
    codec::blob::Blob,
    path::{Component, OsStrExt as _, OsString, Path, PathBuf},
};

use super::{OverwritePolicy, attributes::privileges::RestoreRights, target::destination};

/// The reason why a directory does not get the snapshot's owner and permissions.
const MAY_BE_SWAPPED: &str = "its content was restored, but it keeps its owner and permissions, because another user could \
                       have swapped it for a different directory. If nobody else is working there, restore again with \
                       --trust-directories";
/// The reason why nothing is restored into a directory.
const TOO_PERMISSIVE: &str = "it is open to more users than in the snapshot, and another user could have swapped it for a \
                    different directory. If nobody else is working there, restore again with --trust-directories";
/// The limit on symbolic links in one path resolution, as in Linux.
const LINKS_MAX: usize = 40;

/// The non-root users who could swap an entry or one of its ancestors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SwapRisk {
    Nobody,
    One(u32),
    Several,
}

/// The non-root users who could swap the entries of a directory.
#[derive(Debug, Clone, Copy)]
pub struct EntrySwapRisk {
    /// The risk that applies to every entry.
    pub for_every_entry: SwapRisk,
    /// Whether other users can create entries and swap their own, as in /tmp.
    is_sticky: bool,
}

impl EntrySwapRisk {
    /// Only root can swap entries.
    pub const NOBODY: Self = Self { for_every_entry: SwapRisk::Nobody, is_sticky: false };
    /// The worst case, also assumed if the risk is unknown.
    pub const SEVERAL: Self = Self { for_every_entry: SwapRisk::Several, is_sticky: false };

    /// The risk inside a subdirectory that this process creates.
    pub fn inside_new_directory(self) -> Self {
        Self { is_sticky: false, ..self }
    }

    /// The risk for an existing entry.
    pub fn for_entry(self, existing: &Metadata) -> SwapRisk {
        if self.is_sticky { self.for_every_entry.with_user(existing.uid) } else { self.for_every_entry }
    }
}

impl SwapRisk {
    fn with_user(self, user: u32) -> Self {
        match self {
            _ if user == 0 => self,
            Self::Nobody => Self::One(user),
            Self::One(other) if other == user => self,
            _ => Self::Several,
        }
    }

    /// The risk inside `directory`, whose own risk is `self`. Call it before `restrict_until_finished` restricts the
    /// directory.
    pub fn for_entries_of(self, directory: &dyn Directory, existing: &Metadata) -> EntrySwapRisk {
        const STICKY: u32 = 0o1000;
        // In a shared directory, others can swap every entry, unless the sticky bit restricts them to their own.
        match (existing.is_writable_by_others(|| directory.xattrs()), existing.mode & STICKY != 0) {
            (true, false) => EntrySwapRisk::SEVERAL,
            (sticky, _) => EntrySwapRisk { for_every_entry: self.with_user(existing.uid), is_sticky: sticky },
        }
    }

    /// Returns the attributes that a directory keeps because `must_stay` is set or it may have been swapped, or
    /// `None` if it gets `wanted`. Fails if keeping them would expose the restored files to other users.
    pub fn decide_kept_attributes(
        self,
        directory: &dyn Directory,
        rights: &RestoreRights,
        wanted: &Attributes,
        path: &Path,
        must_stay: bool,
    ) -> io::Result<Option<KeptAttributes>> {
        let existing = directory.metadata()?;
        let keep_current = |problem| {
            Ok(Some(KeptAttributes { attributes: read_attributes(directory, &existing, rights).ok(), problem }))
        };
        // A user could rename another directory to this path, so that root opens it up or hands it over to them.
        let is_guarded = rights.is_root && !rights.trusts_directories && self != Self::Nobody;
        let owner = match wanted.owner {
            Some((owner, _)) if is_guarded => owner,
            _ => return if must_stay { keep_current(None) } else { Ok(None) },
        };

        let only_owner_can_swap = self == Self::One(existing.uid) && owner == existing.uid;
        // Its owner could forge the marker, so it counts only on a directory of this process.
        let is_own_unfinished = super::has_unfinished_mode(&existing) && existing.uid == rights.own_ids.0;
        let is_swap_harmless = only_owner_can_swap
            || has_wanted_access(directory, rights, &existing, wanted)
            || is_own_unfinished && has_unfinished_marker(directory, path);
        if is_swap_harmless {
            return if must_stay { keep_current(None) } else { Ok(None) };
        }

        // A different owner is always refused. Wider permissions are accepted if the directory is to stay as it is.
        if owner != existing.uid {
            let reason = format!(
                "it belongs to user {}, but to user {owner} in the snapshot, and another user could have swapped it \
                 for a different directory. If nobody else is working there, restore again with --trust-directories",
                existing.uid
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }
        let is_more_permissive = existing.mode & !wanted.mode & 0o077 != 0;
        if !must_stay && is_more_permissive {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, TOO_PERMISSIVE));
        }
        keep_current((!must_stay).then_some(MAY_BE_SWAPPED))
    }
}

/// Whether a directory has the `wanted` attributes, except for its mtime, which follows its entries.
pub fn has_wanted_access(
    directory: &dyn Directory,
    rights: &RestoreRights,
    existing: &Metadata,
    wanted: &Attributes,
) -> bool {
    destination::has_attributes(directory, rights, &Metadata { mtime: wanted.mtime, ..existing.clone() }, wanted)
}

/// As root, sets the attributes of an empty directory before it is filled. Errors are reported when the attributes are
/// set again at the end.
pub fn set_attributes_early(directory: &dyn Directory, rights: &RestoreRights, wanted: &Attributes) {
    if rights.is_root
        && let Ok(existing) = directory.metadata()
    {
        let _ = destination::set_attributes_if_different(
            directory,
            rights,
            &existing,
            &Attributes { mtime: existing.mtime, ..wanted.clone() },
        );
    }
}

/// Removes group and other permissions that `wanted` lacks, before the directory is filled, and marks it as unfinished.
/// Additional permissions and a new owner are set only at the end, because that owner could otherwise swap root's
/// directories for their own during the restore.
pub fn restrict_until_finished(directory: &dyn Directory, rights: &RestoreRights, wanted: &Attributes, path: &Path) {
    // Errors are reported when the final attributes are set.
    let Ok(existing) = directory.metadata() else { return };
    if !rights.is_root {
        return;
    }
    let Some((uid, gid)) = wanted.owner else { return };
    if has_wanted_access(directory, rights, &existing, wanted) {
        return;
    }

    let Ok(mut current) = read_attributes(directory, &existing, rights) else { return };
    let owner = if existing.uid == uid { uid } else { rights.own_ids.0 };
    let mut mode = existing.mode & (wanted.mode | !0o077);
    if existing.gid != gid || access_list(&current.xattrs) != access_list(&wanted.xattrs) {
        // The group bits apply to a different group, or are the mask of a different ACL.
        mode &= !0o070;
    }
    current.xattrs.retain(|xattr| xattr.name.0 != UNFINISHED_XATTR);
    current.xattrs.push(unfinished_marker(path));
    let _ = directory.set_attributes(&Attributes { mode, owner: Some((owner, existing.gid)), ..current });
}

/// Whether the overwrite policy keeps a directory's attributes. It never does if a restore left it unfinished.
pub fn keeps_attributes(
    overwrite: OverwritePolicy,
    directory: &dyn Directory,
    rights: &RestoreRights,
    (existing, wanted): (&Metadata, &Attributes),
    path: &Path,
) -> bool {
    overwrite.keeps_entry(existing, wanted) && !(rights.is_root && has_unfinished_marker(directory, path))
}

/// Whether a directory that was private in the snapshot lets others in. Files often rely on their directory for that
/// protection.
pub fn is_exposed(directory: &dyn Directory, existing: &Metadata, wanted: &Attributes) -> bool {
    const OTHERS_ENTER: u32 = 0o001;
    const GROUP_ENTERS: u32 = 0o010;
    // The group bits may apply to a different group, or be the mask of a different ACL.
    let wanted_group = wanted.owner.map(|(_, gid)| gid).or(wanted.group);
    let has_other_group = wanted_group.is_some_and(|gid| gid != existing.gid);
    let has_other_acl =
        || directory.visible_xattrs().is_ok_and(|xattrs| access_list(&xattrs) != access_list(&wanted.xattrs));
    let has_wider_mode = existing.mode & !wanted.mode & (GROUP_ENTERS | OTHERS_ENTER) != 0;
    wanted.mode & OTHERS_ENTER == 0
        && (has_wider_mode || existing.mode & GROUP_ENTERS != 0 && (has_other_group || has_other_acl()))
}

/// Warns of such a directory, where the restore does not make its entries private instead.
pub fn warn_if_exposed(directory: &dyn Directory, existing: &Metadata, wanted: &Attributes, path: &Path) {
    if is_exposed(directory, existing, wanted) {
        tracing::warn!(
            "{} is more open than it was in the snapshot: other users may be able to read the restored files",
            path.display()
        );
    }
}

/// The attributes that a directory keeps instead of the snapshot's.
pub struct KeptAttributes {
    /// `None` if they cannot be read, and so must not be set again.
    pub attributes: Option<Attributes>,
    /// The problem to report, if any.
    pub problem: Option<&'static str>,
}

impl KeptAttributes {
    /// Whether keeping them loses a POSIX ACL of `wanted`, which the user has not asked for.
    pub fn loses_access_list(&self, wanted: &Attributes) -> bool {
        let is_present = |list: &Xattr| self.attributes.as_ref().is_some_and(|kept| kept.xattrs.contains(list));
        self.problem.is_some() && wanted.xattrs.iter().any(|xattr| is_access_list(xattr) && !is_present(xattr))
    }

    /// The attributes of an existing directory that only leads to the selected entries. `None` if a restore has left it
    /// unfinished, so that it gets those of the snapshot.
    pub fn for_ancestor(
        directory: &dyn Directory,
        rights: &RestoreRights,
        existing: &Metadata,
        path: &Path,
    ) -> Option<Self> {
        if super::has_unfinished_mode(existing) || rights.is_root && has_unfinished_marker(directory, path) {
            return None;
        }
        Some(Self { attributes: read_attributes(directory, existing, rights).ok(), problem: None })
    }
}

/// Reads the current attributes of a directory.
pub fn read_attributes(
    directory: &dyn Directory,
    existing: &Metadata,
    rights: &RestoreRights,
) -> io::Result<Attributes> {
    let owner = rights.is_root.then_some((existing.uid, existing.gid));
    Ok(Attributes {
        kind: existing.kind,
        mode: existing.mode,
        owner,
        group: None,
        mtime: existing.mtime,
        xattrs: directory.visible_xattrs()?,
        flags: 0,
    })
}

/// Hashes the normalized path.
fn path_hash(path: &Path) -> String {
    destination::short_hash(&path.components().collect::<PathBuf>())
}

/// The extended attribute that marks an unfinished directory with the hash of its path, to detect swaps. The owner
/// could forge it, so the swap check trusts it only on directories that this process owns.
pub const UNFINISHED_XATTR: &[u8] = b"user.nuthatch.begun";

fn unfinished_marker(path: &Path) -> Xattr {
    Xattr { name: Blob(UNFINISHED_XATTR.to_vec()), value: Blob(path_hash(path).into()) }
}

/// Marks a new directory as unfinished at `path`.
pub fn mark_unfinished(directory: &dyn Directory, path: &Path) {
    let mtime = FileTime { secs: 0, nanos: 0 };
    let xattrs = vec![unfinished_marker(path)];
    // Without the marker, the next restore refuses to change the directory's owner.
    let _ = directory.set_attributes(&Attributes {
        kind: Kind::Directory,
        mode: UNFINISHED_DIRECTORY_MODE,
        owner: None,
        group: None,
        mtime,
        xattrs,
        flags: 0,
    });
}

/// Whether the directory's mode or marker shows that a restore left it unfinished.
pub fn is_left_unfinished(directory: &dyn Directory, existing: &Metadata, path: &Path) -> bool {
    super::has_unfinished_mode(existing) || has_unfinished_marker(directory, path)
}

/// Whether the directory has the `UNFINISHED_XATTR` marker for this path.
fn has_unfinished_marker(directory: &dyn Directory, path: &Path) -> bool {
    directory.visible_xattrs().is_ok_and(|xattrs| xattrs.contains(&unfinished_marker(path)))
}

/// A path, resolved as far as it exists.
pub struct ResolvedPath {
    /// The deepest existing directory.
    pub directory: Arc<dyn Directory>,
    /// The users who could swap its entries.
    pub entry_swap_risk: EntrySwapRisk,
    /// The users who could swap the directory itself.
    pub swap_risk: SwapRisk,
    /// The remaining components, which do not exist.
    pub missing_names: Vec<OsString>,
}

/// Resolves an absolute path one component at a time, refusing untrusted symbolic links.
pub fn resolve_trusted(files: &dyn Files, path: &Path) -> io::Result<ResolvedPath> {
    resolve_up_to(files, path, None)
}

/// Like [`resolve_trusted`], for the path of a block device. The device's name is then the only one in `missing_names`, and
/// `swap_risk` is its own.
pub fn resolve_device(files: &dyn Files, path: &Path) -> io::Result<ResolvedPath> {
    resolve_up_to(files, path, Some(Kind::BlockDevice))
}

/// Opens a path one component at a time, and tracks which users could have swapped each directory. Only symbolic links
/// that nobody but root could have placed are followed. A last component of the kind `last_kind` is not opened.
fn resolve_up_to(files: &dyn Files, path: &Path, last_kind: Option<Kind>) -> io::Result<ResolvedPath> {
    let mut stack: Vec<(Arc<dyn Directory>, SwapRisk, EntrySwapRisk)> = Vec::new();
    let mut names = split_components(path);
    let mut links_followed = 0;
    let mut resolved = PathBuf::new();
    loop {
        let Some((directory, swap_risk, entry_swap_risk)) = stack.last().cloned() else {
            let root = files.directory("/".as_ref())?;
            let entry_swap_risk = SwapRisk::Nobody.for_entries_of(&*root, &root.metadata()?);
            stack.push((root, SwapRisk::Nobody, entry_swap_risk));
            continue;
        };

        let Some(name) = names.pop_front() else {
            return Ok(ResolvedPath { directory, entry_swap_risk, swap_risk, missing_names: Vec::new() });
        };
        match name.as_bytes() {
            b"/" => {
                stack.truncate(1);
                resolved = PathBuf::from("/");
                continue;
            }
            b".." => {
                stack.truncate((stack.len() - 1).max(1));
                resolved.pop();
                continue;
            }
            _ => {}
        }

        let metadata = match directory.stat(Name::new(&name)?) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                names.push_front(name);
                return Ok(ResolvedPath { directory, entry_swap_risk, swap_risk, missing_names: names.into() });
            }
            metadata => metadata?,
        };
        if names.is_empty() && last_kind == Some(metadata.kind) {
            return Ok(ResolvedPath {
                directory,
                entry_swap_risk,
                swap_risk: entry_swap_risk.for_entry(&metadata),
                missing_names: vec![name],
            });
        }
        if metadata.kind != Kind::Symlink {
            let child = directory.directory(Name::new(&name)?)?;
            let metadata = child.metadata()?;
            let swap_risk = entry_swap_risk.for_entry(&metadata);
            let entry_swap_risk = swap_risk.for_entries_of(&*child, &metadata);
            stack.push((child, swap_risk, entry_swap_risk));
            resolved.push(name);
            continue;
        }

        let is_trusted_link =
            metadata.uid == 0 && !entry_swap_risk.is_sticky && entry_swap_risk.for_every_entry == SwapRisk::Nobody;
        if !is_trusted_link {
            let reason = format!(
                "{} is a symbolic link that a user other than root could have created: restore to the link's target \
                 instead",
                resolved.join(name).display()
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }
        links_followed += 1;
        if links_followed > LINKS_MAX {
            return Err(io::Error::other("it has too many levels of symbolic links"));
        }

        // The link's target takes its place in the remaining names.
        let mut link_target = split_components(Path::new(&directory.read_link(Name::new(&name)?)?));
        link_target.append(&mut names);
        names = link_target;
    }
}

/// Splits a path into components; the root is `/`.
fn split_components(path: &Path) -> VecDeque<OsString> {
    path.components().filter(|name| *name != Component::CurDir).map(|name| name.as_os_str().to_owned()).collect()
}
