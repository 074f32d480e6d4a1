//! Converts between paths and the name components that trees store.

use std::io;

use env::{
    Files,
    files::{Kind, Name},
};
use protocol::{
    codec::blob::Blob,
    path::{Component, OsStr, OsStrExt as _, OsString, OsStringExt as _, Path, PathBuf},
};

use crate::error::RepoError;

/// The number of symbolic links that Linux follows in one path.
pub const LINKS_MAX: usize = 40;

/// The components of an absolute path. `..` is refused: what it means depends on
/// links that only the file system knows.
pub fn components(path: &Path) -> Result<Vec<Blob>, RepoError> {
    let refuse = || RepoError::invalid(format!("{} is not an absolute path without \"..\"", path.display()));
    if !path.is_absolute() {
        return Err(refuse());
    }
    path.components()
        .filter_map(|component| match component {
            Component::RootDir | Component::CurDir => None,
            Component::Normal(name) => Some(Ok(to_blob(name))),
            Component::ParentDir | Component::Prefix(_) => Some(Err(refuse())),
        })
        .collect()
}

/// A name as trees store it.
pub fn to_blob(name: &OsStr) -> Blob {
    Blob(name.as_bytes().to_vec())
}

/// A stored name as the file system takes it.
pub fn to_os_string(name: &Blob) -> OsString {
    OsString::from_vec(name.0.clone())
}

/// A stored name, to find or make something in a directory.
pub fn to_entry_name(name: &Blob) -> io::Result<Name<'_>> {
    Name::new(OsStr::from_bytes(&name.0))
}

/// `directory/name`.
pub fn join(directory: &Path, name: &Blob) -> PathBuf {
    directory.join(OsStr::from_bytes(&name.0))
}

/// The part of `path` below `directory`, which must be one of its ancestors.
pub fn relative_to<'a>(path: &'a Path, directory: &Path) -> &'a Path {
    let rest = path.as_os_str().as_bytes().get(directory.as_os_str().len()..).unwrap_or_default();
    Path::new(OsStr::from_bytes(rest.strip_prefix(b"/").unwrap_or(rest)))
}

/// The directory that stands for a drive in a restored or archived root: `C` for `C:`, and `UNC` for `UNC:`.
pub fn drive_directory(name: &[u8]) -> Option<&[u8]> {
    name.strip_suffix(b":").filter(|drive| matches!(*drive, [b'A'..=b'Z' | b'a'..=b'z'] | b"UNC"))
}

/// A path relative to the root, with its drive replaced by the drive's directory.
pub fn with_drive_directory(relative: &Path) -> PathBuf {
    let mut names = relative.iter();
    let first = names.next().map(|name| drive_directory(name.as_bytes()).map_or(name, OsStr::from_bytes));
    first.into_iter().chain(names).collect()
}

/// An absolute path with the symbolic links among its parents resolved, as far as they can be read. Blocks.
pub fn resolve_parents(files: &dyn Files, path: &Path) -> PathBuf {
    let (Some(parent), Some(last_name)) = (path.parent(), path.file_name()) else { return path.into() };
    let mut remaining_names: Vec<OsString> = parent.iter().rev().map(Into::into).collect();
    let mut resolved = PathBuf::new();
    let mut links_followed = 0;
    while let Some(name) = remaining_names.pop() {
        if name == ".." {
            resolved.pop();
        } else if name != "." {
            resolved.push(name);
            // The limit ends a cycle of links.
            if links_followed < LINKS_MAX
                && files.stat(&resolved).is_ok_and(|metadata| metadata.kind == Kind::Symlink)
                && let Ok(target) = files.open_parent(&resolved).and_then(|(directory, name)| directory.read_link(name))
            {
                links_followed += 1;
                resolved.pop();
                remaining_names.extend(Path::new(&target).iter().rev().map(Into::into));
            }
        }
    }
    resolved.join(last_name)
}
