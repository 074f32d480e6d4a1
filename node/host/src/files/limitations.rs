//! Recognises the errors with which a file system says that it cannot store something.
//!
//! FAT, exFAT, SMB and FUSE use error numbers for this that have their usual meaning on other file systems.

use std::{io, os::fd::BorrowedFd};

use ::env::files::{Limitation, Name};
use rustix::io::Errno;

use super::system;

/// Whether the file system need not follow POSIX, as FAT, SMB and FUSE need not. These are recognised as the file
/// systems without stable inode numbers.
pub fn is_non_posix(fd: BorrowedFd<'_>) -> bool {
    system::has_stable_inodes(fd).is_ok_and(|is_stable| !is_stable)
}

/// Whether an error means that the file system of `fd` lacks the operation.
pub fn is_unsupported(fd: BorrowedFd<'_>, error: Errno) -> bool {
    [Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOSYS].contains(&error) || (error == Errno::PERM && is_non_posix(fd))
}

/// Converts the error of looking up a name. A missing entry stays what it is.
pub fn lookup_error(parent: BorrowedFd<'_>, name: Name<'_>, error: io::Error) -> io::Error {
    let is_about_name = error.kind() != io::ErrorKind::NotFound && is_non_posix(parent);
    if is_about_name { name_error(parent, name, error) } else { error }
}

/// Converts the error of creating an entry under a name.
pub fn name_error(parent: BorrowedFd<'_>, name: Name<'_>, error: impl Into<io::Error>) -> io::Error {
    let error = error.into();
    let breaks_windows_rules = || name.check_windows().is_err() || name.is_reserved_on_windows();
    match Errno::from_io_error(&error) {
        Some(Errno::ILSEQ | Errno::NAMETOOLONG) => Limitation::Name.into(),
        Some(Errno::INVAL | Errno::NOENT) if breaks_windows_rules() && is_non_posix(parent) => Limitation::Name.into(),
        _ => error,
    }
}

/// Converts the error of creating an entry of a type that not every file system has.
pub fn file_type_error(
    parent: BorrowedFd<'_>,
    name: Name<'_>,
    error: impl Into<io::Error>,
    kind: Limitation,
) -> io::Error {
    let error = error.into();
    let is_refused = Errno::from_io_error(&error).is_some_and(|error| is_unsupported(parent, error));
    if is_refused { kind.into() } else { name_error(parent, name, error) }
}
