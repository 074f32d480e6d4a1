//! Removes and replaces entries as Unix does, although Windows protects read-only files and links to directories.

use std::io;

use ::env::files::{Kind, Name, WINDOWS_FLAGS};
use node_sys::windows::{
    file::{self, DELETE, FILE_WRITE_ATTRIBUTES, Mode},
    file_info::{DIRECTORY, READ_ONLY},
};

use super::handle::{self, HostHandle, KEPT_FLAGS, UNFINISHED};
use crate::{os::retry_while_in_use, windows_formats::native_path};

/// Removes a file, link or empty directory.
pub fn remove(directory: &HostHandle, name: Name<'_>) -> io::Result<()> {
    let entry = retry_while_in_use(|| directory.open(name, DELETE, Mode::Open))?;
    retry_while_in_use(|| despite_read_only(directory, name, || file::delete(&entry.file)))
}

/// Renames an entry within its directory.
pub fn rename(directory: &HostHandle, from: Name<'_>, to: Name<'_>, replace: bool) -> io::Result<()> {
    let new_name = native_path::name(to)?;
    let entry = retry_while_in_use(|| directory.open(from, DELETE | FILE_WRITE_ATTRIBUTES, Mode::Open))?;
    let created = entry.basic()?.created;
    let rename = || file::rename(&entry.file, &directory.file, &new_name, replace);
    if replace {
        // Only a link is lost if the rename then fails.
        let old = directory.inspect(to).and_then(|old| old.basic());
        if old.is_ok_and(|old| handle::kind(&old) == Kind::Symlink && old.has(DIRECTORY)) {
            remove(directory, to)?;
        }
        retry_while_in_use(|| despite_read_only(directory, to, rename)).map_err(explain)?;
    } else {
        rename()?;
    }
    // A name passes its last creation time on to the next file that takes it ("tunneling"), and with it the marker.
    if entry.basic()?.created == UNFINISHED {
        file::set_basic(&entry.file, Some(created), None, None)?;
    }
    Ok(())
}

fn explain(error: io::Error) -> io::Error {
    if file::may_be_in_use(&error) {
        io::Error::new(error.kind(), format!("it cannot be replaced; close any program that has it open: {error}"))
    } else {
        error
    }
}

/// Runs an operation that removes `name`, and repeats it without the read-only attribute if that is in the way.
fn despite_read_only(directory: &HostHandle, name: Name<'_>, operation: impl Fn() -> io::Result<()>) -> io::Result<()> {
    let refusal = match operation() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => error,
        done => return done,
    };
    if !toggle_read_only(directory, name, false).unwrap_or(false) {
        return Err(refusal);
    }
    operation().inspect_err(|_| _ = toggle_read_only(directory, name, true))
}

/// Sets or clears the read-only attribute, and returns whether it changed. No handle is kept, because it would prevent
/// the file's replacement.
fn toggle_read_only(directory: &HostHandle, name: Name<'_>, wanted: bool) -> io::Result<bool> {
    let entry = directory.open(name, FILE_WRITE_ATTRIBUTES, Mode::Open)?;
    let basic = entry.basic()?;
    if basic.has(READ_ONLY) == wanted {
        return Ok(false);
    }
    file::set_basic(&entry.file, None, None, Some((basic.attributes ^ READ_ONLY) & (KEPT_FLAGS | WINDOWS_FLAGS)))?;
    Ok(true)
}
