//! The destination of a restored entry: its path, the temporary names beside it, and the handling of an existing file.
//!
//! Invariant: an existing file is replaced by one rename, once its replacement is complete. An inode with unrelated
//! hard links is never modified. Attributes are set through a handle to the inspected or created inode, never by name.

use std::{io, sync::Arc};

use env::files::{
    Attributes, Directory, Handle, Kind, Metadata, Name, SourceFile, TargetFile, Xattr, is_preserved_xattr,
};
use protocol::{
    codec::blob::Blob,
    path::{OsStrExt as _, OsString, Path, PathBuf},
};

use super::{
    case_sensitivity,
    locks::{self, LiftedLock},
};
use crate::restore::attributes::privileges::RestoreRights;

/// Longest name of most file systems, in bytes.
const NAME_MAX: usize = 255;
const TEMP_PREFIX: &str = ".nuthatch-restore-";
const GROUP_OR_OTHERS_WRITE: u32 = 0o022;
const GROUP_WRITES: u32 = 0o020;

/// An entry in an open directory.
#[derive(Clone)]
pub struct EntryDestination {
    pub directory: Arc<dyn Directory>,
    /// Only the last component is used for access, because the full path may resolve elsewhere by now.
    pub path: PathBuf,
}

impl EntryDestination {
    pub fn name(&self) -> io::Result<Name<'_>> {
        Name::last_of(&self.path)
    }

    fn sibling(&self, path: PathBuf) -> Self {
        Self { directory: self.directory.clone(), path }
    }

    /// The temporary name for this entry. It is deterministic, so that the next restore finds the leftovers of a
    /// killed one.
    pub fn temporary(&self) -> Self {
        self.sibling(temporary_path(&self.path))
    }

    /// The destination for a file that could be restored only in part.
    pub fn for_damaged_copy(&self) -> Self {
        self.sibling(damaged_copy_path(&self.path))
    }

    /// Returns the entry's metadata, or `None` if it does not exist.
    pub fn stat(&self) -> io::Result<Option<Metadata>> {
        match self.directory.stat(self.name()?) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            result => result.map(Some),
        }
    }

    /// Opens a handle to the entry, and fails unless it has the identity `expected`.
    pub fn open_verified(&self, expected: InodeIdentity) -> io::Result<Box<dyn Handle>> {
        let handle = self.directory.open_handle(self.name()?)?;
        if InodeIdentity::of(&handle.metadata()?) != expected {
            return Err(replaced_error());
        }
        Ok(handle)
    }

    /// Like `open_verified`, but also compares mode, group, length and mtime. An attacker could delete the file, have
    /// its inode number reused, and move the new file here.
    pub fn open_unchanged(&self, existing: &Metadata) -> io::Result<Box<dyn Handle>> {
        let attributes_of = |metadata: &Metadata| (metadata.mode, metadata.gid, metadata.len, metadata.mtime);
        let handle = self.open_verified(InodeIdentity::of(existing))?;
        if attributes_of(&handle.metadata()?) == attributes_of(existing) {
            return Ok(handle);
        }
        // For a second after a read, Linux's SMB driver can give the current time as that of a file that it once wrote.
        handle.refresh();
        if attributes_of(&handle.metadata()?) == attributes_of(existing) { Ok(handle) } else { Err(replaced_error()) }
    }

    /// Whether the existing entry has the `wanted` attributes.
    pub fn has_attributes(&self, rights: &RestoreRights, existing: &Metadata, wanted: &Attributes) -> io::Result<bool> {
        Ok(has_attributes(&*self.open_unchanged(existing)?, rights, existing, wanted))
    }

    /// Unlocks the existing entry until the result is dropped, or fails if its lock must stay.
    pub fn unlock(&self, existing: &Metadata, wanted: &Attributes) -> io::Result<Option<LiftedLock>> {
        if existing.locks == 0 {
            return Ok(None);
        }
        if locks::stays_locked(existing, wanted) {
            return Err(locks::locked_error(locks::LOCKED));
        }
        LiftedLock::new(self.open_verified(InodeIdentity::of(existing))?.into())
    }

    /// Fails if the directory that is in the way has entries.
    pub fn require_empty_directory(&self) -> io::Result<()> {
        if self.directory.directory(self.name()?)?.names()?.is_empty() {
            return Ok(());
        }
        Err(explain_non_empty_directory(io::ErrorKind::DirectoryNotEmpty.into()))
    }

    pub fn open(&self) -> io::Result<Box<dyn SourceFile>> {
        self.directory.file(self.name()?)
    }

    pub fn create_file(&self) -> io::Result<Box<dyn TargetFile>> {
        self.directory.create_file(self.name()?).map_err(case_sensitivity::explain_name_collision)
    }

    /// Removes a file, link or empty directory.
    pub fn remove(&self) -> io::Result<()> {
        self.directory.remove(self.name()?)
    }

    /// Removes the temporary file of an earlier restore, if there is one.
    pub fn remove_if_present(&self) -> io::Result<()> {
        match self.remove() {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Renames the entry within its directory.
    pub fn rename(&self, to: &Self) -> io::Result<()> {
        self.directory.rename(self.name()?, to.name()?)
    }

    /// Like `rename`, but fails if `to` exists.
    pub fn rename_if_free(&self, to: &Self) -> io::Result<()> {
        self.directory.rename_new(self.name()?, to.name()?).map_err(case_sensitivity::explain_name_collision)
    }
}

fn replaced_error() -> io::Error {
    io::Error::other("it was replaced during the restore")
}

/// Identifies an inode. It includes the owner and kind because inode numbers are reused after deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InodeIdentity {
    device: u64,
    inode: u64,
    owner: u32,
    kind: Kind,
}

impl InodeIdentity {
    pub fn of(metadata: &Metadata) -> Self {
        Self { device: metadata.device, inode: metadata.inode, owner: metadata.uid, kind: metadata.kind }
    }
}

fn temporary_path(path: &Path) -> PathBuf {
    // Hash only the name: the directory may be mounted elsewhere when the restore is resumed.
    let name = path.file_name().unwrap_or_default();
    path.with_file_name(format!("{TEMP_PREFIX}{}", short_hash(Path::new(name))))
}

/// The name under which a restore leaves the part of a file that it could read.
pub fn damaged_copy_path(path: &Path) -> PathBuf {
    with_suffix(path, ".nuthatch-damaged")
}

/// The name under which an entry that was in the way waits for its deletion.
pub fn replaced_path(path: &Path) -> PathBuf {
    with_suffix(path, ".nuthatch-replaced")
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let name = path.file_name().unwrap_or_default();
    if name.len() + suffix.len() > NAME_MAX {
        return path.with_file_name(format!("{}{suffix}", short_hash(path)));
    }
    let mut longer = OsString::from(name);
    longer.push(suffix);
    path.with_file_name(longer)
}

/// Hashes a path to 16 hexadecimal digits.
pub fn short_hash(path: &Path) -> String {
    blake3::hash(path.as_os_str().as_bytes()).to_hex()[..16].into()
}

/// Creates an entry with `create`, replacing the existing entry of kind `existing_kind`, if any.
pub fn create_or_replace<T>(
    destination: &EntryDestination,
    existing_kind: Option<Kind>,
    create: impl FnOnce(&EntryDestination) -> io::Result<T>,
) -> io::Result<T> {
    match existing_kind {
        None => create(destination),
        Some(Kind::Directory) => {
            // A rename cannot put another kind of entry in place of a directory.
            destination.remove().map_err(explain_non_empty_directory)?;
            create(destination)
        }
        Some(_) => {
            // The existing entry stays until its replacement is complete.
            let temporary = destination.temporary();
            temporary.remove_if_present()?;
            let created = create(&temporary).and_then(|created| temporary.rename(destination).map(|()| created));
            if created.is_err() {
                // A leftover temporary file is harmless.
                let _ = temporary.remove();
            }
            created
        }
    }
}

/// Fails if a file would replace a device node. An image does not replace a symbolic link either, because LVM and udev
/// name devices by links.
pub fn check_not_device(existing: &Metadata, is_image: bool) -> io::Result<()> {
    let reason = match existing.kind {
        Kind::BlockDevice => "a block device has its name",
        Kind::Symlink if is_image => "a link that may lead to a block device has its name",
        // Device number 0 is no device, but the mark of a deleted file in an overlay.
        Kind::CharDevice if existing.rdev != 0 => {
            return Err(io::Error::other("a device has its name, and is never replaced by a file"));
        }
        _ => return Ok(()),
    };
    Err(io::Error::other(format!(
        "{reason}, and is never replaced by a file. To write the file to that device, run `nuthatch restore \
         SNAPSHOT:PATH DEVICE`"
    )))
}

/// Adds advice to the error for a non-empty directory that cannot be replaced.
pub fn explain_non_empty_directory(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::DirectoryNotEmpty => io::Error::new(
            error.kind(),
            "a non-empty directory is in the way: remove it, or restore to another directory",
        ),
        _ => error,
    }
}

/// Returns the metadata of a path relative to `directory`, without following symbolic links.
pub fn stat_below(directory: Arc<dyn Directory>, below: &Path) -> io::Result<Metadata> {
    let (parent, name) = open_parent_below(directory, below)?;
    parent.stat(name)
}

/// Opens the parent of such a path, and returns it with the last name.
pub fn open_parent_below(
    mut directory: Arc<dyn Directory>,
    below: &Path,
) -> io::Result<(Arc<dyn Directory>, Name<'_>)> {
    if let Some(parents) = below.parent() {
        for name in parents {
            directory = directory.directory(Name::new(name)?)?;
        }
    }
    Ok((directory, Name::last_of(below)?))
}

/// Whether `handle`, whose metadata is `existing`, is known to have the `wanted` attributes.
pub fn has_attributes(handle: &dyn Handle, rights: &RestoreRights, existing: &Metadata, wanted: &Attributes) -> bool {
    let lacks_group = wanted.group.is_some_and(|gid| gid != existing.gid && rights.is_in_group(gid));
    // The restoring user owns the entry and is in the wanted group, so the group can still be corrected.
    if lacks_group && existing.uid == rights.own_ids.0 {
        return false;
    }

    // An entry that stays in another group is meant to have narrower group permissions.
    let wanted = wanted.for_group(existing.gid);
    let has_mode = wanted.kind == Kind::Symlink || existing.mode == wanted.mode;
    let has_owner = wanted.owner.is_none_or(|owner| owner == (existing.uid, existing.gid));
    if !has_mode || !has_owner || existing.mtime != wanted.mtime {
        return false;
    }
    let is_wanted = |name: &Blob| wanted.xattrs.iter().any(|xattr| xattr.name == *name);
    // Attributes that this process cannot set, or that a restore leaves in place, are no difference.
    let is_compared = |xattr: &&Xattr| {
        rights.may_set_xattr(&xattr.name) && (!is_preserved_xattr(&xattr.name) || is_wanted(&xattr.name))
    };
    handle.visible_xattrs().is_ok_and(|xattrs| xattrs.iter().filter(is_compared).eq(&wanted.xattrs))
}

/// Whether a file has unexpected hard links or is foreign, and so must not be changed in place. A user who can rename
/// entries could have moved any file here, and would gain access to it.
pub fn is_unsafe_in_place(existing: &Metadata, wanted: &Attributes, links: u64) -> bool {
    has_unexpected_links(existing, links) || is_writable_by_outsiders(existing, wanted)
}

/// Whether a file has more names than the `links` that it had in the snapshot.
pub fn has_unexpected_links(existing: &Metadata, links: u64) -> bool {
    existing.links > links.max(1)
}

/// Whether the file's owner, group or mode grants write access that `wanted` does not. Such a user may have it open or
/// memory-mapped and write to it at any time, so its content is never reused.
pub fn is_writable_by_outsiders(existing: &Metadata, wanted: &Attributes) -> bool {
    wanted.owner.is_some_and(|(owner, group)| {
        let others_write = existing.mode & !wanted.mode & GROUP_OR_OTHERS_WRITE != 0;
        let other_group_writes = group != existing.gid && existing.mode & GROUP_WRITES != 0;
        owner != existing.uid || others_write || other_group_writes
    })
}

/// Sets attributes where they differ.
pub fn set_attributes_if_different(
    handle: &dyn Handle,
    rights: &RestoreRights,
    existing: &Metadata,
    wanted: &Attributes,
) -> io::Result<()> {
    if has_attributes(handle, rights, existing, wanted) { Ok(()) } else { handle.set_attributes(wanted) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_beside_a_file_fit_the_file_system() {
        assert_eq!(damaged_copy_path("/a/b".as_ref()), Path::new("/a/b.nuthatch-damaged"));
        let long = PathBuf::from(format!("/a/{}", "x".repeat(255)));
        for path in [damaged_copy_path(&long), temporary_path(&long)] {
            assert_eq!(path.parent(), Some(Path::new("/a")));
            assert!(path.file_name().unwrap().len() <= NAME_MAX);
        }
        assert!(damaged_copy_path(&long).to_string_lossy().ends_with(".nuthatch-damaged"));
        assert_ne!(temporary_path("/a/b".as_ref()), temporary_path("/a/c".as_ref()));
    }
}
