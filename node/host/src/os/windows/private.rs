//! Private files and directories on Windows.
//!
//! Invariant: they get their protected DACL in the call that creates them, because a handle that another user opens
//! keeps its rights. Any user can create directories in `ProgramData`, so the machine's data directory is checked.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    os::windows::ffi::OsStrExt as _,
    path::Path,
};

pub(crate) use node_sys::windows::file::try_lock;
use node_sys::windows::{
    file::{self, FILE_GENERIC_READ, FILE_GENERIC_WRITE, FILE_LIST_DIRECTORY, Mode, READ_CONTROL, WRITE_DAC},
    file_info,
    security::{self, Descriptor},
};

use super::{is_elevated, open, own_sid, retry_while_in_use, system_data_dir};
use crate::windows_formats::{
    acl::{self, Acl, Sid},
    reparse,
};

/// The owner and DACL of a file. If they cannot be read, the file counts as open to everyone.
pub(crate) fn acl_of(file: &File) -> Acl {
    Acl::parse(&security::descriptor_of(file).unwrap_or_default())
}

/// A descriptor that admits only SYSTEM, Administrators and `user`, and inherits nothing.
pub(crate) fn private_descriptor(user: Option<&Sid>) -> io::Result<Descriptor> {
    let user = user.map(|sid| format!("(A;OICI;FA;;;{sid})")).unwrap_or_default();
    Descriptor::from_sddl(&format!("D:P(A;OICI;FA;;;SY)(A;OICI;FA;;;BA){user}"))
}

/// The private descriptor for an entry of a directory. An elevated process admits a user only in that user's own
/// directory, so that it neither locks the user out nor lets unelevated programs change the service's files.
fn descriptor_in(directory: &File) -> io::Result<Descriptor> {
    let acl = acl_of(directory);
    let own = own_sid().filter(|own| !is_elevated() || acl.holders(acl::MODIFY).contains(own));
    let is_owners = !acl.owner.is_administrative() && acl.sole_writer().is_some();
    private_descriptor(own.or(is_owners.then_some(&acl.owner)))
}

/// Opens the parent of a path, and returns it with the last name.
fn open_parent(path: &Path) -> io::Result<(File, Vec<u16>)> {
    let path = std::path::absolute(path)?;
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(ErrorKind::NotFound)?;
    // A colon would name a stream, which has the access rights of its file.
    if name.as_encoded_bytes().contains(&b':') {
        return Err(ErrorKind::InvalidFilename.into());
    }
    Ok((open(parent, READ_CONTROL)?, name.encode_wide().collect()))
}

fn open_no_follow(path: &Path, access: u32) -> io::Result<File> {
    let (parent, name) = open_parent(path)?;
    file::open(Some(&parent), &name, access, Mode::Open)
}

/// Creates a private directory and its missing parents. One that exists keeps its rights, unless it is the machine's
/// data directory.
pub fn private_dir(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let system = system_data_dir();
    if path.ancestors().any(|above| above.components().as_path().as_os_str().eq_ignore_ascii_case(&system)) {
        claim_system_dir(&system)?;
    }
    create_dirs(&path)
}

fn create_dirs(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    path.parent().map(create_dirs).transpose()?;
    let (parent, name) = open_parent(path)?;
    match file::open(Some(&parent), &name, 0, Mode::CreateDirectory(Some(&descriptor_in(&parent)?))) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        made => made.and_then(|_| file::flush_directory(&parent)),
    }
}

/// Creates or protects the machine's data directory, and fails if an ordinary user has planted it or an entry in it.
fn claim_system_dir(path: &Path) -> io::Result<()> {
    let refuse = |reason: String| Err(io::Error::new(ErrorKind::PermissionDenied, reason));
    if !is_elevated() {
        return refuse(format!("only administrators can use {}: run the terminal as administrator", path.display()));
    }
    let check_owner = |file: &File, path: &Path| match acl_of(file).owner {
        owner if owner.is_administrative() || is_own(&owner) => Ok(()),
        owner => refuse(format!(
            "{} belongs to the user {owner}, who could control the backups through it: remove it or, if you trust its \
             content, run takeown /a /f on it",
            path.display()
        )),
    };
    create_dirs(path)?;
    check_owner(&open_no_follow(path, READ_CONTROL)?, path)?;
    let directory = open(path, READ_CONTROL | WRITE_DAC | FILE_LIST_DIRECTORY)?;
    check_owner(&directory, path)?;
    let acl = acl_of(&directory);
    if acl.audience().into_iter().all(is_own) {
        return Ok(());
    }
    if acl.sole_writer().is_some() {
        // Explorer adds the account of an administrator who opens the directory.
        return private_descriptor(None)?.protect(&directory);
    }
    // It was created by hand, and has inherited every user's right to add files.
    let check_entries = || {
        fs::read_dir(path)?.try_for_each(|entry| {
            let path = entry?.path();
            check_owner(&open_no_follow(&path, READ_CONTROL)?, &path)
        })
    };
    // The first check keeps failing until the entry is gone. The second finds one that was added in between.
    check_entries()?;
    private_descriptor(None)?.protect(&directory)?;
    check_entries()
}

/// Makes Administrators own what an elevated process creates, as is the default of Windows.
///
/// Git Bash and Cygwin make it the user's account instead, and the service trusts no file that such an account owns.
pub fn reset_default_owner() {
    if is_elevated() {
        // `check_service_owns` reports the consequence of a failure.
        let _ = security::create_as_administrators();
    }
}

/// Fails if the service would refuse a path because of its owner, even if that is the current user.
pub fn check_service_owns(path: &Path) -> io::Result<()> {
    let owner = acl_of(&open(path, READ_CONTROL)?).owner;
    // Wine has a single account, which owns every file and runs the services too.
    if owner.is_administrative() || node_sys::windows::system::is_wine() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "it belongs to the user {owner} and not to Administrators: if you trust its content, run takeown /a /r /f \"{}\"",
        path.display()
    )))
}

fn is_own(sid: &Sid) -> bool {
    own_sid() == Some(sid)
}

/// Makes the names in a directory durable.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    file::flush_directory(&open(path, 0)?)
}

/// Creates a new file that no other user can read.
pub fn create_private_file(path: &Path) -> io::Result<File> {
    let (parent, name) = open_parent(path)?;
    file::open(Some(&parent), &name, FILE_GENERIC_WRITE, Mode::CreateFile(Some(&descriptor_in(&parent)?)))
}

/// Closes an existing directory to other users, if its file system has access rights.
pub fn make_dir_private(path: &Path) -> io::Result<()> {
    if is_private(path)? {
        return Ok(());
    }
    let directory = open(path, READ_CONTROL | WRITE_DAC | FILE_LIST_DIRECTORY)?;
    match descriptor_in(&directory)?.protect(&directory) {
        Err(error) if file::is_unsupported(&error) => Ok(()),
        protected => protected,
    }
}

/// Does nothing, because a temporary file inherits the rights of its directory.
pub fn make_readable(_: &File) -> io::Result<()> {
    Ok(())
}

/// Whether only administrators and this user have access.
pub fn is_private(path: &Path) -> io::Result<bool> {
    Ok(acl_of(&open(path, READ_CONTROL)?).audience().into_iter().all(is_own))
}

/// The command with which the user can make a file private.
pub fn make_private_command(shown_path: &str) -> String {
    let user = own_sid().map(|sid| format!(" *{sid}:F")).unwrap_or_default();
    format!("icacls \"{shown_path}\" /inheritance:r /grant:r *S-1-5-18:F{user}")
}

/// Fails if anyone but administrators and this user can change a canonical path, or replace a directory above it.
pub fn check_trusted(path: &Path) -> io::Result<()> {
    for checked in path.ancestors() {
        let rights = match checked.parent() {
            _ if checked == path => acl::MODIFY,
            Some(_) => acl::REPLACE,
            // A root cannot be renamed, although data drives grant that right to all users.
            None => acl::REPLACE_ENTRIES,
        };
        let acl = acl_of(&open(checked, READ_CONTROL)?);
        if let Some(other) = acl.holders(rights).into_iter().find(|sid| !is_own(sid)) {
            return Err(io::Error::other(format!(
                "users other than administrators ({other}) can change {}: make Administrators its owner, and remove \
                 the others' write access",
                checked.display()
            )));
        }
    }
    Ok(())
}

/// Opens a private file for reading and writing, and creates it if it is missing. A link is not followed.
pub(crate) fn open_or_create(path: &Path) -> io::Result<File> {
    let (parent, name) = open_parent(path)?;
    let access = FILE_GENERIC_READ | FILE_GENERIC_WRITE;
    file::open(Some(&parent), &name, access, Mode::OpenOrCreate(&descriptor_in(&parent)?))
}

/// Opens a file for writing, or returns `None` unless it is a regular file with a single link.
pub(crate) fn open_plain_file(path: &Path, create: bool) -> io::Result<Option<File>> {
    let file = if create { open_or_create(path)? } else { open_no_follow(path, FILE_GENERIC_WRITE)? };
    Ok(is_plain_file(&file)?.then_some(file))
}

/// Whether a path is a regular file that cannot be a link to another user's.
pub(crate) fn is_own_file(path: &Path) -> io::Result<bool> {
    is_plain_file(&open_no_follow(path, 0)?)
}

fn is_plain_file(file: &File) -> io::Result<bool> {
    let basic = file_info::basic(file)?;
    Ok(!basic.has(file_info::DIRECTORY) && !reparse::is_link(basic.tag) && file_info::size(file)?.links == 1)
}

/// Writes and flushes a new private file at `temporary`, and renames it over `target`.
pub(crate) fn replace(target: &Path, temporary: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = create_private_file(temporary)?;
    io::Write::write_all(&mut file, bytes)?;
    file.sync_all()?;
    drop(file);
    retry_while_in_use(|| fs::rename(temporary, target))
}

/// Removes a file.
pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    retry_while_in_use(|| fs::remove_file(path))
}
