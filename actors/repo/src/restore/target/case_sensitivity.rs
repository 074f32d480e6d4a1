//! Detects names that the target takes for the same: by case, by Unicode normalization, or as an 8.3 alias.
//!
//! Invariant: an existing entry matches a snapshot entry only if its directory lists it under exactly that name.
//! Otherwise it may be another entry that this restore has just created. This needs no knowledge of the file system's
//! rules, which can differ between directories.

use std::io;

use env::files::{Name, Names};
use protocol::path::{OsStr, OsStrExt as _, OsString, OsStringExt as _};

use super::destination::EntryDestination;

const NAME_COLLISION: &str = "another entry has a name that the file system takes for the same (by case, Unicode form or short \
                    name): rename that entry, or restore this one to another directory";

/// The findings about the names of one directory.
#[derive(Default)]
pub struct NameCollisionGuard {
    /// Whether it distinguishes the case of ASCII letters, once that has been probed.
    is_case_sensitive: Option<bool>,
    /// Its sorted names. One listing is enough, because each name is checked before the restore creates it.
    names: Option<Names>,
}

impl NameCollisionGuard {
    /// Fails if the existing entry at `destination` has another name than the one by which it was found, as on a file
    /// system that ignores case. The restore would otherwise overwrite a different file.
    pub fn require_exact_name(&mut self, destination: &EntryDestination) -> io::Result<()> {
        let name = destination.name()?.as_os();
        if self.is_case_sensitive.is_none() && name.as_bytes().iter().any(u8::is_ascii_alphabetic) {
            // The entry exists, so the directory ignores case if the name is also found in the opposite case.
            self.is_case_sensitive = Some(destination.directory.stat(Name::new(&swap_ascii_case(name))?).is_err());
        }
        // Such a name has no other spelling here, so the directory need not be listed.
        if self.is_case_sensitive != Some(false) && collides_only_by_case(name.as_bytes()) {
            return Ok(());
        }
        if self.names.is_none() {
            self.names.insert(destination.directory.names()?).sort();
        }
        if self.names.as_ref().is_some_and(|names| names.contains(name)) {
            Ok(())
        } else {
            Err(io::Error::new(io::ErrorKind::AlreadyExists, NAME_COLLISION))
        }
    }
}

/// Explains the failure to create an entry under a name that seemed unused.
pub fn explain_name_collision(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::AlreadyExists => {
            io::Error::new(error.kind(), format!("either the name was taken during the restore, or {NAME_COLLISION}"))
        }
        _ => error,
    }
}

/// Whether a name can stand for another only by the case of its letters. Other aliases come from Unicode normalization,
/// from 8.3 short names with `~`, and from FAT, which drops trailing dots and spaces.
fn collides_only_by_case(name: &[u8]) -> bool {
    name.is_ascii() && !name.contains(&b'~') && !matches!(name.last(), Some(b'.' | b' '))
}

fn swap_ascii_case(name: &OsStr) -> OsString {
    let swap = |byte: &u8| if byte.is_ascii_alphabetic() { byte ^ 0x20 } else { *byte };
    OsString::from_vec(name.as_bytes().iter().map(swap).collect())
}
