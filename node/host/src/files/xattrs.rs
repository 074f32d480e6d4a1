//! Extended attributes: POSIX ACLs and capabilities among them.
//!
//! Invariant: a file system without attributes has none, which is no error. One that cannot be read or set costs no other.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use ::env::files::{
    AttributeFailure, AttributeKind, Kind, Limitation, UnsupportedMetadata, Xattr, is_access_list, is_preserved_xattr,
};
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
/// The attributes that decide who has access, which are asked for by name if the attributes cannot be listed.
const ACCESS_CONTROL_NAMES: [&[u8]; 7] = [
    b"security.NTACL",
    b"security.SMACK64",
    b"security.capability",
    b"security.selinux",
    b"system.nfs4_acl",
    b"system.posix_acl_access",
    b"system.posix_acl_default",
];

/// Reads the extended attributes, sorted by name, and returns the gravest failure with them. It stays within
/// `XATTRS_BYTES_MAX`, because a file system may allow any amount.
pub fn read(inode: &InodeFd<'_>) -> (Vec<Xattr>, Option<AttributeFailure>) {
    let mut failures = Vec::new();
    let listing = with_growing_buffer(|buffer| inode.list_xattrs(buffer));
    let names: BTreeSet<&[u8]> = match &listing {
        // Some kernels list a label twice. In this order, labels and ACLs are the first to get the space.
        Ok(list) => list.split(|byte| *byte == 0).collect(),
        // A file system that cannot list attributes may still have ACLs.
        Err(error) => {
            failures.extend(listing_failure(*error));
            BTreeSet::from(ACCESS_CONTROL_NAMES)
        }
    };

    let mut xattrs = Vec::new();
    let mut total_bytes = 0;
    for name in names.into_iter().filter(|name| !name.is_empty() && !SKIPPED_XATTRS.contains(name)) {
        let stored_name = [XATTR_PREFIX, name].concat();
        let attribute = AttributeKind::of_xattr(&stored_name);
        match with_growing_buffer(|buffer| inode.get_xattr(name, buffer)) {
            // It may have been removed after the listing.
            Err(error) if is_absent(error) => {}
            // Some file systems answer in this way for a name that they do not know.
            Err(Errno::INVAL) if listing.is_err() => {}
            Err(error) => failures.push(attribute.failure(error)),
            Ok(value) => {
                let xattr = Xattr { name: Blob(stored_name), value: Blob(value) };
                if total_bytes + xattr.len() > limits::XATTRS_BYTES_MAX {
                    failures.push(attribute.failure(io::ErrorKind::FileTooLarge));
                    break;
                }
                total_bytes += xattr.len();
                xattrs.push(xattr);
            }
        }
    }
    (xattrs, failures.into_iter().min_by_key(|failure| (!failure.is_error(), failure.attribute)))
}

/// The loss that a failed listing causes. There is none if the file system has no list to give.
fn listing_failure(error: Errno) -> Option<AttributeFailure> {
    if is_absent(error) || error == Errno::INVAL {
        return None;
    }
    // There may be more names than fit into the longest list.
    let is_too_long = [Errno::TOOBIG, Errno::RANGE].contains(&error);
    let error: io::Error = if is_too_long { io::ErrorKind::FileTooLarge.into() } else { error.into() };
    Some(AttributeKind::Xattr.failure(error))
}

/// Whether an error of a read means that there is nothing to read.
fn is_absent(error: Errno) -> bool {
    // macOS refuses the calls for a type of file that has no attributes, and for those that only the system may see.
    let is_withheld = cfg!(target_os = "macos") && [Errno::PERM, Errno::ACCESS].contains(&error);
    is_withheld || [NO_XATTR, Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOSYS].contains(&error)
}

/// The name that this system uses for a stored attribute.
fn host_name(stored: &Blob) -> rustix::io::Result<&[u8]> {
    stored.0.strip_prefix(XATTR_PREFIX).filter(|name| !SKIPPED_XATTRS.contains(name)).ok_or(Errno::NOTSUP)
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

/// Replaces a file's attributes, and records in `unsupported` those that it cannot. The caller must set the mode
/// afterwards, because this may add the owner's write permission.
pub fn write(inode: &InodeFd<'_>, kind: Kind, wanted: &[Xattr], unsupported: &mut UnsupportedMetadata) {
    let (current, read_failure) = read(inode);
    // The file may have inherited an ACL, which then stays.
    if let Some(failure) = read_failure.filter(|failure| failure.attribute == AttributeKind::AccessControl) {
        unsupported.add(Limitation::Failed(failure));
    }
    let mut current: BTreeMap<Blob, Blob> = current.into_iter().map(|xattr| (xattr.name, xattr.value)).collect();
    let failed = |name: &Blob, error: Errno| Limitation::Failed(AttributeKind::of_xattr(&name.0).failure(error));
    for xattr @ Xattr { name, value } in wanted {
        if current.remove(name).is_some_and(|current_value| current_value == *value) {
            continue;
        }
        if let Err(error) = with_write_permission(inode, || inode.set_xattr(host_name(name)?, &value.0)) {
            if is_unsupported(kind, xattr, error) {
                unsupported.attribute.get_or_insert_with(|| format!("the extended attribute {name:?}"));
            } else if is_access_list(xattr) && [Errno::NOTSUP, Errno::NOSYS].contains(&error) {
                unsupported.add(Limitation::AccessList);
            } else {
                unsupported.add(failed(name, error));
            }
        }
    }
    for name in current.into_keys().filter(|name| !is_preserved_xattr(name)) {
        match with_write_permission(inode, || inode.remove_xattr(host_name(&name)?)) {
            // A label that the system itself keeps is not for us to take away.
            Ok(()) | Err(NO_XATTR | Errno::NOTSUP | Errno::PERM | Errno::ACCESS) => {}
            Err(error) => unsupported.add(failed(&name, error)),
        }
    }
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
