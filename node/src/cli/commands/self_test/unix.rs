//! The test files of Linux and macOS.

pub(super) use std::os::unix::fs::{symlink as link_directory, symlink as symlink_dir, symlink as symlink_file};
use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    path::Path,
};

use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::NamedCheck;

pub(super) const CHECKS: &[NamedCheck] = &[];

const XATTR: &str = if cfg!(target_os = "linux") { "user.self-test" } else { "self-test" };
/// The id of the system's `daemon` or `bin` account.
const OTHER_USER: u32 = 1;

/// Gives a file an unusual mode and an extended attribute.
pub(super) fn add_attributes(path: &Path) -> io::Result<()> {
    setxattr(path, XATTR, b"value", XattrFlags::empty())?;
    fs::set_permissions(path, Permissions::from_mode(0o541))
}

/// The attributes that a restore must reproduce.
pub(super) fn attributes(path: &Path) -> io::Result<(u32, u32, Option<Vec<u8>>)> {
    let metadata = fs::metadata(path)?;
    let mut value = [0_u8; 16];
    let len = getxattr(path, XATTR, &mut value[..]).ok();
    Ok((metadata.mode(), metadata.uid(), len.map(|len| value[..len].to_vec())))
}

/// Lets other users write to a directory.
pub(super) fn share(path: &Path) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(0o777))
}

/// Makes another user the owner.
pub(super) fn give_away(path: &Path) -> io::Result<()> {
    chown(path, Some(OTHER_USER), None)
}
