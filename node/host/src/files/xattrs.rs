//! Extended attributes: POSIX ACLs and capabilities among them.
//!
//! Invariant: attributes that are unsupported or hidden from this process are read as absent, without an error.

use std::{collections::BTreeMap, io};

use ::env::files::{Kind, Limitation, UnsupportedMetadata, Xattr, is_access_list, is_preserved_xattr};
use protocol::{codec::blob::Blob, limits};
use rustix::io::Errno;

use super::{
    attributes::InodeFd,
    system::{NO_XATTR, SKIPPED_XATTRS, XATTR_PREFIX},
};

/// A buffer size that fits most names and values. Files without attributes need no allocation.
const SMALL_BUFFER_BYTES: usize = 1 << 10;
/// The longest list of names, and the longest value, that Linux hands out.
const LARGE_BUFFER_BYTES: usize = 64 << 10;

/// Reads all extended attributes, sorted by name. Fails if they exceed `XATTRS_BYTES_MAX`, because a file system may
/// allow any amount.
pub fn read(inode: &InodeFd<'_>) -> io::Result<Vec<Xattr>> {
    let names = match with_growing_buffer(|buffer| inode.list_xattrs(buffer)) {
        Err(Errno::NOTSUP | Errno::NOSYS) => return Ok(Vec::new()),
        // macOS refuses the call for a type of file that has no attributes.
        Err(Errno::PERM) if cfg!(target_os = "macos") => return Ok(Vec::new()),
        // More names than fit into the longest list.
        Err(Errno::TOOBIG | Errno::RANGE) => return Err(too_large_error()),
        names => names?,
    };
    let mut xattrs: Vec<Xattr> = Vec::new();
    let mut total_bytes = 0;
    for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty() && !SKIPPED_XATTRS.contains(name)) {
        match with_growing_buffer(|buffer| inode.get_xattr(name, buffer)) {
            // The attribute was removed after the listing, or is hidden from this process.
            Err(NO_XATTR | Errno::NOTSUP | Errno::PERM | Errno::ACCESS) => {}
            value => {
                let xattr = Xattr { name: Blob([XATTR_PREFIX, name].concat()), value: Blob(value?) };
                total_bytes += xattr.len();
                if total_bytes > limits::XATTRS_BYTES_MAX {
                    return Err(too_large_error());
                }
                xattrs.push(xattr);
            }
        }
    }
    xattrs.sort_unstable();
    // Some kernels list a label twice.
    xattrs.dedup_by(|a, b| a.name == b.name);
    Ok(xattrs)
}

/// The name that this system uses for a stored attribute.
fn host_name(stored: &Blob) -> rustix::io::Result<&[u8]> {
    stored.0.strip_prefix(XATTR_PREFIX).filter(|name| !SKIPPED_XATTRS.contains(name)).ok_or(Errno::NOTSUP)
}

fn too_large_error() -> io::Error {
    io::Error::new(
        io::ErrorKind::FileTooLarge,
        format!("the extended attributes exceed {} bytes", limits::XATTRS_BYTES_MAX),
    )
}

fn with_growing_buffer(mut read: impl FnMut(&mut [u8]) -> rustix::io::Result<usize>) -> rustix::io::Result<Vec<u8>> {
    let mut small = [0; SMALL_BUFFER_BYTES];
    match read(&mut small) {
        Err(Errno::RANGE) => {}
        len => return len.map(|len| small[..len].to_vec()),
    }
    let mut large = vec![0; LARGE_BUFFER_BYTES];
    let len = read(&mut large)?;
    large.truncate(len);
    Ok(large)
}

/// Replaces a file's attributes. Tries all of them and returns the first failure. The caller must set the mode
/// afterwards, because this may add the owner's write permission.
///
/// An attribute that can never be stored there is no failure. It is recorded in `unsupported`.
pub fn write(
    inode: &InodeFd<'_>,
    kind: Kind,
    wanted: &[Xattr],
    unsupported: &mut UnsupportedMetadata,
) -> io::Result<()> {
    let current = read(inode)?;
    let mut current: BTreeMap<Blob, Blob> = current.into_iter().map(|xattr| (xattr.name, xattr.value)).collect();
    let mut first_failure = None;
    let mut is_acl_unsupported = false;
    for xattr @ Xattr { name, value } in wanted {
        if current.remove(name).is_some_and(|current_value| current_value == *value) {
            continue;
        }
        if let Err(error) = with_write_permission(inode, || inode.set_xattr(host_name(name)?, &value.0)) {
            if is_unsupported(kind, xattr, error) {
                unsupported.attribute.get_or_insert_with(|| format!("the extended attribute {name:?}"));
            } else if is_access_list(xattr) && [Errno::NOTSUP, Errno::NOSYS].contains(&error) {
                is_acl_unsupported = true;
            } else {
                first_failure.get_or_insert_with(|| set_error(name, error));
            }
        }
    }
    for name in current.into_keys().filter(|name| !is_preserved_xattr(name)) {
        match with_write_permission(inode, || inode.remove_xattr(host_name(&name)?)) {
            // A label that the system itself keeps is not for us to take away.
            Ok(()) | Err(NO_XATTR | Errno::NOTSUP | Errno::PERM | Errno::ACCESS) => {}
            Err(error) => {
                first_failure.get_or_insert_with(|| set_error(&name, error));
            }
        }
    }
    if is_acl_unsupported {
        unsupported.limitations.push(Limitation::AccessList);
    }
    first_failure.map_or(Ok(()), Err)
}

/// Whether an error means that neither privileges nor free space would let this kind of file have the attribute.
fn is_unsupported(kind: Kind, xattr: &Xattr, error: Errno) -> bool {
    match error {
        // The loss of an ACL is a failure, because it changes who has access.
        _ if is_access_list(xattr) => kind == Kind::Symlink,
        Errno::NOTSUP | Errno::NOSYS | Errno::RANGE | Errno::TOOBIG => true,
        Errno::PERM => xattr.name.0.starts_with(b"user.") && !matches!(kind, Kind::File | Kind::Directory),
        _ => false,
    }
}

/// Runs `change`, and again with the owner's write permission if it is denied. Linux requires that permission for
/// `user.*` attributes, and a file lacks it if it is read-only or has just received a read-only ACL.
fn with_write_permission(inode: &InodeFd<'_>, change: impl Fn() -> rustix::io::Result<()>) -> rustix::io::Result<()> {
    match change() {
        Err(Errno::ACCESS) if inode.allow_owner_write().is_ok() => change(),
        done => done,
    }
}

fn set_error(name: &Blob, error: Errno) -> io::Error {
    let cause = io::Error::from(error);
    io::Error::new(cause.kind(), format!("its extended attribute {name:?} cannot be set: {cause}"))
}
